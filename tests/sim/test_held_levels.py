"""Planted bugs for the rules of held feature levels, and the draw of a seed's hold."""

import pytest

from mdcluster.core.model.feature_table import Feature
from mdcluster.core.upgrade import Upgrade
from mdcluster.core.writer.upgrade_reconciler import UpgradeReconciler
from tests.sim import held_levels
from tests.sim.catching import assert_caught
from tests.sim.held_levels import Hold
from tests.sim.planted import PlantedBug
from tests.sim.run import hold_of, run_one
from tests.sim.swarm import RunConfig


def holding(hold):
    return lambda: RunConfig(hold=hold, fault_phase_us=5_000_000, settle_limit_us=10_000_000)


_nodes_below_level = Upgrade.nodes_below_level

BUGS = {
    "one_holder_is_outvoted": PlantedBug(
        ((Upgrade, "nodes_below_level", lambda *args: _nodes_below_level(*args)[1:]),),
        holding(Hold(6, upgrade_after_us=1, pause_us=900_000, forgets_a_host=True)),
        "holds it",
    ),
    "feature_is_used_too_early": PlantedBug(
        ((Feature.FORMER_WRITERS, "level", 5),), holding(Hold(5)), "but an entry needs 6"
    ),
    "level_never_rises": PlantedBug(
        ((UpgradeReconciler, "next_step", lambda _: None),),
        holding(Hold(4, upgrade_after_us=1, pause_us=900_000)),
        "no host holds the feature level",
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
        2068,  # a host that still holds the level joins after the level has risen
        200815889,  # at level 4, the writer is lost in the middle of a forced start
        201004699,  # at level 8, a writer that has lost its storage wins a tie
    ],
)
def test_seed_settles(seed):
    assert hold_of(seed) is not None
    assert run_one(seed).violation == ""
