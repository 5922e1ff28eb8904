"""Worlds with a reshape and then a shutdown that needs a leave record.

Random commands and faults reach both so seldom that a few hundred seeds could miss them.
"""

from tests.sim import scenes
from tests.sim.world import Quirks

SEED_MODULUS = 31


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


def _reshape_and_shut_down(run):
    run.world.after_us(run.rng.randrange(1, 1_000_000), run.world.workload.change_raid_disks)
    stays_down(run)


shutdown_config = scenes.config_factory(
    _reshape_and_shut_down,
    assume_clean=True,
    quirks=Quirks(arrays_outlive_daemon=True),
    fault_phase_us=12_000_000,
)
