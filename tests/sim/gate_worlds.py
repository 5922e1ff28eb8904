"""Simulated runs with error gates: a series of path outages, with commits and daemon restarts.

These runs check two more invariants. A member is failed only if its outage exceeds the retry time
and spares another member. No node leaves the array, even if it alone cannot reach the last copy.
"""

from functools import partial
from random import Random

from mdcluster.core.model.array import MemberState
from mdcluster.core.model.changes import BumpEventCount
from tests.sim.disks import EVERY_HOST
from tests.sim.error_gates import GatedShell
from tests.sim.faults import SECOND_US
from tests.sim.network import NetworkQuality
from tests.sim.swarm import RunConfig
from tests.sim.world import Quirks

SEED_MODULUS = 19
"""Seeds divisible by this number use error gates, unless another kind of run takes them first."""
RETRY_US = Quirks().path_retry_ms * 1000
POLL_US = 100_000


class Outages:
    """Injects outages in turn. Each public method starts one, and returns its duration in us."""

    def __init__(self, kinds, restarts, run):
        self.run, self.world, self.rng = run, run.world, run.rng
        self.kinds, self.restarts = kinds, restarts
        self.uuid = self.world.workload.arrays[0]
        self.may_fail = set()
        self._check()
        self._next()

    def short(self):
        return self._cut(
            self.rng.choice(self._members()), self._random_host_or_all(), self._short_us()
        )

    def of_all(self):
        """Make all members unreachable for longer than the retry time. They return one by one."""
        host, for_us = self._random_host_or_all(), self._long_us()
        return max(self._cut(one, host, for_us + self._short_us()) for one in self._members())

    def long(self):
        device = self.rng.choice(self._members())
        self.may_fail.add(device)
        return self._cut(device, self._random_host_or_all(), self._long_us())

    def crossed(self):
        """Two hosts each lose a different member. Slow commits make their reports overlap."""
        devices, for_us = self._members()[:2], self._long_us()
        self.may_fail.update(devices)
        for host in self.world.hosts:
            host.fsync_delay_us = self.rng.randrange(150_000)
            self.world.after_us(for_us, setattr, host, "fsync_delay_us", 0)
        hosts = self.rng.sample(range(len(self.world.hosts)), len(devices))
        return max(self._cut(*pair, for_us) for pair in zip(devices, hosts, strict=True))

    def _members(self):
        return [member.device for member in self.world.array(self.uuid).in_sync]

    def _random_host_or_all(self):
        return self.rng.choice((EVERY_HOST, self.rng.randrange(len(self.world.hosts))))

    def _short_us(self):
        return self.rng.randrange(RETRY_US // 20, RETRY_US * 9 // 10)

    def _long_us(self):
        return self.rng.randrange(RETRY_US * 3 // 2, 4 * RETRY_US)

    def _cut(self, device, host, for_us):
        disk = self.world.disk_of(device)
        self.world.log(None, device, "is unreachable for host", host, "for", for_us, "us")
        disk.bad_reads.add(host)
        disk.bad_writes.add(host)
        self.world.after_us(for_us, disk.clear_faults)
        return for_us

    def _next(self):
        world = self.world
        if not world.in_fault_phase:
            return
        if not self._last_outage_is_over():
            world.after_us(POLL_US, self._next)
            return
        kind = self.rng.choice(self.kinds)
        world.event_counts[f"outages, {kind}"] += 1
        for_us = getattr(self, kind)()
        if self.rng.random() < 0.6:  # commit something, so that superblocks are written meanwhile
            at_us = self.rng.randrange(for_us // 2)
            world.after_us(at_us, world.workload.submit_command, BumpEventCount(self.uuid))
        if self.rng.random() < self.restarts:
            world.after_us(self.rng.randrange(for_us), self._restart)
        world.after_us(for_us + POLL_US, self._next)

    def _last_outage_is_over(self):
        """Whether all hosts have seen the last outage end, so that the next cannot extend it."""
        arrays = [host.md.arrays.get(self.uuid) for host in self.world.hosts]
        if not all(array and array.host.up and array.clean for array in arrays):
            return False
        if any(x.parked or any(gate.in_outage for gate in x.gates.values()) for x in arrays):
            return False
        if any(
            host.core.term and host.core.term.commits.outages._since_ms for host in self.world.hosts
        ):
            return False  # a superblock write has failed, and its retry is still pending
        return not self.world.check.superblocks_behind(self.world.array(self.uuid))

    def _restart(self):
        if not self.world.in_fault_phase:
            return
        host = self.rng.choice(self.world.hosts)
        host.crash()
        self.world.after_us(self.rng.randrange(1000, 2 * SECOND_US), self.run.boot, host)

    def _check(self):
        world = self.world
        world.after_us(POLL_US, self._check)
        state = world.array(self.uuid)
        for member in state.members if state else ():
            if member.state is MemberState.FAULTY and member.device not in self.may_fail:
                world.check.fail(f"(9) {member.device} is failed for a short or a total outage")
        if world.event_counts["LeaveArray"]:
            world.check.fail("(9) a node leaves the array for an outage")


def install_gates(run):
    world, make_core = run.world, run.world.make_core

    def gated_core(host):
        core = make_core(host)
        core.reconfigure(path_retry_ms=world.quirks.path_retry_ms)
        return core

    world.make_core, world.make_shell = gated_core, GatedShell
    world.workload.pause_us = 60_000


def config_with(*kinds, restarts=0.0, stalls=False, **options):
    return RunConfig(
        setup=install_gates,
        script=partial(Outages, kinds, restarts),
        assume_clean=True,
        quirks=Quirks(kernel_md=True, arrays_outlive_daemon=True, sync_stop_blocks_md=stalls),
        **options,
    )


def error_gate_config(seed):
    rng = Random(f"gates {seed}")
    return config_with(
        *("short", "short", "of_all", "long", "crossed", "crossed"),
        restarts=rng.choice((0.0, 0.5, 1.0)),
        stalls=rng.random() < 0.5,
        hosts=rng.choice((3, 3, 4)),
        disks=rng.choice((2, 2, 3)),
        raid10=rng.choice((None, None, None, (4, 2, 1), (3, 2, 1))),
        drift=True,
        network_quality=NetworkQuality(
            delay_max_us=rng.choice((1_000, 20_000)),
            loss=rng.choice((0.0, 0.0, 0.1)),
            in_order=rng.random() < 0.6,
        ),
    )
