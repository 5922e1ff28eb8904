"""State changes for the repair that follows a host crash, and for the recorded block size."""

from dataclasses import replace

import pytest

from mdcluster.core.local.read_pinning import must_pin
from mdcluster.core.model import changes
from mdcluster.core.model.array import MemberState, SyncKind
from mdcluster.core.model.features import required_level
from mdcluster.core.model.ids import Incarnation
from mdcluster.core.rules.sync.crash_repair import may_start_crash_repair
from mdcluster.core.writer.sync.writer_choice import writers_for_urgent_sync
from mdcluster.md.open import _embedded_boot_id, kernel_boot_id, may_lose_bits
from tests.unit.core.samples import (
    ARRAY,
    MIB_SECTORS,
    N1,
    N2,
    N3,
    A,
    B,
    C,
    apply_changes,
    begin_sync,
    refusal,
    running_array,
)

BEGIN_BACKGROUND_REPAIR = changes.BeginSync(ARRAY, SyncKind.REPAIR, background=True)


def run_sync(state, kind):
    state = begin_sync(state, kind)
    dead = tuple(slot.incarnation for slot in state.slots if slot.dirty)
    return apply_changes(state, changes.EndSync(ARRAY, state.last_sync_serial, dead))


def crashed(state):
    return run_sync(
        apply_changes(state, changes.EndIncarnation(ARRAY, N3, lost_bits=True)), SyncKind.BITMAP
    )


def repairing(state):
    state = apply_changes(crashed(state), BEGIN_BACKGROUND_REPAIR)
    return apply_changes(
        state, changes.Checkpoint(ARRAY, state.last_sync_serial, 8 * MIB_SECTORS, 16)
    )


def test_only_a_kernel_loses_bits():
    assert may_lose_bits(Incarnation("a", kernel_boot_id()))
    assert not may_lose_bits(Incarnation("a", _embedded_boot_id()))
    assert required_level(apply_changes(running_array(), changes.EndIncarnation(ARRAY, N3))) < 5


@pytest.mark.parametrize(
    "command",
    [
        changes.BeginSync(ARRAY, SyncKind.CHECK),
        changes.CancelScrub(ARRAY),
        changes.SetSize(ARRAY, 32 * MIB_SECTORS),
        changes.SetRaidDisks(ARRAY, 4),
        changes.SetBitmap(ARRAY, on=False),
        changes.SplitMember(ARRAY, C, "snap", "snap", 1),
        changes.FailMember(ARRAY, C, "--fail"),
        changes.SetPaused(ARRAY, on=True),
        changes.SetReadonly(ARRAY, on=True),
        changes.StopArray(ARRAY),
    ],
    ids=lambda command: type(command).__name__,
)
def test_no_command_is_refused_and_the_repair_stays_due(command):
    state = apply_changes(repairing(running_array(raid_disks=3)), command)
    assert state.sync is None or not state.sync.background
    assert (state.repair_sectors, state.mismatched_sectors) == (8 * MIB_SECTORS, 0)
    assert must_pin(state, frozenset())


@pytest.mark.parametrize(
    "command",
    [
        changes.CancelRepair(ARRAY),
        changes.ReleaseArray(ARRAY),
        changes.SetSize(ARRAY, 8 * MIB_SECTORS),
        changes.FailMember(ARRAY, B, "the second copy"),
    ],
)
def test_changes_that_cancel_the_repair(command):
    state = apply_changes(repairing(running_array()), command)
    assert (state.sync, state.repair_sectors) == (None, None)


def test_a_manual_repair_replaces_the_crash_repair_but_a_check_does_not():
    assert may_start_crash_repair(run_sync(crashed(running_array()), SyncKind.CHECK))
    assert run_sync(crashed(running_array()), SyncKind.REPAIR).repair_sectors is None


def test_another_crash_restarts_the_repair():
    state = apply_changes(
        repairing(running_array()), changes.EndIncarnation(ARRAY, N2, lost_bits=True)
    )
    assert (state.sync, state.repair_sectors, may_start_crash_repair(state)) == (None, 0, False)


def test_the_repair_stays_due_for_a_recovering_member():
    state = apply_changes(running_array(spares=1), changes.FailMember(ARRAY, B, ""))
    assert may_start_crash_repair(run_sync(crashed(state), SyncKind.RECOVER))


@pytest.mark.parametrize("removed", [False, True])
def test_a_member_that_was_out_is_re_added_in_full(removed):
    state = apply_changes(running_array(raid_disks=3), changes.FailMember(ARRAY, C, ""))
    state = apply_changes(state, *[changes.RemoveMember(ARRAY, C)] * removed)
    member = apply_changes(crashed(state), changes.ReAddMember(ARRAY, C, "")).member(C)
    assert (member.state, member.bitmap_covered) == (MemberState.RECOVERING, False)


def test_a_member_that_fails_during_the_repair_returns_in_a_later_role():
    state = apply_changes(repairing(running_array()), changes.FailMember(ARRAY, A, ""))
    assert "renumbered" in refusal(state, changes.ReAddMember(ARRAY, A, ""))
    state = apply_changes(state, changes.CompactRoles(ARRAY), changes.ReAddMember(ARRAY, A, ""))
    assert (state.member(B).role, state.member(A).role) == (0, 1)
    assert state.member(A).bitmap_covered and state.repair_sectors == 0


def test_the_repair_has_the_lowest_claim_to_the_writer_role():
    due = replace(crashed(running_array()), running=(N1,))
    checked = replace(begin_sync(running_array(), SyncKind.CHECK), running=(N2,))
    assert writers_for_urgent_sync([due], N2.node, {N1.node}, time_slice_over=False) == {N1.node}
    assert (
        writers_for_urgent_sync([due, checked], N2.node, {N1.node}, time_slice_over=True) == set()
    )
    assert writers_for_urgent_sync([due, checked], N1.node, {N2.node}, time_slice_over=False) == {
        N2.node
    }


def test_the_block_size_never_shrinks():
    state = apply_changes(
        running_array(), changes.RaiseBlockSize(ARRAY, 4096), changes.RaiseBlockSize(ARRAY, 2048)
    )
    assert state.block_bytes == 4096


def test_a_repair_of_bad_sectors_pins_no_reads():
    """md would split a pinned read at the bad block, which can deadlock Linux 6.1."""
    begin = changes.BeginSync(ARRAY, SyncKind.REPAIR, background=True, ranged=True)
    state = apply_changes(running_array(), changes.NoteBadSectors(ARRAY, ((0, 8),)), begin)
    assert state.sync.span and not must_pin(state, frozenset())
