"""Fencing by persistent reservations, which preempts a node's key on every member it may use.

A reserved member accepts I/O only from registered hosts, and a preempted host does not register
again (see `registrations.py`). The fence is confirmed when the node is locked out of all members
that it may use, and its earlier writes were aborted or have had `write_settle_ms` to land. A
lockout counts only while the member has stayed reserved, and only if the member keeps its keys
through a power loss. `preemption_stages` sets the order.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial

from mdcluster.config.fencing import AbortSetting, uses_abort
from mdcluster.core.effects import NEVER, Fence
from mdcluster.core.model.ids import DeviceId, Incarnation
from mdcluster.core.timing import Timing
from mdcluster.core.writer.reservations import PreemptionTargets
from mdcluster.errors import MdclusterError
from mdcluster.fence.provider import Confirmed, FenceObserver, NotConfirmed, reason_to_postpone
from mdcluster.fence.reservations.commands import ReservationError
from mdcluster.fence.reservations.registrations import Registrations
from mdcluster.members.disks.membership import LostMemberError
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.scheduling.tasks import start_job

DEVICE_TIMEOUTS_PER_FENCE = 16
"""A fence attempt may last as long as this many device commands of `probe_deadline_ms` each."""


@dataclass(frozen=True, slots=True)
class Preemption:
    """How far a node is fenced from one member. `problem` says why its writes can still land."""

    locked_out: bool
    problem: str = ""
    unreachable: bool = False
    settle_left_ms: int = 0


@dataclass(frozen=True, slots=True)
class _Lockout:
    """A completed preemption, which counts only while the member stays reserved without a gap."""

    path: str
    reserved_since_ms: int | None
    settled_at_ms: int  # from this time on, no write of the preempted node can be in flight


class ReservationFence:
    """Fences a node by preempting its reservation key on the members.

    `is_host_up` says whether a node's kernel answers, and `has_rebooted` whether its next boot was
    seen. `abort` says where to use PREEMPT AND ABORT.
    `require_member` raises MdclusterError if the path that was found may lead to a clone.
    """

    name = "reservation"

    def __init__(
        self,
        registrations: Registrations,
        targets: Callable[[Incarnation], PreemptionTargets],
        find_path: Callable[[DeviceId], Awaitable[str]],
        timing: Timing,
        observer: FenceObserver,
        *,
        is_host_up: Callable[[str], Awaitable[bool]],
        abort: AbortSetting,
        has_rebooted: Callable[[Incarnation], bool],
        require_member: Callable[[DeviceId, str], Awaitable[None]],
        clock_ms: Callable[[], int] = boottime_ms,
    ) -> None:
        self._require_member = require_member
        self._has_rebooted = has_rebooted
        self.abort = abort
        self._is_host_up = is_host_up
        self._registrations = registrations
        self._targets = targets
        self._find_path = find_path
        self._timing = timing
        self._observer = observer
        self._clock_ms = clock_ms
        self._lockouts: dict[tuple[Incarnation, DeviceId], _Lockout] = {}
        self._background_preemptions: set[asyncio.Task[Preemption]] = set()

    @property
    def deadline_s(self) -> float:
        return DEVICE_TIMEOUTS_PER_FENCE * self._timing.probe_deadline_ms / 1000

    async def fence(self, ask: Fence) -> Confirmed | NotConfirmed:
        if ask.successor_seen_ms != NEVER and (result := self._confirm_after_reboot(ask)):
            return result
        if wait := reason_to_postpone(ask, self._clock_ms()):
            return wait
        targets = self._targets(ask.incarnation)
        if targets.obstacle:
            return NotConfirmed(targets.obstacle)
        if ask.deferred:
            targets = PreemptionTargets(
                targets.deferred, arrays=tuple(frozenset([d]) for d in targets.deferred)
            )
        elif not self._is_locked_out(ask.incarnation, targets.required):
            self._observer.action_started(ask, "its reservation keys are being preempted")
        checked = await asyncio.gather(*map(self._ensure_reserved, targets.required))
        results = {d: one for d, one in zip(targets.required, checked, strict=True) if one.problem}
        # Check again: meanwhile the writer's lease may have expired or another node have come up.
        if obstacle := self._targets(ask.incarnation).obstacle:
            return NotConfirmed(obstacle)
        for device in () if results else targets.optional:
            task = start_job("preemption", self._preempt(ask, device))
            self._background_preemptions.add(task)
            task.add_done_callback(self._background_preemptions.discard)
        results |= await self._lock_out(ask, targets.without_arrays_of(results))
        if problems := [one.problem for one in results.values() if one.problem]:
            unreachable = tuple(device for device, one in results.items() if one.unreachable)
            return NotConfirmed(
                f"{ask.name} is not fenced: {'; '.join(problems[:4])}",
                max((one.settle_left_ms for one in results.values()), default=0),
                unreachable=unreachable,
                locked_out=tuple(device for device, one in results.items() if one.locked_out),
                host_up=bool(unreachable) and not ask.deferred and await self._is_host_up(ask.name),
            )
        if not ask.deferred and not set(self._targets(ask.incarnation).required) <= set(
            targets.required
        ):
            return NotConfirmed("a member was added meanwhile", 1)
        return Confirmed(f"{ask.name} is locked out of {len(targets.required)} members")

    def _confirm_after_reboot(self, request: Fence) -> Confirmed | NotConfirmed | None:
        """Confirm a rebooted host's fence if its key was preempted before the reboot, or else
        return None. Preempting now would lock out the new boot, which uses the same key."""
        targets = self._targets(request.incarnation)
        devices = targets.deferred if request.deferred else targets.required
        if not self._is_locked_out(request.incarnation, devices):
            return None
        last = max(
            (self._lockout_state(request.incarnation, d) for d in devices),
            key=lambda one: one.settle_left_ms,
        )
        if last.problem:
            return NotConfirmed(last.problem, last.settle_left_ms, locked_out=devices)
        return Confirmed(
            f"{request.name} was locked out of {len(devices)} members before its reboot"
        )

    def _is_locked_out(self, incarnation: Incarnation, devices: tuple[DeviceId, ...]) -> bool:
        lockouts = [self._lockouts.get((incarnation, device)) for device in devices]
        reserved_ms = self._registrations.reserved_since_ms
        return bool(lockouts) and all(
            one
            and one.reserved_since_ms is not None
            and one.reserved_since_ms == reserved_ms.get(one.path)
            for one in lockouts
        )

    async def _ensure_reserved(self, device: DeviceId) -> Preemption:
        path = ""
        try:
            path = await self._find_path(device)
            await self._require_member(device, path)
            await self._registrations.reserve(path)
            await self._registrations.require_lasting_keys(path, retest=False)
        except LostMemberError as error:
            # The member may have failed for this very flaw, so only a deferral ends the wait.
            return Preemption(locked_out=False, problem=str(error), unreachable=True)
        except MdclusterError as error:
            unreachable = not path or await self._registrations.is_unreachable(path)
            return Preemption(locked_out=False, problem=str(error), unreachable=unreachable)
        return Preemption(locked_out=False)

    async def _lock_out(
        self, request: Fence, targets: PreemptionTargets
    ) -> dict[DeviceId, Preemption]:
        """Preempt the node's key on one group of members after another, until a member fails."""
        results: dict[DeviceId, Preemption] = {}
        for stage in targets.preemption_stages:
            if all(result.locked_out for result in results.values()):
                done = await asyncio.gather(*(self._preempt(request, device) for device in stage))
                results |= zip(stage, done, strict=True)
        return results

    async def _preempt(self, request: Fence, device: DeviceId) -> Preemption:
        try:
            path = await self._find_path(device)
            await self._require_member(device, path)
            abort = uses_abort(self.abort, path, is_safe=self._registrations.can_abort(path))
            preempt = partial(
                self._registrations.preempt, path, request.incarnation, rebooted=self._has_rebooted
            )
            try:
                removed = await preempt(abort=abort)
            except ReservationError:
                if not abort:
                    raise
                # Some storage supports PREEMPT, but not PREEMPT AND ABORT.
                abort, removed = False, await preempt(abort=False)
        except MdclusterError as error:
            return Preemption(locked_out=False, problem=str(error))
        if removed:
            self._observer.command_finished(
                request.name, self.name, "preempt", f"removed its key from {path}"
            )
        if removed or not self._is_locked_out(request.incarnation, (device,)):
            # Unless this call aborted the node's pending writes, wait for them to land.
            wait_ms = 0 if removed and abort else self._timing.write_settle_ms
            reserved_ms = self._registrations.reserved_since_ms.get(path)
            self._lockouts[request.incarnation, device] = _Lockout(
                path, reserved_ms, self._clock_ms() + wait_ms
            )
        return self._lockout_state(request.incarnation, device)

    def _lockout_state(self, incarnation: Incarnation, device: DeviceId) -> Preemption:
        lockout = self._lockouts[incarnation, device]
        left_ms = lockout.settled_at_ms - self._clock_ms()
        if left_ms <= 0:
            return Preemption(locked_out=True)
        problem = f"it is locked out of {lockout.path}; {left_ms} ms more for writes in flight"
        return Preemption(locked_out=True, problem=problem, settle_left_ms=left_ms)
