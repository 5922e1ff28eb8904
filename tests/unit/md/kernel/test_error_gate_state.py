"""Tests of `GateState`, the state machine of a member's error gate."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mdcluster.md.kernel.error_gates.state import (
    PASS_ERRORS_WINDOW_MS,
    GateEvent,
    GatePhase,
    GatePolicy,
    GatePosition,
    GateState,
    Reachability,
)

RETRY_MS = 5000
UNREACHABLE = Reachability()


def reachable(from_ms, to_ms):
    return Reachability(from_ms, to_ms)


def in_outage(*, queue=True):
    failure = GateState(GatePolicy(RETRY_MS, queue))
    failure.apply(GateEvent.PATH_ERROR, 0)
    return failure


@given(st.lists(st.sampled_from(GateEvent)), st.booleans())
def test_md_gets_errors_only_after_all_nodes_dropped_the_member_or_for_the_last_copy(
    events, paused
):
    failure, committed = GateState(GatePolicy(), paused=paused), False
    for count, event in enumerate(events, 1):
        failure.apply(event, count)
        committed |= event is GateEvent.COMMITTED_FAULTY
        if committed:
            assert failure.position in (GatePosition.CLOSED, GatePosition.FAIL_IO), (
                "it is used again"
            )
        if failure.position in (GatePosition.FAIL_IO, GatePosition.PASS_ERRORS):
            causes = (
                {GateEvent.FAULTY_ON_ALL_NODES}
                if committed
                else {GateEvent.LAST_COPY_UNREACHABLE, GateEvent.LAST_COPY_REJECTS_IO}
            )
            assert causes & set(events[:count])
        if paused:
            assert failure.position in (GatePosition.CLOSED, GatePosition.FAIL_IO), (
                "no lease, no I/O"
            )


def test_a_rejected_write_closes_the_gate_until_the_cluster_has_decided():
    gate = GateState(GatePolicy(RETRY_MS))
    gate.apply(GateEvent.WRITE_REJECTED, 0)
    for event in GateEvent.PROBE_ANSWERED, GateEvent.COMMITTED_IN_USE, GateEvent.PATH_ERROR:
        gate.apply(event, 1)
        assert gate.position is GatePosition.CLOSED and gate.failure_reported
    gate.apply(GateEvent.MEMBER_STAYS, 2)
    assert gate.event_after_probe(3, reachable(3, 3), is_last=True) is GateEvent.PROBE_ANSWERED
    assert not gate.failure_reported


def test_a_node_that_leaves_keeps_a_rejecting_members_gate_open():
    gate = GateState(GatePolicy(), is_leaving_array=True)
    assert not gate.apply(GateEvent.WRITE_REJECTED, 0)


@pytest.mark.parametrize(
    ("now_ms", "mirrors", "due"),
    [
        (4999, [[reachable(0, 4999)]], False),
        (5000, [[reachable(0, 5000)]], True),
        (60_000, [[UNREACHABLE]], False),
        # Both members were unreachable, and the mirror has only just returned.
        (62_000, [[reachable(60_000, 62_000)]], False),
        (65_000, [[reachable(60_000, 65_000)]], True),
        (9000, [[UNREACHABLE, reachable(0, 9000)]], True),
        (
            9000,
            [[reachable(0, 9000)], [UNREACHABLE]],
            False,
        ),  # A three-disk raid10 needs both mirrors.
        (10**9, [[]], False),
    ],
)
def test_a_failure_is_proposed_once_the_mirrors_have_answered_long_enough(now_ms, mirrors, due):
    assert in_outage().should_propose_failure(now_ms, UNREACHABLE, mirrors) is due


def test_a_member_that_has_just_returned_gets_a_retry_first():
    failure, own, mirrors = in_outage(), reachable(4990, 4990), [[reachable(0, 5000)]]
    assert not failure.should_propose_failure(5000, own, mirrors)
    failure.apply(failure.event_after_probe(5000, own, is_last=False), 5000)
    failure.apply(GateEvent.PATH_ERROR, 5010)
    assert failure.should_propose_failure(5010, own, mirrors), (
        "a failed retry does not restart the time"
    )


def test_a_successful_retry_restarts_the_time():
    failure = in_outage()
    for event in (GateEvent.PROBE_ANSWERED, GateEvent.RETRY_SUCCEEDED, GateEvent.PATH_ERROR):
        failure.apply(event, 4000)
    assert not failure.should_propose_failure(6000, UNREACHABLE, [[reachable(0, 6000)]])


def test_a_probe_that_hung_shows_an_outage_although_it_worked():
    seen = Reachability()
    seen.record(0, 1, answered=True, retry_ms=RETRY_MS)
    seen.record(300, 60_000, answered=True, retry_ms=RETRY_MS)
    assert not seen.has_answered_for(RETRY_MS)


@pytest.mark.parametrize(
    ("queue", "gone", "event"),
    [
        (True, False, None),
        (False, False, GateEvent.LAST_COPY_UNREACHABLE),
        (True, True, GateEvent.LAST_COPY_UNREACHABLE),
    ],
)
def test_an_unreachable_last_copy_is_waited_for_unless_that_is_unwanted_or_futile(
    queue, gone, event
):
    failure, own = in_outage(queue=queue), Reachability(None, 4000)
    assert not failure.should_propose_failure(6000, own, [[]])
    assert failure.event_after_probe(4000, own, is_last=True, gone=gone) is None
    assert failure.event_after_probe(6000, own, is_last=False, gone=gone) is None
    assert failure.event_after_probe(6000, own, is_last=True, gone=gone) is event


def test_a_last_copy_that_answers_passes_errors_for_a_while_and_only_without_a_mirror():
    failure, own = in_outage(), reachable(0, 6000)
    assert failure.event_after_probe(6000, own, is_last=True) is GateEvent.PROBE_ANSWERED
    failure.apply(GateEvent.PROBE_ANSWERED, 100)
    failure.apply(GateEvent.PATH_ERROR, 200)
    assert failure.event_after_probe(6000, own, is_last=False) is GateEvent.PROBE_ANSWERED
    for event in (
        failure.event_after_probe(6000, own, is_last=True),
        GateEvent.ERRORS_PASSED_TO_MD,
    ):
        assert failure.apply(event, 6000)
    failure.apply(GateEvent.PATH_ERROR, 6001)
    assert failure.event_after_probe(6002, Reachability(None, 6002), is_last=True) is None
    own = reachable(6002, 6002)
    assert failure.event_after_probe(6002, own, is_last=True) is GateEvent.LAST_COPY_REJECTS_IO
    assert (
        failure.event_after_probe(6002 + PASS_ERRORS_WINDOW_MS, own, is_last=True)
        is GateEvent.PROBE_ANSWERED
    )


def test_an_inherited_closed_gate_opens_for_nothing_but_a_commit():
    for event in set(GateEvent) - {GateEvent.COMMITTED_IN_USE, GateEvent.COMMITTED_FAULTY}:
        assert not GateState(GatePolicy(), GatePhase.INHERITED).apply(event, 0)


@pytest.mark.parametrize(
    ("now_ms", "is_idle", "succeeded"),
    [(300, True, True), (1500, False, False), (2100, False, True)],
)
def test_a_retry_succeeds_only_once_the_held_requests_had_their_turn(now_ms, is_idle, succeeded):
    failure = in_outage()
    assert not failure.has_retry_succeeded(now_ms, is_idle=is_idle)
    failure.apply(GateEvent.PROBE_ANSWERED, 100)
    assert failure.has_retry_succeeded(now_ms, is_idle=is_idle) == succeeded
