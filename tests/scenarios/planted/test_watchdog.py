"""Planted bugs that shorten the wait for a watchdog without a proof."""

import pytest

from mdcluster.core import watchdog_wait
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.quorum.election import Election
from tests.scenarios.planted.check import assert_caught


def _ignores_the_levels_rise(self, incarnation, restart_ms):
    return watchdog_wait.spared_ms(self._env.timing, self._stable_state.cluster.level)


def nothing(*_):
    return None


BUGS = {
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
