"""Tracking how long each wait has lasted."""

from mdcluster.control.arrays import WaitInfo
from mdcluster.status.wait_ages import WaitAges


def test_a_waits_age_counts_from_its_last_appearance() -> None:
    waits = WaitAges()
    first = WaitInfo("data", "node2 has not answered for 300 ms", 0, "answer", ("node2",))
    later = first._replace(reason="node2 is still silent")
    other = WaitInfo("data", "node3 is to be fenced", 0, "fencing", ("node3",))

    assert waits.with_ages([first], 1000) == (first,)
    assert waits.with_ages([later, other], 1600) == (later._replace(since_ms=600), other)
    assert waits.with_ages([other], 2000) == (other._replace(since_ms=400),)
    assert waits.with_ages([first], 2500) == (first,), "it had ended meanwhile"


def test_an_age_that_is_already_known_is_kept() -> None:
    paused = WaitInfo("data", "paused", 5000)

    assert WaitAges().with_ages([paused], 100) == (paused,)
