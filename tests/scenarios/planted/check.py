"""The check that a scenario notices a planted bug."""

from tests.scenarios.runner import Runner, scenario_path
from tests.scenarios.script import ScenarioError


def assert_caught(monkeypatch, bug):
    """Plant a bug and expect a failure. `bug` has the `setattr` arguments, then a scenario name."""
    *patch, scenario = bug
    monkeypatch.setattr(*patch)
    path = scenario_path(scenario)
    try:
        shown = Runner(path).run()
    except ScenarioError:
        shown = ""
    assert shown != path.read_text()
