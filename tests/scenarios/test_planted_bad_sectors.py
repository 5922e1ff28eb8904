"""Planted bugs in the rules for bad sectors and enlarged disks."""

from dataclasses import replace

import pytest

from mdcluster.core.leader import readding
from mdcluster.core.leader.keeper import Keeper
from mdcluster.core.leader.preparing import Preparing
from mdcluster.core.leader.resync import Pass
from mdcluster.core.rounds import Rounds
from mdcluster.core.rules import bad_sectors
from tests.scenarios.planted import assert_caught

_RESHAPE, _REPAIRED = Rounds.reshape, bad_sectors.range_repaired
BUGS = {
    "never listed": (Pass, "_list_unreadable", lambda *_: "", "bad-sectors"),
    "unlisted while unreadable": (
        bad_sectors,
        "range_repaired",
        lambda state, span, _: _REPAIRED(state, span, ()),
        "bad-sectors",
    ),
    "never unlisted": (
        bad_sectors,
        "range_repaired",
        lambda state, *_: replace(state, suspect=()),
        "bad-sectors",
    ),
    "a member stays out for a bad sector": (
        bad_sectors,
        "with_marks",
        lambda _, member, found: member,
        "bad-sector-fails-member",
    ),
    "a spare takes its role": (
        bad_sectors,
        "roles_for_spares",
        lambda _, free: free,
        "bad-sector-and-spare",
    ),
    "the spare waits for good": (readding, "SPARE_WAIT_MS", 10**9, "bad-sector-and-spare"),
    "it returns without a repair": (
        bad_sectors,
        "on_return",
        lambda state, member: state.with_member(member),
        "bad-sector-fails-member",
    ),
    "sizes not asked for": (
        Rounds,
        "reshape",
        lambda *args, size_sectors: _RESHAPE(*args, size_sectors=0),
        "grow-enlarged-disks",
    ),
    "writable while read-only is committed": (
        Preparing,
        "_awaits_readonly",
        lambda *_: False,
        "readonly-slow-commit",
    ),
    "a pass outlives its array": (Keeper, "_drop_pass", lambda *_: None, "release-in-a-pass"),
}


@pytest.mark.parametrize("name", BUGS)
def test_caught(monkeypatch, name):
    assert_caught(monkeypatch, BUGS[name])
