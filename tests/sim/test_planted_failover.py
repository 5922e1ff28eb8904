"""Planted bugs that show that the checks of failovers can fire."""

from dataclasses import replace
from functools import partial

import pytest

from mdcluster.core.local import services
from mdcluster.core.model.failover import Cause, Duty, Holding, Stage
from mdcluster.core.rules.failover import guests, holders, places, planning, remembered, room
from mdcluster.core.rules.failover import lifecycle as rules
from mdcluster.core.rules.failover import retries as policy
from mdcluster.core.writer.failover.failed_starts import FailedStarts
from mdcluster.core.writer.failover.reconciler import FailoverReconciler
from tests.sim import bystanders, failover, migration, ties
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


def with_power_cuts():
    return bystanders.config_with(("strike_a_holder",), ("cut_power",), hosts=4)


def _instead_of(module, duty, wrong):
    right = module.duty_of
    return module, "duty_of", lambda *args: wrong if right(*args) is duty else right(*args)


def _wrong_share(change):
    right = places.share_of
    return places, "share_of", lambda *args: (share := right(*args)) and change(share)


def _stopping_all(failover, scene, right=holders._with_heir):
    """One holder's end stops all others."""
    if any(one.is_stranded for one in failover.places):
        for one in places.holdings_by_node(failover).values():
            if places.is_live(one.ownership) and one.ownership.join_epochs:
                stopping = replace(one.ownership, stage=Stage.STOPPING)
                failover = places.with_holding(failover, Holding(stopping, Cause.HOST_LOST))
    return right(failover, scene)


def _own_guests(failover, status, right=guests.listed_in):
    listed = right(failover, status)
    return listed and {name: one for name, one in listed.items() if one.is_live}


def _resume_anyway(_self, name, peer):
    peer.resume(name)
    return "the last reply was lost"


PLANTED_FAILOVER = {
    "a_holder_starts_foreign_guests": PlantedBug(
        (_wrong_share(lambda x: replace(x, placed=x.placed + x.foreign, foreign=())),),
        with_guests(),
        "on both",
    ),
    "a_moving_guest_is_started": PlantedBug(
        (_wrong_share(lambda x: replace(x, placed=x.placed + x.moving)),), with_guests(), "on both"
    ),
    "every_holder_changes_volumes": PlantedBug(
        (_wrong_share(lambda x: replace(x, may_change=not x.moving)),), with_guests(), "and so may"
    ),
    "volumes_change_in_a_move": PlantedBug(
        (_wrong_share(lambda x: replace(x, may_change=x.is_owner)),), with_guests(), "sends guests"
    ),
    "the_role_leaves_an_anchored_guest": PlantedBug(
        ((planning, "_is_bound", lambda _: False), _instead_of(places, Duty.YIELD, Duty.SHARE)),
        with_guests("snapshot", "move_owner"),
        "the anchored guest",
    ),
    "a_holder_with_guests_is_dismissed": PlantedBug(
        ((holders, "_is_in_use", lambda failover, _: bool(failover.move)),),
        with_guests(),
        "must stop",
    ),
    "a_death_stops_the_bystanders": PlantedBug(
        ((holders, "_with_heir", _stopping_all),), with_power_cuts, "the bystander"
    ),
    "a_takeover_ignores_memory": PlantedBug(
        ((room, "needs_mib", lambda failover: {x.uuid: 0 for x in failover.places or ()}),),
        with_power_cuts,
        "overfill",
    ),
    "the_owner_lists_only_its_guests": PlantedBug(
        ((guests, "listed_in", _own_guests),), with_guests("switch_guest"), "dropped out"
    ),
    "an_idle_holder_stays": PlantedBug(
        ((holders, "_without_idle_holders", lambda failover, _: failover),),
        lambda: replace(with_guests()(), settle_limit_us=5_000_000),
        "without guests remains",
    ),
    "a_holder_is_dropped_within_its_lease": PlantedBug(
        ((FailoverReconciler, "_has_lease_ended", lambda *_: True),),
        with_guests(strikes=("kill_daemon",)),
        "(13)",
    ),
    "a_lost_reply_resumes_the_copy": PlantedBug(
        ((GuestHost, "after_lost_reply", _resume_anyway),), with_guests("lose_reply"), "on both"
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
