"""Fault scripts for array stops and bitmap changes. `scenes.py` explains how they are run."""

from mdcluster.core.model.array import BitmapMode
from mdcluster.core.model.changes import SetBitmap, StopArray
from tests.sim.disks import BLOCK_SECTORS
from tests.sim.scenes import _others, _writer


def stop_while_mounted(run):
    """An administrator stops the array on all nodes while one node has it mounted."""
    world = run.world
    for array in world.hosts[0].md.arrays.values():
        array.mounted = True
        world.workload.submit_command(StopArray(array.uuid))


def writer_stops_in_resync(run):
    """A new array is stopped on the writer alone, while the writer is resyncing it."""
    world, writer = run.world, run.world.hosts[_writer(run)]
    world.workload.pause_us = 500_000
    uuid = world.workload.create(2)
    for disk in list(world.disks.values())[-2:]:
        disk.slow_us = 20_000

    def stop():
        array = writer.md.arrays.get(uuid)
        if array is None or array.sync is None or not array.sync.copying:
            world.after_us(5_000, stop)
        else:
            world.workload.submit_command(StopArray(uuid, writer.node), at=writer)

    stop()


def crash_while_bitmap_is_added(run):
    """A follower dies with writes in flight, before applying the commit that adds a bitmap."""
    world = run.world
    host, uuid = world.hosts[_others(run, _writer(run))[0]], world.workload.arrays[0]
    next(iter(world.disks.values())).slow_us = 60_000

    def crash():
        if all(state.bitmap is BitmapMode.NONE for state in world.check.newest_arrays()):
            world.after_us(1_000, crash)
        else:
            host.crash()

    world.after_us(300_000, world.workload.submit_command, SetBitmap(uuid, True))
    crash()


def new_chunk_for_a_bitmap_in_use(run):
    run.world.workload.submit_command(
        SetBitmap(run.world.workload.arrays[0], True, 8 * BLOCK_SECTORS)
    )
