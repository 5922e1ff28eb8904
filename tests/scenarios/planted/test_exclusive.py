"""Planted bugs in the rules for exclusive arrays, each caught by a scenario."""

import pytest

from tests.scenarios.runner import Runner, scenario_path
from tests.scenarios.script import ScenarioError

BUGS = {
    "exclusive": ("commit.evaluation.activation_wait", lambda *_: ""),
    "exclusive-migration": ("sync.runner.SyncRunner.quiesce", lambda *_, **__: False),
    "exclusive-unowned": (
        "sync.unowned_schedule.InactiveArraySyncs.stop_for_command",
        lambda *_: None,
    ),
    "exclusive-syncs": (
        "reconciler.writers_for_urgent_sync",
        lambda states, writer, others, **_: others,
    ),
}


@pytest.mark.parametrize("scenario", BUGS)
def test_planted_bug_is_caught(scenario, monkeypatch):
    rule, bug = BUGS[scenario]
    monkeypatch.setattr(f"mdcluster.core.writer.{rule}", bug)
    with pytest.raises(ScenarioError):
        Runner(scenario_path(scenario)).run()
