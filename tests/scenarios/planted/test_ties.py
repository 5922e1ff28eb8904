"""Planted bugs in the choice between two nodes that have lost each other."""

from dataclasses import replace

import pytest

from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.liveness.write_grace import WriteGrace
from mdcluster.core.local.services import LocalServices
from mdcluster.core.model.feature_table import Feature
from mdcluster.core.quorum.election import Election
from mdcluster.core.rules import standing
from mdcluster.core.rules.failover import fitness
from mdcluster.core.ties import tie_break
from mdcluster.core.ties.storage_survey import StorageSurvey
from mdcluster.core.ties.tie_break import TieBreak
from mdcluster.core.ties.witness import WitnessVoter
from mdcluster.core.writer.term import WriterTerm
from tests.scenarios.planted.check import assert_caught

_judge, _note_records = TieBreak.judge, WitnessVoter._note_records


def _forgets_having_yielded(self, *args):
    self._yielded_to.clear()
    _judge(self, *args)


def _all_records_seem_new(self, link, records):
    _note_records(self, link, records)
    return records


def _always_answers(self, ev, on_probed=StorageSurvey.on_probed):
    on_probed(self, replace(ev, problem=""))


def always(*_):
    return True


def _forgets_the_failed_write(self, link, real=WitnessVoter._is_write_trial_due):
    return real(self, replace(link, writes=False))


BUGS = {
    "old_bid_counts": (WitnessVoter, "_note_records", _all_records_seem_new, "tie-dead-bidder"),
    "decision_does_not_last": (TieBreak, "_is_undecided", always, "tie-carrier"),
    "lasting_lack_of_carrier_is_ignored": (tie_break, "CARRIER_PATIENCE_MS", 10**9, "tie-carrier"),
    "sites_are_ignored": (tie_break, "site_ranks", lambda *_: {}, "tie-sites"),
    "yields_to_fenced_node": (FailureDetector, "may_have_been_hit", lambda *_: False, "tie-equal"),
    "yields_once_fence_is_due": (
        FailureDetector,
        "may_have_been_hit",
        lambda *_: False,
        "tie-fence-due",
    ),
    "yields_again": (TieBreak, "judge", _forgets_having_yielded, "tie-bidder-fails"),
    "majority_yields": (TieBreak, "_may_yield_to", always, "tie-three-nodes"),
    "yields_to_revoked_node": (TieBreak, "_may_yield_to", always, "tie-revoked"),
    "revoked_node_is_believed": (
        WriterTerm,
        "_is_revoked_peer",
        lambda *_: False,
        "revoked-while-connected",
    ),
    "hands_over_to_a_node_without_the_witness": (
        FailureDetector,
        "on_witness_report",
        lambda *_: None,
        "transfer-electable",
    ),
    "needless_witness_vote_counts": (
        Election,
        "_drop_needless_witness_vote",
        lambda _: None,
        "witness-needless-vote",
    ),
    "seeks_a_write_path_on_any_node": (
        FailureDetector,
        "_could_be_elected",
        always,
        "transfer-electable-failure",
    ),
    "a_failure_does_not_wait_for_an_unelectable_node": (
        WriterTerm,
        "seek_write_path",
        lambda term, state, version, seek=WriterTerm.seek_write_path, **_: seek(
            term, state, version
        ),
        "transfer-electable-request",
    ),
    "a_failure_does_not_wait_for_the_first_answers": (
        FailureDetector,
        "is_undecided",
        lambda *_: False,
        "unrecorded-failure-new-term",
    ),
    "hands_over_to_a_node_that_cannot_vote": (
        FailureDetector,
        "storage_error_of",
        lambda *_: "",
        "transfer-electable",
    ),
    "storage_is_ignored": (StorageSurvey, "on_probed", _always_answers, "tie-storage"),
    "hung_probes_count_as_answers": (StorageSurvey, "lost", frozenset(), "tie-storage-hangs"),
    "stranded_node_bids_at_level_8": (tie_break, "may_bid", always, "tie-storage-level-8"),
    "drained_node_counts_as_fit": (fitness, "is_candidate", always, "tie-unfit"),
    "checks_are_ignored": (LocalServices, "on_checked", lambda *_: None, "tie-unfit"),
    "the_writers_partners_count_as_fit": (
        LocalServices,
        "on_checked",
        lambda *_: None,
        "tie-four-nodes",
    ),
    "an_owner_without_a_journal_never_bids": (
        tie_break,
        "may_try_to_win",
        lambda _, __, x: x.can_store,
        "tie-journal-trial",
    ),
    "a_node_without_a_journal_campaigns_first": (
        Election,
        "_gives_way",
        lambda _: False,
        "candidate-gives-way",
    ),
    "guests_do_not_count": (standing, "loads", lambda *_: {}, "tie-guests"),
    "backers_do_not_count": (tie_break, "backers", lambda *_: frozenset(), "tie-guests-four-nodes"),
    "lack_of_memory_is_ignored": (
        LocalServices,
        "on_checked",
        lambda *_: None,
        "tie-guests-memory",
    ),
    "useless_writer_yields_only_once": (tie_break, "USELESS_YIELDS_MAX", 1, "tie-yields-again"),
    "rivals_keep_their_leases": (
        WitnessVoter,
        "_is_lease_useless",
        lambda *_: False,
        "tie-four-nodes",
    ),
    "placement_ignores_checks": (LocalServices, "on_checked", lambda *_: None, "failover-doubts"),
    "no_write_trial": (
        WitnessVoter,
        "_is_write_trial_due",
        lambda *_: False,
        "witness-write-trial",
    ),
    "failed_write_is_not_repeated": (
        WitnessVoter,
        "_is_write_trial_due",
        _forgets_the_failed_write,
        "witness-read-only-candidate",
    ),
    "candidate_keeps_the_witness": (
        Election,
        "end_campaign",
        lambda _: None,
        "candidate-without-journal",
    ),
    "new_writer_holds_its_writes": (WriteGrace, "begin", lambda *_: None, "elected-keeps-writing"),
    "bids_at_level_7": (Feature.TIE_BREAK_BIDS, "level", 7, "tie-level-7"),
}


@pytest.mark.parametrize("name", BUGS)
def test_is_caught(monkeypatch, name):
    assert_caught(monkeypatch, BUGS[name])
