"""Planted bugs in rules that the simulator's runs are too short or too small to reach."""

import pytest

from mdcluster.core.local import refresh_requests
from mdcluster.core.rules.sync import mismatches, scrubs, trust
from mdcluster.core.writer.commit import superblock_pacer
from mdcluster.core.writer.reconciler import Reconciler
from mdcluster.core.writer.sync import runner
from mdcluster.core.writer.sync.job import SyncJob
from tests.scenarios.planted.check import assert_caught

_CONTENDER = SyncJob.contender.fget

BUGS = {
    "a new writer copies all again": (runner, "resume_point", lambda *_: 0, "takeover-in-recovery"),
    "a repair trusts a recovered member": (scrubs, "_hazard", lambda *_: None, "repair-continues"),
    "trust ends with a replacement": (
        scrubs,
        "successor_number",
        lambda number, *_: number,
        "trust-follows-replacement",
    ),
    "trust ends before a crash is repaired": (
        scrubs,
        "copies_from_first",
        lambda _: True,
        "repair-continues-after-crash",
    ),
    "a check ends trust": (trust, "_are_copies_equal", lambda *_: True, "trust-outlasts-repair"),
    "a cancellation moves reads before a crash is repaired": (
        trust,
        "_may_have_torn_writes",
        lambda _: False,
        "trust-outlasts-repair",
    ),
    "a repair drops the votes that it has passed": (
        mismatches,
        "_moved_votes",
        lambda *_: [],
        "votes-outlast-repair",
    ),
    "a majority survives a resync": (
        scrubs,
        "_hazard",
        lambda *_: None,
        "resync-overrules-majority",
    ),
    "a stuck sync keeps the writer role": (SyncJob, "keeps_failing", False, "stuck-sync-yields"),
    "a resumed repair blocks": (scrubs, "gives_way", lambda _: False, "resumed-repair-gives-way"),
    "the role hurries back": (Reconciler, "_stuck_mark", lambda *_: None, "stuck-sync-yields"),
    "a command waits for its array's turn": (
        superblock_pacer,
        "_is_urgent",
        lambda _: False,
        "many-arrays-takeover",
    ),
    "hung writes keep their turn": (
        superblock_pacer,
        "SLOW_WRITE_MS",
        60_000,
        "many-arrays-takeover",
    ),
    "written arrays are not refreshed": (refresh_requests, "PENDING_MAX", 0, "refresh-on-request"),
    "a sync that timed out loses its turn while it awaits the total speed": (
        SyncJob,
        "contender",
        property(
            lambda job: (
                None
                if job._retries.suspend_timeouts and job._env.now_ms < job._due_ms
                else _CONTENDER(job)
            )
        ),
        "sync-budget-slow-node",
    ),
}


@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_is_caught(name, monkeypatch):
    assert_caught(monkeypatch, BUGS[name])
