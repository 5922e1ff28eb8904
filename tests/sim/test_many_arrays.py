"""A dead storage box, a restart and a takeover among many arrays, in simulated time and counts."""

import pytest

from mdcluster.core.liveness.write_grace import WriteGrace
from mdcluster.core.writer.pacer import SYNCS_MAX, Pacer
from tests.sim.many_arrays import ManyArrays

FEW, MANY = 4, 32
SEEDS = (1, 2)


def box_dies(cluster):
    seconds = cluster.box_dies()
    cluster.advance(4)  # The first re-add attempts fail in this time.
    assert seconds < 3
    assert cluster.counts["WriteNonces"] > 0
    assert (cluster.counts["terms"], cluster.counts["Fence"]) == (0, 0)


def box_dies_and_returns(cluster):
    """The next re-add attempt is due in 2 s. The writer role then visits the two other owners,
    and stays with the first for 10 s."""
    box_dies(cluster)
    seconds = cluster.box_returns()
    assert cluster.syncs_max <= SYNCS_MAX, "too many syncs at once"
    assert seconds < 17, "the return is slow"
    assert (cluster.counts["terms"], cluster.counts["Fence"]) == (2, 0)


def _assert_invisible(cluster, host, *, terms):
    cluster.advance(4)  # The grace ends in this time.
    counts = cluster.counts
    assert counts["inherited steady"] == len(host.md.arrays) >= cluster.config.arrays // 2
    assert (cluster.suspended, counts["writes that waited"]) == (set(), 0), "writes have waited"
    assert counts["writes_acked"] > cluster.config.arrays
    assert counts["terms"] == terms


def writer_restarts(cluster):
    cluster.restart(host := cluster.writer)
    _assert_invisible(cluster, host, terms=1)


def follower_restarts(cluster):
    cluster.restart(host := cluster.follower)
    _assert_invisible(cluster, host, terms=0)


def writer_is_killed(cluster):
    host = cluster.writer
    assert cluster.kill(host) < 4
    assert cluster.counts["inherited steady"] == len(host.md.arrays)
    assert cluster.counts["terms"] == 1


EVENTS = (box_dies, box_dies_and_returns, writer_restarts, follower_restarts, writer_is_killed)


def play(event, arrays, seed):
    with ManyArrays(arrays, seed) as cluster:
        event(cluster)
        return cluster.counts


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("event", EVENTS)
def test_eight_times_the_arrays_cost_at_most_ten_times_as_much(event, seed):
    few, many = play(event, FEW, seed), play(event, MANY, seed)
    for name in ("commits", "messages"):
        assert 0 < many[name] <= 10 * few[name], name


BUGS = {
    "pacer_admits_all": (Pacer, "admit", lambda *_: True, box_dies_and_returns, "too many syncs"),
    "pacer_keeps_finished_work": (
        Pacer,
        "release",
        lambda *_: None,
        box_dies_and_returns,
        "is slow",
    ),
    "no_write_grace": (WriteGrace, "begin", lambda *_: None, writer_restarts, "have waited"),
}


@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_is_caught(monkeypatch, name):
    *patch, event, text = BUGS[name]
    monkeypatch.setattr(*patch)
    with pytest.raises(AssertionError, match=text):
        play(event, MANY, SEEDS[0])
