"""The check that a scenario notices a planted bug."""

from pathlib import Path

from tests.scenarios.runner import Runner
from tests.scenarios.script import ScenarioError


def assert_caught(monkeypatch, bug):
    """Plant a bug and expect a failure. `bug` has the `setattr` arguments, then a scenario name."""
    *patch, scenario = bug
    monkeypatch.setattr(*patch)
    path = Path(__file__).with_name(f"{scenario}.txt")
    try:
        shown = Runner(path).run()
    except ScenarioError:
        shown = ""
    assert shown != path.read_text()
