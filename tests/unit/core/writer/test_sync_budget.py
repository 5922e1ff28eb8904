"""The order in which syncs get their turns, and the total speed limit."""

from mdcluster.core.model.cluster import SyncBudget
from mdcluster.core.writer.sync.budget import Contender, TotalRate, assign_turns


def contender(name, rank, *, has_turn=False):
    return Contender((rank,), not has_turn, name, name, (f"{name}1", f"{name}2"))


def running(contenders, budget, disks=None):
    return sorted(k for k, why in assign_turns(contenders, budget, disks or {}).items() if not why)


def test_only_a_more_urgent_sync_takes_a_turn_away():
    one_at_once, holder = SyncBudget(syncs_max=1), contender("z", 1, has_turn=True)
    assert running([holder, contender("a", 1)], one_at_once) == ["z"]
    assert running([holder, contender("a", 0)], one_at_once) == ["a"]


def test_a_sync_that_waits_for_a_disk_leaves_its_place_to_another():
    three = [contender(name, rank) for rank, name in enumerate("abc")]
    disks = {"a1": ["sda"], "b2": ["sda", "sdb"], "c1": ["sdb"]}
    assert running(three, SyncBudget(syncs_max=2), disks) == ["a", "c"]
    assert running(three, SyncBudget(parallel=True), disks) == ["a", "b", "c"]


def test_a_total_speed_goes_to_the_most_urgent_syncs():
    three = [contender("a", 1), contender("b", 1), contender("c", 2)]
    assert running(three, SyncBudget(total_speed_kib=1024)) == ["a", "b"]


def test_windows_follow_each_other_at_the_total_speed():
    rate = TotalRate()
    rate.set_speed(2048)
    assert [rate.reserve(2048, 1000) for _ in range(3)] == [1000, 1500, 2000]
    rate.correct(-1024)
    assert rate.reserve(2048, 1000) == 2250
    assert [rate.reserve(2048, 9000) for _ in range(2)] == [9000, 9500]  # Idle time is not saved.
