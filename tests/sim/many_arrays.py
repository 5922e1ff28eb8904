"""A cluster of many arrays on the shipped timings, with error gates and a slow driver.

Three of every four arrays are exclusive, and the hosts own them in turn. The second member of each
array is in one storage box. The driver does one thing at a time, so each array's work delays all
the others.
"""

from collections import Counter

from mdcluster.core.effects import Apply, SetSuspendedRange, SuspendAllWrites
from mdcluster.core.events import RestartRequested, ShutdownRequested
from mdcluster.core.model.changes import SetExclusive
from mdcluster.core.timing import Timing
from tests.sim.cores import node_core
from tests.sim.disks import EVERY_HOST
from tests.sim.error_gates import GatedArray, GatedShell
from tests.sim.faults import SECOND_US
from tests.sim.gate_worlds import install_gates
from tests.sim.swarm import Run, RunConfig
from tests.sim.world import Quirks

EFFECT_US = 5000
"""The time for which each effect occupies the driver."""
RESTART_MS = 20_000


class WatchedArray(GatedArray):
    def submit(self, write):
        self.host.world.event_counts["writes that waited"] += self.must_wait(write.block)
        super().submit(write)


class SlowShell(GatedShell):
    array_class = WatchedArray

    def __init__(self, host):
        super().__init__(host)
        self._busy_until_us = 0

    def _start(self, effect):
        now_us = self.world.now_us
        self._busy_until_us = max(self._busy_until_us, now_us) + EFFECT_US
        self.host.later(self._busy_until_us - now_us, super()._start, effect)


class ManyArrays(Run):
    """A settled cluster. Use it in a `with` statement, whose end runs the final checks."""

    def __init__(self, arrays, seed=1):
        quirks = Quirks(
            kernel_md=True, arrays_outlive_daemon=True, fence_agent=True, re_add_delay_ms=2000
        )
        config = RunConfig(
            arrays=arrays, assume_clean=True, timing=Timing(), quirks=quirks, setup=install_gates
        )
        super().__init__(seed, node_core, config)
        self.world.make_shell = SlowShell
        self.world.must_stay_up = True
        self.world.workload.pause_us = SECOND_US
        self.suspended = set()  # the arrays whose writes any host has suspended
        self.syncs_max = 0  # the most syncs at once; all are short enough to count for the pacer
        self._counts_before = Counter()

    def __enter__(self):
        world, workload = self.world, self.world.workload
        for host in world.hosts:
            host.boot()
        self._wait("a writer", self._settled)
        for _ in range(self.config.arrays):
            self._create()
        self.settle()
        self._make_exclusive()
        workload.io_until_us = 3600 * SECOND_US
        for host in world.hosts:
            workload.start_io(host)
        self._check_periodically()
        self._clear_bits_periodically()
        self._watch_effects()
        self.advance(2)
        self._counts_before = self._totals()
        return self

    def __exit__(self, error, *_):
        if error is None:
            self._final_checks()

    def _make_exclusive(self):
        """Give the arrays their owners. The model of md refuses some stops, so this repeats."""
        world, workload = self.world, self.world.workload
        owners = {
            uuid: world.hosts[number % len(world.hosts)].node
            for number, uuid in enumerate(workload.arrays)
            if number % 4
        }
        while shared := [uuid for uuid in owners if not world.array(uuid).exclusive]:
            for uuid in shared:
                workload.submit_command(SetExclusive(uuid, True, owners[uuid]))
            self.settle()

    # --- measurements ---------------------------------------------------------------------

    @property
    def counts(self):
        """The counts of events since the cluster first settled."""
        return self._totals() - self._counts_before

    def _totals(self):
        world = self.world
        return world.event_counts + Counter(
            commits=len(world.check.seen),
            messages=world.network.sent,
            terms=max(host.store.hard_state.term for host in world.hosts),
        )

    @property
    def writer(self):
        return next(host for host in self.world.hosts if host.up and host.is_write_gate_open())

    @property
    def follower(self):
        return next(host for host in self.world.hosts if host is not self.writer)

    def _states(self):
        return self.world.check.newest_arrays()

    def _watch_effects(self):
        on_effect = self.world.on_effect

        def watch(host, effect):
            on_effect(host, effect)
            if isinstance(effect, SuspendAllWrites) and effect.on:
                self.suspended |= host.md.arrays.keys() - effect.spared
            elif isinstance(effect, SetSuspendedRange) and effect.lo_sectors < effect.hi_sectors:
                self.suspended.add(effect.array)
            elif isinstance(effect, Apply):
                self.syncs_max = max(self.syncs_max, sum(bool(s.sync) for s in self._states()))

        self.world.on_effect = watch

    # --- waiting --------------------------------------------------------------------------

    def advance(self, seconds):
        self.world.run_until(self.world.now_us + int(seconds * SECOND_US))

    def settle(self):
        return self._wait("a settled cluster", self._settled)

    def _wait(self, what, is_over):
        """Return the seconds until `is_over` holds."""
        world, began_us = self.world, self.world.now_us
        if not world.run_until(began_us + 120 * SECOND_US, is_over):
            world.check.fail(f"(9) no progress to {what}: " + "; ".join(self.unsettled_reasons()))
        return (world.now_us - began_us) / SECOND_US

    def _all_have_copies(self, copies):
        return all(len(state.in_sync) == copies for state in self._states()) and self._settled()

    # --- the events, each of which returns the seconds that it took -----------------------

    def _box(self):
        return [disk for path, disk in self.world.disks.items() if path.endswith("-1")]

    def box_dies(self):
        for disk in self._box():
            disk.bad_reads.add(EVERY_HOST)
            disk.bad_writes.add(EVERY_HOST)
        return self._wait("degraded arrays", lambda: self._all_have_copies(1))

    def box_returns(self):
        for disk in self._box():
            disk.clear_faults()
        return self._wait("arrays in sync", lambda: self._all_have_copies(2))

    def restart(self, host):
        """Announce a restart and stop the daemon. The host starts the next one by itself."""
        starts = host.starts
        for array in host.md.arrays.values():
            array.mounted = True
        host.deliver(RestartRequested(RESTART_MS))
        host.deliver(ShutdownRequested())
        return self._wait("a restart", lambda: host.starts > starts and self._settled())

    def kill(self, host):
        """Kill the daemon, and start the next one once another node has taken over."""
        host.crash()
        seconds = self._wait("a takeover", self._has_writer)
        host.boot()
        return seconds + self.settle()

    def _has_writer(self):
        return any(host.up and host.is_write_gate_open() for host in self.world.hosts)
