"""Planted bugs in the rules for slow fence agents and reservations, which the simulator lacks."""

import pytest

from mdcluster.core.liveness.connections import Connections
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.liveness.io_lease import IoLease
from mdcluster.core.local import departures
from mdcluster.core.local.replica import Replica
from mdcluster.core.rules.copies import verdicts
from mdcluster.core.writer import reservations
from mdcluster.core.writer.commit.apply_progress import ApplyProgress
from mdcluster.core.writer.term import WriterTerm
from tests.scenarios.runner import Runner, scenario_path
from tests.scenarios.script import ScenarioError


@pytest.mark.parametrize(
    ("owner", "method", "scenario", "line"),
    [
        (Connections, "has_fence_action", "returns-while-agent-runs", "expect holding c"),
        (Connections, "has_fence_action", "preempted", "expect member r0 d1 in_sync"),
        (FailureDetector, "is_fenced_or_preempted", "site-no-abort", "expect holding c"),
        (IoLease, "on_preempted", "preempted", "expect holding a"),
        (WriterTerm, "is_failure_from_fenced_node", "preempted-next-writer", "expect member"),
        (Replica, "failed_but_maybe_in_use", "preempt-failed-member", "must-preempt"),
        (reservations, "sync_sources", "preempt-source-last", "must-preempt"),
    ],
)
def test_is_caught(monkeypatch, owner, method, scenario, line):
    monkeypatch.setattr(owner, method, lambda *_: set())
    with pytest.raises(ScenarioError, match=line):
        Runner(scenario_path(scenario)).run()


def test_a_leave_record_that_counts_only_before_the_commit_is_caught(monkeypatch):
    monkeypatch.setattr(ApplyProgress, "unanswered_departures", lambda *_: {})
    with pytest.raises(ScenarioError, match="expect not saw a: Fence"):
        Runner(scenario_path("leave-record-after-commit")).run()


def test_a_daemon_that_does_not_wait_for_a_slow_writer_is_caught(monkeypatch):
    monkeypatch.setattr(departures, "SHUTDOWN_OVERTIME_MS", 0)
    with pytest.raises(ScenarioError, match="expect not saw c: ShutdownComplete"):
        Runner(scenario_path("shutdown-in-slow-join")).run()


def test_a_restart_that_waits_for_a_slow_writer_is_caught(monkeypatch):
    real = departures.Departures.on_shutdown_timer
    monkeypatch.setattr(
        departures.Departures, "on_shutdown_timer", lambda self, **_: real(self, is_restart=False)
    )
    with pytest.raises(ScenarioError, match="expect saw c: ShutdownComplete"):
        Runner(scenario_path("restart-in-slow-departure")).run()


def test_a_leave_record_that_is_dropped_too_early_is_caught(monkeypatch):
    monkeypatch.setattr(departures.Departures, "_is_proposing_departure", lambda *_: False)
    with pytest.raises(ScenarioError, match="expect not saw a: Fence"):
        Runner(scenario_path("leave-record-answer-lost")).run()


def test_a_rejected_write_that_is_taken_for_an_outage_is_caught(monkeypatch):
    monkeypatch.setattr(verdicts, "Unusable", verdicts.Unreachable)
    with pytest.raises(ScenarioError, match="expect not saw StartSync"):
        Runner(scenario_path("refusing-source")).run()
