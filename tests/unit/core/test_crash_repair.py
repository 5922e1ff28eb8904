"""State changes for the repair that follows a host crash, and for the recorded block size."""

from dataclasses import replace

import pytest

from mdcluster.core import model as m
from mdcluster.core.features import required_level
from mdcluster.core.leader.sync_order import better_writers
from mdcluster.core.local.pins import must_pin
from mdcluster.core.rules.crash_repair import may_repair
from mdcluster.md.open import _embedded_boot_id, kernel_boot_id, may_lose_bits
from tests.unit.core.samples import (
    ARRAY,
    MIB,
    N1,
    N2,
    N3,
    A,
    B,
    C,
    change,
    mirror,
    refusal,
    syncing,
)

BACKGROUND = m.BeginSync(ARRAY, m.SyncKind.REPAIR, background=True)


def finish(state, kind):
    state = syncing(state, kind)
    dead = tuple(slot.life for slot in state.slots if slot.dirty)
    return change(state, m.EndSync(ARRAY, state.last_serial, dead))


def crashed(state):
    return finish(change(state, m.EndLife(ARRAY, N3, lost_bits=True)), m.SyncKind.BITMAP)


def repairing(state):
    state = change(crashed(state), BACKGROUND)
    return change(state, m.Checkpoint(ARRAY, state.last_serial, 8 * MIB, 16))


def test_only_a_kernel_loses_bits():
    assert may_lose_bits(m.Life("a", kernel_boot_id()))
    assert not may_lose_bits(m.Life("a", _embedded_boot_id()))
    assert required_level(change(mirror(), m.EndLife(ARRAY, N3))) < 5


@pytest.mark.parametrize(
    "command",
    [
        m.BeginSync(ARRAY, m.SyncKind.CHECK),
        m.StopLooking(ARRAY),
        m.SetSize(ARRAY, 32 * MIB),
        m.SetRaidDisks(ARRAY, 4),
        m.SetBitmap(ARRAY, on=False),
        m.SplitMember(ARRAY, C, "snap", "snap", 1),
        m.FailMember(ARRAY, C, "--fail"),
        m.SetPaused(ARRAY, on=True),
        m.SetReadonly(ARRAY, on=True),
        m.StopArray(ARRAY),
    ],
    ids=lambda command: type(command).__name__,
)
def test_no_command_is_refused_and_the_repair_stays_due(command):
    state = change(repairing(mirror(raid_disks=3)), command)
    assert state.sync is None or not state.sync.background
    assert (state.repair_sectors, state.mismatched_sectors) == (8 * MIB, 0)
    assert must_pin(state, frozenset())


@pytest.mark.parametrize(
    "command",
    [
        m.CancelRepair(ARRAY),
        m.ReleaseArray(ARRAY),
        m.SetSize(ARRAY, 8 * MIB),
        m.FailMember(ARRAY, B, "the second copy"),
    ],
)
def test_what_ends_it(command):
    state = change(repairing(mirror()), command)
    assert (state.sync, state.repair_sectors) == (None, None)


def test_a_repair_by_hand_counts_and_a_check_does_not():
    assert may_repair(finish(crashed(mirror()), m.SyncKind.CHECK))
    assert finish(crashed(mirror()), m.SyncKind.REPAIR).repair_sectors is None


def test_another_crash_starts_it_again():
    state = change(repairing(mirror()), m.EndLife(ARRAY, N2, lost_bits=True))
    assert (state.sync, state.repair_sectors, may_repair(state)) == (None, 0, False)


def test_it_stays_due_for_a_member_that_was_recovering():
    state = change(mirror(spares=1), m.FailMember(ARRAY, B, ""))
    assert may_repair(finish(crashed(state), m.SyncKind.RECOVER))


@pytest.mark.parametrize("removed", [False, True])
def test_a_member_that_was_out_is_re_added_in_full(removed):
    state = change(mirror(raid_disks=3), m.FailMember(ARRAY, C, ""))
    state = change(state, *[m.RemoveMember(ARRAY, C)] * removed)
    member = change(crashed(state), m.ReAddMember(ARRAY, C, "")).member(C)
    assert (member.state, member.by_bitmap) == (m.MemberState.RECOVERING, False)


def test_one_that_fails_before_the_repair_ends_returns_behind_the_survivor():
    state = change(repairing(mirror()), m.FailMember(ARRAY, A, ""))
    assert "renumbered" in refusal(state, m.ReAddMember(ARRAY, A, ""))
    state = change(state, m.CloseRanks(ARRAY), m.ReAddMember(ARRAY, A, ""))
    assert (state.member(B).role, state.member(A).role) == (0, 1)
    assert state.member(A).by_bitmap and state.repair_sectors == 0


def test_it_gets_the_writer_role_last():
    due = replace(crashed(mirror()), running=(N1,))
    checked = replace(syncing(mirror(), m.SyncKind.CHECK), running=(N2,))
    assert better_writers([due], N2.node, {N1.node}, turn_over=False) == {N1.node}
    assert better_writers([due, checked], N2.node, {N1.node}, turn_over=True) == set()
    assert better_writers([due, checked], N1.node, {N2.node}, turn_over=False) == {N2.node}


def test_the_block_size_never_shrinks():
    state = change(mirror(), m.RaiseBlockSize(ARRAY, 4096), m.RaiseBlockSize(ARRAY, 2048))
    assert state.block_bytes == 4096
