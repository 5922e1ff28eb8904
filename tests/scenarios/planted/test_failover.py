"""Planted bugs in the rules for failover groups, each caught by a scenario."""

from dataclasses import replace

import pytest

from mdcluster.core.env import Env
from mdcluster.core.local import services
from mdcluster.core.local.services import LocalServices
from mdcluster.core.rules.failover import guests, holders, moves, nesting, places, planning, room
from mdcluster.core.rules.failover import lifecycle as rules
from mdcluster.core.rules.failover import retries as policy
from mdcluster.core.rules.failover.observations import Holder
from mdcluster.core.writer.commit.superblock_writes import SuperblockWrites
from mdcluster.core.writer.failover import reconciler, storage_watch
from mdcluster.core.writer.failover.reconciler import FailoverReconciler
from tests.scenarios.planted.check import assert_caught
from tests.support.guest_host import GuestHost


def _ended_at_once(group, *_):
    return replace(group, former_services=None)


def _plenty(memory_mib):
    return dict.fromkeys(memory_mib, 1 << 40)


BUGS = {
    "takes_over_in_the_lease": (FailoverReconciler, "_has_lease_ended", lambda *_: True, "lease"),
    "fenced_owner_renews": (LocalServices, "_is_confirmed_owner", lambda *_: True, "lease"),
    "gives_up_an_array_in_use": (LocalServices, "holds", lambda *_: False, "stuck"),
    "failed_start_is_awaited": (LocalServices, "_keep_movable", lambda *_: None, "stuck"),
    "restart_pauses": (rules, "service_lease_extra_ms", lambda *_: 0, "restart"),
    "commands_take_the_array": (rules, "command_refusal", lambda *_: None, "moves"),
    "a_move_awaits_a_heartbeat": (reconciler, "wake_in", lambda *_: None, "moves"),
    "sites_are_ignored": (Env, "sites", {}, "sites"),
    "failures_have_no_end": (policy, "TRIES_MAX", 99, "gives-up"),
    "tries_have_no_pauses": (policy, "pause_ms", lambda *_: 0, "gives-up"),
    "faults_are_not_shown": (policy, "with_status", lambda group, _: group, "faults"),
    "a_fault_moves_nothing": (policy, "moves_for_fault", lambda *_: False, "faults"),
    "a_brief_fault_moves": (policy, "_FAULT_GRACE", 0, "faults"),
    "moves_to_an_unfit_node": (policy, "fit_nodes", lambda nodes, _: nodes, "faults"),
    "failed_move_stays_down": (policy, "abandons_release", lambda *_: False, "returns"),
    "failed_drain_is_repeated": (policy, "why_move_failed", lambda *_: None, "returns"),
    "repeated_drain_skips_the_standby": (rules, "without_failures", lambda group: group, "repeats"),
    "suspended_move_is_healthy": (policy, "left_alone", lambda group: group, "returns"),
    "a_move_makes_it_writable": (policy, "with_readonly", lambda group, _: group, "readonly"),
    "leftovers_are_ignored": (FailoverReconciler, "_leftover", lambda *_: None, "leftover"),
    "a_takeover_awaits_agents": (policy, "awaits_agents", lambda _: True, "absent-agent"),
    "a_move_awaits_no_agent": (policy, "awaits_agents", lambda _: False, "absent-agent"),
    "hands_over_in_a_placement": (FailoverReconciler, "is_placing", False, "placement"),
    "awaits_a_fenced_owner": (SuperblockWrites, "_has_live_user", lambda *_: True, "unrecorded"),
    "owner_takes_the_quorum": (policy, "may_fall_silent", lambda *_: True, "storage-quorum"),
    "a_dropped_array_is_free_at_once": (rules, "holder_of", rules.failover_of, "changes"),
    "a_change_ends_unreported": (policy, "after_change", _ended_at_once, "changes"),
    "an_inactive_array_joins": (rules, "revised", lambda group, _: group, "changes"),
    "a_takeover_starts_every_guest": (services, "guests_off", lambda _: (), "guests"),
    "a_takeover_starts_the_list": (
        services,
        "guest_names",
        lambda x: x.config.services.guests,
        "pool",
    ),
    "old_settings_end_the_pool": (rules, "keeping_pool", lambda _, services: services, "pool"),
    "an_import_never_ends": (guests, "with_origin", lambda group, *_: group, "pool"),
    "a_crash_outlasts_the_owner": (guests, "without_guest_failures", lambda group: group, "guests"),
    "a_new_list_drops_the_notes": (
        rules,
        "renumbered",
        lambda _, x: replace(x, guests=()),
        "guests",
    ),
    "guests_move_cold": (reconciler, "_moves_live", lambda _: False, "guests"),
    "cold_is_ignored": (rules, "_moving_cold", lambda group, cold: group, "guests"),
    "an_address_migrates": (places, "obstacle", lambda _: "", "guests"),
    "a_stored_migration_is_dropped": (
        holders,
        "without_migration",
        lambda group, _: replace(group, migration=None),
        "stored-guests",
    ),
    "a_move_ends_unconfirmed": (moves, "has_confirmed", lambda *_: True, "places-move"),
    "a_holder_ends_in_its_lease": (
        FailoverReconciler,
        "_has_lease_ended",
        lambda *_: True,
        "places-deaths",
    ),
    "a_dead_owner_has_no_heir": (holders, "_with_heir", lambda group, _: group, "places-deaths"),
    "a_dead_host_keeps_its_move": (moves, "_ended", lambda group, *_, **__: group, "places-faults"),
    "a_stale_copy_is_kept": (GuestHost, "kill_arrivals", lambda *_: None, "places-failed-move"),
    "a_failed_move_is_silent": (moves, "given_up", lambda group, _: group, "places-failed-move"),
    "guests_wait_for_a_stuck_holder": (Holder, "is_stuck", False, "places-stuck"),
    "an_anchor_holds_nothing": (planning, "_is_bound", lambda _: False, "places-anchored"),
    "a_refusal_to_yield_is_ignored": (moves, "duty_error", lambda *_: None, "places-owner"),
    "a_new_share_has_no_new_turn": (places, "with_turn", lambda _, after: after, "places-owner"),
    "a_host_has_any_memory": (room, "free_mib", lambda _, mib, __: _plenty(mib), "places-memory"),
    "joins_unawares": (FailoverReconciler, "_knows_holders", lambda *_: True, "places-join"),
    "nested_mounts_get_a_common_candidate": (nesting, "clashes", lambda *_: [], "nesting"),
    "an_occupied_node_is_eligible": (nesting, "occupied_nodes", lambda *_: {}, "nesting"),
    "nested_starts_race": (nesting, "takes_occupied_node", lambda *_: False, "nesting"),
    "moves_for_late_paths": (storage_watch, "_OUTAGE_RETRY_TIMES", 0, "storage"),
}


@pytest.mark.parametrize("name", BUGS)
def test_is_caught(name, monkeypatch):
    *patch, scenario = BUGS[name]
    assert_caught(monkeypatch, (*patch, f"failover-{scenario}"))
