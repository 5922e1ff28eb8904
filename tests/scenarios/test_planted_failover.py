"""Planted bugs in the rules for failover groups, each caught by a scenario."""

import pytest

from mdcluster.core.env import Env
from mdcluster.core.leader._failover import storage_watch
from mdcluster.core.leader._failover.reconciler import FailoverReconciler
from mdcluster.core.local._services import LocalServices
from mdcluster.core.model import _failover as model
from mdcluster.core.rules import _failover as rules
from tests.scenarios.planted import assert_caught

BUGS = {
    "takes_over_in_the_lease": (FailoverReconciler, "_has_lease_ended", lambda *_: True, "lease"),
    "fenced_owner_renews": (LocalServices, "_is_confirmed_owner", lambda *_: True, "lease"),
    "gives_up_an_array_in_use": (LocalServices, "holds", lambda *_: False, "stuck"),
    "failed_start_is_awaited": (LocalServices, "_keep_movable", lambda *_: None, "stuck"),
    "restart_pauses": (rules, "service_lease_extra_ms", lambda *_: 0, "restart"),
    "commands_take_the_array": (rules, "command_refusal", lambda *_: None, "moves"),
    "sites_are_ignored": (Env, "sites", {}, "sites"),
    "failures_have_no_end": (model, "FAILURES_MAX", 99, "failures"),
    "moves_for_late_paths": (storage_watch, "_OUTAGE_RETRY_TIMES", 0, "storage"),
}


@pytest.mark.parametrize("name", BUGS)
def test_is_caught(name, monkeypatch):
    *patch, scenario = BUGS[name]
    assert_caught(monkeypatch, (*patch, f"failover-{scenario}"))
