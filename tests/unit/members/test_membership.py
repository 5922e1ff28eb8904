"""A writer that does not run an array asks its owner which disks are the members."""

import asyncio
import errno
import os
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from mdcluster.core.model.array import MemberState
from mdcluster.core.model.changes import DeviceClaim, FailMember, RemoveMember, StopArray
from mdcluster.core.rules.copies.erasing import at_path_only
from mdcluster.core.rules.copies.twins import Clone, Original
from mdcluster.core.rules.copies.verdicts import OnlyClone, Unreachable
from mdcluster.core.rules.forecast.facts import Flaw
from mdcluster.daemon.trials import members as member_check
from mdcluster.errors import MdclusterError
from mdcluster.members import write_trial
from mdcluster.members.discovery import device_scan
from mdcluster.members.discovery.device_scan import scan_device
from mdcluster.members.disks import membership
from mdcluster.members.marks import MarkRequest, shows_mark, write_mark
from mdcluster.members.slots import area_layout
from tests.unit.members import kit
from tests.unit.members.kit import ARRAY, Host

pytestmark = pytest.mark.extended

DEVICE = kit.device(0)


class Pair:
    """Node 1 runs a mirror. The writer has its own paths, and a snapshot of the first member."""

    async def set_up(self, folder):
        self.luns, self.dev, self.is_connected = folder / "luns", folder / "dev", True
        self.luns.mkdir()
        self.dev.mkdir()
        self.owner = Host(self.luns, 1, call_node=self.call)
        create = kit.create_request(*(kit.image(self.luns, name) for name in "ab"), clean=True)
        await self.owner.create(create)
        self.state = kit.state_after(None, create, runners=kit.INCARNATIONS[1:2])
        self.owner.runs_array = True
        self.owner.members.membership.note_attached(ARRAY)
        assert await self.commit(self.owner, self.state, 3) == {}
        self.member, self.clone = self.dev / "a", Path(shutil.copy(self.luns / "a", self.dev / "s"))
        (self.dev / "b").symlink_to(self.luns / "b")
        self.restart_writer()
        return self

    def restart_writer(self):
        self.writer = Host(self.dev, call_node=self.call, path_cache=self.dev.parent / "cache")
        self.writer.entries = self.owner.entries

    def restore_path(self):
        self.member.symlink_to(self.luns / "a")

    async def call(self, node, request, _deadline_s):
        if not self.is_connected or node != kit.NODES[1]:
            raise MdclusterError("its daemon is not connected")
        return await self.owner.members.membership.mark_member(kit.NODES[0], request)

    async def commit(self, host, state, seq=4):
        host.set_entry(entry := kit.entry(state, seq))
        _, failed = await host.write_superblocks(entry)
        return {device: type(verdict) for device, verdict in failed}

    async def locate(self, device=DEVICE):
        return await self.writer.members.membership.locate(self.state, self.state.member(device))

    async def probe(self):
        """Probe the first member, and wait for the question that this sends to the owner."""
        refusal = await self.writer.members.writer.probe(self.state, DEVICE)
        await asyncio.gather(*self.writer.members.membership._inquiries.values())
        return refusal

    async def erase(self, path):
        return await self.writer.members.eraser.erase(ARRAY, at_path_only(DEVICE), str(path), True)


@pytest.fixture
async def pair(tmp_path):
    return await Pair().set_up(tmp_path)


async def test_the_member_is_not_taken_for_the_clone_after_an_outage(pair):
    disks, member, clone = pair.writer.members, str(pair.member), str(pair.clone)
    await disks.present()
    pair.restore_path()
    pair.is_connected = False
    for path in (member, clone):
        assert "has said which disk" in str(await pair.erase(path))
        problem = str(
            await disks.claims.write_nonces(2, ARRAY, [kit.new_member(path, 2, -1)], True)
        )
        assert "has said which disk" in problem
    pair.is_connected = True
    assert "is a member" in str(await pair.erase(member))
    scans = await disks.look([member, clone])
    assert [seen.twin for seen in scans.values()] == [Original(), Clone(member)]
    assert await pair.erase(clone) is None
    assert [scan_device(path).device for path in (member, clone)] == [DEVICE, None]


@pytest.mark.parametrize("restarts", [False, True])
async def test_nothing_is_written_to_a_clone_and_the_member_is_found_again(pair, restarts):
    with pair.clone.open("r+b") as file:
        file.seek(area_layout(pair.state).slot_offset_bytes(5))
        file.write(b"bits")
    before = pair.clone.read_bytes()
    found = await pair.writer.members.verifier.prepare([DeviceClaim(DEVICE, "", b"")])
    assert "is a clone" in dict(found.missing)[DEVICE]
    if restarts:
        pair.restart_writer()
    assert "is a clone" in str(await pair.writer.members.writer.zero_slot(pair.state, 5))
    assert "is a clone" in str(await pair.probe())
    assert await pair.commit(pair.writer, pair.state) == {DEVICE: OnlyClone}
    pair.restore_path()
    await pair.writer.members.present()
    assert await pair.commit(pair.writer, pair.state) == {}
    assert pair.clone.read_bytes() == before


async def test_a_spares_clone_gets_no_commit_and_is_not_opened(pair):
    spare = replace(pair.state.member(DEVICE), role=-1, state=MemberState.SPARE)
    assert await pair.commit(pair.writer, pair.state.with_member(spare)) == {DEVICE: OnlyClone}
    found = await pair.writer.members.verifier.prepare([DeviceClaim(DEVICE, "", b"")])
    assert "is a clone" in dict(found.missing)[DEVICE]


async def test_the_owner_answers_until_its_disks_record_the_stop(pair):
    pair.owner.runs_array, stopped = False, kit.state_after(pair.state, StopArray(ARRAY))
    assert await pair.commit(pair.writer, stopped) == {DEVICE: OnlyClone}
    assert await pair.commit(pair.owner, stopped) == {}
    shutil.copy(pair.luns / "a", pair.clone)  # A stopped array may move to new LUNs.
    await pair.writer.members.present()
    assert await pair.commit(pair.writer, pair.state, 5) == {}


async def test_a_probe_does_not_wait_for_a_silent_owner(pair):
    asked, answer = [], asyncio.get_running_loop().create_future()

    async def stay_silent(node, *_):
        asked.append(node)
        return await answer

    pair.call = stay_silent
    pair.restart_writer()
    while not asked:
        assert await pair.writer.members.writer.probe(pair.state, kit.device(1)) is None
    assert await pair.writer.members.writer.probe(pair.state, kit.device(1)) is None
    assert asked == [kit.NODES[1]]
    assert not answer.done(), "the question has timed out"
    answer.set_result(None)


async def test_a_probe_learns_which_of_two_disks_is_the_member(pair):
    pair.restore_path()
    assert "was not found" in str(await pair.probe())
    assert await pair.probe() is None
    assert pair.writer.members.paths[DEVICE] == str(pair.member)


async def test_without_the_owner_commits_reach_all_disks_but_known_clones(pair):
    await pair.probe()
    pair.is_connected = False
    assert "is a clone" in str(await pair.probe())
    assert await pair.commit(pair.writer, pair.state) == {DEVICE: OnlyClone}


async def test_another_disk_gets_no_commit_while_the_owner_may_yet_answer(pair):
    pair.restore_path()
    hidden = pair.clone.rename(pair.dev.parent / "unmapped")
    assert await pair.probe() is None
    hidden.replace(pair.member)
    pair.owner.members.registry.forget(DEVICE)
    assert await pair.commit(pair.writer, pair.state) == {DEVICE: Unreachable}


async def test_an_owner_that_loses_its_member_does_not_turn_to_the_clone(pair):
    pair.clone.rename(pair.luns / "s")
    await pair.owner.members.present()
    pair.owner.runs_array = False
    (pair.luns / "a").rename(pair.member)
    await pair.owner.members.present()
    stopped = kit.state_after(pair.state, StopArray(ARRAY))
    assert await pair.commit(pair.owner, stopped) == {DEVICE: OnlyClone}


@pytest.mark.parametrize("has_moved", [False, True])
async def test_a_returning_disk_displaces_its_substitute_unless_that_got_a_commit(pair, has_moved):
    disks, pair.is_connected = pair.writer.members, False
    pair.restore_path()
    hidden = pair.clone.rename(pair.dev.parent / "unmapped")
    await disks.present()
    hidden.rename(pair.clone)
    contents = pair.member.read_bytes()
    pair.member.write_bytes(b"")  # The disk stays listed, but cannot be read.
    disks.registry.forget(DEVICE)
    await disks.registry.scan_if_disks_changed()
    if has_moved:
        assert await pair.commit(pair.writer, pair.state) == {}
    pair.member.write_bytes(contents)
    await disks.registry.scan_if_disks_changed()
    assert disks.paths[DEVICE] == str(pair.clone if has_moved else pair.member)


@pytest.mark.parametrize("is_removed", [False, True])
@pytest.mark.parametrize("is_older", [False, True])
async def test_a_clone_from_before_the_failure_is_not_re_added(pair, is_older, is_removed):
    disks, clone = pair.owner.members, pair.clone.rename(pair.luns / "s")
    if is_older:
        await disks.present()
    out = FailMember(ARRAY, DEVICE, ""), RemoveMember(ARRAY, DEVICE)
    pair.owner.set_entry(kit.entry(kit.state_after(pair.state, *out[: 1 + is_removed]), 4))
    await disks.present()
    pair.owner.runs_array = False
    (pair.luns / "a").unlink()
    ((_, nonce),) = await disks.claims.write_nonces(
        2, ARRAY, [kit.new_member(str(clone), 0, -1)], False
    )
    found = await disks.verifier.prepare([DeviceClaim(DEVICE, "", nonce)])
    assert ["is a clone" in why for _, why in found.missing] == [True] * is_older


async def test_mark_format_1_is_unchanged(pair):
    path, fixture = pair.luns / "a", Path(__file__).parents[2] / "fixtures/member-mark-1"
    mark = write_mark(scan_device(str(path)), kit.NODES[1], 0x0102030405060708, 9, lambda: None)
    assert path.read_bytes()[mark.offset_bytes :][:4096] == fixture.read_bytes().ljust(4096, b"\0")
    assert shows_mark(str(path), mark)
    assert await pair.owner.members.leave_records.read([pair.state], kit.INCARNATIONS[1]) == ()


@pytest.mark.parametrize("event", ["overwritten", "exiting", "frozen"])
async def test_no_mark_is_written_where_it_could_destroy_something(pair, monkeypatch, event):
    path, disks = pair.luns / "a", pair.owner.members
    if event == "overwritten":
        with path.open("r+b") as file:
            file.write(bytes(8192))
    elif event == "exiting":
        disks.membership.stop_marking()
    else:
        monkeypatch.setattr(membership, "boottime_ms", iter([0, 3_600_000]).__next__)
    before = path.read_bytes()
    assert await disks.membership.mark_member(kit.NODES[0], MarkRequest(ARRAY, DEVICE)) is None
    assert path.read_bytes() == before


async def test_an_owner_whose_storage_hangs_is_not_awaited_for_each_member(pair, monkeypatch):
    waits_ms = []

    async def time_out(*_):
        waits_ms.append(kit.TIMING.probe_deadline_ms // 4)

    pair.call = time_out
    pair.restart_writer()
    monkeypatch.setattr(membership, "boottime_ms", lambda: sum(waits_ms))
    paths = await asyncio.gather(*(pair.locate(kit.device(1)) for _ in range(10)))
    assert set(paths) == {str(pair.dev / "b")}
    assert len(waits_ms) == membership.TIMEOUTS_MAX
    waits_ms[:] = [3_600_000]
    await pair.locate(kit.device(1))
    assert len(waits_ms) == 2


def background_check(pair):
    """Return the forecast's check on the writer, and a function that returns the flaws found."""

    async def flaws():
        return [one.flaw for one in await check.defects([pair.state], [ARRAY])]

    version = pair.owner.entries[ARRAY].version
    check = member_check.MemberCheck(pair.writer.members, lambda _: version, None)
    pair.clone.unlink()
    return check, flaws


@pytest.mark.parametrize("is_asked", [False, True])
async def test_the_forecast_finds_a_clone_with_the_members_device_number(
    pair, monkeypatch, is_asked
):
    check, flaws = background_check(pair)
    pair.restore_path()
    assert await flaws() == []
    # The owner's marks now go to another disk, as after the LUN was mapped to a snapshot.
    monkeypatch.setattr(membership, "shows_mark", lambda path, _: path != str(pair.member))
    assert await flaws() == []
    if is_asked:
        check.forget_proofs([ARRAY])
    else:
        later_ms = member_check.boottime_ms() + 60_000
        monkeypatch.setattr(member_check, "boottime_ms", lambda: later_ms)
    assert await flaws() == [Flaw.OLD_COPY]


async def test_the_forecast_finds_a_readable_member_that_a_start_could_not_use(pair, monkeypatch):
    _, flaws = background_check(pair)
    pair.restore_path()
    assert await flaws() == []
    with monkeypatch.context() as patch:
        (pair.dev.parent / "ro").write_text("1\n")
        patch.setattr(write_trial, "sysfs_dir", {str(pair.member): pair.dev.parent}.get)
        assert await flaws() == [Flaw.READ_ONLY]

    def without_member(*args):  # Device mapper has taken the disk.
        return tuple(x for x in device_scan.candidate_paths(*args) if x != str(pair.member))

    with monkeypatch.context() as patch:
        patch.setattr("mdcluster.members.discovery.registry.candidate_paths", without_member)
        assert (await pair.writer.members.verifier.prepare([DeviceClaim(DEVICE, "", b"")])).missing
        assert await flaws() == [Flaw.UNREACHABLE]
    assert await flaws() == []


@pytest.mark.parametrize("call", ["open", "pwrite"])
@pytest.mark.parametrize(
    ("number", "flaw"), [(errno.EROFS, Flaw.READ_ONLY), (errno.ENXIO, Flaw.UNREACHABLE)]
)
async def test_the_forecast_finds_a_member_that_refuses_a_write(
    pair, monkeypatch, call, number, flaw
):
    def refuse(target, flags, *more, plain=getattr(os, call)):  # noqa: B008
        is_write = flags == b"" or (call == "open" and flags & os.O_RDWR)
        path = f"/proc/self/fd/{target}" if isinstance(target, int) else target
        if is_write and os.path.samefile(path, pair.member):
            raise OSError(number, os.strerror(number))
        return plain(target, flags, *more)

    _, flaws = background_check(pair)
    pair.restore_path()
    assert await flaws() == []
    with monkeypatch.context() as patch:
        patch.setattr(os, call, refuse)
        assert await flaws() == [flaw]
    assert await flaws() == []


async def test_a_check_that_only_reads_finds_a_member_without_permission(pair, monkeypatch):
    check, _ = background_check(pair)
    pair.restore_path()
    monkeypatch.setattr(membership, "write_mark", pytest.fail)
    assert await check.defects_by_reading([pair.state]) == ()
    monkeypatch.setattr(os, "access", lambda path, *_, **__: path != str(pair.member))
    assert [one.flaw for one in await check.defects_by_reading([pair.state])] == [Flaw.READ_ONLY]
