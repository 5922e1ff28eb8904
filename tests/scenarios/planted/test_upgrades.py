"""Planted bugs in the rules for a cluster that is stored below the floor."""

from dataclasses import replace

import pytest

from mdcluster.core import upgrade
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.feature_table import Feature
from mdcluster.core.model.features import FLOOR_FEATURE_LEVEL
from mdcluster.core.model.ids import CLUSTER_KEY
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.upgrade import Upgrade
from tests.scenarios.planted.check import assert_caught

_load = StableState.__init__


def _raises_its_level_alone(self, *args, **options):
    _load(self, *args, **options)
    if self.cluster.is_below_floor:
        state = replace(self.cluster, level=FLOOR_FEATURE_LEVEL)
        self.entries[CLUSTER_KEY] = replace(self.entries[CLUSTER_KEY], state=state)


def _asks_the_usable_level(self, feature):
    return feature.exists_at(self.usable_level)


def _offers_its_setting(config, cluster):
    return max(config.feature_level_max, cluster.level)


_stored_level = property(lambda self: self.level)

BUGS = {
    "level_is_raised_locally": (StableState, "__init__", _raises_its_level_alone, "below-floor"),
    "missing_voter_is_ignored": (Upgrade, "voters_and_array_users", lambda _: {}, "below-floor"),
    "features_wait_for_the_level": (ClusterState, "usable_level", _stored_level, "below-floor"),
    "setting_holds_below_the_floor": (upgrade, "offered_level", _offers_its_setting, "below-floor"),
    "old_host_is_fenced_early": (Feature.TIMED_WATCHDOG_FEEDS, "level", 7, "watchdog-level-7"),
    "old_writer_gets_a_bid": (ClusterState, "supports", _asks_the_usable_level, "tie-level-7"),
    "old_writer_gets_a_newer_bid": (
        ClusterState,
        "supports",
        _asks_the_usable_level,
        "tie-storage-level-8",
    ),
}


@pytest.mark.parametrize("name", BUGS)
def test_a_scenario_catches_it(monkeypatch, name):
    assert_caught(monkeypatch, BUGS[name])
