"""The array state machine: the result of each change, and the changes that it must refuse."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mdcluster.core.model.array import ActiveSync, ArrayState, BitmapSlot, MemberState, SyncKind
from mdcluster.core.model.changes import (
    AddMember,
    AddRunningNode,
    ArrayChange,
    BeginSync,
    CancelScrub,
    Checkpoint,
    CompleteResize,
    CreateArray,
    EndIncarnation,
    EndSync,
    FailMember,
    ReAddMember,
    RemoveMember,
    RemoveRunningNode,
    ReplaceMember,
    SetPaused,
    SetRaidDisks,
    SetReadonly,
    SetSize,
    StartArray,
    StopArray,
)
from mdcluster.core.model.ids import (
    ARRAYS_MAX,
    ArrayId,
    CommitVersion,
    DeviceId,
    Incarnation,
    NodeId,
)
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.rules.arrays import INVALID_STATE_MESSAGE, apply_change
from mdcluster.core.rules.geometry import (
    array_size_sectors,
    needs_sync,
    range_to_suspend,
    survives_without,
    sync_end_sectors,
)
from mdcluster.core.rules.statecheck import DEVICE_NUMBERS_MAX, SLOTS_MAX, validate
from tests.unit.core.samples import (
    ARRAY,
    MIB_SECTORS,
    N1,
    N2,
    N3,
    N4,
    A,
    B,
    C,
    D,
    E,
    apply_changes,
    begin_sync,
    create_change,
    new_member,
    refusal,
    running_array,
)


def fail(device: DeviceId) -> FailMember:
    return FailMember(ARRAY, device, "write error")


def re_add(device: DeviceId) -> ReAddMember:
    return ReAddMember(ARRAY, device, f"/dev/{device}")


def without_join_epochs(slots: Iterable[BitmapSlot | None]) -> tuple[BitmapSlot, ...]:
    """Return the slots with their join epoch zeroed, since most tests ignore it."""
    return tuple(replace(slot, join_epoch=0) for slot in slots if slot is not None)


def state_of(state: ArrayState, device: DeviceId) -> MemberState:
    member = state.member(device)
    assert member is not None
    return member.state


# --- creating an array -------------------------------------------------------------------------


def test_create_assigns_roles_numbers_and_a_slot_per_running_node() -> None:
    state = running_array(N1, N2, spares=1, clean=False)
    assert [(m.device, m.number, m.role, m.state) for m in state.members] == [
        (A, 0, 0, MemberState.IN_SYNC),
        (B, 1, 1, MemberState.IN_SYNC),
        (C, 2, -1, MemberState.SPARE),
    ]
    assert without_join_epochs(state.slots) == (BitmapSlot(0, N1), BitmapSlot(1, N2))
    assert state.running == (N1, N2)
    assert state.active and state.resync_sectors == 0
    assert state.next_dev_number == 3 and state.degraded == 0
    assert needs_sync(state) is SyncKind.RESYNC


def test_create_assume_clean_needs_no_resync() -> None:
    assert running_array(clean=True).resync_sectors is None


def test_create_with_a_missing_role_has_nothing_to_resync_and_takes_the_spare() -> None:
    state = apply_changes(None, create_change(new_member(A, 0), new_member(B), assume_clean=False))
    assert state.resync_sectors is None
    assert state.members[1].role == 1 and state_of(state, B) is MemberState.RECOVERING
    assert needs_sync(state) is SyncKind.RECOVER


@pytest.mark.parametrize(
    ("broken", "words"),
    [
        ({"name": ""}, "1 to 32 characters"),
        ({"name": "x" * 33}, "1 to 32 characters"),
        ({"name": "a/b"}, "letters, digits"),
        ({"name": ".."}, "must not begin"),
        ({"level": 5}, "level 5 is not supported"),
        ({"raid_disks": 0}, "raid devices, not 0"),
        ({"raid_disks": 33}, "raid devices, not 33"),
        ({"chunk_sectors": 8}, "neither layout nor chunk"),
        ({"bitmap_chunk_sectors": 0}, "bitmap chunk"),
        ({"bitmap_chunk_sectors": 24}, "bitmap chunk"),
        ({"size_sectors": 0}, "out of range"),
        ({"size_sectors": 64 * MIB_SECTORS + 3}, "2K missing"),
        ({"members": (new_member(A, 0), new_member(A, 1))}, "named twice"),
        (
            {"members": (new_member(A, 0), replace(new_member(B, 1), path="/dev/dev-a"))},
            "named twice",
        ),
        ({"members": (new_member(A, 0), new_member(B, 0))}, "role 0 is taken"),
        ({"members": (new_member(A, 0), new_member(B, 2))}, "role 2 is taken or out of range"),
        ({"members": (new_member(A), new_member(B))}, "roles [0, 1]"),
        (
            {"members": (new_member(A, 0), replace(new_member(B, 1), data_offset_sectors=-1))},
            "out of range",
        ),
    ],
)
def test_create_is_refused(broken: dict[str, Any], words: str) -> None:
    why = refusal(None, replace(create_change(), **broken))
    assert words in why and "cannot create" in why


@pytest.mark.parametrize(
    ("broken", "words"),
    [
        ({"layout": 0x201}, "layout far is not supported"),
        ({"layout": 0x10201}, "layout offset is not supported"),
        ({"layout": 0x101}, "layout near=1: 4 devices take 2 to 4 copies"),
        ({"layout": 0x105}, "layout near=5: 4 devices take 2 to 4 copies"),
        ({"chunk_sectors": 0}, "power of two"),
        ({"chunk_sectors": 4}, "power of two"),
        ({"chunk_sectors": 24}, "power of two"),
        ({"size_sectors": 64 * MIB_SECTORS - 8}, "not a multiple of the chunk"),
        ({"raid_disks": 1}, "2 to 32 raid devices"),
        ({"members": (new_member(A, 0), new_member(B, 1), new_member(C))}, "roles [2, 3]"),
    ],
)
def test_create_raid10_is_refused(broken: dict[str, Any], words: str) -> None:
    members = (new_member(A, 0), new_member(B, 1), new_member(C, 2), new_member(D, 3))
    made = create_change(*members, level=10, raid_disks=4)
    assert words in refusal(None, replace(made, **broken))


def test_create_with_one_disk_needs_force() -> None:
    one = create_change(new_member(A, 0), raid_disks=1)
    assert "--force" in refusal(None, one)
    made = apply_change(None, one, others=(), force=True)
    assert isinstance(made, ArrayState) and made.raid_disks == 1


def test_names_uuids_and_devices_are_unique_over_the_cluster() -> None:
    other = replace(running_array(), uuid=ArrayId("a1"), name="md1")

    def why(made: CreateArray, *others: ArrayState) -> str:
        result = apply_change(None, made, others=others)
        assert isinstance(result, Refusal)
        return str(result)

    fresh = create_change(new_member(C, 0), new_member(D, 1))
    assert isinstance(apply_change(None, fresh, others=(other,)), ArrayState)
    assert "name is taken" in why(replace(fresh, name="md1"), other)
    assert "UUID a1 already exists" in why(replace(fresh, array=ArrayId("a1")), other)
    assert "/dev/dev-a is already a member of array md1" in why(create_change(), other)
    full = [replace(other, uuid=ArrayId(f"x{i}"), name=f"x{i}") for i in range(ARRAYS_MAX)]
    assert f"the limit is {ARRAYS_MAX}" in why(fresh, *full)
    added = apply_change(running_array(), AddMember(ARRAY, new_member(A)), others=(other,))
    assert isinstance(added, Refusal) and "already a member" in str(added)
    two = replace(running_array(), members=running_array().members[:2])
    foreign = replace(other, members=(replace(other.members[0], device=E),))
    taken = apply_change(two, AddMember(ARRAY, new_member(E)), others=(foreign,))
    assert isinstance(taken, Refusal) and "member of array md1" in str(taken)


def test_create_over_an_existing_array_is_refused() -> None:
    assert "belongs to array md0" in refusal(running_array(), create_change())


def test_changes_to_an_unknown_array_are_refused() -> None:
    assert "no array with UUID a0" in refusal(None, StopArray(ARRAY))


# --- failing, removing, adding and re-adding members -------------------------------------------


def test_failing_a_member_degrades_and_is_idempotent() -> None:
    state = apply_changes(running_array(), fail(A))
    assert state_of(state, A) is MemberState.FAULTY
    assert state.degraded == 1 and state.members[0].role == -1
    assert apply_change(state, fail(A), others=(), now_s=99) is state


def test_the_last_good_member_cannot_be_failed() -> None:
    state = apply_changes(running_array(), fail(A))
    assert not survives_without(state, B)
    why = refusal(state, fail(B), force=True)
    assert "md0" in why and B in why and "last copy" in why


def test_failing_an_unknown_member_is_refused() -> None:
    assert "No such device" in refusal(running_array(), fail(E))


def test_raid10_keeps_one_copy_of_every_pair() -> None:
    state = apply_changes(running_array(level=10, raid_disks=4), fail(A))
    assert not survives_without(state, B)
    assert survives_without(state, C) and survives_without(state, D)
    state = apply_changes(state, fail(C))
    assert "last copy" in refusal(state, fail(B)) and "last copy" in refusal(state, fail(D))


def test_raid10_of_three_disks_survives_any_one() -> None:
    state = running_array(level=10, raid_disks=3)
    for device, rest in ((A, (B, C)), (B, (A, C)), (C, (A, B))):
        degraded = apply_changes(state, fail(device))
        assert not any(survives_without(degraded, left) for left in rest)


def test_a_spare_takes_the_vacant_role_at_once() -> None:
    state = apply_changes(running_array(spares=2), fail(A))
    taken = state.member(C)
    assert taken is not None
    assert (taken.role, taken.state, taken.recovery_sectors) == (0, MemberState.RECOVERING, 0)
    assert not taken.bitmap_covered and state_of(state, D) is MemberState.SPARE
    assert needs_sync(state) is SyncKind.RECOVER


def test_a_failed_recovering_member_is_faulty_and_the_next_spare_follows() -> None:
    state = apply_changes(running_array(spares=2), fail(A), fail(C))
    assert state_of(state, C) is MemberState.FAULTY
    assert state_of(state, D) is MemberState.RECOVERING
    assert "the bitmaps show no writes" in refusal(apply_changes(state, fail(D)), re_add(C))


def test_a_failed_spare_is_faulty() -> None:
    assert state_of(apply_changes(running_array(spares=1), fail(C)), C) is MemberState.FAULTY


def test_only_faulty_members_and_spares_are_removed() -> None:
    state = running_array(spares=1)
    assert "Device or resource busy" in refusal(state, RemoveMember(ARRAY, A))
    assert "No such device" in refusal(state, RemoveMember(ARRAY, E))
    assert apply_changes(state, RemoveMember(ARRAY, C)).member(C) is None
    state = apply_changes(state, fail(A))
    assert "recovering" in refusal(state, RemoveMember(ARRAY, C))
    assert apply_changes(state, RemoveMember(ARRAY, A)).member(A) is None


def test_a_stopped_array_removes_any_member_but_the_last_copy() -> None:
    state = apply_changes(running_array(spares=1), StopArray(ARRAY), RemoveMember(ARRAY, A))
    assert state.member(A) is None and not state.removed
    assert state_of(state, C) is MemberState.RECOVERING
    assert "the last copy in sync" in refusal(state, RemoveMember(ARRAY, B))


def test_an_added_member_is_a_spare_or_fills_the_vacant_role() -> None:
    assert (
        state_of(apply_changes(running_array(), AddMember(ARRAY, new_member(C))), C)
        is MemberState.SPARE
    )
    state = apply_changes(running_array(), fail(B), AddMember(ARRAY, new_member(C)))
    added = state.member(C)
    assert added is not None
    assert (added.number, added.role, added.state) == (2, 1, MemberState.RECOVERING)


def test_numbers_are_never_used_twice() -> None:
    state = apply_changes(
        running_array(spares=1), RemoveMember(ARRAY, C), AddMember(ARRAY, new_member(D))
    )
    member = state.member(D)
    assert member is not None and member.number == 3 and state.next_dev_number == 4


def test_free_device_numbers_are_reused_once_numbers_run_out() -> None:
    state = replace(running_array(), next_dev_number=DEVICE_NUMBERS_MAX)
    state = apply_changes(state, AddMember(ARRAY, new_member(C)))
    assert state.members[-1].number == 2 and state.next_dev_number == DEVICE_NUMBERS_MAX


def test_add_is_refused() -> None:
    state = apply_changes(running_array(), fail(A))
    assert "run mdcadm md0 --re-add" in refusal(state, AddMember(ARRAY, new_member(A)))
    assert "already a member (in sync)" in refusal(state, AddMember(ARRAY, new_member(B)))
    assert "1024K missing" in refusal(
        state, AddMember(ARRAY, new_member(C, size_sectors=63 * MIB_SECTORS))
    )
    many = running_array()
    for i in range(30):
        many = apply_changes(many, AddMember(ARRAY, new_member(DeviceId(f"spare{i}"))))
    assert "32 members" in refusal(many, AddMember(ARRAY, new_member(C)))


def test_a_re_added_member_recovers_by_bitmap() -> None:
    state = apply_changes(running_array(), fail(A), re_add(A))
    member = state.member(A)
    assert member is not None
    assert (member.role, member.state, member.bitmap_covered) == (0, MemberState.RECOVERING, True)


def test_a_failed_member_records_its_superblock_version() -> None:
    failed = apply_change(running_array(), fail(A), others=(), on_members=CommitVersion(3, 8))
    assert isinstance(failed, ArrayState)
    removed = apply_changes(failed, RemoveMember(ARRAY, A))
    for member in (failed.member(A), removed.removed_member(A)):
        assert member is not None and member.version_at_failure == CommitVersion(3, 8)


def test_re_add_is_refused() -> None:
    assert "run mdcadm md0 --add" in refusal(running_array(), re_add(C))
    assert "already in sync" in refusal(running_array(), re_add(A))
    assert "already spare" in refusal(running_array(spares=1), re_add(C))
    assert "taken over" in refusal(apply_changes(running_array(spares=1), fail(A)), re_add(A))
    spare = apply_changes(running_array(spares=1), RemoveMember(ARRAY, C))
    assert "run mdcadm md0 --add" in refusal(spare, re_add(C))


def test_a_removed_member_may_be_re_added_while_its_role_is_vacant() -> None:
    removed = apply_changes(running_array(), fail(A), RemoveMember(ARRAY, A))
    assert removed.member(A) is None and removed.removed_member(A) is not None
    back = apply_changes(removed, re_add(A))
    assert back.removed == () and [m.device for m in back.members] == [A, B]
    assert back.member(A) == apply_changes(running_array(), fail(A), re_add(A)).member(A)


def test_a_crash_with_two_copies_left_allows_a_re_add() -> None:
    three = apply_changes(running_array(raid_disks=3), fail(A))
    ended = apply_changes(three, EndIncarnation(ARRAY, three.running[0]))
    assert ended.removed_member(A) is None
    assert state_of(apply_changes(ended, re_add(A)), A) is not MemberState.FAULTY


def test_a_removed_member_is_forgotten_with_its_bits() -> None:
    removed = apply_changes(
        running_array(spares=1), RemoveMember(ARRAY, C), fail(A), RemoveMember(ARRAY, A)
    )
    taken = apply_changes(removed, AddMember(ARRAY, new_member(D)))
    assert taken.removed == () and "run mdcadm md0 --add" in refusal(taken, re_add(A))
    unequal = apply_changes(
        running_array(raid_disks=3, clean=False), fail(A), RemoveMember(ARRAY, A)
    )
    assert unequal.removed == ()
    small = replace(removed, size_sectors=removed.size_sectors // 2)
    assert apply_changes(small, SetSize(ARRAY, removed.size_sectors)).removed == ()


def test_adding_a_removed_member_again_recovers_it_in_full() -> None:
    """A client of the control socket may add a removed member again under its old UUID."""
    removed = apply_changes(
        running_array(raid_disks=3),
        fail(A),
        fail(B),
        RemoveMember(ARRAY, A),
        RemoveMember(ARRAY, B),
    )
    added = apply_changes(removed, AddMember(ARRAY, new_member(A)))
    assert state_of(added, A) is MemberState.RECOVERING and not added.members[-1].bitmap_covered
    assert [m.device for m in added.removed] == [B]


def test_a_leaving_nodes_slot_is_kept_for_a_removed_member() -> None:
    state = apply_changes(running_array(), fail(A), RemoveMember(ARRAY, A))
    incarnation = state.running[0]
    left = apply_changes(state, RemoveRunningNode(ARRAY, incarnation))
    assert [slot.dirty for slot in left.slots] == [True, False, False]


def test_no_re_add_by_bitmap_after_bits_may_have_been_cleared() -> None:
    state = begin_sync(apply_changes(running_array(spares=1), fail(A)), SyncKind.RECOVER)
    state = apply_changes(state, EndSync(ARRAY, 1), fail(C))
    assert "the bitmaps show no writes" in refusal(state, re_add(A))
    assert state_of(apply_changes(state, re_add(C)), C) is MemberState.RECOVERING


def test_no_re_add_by_bitmap_once_a_spare_was_written_in_its_place() -> None:
    """No role is vacant while the spare recovers, so md clears the bits of writes that A missed."""
    state = apply_changes(running_array(spares=1), fail(A))
    assert state_of(state, C) is MemberState.RECOVERING
    assert "the bitmaps show no writes" in refusal(apply_changes(state, fail(C)), re_add(A))


def test_no_re_add_by_bitmap_of_a_member_that_md_has_rewritten() -> None:
    state = apply_changes(running_array(), FailMember(ARRAY, A, "read errors", rewritten=True))
    assert "the bitmaps show no writes" in refusal(state, re_add(A))


def test_no_re_add_by_bitmap_of_a_member_that_failed_before_it_was_equal() -> None:
    state = apply_changes(running_array(raid_disks=3, clean=False), fail(A))
    assert "the bitmaps show no writes" in refusal(state, re_add(A))


def failed_without_its_role(state: ArrayState, device: DeviceId) -> ArrayState:
    """Fail a member as the releases before 0.5 did, which recorded no `last_role`."""
    state = apply_changes(state, fail(device))
    member = state.member(device)
    assert member is not None
    return state.with_member(replace(member, last_role=-1))


def test_raid10_re_adds_only_into_the_role_the_member_had() -> None:
    state = failed_without_its_role(running_array(level=10, raid_disks=4), B)
    back = apply_changes(state, re_add(B)).member(B)
    assert back is not None and back.role == 1
    two = apply_changes(state, fail(D))
    assert "the bitmaps show no writes" in refusal(two, re_add(B))
    back = apply_changes(two, re_add(D)).member(D)
    assert back is not None and back.role == 3


# --- running nodes and their bitmap slots ------------------------------------------------------


def without_a_member_after_a_power_cut(slots: int = 64) -> ArrayState:
    """Return the state after N1 and N2 have crashed and rebooted as N3 and N4.

    Member B is missing, and the bitmap resync has finished.
    """
    state = replace(running_array(N1, N2), slot_count=slots)
    state = apply_changes(state, EndIncarnation(ARRAY, N1), EndIncarnation(ARRAY, N2), fail(B))
    state = apply_changes(state, AddRunningNode(ARRAY, N3), AddRunningNode(ARRAY, N4))
    return apply_changes(begin_sync(state, SyncKind.BITMAP), EndSync(ARRAY, 1, (N1, N2)))


def test_slots_stay_reserved_for_a_missing_member() -> None:
    state = without_a_member_after_a_power_cut()
    assert without_join_epochs(state.slots) == (
        BitmapSlot(2, N3),
        BitmapSlot(3, N4),
    ) and state.reserved_slots == (0, 1)
    again = apply_changes(state, RemoveRunningNode(ARRAY, N4), AddRunningNode(ARRAY, N4), re_add(B))
    assert 4 in {slot.index for slot in again.slots} and again.reserved_slots == (0, 1)
    assert (
        apply_changes(begin_sync(again, SyncKind.RECOVER), EndSync(ARRAY, 2)).reserved_slots == ()
    )


def test_reserved_slots_are_given_up_for_a_joining_node() -> None:
    state = without_a_member_after_a_power_cut(slots=4)
    joined = apply_changes(state, AddRunningNode(ARRAY, N1))
    assert N1 in joined.running and joined.reserved_slots == ()
    assert "the bitmaps show no writes" in refusal(joined, re_add(B))


def test_while_a_member_recovers_by_the_bitmap_its_slots_are_not_given_out() -> None:
    state = apply_changes(without_a_member_after_a_power_cut(slots=4), re_add(B))
    assert "no bitmap slot is free" in refusal(state, AddRunningNode(ARRAY, N1))


def test_join_takes_the_lowest_free_slot_and_is_idempotent() -> None:
    state = apply_changes(
        running_array(N1, N2, N3), RemoveRunningNode(ARRAY, N2), AddRunningNode(ARRAY, N4)
    )
    assert without_join_epochs(state.slots) == (
        BitmapSlot(0, N1),
        BitmapSlot(1, N4),
        BitmapSlot(2, N3),
    )
    assert apply_change(state, AddRunningNode(ARRAY, N4), others=(), now_s=9) is state


def test_join_of_a_stopped_array_is_refused() -> None:
    state = apply_changes(running_array(), StopArray(ARRAY))
    assert "stopped" in refusal(state, AddRunningNode(ARRAY, N1))


def test_slots_are_bounded() -> None:
    state = running_array(N1)
    ended = 0
    for i in range(SLOTS_MAX - 1):
        incarnation = Incarnation(NodeId(f"n{i}"), "b")
        state = apply_changes(
            state, AddRunningNode(ARRAY, incarnation), EndIncarnation(ARRAY, incarnation)
        )
        ended += 1
    assert ended == SLOTS_MAX - 1
    assert "no bitmap slot is free" in refusal(state, AddRunningNode(ARRAY, N2))


def eight_incarnations(boot: str) -> tuple[Incarnation, ...]:
    return tuple(Incarnation(NodeId(f"n{i}"), boot) for i in range(8))


def test_an_array_all_of_whose_slots_are_dirty_is_resynced_whole() -> None:
    """An adopted array may have only eight slots, so a power cut of eight nodes dirties all."""
    state = replace(running_array(), slot_count=8, slots=(), running=())
    for incarnation in eight_incarnations("first"):
        state = apply_changes(state, AddRunningNode(ARRAY, incarnation))
    for incarnation in eight_incarnations("first"):
        state = apply_changes(state, EndIncarnation(ARRAY, incarnation))
    assert not state.running and all(slot.dirty for slot in state.slots)
    joined = apply_changes(state, AddRunningNode(ARRAY, eight_incarnations("second")[0]))
    assert joined.running == eight_incarnations("second")[:1]
    assert without_join_epochs(joined.slots) == (BitmapSlot(0, eight_incarnations("second")[0]),)
    assert joined.resync_sectors == 0 and needs_sync(joined) is SyncKind.RESYNC


def test_a_bitmap_recovery_becomes_full_when_its_slots_are_reused() -> None:
    state = replace(running_array(N1, N2), slot_count=2)
    state = apply_changes(state, FailMember(ARRAY, B, "test"), ReAddMember(ARRAY, B, "/dev/b"))
    assert state.member(B) is not None and needs_sync(state) is SyncKind.RECOVER
    state = apply_changes(state, BeginSync(ARRAY, SyncKind.RECOVER))
    state = apply_changes(state, Checkpoint(ARRAY, state.last_sync_serial, 8 * MIB_SECTORS))
    state = apply_changes(
        state, EndIncarnation(ARRAY, N1), EndIncarnation(ARRAY, N2), AddRunningNode(ARRAY, N4)
    )
    member = state.member(B)
    assert member is not None and member.state is MemberState.RECOVERING
    assert not member.bitmap_covered and member.recovery_sectors == 0
    assert state.resync_sectors is None and state.running == (N4,)


def test_an_array_that_waits_for_its_members_can_be_started_read_only() -> None:
    """After a power cut, an array is marked active although no node runs it."""
    state = apply_changes(running_array(N1), RemoveRunningNode(ARRAY, N1))
    assert state.active and not state.running
    started = apply_changes(state, StartArray(ARRAY, readonly=True), runners=(N1,))
    assert started.readonly and started.running == (N1,)
    assert "is already running" in refusal(running_array(N1), StartArray(ARRAY, readonly=True))


def test_an_array_starts_on_as_many_nodes_as_there_are_slots() -> None:
    state = replace(running_array(), slot_count=8, slots=(), running=())
    for incarnation in eight_incarnations("first")[:6]:
        state = apply_changes(state, AddRunningNode(ARRAY, incarnation))
    for incarnation in eight_incarnations("first")[:6]:
        state = apply_changes(state, EndIncarnation(ARRAY, incarnation))
    state = apply_changes(state, StopArray(ARRAY))
    started = apply_changes(state, StartArray(ARRAY), runners=eight_incarnations("second")[:3])
    assert started.running == eight_incarnations("second")[:2]
    assert "no bitmap slot is free" in refusal(
        started, AddRunningNode(ARRAY, eight_incarnations("second")[2])
    )


def test_a_incarnation_that_ends_leaves_a_dirty_slot() -> None:
    state = apply_changes(running_array(N1, N2), EndIncarnation(ARRAY, N2))
    assert state.running == (N1,)
    assert without_join_epochs((state.slot_of(N2),)) == (BitmapSlot(1, N2, dirty=True),)
    assert needs_sync(state) is SyncKind.BITMAP
    assert apply_change(state, EndIncarnation(ARRAY, N2), others=()) is state
    assert apply_change(state, EndIncarnation(ARRAY, N4), others=()) is state
    assert "until its previous bitmap" in refusal(state, AddRunningNode(ARRAY, N2))


def test_rejoins_of_a_read_only_array_use_at_most_half_of_the_slots() -> None:
    state = replace(running_array(N1, N2), slot_count=8, readonly=True)
    for _ in range(2):
        state = apply_changes(state, EndIncarnation(ARRAY, N2), AddRunningNode(ARRAY, N2))
    assert [slot.dirty for slot in state.slots] == [False, True, True, False]
    state = apply_changes(state, EndIncarnation(ARRAY, N2))
    assert "until its previous bitmap" in refusal(state, AddRunningNode(ARRAY, N2))


def test_a_clean_departure_frees_the_slot() -> None:
    state = apply_changes(running_array(N1, N2), RemoveRunningNode(ARRAY, N2))
    assert state.running == (N1,) and without_join_epochs(state.slots) == (BitmapSlot(0, N1),)
    assert apply_change(state, RemoveRunningNode(ARRAY, N2), others=()) is state


@pytest.mark.parametrize("leaves", [RemoveRunningNode, EndIncarnation])
def test_a_departure_of_an_earlier_join_epoch_is_ignored(
    leaves: type[RemoveRunningNode | EndIncarnation],
) -> None:
    """An incarnation may rejoin the array before the report of its departure is committed."""
    state = running_array(N1, N2)
    first = state.slot_of(N2)
    assert first is not None and first.join_epoch > 0
    state = apply_changes(
        state, RemoveRunningNode(ARRAY, N2, first.join_epoch), AddRunningNode(ARRAY, N2)
    )
    again = state.slot_of(N2)
    assert again is not None and again.index == first.index and again.join_epoch > first.join_epoch
    assert apply_change(state, leaves(ARRAY, N2, first.join_epoch), others=()) is state
    assert N2 not in apply_changes(state, leaves(ARRAY, N2, again.join_epoch)).running
    assert N2 not in apply_changes(state, leaves(ARRAY, N2)).running


def test_a_node_may_rejoin_when_no_other_can_resync_its_slot() -> None:
    state = apply_changes(running_array(N1), EndIncarnation(ARRAY, N1), AddRunningNode(ARRAY, N1))
    assert state.running == (N1,)
    assert [(s.index, s.incarnation == N1, s.dirty) for s in state.slots] == [
        (0, False, True),
        (1, True, False),
    ]


def test_stop_removes_all_running_nodes_but_no_dirty_slot() -> None:
    state = apply_changes(running_array(N1, N2), EndIncarnation(ARRAY, N1), StopArray(ARRAY))
    assert not state.active and state.running == ()
    assert without_join_epochs(state.slots) == (BitmapSlot(0, N1, dirty=True),)
    assert apply_change(state, StopArray(ARRAY), others=()) is state
    assert "stopped" in refusal(state, BeginSync(ARRAY, SyncKind.BITMAP))


def test_bits_for_a_failed_member_survive_a_clean_stop() -> None:
    state = apply_changes(running_array(N1, N2), fail(A), StopArray(ARRAY))
    assert [(s.index, s.incarnation.node, s.dirty) for s in state.slots] == [
        (0, N1.node, True),
        (1, N2.node, True),
    ]
    # The same incarnations restart the array with new slots. The old slots stay dirty.
    state = apply_changes(state, StartArray(ARRAY), runners=(N1, N2))
    assert without_join_epochs((state.slot_of(N1), state.slot_of(N2))) == (
        BitmapSlot(2, N1),
        BitmapSlot(3, N2),
    )
    assert needs_sync(state) is SyncKind.BITMAP
    kept = tuple(s.incarnation for s in state.slots if s.dirty)
    state = apply_changes(begin_sync(state, SyncKind.BITMAP), EndSync(ARRAY, 1, kept))
    assert [s.index for s in state.slots] == [2, 3]


def test_start_is_idempotent_and_adds_running_nodes() -> None:
    state = apply_changes(running_array(N1), StopArray(ARRAY))
    state = apply_changes(state, StartArray(ARRAY), runners=(N1, N2))
    assert state.active and state.running == (N1, N2)
    again = apply_change(state, StartArray(ARRAY), others=(), prepared=(N1,))
    assert again is state


# --- sync operations ---------------------------------------------------------------------------


def test_a_resync_begins_moves_and_ends() -> None:
    state = begin_sync(running_array(clean=False), SyncKind.RESYNC)
    assert state.sync == ActiveSync(1, SyncKind.RESYNC, 0)
    state = apply_changes(state, Checkpoint(ARRAY, 1, 8 * MIB_SECTORS))
    assert state.resync_sectors == 8 * MIB_SECTORS and state.sync is not None
    assert apply_change(state, Checkpoint(ARRAY, 1, 8 * MIB_SECTORS), others=()) is state
    state = apply_changes(state, EndSync(ARRAY, 1))
    assert state.sync is None and state.resync_sectors is None and needs_sync(state) is None
    assert apply_change(state, EndSync(ARRAY, 1), others=()) is state


def test_a_sync_is_refused_if_one_runs_or_none_is_due() -> None:
    state = begin_sync(running_array(clean=False), SyncKind.RESYNC)
    assert "is running" in refusal(state, BeginSync(ARRAY, SyncKind.RESYNC))
    for kind in (SyncKind.RESYNC, SyncKind.RECOVER, SyncKind.BITMAP):
        assert "nothing to do" in refusal(running_array(), BeginSync(ARRAY, kind))


@pytest.mark.parametrize("kind", [SyncKind.CHECK, SyncKind.REPAIR])
def test_the_mismatch_count_of_a_check_is_kept(kind: SyncKind) -> None:
    state = begin_sync(running_array(), kind)
    assert state.sync == ActiveSync(1, kind, 0) and state.resync_sectors is None
    state = apply_changes(state, Checkpoint(ARRAY, 1, MIB_SECTORS, 3))
    assert state.mismatched_sectors == 3
    assert apply_changes(state, Checkpoint(ARRAY, 1, 2 * MIB_SECTORS, 1)).mismatched_sectors == 3
    state = apply_changes(state, EndSync(ARRAY, 1, (), 8))
    assert state.sync is None and state.mismatched_sectors == 8
    assert begin_sync(state, kind).mismatched_sectors == 0
    state = apply_changes(state, EndIncarnation(ARRAY, N3))
    assert begin_sync(state, SyncKind.BITMAP).mismatched_sectors == 8  # the last check's count


def test_a_check_needs_two_copies_and_nothing_due() -> None:
    check = BeginSync(ARRAY, SyncKind.CHECK)
    assert "a resync is pending" in refusal(running_array(clean=False), check)
    assert "a bitmap resync is pending" in refusal(
        apply_changes(running_array(), EndIncarnation(ARRAY, N3)), check
    )
    assert "dev-c is still recovering; run mdcadm --wait" in refusal(
        apply_changes(running_array(spares=1), fail(A)), check
    )
    assert "redundancy" in refusal(apply_changes(running_array(), fail(A)), check)
    assert "a check is running" in refusal(begin_sync(running_array(), SyncKind.CHECK), check)
    assert "stopped" in refusal(apply_changes(running_array(), StopArray(ARRAY)), check)
    alone = apply_changes(running_array(N1), RemoveRunningNode(ARRAY, N1))
    assert "no node runs" in refusal(alone, check)
    half = apply_changes(running_array(level=10, raid_disks=4), fail(A))
    assert apply_changes(half, check).sync is not None  # C and D still mirror each other


@pytest.mark.parametrize(
    "gives_way",
    [
        fail(B),
        fail(D),
        StopArray(ARRAY),
        EndIncarnation(ARRAY, N2),
        CancelScrub(ARRAY),
    ],
)
def test_other_changes_cancel_a_check(gives_way: ArrayChange) -> None:
    state = apply_changes(running_array(raid_disks=3, spares=1), BeginSync(ARRAY, SyncKind.CHECK))
    state = apply_changes(state, Checkpoint(ARRAY, 1, MIB_SECTORS, 8), gives_way)
    assert state.sync is None and state.mismatched_sectors == 8
    assert state.last_sync_serial == 1


def test_only_a_check_can_be_cancelled() -> None:
    idle = CancelScrub(ARRAY)
    assert apply_change(running_array(), idle, others=()) == running_array()
    assert "cannot cancel" in refusal(begin_sync(running_array(clean=False), SyncKind.RESYNC), idle)


def test_checkpoints_only_advance_and_only_in_their_own_sync() -> None:
    state = apply_changes(
        begin_sync(running_array(clean=False), SyncKind.RESYNC), Checkpoint(ARRAY, 1, MIB_SECTORS)
    )
    assert "is not within" in refusal(state, Checkpoint(ARRAY, 1, MIB_SECTORS - 1))
    assert "is not within" in refusal(state, Checkpoint(ARRAY, 1, 65 * MIB_SECTORS))
    assert "is not running" in refusal(state, Checkpoint(ARRAY, 2, 2 * MIB_SECTORS))
    assert "is not running" in refusal(state, EndSync(ARRAY, 2))
    assert "is not running" in refusal(running_array(), Checkpoint(ARRAY, 1, 0))


def test_a_recovery_advances_its_members_and_marks_them_in_sync() -> None:
    state = begin_sync(apply_changes(running_array(spares=1), fail(A)), SyncKind.RECOVER)
    state = apply_changes(state, Checkpoint(ARRAY, 1, MIB_SECTORS))
    member = state.member(C)
    assert member is not None and member.recovery_sectors == MIB_SECTORS
    state = apply_changes(state, EndSync(ARRAY, 1))
    member = state.member(C)
    assert member is not None
    assert (member.state, member.role, member.recovery_sectors) == (MemberState.IN_SYNC, 0, 0)
    assert state.degraded == 0


def test_a_recovery_ends_with_its_last_target() -> None:
    state = begin_sync(apply_changes(running_array(spares=1), fail(A)), SyncKind.RECOVER)
    state = apply_changes(state, fail(C))
    assert state.sync is None and state.last_sync_serial == 1


@pytest.mark.parametrize("how", ["add", "re-add"])
def test_a_recovery_begins_anew_when_another_member_joins_it(how: str) -> None:
    state = begin_sync(
        apply_changes(running_array(raid_disks=3, spares=1), fail(A)), SyncKind.RECOVER
    )
    state = apply_changes(state, Checkpoint(ARRAY, 1, MIB_SECTORS), fail(B))
    assert state.sync is not None
    state = apply_changes(state, re_add(B) if how == "re-add" else AddMember(ARRAY, new_member(E)))
    assert state.sync is None
    assert begin_sync(state, SyncKind.RECOVER).sync == ActiveSync(2, SyncKind.RECOVER, 0)


def test_a_recovery_of_two_goes_on_when_one_fails() -> None:
    state = running_array(raid_disks=3, spares=2)
    state = begin_sync(apply_changes(state, fail(A), fail(B)), SyncKind.RECOVER)
    state = apply_changes(state, Checkpoint(ARRAY, 1, MIB_SECTORS), fail(D))
    assert state.sync == ActiveSync(1, SyncKind.RECOVER, MIB_SECTORS)


def test_a_resync_ends_when_one_copy_is_left() -> None:
    state = apply_changes(begin_sync(running_array(clean=False), SyncKind.RESYNC), fail(B))
    assert state.sync is None and state.resync_sectors is None
    three = apply_changes(
        begin_sync(running_array(raid_disks=3, clean=False), SyncKind.RESYNC), fail(B)
    )
    assert three.sync is not None and three.resync_sectors == 0


@pytest.mark.parametrize("raid_disks", [3, 4])
def test_a_recovery_rewinds_when_its_unsynced_source_fails(
    raid_disks: int,
) -> None:
    """The resync reached only 8 MiB, so beyond that the old and the new source may differ."""
    state = begin_sync(running_array(raid_disks=raid_disks, spares=1, clean=False), SyncKind.RESYNC)
    state = apply_changes(state, Checkpoint(ARRAY, 1, 8 * MIB_SECTORS), fail(C))
    state = apply_changes(
        begin_sync(state, SyncKind.RECOVER), Checkpoint(ARRAY, 2, 32 * MIB_SECTORS), fail(A)
    )
    assert state.resync_sectors == (None if raid_disks == 3 else 8 * MIB_SECTORS)
    assert begin_sync(state, SyncKind.RECOVER).sync == ActiveSync(
        3, SyncKind.RECOVER, 8 * MIB_SECTORS
    )


def test_a_bitmap_resync_continues_with_one_copy_and_a_recovering_member() -> None:
    """The merged bits may be only in the writer's slot, which a later writer would not read."""
    state = apply_changes(
        running_array(raid_disks=3, spares=1, clean=False), fail(C), EndIncarnation(ARRAY, N2)
    )
    before = begin_sync(state, SyncKind.BITMAP)
    state = apply_changes(before, fail(B))
    assert state.resync_sectors is None and state.sync == before.sync


def test_a_bitmap_resync_cleans_only_the_named_slots() -> None:
    state = apply_changes(
        running_array(N1, N2, N3), EndIncarnation(ARRAY, N2), EndIncarnation(ARRAY, N3)
    )
    state = apply_changes(begin_sync(state, SyncKind.BITMAP), EndSync(ARRAY, 1, (N1, N2)))
    assert without_join_epochs(state.slots) == (BitmapSlot(0, N1), BitmapSlot(2, N3, dirty=True))
    assert needs_sync(state) is SyncKind.BITMAP


def test_a_crash_during_a_bitmap_resync_waits_for_the_next_resync() -> None:
    """The running sync cleans only the slots that it merged. The newly dirty slot stays dirty."""
    before = begin_sync(
        apply_changes(running_array(N1, N2, N3), EndIncarnation(ARRAY, N2)), SyncKind.BITMAP
    )
    state = apply_changes(before, EndIncarnation(ARRAY, N3))
    assert state.sync == before.sync
    state = apply_changes(state, EndSync(ARRAY, 1, (N2,)))
    assert state.sync is None
    assert without_join_epochs(state.slots) == (BitmapSlot(0, N1), BitmapSlot(2, N3, dirty=True))
    assert needs_sync(state) is SyncKind.BITMAP
    again = begin_sync(state, SyncKind.BITMAP).sync
    assert again is not None and again.serial == 2 and again.position_sectors == 0


def test_a_resync_ends_with_the_slots_it_has_merged() -> None:
    state = apply_changes(running_array(N1, N2, N3, N4, clean=False), EndIncarnation(ARRAY, N2))
    state = apply_changes(begin_sync(state, SyncKind.RESYNC), EndIncarnation(ARRAY, N3))
    state = apply_changes(state, EndSync(ARRAY, 1, (N2, N4)))
    assert state.resync_sectors is None
    assert without_join_epochs(state.slots) == (
        BitmapSlot(0, N1),
        BitmapSlot(2, N3, dirty=True),
        BitmapSlot(3, N4),
    )
    assert needs_sync(state) is SyncKind.BITMAP


@pytest.mark.parametrize("leaves", [RemoveRunningNode(ARRAY, N1), StopArray(ARRAY)])
def test_merged_bits_survive_a_clean_stop_of_the_writer(
    leaves: ArrayChange,
) -> None:
    """N2's slot may already be zeroed, so only N1's slot records the chunks still to be copied."""
    state = begin_sync(
        apply_changes(running_array(N1, N2, N3), EndIncarnation(ARRAY, N2)), SyncKind.BITMAP
    )
    state = apply_changes(state, leaves)
    kept = next(slot for slot in state.slots if slot.index == 0)
    assert kept.dirty and kept.incarnation != N1
    state = apply_changes(state, StartArray(ARRAY), runners=(N1,))
    state = apply_changes(state, EndSync(ARRAY, 1, (N2,)))
    assert kept in state.slots
    assert needs_sync(state) is SyncKind.BITMAP


def test_syncs_run_in_the_order_bitmap_recovery_resync() -> None:
    """md recovers before it resyncs, but torn writes are resynced before reads can move."""
    state = apply_changes(
        running_array(raid_disks=3, spares=1, clean=False), fail(A), EndIncarnation(ARRAY, N2)
    )
    assert needs_sync(state) is SyncKind.BITMAP
    assert "dev-d is still recovering; run mdcadm --wait" in refusal(
        state, BeginSync(ARRAY, SyncKind.RESYNC)
    )
    state = apply_changes(begin_sync(state, SyncKind.BITMAP), EndSync(ARRAY, 1, (N2,)))
    assert needs_sync(state) is SyncKind.RECOVER
    state = apply_changes(begin_sync(state, SyncKind.RECOVER), EndSync(ARRAY, 2))
    assert needs_sync(state) is SyncKind.RESYNC
    state = apply_changes(begin_sync(state, SyncKind.RESYNC), EndSync(ARRAY, 3))
    assert needs_sync(state) is None
    assert needs_sync(apply_changes(state, EndIncarnation(ARRAY, N3))) is SyncKind.BITMAP


def test_a_crash_interrupts_a_recovery_which_later_resumes() -> None:
    state = begin_sync(
        apply_changes(running_array(raid_disks=3, spares=1), fail(A)), SyncKind.RECOVER
    )
    state = apply_changes(state, Checkpoint(ARRAY, 1, 8 * MIB_SECTORS), EndIncarnation(ARRAY, N2))
    assert state.sync is None and needs_sync(state) is SyncKind.BITMAP
    state = apply_changes(begin_sync(state, SyncKind.BITMAP), EndSync(ARRAY, 2, (N2,)))
    assert begin_sync(state, SyncKind.RECOVER).sync == ActiveSync(
        3, SyncKind.RECOVER, 8 * MIB_SECTORS
    )


def test_a_recovery_interrupts_a_resync_which_later_resumes() -> None:
    state = begin_sync(running_array(raid_disks=3, clean=False), SyncKind.RESYNC)
    state = apply_changes(state, Checkpoint(ARRAY, 1, 8 * MIB_SECTORS), fail(A))
    assert state.sync is not None
    state = apply_changes(state, AddMember(ARRAY, new_member(D)))
    assert state.sync is None and state.resync_sectors == 8 * MIB_SECTORS
    assert needs_sync(state) is SyncKind.RECOVER
    state = apply_changes(begin_sync(state, SyncKind.RECOVER), EndSync(ARRAY, 2))
    assert begin_sync(state, SyncKind.RESYNC).sync == ActiveSync(
        3, SyncKind.RESYNC, 8 * MIB_SECTORS
    )


def test_no_recovery_starts_during_a_bitmap_resync() -> None:
    """The merged bits may be only in the writer's slot, which md clears during a recovery."""
    state = begin_sync(
        apply_changes(running_array(raid_disks=3), EndIncarnation(ARRAY, N2)), SyncKind.BITMAP
    )
    state = apply_changes(state, fail(A), AddMember(ARRAY, new_member(D)))
    assert state.sync is not None and state.members[-1].state is MemberState.SPARE
    assert "try again when it is done" in refusal(state, re_add(A))
    state = apply_changes(state, EndSync(ARRAY, 1, (N2,)))
    assert needs_sync(state) is SyncKind.RECOVER


@pytest.mark.parametrize("still", [SetPaused(ARRAY, True, 1), SetReadonly(ARRAY, True)])
def test_pause_and_readonly_are_refused_during_a_bitmap_resync(still: ArrayChange) -> None:
    """Ending the sync would lose the record that a live node's slot holds a dead node's bits."""
    state = apply_changes(running_array(), EndIncarnation(ARRAY, N2))
    assert apply_changes(
        state, still
    ).sync_blocked  # allowed, because no sync has merged the slot yet
    state = begin_sync(state, SyncKind.BITMAP)
    assert "try again when it is done" in refusal(state, still)
    assert apply_changes(state, EndSync(ARRAY, 1, (N2,)), still).sync_blocked


def test_a_stopped_array_can_be_paused_during_any_sync() -> None:
    state = begin_sync(
        apply_changes(running_array(N1, N2), EndIncarnation(ARRAY, N2)), SyncKind.BITMAP
    )
    state = apply_changes(state, StopArray(ARRAY), SetPaused(ARRAY, True, 1))
    assert state.sync_blocked and all(slot.dirty for slot in state.slots) and len(state.slots) == 2


# --- geometry ----------------------------------------------------------------------------------


def test_sizes_and_ends() -> None:
    assert (
        array_size_sectors(running_array()) == sync_end_sectors(running_array()) == 64 * MIB_SECTORS
    )
    ten = running_array(level=10, raid_disks=3)
    assert array_size_sectors(ten) == 96 * MIB_SECTORS
    assert sync_end_sectors(ten) == 64 * MIB_SECTORS


def test_raid1_suspends_exactly_the_window() -> None:
    assert range_to_suspend(running_array(), 8, 24) == (8, 24)
    assert range_to_suspend(running_array(), 8, 8) == (0, 0)


@given(
    disks=st.integers(2, 7),
    rows=st.integers(1, 40),
    ends=st.tuples(st.integers(0, 40 * 128), st.integers(0, 40 * 128)),
)
def test_raid10_suspends_every_chunk_with_a_copy_in_the_window(
    disks: int, rows: int, ends: tuple[int, int]
) -> None:
    chunk, size = 128, rows * 128
    state = replace(running_array(level=10, raid_disks=2), raid_disks=disks, size_sectors=size)
    lo, hi = sorted(min(end, size) for end in ends)
    held = range_to_suspend(state, lo, hi)
    chunks = array_size_sectors(state) // chunk
    for c in range(chunks):
        for place in (2 * c, 2 * c + 1):
            row = place // disks
            if row * chunk < hi and (row + 1) * chunk > lo and lo < hi:
                assert held[0] <= c * chunk and (c + 1) * chunk <= held[1]
    assert 0 <= held[0] <= held[1] <= array_size_sectors(state)
    if lo < hi:
        assert held[1] - held[0] <= ((hi - lo) // chunk + 2) * disks * chunk


# --- validation of states ----------------------------------------------------------------------


@pytest.mark.parametrize(
    "broken",
    [
        {"name": "a/b"},
        {"level": 6},
        {"size_sectors": -1},
        {"size_sectors": 1 << 60},
        {"resync_sectors": -1},
        {"resync_sectors": 65 * MIB_SECTORS},
        {"members": ()},
        {"members": running_array().members * 2},
        {"members": tuple(replace(m, role=5) for m in running_array().members)},
        {"members": tuple(replace(m, state=MemberState.SPARE) for m in running_array().members)},
        {"members": tuple(replace(m, bitmap_covered=True) for m in running_array().members)},
        {"members": tuple(replace(m, recovery_sectors=4) for m in running_array().members)},
        {"members": tuple(replace(m, data_size_sectors=4) for m in running_array().members)},
        {"members": tuple(replace(m, data_offset_sectors=-4) for m in running_array().members)},
        {"next_dev_number": 1},
        {"next_dev_number": -1},
        {"running": (N1, N1)},
        {"active": False},
        {"slots": ()},
        {"slots": (BitmapSlot(0, N1), BitmapSlot(0, N2), BitmapSlot(2, N3))},
        {"slots": (BitmapSlot(0, N1), BitmapSlot(1, N2), BitmapSlot(99, N3))},
        {"slots": (BitmapSlot(0, N1, dirty=True), BitmapSlot(1, N2), BitmapSlot(2, N3))},
        {"sync": ActiveSync(7, SyncKind.RESYNC, 0)},
        {"sync": ActiveSync(0, SyncKind.RESYNC, 0)},
        {"sync": ActiveSync(0, SyncKind.CHECK, 0), "resync_sectors": 0},
        {"sync": ActiveSync(0, SyncKind.REPAIR, 0), "running": (), "slots": ()},
        {"mismatched_sectors": -1},
        {"old_size_sectors": 0},
        {"old_size_sectors": 64 * MIB_SECTORS},
        {"old_size_sectors": 65 * MIB_SECTORS},
        {"slot_pages": 0},
        {"sync": ActiveSync(0, SyncKind.RESYNC, 65 * MIB_SECTORS), "resync_sectors": 0},
    ],
)
def test_inconsistent_states_are_found(broken: dict[str, Any]) -> None:
    assert validate(running_array()) == []
    assert validate(replace(running_array(), **broken)) != []


# --- random sequences of changes ---------------------------------------------------------------

_DEVICES = st.sampled_from([A, B, C, D, E])
_INCARNATIONS = st.sampled_from([N1, N2, N3, N4])
_SERIALS = st.integers(0, 6)
_CHANGES: st.SearchStrategy[ArrayChange] = st.one_of(
    st.builds(fail, _DEVICES),
    st.builds(lambda d: RemoveMember(ARRAY, d), _DEVICES),
    st.builds(lambda d: AddMember(ARRAY, new_member(d)), _DEVICES),
    st.builds(re_add, _DEVICES),
    st.builds(lambda x: AddRunningNode(ARRAY, x), _INCARNATIONS),
    st.builds(lambda x: RemoveRunningNode(ARRAY, x), _INCARNATIONS),
    st.builds(lambda x: EndIncarnation(ARRAY, x), _INCARNATIONS),
    st.builds(lambda k: BeginSync(ARRAY, k), st.sampled_from(list(SyncKind))),
    st.builds(lambda s, p: Checkpoint(ARRAY, s, p * MIB_SECTORS, p), _SERIALS, st.integers(0, 64)),
    st.just(CancelScrub(ARRAY)),
    st.builds(lambda d: ReplaceMember(ARRAY, d), _DEVICES),
    st.builds(lambda n: SetRaidDisks(ARRAY, n), st.integers(0, 5)),
    st.builds(lambda s: SetSize(ARRAY, s * MIB_SECTORS), st.integers(60, 64)),
    st.just(CompleteResize(ARRAY)),
    st.builds(lambda s, x: EndSync(ARRAY, s, tuple(x)), _SERIALS, st.sets(_INCARNATIONS)),
    st.just(StartArray(ARRAY)),
    st.just(StopArray(ARRAY)),
    st.builds(lambda on: SetPaused(ARRAY, on, 5), st.booleans()),
    st.builds(lambda on: SetReadonly(ARRAY, on), st.booleans()),
)


@settings(max_examples=300, deadline=None)
@given(
    start=st.sampled_from(
        [
            running_array(spares=1, clean=False),
            running_array(raid_disks=3),
            apply_changes(
                running_array(raid_disks=4),
                *(x for d in (B, C, D) for x in (fail(d), RemoveMember(ARRAY, d))),
            ),
            replace(running_array(raid_disks=2, spares=2), size_sectors=60 * MIB_SECTORS),
            running_array(level=10, raid_disks=3, spares=1),
            running_array(level=10, raid_disks=4, clean=False),
        ]
    ),
    changes=st.lists(_CHANGES, max_size=40),
)
def test_no_sequence_of_changes_breaks_a_state(
    start: ArrayState, changes: list[ArrayChange]
) -> None:
    state = start
    for one in changes:
        result = apply_change(state, one, others=())
        if isinstance(result, Refusal):
            assert str(result).startswith(state.name) and INVALID_STATE_MESSAGE not in str(result)
            continue
        assert validate(result) == []
        assert result.next_dev_number >= state.next_dev_number
        assert result.last_sync_serial >= state.last_sync_serial
        again = apply_change(result, one, others=())
        if not isinstance(one, BeginSync | AddMember | Checkpoint):
            assert isinstance(again, Refusal) or again is result
        for index in (slot.index for slot in state.slots if slot.dirty):
            ended = isinstance(one, EndSync)
            assert ended or any(s.index == index and s.dirty for s in result.slots)
        state = result
