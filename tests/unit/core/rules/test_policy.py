"""Completeness of the policy and handler tables: every kind of change needs a row in them."""

from typing import get_args

from mdcluster.core.model import changes
from mdcluster.core.rules import arrays
from mdcluster.core.rules.policy import POLICIES, Policy, policy_of


def kinds_with(flag):
    return {kind for kind, row in POLICIES.items() if isinstance(row, Policy) and flag in row}


def test_every_change_has_a_policy():
    assert set(POLICIES) == set(get_args(changes.Change))


def test_every_change_of_an_existing_array_has_a_handler():
    founding = {changes.CreateArray, changes.AdoptArray}
    assert set(arrays._HANDLERS) == set(get_args(changes.ArrayChange)) - founding


def test_no_voter_change_or_reshape_skips_its_wait():
    assert kinds_with(Policy.CHANGES_VOTERS) == set(get_args(changes.VoterChange))
    assert kinds_with(Policy.WAITS_FOR_APPLY) >= set(get_args(changes.Reshape))


def test_rows_that_depend_on_a_field():
    for kind in (changes.SetPaused, changes.SetReadonly):
        assert Policy.STOPS_SYNC in policy_of(kind("x", True))
        assert Policy.STOPS_SYNC not in policy_of(kind("x", False))
    assert Policy.PROBE_FIRST in policy_of(changes.FailMember("x", "d", "EIO", seen_by="a"))
    assert Policy.PROBE_FIRST not in policy_of(changes.FailMember("x", "d", "--fail"))
