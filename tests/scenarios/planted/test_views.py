"""Planted bugs in the rules about clones and about the best surviving copy."""

import pytest

from mdcluster.core.local.read_lease import ReadLeases
from mdcluster.core.model.ids import ZERO_VERSION
from mdcluster.core.rules.copies import survivors, twins, views
from tests.scenarios.planted.check import assert_caught

BUGS = [
    (views, "version_to_find", lambda *_: ZERO_VERSION, "old-luns"),
    (views, "misplaced_nodes", lambda *_: {}, "old-luns"),
    (views, "must_stop", lambda *_: None, "old-luns"),
    (views, "unproven_members", lambda *_: (), "old-luns-writer"),
    (twins, "cloned_members", lambda *_: (), "writer-on-clones"),
    (ReadLeases, "note_old_copies", lambda *_: None, "old-luns-spectator"),
    (survivors, "target_refusal", lambda *_: None, "re-add-without-source"),
    (survivors, "forbids_forgetting", lambda *_: True, "re-add-without-source"),
]


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug[1])
def test_planted_bug_is_caught(monkeypatch, bug):
    assert_caught(monkeypatch, bug)
