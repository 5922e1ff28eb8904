"""Planted bugs for I/O errors on a member that has, or is about to have, the last copy of data."""

from dataclasses import replace

import pytest

from mdcluster.core.local.departures import Departures
from mdcluster.core.model.changes import FailMember, StartArray, StopArray
from tests.sim.catching import assert_caught
from tests.sim.disks import EVERY_HOST
from tests.sim.faults import SECOND_US
from tests.sim.mdmodel import MdArray
from tests.sim.planted import PlantedBug
from tests.sim.scenes import config_factory
from tests.sim.world import Quirks


def mirror_fails_as_a_member_is_dropped(run):
    """The only host that runs the array drops a member just as --fail of its mirror commits."""
    world = run.world
    world.workload.io_until_us = 0  # an array with I/O in flight would refuse to stop
    uuid = world.workload.arrays[0]
    dropped, failed = (member.device for member in world.array(uuid).in_sync)

    def drop():
        if world.check.newest_seen[uuid].state.member(failed).state != "faulty":
            world.after_us(100, drop)
            return
        array = only.md.arrays[uuid]
        array.member_error(array.member(dropped), "write error")

    only, *others = world.hosts
    for host in others:
        world.workload.submit_command(StopArray(uuid, host.node))
    world.after_us(SECOND_US, world.workload.submit_command, FailMember(uuid, failed, "told to"))
    world.after_us(SECOND_US, drop)


def torn_write_and_two_stops(run):
    """In a degraded raid10 without a bitmap, a last copy refuses a write that its mirror takes."""
    world = run.world
    world.workload.pause_us, world.workload.bitmap = 10_000, False
    uuid = world.workload.create(3, raid10=(3, 2, 1), assume_clean=True)

    def degrade():
        first, second, _ = (member.device for member in world.array(uuid).in_sync)
        world.workload.submit_command(FailMember(uuid, first, "told to"))
        disk = world.disk_of(second)
        world.after_us(500_000, disk.bad_writes.add, EVERY_HOST)
        world.after_us(1_500_000, disk.clear_faults)

    def pause():
        world.workload.io_until_us = 0

    world.after_us(500_000, degrade)
    world.after_us(1_900_000, pause)
    for at_us in range(2_500_000, 5 * SECOND_US, 250_000):
        world.after_us(at_us, world.workload.submit_command, StopArray(uuid))
    world.after_us(5 * SECOND_US, world.workload.submit_command, StartArray(uuid))


def leave_cleanly(self, ev, array_left=Departures.array_left):
    array_left(self, replace(ev, clean=True))


PLANTED = {
    "apply_without_the_last_copy_is_retried": PlantedBug(
        ((Departures, "leave_if_last_copy_lost", lambda self, array: None),),
        config_factory(mirror_fails_as_a_member_is_dropped, disks=2, assume_clean=True),
        "is not settled",
    ),
    "stop_forgets_a_torn_write": PlantedBug(
        ((Departures, "array_left", leave_cleanly),),
        config_factory(torn_write_and_two_stops, arrays=0, fault_phase_us=6 * SECOND_US),
        "differs with no bit set",
    ),
    "torn_write_is_not_completed": PlantedBug(
        ((MdArray, "_retry_on_last_copies", lambda self, write: True),),
        config_factory(
            torn_write_and_two_stops,
            arrays=0,
            fault_phase_us=6 * SECOND_US,
            quirks=Quirks(kernel_md=True),
        ),
        "differs with no bit set",
    ),
}


@pytest.mark.parametrize("name", sorted(PLANTED))
def test_violation_returns_only_without_its_fix(name):
    assert_caught(name, PLANTED[name])
