"""Planted bugs in the freeing of blank bitmap slots."""

from dataclasses import replace

import pytest

from mdcluster.core.leader.commit import _blank_slots
from tests.scenarios.planted import assert_caught

_on_read = _blank_slots.BlankSlots.on_read
BUGS = [
    (_blank_slots.BlankSlots, "on_read", lambda x, ev: _on_read(x, replace(ev, is_blank=True))),
    (_blank_slots, "_is_whole", lambda _: True),
]


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug[1])
def test_planted_bug_is_caught(monkeypatch, bug):
    assert_caught(monkeypatch, (*bug, "blank-slots"))
