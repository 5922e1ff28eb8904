"""Planted bugs that shorten the wait for a watchdog without a proof."""

import pytest

from mdcluster.core import watchdog_wait
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.quorum.election import Election
from mdcluster.core.rules.cluster import hazards
from mdcluster.core.upgrade import Upgrade
from mdcluster.fence import passive
from tests.scenarios.planted.check import assert_caught


def _ignores_the_levels_rise(self, incarnation, restart_ms):
    return watchdog_wait.spared_ms(self._env.timing, self._stable_state.cluster.level)


def nothing(*_):
    return None


def _only_adds_hazards(cluster, current, next_record=hazards.next_record):
    return next_record(cluster, {node: found for node, found in current.items() if found})


BUGS = {
    "paused_watchdog_counts": (passive, "watchdog_defect", nothing, "watchdog-paused-machine"),
    "hazards_are_not_recorded": (hazards, "next_record", nothing, "watchdog-paused-machine"),
    "a_new_hazard_is_not_reported": (Upgrade, "send_profile", nothing, "watchdog-hazard-cured"),
    "cured_hazard_stays": (hazards, "next_record", _only_adds_hazards, "watchdog-hazard-cured"),
    "old_daemons_request_counts": (
        FailureDetector,
        "_spared_ms",
        _ignores_the_levels_rise,
        "watchdog-level-7",
    ),
    "prepare_is_ignored": (
        FailureDetector,
        "note_prepared",
        nothing,
        "watchdog-prepared-late",
    ),
    "resignation_counts_as_expiry": (
        Election,
        "note_no_witness_lease",
        nothing,
        "watchdog-after-resignation",
    ),
}


@pytest.mark.parametrize("name", BUGS)
def test_a_scenario_catches_it(monkeypatch, name):
    assert_caught(monkeypatch, BUGS[name])
