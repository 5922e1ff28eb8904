"""Planted bugs in the start of an array, each caught by a scenario."""

import pytest

from mdcluster.core.local.departures import Departures
from mdcluster.core.rules import arrays
from mdcluster.core.writer.commit.commits import Commits
from mdcluster.core.writer.commit.queues import Queues
from tests.scenarios.runner import Runner, scenario_path
from tests.scenarios.script import ScenarioError


@pytest.mark.parametrize(
    ("rule", "nothing"), [("_omitted_members", {}), ("RoundPlanner._failures_for_outdated", ())]
)
def test_planted_bug_is_caught(rule, nothing, monkeypatch):
    monkeypatch.setattr(f"mdcluster.core.writer.commit.round_planner.{rule}", lambda *_: nothing)
    with pytest.raises(ScenarioError, match="does not hold"):
        Runner(scenario_path("start-unlisted")).run()


def test_force_that_is_not_stored_is_caught(monkeypatch):
    monkeypatch.setattr(Queues, "_with_accepted_copies", lambda _, state, *__: state)
    with pytest.raises(ScenarioError, match="does not hold"):
        Runner(scenario_path("force-outlasts-writer")).run()


def test_stop_that_waits_for_no_writer_is_caught(monkeypatch):
    monkeypatch.setattr(
        Departures, "may_lack_commits", property(lambda _: False, lambda *_: None), False
    )
    with pytest.raises(ScenarioError, match="does not hold"):
        Runner(scenario_path("shutdown-before-catching-up")).run()


@pytest.mark.parametrize(
    "has_caught_up",
    [lambda *_: True, lambda commits, digest: digest == commits.expected_digest()],
    ids=["always", "during a round"],
)
def test_daemon_taken_for_caught_up_is_caught(has_caught_up, monkeypatch):
    monkeypatch.setattr(Commits, "has_caught_up", has_caught_up)
    with pytest.raises(ScenarioError, match="does not hold"):
        Runner(scenario_path("shutdown-after-preparing")).run()


def test_rejoin_that_waits_for_a_blocked_resync_is_caught(monkeypatch):
    monkeypatch.setattr(arrays, "_rejoin_awaits_resync", lambda state: bool(state.running))
    with pytest.raises(ScenarioError, match="does not hold"):
        Runner(scenario_path("rejoin-while-read-only")).run()
