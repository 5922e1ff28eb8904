"""Tests of adopting plain mdadm arrays into a cluster (`--adopt`), and of `--release`."""

import asyncio
import shutil
import struct
import subprocess
from dataclasses import replace
from pathlib import Path
from uuid import UUID

import pytest

from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.changes import (
    AdoptArray,
    DeviceClaim,
    FailMember,
    NewMember,
    ReleaseArray,
    RemoveMember,
)
from mdcluster.core.model.cluster import ClusterState, Entry, Voter
from mdcluster.core.model.ids import CLUSTER_KEY, CommitVersion, NodeId
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.rules.protected_caches import with_protected_caches
from mdcluster.members.adoption import plan_adoption, read_plain_member
from mdcluster.members.discovery.device_scan import ExclusiveLock
from mdcluster.members.errors import MembersError
from mdcluster.members.nonce_format import NONCE_OFFSET_BYTES
from mdcluster.metadata import superblock as sb
from mdcluster.metadata.errors import MetadataError
from tests import plain_images
from tests.plain_images import PlainArray, plain_array
from tests.unit.members import kit
from tests.unit.members.kit import INCARNATIONS, Host, on_disk, state_after
from tests.unit.tools.committed import create_committed_array

pytestmark = pytest.mark.extended

OP = 7


@pytest.fixture
def array(tmp_path: Path) -> PlainArray:
    made = plain_array(tmp_path)
    plain_images.fill(made, bytes(range(256)) * 64)
    return made


def adopt(paths: tuple[str, ...], name: str | None = None, *, force: bool = False) -> AdoptArray:
    return plan_adoption([read_plain_member(path, force) for path in paths], name)


def file_contents(paths: tuple[str, ...]) -> list[bytes]:
    return [Path(path).read_bytes() for path in paths]


def data_of(array: PlainArray) -> list[bytes]:
    pairs = zip(array.paths, array.superblocks, strict=True)
    return [Path(p).read_bytes()[one.data_offset_sectors * 512 :] for p, one in pairs]


def guarded(array: PlainArray) -> list[bool]:
    found = [on_disk(path).superblock for path in array.paths]
    return [one is not None and one.has_guard_bit for one in found]


def state_of(made: Entry) -> ArrayState:
    assert isinstance(made.state, ArrayState)
    return made.state


def change_cluster_state(host: Host, **changes: object) -> None:
    known = host.entries[CLUSTER_KEY]
    assert isinstance(known.state, ClusterState)
    host.entries[CLUSTER_KEY] = replace(known, state=replace(known.state, **changes))  # type: ignore[arg-type]


def entry(state: ArrayState, seq: int = 2, term: int = 1) -> Entry:
    return Entry(state.uuid, CommitVersion(term, seq), state)


async def commit_adoption(host: Host, change: AdoptArray, *, force: bool = False) -> Entry:
    """Write and verify the nonces, and commit at version (1, 2), but write no superblocks yet."""
    nonces = await host.members.claims.write_nonces(OP, change.array, change.members, force, change)
    assert not isinstance(nonces, Refusal)
    proved = await host.members.verifier.prepare(
        [DeviceClaim(m.device, m.path, n) for m, (_, n) in zip(change.members, nonces, strict=True)]
    )
    assert proved.problem is None and proved.missing == ()
    made = entry(state_after(None, change, runners=INCARNATIONS))
    host.set_entry(made)
    return made


async def complete_adoption(host: Host, change: AdoptArray) -> Entry:
    made = await commit_adoption(host, change)
    written, failed = await host.write_superblocks(made)
    assert failed == () and len(written) == len(change.members)
    return made


# --- Reading a plain array ---------------------------------------------------------------------


def test_all_of_a_plain_array_is_kept(array: PlainArray) -> None:
    change = adopt(tuple(reversed(array.paths)))
    state = change.state
    assert (change.array, change.events) == (str(plain_images.ARRAY), plain_images.EVENTS)
    assert change.paths == array.paths
    assert (state.name, state.created_s) == ("data", plain_images.CTIME_S)
    assert (state.resync_sectors, state.size_sectors) == (None, array.superblocks[0].size_sectors)
    assert [(m.role, m.number, m.data_offset_sectors) for m in state.members] == [
        (0, 0, 10240),
        (1, 1, 10240),
    ]
    assert adopt(array.paths, "other").state.name == "other"


def test_members_may_have_data_offsets_of_their_own(array: PlainArray) -> None:
    one = array.rewrite_superblock(1, lambda sb_: replace(sb_, data_offset_sectors=12288))
    array.rewrite_superblock(
        1,
        lambda sb_: replace(
            one, data_size_sectors=one.data_size_sectors - 2048, size_sectors=20480
        ),
    )
    array.rewrite_superblock(0, lambda sb_: replace(sb_, size_sectors=20480))
    offsets = [m.data_offset_sectors for m in adopt(array.paths).state.members]
    assert offsets == [10240, 12288]


def test_a_raid10_is_resynced_from_whole_rows(tmp_path: Path) -> None:
    array = plain_array(tmp_path, level=10, disks=4, resync=5 * 1024, bitmap=False)
    state = adopt(array.paths).state
    assert (state.level, state.layout, state.chunk_sectors) == (10, 0x102, 1024)
    assert state.resync_sectors == 2 * 1024  # Five chunks fill two whole rows of two chunks.
    for role in range(4):
        array.rewrite_superblock(role, lambda one: replace(one, layout=0x103))
    # With three copies, five chunks fill 15 cells, which is three whole rows of four.
    assert adopt(array.paths).state.resync_sectors == 3 * 1024


def test_an_array_that_was_not_stopped_is_resynced(tmp_path: Path) -> None:
    array = plain_array(tmp_path, resync=4096)
    assert adopt(array.paths).state.resync_sectors == 4096
    plain_images.write_bitmap(array.paths[1], array.superblocks[1], b"\x02")
    assert adopt(array.paths).state.resync_sectors == 0


def test_a_degraded_array_and_a_spare(tmp_path: Path) -> None:
    array = plain_array(tmp_path, disks=3)
    roles = (0, sb.ROLE_FAULTY, sb.ROLE_SPARE, *[sb.ROLE_SPARE] * 125)
    for role in (0, 2):
        array.rewrite_superblock(role, lambda one: replace(one, dev_roles=roles, raid_disks=2))
    state = adopt((array.paths[0], array.paths[2])).state
    assert [(m.role, m.state) for m in state.members] == [
        (0, MemberState.IN_SYNC),
        (-1, MemberState.SPARE),
    ]


def test_the_bitmap_of_a_spare_causes_no_resync(tmp_path: Path) -> None:
    """mdadm leaves a spare's bitmap with all bits set and 0 events (super1.c, write_bitmap1)."""
    array = plain_array(tmp_path, disks=3)
    roles = (0, 1, *[sb.ROLE_SPARE] * 126)
    for number in range(3):
        array.rewrite_superblock(number, lambda one: replace(one, dev_roles=roles, raid_disks=2))
    plain_images.write_bitmap(array.paths[2], array.superblocks[2], b"\xff" * 3840, events=0)
    state = adopt(array.paths).state
    assert [m.role for m in state.members] == [0, 1, -1]
    assert state.resync_sectors is None


# --- Arrays that cannot be adopted -------------------------------------------------------------


def test_every_active_member_must_be_named(array: PlainArray) -> None:
    with pytest.raises(MembersError, match=r"1 active members were not given \(role 1"):
        adopt(array.paths[:1])


def test_a_stale_member_is_left_out(array: PlainArray) -> None:
    array.rewrite_superblock(0, lambda one: replace(one, events=plain_images.EVENTS + 1))
    adopt(array.paths)  # Event counts may differ by one.
    array.rewrite_superblock(0, lambda one: replace(one, events=plain_images.EVENTS + 2))
    with pytest.raises(MembersError, match="plain1 is out of date"):
        adopt(array.paths)


def test_a_failed_member_is_left_out(array: PlainArray) -> None:
    array.rewrite_superblock(
        0, lambda one: replace(one, dev_roles=(0, sb.ROLE_FAULTY, 0xFFFF, 0xFFFF))
    )
    with pytest.raises(MembersError, match="plain1 has failed in this array"):
        adopt(array.paths)


@pytest.mark.parametrize("behind", [0, 1, 6])
def test_split_brain_halves_are_refused(array: PlainArray, behind: int) -> None:
    """Neither half may become a spare and be overwritten, since each may hold unique data."""
    rest = [sb.ROLE_SPARE] * 126
    array.rewrite_superblock(0, lambda one: replace(one, dev_roles=(0, sb.ROLE_SPARE, *rest)))
    array.rewrite_superblock(
        1,
        lambda one: replace(
            one, dev_roles=(sb.ROLE_SPARE, 1, *rest), events=plain_images.EVENTS - behind
        ),
    )
    with pytest.raises(MembersError, match="mark each other as failed"):
        adopt(array.paths)
    assert [member.role for member in adopt(array.paths[1:]).state.members] == [1]


def test_a_spare_that_had_just_begun_to_recover(array: PlainArray) -> None:
    """The host crashed while md was activating a spare. The mirror's superblock gives the spare a
    role, but the spare's own is one event behind and shows no recovery. The spare has no data."""
    array.rewrite_superblock(
        0,
        lambda one: replace(
            one,
            dev_number=2,
            dev_roles=(sb.ROLE_FAULTY, 1, 0xFFFF, 0xFFFF),
            events=plain_images.EVENTS,
        ),
    )
    array.rewrite_superblock(
        1,
        lambda one: replace(
            one, dev_roles=(sb.ROLE_FAULTY, 1, 0, 0xFFFF), events=plain_images.EVENTS + 1
        ),
    )
    with pytest.raises(MembersError, match="plain0 is a spare that had just begun to recover"):
        adopt(array.paths)


def test_clones_foreign_members_and_short_devices_are_refused(
    array: PlainArray, tmp_path: Path
) -> None:
    clone = tmp_path / "clone"
    shutil.copy(array.paths[1], clone)
    with pytest.raises(MembersError, match="clone"):
        adopt((*array.paths, str(clone)))
    array.rewrite_superblock(1, lambda one: replace(one, set_uuid=UUID(int=9)))
    with pytest.raises(MembersError, match=r"belong to different arrays \(set_uuid differs\)"):
        adopt(array.paths)
    array.rewrite_superblock(1, lambda one: one)
    with open(array.paths[1], "r+b") as file:
        file.truncate(8 * plain_images.MIB)
    with pytest.raises(MembersError, match="needs 16777216"):
        adopt(array.paths)


def test_a_bad_block_log_with_entries(array: PlainArray) -> None:
    flags = sb.FEATURE_BITMAP | sb.FEATURE_BAD_BLOCKS
    array.rewrite_superblock(0, lambda one: replace(one, feature_map=flags))
    adopt(array.paths)
    plain_images.write_bad_block_log(array.paths[0], struct.pack("<Q", 5 << 10 | 8))
    with pytest.raises(MembersError, match="force-no-bbl"):
        adopt(array.paths)


def test_superblock_fields_of_a_newer_md_are_checked(array: PlainArray) -> None:
    """Linux 6.19 stores the array's block size in former padding of the superblock."""
    array.rewrite_superblock(0, lambda one: replace(one, pad3=struct.pack("<I28x", 512)))
    adopt(array.paths)
    array.rewrite_superblock(0, lambda one: replace(one, pad3=struct.pack("<I28x", 4096)))
    with pytest.raises(MetadataError, match="has blocks of 4096 bytes, the device of 512"):
        adopt(array.paths)
    array.rewrite_superblock(0, lambda one: replace(one, pad3=struct.pack("<31xB", 1)))
    with pytest.raises(MetadataError, match="the array uses a feature of a newer md"):
        adopt(array.paths)


def test_bad_names_levels_and_data_offsets_are_refused(array: PlainArray, tmp_path: Path) -> None:
    with pytest.raises(MembersError, match="give --name"):
        adopt(array.paths, "two words")
    for role in (0, 1):
        array.rewrite_superblock(role, lambda one: replace(one, data_offset_sectors=1024))
    with pytest.raises(MetadataError, match=r"begins 512 KiB.*needs 808 KiB before the data"):
        adopt(array.paths)
    for role in (0, 1):
        array.rewrite_superblock(role, lambda one: replace(one, level=5))
    with pytest.raises(MembersError, match="level 5 is not supported"):
        adopt(array.paths)
    with pytest.raises(MembersError, match="no devices"):
        plan_adoption([], None)
    with pytest.raises(MembersError, match="no md superblock"):
        adopt((kit.image(tmp_path, "empty"),))


@pytest.mark.parametrize("bytes_", [b"\xff" * 256, b"\x00" * 64])
def test_a_damaged_superblock_is_refused(array: PlainArray, bytes_: bytes) -> None:
    plain_images.patch(array.paths[0], sb.SUPER_OFFSET_BYTES, bytes_)
    with pytest.raises(MembersError, match="plain0"):
        adopt(array.paths)


# --- Adopting an array -------------------------------------------------------------------------


async def test_adopted_members_belong_to_the_cluster(array: PlainArray, tmp_path: Path) -> None:
    host, before = Host(tmp_path), data_of(array)
    await complete_adoption(host, adopt(array.paths))
    assert data_of(array) == before
    for path, was in zip(array.paths, array.superblocks, strict=True):
        found = on_disk(path)
        assert found.superblock is not None and found.header is not None
        assert (
            found.superblock.has_guard_bit and not found.superblock.feature_map & sb.FEATURE_BITMAP
        )
        assert found.superblock.events == CommitVersion(1, 2).events > plain_images.EVENTS
        assert found.superblock.device_uuid == was.device_uuid
        assert found.header.area.slot_count == 64
        assert not any(Path(path).read_bytes()[NONCE_OFFSET_BYTES:][:4096])
        with pytest.raises(MembersError, match="belongs to cluster lab"):
            read_plain_member(path, force=False)


async def test_an_abandoned_adoption_changes_nothing(array: PlainArray, tmp_path: Path) -> None:
    host, before = Host(tmp_path), file_contents(array.paths)
    await commit_adoption(host, adopt(array.paths))
    assert file_contents(array.paths) != before
    assert await host.members.claims.drop_nonces(OP) is None
    assert file_contents(array.paths) == before


async def test_a_nonce_left_behind_is_not_put_back(array: PlainArray, tmp_path: Path) -> None:
    """The first writer died. Abandoning the second adoption must remove both writers' nonces."""
    before = file_contents(array.paths)
    await commit_adoption(Host(tmp_path), adopt(array.paths))
    other = Host(tmp_path, 1)
    await commit_adoption(other, adopt(array.paths))
    await other.members.claims.drop_nonces(OP)
    assert file_contents(array.paths) == before


async def test_a_protected_cache_is_recorded_by_the_adoption(array, tmp_path):
    change = adopt(array.paths)
    declared = with_protected_caches(change, {change.members[1].device})
    made = await commit_adoption(Host(tmp_path), declared)
    assert [member.protected_cache for member in state_of(made).members[:2]] == [False, True]


async def test_members_that_changed_meanwhile(array: PlainArray, tmp_path: Path) -> None:
    host, change = Host(tmp_path), adopt(array.paths)
    for role in (0, 1):
        array.rewrite_superblock(role, lambda one: replace(one, events=plain_images.EVENTS + 4))
    problem = str(
        await host.members.claims.write_nonces(OP, change.array, change.members, False, change)
    )
    assert "have changed since" in problem
    assert not any(Path(array.paths[0]).read_bytes()[NONCE_OFFSET_BYTES:][:4096])


async def test_the_next_writer_completes_an_interrupted_adoption(
    array: PlainArray, tmp_path: Path
) -> None:
    """The writer died after converting one member. The other is still plain, and has its nonce."""
    first, before = Host(tmp_path), data_of(array)
    made = await commit_adoption(first, adopt(array.paths))
    alone = replace(state_of(made), members=state_of(made).members[:1], next_dev_number=1)
    await first.write_superblocks(replace(made, state=alone))
    assert guarded(array) == [True, False]
    second = Host(tmp_path, 1)
    again = replace(made, version=CommitVersion(2, 2))
    second.set_entry(again)
    written, failed = await second.write_superblocks(again)
    assert (len(written), failed) == (2, ())
    assert guarded(array) == [True, True]
    assert data_of(array) == before


@pytest.mark.parametrize("has_ring", [False, True])
async def test_a_half_that_mdadm_has_written_to_since_is_left_alone(
    array: PlainArray, tmp_path: Path, has_ring: bool
) -> None:
    """After a power cut between the two superblock writes, a host runs the plain member with mdadm.
    That member now has newer data, which no bitmap records."""
    first = Host(tmp_path)
    made = await commit_adoption(first, adopt(array.paths))
    state = state_of(made)
    if has_ring:  # The power failed between this member's ring write and its superblock write.
        with open(array.paths[1], "rb") as file:
            start = file.read(NONCE_OFFSET_BYTES + 4096)
        await first.write_superblocks(made)
        plain_images.patch(array.paths[1], 0, start)
    else:
        await first.write_superblocks(
            replace(made, state=replace(state, members=state.members[:1], next_dev_number=1))
        )
    array.rewrite_superblock(1, lambda one: replace(one, events=plain_images.EVENTS + 2))
    plain_images.patch(array.paths[1], 10240 * 512, b"written since")
    before, device = file_contents(array.paths)[1], state.members[1].device

    second = Host(tmp_path, 1)
    again = replace(made, version=CommitVersion(2, 2))
    second.set_entry(again)
    proved = await second.members.verifier.prepare(
        [DeviceClaim(m.device, "", b"") for m in state.members]
    )
    assert [missing for missing, _ in proved.missing] == [device]
    assert "mdadm has written to it" in proved.missing[0][1]
    written, failed = await second.write_superblocks(again)
    assert [one for one, _ in failed] == [device] and len(written) == 1

    faulty = state_after(state, FailMember(state.uuid, device, "left alone"))
    second.set_entry(replace(again, state=faulty))
    back = NewMember(device, array.paths[1], 10240, state.members[1].data_size_sectors)
    problem = str(await second.members.claims.write_nonces(OP, state.uuid, [back], False))
    assert "mdadm has written to it" in problem
    second.set_entry(replace(again, state=state_after(faulty, RemoveMember(state.uuid, device))))
    new = replace(back, device=kit.device(9))
    problem = str(await second.members.claims.write_nonces(OP, state.uuid, [new], False))
    assert "appears to be part of a raid array" in problem and "--force" in problem
    assert file_contents(array.paths)[1] == before


async def test_stock_md_started_it_meanwhile(
    array: PlainArray, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The writer died after the commit, and stock md has assembled the plain array since."""
    made, before = (
        await commit_adoption(Host(tmp_path), adopt(array.paths)),
        file_contents(array.paths),
    )

    def busy(path: str) -> ExclusiveLock:
        if path == array.paths[1]:
            raise MembersError(f"{path}: Device or resource busy")
        return ExclusiveLock()

    monkeypatch.setattr("mdcluster.members.area.lock_exclusive", busy)
    second = Host(tmp_path, 1)
    second.set_entry(made)
    written, failed = await second.write_superblocks(made)
    assert [device for device, _ in failed] == [state_of(made).members[1].device]
    assert "busy" in failed[0][1].message and len(written) == 1
    assert file_contents(array.paths)[1] == before[1]


async def test_a_member_is_locked_from_its_nonce_to_its_superblock(
    array: PlainArray, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A close after a write triggers udev, and mdadm would assemble a member that looks plain."""
    held: list[str] = []

    class Watched(ExclusiveLock):
        def __init__(self, path: str) -> None:
            super().__init__()
            self.path = path
            held.append(path)

        def release(self) -> None:
            if self.path in held:
                held.remove(self.path)

    monkeypatch.setattr("mdcluster.members.claims.lock_exclusive", Watched)
    host = Host(tmp_path)
    made = await commit_adoption(host, adopt(array.paths))
    assert sorted(held) == sorted(array.paths)
    await host.write_superblocks(made)
    assert held == [] and guarded(array) == [True, True]
    back = release_entry(made)
    await host.write_superblocks(back)
    await commit_adoption(host, adopt(array.paths))
    assert len(held) == 2
    await host.members.claims.drop_nonces(OP)
    assert held == []
    await commit_adoption(host, adopt(array.paths))
    # Another writer has committed the adoption, and this node now starts the array.
    await host.members.verifier.paths_of(state_of(made))
    assert held == []


async def test_an_area_with_fewer_rings_than_voters(tmp_path: Path) -> None:
    """Old mdadm left 1 MiB before the data. That holds four rings, and each writer must get one.

    Otherwise a member whose superblock is torn or overwritten late would look like an old copy."""
    array = plain_array(tmp_path, data_offset_sectors=2048)
    nodes = kit.NODES[0], *(NodeId(str(UUID(int=0x900 + i))) for i in range(3)), kit.NODES[2]
    host, first = Host(tmp_path, 2), Host(tmp_path, 0)
    for one in (host, first):
        change_cluster_state(
            one, voters=tuple(Voter(f"m{i}", node) for i, node in enumerate(nodes))
        )
    made = await complete_adoption(host, adopt(array.paths))
    state = state_of(made)
    assert state.slot_count == 8
    late = Path(array.paths[0]).read_bytes()[sb.SUPER_OFFSET_BYTES :][: sb.BLOCK]
    await host.write_superblocks(entry(state, 4))
    assert await host.members.writer.probe(state, state.members[0].device) is None
    await first.members.registry.scan()
    for path, at, data in ((array.paths[0], 0, late), (array.paths[1], 300, b"\x5a" * 64)):
        with open(path, "r+b") as file:
            file.seek(sb.SUPER_OFFSET_BYTES + at)
            file.write(data)
    first.gate.open(2, 1000)
    first.set_entry(entry(state, 4))
    written, failed = await first.write_superblocks(entry(state, 2, term=2), CommitVersion(1, 4))
    assert (len(written), failed) == (2, ())
    assert [on_disk(path).all_problems for path in array.paths] == [(), ()]


# --- Releasing an array ------------------------------------------------------------------------


def release_entry(made: Entry, version: CommitVersion = CommitVersion(1, 4)) -> Entry:  # noqa: B008
    """Return the entry that the writer commits for `--release`, with `released_at` set."""
    released = state_after(state_of(made), ReleaseArray(state_of(made).uuid))
    return Entry(made.key, version, replace(released, released_at=version))


async def test_released_members_are_plain(array: PlainArray, tmp_path: Path) -> None:
    host, before = Host(tmp_path), data_of(array)
    made = release_entry(await complete_adoption(host, adopt(array.paths)))
    written, failed = await host.write_superblocks(made)
    assert (len(written), failed) == (2, ())
    assert data_of(array) == before
    for path in array.paths:
        found = on_disk(path)
        assert found.superblock is not None and found.header is None
        assert (found.superblock.feature_map, found.superblock.in_sync) == (0, True)
        assert found.superblock.events == CommitVersion(1, 4).events
    again = adopt(array.paths)
    assert (again.array, again.events) == (str(plain_images.ARRAY), CommitVersion(1, 4).events)


async def test_a_plain_member_is_left_alone(array: PlainArray, tmp_path: Path) -> None:
    """Stock md may already use the member, so neither a retry nor another writer may change it."""
    host = Host(tmp_path)
    made = await complete_adoption(host, adopt(array.paths))
    await host.write_superblocks(release_entry(made))
    array.rewrite_superblock(0, lambda one: replace(one, events=CommitVersion(1, 4).events + 5))
    before = file_contents(array.paths)
    second = Host(tmp_path, 1)
    written, failed = await second.write_superblocks(release_entry(made, CommitVersion(2, 2)))
    assert (len(written), failed) == (2, ())
    assert file_contents(array.paths) == before
    old = replace(made, version=CommitVersion(3, 2))  # This writer does not know of the release.
    written, failed = await second.write_superblocks(old)
    assert written == () and all("it was released" in why.message for _, why in failed)
    assert file_contents(array.paths) == before


async def test_whoever_finishes_a_release_writes_its_version(
    array: PlainArray, tmp_path: Path
) -> None:
    """Otherwise stock md would consider the members that the second writer released to be newer."""
    host = Host(tmp_path)
    back = release_entry(await complete_adoption(host, adopt(array.paths)))
    await host.write_superblocks(replace(back, version=CommitVersion(2, 2)))
    found = [on_disk(path).superblock for path in array.paths]
    assert [one.events for one in found if one is not None] == 2 * [CommitVersion(1, 4).events]


async def test_a_retry_completes_an_interrupted_release(array: PlainArray, tmp_path: Path) -> None:
    """A retry completes a release that left a torn superblock or a cluster header behind."""
    host = Host(tmp_path)
    made = await complete_adoption(host, adopt(array.paths))
    back = release_entry(made)
    torn = file_contents(array.paths)[1][sb.SUPER_OFFSET_BYTES :][:2048]
    array.rewrite_superblock(
        0, lambda one: one
    )  # The superblock is plain, but the cluster header remains.
    plain_images.patch(array.paths[1], sb.SUPER_OFFSET_BYTES, torn[:300] + bytes(100))
    written, failed = await Host(tmp_path, 1).write_superblocks(replace(back))
    assert (len(written), failed) == (2, ())
    for path in array.paths:
        assert on_disk(path).header is None
    assert on_disk(array.paths[1]).superblock is not None


@pytest.mark.parametrize("then", ["commit", "release"])
async def test_a_release_that_lands_after_the_next_adoption_is_undone(array, tmp_path, then):
    """The releasing writer was frozen between its lease check and its superblock write."""
    host = Host(tmp_path)
    await host.write_superblocks(release_entry(await complete_adoption(host, adopt(array.paths))))
    late = [data[sb.SUPER_OFFSET_BYTES :][: sb.BLOCK] for data in file_contents(array.paths)]
    made = replace(await commit_adoption(host, adopt(array.paths)), version=CommitVersion(2, 2))
    await host.write_superblocks(made)
    for path, data in zip(array.paths, late, strict=True):
        plain_images.patch(path, sb.SUPER_OFFSET_BYTES, data)
    assert guarded(array) == [False, False]

    second = Host(tmp_path, 1)
    second.set_entry(made)
    found = await second.members.verifier.prepare(
        [DeviceClaim(m.device, "", b"") for m in made.state.members]
    )
    assert (found.problem, found.missing) == (None, ())
    version = CommitVersion(3, 2)
    newer = replace(made, version=version) if then == "commit" else release_entry(made, version)
    written, failed = await second.write_superblocks(newer, made.version)
    assert (len(written), failed) == (2, ())
    assert guarded(array) == 2 * [then == "commit"]
    assert [on_disk(path).superblock.events for path in array.paths] == 2 * [version.events]


async def test_an_interrupted_release_is_not_taken_for_a_late_one(array, tmp_path):
    host = Host(tmp_path)
    made = await complete_adoption(host, adopt(array.paths))
    for index in (0, 1):  # The superblocks become plain, but the cluster areas remain.
        array.rewrite_superblock(index, lambda one: replace(one, events=CommitVersion(1, 4).events))
    before = file_contents(array.paths)
    written, failed = await Host(tmp_path, 1).write_superblocks(entry(made.state, term=3))
    assert (written, len(failed)) == ((), 2)
    assert file_contents(array.paths) == before


async def test_a_release_checks_the_write_gate(array: PlainArray, tmp_path: Path) -> None:
    host = Host(tmp_path)
    made = await complete_adoption(host, adopt(array.paths))
    host.gate.close()
    before = file_contents(array.paths)
    assert await host.write_superblocks(release_entry(made)) == ((), ())
    assert file_contents(array.paths) == before


async def test_a_failed_member_stays_guarded(array: PlainArray, tmp_path: Path) -> None:
    """The failed member is out of date, so stock md must not assemble the array from it."""
    host = Host(tmp_path)
    made = await complete_adoption(host, adopt(array.paths))
    state = state_of(made)
    degraded = state_after(state, FailMember(state.uuid, state.members[1].device, "x"))
    back = replace(degraded, released=True, active=False, running=(), slots=())
    await host.write_superblocks(entry(back, 6))
    assert guarded(array) == [False, True]


async def test_an_array_of_a_lost_cluster_is_adopted_by_force(
    array: PlainArray, tmp_path: Path
) -> None:
    """If all state directories are lost, `--force` adopts the array and resyncs all of it."""
    await complete_adoption(Host(tmp_path), adopt(array.paths))
    heir = Host(tmp_path, 1)
    change_cluster_state(heir, uuid=str(UUID(int=0xC2)), name="heir")
    change = adopt(array.paths, force=True)
    assert change.state.resync_sectors == 0
    problem = str(
        await heir.members.claims.write_nonces(OP, change.array, change.members, False, change)
    )
    assert "belongs to cluster lab" in problem
    made = replace(await commit_adoption(heir, change, force=True), version=CommitVersion(2, 2))
    written, failed = await heir.write_superblocks(made)
    assert (len(written), failed) == (2, ())
    found = on_disk(array.paths[0])
    assert found.header is not None and found.header.cluster_name == "heir"
    assert not found.problems


def test_a_degraded_array_of_a_lost_cluster_is_adopted(tmp_path: Path) -> None:
    """The cluster was lost along with a disk, or during a recovery. mdadm cannot start the rest."""
    left = create_committed_array(tmp_path, 3)

    def roles(*numbers: int) -> list[tuple[int, MemberState]]:
        state = adopt(tuple(left.paths[number] for number in numbers), force=True).state
        return [(member.role, member.state) for member in state.members]

    assert roles(1) == [(1, MemberState.IN_SYNC)]
    left.fail(1)
    assert left.state.members[2].state is MemberState.RECOVERING
    assert roles(0, 2) == [(0, MemberState.IN_SYNC), (-1, MemberState.SPARE)]
    with pytest.raises(MembersError, match="the array is failed"):
        roles(2)


def test_the_member_that_had_failed_is_not_taken_over_alone(tmp_path: Path) -> None:
    left = create_committed_array(tmp_path, 3)
    left.fail(1)

    def named(*numbers: int) -> AdoptArray:
        paths = [left.paths[number] for number in numbers]
        return asyncio.run(Host(tmp_path).members.adoption(paths, None, True))

    with pytest.raises(MembersError, match=f"{left.paths[0]} has newer data of this array"):
        named(1)
    assert [member.role for member in named(0, 2).state.members] == [0, -1]


def test_mdadm_agrees(array: PlainArray, tmp_path: Path) -> None:
    """Stock mdadm examines a member before adoption, while it is adopted, and after release."""
    if shutil.which("mdadm") is None:
        pytest.skip("mdadm is not installed")

    def examine(path: str) -> dict[str, str]:
        out = subprocess.run(
            ["mdadm", "--examine", path], capture_output=True, text=True, check=True
        )
        pairs = (line.partition(" : ") for line in out.stdout.splitlines())
        return {name.strip(): value.strip() for name, _, value in pairs}

    async def go() -> list[dict[str, str]]:
        host, seen = Host(tmp_path), [examine(array.paths[0])]
        made = await complete_adoption(host, adopt(array.paths))
        seen.append(examine(array.paths[0]))
        await host.write_superblocks(release_entry(made))
        return [*seen, examine(array.paths[0])]

    before, inside, out = asyncio.run(go())
    assert [int(one["Feature Map"], 16) for one in (before, inside, out)] == [1, sb.GUARD_BIT, 0]
    assert all(one["State"] == "clean" for one in (before, inside, out))
    for name in (
        "Array UUID",
        "Device UUID",
        "Creation Time",
        "Raid Level",
        "Data Offset",
        "Used Dev Size",
    ):
        assert before.get(name) == inside.get(name) == out.get(name), name
    assert out["Checksum"].endswith("correct")
    assert "Internal Bitmap" not in out
