"""Planted bugs in the handling of member failures, joins, dry runs and shutdowns."""

import pytest

from mdcluster.core.local.departures import Departures
from mdcluster.core.local.proposer import Proposer
from mdcluster.core.local.replica import Replica
from mdcluster.core.model.reasons import conflict
from mdcluster.core.writer.commit.dry_run import DryRunner
from mdcluster.core.writer.commit.evaluation import ProposalEvaluator
from mdcluster.core.writer.commit.round_planner import RoundPlanner
from mdcluster.core.writer.commit.unblocking import Unblocking
from mdcluster.core.writer.sync.runner import SyncRunner
from tests.scenarios.runner import Runner, scenario_path
from tests.scenarios.script import ScenarioError


def test_reminders_only_for_the_oldest_commit_are_caught(monkeypatch):
    def oldest_only(self, pipeline):
        return self.applied.lagging_nodes(pipeline, pipeline.unapplied[0])

    monkeypatch.setattr(Unblocking, "_lagging_nodes", oldest_only)
    with pytest.raises(ScenarioError, match="does not hold"):
        Runner(scenario_path("hasten-ack-lost")).run()


def test_a_change_that_goes_ahead_during_a_copy_is_caught(monkeypatch):
    monkeypatch.setattr(SyncRunner, "is_quiesced", lambda *_: True)
    path = scenario_path("pause")
    assert Runner(path).run() != path.read_text()


def test_a_member_counted_as_unused_before_the_first_apply_is_caught(monkeypatch):
    in_use = Replica.in_use
    monkeypatch.setattr(
        Replica,
        "in_use",
        lambda self, array, one: array in self.states and in_use(self, array, one),
    )
    with pytest.raises(ScenarioError):
        Runner(scenario_path("re-add-after-restart")).run()


def test_a_second_failure_under_the_first_proposal_id_is_caught(monkeypatch):
    monkeypatch.setattr(Proposer, "renew", lambda *_: None)
    with pytest.raises(ScenarioError):
        Runner(scenario_path("fails-again-unanswered")).run()


def test_a_join_without_stopping_the_fenced_array_is_caught(monkeypatch):
    monkeypatch.setattr(Departures, "still_runs", lambda *_: False)
    path = scenario_path("join-after-fence")
    assert Runner(path).run() != path.read_text()


def test_a_member_judged_by_a_later_commit_is_caught(monkeypatch):
    lacks = RoundPlanner._unusable_members

    def by_the_latest(self, round_, reply, force):
        round_.on_members = self._stable_state.version_on_members(round_.array)
        return lacks(self, round_, reply, force)

    monkeypatch.setattr(RoundPlanner, "_unusable_members", by_the_latest)
    with pytest.raises(ScenarioError):
        Runner(scenario_path("dry-run-beside-commits")).run()


def test_a_refusal_to_forget_an_array_that_is_being_released_is_caught(monkeypatch):
    monkeypatch.setattr(ProposalEvaluator, "_why_delay_forget", lambda *_: "")
    with pytest.raises(ScenarioError):
        Runner(scenario_path("forget-lost")).run()


def test_a_dry_run_that_is_refused_for_a_wait_is_caught(monkeypatch):
    outlook = DryRunner._plan_change

    def impatient(self, pipeline, ask, *rest):
        early = self._commits.evaluator.why_await_apply(pipeline, ask.change)
        return conflict(early) if early else outlook(self, pipeline, ask, *rest)

    monkeypatch.setattr(DryRunner, "_plan_change", impatient)
    with pytest.raises(ScenarioError):
        Runner(scenario_path("dry-run-beside-commits")).run()


def test_a_stop_that_ignores_an_adoption_is_caught(monkeypatch):
    monkeypatch.setattr(Departures, "note_join_prepared", lambda *_: None)
    path = scenario_path("shutdown-during-adoption")
    assert Runner(path).run() != path.read_text()


def test_a_failure_that_is_forgotten_in_a_shutdown_is_caught(monkeypatch):
    on_stopping = Replica.on_stopping
    monkeypatch.setattr(Replica, "on_stopping", lambda self, array, **_: on_stopping(self, array))
    with pytest.raises(ScenarioError):
        Runner(scenario_path("shutdown-in-failure")).run()
