"""Planted bugs in the rules for spares and returning members."""

import pytest

from mdcluster.core.rules.copies import returns
from mdcluster.core.writer import auto_re_add, reconciler
from tests.scenarios.planted.check import assert_caught

BUGS = {
    "no role is held": (returns, "role_holders", lambda _: []),
    "a role is held for good": (auto_re_add.ReAdder, "next_takeover", lambda *_: None),
    "a failed spare stays out": (returns, "as_failed_spare", lambda member: member),
    "the member has no head start": (auto_re_add, "_MEMBER_HEAD_START_MS", 0),
    "a blind writer stays": (reconciler.Reconciler, "_transfer_writer_for_spare", lambda *_: None),
}


@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_is_caught(monkeypatch, name):
    assert_caught(monkeypatch, (*BUGS[name], "spare-in-outage"))
