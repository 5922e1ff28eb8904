"""The check of invariant 8: a spectator stops reading a dropped member within a bounded time."""

from mdcluster.core.effects import Apply, LeaveArray
from mdcluster.core.events import Applied
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import FailMember


def _readable(state):
    shared = state.running and not state.exclusive
    return {member.device for member in state.in_sync} if shared else set()


class DroppedMembers:
    """The time at which each member became unsafe for spectators to read."""

    def __init__(self, world):
        self.world = world
        self.newest = {}
        self.since_us = {}
        self.bound_us = 0

    def applying(self, entry):
        old = self.newest.get(entry.key)
        if old is not None and old.version >= entry.version:
            return
        self.newest[entry.key] = entry
        readable = _readable(entry.state)
        for device in readable:
            self.since_us.pop((entry.key, device), None)
        dropped = _readable(old.state) - readable if old else ()
        for device in dropped:
            self.since_us[entry.key, device] = self.world.now_us
        if dropped and self.bound_us:
            self.world.after_us(self.bound_us + 1, self._check_all)

    def _check_all(self):
        for host in self.world.hosts:
            if host.up:
                host.reads.check(kernel=host.arrays_outlive_daemon and not host.frozen)


class SpectatorReads:
    """One daemon's read leases, and the members that it would read as a spectator."""

    def __init__(self, host):
        self.host = host
        self.dropped = host.dropped
        self.until_ms = {}
        self.states = {}  # by array: the last applied entry and the entries being applied

    def allow(self, effect):
        self.until_ms[effect.array] = effect.until_ms
        self.host.world.event_counts["read_leases" if effect.until_ms else "reads_blocked"] += 1
        self.check()

    def on_effect(self, effect):
        if isinstance(effect, Apply) and isinstance(effect.entry.state, ArrayState):
            self.dropped.applying(effect.entry)
            if self.host.spectator:
                self.states.setdefault(effect.entry.key, []).append(effect.entry)
                self.check()
        elif isinstance(effect, LeaveArray):
            self.states.pop(effect.array, None)

    def on_event(self, event):
        if not self.host.spectator:
            return
        timing = self.host.core.env.timing
        bound_ms = 4 * timing.election_max_ms + len(self.dropped.newest) // 8 * timing.heartbeat_ms
        self.dropped.bound_us = max(self.dropped.bound_us, 1000 * bound_ms)
        if isinstance(event, Applied) and not event.problem and event.key in self.states:
            self.states[event.key] = [
                e for e in self.states[event.key] if e.version >= event.version
            ]

    def serves_reads(self, array, *, kernel=False):
        """Whether reads succeed. With `kernel`, they succeed until the daemon blocks them."""
        until_ms = self.until_ms.get(array)
        return until_ms is None or until_ms > (0 if kernel else self.host.clock_ms())

    def check(self, *, kernel=False):
        world = self.host.world
        for array, entries in self.states.items():
            if not self.serves_reads(array, kernel=kernel):
                continue
            for device in sorted(set().union(*(_readable(entry.state) for entry in entries))):
                age_us = world.now_us - self.dropped.since_us.get((array, device), world.now_us)
                if age_us > self.dropped.bound_us:
                    world.check.fail(
                        f"(8) {self.host.name} reads {device} {age_us // 1000} ms after it was "
                        "dropped"
                    )


def spectator_misses_a_failure(run):
    """The spectator is cut off while a member fails. Once reconnected, it must serve reads."""
    world = run.world
    spectator, array = world.hosts[-1], world.workload.arrays[0]

    def cut():
        pairs = {(host.index, spectator.index) for host in world.hosts[:-1]}
        world.network.cut_pairs(pairs | {(b, a) for a, b in pairs})
        world.workload.submit_command(
            FailMember(array, world.array(array).in_sync[0].device, "told to")
        )

    def look():
        if not spectator.reads.serves_reads(array):
            world.check.fail(f"(9) {spectator.name} has caught up, but serves no reads")

    world.after_us(500_000, cut)
    world.after_us(5_000_000, world.network.heal)
    world.after_us(7_500_000, look)
