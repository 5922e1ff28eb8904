"""Planted bugs in the rules for forks. The simulator never forks an array, so cannot find them."""

from dataclasses import replace

import pytest

from mdcluster.core.rules.forks import keep_other_half
from tests.scenarios.runner import Runner, scenario_path
from tests.scenarios.script import ScenarioError


def ignores_users(state, change, others):
    return keep_other_half(replace(state, active=False, running=()), change, others)


BUGS = {
    "both_continue_in_one_term": ("ties.waiver.DeadPeerWaiver._may_win_term", lambda *_: True),
    "half_is_switched_while_in_use": ("rules.arrays.keep_other_half", ignores_users),
}


@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_is_caught(name, monkeypatch):
    rule, bug = BUGS[name]
    monkeypatch.setattr(f"mdcluster.core.{rule}", bug)
    with pytest.raises(ScenarioError, match="does not hold"):
        Runner(scenario_path("fork")).run()
