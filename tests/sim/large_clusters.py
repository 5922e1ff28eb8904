"""The rules for clusters of many arrays, applied to the few arrays of a simulated run."""

from contextlib import contextmanager, nullcontext
from unittest.mock import patch

from mdcluster.core.events import SlotRead
from mdcluster.core.writer.commit import superblock_pacer
from tests.sim.workload import Workload

TURN_US = 5_000_000


def is_large(seed):
    """Treat the cluster of every fifth seed as large, except for the fixed seeds of CI."""
    return seed >= 1000 and seed % 5 == 0


def limits_for(seed):
    return as_large() if is_large(seed) else nullcontext()


@contextmanager
def as_large():
    """Lower the limits. Hosts also take turns at writing, or no bitmap slot would ever be blank."""
    write = Workload._write

    def write_in_turn(workload, host, array):
        now_us = workload.world.now_us
        has_turn = (now_us // TURN_US + host.index + ord(array.uuid[-1])) % 2
        if has_turn or now_us < workload.all_write_until_us:
            write(workload, host, array)

    with (
        patch.multiple(superblock_pacer, UNPACED_ARRAYS_MAX=0, WRITES_MAX=1),
        patch.object(Workload, "_write", write_in_turn),
    ):
        yield


def read_slot(host, effect):
    """Read a bitmap slot now, and answer later, when the result may be outdated."""
    world = host.world
    disks = [world.disk_of(member.device) for member in effect.state.in_sync]
    is_blank = all(
        disk is not None
        and disk.is_readable_by(host.index)
        and not (disk.rolled_back or disk.bits[effect.slot.index])
        for disk in disks
    )
    world.event_counts["blank slots"] += is_blank
    world.check.slots_read.add((effect.term, effect.array, effect.slot))
    delay_us = world.rng.choice((100, 1000, 100_000))
    host.later(delay_us, host.step_core, SlotRead(effect, is_blank))
