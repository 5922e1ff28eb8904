"""Planted bugs in the rules for leave records and for the reported health."""

import pytest

from mdcluster.core.local.departures import Departures
from mdcluster.core.local.replica import Replica
from mdcluster.core.model.changes import FailMember
from mdcluster.core.writer.commit.commits import Commits
from tests.sim import scenes
from tests.sim.catching import assert_caught
from tests.sim.planted import PlantedBug
from tests.sim.shutdown_worlds import stays_down
from tests.sim.world import Quirks

KERNEL = Quirks(arrays_outlive_daemon=True)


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
    world.workload.submit_command(FailMember(state.uuid, state.in_sync[0].device, "told to"))


PLANTED_HEALTH = {
    "leave_record_is_waited_for": PlantedBug(
        ((Commits, "note_leave_record", lambda self, pipeline, record: None),),
        scenes.config_factory(stays_down, quirks=KERNEL, fault_phase_us=12_000_000),
        "is waited for",
    ),
    "runs_again_despite_its_leave_record": PlantedBug(
        ((Departures, "honour_leave_record", lambda self, state: None),),
        scenes.config_factory(
            returns_before_its_record_is_read, hosts=5, quirks=KERNEL, fault_phase_us=12_000_000
        ),
        "despite its leave record",
    ),
    "unreleased_writes_are_not_reported": PlantedBug(
        ((Replica, "blocked_arrays", lambda self: []),),
        scenes.config_factory(fails_while_a_node_is_frozen, quirks=KERNEL),
        "(12)",
    ),
}


@pytest.mark.parametrize("name", PLANTED_HEALTH)
def test_is_caught(name):
    assert_caught(name, PLANTED_HEALTH[name])
