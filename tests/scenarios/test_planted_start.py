"""The simulator never forces a start or lists members, so a scenario has to catch these bugs."""

from pathlib import Path

import pytest

from tests.scenarios.runner import Runner
from tests.scenarios.script import ScenarioError


@pytest.mark.parametrize(("rule", "nothing"), [("_unlisted", {}), ("Preparing._left_out", ())])
def test_planted_bug_is_caught(rule, nothing, monkeypatch):
    monkeypatch.setattr(f"mdcluster.core.leader.preparing.{rule}", lambda *_: nothing)
    with pytest.raises(ScenarioError, match="does not hold"):
        Runner(Path(__file__).with_name("start-unlisted.txt")).run()
