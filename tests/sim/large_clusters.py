"""The rules for clusters of many arrays, applied to the few arrays of a simulated run."""

from contextlib import nullcontext
from unittest.mock import patch

from mdcluster.core.leader.commit import _superblock_pacer
from mdcluster.core.model._blank_slots import SlotRead


def limits_for(seed):
    """Treat the cluster of every third seed as large, except for the fixed seeds of CI."""
    if seed < 1000 or seed % 3:
        return nullcontext()
    return patch.multiple(_superblock_pacer, UNPACED_ARRAYS_MAX=0, WRITES_MAX=1)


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
    delay_us = world.rng.choice((100, 1000, 100_000))
    host.later(delay_us, host.step_core, SlotRead(effect, is_blank))
