"""Tests of `MemberDisks` on image files: superblocks, nonces, prepare rounds, slots and probes."""

import asyncio
import os
import shutil
import threading
import time
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from uuid import UUID

import pytest

from mdcluster.core.model.array import ArrayState, SyncKind
from mdcluster.core.model.changes import (
    AddMember,
    AddRunningNode,
    BeginSync,
    Checkpoint,
    DeviceClaim,
    FailMember,
    RemoveMember,
    RemoveRunningNode,
    SetSize,
    StopArray,
)
from mdcluster.core.model.cluster import ClusterState, Entry
from mdcluster.core.model.ids import ZERO_VERSION, ArrayId, CommitVersion
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.arrays import apply_change
from mdcluster.core.rules.copies.verdicts import Overwritten, StillClaimed
from mdcluster.members import area
from mdcluster.members.area import encode_ring_payload
from mdcluster.members.claims import claim_disk, undo_claim, why_not_claim
from mdcluster.members.discovery.device_scan import ExclusiveLock, scan_device
from mdcluster.members.disks.blank_slots import is_slot_blank
from mdcluster.members.errors import MembersError
from mdcluster.members.nonce_format import NONCE_OFFSET_BYTES
from mdcluster.members.records import ENTRY_CODEC
from mdcluster.members.slots import area_layout, slot_offset_sectors
from mdcluster.metadata import rings
from mdcluster.metadata.cluster_area import AreaHeader
from mdcluster.metadata.superblock import BLOCK, SECTOR, SUPER_OFFSET_BYTES, Superblock, encode
from tests.plain_images import patch
from tests.unit.limits import LIMIT_MS, LIMIT_S, skip_time
from tests.unit.md.driver_suite import wait_until
from tests.unit.members import kit
from tests.unit.members.kit import ARRAY, Host, entry, image, on_disk, state_after
from tests.unit.metadata.images import superblock as some_superblock

pytestmark = pytest.mark.extended


@pytest.fixture
def host(tmp_path: Path) -> Host:
    return Host(tmp_path)


@pytest.fixture
def pair(tmp_path: Path) -> tuple[str, str]:
    return image(tmp_path, "a"), image(tmp_path, "b")


def superblock(path: str) -> Superblock:
    found = on_disk(path).superblock
    assert found is not None
    return found


def header(path: str) -> AreaHeader:
    found = on_disk(path).header
    assert found is not None
    return found


def block(path: str, offset_bytes: int, length_bytes: int = BLOCK) -> bytes:
    with open(path, "rb") as file:
        file.seek(offset_bytes)
        return file.read(length_bytes)


# --- Writing commits to the members --------------------------------------------------------------


async def test_a_creation_leaves_whole_members(host: Host, pair: tuple[str, str]) -> None:
    state = await host.create(kit.create_request(*pair))
    for number, path in enumerate(pair):
        seen = on_disk(path)
        assert seen.all_problems == ()
        assert superblock(path).device_uuid == UUID(kit.device(number))
        assert [n.name for n in header(path).nodes] == ["n0", "n1", "n2"]
        assert [n.bitmap_slot for n in header(path).nodes] == [0, 1, 2]
        (record,) = seen.rings[0].records
        assert ENTRY_CODEC.decode(record.payload) == entry(state)
        assert (record.term, record.seq) == (1, 2)


async def test_commits_follow_each_other_in_ring_and_superblock(
    host: Host, pair: tuple[str, str]
) -> None:
    state = await host.create(kit.create_request(*pair))
    for seq in range(4, 16, 2):
        one = replace(state, updated_s=seq)
        written, failed = await host.write_superblocks(entry(one, seq))
        assert (len(written), failed) == (2, ())
    ring = on_disk(pair[0]).rings[0]
    assert [r.seq for r in ring.records] == [8, 10, 12, 14]
    assert superblock(pair[1]).events == CommitVersion(1, 14).events


async def test_new_versions_alone_do_not_push_changes_out_of_the_ring(
    host: Host, pair: tuple[str, str]
) -> None:
    """Such commits alternate between two ring records, so the newest is never overwritten."""
    host.runs_array = True
    state = await host.create(kit.create_request(*pair))
    changed = state_after(state, RemoveRunningNode(ARRAY, kit.INCARNATIONS[1]))
    for seq in range(4, 20, 2):
        await host.write_superblocks(entry(changed, seq))
        assert [r.seq for r in on_disk(pair[0]).rings[0].records][-2:] == [seq - 2, seq]
    again = state_after(changed, AddRunningNode(ARRAY, kit.INCARNATIONS[1]))
    await host.write_superblocks(entry(again, 20))
    assert [r.seq for r in on_disk(pair[0]).rings[0].records] == [2, 16, 18, 20]


async def test_an_old_copy_is_not_written_or_it_would_pass_for_the_real_one(
    host: Host, pair: tuple[str, str]
) -> None:
    state = await host.create(kit.create_request(*pair, clean=True))
    old = Path(pair[1]).read_bytes()
    await host.write_superblocks(entry(state, 4))
    Path(pair[1]).write_bytes(old)
    next_writer = Host(Path(pair[0]).parent, 1)
    next_writer.gate.open(2, 1000)
    next_writer.set_entry(entry(state, 4))
    written, failed = await next_writer.write_superblocks(
        entry(state, 2, term=2), CommitVersion(1, 4)
    )
    assert written == (kit.device(0),)
    assert [device for device, _ in failed] == [kit.device(1)]
    assert "an old copy" in failed[0][1].message
    assert Path(pair[1]).read_bytes() == old


async def test_an_old_copy_is_not_written_while_the_array_is_stopped(
    host: Host, pair: tuple[str, str]
) -> None:
    """No process has the device open, so the writer's cached knowledge of it may be stale."""
    state = await host.create(kit.create_request(*pair, clean=True))
    old = Path(pair[1]).read_bytes()
    stopped = state_after(state, StopArray(ARRAY))
    await host.write_superblocks(entry(stopped, 4))
    Path(pair[1]).write_bytes(old)
    _, failed = await host.write_superblocks(entry(stopped, 6), CommitVersion(1, 4))
    assert "an old copy" in failed[0][1].message
    assert Path(pair[1]).read_bytes() == old


async def test_nothing_is_written_to_the_disk_that_took_the_place_of_a_member(
    host: Host, pair: tuple[str, str]
) -> None:
    """Only other nodes run the array, so on this node the path can come to name another disk."""
    state = await host.create(kit.create_request(*pair, clean=True))
    foreign = bytes(4096) + b"of somebody else" * 100_000
    with Path(pair[1]).open("r+b") as file:
        file.write(foreign)
    written, failed = await host.write_superblocks(entry(state, 4))
    assert written == (kit.device(0),) and [device for device, _ in failed] == [kit.device(1)]
    assert Path(pair[1]).read_bytes().startswith(foreign)


async def test_an_old_copy_of_a_member_that_recovers_is_not_written(
    host: Host, pair: tuple[str, str]
) -> None:
    """The recovery would not copy the range below its checkpoint again."""
    host.runs_array = True
    state = await host.create(kit.create_request(*pair, clean=True))
    failed_one = kit.device(1)
    without = state_after(
        state, FailMember(ARRAY, failed_one, "EIO"), RemoveMember(ARRAY, failed_one)
    )
    host.set_entry(entry(without, 4))
    await host.write_superblocks(entry(without, 4))
    added = AddMember(ARRAY, kit.new_member(pair[1], 2, -1))
    recovering = state_after(without, added)
    nonces = await host.members.claims.write_nonces(2, ARRAY, (added.member,), False)
    assert len(nonces) == 1
    await host.write_superblocks(entry(recovering, 6), CommitVersion(1, 4))
    old = Path(pair[1]).read_bytes()
    begun = state_after(recovering, BeginSync(ARRAY, SyncKind.RECOVER))
    serial = begun.last_sync_serial
    further = state_after(begun, Checkpoint(ARRAY, serial, 2048), StopArray(ARRAY))
    host.runs_array = False
    _, failed = await host.write_superblocks(entry(further, 8), CommitVersion(1, 6))
    assert failed == ()
    Path(pair[1]).write_bytes(old)
    _, failed = await host.write_superblocks(entry(further, 10), CommitVersion(1, 8))
    assert "an old copy" in failed[0][1].message


async def test_an_older_superblock_of_a_late_writer_makes_no_old_copy(
    host: Host, pair: tuple[str, str]
) -> None:
    """The rings show that the member has received newer commits than its superblock says."""
    state = await host.create(kit.create_request(*pair, clean=True))
    old = block(pair[1], SUPER_OFFSET_BYTES, BLOCK)
    await host.write_superblocks(entry(state, 4))
    with Path(pair[1]).open("r+b") as file:
        file.seek(SUPER_OFFSET_BYTES)
        file.write(old)
    next_writer = Host(Path(pair[0]).parent, 1)
    next_writer.gate.open(2, 1000)
    next_writer.set_entry(entry(state, 4))
    written, failed = await next_writer.write_superblocks(
        entry(state, 2, term=2), CommitVersion(1, 4)
    )
    assert (len(written), failed) == (2, ())


async def test_a_closed_write_gate_fails_no_member(host: Host, pair: tuple[str, str]) -> None:
    state = await host.create(kit.create_request(*pair))
    before = [block(path, 0, kit.SIZE_BYTES) for path in pair]
    host.now_ms = 1000
    assert await host.write_superblocks(entry(state, 4)) == ((), ())
    assert [block(path, 0, kit.SIZE_BYTES) for path in pair] == before


async def test_the_write_gate_is_checked_right_before_the_superblock(
    host: Host, pair: tuple[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    state = await host.create(kit.create_request(*pair))
    real = area._write_ring

    def lease_ends(*args: Any) -> Any:
        made = real(*args)
        host.now_ms = 1000
        return made

    monkeypatch.setattr(area, "_write_ring", lease_ends)
    assert await host.write_superblocks(entry(state, 4)) == ((), ())
    assert superblock(pair[0]).events == CommitVersion(1, 2).events
    assert 4 in [on_disk(path).rings[0].newest("array").seq for path in pair]


async def test_the_write_gate_is_checked_right_before_the_ring_record(host, pair, monkeypatch):
    """The member may have become a snapshot while this writer was frozen."""
    state = await host.create(kit.create_request(*pair))
    before, real = [block(path, 0, kit.SIZE_BYTES) for path in pair], area._write_ring

    def lease_ends(*args):
        host.now_ms = 1000
        return real(*args)

    monkeypatch.setattr(area, "_write_ring", lease_ends)
    assert await host.write_superblocks(entry(state, 4)) == ((), ())
    assert [block(path, 0, kit.SIZE_BYTES) for path in pair] == before


async def test_a_faulty_member_is_left_alone(host: Host, pair: tuple[str, str]) -> None:
    state = await host.create(kit.create_request(*pair, clean=True))
    state = state_after(state, FailMember(ARRAY, kit.device(1), "EIO"))
    written, failed = await host.write_superblocks(entry(state, 4))
    assert (written, failed) == ((kit.device(0),), ())
    assert superblock(pair[1]).events == CommitVersion(1, 2).events
    assert superblock(pair[0]).dev_roles[1] == 0xFFFE


async def test_one_missing_member_fails_alone(host: Host, pair: tuple[str, str]) -> None:
    state = await host.create(kit.create_request(*pair))
    os.unlink(pair[1])
    written, failed = await host.write_superblocks(entry(state, 4))
    assert written == (kit.device(0),)
    assert [device for device, _ in failed] == [kit.device(1)]
    assert str(pair[1]) in failed[0][1].message


async def test_an_exchanged_device_is_never_written(
    tmp_path: Path, host: Host, pair: tuple[str, str]
) -> None:
    state = await host.create(kit.create_request(*pair))
    other = image(tmp_path, "other")
    os.rename(other, pair[1])
    written, failed = await host.write_superblocks(entry(state, 4))
    assert written == (kit.device(0),)
    assert "exchanged" in failed[0][1].message
    assert not any(block(pair[1], 0, kit.SIZE_BYTES))


async def test_a_device_given_away_is_not_taken_back(
    tmp_path: Path, host: Host, pair: tuple[str, str]
) -> None:
    state = await host.create(kit.create_request(*pair))
    assert not any(block(pair[0], NONCE_OFFSET_BYTES))
    theirs = replace(superblock(pair[0]), set_uuid=UUID(int=7), device_uuid=UUID(int=8))
    patch(pair[0], SUPER_OFFSET_BYTES, encode(theirs))
    patch(pair[1], SUPER_OFFSET_BYTES, bytes(BLOCK))  # mkfs may zero the superblock like this.
    before = [block(path, 0, kit.SIZE_BYTES) for path in pair]
    assert "overwritten" in str(await host.members.writer.probe(state, kit.device(0)))
    assert "exchanged" in str(await host.members.writer.clear_own_slot(state, 0))
    host.gate.open(2, 1000)
    written, failed = await host.write_superblocks(entry(state, 2, term=2))
    assert written == () and [type(why) for _, why in failed] == [Overwritten] * 2
    assert [block(path, 0, kit.SIZE_BYTES) for path in pair] == before


async def test_a_new_writer_goes_on_with_its_own_ring(
    tmp_path: Path, host: Host, pair: tuple[str, str]
) -> None:
    state = await host.create(kit.create_request(*pair))
    next_writer = Host(tmp_path, 1)
    next_writer.gate.open(2, 1000)
    next_writer.set_entry(entry(state))
    written, failed = await next_writer.write_superblocks(entry(state, 2, term=2))
    assert (len(written), failed) == (2, ())
    seen = on_disk(pair[0])
    assert seen.all_problems == ()
    assert [ring.voter_index for ring in seen.rings] == [0, 1]
    assert superblock(pair[0]).events == CommitVersion(2, 2).events


async def test_an_older_commit_never_replaces_a_newer_superblock(
    tmp_path: Path, host: Host, pair: tuple[str, str]
) -> None:
    state = await host.create(kit.create_request(*pair))
    later = Host(tmp_path, 1)
    later.gate.open(5, 1000)
    later.set_entry(entry(state))
    await later.write_superblocks(entry(state, 2, term=5))
    late = Host(tmp_path)
    late.set_entry(entry(state))
    with pytest.raises(MembersError, match=r"this cluster has lost commits"):
        await late.write_superblocks(entry(state, 4))
    assert superblock(pair[0]).events == CommitVersion(5, 2).events


async def test_a_torn_superblock_is_written_again(
    tmp_path: Path, host: Host, pair: tuple[str, str]
) -> None:
    state = await host.create(kit.create_request(*pair))
    patch(pair[0], SUPER_OFFSET_BYTES + 300, b"\xff" * 64)
    written, failed = await host.write_superblocks(entry(state, 4))
    assert (len(written), failed) == (2, ())
    assert on_disk(pair[0]).all_problems == ()


async def test_torn_superblocks_of_all_members_are_written_again_after_a_restart(
    tmp_path: Path, host: Host, pair: tuple[str, str]
) -> None:
    state = await host.create(kit.create_request(*pair))
    for path in pair:
        patch(path, SUPER_OFFSET_BYTES + 200, b"\xff" * 8)
    again = Host(tmp_path)
    again.set_entry(entry(state))
    written, failed = await again.write_superblocks(entry(state, 4), CommitVersion(1, 2))
    assert (len(written), failed) == (2, ())
    assert [on_disk(path).all_problems for path in pair] == [(), ()]


async def test_damaged_headers_do_not_cost_the_bits_behind_them(
    tmp_path: Path, host: Host, pair: tuple[str, str]
) -> None:
    state = await host.create(kit.create_request(*pair))
    at = slot_offset_sectors(state, 1) * SECTOR
    patch(pair[0], at, b"\x5a" * 16)
    header_at = header(pair[0]).area.header_offset_bytes
    for copy in range(2):  # Tear each header copy after its first sector.
        patch(pair[0], header_at(copy) + SECTOR, b"?" * SECTOR)
    again = Host(tmp_path)
    again.set_entry(entry(state))
    await again.members.registry.scan()
    _, failed = await again.write_superblocks(entry(state, 4))
    assert failed == ()
    assert block(pair[0], at, 16) == b"\x5a" * 16
    assert on_disk(pair[0]).all_problems == ()


@pytest.mark.parametrize("part", ["superblock", "headers"])
async def test_no_write_hides_a_foreign_one(host, pair, part):
    """The writer must notice the foreign write even within one term, while md has the disk open."""
    host.runs_array = True
    state = await host.create(kit.create_request(*pair))
    at = SUPER_OFFSET_BYTES if part == "superblock" else header(pair[0]).area.offset_bytes
    patch(pair[0], at, bytes(BLOCK if part == "superblock" else 2 * BLOCK))
    before = Path(pair[0]).read_bytes()
    written, failed = await host.write_superblocks(entry(state, 4))
    assert (written, [type(why) for _, why in failed]) == ((kit.device(1),), [Overwritten])
    assert Path(pair[0]).read_bytes() == before


async def test_a_disk_that_a_former_writer_has_claimed_waits_for_it(tmp_path, host, pair):
    change = kit.create_request(*pair)
    await host.members.claims.write_nonces(1, ARRAY, change.members, False)
    first = entry(state_after(None, change), 2, term=2)
    successor = Host(tmp_path, 1)
    successor.gate.open(2, 1000)
    written, failed = await successor.write_superblocks(first, late_writes=True)
    assert (written, [type(why) for _, why in failed]) == ((), [StillClaimed] * 2)
    assert (await successor.write_superblocks(first))[1] == ()


async def test_the_node_table_follows_who_runs_it(host: Host, pair: tuple[str, str]) -> None:
    state = await host.create(kit.create_request(*pair))
    state = state_after(state, RemoveRunningNode(ARRAY, kit.INCARNATIONS[1]))
    await host.write_superblocks(entry(state, 4))
    assert [n.bitmap_slot for n in header(pair[0]).nodes] == [0, None, 2]
    assert header(pair[0]).generation == 2
    state = state_after(state, AddRunningNode(ARRAY, kit.INCARNATIONS[1]))
    await host.write_superblocks(entry(state, 6))
    assert [n.voter_index for n in header(pair[0]).nodes] == [0, 1, 2]
    assert [n.bitmap_slot for n in header(pair[0]).nodes] == [0, 1, 2]


async def test_an_invalid_cluster_state_fails_no_member(host: Host, pair: tuple[str, str]) -> None:
    state = await host.create(kit.create_request(*pair))
    known = host.entries["cluster"]
    for cluster in (ClusterState("", "lab", ()), ClusterState(str(kit.CLUSTER), "lab", ())):
        host.entries["cluster"] = replace(known, state=cluster)
        with pytest.raises(MembersError):
            await host.write_superblocks(entry(state, 4))
    assert superblock(pair[0]).events == CommitVersion(1, 2).events


def test_a_record_keeps_the_latest_outcomes_that_fit() -> None:
    state = state_after(None, kit.create_request("/a", "/b"))
    long = tuple(f"p{n}" + "x" * 1000 for n in range(64))
    one = entry(state)
    payload = encode_ring_payload(replace(one, recent_proposals=long))
    assert len(payload) <= rings.PAYLOAD_BYTES_MAX
    kept = ENTRY_CODEC.decode_as(Entry, payload)
    assert kept.recent_proposals and kept.recent_proposals[-1] == long[-1] and kept.state == state


# --- Claiming new disks with nonces --------------------------------------------------------------


async def test_nonces_are_put_back_byte_for_byte(host: Host, pair: tuple[str, str]) -> None:
    patch(pair[0], NONCE_OFFSET_BYTES, b"old content" * 300)
    before = [block(path, 0, kit.SIZE_BYTES) for path in pair]
    change = kit.create_request(*pair)
    nonces = await host.members.claims.write_nonces(9, ARRAY, change.members, False)
    assert not isinstance(nonces, Refusal) and len({value for _, value in nonces}) == 2
    assert [block(path, 0, kit.SIZE_BYTES) for path in pair] != before
    await host.members.claims.drop_nonces(9)
    assert [block(path, 0, kit.SIZE_BYTES) for path in pair] == before


async def test_a_disk_that_another_host_uses_is_not_taken(
    host: Host, pair: tuple[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The disk may be mounted on only one host, and `--force` does not override that."""
    change = kit.create_request(*pair)
    nonces = await host.members.claims.write_nonces(9, ARRAY, change.members, True)
    claims = [DeviceClaim(device, "", value) for device, value in nonces]

    def busy(path: str) -> ExclusiveLock:
        raise MembersError(f"{path}: Device or resource busy")

    monkeypatch.setattr("mdcluster.members.disks.verifying.lock_exclusive", busy)
    assert (
        await host.members.verifier.prepare(claims)
    ).missing == ()  # This host wrote the nonces.
    missing = (await Host(tmp_path, 1).members.verifier.prepare(claims)).missing
    assert [device for device, _ in missing] == [kit.device(0), kit.device(1)]
    assert "busy" in missing[0][1]


async def test_only_a_new_disk_is_refused_for_its_command_timeout(
    host: Host, pair: tuple[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await host.create(kit.create_request(*pair))
    monkeypatch.setattr("mdcluster.host.blockdev.command_timeout_ms", lambda _: 180_000)
    start = [DeviceClaim(kit.device(n), "", b"") for n in range(2)]
    assert (await host.members.verifier.prepare(start)).missing == ()
    new = kit.new_member(image(tmp_path, "new"), 2, -1)
    nonces = await host.members.claims.write_nonces(9, ARRAY, [new], True)
    claims = [DeviceClaim(device, "", value) for device, value in nonces]
    ((_, why),) = (await host.members.verifier.prepare(claims)).missing
    assert "set [timing] device_timeout_ms = 180000" in why


async def test_a_former_writers_claim_does_not_block_a_new_one(
    host: Host, pair: tuple[str, str], tmp_path: Path
) -> None:
    """The next writer has claimed the disks anew, so this node's old claim must not block that."""
    change = kit.create_request(*pair)
    assert not isinstance(
        await host.members.claims.write_nonces(9, ARRAY, change.members, False), Refusal
    )
    host.now_ms = 1000  # The writer's lease ends.
    assert await host.write_superblocks(entry(state_after(None, change))) == ((), ())
    nonces = await Host(tmp_path, 1).members.claims.write_nonces(9, ARRAY, change.members, False)
    claims = [DeviceClaim(device, "", value) for device, value in nonces]
    assert (await host.members.verifier.prepare(claims)).missing == ()


async def test_nothing_is_put_back_over_a_committed_member(
    host: Host, pair: tuple[str, str]
) -> None:
    await host.create(kit.create_request(*pair))
    before = block(pair[0], 0, kit.SIZE_BYTES)
    await host.members.claims.drop_nonces(1)
    assert block(pair[0], 0, kit.SIZE_BYTES) == before


async def test_a_re_add_requires_the_same_disk(
    tmp_path: Path, host: Host, pair: tuple[str, str]
) -> None:
    """A bitmap-based recovery assumes the member's old data, which any other disk lacks. The
    member's path may differ on the node where the command ran."""
    state = await host.create(kit.create_request(*pair))
    host.set_entry(entry(state_after(state, FailMember(ARRAY, kit.device(1), "told to")), seq=4))
    member = kit.new_member(pair[1], 1, 1)
    assert not isinstance(
        await host.members.claims.write_nonces(3, ARRAY, [member], False), Refusal
    )
    await host.members.claims.drop_nonces(3)
    blank = image(tmp_path, "blank")
    other = kit.new_member(blank, 1, 1)
    for again in (other, kit.new_member(pair[0], 1, 1)):
        nonces = await host.members.claims.write_nonces(4, ARRAY, [again], True)
        claim = DeviceClaim(again.device, again.path, dict(nonces)[again.device])
        assert (await host.members.verifier.prepare([claim])).missing == ()
        ((_, why),) = (await host.members.verifier.prepare([claim], named=True)).missing
        assert f"{again.path} is a different disk on the writer, known as {pair[1]}" in why
        await host.members.claims.drop_nonces(4)
    patch(pair[1], SUPER_OFFSET_BYTES, bytes(BLOCK))
    problem = str(await host.members.claims.write_nonces(5, ARRAY, [member], True))
    assert "wiped or exchanged" in problem


async def refusal(host: Host, *paths: str, force: bool = False) -> str:
    nonces = await host.members.claims.write_nonces(
        3, ArrayId(str(UUID(int=9))), kit.create_request(*paths).members, force
    )
    assert isinstance(nonces, Refusal)
    return str(nonces)


async def test_devices_that_cannot_be_taken(
    tmp_path: Path, host: Host, pair: tuple[str, str]
) -> None:
    small = image(tmp_path, "small", 6 * kit.MIB)
    link = str(tmp_path / "link")
    os.symlink(pair[0], link)
    os.mkfifo(tmp_path / "fifo")
    assert "named twice" in await refusal(host, pair[0], link)
    assert "too small: 6144K, 10240K are missing" in await refusal(host, pair[0], small)
    assert "No such file" in await refusal(host, pair[0], str(tmp_path / "none"))
    assert "neither a block device" in await refusal(host, str(tmp_path / "fifo"), pair[1])
    assert "neither a block device" in await refusal(host, str(tmp_path), pair[1])
    assert not any(any(block(path, 0, kit.SIZE_BYTES)) for path in pair)


OTHER = ArrayId(str(UUID(int=9)))


async def test_two_changes_do_not_take_one_device(host: Host, pair: tuple[str, str]) -> None:
    """The second claim fails during the first, after it, and once the first is committed."""
    change = kit.create_request(*pair)
    calls = (host.members.claims.write_nonces(op, OTHER, change.members, False) for op in (1, 2))
    answers = await asyncio.gather(*calls)
    assert sorted(isinstance(one, Refusal) for one in answers) == [False, True]
    assert "Device or resource busy" in await refusal(host, *pair)
    await host.members.claims.drop_nonces(1)
    await host.members.claims.drop_nonces(2)

    assert not isinstance(
        await host.members.claims.write_nonces(1, ARRAY, change.members, False), Refusal
    )
    host.set_entry(entry(state_after(None, change, runners=kit.INCARNATIONS)))
    assert "is a member of array data" in await refusal(host, *pair, force=True)


async def interrupted_creation(host: Host, *paths: str) -> Entry:
    """Return the entry of a creation whose hosts all died before they wrote any superblock."""
    change = kit.create_request(*paths)
    assert not isinstance(
        await host.members.claims.write_nonces(1, ARRAY, change.members, True), Refusal
    )
    return entry(state_after(None, change, runners=kit.INCARNATIONS))


async def test_a_creation_cut_short_by_a_power_cut_is_completed(
    tmp_path: Path, host: Host, pair: tuple[str, str]
) -> None:
    theirs = replace(some_superblock(), set_uuid=UUID(int=7), device_uuid=UUID(int=8))
    patch(pair[1], SUPER_OFFSET_BYTES, encode(theirs))  # `--force` overrides this old superblock.
    made = await interrupted_creation(host, *pair)
    again = Host(tmp_path, 1)
    again.set_entry(made)
    written, failed = await again.write_superblocks(made)
    assert (len(written), failed) == (2, ())
    assert [on_disk(path).all_problems for path in pair] == [(), ()]
    assert not any(block(pair[0], NONCE_OFFSET_BYTES))


@pytest.mark.parametrize("at", [0, 510, 1080, SUPER_OFFSET_BYTES, NONCE_OFFSET_BYTES - 1])
async def test_an_interrupted_creation_skips_a_reused_device(
    tmp_path: Path, host: Host, pair: tuple[str, str], at: int
) -> None:
    made = await interrupted_creation(host, *pair)
    patch(pair[1], at, b"x")
    before = Path(pair[1]).read_bytes()
    again = Host(tmp_path, 1)
    again.set_entry(made)
    for asked in (host, again):  # Only `host` remembers the device's path.
        written, failed = await asked.write_superblocks(made)
        assert written == (kit.device(0),) and len(failed) == 1
    found = await again.members.verifier.prepare([DeviceClaim(kit.device(1), "", b"")])
    assert "since been used for something else" in found.missing[0][1]
    assert Path(pair[1]).read_bytes() == before


async def test_an_interrupted_creation_skips_a_cloned_device(
    tmp_path: Path, host: Host, pair: tuple[str, str]
) -> None:
    made = await interrupted_creation(host, *pair)
    shutil.copyfile(pair[1], tmp_path / "copy")
    again = Host(tmp_path, 1)
    again.set_entry(made)
    written, _ = await again.write_superblocks(made)
    assert written == (kit.device(0),)


async def test_an_image_from_before_the_first_superblock_is_an_old_copy(
    tmp_path: Path, host: Host, pair: tuple[str, str]
) -> None:
    made = await interrupted_creation(host, *pair)
    marked = Path(pair[1]).read_bytes()
    host.set_entry(made)
    await host.write_superblocks(made)
    Path(pair[1]).write_bytes(marked)
    again = Host(tmp_path, 1)
    again.set_entry(made)
    written, failed = await again.write_superblocks(made, made.version)
    assert written == (kit.device(0),) and "an old copy" in failed[0][1].message


async def test_a_disk_taken_since_its_scan_is_not_claimed(
    host: Host, pair: tuple[str, str]
) -> None:
    seen, member = scan_device(pair[0]), kit.new_member(pair[0], 0, 0)
    await host.create(kit.create_request(*pair))
    before = Path(pair[0]).read_bytes()
    with pytest.raises(MembersError, match="was just claimed by another operation"):
        claim_disk(seen, OTHER, member, host.gate.check)
    assert Path(pair[0]).read_bytes() == before


def test_two_paths_to_one_disk_leave_it_as_it_was(
    tmp_path: Path, host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Both paths were scanned before either nonce was written."""
    disk, theirs = image(tmp_path, "disk"), b"somebody's data".ljust(BLOCK, b"!")
    patch(disk, NONCE_OFFSET_BYTES, theirs)
    seen, check = scan_device(disk), host.gate.check
    first = claim_disk(seen, ARRAY, kit.new_member(disk, 0, 0), check)
    monkeypatch.setattr("mdcluster.members.claims.scan_device", lambda _: seen)
    with pytest.raises(MembersError, match="was just claimed by another operation"):
        claim_disk(seen, ARRAY, kit.new_member(disk, 1, 1), check)
    undo_claim(first, check)
    assert block(disk, NONCE_OFFSET_BYTES) == theirs


def test_an_unreferenced_exclusive_lock_is_released(tmp_path: Path) -> None:
    """Otherwise a claim that finishes after its deadline would lock the device forever."""
    fd = os.open(image(tmp_path, "disk"), os.O_RDONLY)
    ExclusiveLock(fd)
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(fd)


async def test_devices_in_use_by_others_need_force(
    tmp_path: Path, host: Host, pair: tuple[str, str]
) -> None:
    patch(pair[0], 1080, b"\x53\xef")
    assert "appears to contain an ext2fs file system" in await refusal(host, *pair)
    members = kit.create_request(*pair).members
    nonces = await host.members.claims.write_nonces(4, ARRAY, members, True)
    assert not isinstance(nonces, Refusal) and len(nonces) == 2


async def test_a_disk_with_newer_data_needs_force(host: Host, pair: tuple[str, str]) -> None:
    """The array was adopted from its failed member, so the good member may hold newer data."""
    state = await host.create(kit.create_request(*pair, clean=True))
    failed = state_after(state, FailMember(ARRAY, kit.device(1), "EIO"))
    await host.write_superblocks(entry(failed, 4))
    for number, why in ((0, "it may have newer data"), (1, "")):
        left = replace(state, members=(state.members[1 - number],))
        new = replace(kit.new_member(pair[number], number, -1), device=kit.device(7))
        told = why_not_claim(
            ARRAY, (new,), (scan_device(pair[number]),), (left,), False, Code.INVALID
        )
        assert why in str(told) and bool(told) is bool(why)
        assert (
            why_not_claim(ARRAY, (new,), (scan_device(pair[number]),), (left,), True, Code.INVALID)
            is None
        )


async def test_a_new_member_with_larger_blocks_needs_force(
    tmp_path: Path, host: Host, pair: tuple[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Larger blocks would hide a file system or partition table made for smaller blocks."""
    state = await host.create(kit.create_request(*pair, clean=True))
    new = kit.new_member(image(tmp_path, "c"), 2, -1)
    kit.give_block_size(monkeypatch, new.path, 4096)
    assert "a running array" in str(await host.members.claims.write_nonces(2, ARRAY, (new,), True))
    host.set_entry(kit.entry(replace(state, running=())))
    problem = str(await host.members.claims.write_nonces(2, ARRAY, (new,), False))
    assert "has blocks of 4096 bytes, but the array has 512" in problem
    assert not isinstance(await host.members.claims.write_nonces(2, ARRAY, (new,), True), Refusal)


async def test_a_raid_member_needs_force_and_one_of_ours_is_refused_even_so(
    tmp_path: Path, host: Host, pair: tuple[str, str]
) -> None:
    await host.create(kit.create_request(*pair))
    stranger = Host(tmp_path)
    spare = image(tmp_path, "c")
    assert "appears to be part of a raid array (data, of a cluster)" in await refusal(
        stranger, pair[0], spare
    )
    assert "is a member of array data" in await refusal(host, pair[0], spare, force=True)


async def test_a_closed_write_gate_writes_no_nonce(host: Host, pair: tuple[str, str]) -> None:
    host.gate.close()
    assert "not the writer" in await refusal(host, *pair)
    assert not any(any(block(path, 0, kit.SIZE_BYTES)) for path in pair)


async def test_a_new_member_of_a_running_array(
    tmp_path: Path, host: Host, pair: tuple[str, str]
) -> None:
    state = await host.create(kit.create_request(*pair, clean=True))
    third = image(tmp_path, "c")
    new = kit.new_member(third, 2, -1)
    assert not isinstance(await host.members.claims.write_nonces(2, ARRAY, (new,), False), Refusal)
    state = state_after(state, AddMember(ARRAY, new))
    written, failed = await host.write_superblocks(entry(state, 4))
    assert (len(written), failed) == (3, ())
    assert on_disk(third).all_problems == () and superblock(third).role == 0xFFFF


# --- Verifying members in a prepare round --------------------------------------------------------


async def claims_of(host: Host, *paths: str) -> list[DeviceClaim]:
    members = kit.create_request(*paths).members
    nonces = await host.members.claims.write_nonces(1, ARRAY, members, False)
    assert not isinstance(nonces, Refusal)
    named = {member.device: member.path for member in members}
    return [DeviceClaim(device, named[device], value) for device, value in nonces]


async def test_other_nodes_find_devices_under_other_names(
    tmp_path: Path, host: Host, pair: tuple[str, str]
) -> None:
    claims = await claims_of(host, *pair)
    os.rename(pair[0], tmp_path / "moved")
    proved = await Host(tmp_path, 1).members.verifier.prepare(claims)
    assert proved.problem is None and proved.missing == ()
    assert proved.found == ((kit.device(0), ZERO_VERSION), (kit.device(1), ZERO_VERSION))


async def test_a_clone_and_a_wrong_path_are_found(
    tmp_path: Path, host: Host, pair: tuple[str, str]
) -> None:
    claims = await claims_of(host, *pair)
    other = Host(tmp_path, 1)
    os.unlink(pair[1])
    proved = await other.members.verifier.prepare(claims)
    assert [device for device, _ in proved.missing] == [kit.device(1)]
    assert "No such file" in proved.missing[0][1] or "nonce" in proved.missing[0][1]
    (tmp_path / "clone").write_bytes(Path(pair[0]).read_bytes())
    proved = await other.members.verifier.prepare(claims)
    assert "clone" in str(proved.problem) and pair[0] in str(proved.problem)


async def test_an_apply_starts_no_scan_for_a_member_that_md_has_open(tmp_path, host, pair):
    state = await host.create(kit.create_request(*pair))
    other = Host(tmp_path, 1)
    verifier = other.members.verifier
    verifier._disks.in_use_by = lambda _: {m.device: (0, 0) for m in state.members}
    assert await verifier.paths_of(state, finds_open=False) == {}
    assert list((await verifier.paths_of(state)).values()) == list(pair)


async def test_known_devices_show_their_version(
    tmp_path: Path, host: Host, pair: tuple[str, str]
) -> None:
    state = await host.create(kit.create_request(*pair))
    other = Host(tmp_path, 1)
    claims = [DeviceClaim(m.device, "", b"") for m in state.members]
    proved = await other.members.verifier.prepare(claims)
    assert proved.found == tuple((m.device, CommitVersion(1, 2)) for m in state.members)
    assert await other.members.verifier.paths_of(state) == dict(
        zip((m.device for m in state.members), pair, strict=True)
    )
    (tmp_path / "clone").write_bytes(Path(pair[0]).read_bytes())
    proved = await other.members.verifier.prepare(claims)
    assert "the UUID" in str(proved.problem) and "clone" in str(proved.problem)


async def test_a_member_that_comes_back_shows_its_newest_commit(
    tmp_path: Path, host: Host, pair: tuple[str, str]
) -> None:
    """The newest commit counts even if a former writer's late write restored an old superblock."""
    state = await host.create(kit.create_request(*pair, clean=True))
    old = block(pair[1], SUPER_OFFSET_BYTES)
    await host.write_superblocks(entry(state, 4))
    failed = apply_change(
        state, FailMember(ARRAY, kit.device(1), "EIO"), others=(), on_members=CommitVersion(1, 4)
    )
    assert isinstance(failed, ArrayState)
    host.set_entry(entry(failed, 6))
    patch(pair[1], SUPER_OFFSET_BYTES, old)
    back = kit.new_member(pair[1], 1, -1)
    nonces = await host.members.claims.write_nonces(2, ARRAY, (back,), False)
    claims = [DeviceClaim(device, pair[1], value) for device, value in nonces]
    proved = await host.members.verifier.prepare(claims)
    assert proved.found == ((kit.device(1), CommitVersion(1, 4)),)


async def test_a_late_prepare_after_the_commit_loses_no_member(
    host: Host, pair: tuple[str, str]
) -> None:
    """The commit has erased the nonce, but the superblock still identifies the member."""
    claims = await claims_of(host, *pair)
    state = state_after(None, kit.create_request(*pair), runners=kit.INCARNATIONS)
    host.set_entry(entry(state))
    assert await host.write_superblocks(entry(state)) != ((), ())
    assert len((await host.members.verifier.prepare(claims)).missing) == 2
    assert [host.members.registry.path_of(kit.device(n)) for n in range(2)] == list(pair)


async def test_versions_of_another_cluster_do_not_count(
    tmp_path: Path, host: Host, pair: tuple[str, str]
) -> None:
    state = await host.create(kit.create_request(*pair))
    other = Host(tmp_path, 1)
    known = other.entries["cluster"]
    cluster = ClusterState(str(UUID(int=0xBAD)), "else", ())
    other.entries["cluster"] = replace(known, state=cluster)
    proved = await other.members.verifier.prepare([DeviceClaim(state.members[0].device, "", b"")])
    assert proved.found == () and "belongs to cluster lab" in proved.missing[0][1]


# --- Bitmap slots, probes and size changes -------------------------------------------------------


async def test_slots_are_zeroed_one_at_a_time(host: Host, pair: tuple[str, str]) -> None:
    state = await host.create(kit.create_request(*pair))
    offsets = [slot_offset_sectors(state, n) * SECTOR for n in range(3)]
    for path in pair:
        for at in offsets:
            patch(path, at, b"\xff" * 64)
    assert await host.members.writer.zero_slot(state, 1) is None
    for path in pair:
        assert [any(block(path, at)) for at in offsets] == [True, False, True]
    host.gate.close()
    assert "not the writer" in str(await host.members.writer.zero_slot(state, 2))
    assert any(block(pair[0], offsets[2]))
    assert await host.members.writer.clear_own_slot(state, 2) is None
    assert not any(block(pair[0], offsets[2]))


async def test_a_slot_is_blank_only_if_every_member_in_use_shows_that(host, pair):
    state = await host.create(kit.create_request(*pair))
    assert not await is_slot_blank(host.members.access, state, 1), "the disks could be clones"
    host.runs_array = True
    at = slot_offset_sectors(state, 1) * SECTOR
    last = (state.size_sectors - 1) // state.bitmap_chunk_sectors
    patch(pair[1], at, (2 << last).to_bytes(4096, "little"))
    assert await is_slot_blank(host.members.access, state, 1), "that bit is beyond the array"
    patch(pair[1], at, (1 << last).to_bytes(4096, "little"))
    assert not await is_slot_blank(host.members.access, state, 1)
    patch(pair[1], 0, bytes(at + 4096))
    assert not await is_slot_blank(host.members.access, state, 1), "the disk was erased"


async def test_a_slot_that_does_not_exist(host: Host, pair: tuple[str, str]) -> None:
    state = await host.create(kit.create_request(*pair))
    with pytest.raises(MembersError, match="slot 64 does not exist"):
        slot_offset_sectors(state, 64)


async def test_a_probe_changes_no_byte(tmp_path: Path, host: Host, pair: tuple[str, str]) -> None:
    state = await host.create(kit.create_request(*pair))
    other = Host(tmp_path, 1)
    before = block(pair[0], 0, kit.SIZE_BYTES)
    assert await host.members.writer.probe(state, kit.device(0)) is None
    assert await other.members.writer.probe(state, kit.device(0)) is None
    assert block(pair[0], 0, kit.SIZE_BYTES) == before
    os.unlink(pair[1])
    assert str(pair[1]) in str(await host.members.writer.probe(state, kit.device(1)))
    assert "found on this node" in str(await host.members.writer.probe(state, kit.device(7)))


async def test_a_hanging_device_delays_only_itself(
    tmp_path: Path, pair: tuple[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    host = Host(tmp_path)
    state = await host.create(kit.create_request(*pair))
    go, real, begun = threading.Event(), area.write_member, set()

    def hang(path: str, *args: Any, **named: Any) -> Any:
        begun.add(path)
        if path == pair[1]:
            go.wait()
        return real(path, *args, **named)

    monkeypatch.setattr(area, "write_member", hang)
    try:
        writing = asyncio.create_task(host.write_superblocks(entry(state, 4)))
        await wait_until(lambda: begun == set(pair) and host.members.workers.running_calls == 1)
        with monkeypatch.context() as patch:  # A device's deadline has a clock of its own.
            later = SimpleNamespace(monotonic=lambda: time.monotonic() + LIMIT_S)
            patch.setattr("mdcluster.scheduling.workers.time", later)
            skip_time(LIMIT_S)
            written, failed = await writing
        assert written == (kit.device(0),)
        assert f"no answer within {LIMIT_MS} ms" in failed[0][1].message
        written, failed = await host.write_superblocks(entry(state, 6))
        assert written == (kit.device(0),) and host.members.workers.running_calls == 1
    finally:
        go.set()
        await host.members.workers.wait_idle()
    written, failed = await host.write_superblocks(entry(state, 8))
    assert (len(written), failed) == (2, ())


async def test_the_header_follows_the_size(host: Host, pair: tuple[str, str]) -> None:
    state = replace(await host.create(kit.create_request(*pair, clean=True)), running=(), slots=())
    small = replace(state, size_sectors=2048)
    grown = state_after(small, SetSize(ARRAY, 4096))
    await host.write_superblocks(entry(small, 4))
    assert [header(path).bitmap_covered_sectors for path in pair] == [2048, 2048]
    await host.write_superblocks(entry(grown, 6))
    for path in pair:
        assert header(path).bitmap_covered_sectors == 4096
        found = on_disk(path)
        assert found.all_problems == () and found.superblock is not None
        assert found.superblock.size_sectors == 4096
        assert found.superblock.resync_offset_sectors == 2048


def test_slots_stay_where_they_are_when_the_size_changes() -> None:
    """The bitmap needs two pages per slot. The slots must not move when a shrink needs only one."""
    asked = kit.create_request("/dev/x", "/dev/y", clean=True)
    members = tuple(replace(new, data_size_sectors=1 << 20) for new in asked.members)
    large = replace(asked, members=members, size_sectors=300_000, bitmap_chunk_sectors=8)
    state = state_after(None, large)
    area = area_layout(state)
    assert area.slot_bytes == 2 * 4096
    assert area_layout(state_after(state, SetSize(ARRAY, 4096))) == area


async def test_a_round_without_claims_reads_no_disk(host, monkeypatch):
    """A hung disk of another array would delay each reshape and split by a scan's deadline."""
    monkeypatch.setattr(host.members.access.registry, "scan", None)
    result = await host.members.verifier.prepare(())
    assert (result.problem, result.found, result.missing) == (None, (), ())
