"""Planted bugs for the rules of held feature levels, and the draw of a seed's hold."""

import pytest

from mdcluster.core.writer.upgrade_reconciler import UpgradeReconciler
from tests.sim import held_levels
from tests.sim.catching import assert_caught
from tests.sim.held_levels import Hold
from tests.sim.planted import PlantedBug
from tests.sim.run import hold_of, run_one
from tests.sim.swarm import RunConfig


def holding(hold):
    return lambda: RunConfig(hold=hold, fault_phase_us=5_000_000, settle_limit_us=10_000_000)


_next_step = UpgradeReconciler.next_step


def ignores_missing_nodes(self):
    self._upgrade.nodes_below_level = lambda _: []
    return _next_step(self)


BUGS = {
    "missing_node_is_ignored": PlantedBug(
        ((UpgradeReconciler, "next_step", ignores_missing_nodes),),
        holding(Hold(6, upgrade_after_us=1, pause_us=900_000, forgets_a_host=True)),
        "a spectator is missing",
    ),
    "level_never_rises": PlantedBug(
        ((UpgradeReconciler, "next_step", lambda _: None),),
        holding(Hold(4, upgrade_after_us=1, pause_us=900_000)),
        "nothing holds the feature level",
    ),
}


@pytest.mark.parametrize("name", sorted(BUGS))
def test_planted_bug_is_caught(name):
    assert_caught(name, BUGS[name])


def test_the_seeds_of_ci_hold_every_level_and_upgrade_from_it():
    holds = [*filter(None, map(hold_of, range(1, 201)))]
    assert {hold.level for hold in holds} == set(held_levels.LEVELS)
    assert {hold.level for hold in holds if hold.upgrade_after_us} == set(held_levels.LEVELS)


@pytest.mark.parametrize(
    "seed",
    [
        200815889,  # at level 4, the writer is lost in the middle of a forced start
        201004699,  # at level 8, a writer that has lost its storage wins a tie
    ],
)
def test_seed_settles(seed):
    assert hold_of(seed) is not None
    assert run_one(seed).violation == ""
