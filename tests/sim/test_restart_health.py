"""Invariant 12 while a restarted daemon catches up: only an array whose writes wait is blocked."""

import pytest

from mdcluster.control.arrays import Health
from mdcluster.core.model.changes import FailMember
from mdcluster.core.model.waits import WaitCause
from mdcluster.core.node import Node
from mdcluster.status import views
from mdcluster.status.health import WAIT_DEGRADES_AFTER_MS, HealthAssessment
from tests.sim import scenes
from tests.sim.cores import node_core
from tests.sim.swarm import run_seed
from tests.sim.world import Quirks


def rate(host, age_ms):
    view = host.core.view()
    waits = [wait._replace(since_ms=age_ms) for wait in views.named_waits(view)]
    assert [wait.cause for wait in waits] == [WaitCause.CATCHING_UP]
    return HealthAssessment(view, waits, {}).rate_array(*views.array_states(view)).health


def ratings_after_restart(*, is_suspended=False, fails_member=False):
    """Restart a follower, and rate its array when it has a lease, but has applied no commit."""
    found = []

    def script(run):
        world = run.world
        host = world.hosts[scenes._others(run, scenes._writer(run))[0]]
        host.crash()
        if is_suspended:
            host.md.set_all_suspended(True)
        with pytest.MonkeyPatch.context() as patch:
            deliver = Node.on_apply

            def on_apply(node, sender, msg):
                if node is not host.core or found:
                    deliver(node, sender, msg)

            patch.setattr(Node, "on_apply", on_apply)
            host.boot()  # The new core keeps this handler.
        assert world.run_until(world.now_us + 2_000_000, lambda: not host.md.all_suspended)
        if fails_member:
            state = world.workload.array()
            world.workload.submit_command(FailMember(state.uuid, state.in_sync[0].device, "asked"))
        world.run_until(world.now_us + 200_000)
        found.extend((rate(host, 0), rate(host, WAIT_DEGRADES_AFTER_MS)))

    quirks = Quirks(arrays_outlive_daemon=True)
    config = scenes.config_factory(script, quirks=quirks, assume_clean=True)()
    assert run_seed(1, node_core, config)[1] == ""
    return found


def test_a_steady_array_is_only_degraded_by_a_long_wait():
    assert ratings_after_restart() == [Health.HEALTHY, Health.DEGRADED]


def test_a_suspended_array_is_blocked():
    assert ratings_after_restart(is_suspended=True) == [Health.BLOCKED, Health.BLOCKED]


def test_an_array_that_is_losing_a_member_is_blocked():
    assert ratings_after_restart(fails_member=True) == [Health.BLOCKED, Health.BLOCKED]
