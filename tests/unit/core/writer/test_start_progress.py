"""Which starts count as progress, or make the writer busy, and for how long."""

from mdcluster.core.config import NodeConfig
from mdcluster.core.env import Env
from mdcluster.core.model.cluster import Entry
from mdcluster.core.model.ids import CLUSTER_KEY, CommitVersion
from mdcluster.core.timing import Timing
from mdcluster.core.writer.commit.pipeline import Pipeline, UnappliedCommit
from mdcluster.core.writer.commit.start_progress import (
    BUSY_MAX_MS,
    GAP_MAX_MS,
    SERIES_MAX_MS,
    StartProgress,
)
from tests.support.writer_world import INCARNATIONS
from tests.unit.requests import kit

NODE, OTHER = INCARNATIONS[:2]
START = CommitVersion(1, 2)


class Starts:
    """A node that has this many arrays to start."""

    def __init__(self, count):
        self.env, nodes = Env(NodeConfig(NODE, "a", Timing(), seed=1)), frozenset({NODE})
        self.pipelines = {key: Pipeline(key) for key in map(str, range(count))}
        for key, pipeline in self.pipelines.items():
            commit = UnappliedCommit(Entry(key, START, None, ()), nodes, None, starts_on=nodes)
            pipeline.unapplied.append(commit)
        self.progress = StartProgress(self.env, self.pipelines)
        self.pipelines[CLUSTER_KEY] = Pipeline(CLUSTER_KEY)
        self.pipelines[CLUSTER_KEY].committed = Entry(CLUSTER_KEY, START, kit.CLUSTER, ())

    def acknowledge(self, number, version=START, after_ms=1000):
        """Return whether that counts as progress."""
        self.env.now_ms += after_ms
        self.progress.on_applied(str(number), NODE, version)
        self.pipelines[str(number)].applied_by[NODE] = version
        return self.progress.last_progress_ms(NODE) == self.env.now_ms

    def is_busy_after(self, wait_ms):
        self.env.now_ms += wait_ms
        return self.progress.is_writer_busy()


def test_each_start_of_a_series_is_progress_of_its_node():
    starts = Starts(3)
    assert all(map(starts.acknowledge, range(3)))
    assert starts.progress.last_progress_ms(OTHER) == 0


def test_a_single_start_is_no_series():
    starts = Starts(1)
    assert not starts.is_busy_after(1) and not starts.acknowledge(0)


def test_an_endless_series_stops_counting():
    gap_ms = GAP_MAX_MS - 1
    count = SERIES_MAX_MS // gap_ms + 3
    starts = Starts(2 * count)
    counted = [starts.acknowledge(number, after_ms=gap_ms) for number in range(2 * count - 1)]
    assert all(counted[: count - 2]) and not any(counted[count:])
    assert starts.progress.last_progress_ms(NODE) == gap_ms + SERIES_MAX_MS


def test_a_start_that_the_node_has_given_up_is_no_progress():
    starts = Starts(3)
    starts.pipelines["0"].apply_errors[NODE] = "md refuses"
    assert not starts.acknowledge(0)
    assert not starts.acknowledge(1, version=START.next(1))


def test_a_start_that_completes_after_a_late_probe_is_progress():
    starts = Starts(2)
    starts.pipelines["0"].disk_waits[NODE] = 0, "it does not answer"
    assert starts.is_busy_after(1) and starts.acknowledge(0)


def test_a_failed_start_is_no_queue():
    starts = Starts(2)
    starts.pipelines["0"].apply_errors[NODE] = "md refuses"
    assert not starts.is_busy_after(1) and not starts.acknowledge(1)


def test_the_writer_is_busy_until_its_last_start_but_one():
    starts = Starts(3)
    assert starts.is_busy_after(1)
    assert starts.acknowledge(0) and starts.is_busy_after(1)
    assert starts.acknowledge(1) and not starts.is_busy_after(1)


def test_starts_that_hang_count_for_a_limited_time():
    starts, asks = Starts(2), BUSY_MAX_MS // 1000
    assert [starts.is_busy_after(1000) for _ in range(asks + 9)] == asks * [True] + 9 * [False]
    assert not starts.is_busy_after(2 * GAP_MAX_MS)
