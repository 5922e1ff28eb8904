"""The daemon's own fence by reservations, on simulated targets whose aborts may fail or hang.

Each preemption records until when the victim's writes can still land. No fence may be confirmed
before then (invariant 7).
"""

import asyncio
from dataclasses import replace
from enum import Enum, auto
from functools import cache, partial

from mdcluster.core.effects import NEVER
from mdcluster.core.events import Fenced, FenceStarted
from mdcluster.core.writer.reservations import preemption_targets
from mdcluster.fence.chain import FenceChain
from mdcluster.fence.provider import FenceObserver
from mdcluster.fence.reservations.commands import ReservationError
from mdcluster.members.errors import MembersError
from mdcluster.scheduling.workers import IoTimeoutError
from tests.support.fence_builders import build_reservation_fence

WRITE_SETTLE_US = 5_000_000
HANG_MAX_US = 1_000_000


class Abort(Enum):
    """What a target does on PREEMPT AND ABORT."""

    WORKS = auto()
    ENDS_EARLY = auto()  # It reports success while writes go on, as Linux's target does.
    IS_REFUSED = auto()  # Only a plain PREEMPT works.
    FAILS_HALFWAY = auto()  # It removes the key, and then reports an error.
    HANGS = auto()  # It may remove the key, and the LUN answers nothing for a while. A retry works.


@cache
def _event_loop():
    """Return a loop whose clock stands still, so that a busy machine causes no timeout."""
    loop = asyncio.new_event_loop()
    loop.time = lambda: 0.0
    return loop


def run_chain(chain, ask):
    return _event_loop().run_until_complete(chain.fence(ask))


class Observer(FenceObserver):
    def __init__(self, host):
        self._host = host

    def action_started(self, ask, what):
        self._host.step_core(FenceStarted(ask.incarnation, what))


class Targets:
    """The storage. `aborts` are the behaviours from which each disk draws its own."""

    def __init__(self, world, aborts, device_timeout_us):
        self.world, self._aborts, self._device_timeout_us = world, aborts, device_timeout_us
        self.unreservable = set()  # each pair is a host and a device
        self._abort_of = {}
        self._lands_until_us = {}  # by victim and device

    def abort_of(self, device):
        if device not in self._abort_of:
            is_choice = len(self._aborts) > 1
            drawn = self.world.rng.choice(self._aborts) if is_choice else self._aborts[0]
            self._abort_of[device] = drawn
        return self._abort_of[device]

    def remove_key(self, host, device, victim, *, ends_writes):
        """Return whether the victim still had its key."""
        preempted = self.world.disk_of(device).preempted
        if victim in preempted:
            return False
        self.world.log(host, "preempts", victim.boot_id, "on", device)
        preempted.add(victim)
        left_us = 0 if ends_writes else self._device_timeout_us
        self._lands_until_us[victim, device] = self.world.now_us + left_us
        return True

    def provider(self, host, timing):
        keys, targets = _Keys(self, host), partial(preemption_targets, host.core)
        return build_reservation_fence(
            keys,
            targets,
            keys.find,
            timing,
            Observer(host),
            clock_ms=host.clock_ms,
            is_host_up=keys.is_host_up,
        )

    def check_fenced(self, victim, devices):
        for device in devices:
            if self._lands_until_us.get((victim, device), float("inf")) > self.world.now_us:
                self.world.check.fail(
                    f"(7) a write of {victim.boot_id} may land on {device}, but it is called fenced"
                )


class Reservations:
    """Fences by reservations alone, with a short device timeout. A reboot also counts."""

    def __init__(self, world, *aborts):
        self._world, self._targets = world, Targets(world, aborts, WRITE_SETTLE_US)
        self._chains, self._may_hang = {}, Abort.HANGS in aborts

    def delay_max_us(self, victims):
        """Each victim can cost one retry of the fence in each of its two stages."""
        return 2 * victims * 1000 * self._world.timing.retry_max_ms if self._may_hang else 0

    def fence(self, host, ask):
        victim = ask.incarnation
        if ask.successor_seen_ms != NEVER:
            return Fenced(victim, "it has rebooted", ask.last_request_ms, ask.deferred)
        if host.process not in self._chains:
            timing = replace(self._world.timing, device_timeout_ms=WRITE_SETTLE_US // 1000)
            self._chains[host.process] = FenceChain([self._targets.provider(host, timing)])
        result = run_chain(self._chains[host.process], replace(ask, daemon_exited=False))
        if isinstance(result, Fenced):
            needed = preemption_targets(host.core, victim)
            self._targets.check_fenced(victim, needed.deferred if ask.deferred else needed.required)
        elif result.locked_out:
            self._world.event_counts["waits after a preemption"] += 1
        return result


class _Keys:
    """Stands in for one host's `Registrations`. A device's path is its UUID."""

    def __init__(self, targets, host):
        self._targets, self._host, self._world = targets, host, host.world
        self.reserved_since_ms = {}
        self._hangs_until_us, self._hung = {}, set()

    async def find(self, device):
        if self._host.shell.find(device) is None and not self._sees_clone(device):
            raise MembersError(f"{device} was not found")
        return device

    def _sees_clone(self, device):
        return (self._host.index, device) in self._world.assembler.clones

    async def reserve(self, device):
        if self._world.now_us < self._hangs_until_us.get(device, 0):
            raise IoTimeoutError(f"{device} does not answer")
        if (self._host, device) in self._targets.unreservable or self._sees_clone(device):
            raise ReservationError(f"{device} rejects the command")
        if self._host.incarnation in self._world.disk_of(device).preempted:
            raise ReservationError(f"this host's key on {device} is gone")
        self.reserved_since_ms.setdefault(device, self._host.clock_ms())

    async def require_lasting_keys(self, _device, *, retest):
        """The simulated storage keeps its keys in a power cut."""

    async def is_unreachable(self, _device):
        return False

    def can_abort(self, device):
        return self._targets.abort_of(device) is not Abort.ENDS_EARLY

    async def preempt(self, device, victim, *, abort, **_):
        await self.reserve(device)
        remove_key = partial(self._targets.remove_key, self._host, device, victim)
        if not abort or victim in self._world.disk_of(device).preempted:
            return remove_key(ends_writes=False)
        kind, rng = self._targets.abort_of(device), self._world.rng
        if (device, victim) in self._hung:
            kind = Abort.WORKS
        self._world.event_counts[f"aborts, {kind.name.lower()}"] += 1
        if kind in (Abort.WORKS, Abort.ENDS_EARLY):
            return remove_key(ends_writes=kind is Abort.WORKS)
        if kind is Abort.FAILS_HALFWAY or (kind is Abort.HANGS and rng.random() < 0.8):
            remove_key(ends_writes=False)
        if kind is Abort.HANGS:
            self._hung.add((device, victim))
            self._hangs_until_us[device] = self._world.now_us + rng.randrange(HANG_MAX_US)
            raise IoTimeoutError(f"{device} does not answer")
        raise ReservationError(f"{device} reports an error")

    async def is_host_up(self, name):
        other = next(one for one in self._world.hosts if one.name == name)
        return self._world.network.can_ping(self._host, other)
