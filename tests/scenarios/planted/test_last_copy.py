"""Planted bugs in the rules that protect the last good copy."""

from dataclasses import replace

import pytest

from mdcluster.core.local import departures, proposer
from mdcluster.core.rules.cluster import voters
from mdcluster.core.rules.sync import bad_sectors
from mdcluster.core.writer import term
from mdcluster.core.writer.commit import superblock_writes
from mdcluster.core.writer.former_writers import FormerWriters
from mdcluster.core.writer.sync import job
from mdcluster.core.writer.sync.repair_schedule import RepairScheduler
from tests.scenarios.planted.check import assert_caught

_WITHIN, _STEP = bad_sectors.clip_to_array, RepairScheduler.next_step
_ON_HEARTBEAT, _PROPOSE = FormerWriters.on_heartbeat, term.WriterTerm.on_propose

BUGS = {
    "an overwritten member stays": (
        departures,
        "is_dispensable",
        lambda *_: False,
        "member-overwritten",
    ),
    "one of two overwritten members goes": (
        departures,
        "is_dispensable",
        lambda *_: True,
        "member-overwritten",
    ),
    "a failure need not be on disk": (
        superblock_writes,
        "has_unrecorded_failure",
        lambda *_: False,
        "failure-reaches-disk",
    ),
    "a failure is applied while no survivor answers": (
        superblock_writes,
        "must_await_member_path",
        lambda *_: False,
        "failure-reaches-disk",
    ),
    "writers are not listed": (
        term,
        "with_writer",
        lambda cluster, *_: cluster,
        "former-writer-release",
    ),
    "any answer clears a former writer": (
        FormerWriters,
        "on_heartbeat",
        lambda self, incarnation, ack: _ON_HEARTBEAT(
            self, incarnation, replace(ack, writing=False)
        ),
        "former-writer-stalls",
    ),
    "a restarted former writer is done at once": (
        FormerWriters,
        "_is_done_writing",
        lambda self, incarnation: self._detector.is_replaced(incarnation),
        "former-writer-other-driver",
    ),
    "a transfer clears nothing": (
        term,
        "with_writer",
        lambda cluster, incarnation, _: voters.with_writer(cluster, incarnation),
        "former-writer-transfer",
    ),
    "no repair beside a recovery": (
        RepairScheduler,
        "next_step",
        lambda self, state, stuck, **keywords: _STEP(self, state, **keywords),
        "recovery-full-list",
    ),
    "a window is listed whole or not at all": (
        job,
        "ranges_within_limit",
        lambda state, new: new if bad_sectors.ranges_within_limit(state, new) == new else (),
        "recovery-full-list",
    ),
    "a shrink drops the list": (
        bad_sectors,
        "clip_to_array",
        lambda state: replace(_WITHIN(state), unreadable=bad_sectors.unreadable_ranges(state)),
        "shrink-keeps-unreadable",
    ),
    "every refusal is final": (
        proposer,
        "_may_commit_later",
        lambda *_: False,
        "create-outcome-unknown",
    ),
    "a proposal of any term is taken": (
        term.WriterTerm,
        "on_propose",
        lambda self, sender, msg: _PROPOSE(
            self, sender, replace(msg, term=self._stable_state.term)
        ),
        "late-proposal",
    ),
}


@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_is_caught(monkeypatch, name):
    assert_caught(monkeypatch, BUGS[name])
