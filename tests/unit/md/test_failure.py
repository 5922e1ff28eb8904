"""Tests of `MemberFailure`, the state machine of a member's error gate."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mdcluster.md.kernel.failure import (
    PASSING_MS,
    Event,
    GatePolicy,
    MemberFailure,
    Phase,
    Position,
    Reachability,
)

RETRY_MS = 5000
SILENT = Reachability()


def answering(from_ms, to_ms):
    return Reachability(from_ms, to_ms)


def in_outage(*, queue=True):
    failure = MemberFailure(GatePolicy(RETRY_MS, queue))
    failure.on(Event.PATH_ERROR, 0)
    return failure


@given(st.lists(st.sampled_from(Event)), st.booleans())
def test_md_gets_errors_only_after_a_release_or_for_the_last_copy(events, paused):
    failure, committed = MemberFailure(GatePolicy(), paused=paused), False
    for count, event in enumerate(events, 1):
        failure.on(event, count)
        committed |= event is Event.COMMITTED_FAULTY
        if committed:
            assert failure.position in (Position.CLOSED, Position.ERROR), "it is used again"
        if failure.position in (Position.ERROR, Position.PASS):
            causes = {Event.DROPPED_EVERYWHERE} if committed else {Event.GIVE_UP, Event.PASS_ERRORS}
            assert causes & set(events[:count])
        if paused:
            assert failure.position in (Position.CLOSED, Position.ERROR), "no lease, no I/O"


@pytest.mark.parametrize(
    ("now_ms", "mirrors", "due"),
    [
        (4999, [[answering(0, 4999)]], False),
        (5000, [[answering(0, 5000)]], True),
        (60_000, [[SILENT]], False),
        # Both members were unreachable, and the mirror has only just returned.
        (62_000, [[answering(60_000, 62_000)]], False),
        (65_000, [[answering(60_000, 65_000)]], True),
        (9000, [[SILENT, answering(0, 9000)]], True),
        (9000, [[answering(0, 9000)], [SILENT]], False),  # A three-disk raid10 needs both mirrors.
        (10**9, [[]], False),
    ],
)
def test_a_failure_is_proposed_once_the_mirrors_have_answered_long_enough(now_ms, mirrors, due):
    assert in_outage().is_due(now_ms, SILENT, mirrors) is due


def test_a_member_that_has_just_returned_gets_a_retry_first():
    failure, own, mirrors = in_outage(), answering(4990, 4990), [[answering(0, 5000)]]
    assert not failure.is_due(5000, own, mirrors)
    failure.on(failure.after_probe(5000, own, is_last=False), 5000)
    failure.on(Event.PATH_ERROR, 5010)
    assert failure.is_due(5010, own, mirrors), "a failed retry does not restart the time"


def test_a_successful_retry_restarts_the_time():
    failure = in_outage()
    for event in (Event.PROBE_ANSWERED, Event.RETRY_SUCCEEDED, Event.PATH_ERROR):
        failure.on(event, 4000)
    assert not failure.is_due(6000, SILENT, [[answering(0, 6000)]])


def test_a_probe_that_hung_shows_an_outage_although_it_worked():
    seen = Reachability()
    seen.record(0, 1, answered=True, retry_ms=RETRY_MS)
    seen.record(300, 60_000, answered=True, retry_ms=RETRY_MS)
    assert not seen.lasted(RETRY_MS)


@pytest.mark.parametrize(
    ("queue", "gone", "event"),
    [(True, False, None), (False, False, Event.GIVE_UP), (True, True, Event.GIVE_UP)],
)
def test_an_unreachable_last_copy_is_waited_for_unless_that_is_unwanted_or_futile(
    queue, gone, event
):
    failure, own = in_outage(queue=queue), Reachability(None, 4000)
    assert not failure.is_due(6000, own, [[]])
    assert failure.after_probe(4000, own, is_last=True, gone=gone) is None
    assert failure.after_probe(6000, own, is_last=False, gone=gone) is None
    assert failure.after_probe(6000, own, is_last=True, gone=gone) is event


def test_a_last_copy_that_answers_passes_errors_for_a_while_and_only_without_a_mirror():
    failure, own = in_outage(), answering(0, 6000)
    assert failure.after_probe(6000, own, is_last=True) is Event.PROBE_ANSWERED
    failure.on(Event.PROBE_ANSWERED, 100)
    failure.on(Event.PATH_ERROR, 200)
    assert failure.after_probe(6000, own, is_last=False) is Event.PROBE_ANSWERED
    for event in (failure.after_probe(6000, own, is_last=True), Event.ERRORS_PASSED):
        assert failure.on(event, 6000)
    failure.on(Event.PATH_ERROR, 6001)
    assert failure.after_probe(6002, Reachability(None, 6002), is_last=True) is None
    own = answering(6002, 6002)
    assert failure.after_probe(6002, own, is_last=True) is Event.PASS_ERRORS
    assert failure.after_probe(6002 + PASSING_MS, own, is_last=True) is Event.PROBE_ANSWERED


def test_an_inherited_closed_gate_opens_for_nothing_but_a_commit():
    for event in set(Event) - {Event.COMMITTED_IN_USE, Event.COMMITTED_FAULTY}:
        assert not MemberFailure(GatePolicy(), Phase.INHERITED).on(event, 0)
