"""Planted bugs that show that the checks of failovers can fire."""

from dataclasses import replace
from functools import partial

import pytest

from mdcluster.core.local import services
from mdcluster.core.model.failover import Duty
from mdcluster.core.rules.failover import lifecycle as rules
from mdcluster.core.rules.failover import migration as migrations
from mdcluster.core.rules.failover import remembered
from mdcluster.core.rules.failover import retries as policy
from mdcluster.core.writer.failover.failed_starts import FailedStarts
from mdcluster.core.writer.failover.reconciler import FailoverReconciler
from tests.sim import failover, migration, ties
from tests.sim.catching import assert_caught
from tests.sim.planted import PlantedBug
from tests.sim.swarm import RunConfig
from tests.support.guest_host import GuestHost


def crashes():
    return RunConfig(script=partial(failover.Failovers, ()), faults=("crash",), assume_clean=True)


def only(*actions):
    script = partial(failover.Failovers, actions)
    return lambda: RunConfig(script=script, faults=(), assume_clean=True)


def with_guests(*actions, strikes=()):
    script = partial(migration.Migrations, actions, strikes)
    return lambda: RunConfig(script=script, faults=(), assume_clean=True)


def _instead_of(duty, wrong):
    right = migrations.duty_of
    return lambda *args: wrong if right(*args) is duty else right(*args)


def _resume_anyway(_self, name, peer):
    peer.resume(name)
    return "the last reply was lost"


PLANTED_FAILOVER = {
    "two_holders_start_guests": PlantedBug(
        ((migrations, "duty_of", _instead_of(Duty.SHARE, Duty.ALONE)),), with_guests(), "(13)"
    ),
    "a_holder_is_dropped_within_its_lease": PlantedBug(
        ((FailoverReconciler, "_has_lease_ended", lambda *_: True),),
        with_guests(strikes=("kill_daemon",)),
        "(13)",
    ),
    "a_lost_reply_resumes_the_copy": PlantedBug(
        ((GuestHost, "after_lost_reply", _resume_anyway),), with_guests("lose_reply"), "on both"
    ),
    "a_stale_copy_is_kept": PlantedBug(
        ((GuestHost, "kill_arrivals", lambda *_: None),),
        with_guests("lose_reply", "move_cold", strikes=("cut_power",)),
        "a stale copy",
    ),
    "a_migration_starts_a_guest_that_is_off": PlantedBug(
        ((services, "guests_off", lambda _: ()),), with_guests("switch_guest"), "which is off"
    ),
    "failed_guest_start_outlasts_a_success": PlantedBug(
        ((remembered, "without_failed_guests", lambda group, *_: group),),
        with_guests("fail_guest_start"),
        "outlasts its success",
    ),
    "fault_moves_nothing": PlantedBug(
        ((policy, "moves_for_fault", lambda *_: False),),
        only("lose_carrier_for_good"),
        "by one owner",
    ),
    "failed_move_stays_down": PlantedBug(
        ((policy, "abandons_release", lambda *_: False),),
        only("hold_open_for_good"),
        "by one owner",
    ),
    "move_makes_it_writable": PlantedBug(
        ((policy, "with_readonly", lambda group, _: group),),
        only("make_readonly", "move"),
        "writable",
    ),
    "failed_start_outlasts_a_success": PlantedBug(
        ((FailedStarts, "after_success", lambda _self, group, _owner: group),),
        only("fail_units", "move"),
        "outlasts a success",
    ),
    "services_start_within_the_old_lease": PlantedBug(
        ((FailoverReconciler, "_has_lease_ended", lambda *_: True),), crashes, "is served twice"
    ),
    "service_lease_outlasts_the_fence": PlantedBug(
        ((rules, "service_lease_extra_ms", lambda *_: 10_000),),
        lambda: ties.config_with(
            partial(failover.Failovers, ()), "owner unplugged", "standby", "reservations"
        ),
        "is served twice",
    ),
    "undone_change_stays_recorded": PlantedBug(
        ((policy, "after_change", lambda group, *_: replace(group, former_services=None)),),
        only("change"),
        "what is recorded",
    ),
    "dead_owner_is_awaited": PlantedBug(
        ((FailoverReconciler, "_has_lease_ended", lambda *_: False),), crashes, "by one owner"
    ),
}


@pytest.mark.parametrize("name", PLANTED_FAILOVER)
def test_is_caught(name):
    assert_caught(name, PLANTED_FAILOVER[name])
