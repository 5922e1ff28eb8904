"""The check that a scenario notices a planted bug."""

from contextlib import suppress

from tests.scenarios.runner import Runner, scenario_path
from tests.scenarios.script import ScenarioError


def assert_caught(monkeypatch, bug):
    """Plant a bug and expect a failure. `bug` has the `setattr` arguments, then a scenario name."""
    *patch, scenario = bug
    monkeypatch.setattr(*patch)
    with suppress(ScenarioError):
        is_missed = Runner(scenario_path(scenario)).prints_expected()
        assert not is_missed, f"{scenario} does not notice the bug"
