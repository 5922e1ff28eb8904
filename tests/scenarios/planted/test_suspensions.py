"""A planted bug in the ending of suspended ranges."""

import pytest

from mdcluster.core.writer.sync.runner import SyncRunner
from mdcluster.core.writer.sync.suspend_coordinator import SuspendCoordinator
from tests.scenarios.planted.check import assert_caught
from tests.scenarios.runner import Runner, scenario_path
from tests.scenarios.script import ScenarioError


def test_a_writer_that_awaits_itself_after_its_stop_is_caught(monkeypatch):
    gone = SuspendCoordinator.remove_node
    monkeypatch.setattr(
        SuspendCoordinator,
        "remove_node",
        lambda a, incarnation: incarnation != a._env.me and gone(a, incarnation),
    )
    with pytest.raises(ScenarioError, match="expect not holds r0 c"):
        Runner(scenario_path("serial-holds-writer-stops")).run()


def test_a_writer_that_does_not_await_its_own_range_is_caught(monkeypatch):
    bug = SyncRunner, "awaits_own_range", lambda *_: False, "serial-holds-transfer"
    assert_caught(monkeypatch, bug)
