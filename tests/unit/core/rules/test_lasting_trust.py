"""Trust and listed damage last until every member that can hold the damage is repaired."""

from dataclasses import replace
from uuid import uuid4

import pytest

from mdcluster.core.model import changes
from mdcluster.core.model.array import Mismatch, SyncKind
from mdcluster.core.rules.arrays import apply_change
from mdcluster.core.rules.copies.reads import sync_sources
from mdcluster.core.rules.copies.records import Copies
from mdcluster.core.rules.copies.survivors import member_to_split, release_refusal, split_refusal
from mdcluster.core.rules.sync import mismatches
from mdcluster.status import unfinished
from tests.support.md_builders import make_scrub
from tests.unit.members import kit
from tests.unit.members.kit import ARRAY, device

CHECK, REPAIR, RECOVER = (
    changes.BeginSync(ARRAY, kind) for kind in (SyncKind.CHECK, SyncKind.REPAIR, SyncKind.RECOVER)
)
TRUST = changes.BeginSync(ARRAY, SyncKind.REPAIR, trusted=device(1))
INTERRUPT = changes.SetPaused(ARRAY, True), changes.SetPaused(ARRAY, False)
IDLE, RESUME = changes.CancelScrub(ARRAY), changes.ResumeScrub(ARRAY)
ADD = changes.AddMember(ARRAY, kit.new_member("new", 3, -1))
FAIL_FIRST = changes.FailMember(ARRAY, device(0), "")
RE_ADD_FIRST = changes.ReAddMember(ARRAY, device(0), "")
FAIL_SECOND = changes.FailMember(ARRAY, device(1), "")
RE_ADD_SECOND = changes.ReAddMember(ARRAY, device(1), "")
TIE, FIRST_OUTVOTED = Mismatch(0, 8, ((0,), (1,))), Mismatch(0, 8, ((1, 2), (0,)))


def end(*found):
    return lambda state: changes.EndSync(ARRAY, state.sync.serial, (), mismatches=found)


def checkpoint(state):
    return changes.Checkpoint(ARRAY, state.sync.serial, 2048)


def after(*steps, count=2):
    create = kit.create_request(*"abc"[:count], raid_disks=count, clean=True)
    state = kit.state_after(None, create, runners=kit.INCARNATIONS)
    for step in steps:
        state = kit.state_after(state, step(state) if callable(step) else step)
    return state


@pytest.mark.parametrize(
    ("steps", "source"),
    [
        ((), 1),
        ((IDLE,), 1),
        ((IDLE, IDLE), 0),
        ((end(),), 0),
        ((end(TIE),), 1),
        ((end(TIE), IDLE), 0),
        ((end(TIE), REPAIR), 0),
        ((end(TIE), TRUST, end()), 0),
        ((end(TIE), ADD, changes.ReplaceMember(ARRAY, device(1), None), RECOVER, end()), 3),
    ],
)
def test_the_source_after_a_check_has_replaced_the_repair(steps, source):
    state = after(TRUST, *INTERRUPT, CHECK, *steps)
    assert sync_sources(state) == {device(source)}
    assert any("stays trusted" in x.reason for x in unfinished.waits(state)) == bool(source)


@pytest.mark.parametrize(
    "steps",
    [
        (end(), RE_ADD_FIRST, RECOVER, end()),
        (checkpoint, RE_ADD_FIRST, RECOVER, end()),
        (checkpoint, RE_ADD_FIRST, RECOVER, end(), RESUME, end()),
    ],
)
def test_a_member_that_has_missed_the_repair_is_no_source(steps):
    state = after(FAIL_FIRST, TRUST, *steps, count=3)
    assert sync_sources(state) == {device(1)}
    assert Copies(state).unrepaired == ((0, state.size_sectors),)


def test_a_tie_stays_listed_until_a_member_that_the_check_has_missed_is_compared():
    steps = changes.FailMember(ARRAY, device(2), ""), CHECK, end(TIE), REPAIR, end()
    assert after(*steps, count=3).mismatches == (TIE,)
    back = changes.ReAddMember(ARRAY, device(2), ""), RECOVER, end()
    assert after(*steps, *back, CHECK, end(), count=3).mismatches == ()


def test_a_repair_does_not_unlist_damage_that_has_returned_behind_it():
    begun = CHECK, end(FIRST_OUTVOTED), FAIL_FIRST, TRUST, checkpoint
    steps = *begun, RE_ADD_FIRST, RECOVER, end(), RESUME, end()
    assert after(*steps, count=3).mismatches == (FIRST_OUTVOTED,)
    assert after(*steps, REPAIR, checkpoint, end(), count=3).mismatches == ()


@pytest.mark.parametrize(("found", "source"), [(TIE, 1), (Mismatch(8, 16, TIE.groups), 0)])
def test_a_check_without_a_member_of_the_majority_keeps_its_vote(found, source):
    lost = changes.FailMember(ARRAY, device(2), "", rewritten=True)
    state = after(CHECK, end(FIRST_OUTVOTED), lost, CHECK, end(found), count=3)
    assert sync_sources(state) == {device(source)}


@pytest.mark.parametrize("number", [0, 1])
def test_a_new_member_may_be_the_trusted_disk_if_that_was_removed(number):
    out = changes.FailMember(ARRAY, device(number), ""), changes.RemoveMember(ARRAY, device(number))
    state = after(TRUST, *out, ADD)
    rules = make_scrub(copies=Copies(state)).rules(SyncKind.RECOVER)
    assert rules.worth_saving(state.member(device(3))) == ((0, state.size_sectors),) * number
    assert bool(rules.permit_copy((0, 8))) != bool(number)


@pytest.mark.parametrize("replaced", [(), (CHECK, *INTERRUPT)])
def test_space_that_is_added_during_a_repair_is_not_disputed(replaced):
    small = changes.SetSize(ARRAY, 4096), changes.CompleteResize(ARRAY)
    state = after(*small, TRUST, *INTERRUPT, *replaced, changes.SetSize(ARRAY, 8192))
    assert Copies(state).unrepaired == ((0, 4096),)


def at(position_sectors):
    return lambda state: changes.Checkpoint(ARRAY, state.sync.serial, position_sectors)


def crash(state):
    return changes.EndIncarnation(ARRAY, state.running[-1], lost_bits=True)


def resynced(state):
    dead = tuple(slot.incarnation for slot in state.slots if slot.dirty)
    return changes.EndSync(ARRAY, state.sync.serial, dead)


RESYNC = changes.BeginSync(ARRAY, SyncKind.BITMAP), resynced
CRASH_REPAIR = changes.BeginSync(ARRAY, SyncKind.REPAIR, background=True)
FULL_LIST = end(FIRST_OUTVOTED, Mismatch(1024, 4096))


@pytest.mark.parametrize(
    ("steps", "source"),
    [
        ((checkpoint,), 1),
        ((checkpoint, at(3072), crash), 1),
        ((checkpoint, crash, *RESYNC, CRASH_REPAIR, checkpoint, at(4096)), 1),
        ((checkpoint, at(4096)), 0),
        ((checkpoint, end()), 0),
    ],
)
def test_a_member_stays_outvoted_until_the_rest_of_a_full_list_is_repaired(steps, source):
    state = after(CHECK, FULL_LIST, REPAIR, *steps, count=3)
    assert sync_sources(state) == {device(source)}
    assert bool(state.mismatches) == bool(source)


@pytest.mark.parametrize("steps", [(TRUST, checkpoint, IDLE), (CHECK, checkpoint)])
def test_no_other_sync_drops_the_last_vote_before_the_rest_of_a_full_list(steps):
    assert sync_sources(after(CHECK, FULL_LIST, *steps, count=3)) == {device(1)}


@pytest.mark.parametrize("steps", [(), (CHECK, checkpoint), (REPAIR, at(1024))])
@pytest.mark.parametrize("one_by_one", [False, True])
def test_a_vote_counts_behind_more_ties_than_the_list_holds(steps, one_by_one):
    found = [Mismatch(n, n + 1, ((0,), (1,), (2,))) for n in range(0, 4000, 40)]
    found[80] = Mismatch(3200, 3201, FIRST_OUTVOTED.groups)
    listed = ()
    for new in [[one] for one in found] if one_by_one else [found]:
        listed = mismatches.merged([*listed, *new])
    assert found[80] in listed and mismatches.merged(listed) == listed
    assert sync_sources(after(CHECK, end(*listed), *steps, count=3)) == {device(1)}


def test_a_repair_of_two_members_keeps_the_vote_of_a_lost_third_when_it_continues():
    lost = changes.FailMember(ARRAY, device(2), "", rewritten=True)
    state = after(CHECK, FULL_LIST, lost, REPAIR, checkpoint, *INTERRUPT, RESUME, count=3)
    rules = make_scrub(mismatches.repair_policy(state), copies=Copies(state)).rules(SyncKind.REPAIR)
    assert (
        rules.choose(3000, list(zip(state.in_sync, (b"damage", b"data"), strict=True))) == b"data"
    )


@pytest.mark.parametrize(("found", "count", "start"), [(TIE, 2, 2048), (FIRST_OUTVOTED, 3, 0)])
def test_the_repair_after_a_crash_unlists_only_damage_that_it_has_passed(found, count, start):
    begun = crash, *RESYNC, CRASH_REPAIR, checkpoint, CHECK, end(found), CRASH_REPAIR
    assert after(*begun, count=count).sync.position_sectors == start
    assert after(*begun, at(3072), end(), count=count).mismatches == (found,) * bool(start)


def test_the_repair_after_a_crash_unlists_a_tie_that_it_has_passed():
    steps = CHECK, end(TIE), crash, *RESYNC, CRASH_REPAIR, checkpoint, end()
    assert after(*steps).mismatches == ()


@pytest.mark.parametrize(
    "steps",
    [(CHECK, end(TIE)), (FAIL_SECOND, RE_ADD_SECOND, RECOVER, end())],
    ids=["check", "left"],
)
def test_a_member_that_stays_trusted_is_not_split_off(steps):
    split = changes.SplitMember(ARRAY, device(1), str(uuid4()), "backup", 1)
    refused = apply_change(after(TRUST, *INTERRUPT, *steps), split, others=(), force=True)
    assert f"--trust={device(1)}" in str(refused)


@pytest.mark.parametrize("number", [0, 2])
def test_an_outvoted_member_is_not_split_off(number):
    state = after(CHECK, end(FIRST_OUTVOTED), count=3)
    assert bool(split_refusal(Copies(state), state.member(device(number)), "d")) == (number == 0)


def test_a_split_chooses_an_undamaged_member():
    state = after(CHECK, end(FIRST_OUTVOTED), count=3)
    members = tuple(replace(one, role=2 - one.role) for one in state.members)
    assert member_to_split(Copies(replace(state, members=members))).device == device(1)


def test_an_array_with_an_outvoted_member_is_repaired_before_its_release():
    assert release_refusal(Copies(after(count=3))) is None
    refusal = release_refusal(Copies(after(CHECK, end(FIRST_OUTVOTED), count=3)))
    assert refusal.code == "needs_acceptance"
    assert [cure.commands[0][1] for cure in refusal.cures] == ["--action=repair"]
