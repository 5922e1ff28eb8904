"""Planted bugs in rules for two sites that the simulator's worlds do not reach."""

import pytest

from mdcluster.core.env import Env
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.writer.commit.round_planner import RoundPlanner
from mdcluster.core.writer.deferred_fences import DeferredFences
from mdcluster.core.writer.sync.job import SyncJob
from tests.scenarios.runner import Runner, scenario_path
from tests.scenarios.script import ScenarioError

_new_pass = SyncJob.__init__


def _without_the_own_slot(self, env, limits, state, *args, **options):
    _new_pass(self, env, limits, state, *args, **options)
    own = {slot.index for slot in state.slots if slot.incarnation == env.me}
    self._bitmap.slots_to_merge = tuple(set(self._bitmap.slots_to_merge) - own)


@pytest.mark.parametrize(
    ("owner", "name", "bug", "scenario", "line"),
    [
        (StableState, "has_deferred_fence", lambda *_: False, "site-unfenced-lease", "holding c"),
        (
            DeferredFences,
            "_outage_is_long_enough",
            lambda *_: True,
            "site-power",
            "expect member r0 d1",
        ),
        (
            RoundPlanner,
            "_why_await_members",
            lambda *_: "",
            "exclusive-degraded",
            "expect not runs",
        ),
        (Env, "site_of", lambda *_: "", "site-one-wait", "expect member r0 d1"),
        (SyncJob, "__init__", _without_the_own_slot, "dies-while-member-away", "MergeBits"),
    ],
)
def test_is_caught(monkeypatch, owner, name, bug, scenario, line):
    monkeypatch.setattr(owner, name, bug)
    with pytest.raises(ScenarioError, match=line):
        Runner(scenario_path(scenario)).run()
