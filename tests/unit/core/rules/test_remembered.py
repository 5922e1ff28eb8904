"""The limits of the failures that the cluster entry remembers."""

from mdcluster.core.model.changes import ClearFailures, RecordFence
from mdcluster.core.model.cluster import ClusterState, FailedFence, Voter
from mdcluster.core.model.failover import (
    DETAIL_BYTES_MAX,
    Failover,
    FailoverConfig,
    Services,
    Volume,
)
from mdcluster.core.rules.failover import remembered
from mdcluster.core.rules.failover.lifecycle import clipped

GROUP = Failover(FailoverConfig(Services((Volume("r"),))))


def test_many_failed_starts_lose_old_details_but_no_node():
    group = GROUP
    for node in "abcdefa":
        group = remembered.with_failed_start(group, node, node * 999)
    assert [one.node for one in group.failed_starts] == [*"bcdefa"]
    details = [one.detail for one in group.failed_starts]
    assert details == [remembered.NO_DETAIL] * 2 + [clipped(node * 999) for node in "defa"]


def test_a_long_detail_is_cut_between_words():
    cut = clipped("änother " * 99)
    assert cut.endswith(" änother ...") and len(cut.encode()) <= DETAIL_BYTES_MAX
    assert len(clipped("x" * 999)) == DETAIL_BYTES_MAX


def test_a_success_of_one_method_keeps_the_failure_of_another():
    cluster = ClusterState("u", "c", (Voter("a", "a"), Voter("b", "b")), level=9)
    for change in (
        RecordFence("a", "agent", "first"),
        RecordFence("a", "agent", "second"),
        RecordFence("a", "reservation", "rejected"),
        RecordFence("b", "agent", "no power"),
        RecordFence("a", "reservation", ""),
        ClearFailures("b"),
    ):
        cluster = remembered.change_failures(cluster, change)
    assert cluster.failed_fences == (FailedFence("a", "agent", "second"),)
