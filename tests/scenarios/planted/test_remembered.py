"""Planted bugs in the rules for remembered failures, each caught by a scenario."""

import pytest

from mdcluster.core.rules.failover import remembered
from mdcluster.core.writer import failed_fences
from mdcluster.core.writer.failed_fences import FailedFences
from mdcluster.core.writer.failover import failed_starts
from mdcluster.core.writer.failover.failed_starts import FailedStarts
from mdcluster.core.writer.failover.placement import Placement
from mdcluster.core.writer.failover.storage_watch import StorageWatch
from tests.scenarios.planted.check import assert_caught


def unchanged(_self, group, *_):
    return group


BUGS = {
    "failed_start_is_forgotten": (FailedStarts, "after_failure", unchanged, "starts"),
    "success_clears_nothing": (remembered, "without_failed_start", lambda x, _: x, "starts"),
    "early_failure_is_a_start": (failed_starts, "_PROBATION", 0, "starts"),
    "late_failure_is_remembered": (failed_starts, "_PROBATION", 999, "starts"),
    "nothing_clears_a_node": (remembered, "without_node", lambda x, _: x, "starts"),
    "failed_guest_is_forgotten": (FailedStarts, "after_report", unchanged, "guests"),
    "failed_guest_loses_no_tie": (FailedStarts, "after_report", unchanged, "guests-tie"),
    "other_guests_clear_it": (
        remembered,
        "without_failed_start",
        remembered._without_start,
        "guests",
    ),
    "guest_start_clears_nothing": (remembered, "without_failed_guests", lambda x, *_: x, "guests"),
    "refusal_is_forgotten": (FailedStarts, "after_placement", unchanged, "activations"),
    "outage_blames_the_target": (Placement, "refused", (), "activations"),
    "outage_blames_the_owner": (StorageWatch, "poll", lambda *_: None, "outages"),
    "failed_fence_is_forgotten": (FailedFences, "on_result", lambda *_: None, "fences"),
    "first_attempt_counts": (failed_fences, "FAILURES_TO_RECORD", 1, "fences"),
    "partition_blames_the_agent": (FailedFences, "_was_partitioned", lambda *_: False, "cut-off"),
    "site_loss_blames_the_agent": (FailedFences, "_is_site_gone", lambda *_: False, "site-loss"),
}


@pytest.mark.parametrize("name", BUGS)
def test_is_caught(name, monkeypatch):
    *patch, scenario = BUGS[name]
    assert_caught(monkeypatch, (*patch, f"remembered-{scenario}"))
