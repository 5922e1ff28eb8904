"""Planted bugs in the rules for bad sectors and enlarged disks."""

from dataclasses import replace

import pytest

from mdcluster.core.rules.sync import bad_sectors
from mdcluster.core.writer import auto_re_add
from mdcluster.core.writer.commit.commits import Commits
from mdcluster.core.writer.commit.rounds import Rounds
from mdcluster.core.writer.sync.job import SyncJob
from mdcluster.core.writer.sync.runner import SyncRunner
from tests.scenarios.planted.check import assert_caught

_RESHAPE, _REPAIRED = Rounds.check_reshape, bad_sectors.range_repaired
BUGS = {
    "never listed": (SyncJob, "_record_unreadable", lambda *_: "", "bad-sectors"),
    "unlisted while unreadable": (
        bad_sectors,
        "range_repaired",
        lambda state, span, _: _REPAIRED(state, span, ()),
        "bad-sectors",
    ),
    "never unlisted": (
        bad_sectors,
        "range_repaired",
        lambda state, *_: replace(state, suspect_ranges=()),
        "bad-sectors",
    ),
    "a restored sector waits for a check": (
        bad_sectors,
        "scrub_gives_way",
        lambda _: False,
        "check-awaits-restored-sector",
    ),
    "a member stays out for a bad sector": (
        bad_sectors,
        "with_bad_sectors",
        lambda _, member, found: member,
        "bad-sector-fails-member",
    ),
    "a spare takes its role": (
        bad_sectors,
        "roles_for_spares",
        lambda _, free: free,
        "bad-sector-and-spare",
    ),
    "the spare waits for good": (auto_re_add, "USE_SPARE_AFTER_MS", 10**9, "bad-sector-and-spare"),
    "it returns without a repair": (
        bad_sectors,
        "schedule_repair_after_re_add",
        lambda state, member: state.with_member(member),
        "bad-sector-fails-member",
    ),
    "sizes not asked for": (
        Rounds,
        "check_reshape",
        lambda *args, size_sectors: _RESHAPE(*args, size_sectors=0),
        "grow-enlarged-disks",
    ),
    "writable while read-only is committed": (
        Commits,
        "has_unapplied_readonly",
        lambda *_: False,
        "readonly-slow-commit",
    ),
    "a pass outlives its array": (SyncRunner, "drop_job", lambda *_: None, "release-in-a-pass"),
}


@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_is_caught(monkeypatch, name):
    assert_caught(monkeypatch, BUGS[name])
