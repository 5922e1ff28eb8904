"""Rules of `--grow`: changing the number of raid devices or the size, without moving data."""

from dataclasses import replace

import pytest

from mdcluster.core.model.array import ArrayState, MemberState, SyncKind
from mdcluster.core.model.changes import (
    AddMember,
    BeginSync,
    Checkpoint,
    CompleteResize,
    EndIncarnation,
    EndSync,
    FailMember,
    RemoveMember,
    SetRaidDisks,
    SetSize,
    StopArray,
)
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.rules.arrays import apply_change
from mdcluster.core.rules.geometry import (
    SLOT_HEADER_BITS,
    array_size_sectors,
    bitmap_pages_needed,
    needs_sync,
    size_limit_sectors,
    visible_array_sectors,
)
from mdcluster.core.rules.statecheck import validate
from mdcluster.metadata import bitmap
from tests.unit.core.samples import (
    ARRAY,
    MIB_SECTORS,
    N3,
    A,
    B,
    C,
    D,
    apply_changes,
    begin_sync,
    new_member,
    refusal,
    running_array,
)


def roles(state: ArrayState) -> dict[DeviceId, tuple[int, MemberState]]:
    return {m.device: (m.role, m.state) for m in state.members}


def fail_and_remove(device: DeviceId) -> tuple[FailMember, RemoveMember]:
    return FailMember(ARRAY, device, "told to"), RemoveMember(ARRAY, device)


def array_with_room(level: int = 1, raid_disks: int = 2, size_mib: int = 64) -> ArrayState:
    """Return an array that uses `size_mib` of each of its 64 MiB members."""
    return replace(
        running_array(level=level, raid_disks=raid_disks), size_sectors=size_mib * MIB_SECTORS
    )


# --- changing the number of raid devices -------------------------------------------------------


def test_spares_take_the_new_roles() -> None:
    state = apply_changes(running_array(spares=1), SetRaidDisks(ARRAY, 4))
    assert roles(state)[C] == (2, MemberState.RECOVERING)
    assert state.degraded == 2 and needs_sync(state) is SyncKind.RECOVER
    state = apply_changes(state, AddMember(ARRAY, new_member(D)))
    assert roles(state)[D] == (3, MemberState.RECOVERING)
    assert apply_change(state, SetRaidDisks(ARRAY, 4), others=()) is state


def test_roles_are_compacted_in_order() -> None:
    state = apply_changes(running_array(raid_disks=3), *fail_and_remove(A), SetRaidDisks(ARRAY, 2))
    assert roles(state) == {B: (0, MemberState.IN_SYNC), C: (1, MemberState.IN_SYNC)}
    assert state.degraded == 0
    state = apply_changes(running_array(raid_disks=3), *fail_and_remove(B), SetRaidDisks(ARRAY, 4))
    assert [m.device for m in state.in_sync] == [A, C]
    assert [m.role for m in state.in_sync] == [0, 1]


def test_a_single_raid_device_needs_force() -> None:
    state = apply_changes(running_array(), *fail_and_remove(A))
    assert "--force" in refusal(state, SetRaidDisks(ARRAY, 1))
    alone = apply_change(state, SetRaidDisks(ARRAY, 1), others=(), force=True)
    assert isinstance(alone, ArrayState) and roles(alone) == {B: (0, MemberState.IN_SYNC)}


@pytest.mark.parametrize(
    ("state", "wanted", "words"),
    [
        (running_array(level=10, raid_disks=4), 6, "cannot be reshaped"),
        (running_array(), 0, "takes 1 to 32"),
        (running_array(), 33, "takes 1 to 32"),
        (
            running_array(raid_disks=3),
            2,
            "3 members are in use; first run mdcadm md0 --fail DEVICE",
        ),
        (
            apply_changes(running_array(raid_disks=3), fail_and_remove(A)[0]),
            2,
            "dev-a is faulty; run mdcadm md0 --remove failed",
        ),
        (apply_changes(running_array(raid_disks=3), fail_and_remove(A)[0]), 4, "dev-a is faulty"),
        (begin_sync(running_array(clean=False), SyncKind.RESYNC), 3, "members are being copied"),
        (begin_sync(running_array(), SyncKind.CHECK), 3, "members are being compared"),
    ],
)
def test_invalid_device_counts_are_refused(state: ArrayState, wanted: int, words: str) -> None:
    said = refusal(state, SetRaidDisks(ARRAY, wanted))
    assert said.startswith(f"md0: cannot change to {wanted} raid devices: ") and words in said


# --- changing the size -------------------------------------------------------------------------


def test_growth_is_resynced_from_the_old_end_and_becomes_visible_last() -> None:
    state = apply_changes(array_with_room(size_mib=16), SetSize(ARRAY, 48 * MIB_SECTORS))
    assert (state.size_sectors, state.resync_sectors) == (48 * MIB_SECTORS, 16 * MIB_SECTORS)
    assert visible_array_sectors(state) == 16 * MIB_SECTORS and needs_sync(state) is SyncKind.RESYNC
    shown = apply_changes(state, CompleteResize(ARRAY))
    assert visible_array_sectors(shown) == array_size_sectors(shown) == 48 * MIB_SECTORS
    assert apply_change(shown, CompleteResize(ARRAY), others=()) is shown
    going = begin_sync(shown, SyncKind.RESYNC)
    assert going.sync is not None and going.sync.position_sectors == 16 * MIB_SECTORS
    done = apply_changes(going, Checkpoint(ARRAY, 1, 32 * MIB_SECTORS), EndSync(ARRAY, 1))
    assert (
        done.resync_sectors is None
        and apply_change(done, SetSize(ARRAY, 48 * MIB_SECTORS), others=()) is done
    )


@pytest.mark.parametrize(("level", "disks"), [(1, 2), (10, 4), (10, 3)])
def test_a_shrink_becomes_visible_before_the_members_shrink(level: int, disks: int) -> None:
    before = running_array(level=level, raid_disks=disks)
    state = apply_changes(before, SetSize(ARRAY, 16 * MIB_SECTORS))
    assert (state.size_sectors, state.resync_sectors) == (16 * MIB_SECTORS, None)
    assert (state.used_sectors, state.visible_sectors) == (64 * MIB_SECTORS, 16 * MIB_SECTORS)
    assert visible_array_sectors(state) == array_size_sectors(before) // 4
    done = apply_changes(state, CompleteResize(ARRAY))
    assert (done.used_sectors, done.visible_sectors) == (16 * MIB_SECTORS, 16 * MIB_SECTORS)
    assert replace(done, size_sectors=64 * MIB_SECTORS, updated_s=before.updated_s) == before


def test_regrown_space_is_resynced() -> None:
    small = apply_changes(running_array(), SetSize(ARRAY, 16 * MIB_SECTORS), CompleteResize(ARRAY))
    state = apply_changes(small, SetSize(ARRAY, 64 * MIB_SECTORS))
    assert state.resync_sectors == 16 * MIB_SECTORS and needs_sync(state) is SyncKind.RESYNC


def test_a_pending_resize_refuses_syncs_and_small_members() -> None:
    state = apply_changes(running_array(), SetSize(ARRAY, 16 * MIB_SECTORS))
    assert "not reached every node" in refusal(state, BeginSync(ARRAY, SyncKind.CHECK))
    small = replace(new_member(D), data_size_sectors=32 * MIB_SECTORS)
    assert "too small" in refusal(state, AddMember(ARRAY, small))
    assert (
        apply_changes(state, CompleteResize(ARRAY), AddMember(ARRAY, small)).member(D) is not None
    )


def test_a_faulty_member_comes_back_by_the_bitmap_though_the_array_shrank() -> None:
    state = apply_changes(
        running_array(),
        fail_and_remove(A)[0],
        SetSize(ARRAY, 16 * MIB_SECTORS),
        CompleteResize(ARRAY),
    )
    member = state.member(A)
    assert member is not None and member.bitmap_covered


def test_a_stopped_array_is_resized_in_one_step() -> None:
    state = apply_changes(running_array(), SetSize(ARRAY, 16 * MIB_SECTORS), StopArray(ARRAY))
    assert (state.used_sectors, state.visible_sectors) == (16 * MIB_SECTORS, 16 * MIB_SECTORS)
    assert apply_changes(state, SetSize(ARRAY, 32 * MIB_SECTORS)).old_size_sectors is None


def test_bitmap_slots_stay_where_they_are() -> None:
    """A shrunk array keeps its bitmap pages, so it can grow back to the size that they cover."""
    large = replace(running_array(), bitmap_chunk_sectors=8, slot_pages=2, size_sectors=300 * 1024)
    members = tuple(replace(m, data_size_sectors=1 << 40) for m in large.members)
    state = apply_changes(replace(large, members=members), SetSize(ARRAY, 8), CompleteResize(ARRAY))
    assert state.slot_pages == 2 and size_limit_sectors(state) == 2 * 8 * 32768


def test_one_copy_needs_no_resync() -> None:
    state = apply_changes(
        array_with_room(size_mib=16), fail_and_remove(B)[0], SetSize(ARRAY, 48 * MIB_SECTORS)
    )
    assert state.resync_sectors is None
    assert (state.used_sectors, state.visible_sectors) == (48 * MIB_SECTORS, 16 * MIB_SECTORS)
    member = state.member(B)
    assert (
        member is not None and not member.bitmap_covered
    )  # no bit records that B lacks the new space


def test_raid10_growth_also_resyncs_the_last_unpaired_chunk() -> None:
    state = apply_changes(array_with_room(10, 3, 16), SetSize(ARRAY, 17 * MIB_SECTORS))
    assert state.resync_sectors == 16 * MIB_SECTORS - state.chunk_sectors
    assert (
        apply_changes(array_with_room(10, 4, 16), SetSize(ARRAY, 17 * MIB_SECTORS)).resync_sectors
        == 16 * MIB_SECTORS
    )


@pytest.mark.parametrize(
    ("state", "wanted", "words"),
    [
        (running_array(), 0, "out of range (minimum 4K)"),
        (running_array(level=10, raid_disks=4), 0, "out of range (minimum 64K)"),
        (running_array(), 65 * MIB_SECTORS, "dev-a has room for 65536K"),
        (array_with_room(size_mib=16), 48 * MIB_SECTORS + 4, "not a multiple of 4K"),
        (array_with_room(10, 4, 16), 48 * MIB_SECTORS + 64, "not a multiple of 64K"),
        (array_with_room(size_mib=16), 1 << 60, "out of range"),
        (
            replace(array_with_room(size_mib=16), resync_sectors=0),
            32 * MIB_SECTORS,
            "a resync is pending",
        ),
        (
            apply_changes(array_with_room(size_mib=16), EndIncarnation(ARRAY, N3)),
            32 * MIB_SECTORS,
            "a bitmap resync is pending",
        ),
        (
            apply_changes(array_with_room(size_mib=16), BeginSync(ARRAY, SyncKind.REPAIR)),
            32 * MIB_SECTORS,
            "members are being compared",
        ),
        (
            apply_changes(
                array_with_room(size_mib=16), *fail_and_remove(A), SetSize(ARRAY, 32 * MIB_SECTORS)
            ),
            48 * MIB_SECTORS,
            "the previous resize has not reached every node yet",
        ),
        (
            apply_changes(running_array(), SetSize(ARRAY, 32 * MIB_SECTORS)),
            64 * MIB_SECTORS,
            "the previous resize has not reached every node yet",
        ),
        (
            begin_sync(running_array(clean=False), SyncKind.RESYNC),
            32 * MIB_SECTORS,
            "members are being copied",
        ),
        (
            apply_changes(running_array(spares=1), *fail_and_remove(A)),
            32 * MIB_SECTORS,
            "a recovery is pending",
        ),
    ],
)
def test_invalid_sizes_are_refused(state: ArrayState, wanted: int, words: str) -> None:
    said = refusal(state, SetSize(ARRAY, wanted))
    assert said.startswith(f"md0: cannot use {wanted // 2}K of each member: ") and words in said


@pytest.mark.parametrize(("level", "disks"), [(1, 2), (10, 2), (10, 3), (10, 4), (10, 5)])
@pytest.mark.parametrize("size_mib", [1, 16, 300])
def test_an_array_grows_as_far_as_its_slots_reach(level: int, disks: int, size_mib: int) -> None:
    small = replace(array_with_room(level, disks, size_mib), bitmap_chunk_sectors=8)
    state = replace(
        small,
        members=tuple(replace(m, data_size_sectors=1 << 40) for m in small.members),
        slot_pages=bitmap_pages_needed(small),
    )
    assert validate(state) == []
    limit = size_limit_sectors(state, header_bits=SLOT_HEADER_BITS)
    grain = state.chunk_sectors or 8
    assert limit >= state.size_sectors and limit % grain == 0

    def room(size_sectors: int) -> int:
        covered = array_size_sectors(replace(state, size_sectors=size_sectors))
        return bitmap.slot_bytes(covered, state.bitmap_chunk_sectors)

    assert room(limit) == room(state.size_sectors) < room(limit + grain)
    assert f"at most {limit // 2}K" in refusal(state, SetSize(ARRAY, limit + grain))
    if limit > state.size_sectors:
        assert apply_changes(state, SetSize(ARRAY, limit)).size_sectors == limit


def test_fewer_devices_remember_fewer_removed_members() -> None:
    state = running_array(raid_disks=4)
    state = apply_changes(state, *fail_and_remove(B), *fail_and_remove(C), *fail_and_remove(D))
    assert [m.device for m in state.removed] == [B, C, D]
    state = apply_changes(state, SetRaidDisks(ARRAY, 2))
    assert [m.device for m in state.removed] == [C, D]
