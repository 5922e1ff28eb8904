"""A planted bug in the freeing of blank slots. `tests/sim/test_large_clusters.py` has another."""

from mdcluster.core.writer.commit import blank_slots
from tests.scenarios.planted.check import assert_caught


def test_freeing_a_slot_while_a_member_is_absent_is_caught(monkeypatch):
    assert_caught(monkeypatch, (blank_slots, "_is_whole", lambda _: True, "blank-slots"))
