"""Which completed starts make a node count as busy, and for how long."""

import pytest

from mdcluster.core.config import NodeConfig
from mdcluster.core.env import Env
from mdcluster.core.model.cluster import Entry
from mdcluster.core.model.ids import CommitVersion
from mdcluster.core.timing import Timing
from mdcluster.core.writer.commit.pipeline import Pipeline, UnappliedCommit
from mdcluster.core.writer.commit.start_progress import GAP_MAX_MS, SERIES_MAX_MS, StartProgress
from tests.support.writer_world import INCARNATIONS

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

    def acknowledge(self, number, version=START, after_ms=1000):
        """Return whether the node is busy afterwards."""
        self.env.now_ms += after_ms
        self.progress.on_applied(str(number), NODE, version)
        self.pipelines[str(number)].applied_by[NODE] = version
        return self.progress.is_busy(NODE)


def test_a_node_is_busy_from_its_first_start_until_its_last():
    starts = Starts(3)
    assert not starts.progress.is_busy(NODE)
    assert [starts.acknowledge(number) for number in range(3)] == [True, True, False]
    assert starts.progress.last_progress_ms(NODE) == starts.env.now_ms
    assert starts.progress.last_progress_ms(OTHER) == 0


def test_a_single_start_is_no_series():
    starts = Starts(1)
    assert not starts.acknowledge(0)
    assert starts.progress.last_progress_ms(NODE) == 0


def test_an_endless_series_stops_counting():
    gap_ms = GAP_MAX_MS - 1
    count = SERIES_MAX_MS // gap_ms + 3
    starts = Starts(2 * count)
    busy = [starts.acknowledge(number, after_ms=gap_ms) for number in range(2 * count - 1)]
    assert all(busy[: count - 2]) and not any(busy[count:])
    assert starts.progress.last_progress_ms(NODE) == gap_ms + SERIES_MAX_MS


def test_a_start_that_the_node_has_given_up_is_no_progress():
    starts = Starts(3)
    starts.pipelines["0"].apply_errors[NODE] = "md refuses"
    assert not starts.acknowledge(0)
    assert not starts.acknowledge(1, version=START.next(1))


@pytest.mark.parametrize(
    ("field", "trouble"), [("apply_errors", "md refuses"), ("disk_waits", (0, "I/O error"))]
)
def test_a_start_in_trouble_is_no_queue(field, trouble):
    starts = Starts(2)
    getattr(starts.pipelines["0"], field)[NODE] = trouble
    assert not starts.acknowledge(1)
