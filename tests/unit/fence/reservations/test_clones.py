"""A writer that does not run an array fences its owner by reservation, and may see only a clone."""

import os
import shutil
from functools import partial
from pathlib import Path

import pytest

from mdcluster.core.effects import NEVER, Fence
from mdcluster.core.model.changes import FailMember
from mdcluster.core.model.ids import ZERO_VERSION
from mdcluster.core.rules.arrays import apply_change
from mdcluster.core.timing import Timing
from mdcluster.core.writer.reservations import PreemptionTargets
from mdcluster.fence.provider import Confirmed, FenceObserver
from mdcluster.fence.reservations.clones import require_member
from mdcluster.fence.reservations.commands import key_of
from mdcluster.fence.reservations.registrations import Registrations
from mdcluster.members.discovery import registry
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.runtime.effects.reservations import MemberReservations
from tests.support.fake_san import Disk, FakeLun
from tests.support.fence_builders import build_reservation_fence
from tests.unit.members import kit
from tests.unit.members.kit import ARRAY, Host

DEVICE, OWNER = kit.device(0), kit.INCARNATIONS[1]


class Site:
    """The owner runs a mirror of a and b, and sees s, a snapshot of a. The writer sees no disk."""

    async def set_up(self, folder):
        self.luns, self.dev, self.on_members = folder / "luns", folder / "dev", ZERO_VERSION
        self.luns.mkdir()
        self.dev.mkdir()
        self.disks = {name: Disk() for name in "abs"}
        self.owner = Host(self.luns, 1)
        create = kit.create_request(*(kit.image(self.luns, name) for name in "ab"), clean=True)
        await self.owner.create(create)
        self.state = kit.state_after(None, create, runners=(OWNER,))
        self.owner.runs_array = True
        await self.commit(3)
        shutil.copy(self.luns / "a", self.luns / "s")
        self.writer = Host(self.dev, version_on_members=lambda _: self.on_members)
        self.writer.entries = self.owner.entries
        self.keys = self.register_at_scans(self.writer, kit.INCARNATIONS[0], self.dev)
        self.register_at_scans(self.owner, OWNER, self.luns)
        await self.owner.members.present()
        return self

    def register_at_scans(self, host, me, folder):
        keys = Registrations(
            me,
            [f"{folder}/?"],
            Timing(),
            folder.parent / me.node,
            members_in_use=tuple,
            knows_writer=lambda: True,
            reserve_all_members=False,
            make_lun=lambda path: FakeLun(self.disks[Path(path).resolve().name], me.node, path),
        )
        MemberReservations(keys, host.members.registry, cluster=host.members.access.cluster)
        return keys

    async def commit(self, seq):
        self.owner.set_entry(entry := kit.entry(self.state, seq))
        await self.owner.write_superblocks(entry)
        self.on_members = entry.version

    def map(self, name):
        (self.dev / name).symlink_to(self.luns / name)

    async def is_fenced(self, targets=PreemptionTargets((DEVICE,))):  # noqa: B008
        said = await self.fence(targets)
        return isinstance(said, Confirmed) or bool(said.locked_out)

    async def fence(self, targets=PreemptionTargets((DEVICE,))):  # noqa: B008
        disks = self.writer.members
        fence = build_reservation_fence(
            self.keys,
            lambda _: targets,
            disks.registry.find,
            Timing(),
            FenceObserver(),
            require_member=partial(require_member, self.keys, disks),
        )
        said = await fence.fence(Fence(OWNER, "n1", 0, NEVER))
        for task in list(fence._background_preemptions):
            await task
        return said

    def copy_keys(self):
        self.disks["s"].keys[OWNER.node], self.disks["s"].reserved = key_of(OWNER.node), True


@pytest.fixture
async def site(tmp_path):
    return await Site().set_up(tmp_path)


@pytest.mark.parametrize("name", ["a", "s"])
async def test_only_the_disk_with_the_owners_key_fences_it(site, name):
    site.map(name)
    for _ in range(2):  # An attempt must leave nothing that convinces the next one.
        assert await site.is_fenced() == (name == "a")
    assert (OWNER.node in site.disks["a"].keys) == (name == "s")


async def test_an_optional_preemption_reserves_no_clone(site):
    site.map("s")
    await site.is_fenced(PreemptionTargets(optional=(DEVICE,)))
    assert not site.disks["s"].reserved


async def test_a_former_lun_fences_nobody_although_it_is_reserved(site):
    site.copy_keys()
    await site.commit(4)
    site.map("s")
    assert not await site.is_fenced()


async def test_a_known_clone_fences_nobody(site):
    site.copy_keys()
    site.map("s")
    known = site.writer.members.registry
    known.note_twins(DEVICE, [], await known.scan())
    assert not await site.is_fenced()


async def test_another_disk_at_the_members_path_fences_nobody(site):
    site.map("a")
    await site.writer.members.present()
    (site.dev / "a").unlink()
    (site.dev / "a").symlink_to(site.luns / "b")
    assert not await site.is_fenced()


async def test_a_superblock_that_a_deposed_writer_has_reverted_does_not_stop_the_fence(site):
    await site.commit(4)
    with (site.luns / "a").open("r+b") as file:
        os.pwrite(file.fileno(), (site.luns / "s").read_bytes()[4096:8192], 4096)
    site.map("a")
    assert (await site.writer.members.registry.scan())[0].version < site.on_members
    assert await site.is_fenced()


@pytest.mark.parametrize("case", ["attached", "failed", "neither"])
async def test_a_member_that_has_forgotten_its_keys(site, case):
    site.map("a")
    site.disks["a"], site.writer.runs_array = Disk(), case == "attached"
    if case == "failed":
        site.state = kit.state_after(site.state, FailMember(ARRAY, DEVICE, ""))
        await site.commit(4)
    assert await site.is_fenced() == (case != "neither")


@pytest.mark.parametrize("has_failed", [True, False])
@pytest.mark.parametrize("flaw", ["rolled back", "bad superblock sector"])
async def test_the_fence_on_a_failed_member_that_cannot_be_verified_may_be_deferred(
    site, monkeypatch, flaw, has_failed
):
    """A new writer must fence on every failed member, including those that failed long ago."""
    await site.commit(4)
    if has_failed:
        failure = FailMember(ARRAY, DEVICE, "")
        site.state = apply_change(site.state, failure, others=(), on_members=site.on_members)
        await site.commit(5)
    site.map("a")
    await site.writer.members.present()
    if flaw == "rolled back":
        shutil.copy(site.luns / "s", site.luns / "a")
    else:
        monkeypatch.setattr(registry, "scan_device", lambda x, **_: DeviceScan(x, problem="EIO"))
    said = await site.fence()
    assert (said.unreachable, said.locked_out) == ((DEVICE,) if has_failed else (), ())
