"""The daemons' work grows no faster than the number of arrays. These are counts, not times.

For the takeover and the cold start, each array has a failover.
"""

import signal
import time
from collections import Counter
from contextlib import contextmanager
from itertools import product

import pytest

from mdcluster.scheduling.scheduler import IDLE_THREADS_MAX
from tests.vm.cluster.counted_daemon import KINDS
from tests.vm.cluster.many_arrays import ManyArrays, booted
from tests.vm.lab.fencing import FenceMode
from tests.vm.lab.uml import fast_clock

pytestmark = pytest.mark.kernel("6.12")

FEW, MANY = 2, 16
GROWTH_MAX = 10
SMALL_COUNT = 4
"""A count below this says nothing about growth: a pool may just have had an idle thread."""
EXTRA_ELECTIONS_MAX = 2
WINDOW_S = 6
"""Two periods of the header poll."""
WAITING_RATES_MAX = {"opens": 50, "ioctls": 12, "threads": 0.25, "commits": 0, "scans": 0.25}
"""For each waiting array and second. Periodic checks take less than half of that. They cannot be
measured for comparison, since some of their periods are longer than the window."""


class Counted(ManyArrays):
    @property
    def command(self):
        return *fast_clock(), "python", "-m", "tests.vm.cluster.counted_daemon"

    def totals(self, name):
        """Return the counts of all daemons that this guest has run."""
        reports = len(self.events(name, "counts"))
        self.daemons[name].signal(signal.SIGUSR2, group=False)
        self.until(lambda: len(self.events(name, "counts")) > reports, "the daemon's counts")
        reports = self.events(name, "counts")
        return Counter({kind: sum(report[kind] for report in reports) for kind in KINDS})

    @contextmanager
    def counting(self, costs, event, *names):
        before = {name: self.totals(name) for name in names or self.daemons}
        began_s = time.monotonic()
        yield
        costs[event] = Counter(seconds=time.monotonic() - began_s)
        for name, old in before.items():
            costs[event] += self.totals(name) - old

    @contextmanager
    def without_quorum_and_box(self):
        """Make node2's arrays wait for a lease, a path and a commit, all at once."""
        disks = [self.lab["node2"].disks[name] for name in ("quorum", "d2")]
        self.lab.fence.mode = FenceMode.FAILS
        self.freeze("node1")
        for disk in disks:
            disk.fail()
        self.until(
            lambda: all(one["waiting_s"] > 10 for one in self.records("node2").values()),
            "the gates have given up on the box",
        )
        yield
        for disk in disks:
            disk.heal()
        self.daemons["node1"].signal(signal.SIGCONT)
        self.settle()
        self.lab.fence.mode = FenceMode.WORKS


def costs_of(arrays, kernel):
    costs = {}
    with booted(arrays, kernel) as lab:
        cluster = Counted(lab)
        cluster.start_all()
        cluster.create_arrays(arrays)
        cluster.settle()
        with cluster.counting(costs, "idle"):
            time.sleep(WINDOW_S)
        with cluster.counting(costs, "dead box"):
            cluster.kill_box()
        term = cluster.status("node2").term
        with cluster.counting(costs, "return"):
            cluster.revive_box()
        # The role moves once. A busy machine can add elections, and each commits all arrays again.
        elections = cluster.status("node2").term - term - 1
        costs["return"]["commits"] -= min(max(elections, 0), EXTRA_ELECTIONS_MAX) * arrays
        cluster.settle()
        with cluster.counting(costs, "restart"):
            cluster.restart_writer()
        cluster.settle()
        with cluster.without_quorum_and_box(), cluster.counting(costs, "waiting", "node2"):
            time.sleep(WINDOW_S)
        cluster.add_failovers()
        with cluster.counting(costs, "takeover", "node2"):
            cluster.take_over()
        cluster.until_healthy()
        # Each boot begins a new log, so the totals are those of the cold start.
        costs["cold start"] = Counter(seconds=cluster.cold_start())
        for name in cluster.daemons:
            costs["cold start"] += cluster.totals(name)
        cluster.until_healthy()
        assert not cluster.differing_arrays()
    return costs


def test_eight_times_the_arrays_cost_at_most_ten_times_as_much(kernel):
    few, many = costs_of(FEW, kernel), costs_of(MANY, kernel)
    for event, cost in many.items():
        print("figure:", event, {kind: (few[event][kind], cost[kind]) for kind in KINDS})
    assert all(many["restart"][kind] for kind in KINDS), "a counter is broken"

    def limit(event, kind):
        # The periodic checks go on during an event, and their number depends on luck and on load.
        periodic = many["idle"][kind] / many["idle"]["seconds"] * many[event]["seconds"]
        return GROWTH_MAX * max(few[event][kind], SMALL_COUNT) + periodic

    checked = [*product(("dead box", "restart", "takeover", "cold start"), KINDS)]
    checked += [("return", "commits"), ("return", "scans")]
    assert not [(event, kind) for event, kind in checked if many[event][kind] > limit(event, kind)]

    waiting = many["waiting"]
    # The scheduler's idle threads end between two scans, so each scan starts them anew.
    waiting["threads"] -= waiting["scans"] * IDLE_THREADS_MAX
    rates = {kind: waiting[kind] / waiting["seconds"] / (MANY // 2) for kind in KINDS}
    assert not {kind: rate for kind, rate in rates.items() if rate > WAITING_RATES_MAX[kind]}
