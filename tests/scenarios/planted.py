"""The check that a scenario notices a planted bug."""

from pathlib import Path

from tests.scenarios.runner import Runner
from tests.scenarios.script import ScenarioError


def assert_caught(monkeypatch, bug):
    """bug: the arguments of `monkeypatch.setattr`, then the name of the scenario."""
    *patch, scenario = bug
    monkeypatch.setattr(*patch)
    path = Path(__file__).with_name(f"{scenario}.txt")
    try:
        shown = Runner(path).run()
    except ScenarioError:
        shown = ""
    assert shown != path.read_text()
