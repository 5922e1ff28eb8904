"""Planted bugs in the rules that confine a hung disk to its own array."""

from dataclasses import replace

import pytest

from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.local.gated_writes import GatedWrites
from mdcluster.core.local.reporter import Reporter
from mdcluster.core.node import Node
from mdcluster.core.quorum.election import Election
from mdcluster.core.writer import term
from mdcluster.core.writer.commit import queues
from mdcluster.core.writer.former_writers import FormerWriters
from mdcluster.core.writer.sync import stuck
from mdcluster.core.writer.sync.job import SyncJob
from tests.scenarios.planted.check import assert_caught

_SEND, _ON_TRANSFER = Reporter._send, Election.on_transfer
_ON_HEARTBEAT = FormerWriters.on_heartbeat


def _refuses_in_transfer(self, pipeline, answer):
    pipeline.stage = queues.CommitStage.IDLE
    self._finish_without_commit(pipeline, answer)


BUGS = {
    "a transfer awaits a hung write": (term, "TRANSFER_DRAIN_MS", 10_000, "transfer-hung-copy"),
    "a report hides an unfinished array": (
        Reporter,
        "_send",
        lambda self, writer, term, _: _SEND(self, writer, term, set()),
        "transfer-hung-copy",
    ),
    "a report covers every array": (
        FailureDetector,
        "has_reported_on",
        lambda self, incarnation, _: self.has_reported(incarnation),
        "transfer-hung-copy",
    ),
    "a writer forgets its own earlier writes": (
        GatedWrites,
        "on_elected",
        lambda _: None,
        "transfer-hung-copy",
    ),
    "a zeroing ends at its deadline": (
        GatedWrites,
        "forget_landed",
        lambda self, _: self.late_zeroing.clear(),
        "transfer-hung-zeroing",
    ),
    "a late write holds up every release": (
        FormerWriters,
        "possibly_writing_to",
        lambda self, _: self.possibly_writing,
        "transfer-hung-copy",
    ),
    "a late write holds up no release": (
        FormerWriters,
        "possibly_writing_to",
        lambda *_: [],
        "transfer-hung-superblock",
    ),
    "a late write is not undone": (
        FormerWriters,
        "on_heartbeat",
        lambda *args: _ON_HEARTBEAT(*args) & frozenset(),
        "transfer-hung-superblock",
    ),
    "every transfer ends all writes": (
        Election,
        "on_transfer",
        lambda self, sender, msg: _ON_TRANSFER(self, sender, replace(msg, writing=False)),
        "transfer-hung-superblock",
    ),
    "a transfer with a hung write suspends all writes": (
        Node,
        "_begin_write_grace",
        lambda _: None,
        "transfer-hung-grace",
    ),
    "a hung sync keeps the role": (stuck, "STALLED_MAX_MS", 10**9, "hung-sync-yields"),
    "a transfer awaits the end of a hung sync": (SyncJob, "is_stalled", False, "hung-sync-ends"),
    "a claim begins behind a closed gate": (
        queues,
        "_CLAIMS_OR_ERASES",
        (),
        "command-meets-transfer",
    ),
    "a closed gate refuses a command": (
        queues.Queues,
        "round_failed",
        _refuses_in_transfer,
        "command-meets-transfer",
    ),
}


@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_is_caught(monkeypatch, name):
    assert_caught(monkeypatch, BUGS[name])
