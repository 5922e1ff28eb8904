"""Tests of the simulator itself: it catches every planted bug, and its runs are deterministic."""

from __future__ import annotations

import os

import pytest

from mdcluster.core.model.ids import CommitVersion
from mdcluster.core.rules.policy import POLICIES
from mdcluster.core.writer.commit import superblock_pacer
from mdcluster.runtime.loop import CODEC
from mdcluster.wire.codec import Codec
from tests.sim.catching import assert_caught
from tests.sim.cores import node_core
from tests.sim.minimum_counts import COMMAND_MINIMUMS
from tests.sim.planted import PLANTED
from tests.sim.replay_log import ReplayLog
from tests.sim.run import HASH_SEEDS, trace_of, traces_in_new_process
from tests.sim.swarm import run_seed


@pytest.mark.parametrize("name", sorted(PLANTED))
def test_planted_bug_is_caught(name: str) -> None:
    assert_caught(name, PLANTED[name])


@pytest.mark.parametrize("seed", range(1, 9))
def test_paced_superblock_writes_break_no_invariant(seed, monkeypatch):
    """Simulated clusters have too few arrays to be paced, so this lowers the limits."""
    monkeypatch.setattr(superblock_pacer, "UNPACED_ARRAYS_MAX", 0)
    monkeypatch.setattr(superblock_pacer, "WRITES_MAX", 1)
    assert run_seed(seed, node_core)[1] == ""


AUTOMATIC = (
    "AddRunningNode RemoveRunningNode EndIncarnation Checkpoint EndSync BumpEventCount "
    "CompleteResize TrustBitmap CompleteSplit AddVoter RemoveVoter SetWitness ForgetArray "
    "Reconfigure TransferWriter "
    "CancelRepair RaiseBlockSize DeferFence CompleteFence CompactRoles SetSites NoteBadSectors "
    "ForgetWriter SetRestart AdvanceFailover RecordFence ResumeScrub MarkSyncStuck "
    "RecordHazards"
)
"""Changes that the cluster proposes by itself, or never commits."""


def test_every_command_has_a_minimum_count():
    assert {kind.__name__ for kind in POLICIES} - set(COMMAND_MINIMUMS) == set(AUTOMATIC.split())


def test_runs_repeat_in_another_process() -> None:
    """A run must not depend on Python's hash seed, the real clock or the order of sets."""
    first, second = (traces_in_new_process([3, 5, 8, 13], one) for one in HASH_SEEDS)
    assert first == second


def test_the_trace_shows_a_changed_value(monkeypatch):
    before = trace_of(3)
    monkeypatch.setattr(
        CommitVersion, "next", lambda s, t: CommitVersion(t, s.seq + 4 if t == s.term else 2)
    )
    assert trace_of(3) != before


def test_the_trace_shows_changed_bytes_of_a_message(monkeypatch):
    before = trace_of(3)
    monkeypatch.setattr(CODEC, "encode", lambda message: Codec.encode(CODEC, message) + b"!")
    assert trace_of(3) != before


def test_the_replay_log_does_not_change_the_run(tmp_path: object) -> None:
    """Each log line starts with a time, and logging does not change the run."""
    path = os.path.join(str(tmp_path), "words.txt")
    with open(path, "w", encoding="utf-8") as out:
        told = trace_of(7, ReplayLog(out))
    with open(path, encoding="utf-8") as lines:
        text = lines.readlines()
    assert told == trace_of(7)
    assert any(" starts as " in line for line in text)
    assert all(float(line.split()[0]) >= 0 for line in text)
