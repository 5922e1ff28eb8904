"""Planted bugs that show that the check of a tie's winner can fire."""

from dataclasses import replace
from functools import partial

import pytest

from mdcluster.core.ties.storage_survey import StorageSurvey
from mdcluster.core.ties.tie_break import TieBreak
from tests.sim import ties
from tests.sim.catching import assert_caught
from tests.sim.failover import Failovers
from tests.sim.planted import PlantedBug


def _resigns_for_good(self, ev):
    self._election.ineligible_reason = "" if ev.has_carrier else "no carrier"


def _always_answers(self, ev, on_probed=StorageSurvey.on_probed):
    on_probed(self, replace(ev, problem=""))


def bug(method, replacement, fault, writer, part=TieBreak):
    config = partial(ties.config_with, partial(Failovers, ()), fault, writer)
    return PlantedBug(((part, method, replacement),), config, "does not win")


PLANTED_TIES = {
    "idle_writer_stays": bug("judge", lambda *_: None, "cut", "standby"),
    "carrier_is_ignored": bug("on_carrier_changed", lambda *_: None, "owner unplugged", "owner"),
    "lost_storage_is_ignored": bug(
        "on_probed", _always_answers, "owner loses its uplink", "standby", StorageSurvey
    ),
    "writer_without_storage_stays": bug(
        "judge", lambda *_: None, "owner loses its uplink", "owner"
    ),
    "no_election_without_carrier": bug(
        "on_carrier_changed", _resigns_for_good, "owner dies on a direct cable", "owner"
    ),
}


@pytest.mark.parametrize("name", PLANTED_TIES)
def test_is_caught(name):
    assert_caught(name, PLANTED_TIES[name])
