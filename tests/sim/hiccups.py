"""Simulated runs in which the default timings must tolerate one transient fault (a hiccup).

These runs check two more invariants. No running host is powered off or reset. The fault causes at
most `TERMS_MAX` new terms, and none if the writer keeps its quorum.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random

from mdcluster.core.model.changes import BumpEventCount
from mdcluster.core.timing import Timing
from tests.sim.faults import SECOND_US
from tests.sim.hosts import Host
from tests.sim.swarm import Run, RunConfig
from tests.sim.world import Quirks, World

SEED_MODULUS = 13
"""Seeds divisible by this number get a hiccup, unless another kind of run takes them first."""
TERMS_MAX = 3

Hiccup = Callable[[World, Host], int]
"""A function that starts a fault, given the writer, and returns how many new terms are allowed."""


def _victims(world: World, writer: Host) -> list[Host]:
    return world.rng.choice(([writer], [world.rng.choice(world.hosts)], world.hosts))


def _random_duration_us(world: World, limit_us: int) -> int:
    return min(world.rng.randrange(limit_us // 5, 2 * limit_us), limit_us)


def pause(world: World, writer: Host) -> int:
    victims, for_us = _victims(world, writer), _random_duration_us(world, 5 * SECOND_US)
    for host in victims:
        host.freeze()
        world.after_us(for_us, host.thaw)
    return TERMS_MAX * (writer in victims)


def cut(world: World, writer: Host) -> int:
    victims = _victims(world, writer)
    pairs = {(a.index, b.index) for a in victims for b in world.hosts if a is not b}
    pairs |= {(b, a) for a, b in pairs}
    world.network.cut_pairs(pairs)
    world.after_us(_random_duration_us(world, 5 * SECOND_US), world.network.heal_pairs, pairs)
    return TERMS_MAX * (writer in victims)


def slow_election(world: World, writer: Host) -> int:
    """All state directories are slow while the writer is replaced."""
    for host in world.hosts:
        host.fsync_delay_us = _random_duration_us(world, 2 * SECOND_US)
    writer.freeze()
    world.after_us(5 * SECOND_US, writer.thaw)
    return TERMS_MAX


def stalled_follower(world: World, writer: Host) -> int:
    """A follower's fsync exceeds every deadline, but delays only a periodic refresh."""
    host = world.rng.choice([host for host in world.hosts if host is not writer])
    host.fsync_delay_us = 19 * SECOND_US
    world.after_us(SECOND_US, setattr, host, "fsync_delay_us", 0)
    world.workload.submit_command(BumpEventCount(world.workload.arrays[0]), at=writer)
    return 0


def busy_takeover(world: World, writer: Host) -> int:
    """The writer dies, and its successor needs longer than a lease to commit all entries again."""
    for host in world.hosts:
        host.entry_cost_us = 300_000 // (len(world.hosts) - 2)
    writer.crash(power=True)
    world.after_us(7 * SECOND_US, _check_fenced, world, writer)
    return 2


def _check_fenced(world: World, dead: Host) -> None:
    if not world.event_counts["fence_delays_over"]:
        world.check.fail(f"(9) the fencing of {dead.name} has not begun after 7 s")


HICCUPS = (pause, cut, slow_election, stalled_follower, busy_takeover)


def hiccup_config(seed: int) -> RunConfig:
    rng = Random(f"hiccup {seed}")
    return config_with(rng.choice(HICCUPS), rng.choice((3, 3, 5)))


def config_with(hiccup: Hiccup, hosts: int = 3) -> RunConfig:
    return RunConfig(
        script=partial(_begin, hiccup),
        hosts=hosts,
        arrays=6 if hiccup is busy_takeover else 1,
        assume_clean=True,
        drift=True,
        timing=Timing(watchdog_ms=0 if hiccup in (slow_election, busy_takeover) else 10_000),
        quirks=Quirks(arrays_outlive_daemon=True, fence_agent=True),
        fault_phase_us=(16 if hiccup in (pause, cut) else 23) * SECOND_US,
    )


def _begin(hiccup: Hiccup, run: Run) -> None:
    world = run.world
    world.must_stay_up = True
    world.workload.pause_us = SECOND_US // 2
    world.event_counts["hiccups"] += 1

    def strike() -> None:
        writer = _writer(world)
        limit = writer.write_gate[0] + hiccup(world, writer)
        world.at_us(end_us, _check_elected, world, limit)

    end_us = world.now_us + run.config.fault_phase_us - 1
    world.after_us(3 * SECOND_US, strike)


def _writer(world: World) -> Host:
    writers = [host for host in world.hosts if host.up and host.is_write_gate_open()]
    if not writers:
        world.check.fail("(9) elections do not end: there is no writer")
    return writers[0]


def _check_elected(world: World, limit: int) -> None:
    term = _writer(world).write_gate[0]
    if term > limit:
        world.check.fail(f"(9) elections do not end: term {term}, expected at most {limit}")
