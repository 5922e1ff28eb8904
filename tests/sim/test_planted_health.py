"""Planted bugs in the rules for leave records and for the reported health."""

import pytest

from mdcluster.core.leader.commits import Commits
from mdcluster.core.local.departures import Departures
from mdcluster.core.local.replica import Replica
from mdcluster.core.model import FailMember
from tests.sim import scenes
from tests.sim.cores import node_core
from tests.sim.planted import Planted, planted
from tests.sim.swarm import run_seed
from tests.sim.world import Quirks

KERNEL = Quirks(outlives=True)


def stays_down(run):
    """All daemons stop in turn. The last one stops without a quorum, and is never restarted."""
    world = run.world
    *others, last = world.hosts
    world.workload.io_until_us = 0
    for number, host in enumerate(world.hosts):
        host.start_again = lambda: None
        world.after_us(1_000_000 + number * 200_000, host.shut_down)

    def check():
        arrays = [array for host in others for array in host.md.arrays.values()]
        if not last.md.arrays and not (arrays and all(array.started for array in arrays)):
            world.check.fail("(9) a daemon that stopped cleanly is waited for")

    for host in others:
        world.after_us(6_000_000, run.boot, host)
    world.after_us(11_000_000, check)


def returns_before_its_record_is_read(run):
    """A node stops while cut off with the writer, and restarts before its leave record is read."""
    world, writer = run.world, scenes._writer(run)
    leaver, *rest = scenes._others(run, writer)
    world.workload.io_until_us = 0
    for host in world.hosts:
        host.reads_leave_records = False

    def cut():
        pairs = {(a, b) for a in (writer, leaver) for b in rest}
        world.network.cut_pairs(pairs | {(b, a) for a, b in pairs})
        world.hosts[leaver].shut_down()

    world.after_us(1_000_000, cut)
    world.after_us(6_500_000, world.network.heal)


def fails_while_a_node_is_frozen(run):
    world, state = run.world, run.world.workload.array()
    world.hosts[scenes._others(run, scenes._writer(run))[0]].freeze()
    world.workload.wish(FailMember(state.uuid, state.in_sync[0].device, "told to"))


PLANTED_HEALTH = {
    "leave_record_is_waited_for": Planted(
        ((Commits, "excuse", lambda self, track, record: None),),
        scenes.mix_of(stays_down, quirks=KERNEL, trouble_us=12_000_000),
        "is waited for",
    ),
    "runs_again_despite_its_leave_record": Planted(
        ((Departures, "before_apply", lambda self, state: None),),
        scenes.mix_of(
            returns_before_its_record_is_read, hosts=5, quirks=KERNEL, trouble_us=12_000_000
        ),
        "despite its leave record",
    ),
    "unreleased_writes_are_not_reported": Planted(
        ((Replica, "unreleased", lambda self: []),),
        scenes.mix_of(fails_while_a_node_is_frozen, quirks=KERNEL),
        "(12)",
    ),
}


@pytest.mark.parametrize("name", PLANTED_HEALTH)
def test_is_caught(name):
    bug = PLANTED_HEALTH[name]
    with planted(bug):
        seeds = range(1, bug.seeds + 1)
        seed = next((s for s in seeds if bug.shows in run_seed(s, node_core, bug.mix())[1]), None)
    assert seed is not None
    assert run_seed(seed, node_core, bug.mix())[1] == ""
