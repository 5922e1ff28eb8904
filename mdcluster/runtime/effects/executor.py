"""Execution of the core's slow effects: driver calls, member I/O and fencing.

Each queue runs its work in order, and different queues run concurrently.

* Each array has a queue for `Apply`, `LeaveArray`, `UnblockMembers`, `SampleMemberStates`,
  `ResumeWrites`, `PinReads`, `StartSync`, `StopSync`, bitmap effects and rounds that stop it.
* `SetSuspendedRange` and `LimitSync` start from the array's queue but do not block it: draining a
  range may need the next `Apply`, and copying takes long. Only `StartSync` waits for the copying
  of the previous sync.
* Superblock writes, probes, prepare rounds and fencing have their own queues, so a slow device
  delays only the work that depends on it.

An effect that has a completion event produces exactly one, even on error: the core counts them.
Only an `Apply` that a newer one has superseded may have none.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from functools import partial

from mdcluster.core import effects, events
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import FailureKind
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.model.ranges import Ranges
from mdcluster.md.driver import Driver
from mdcluster.md.scrub import SaveOverwritten
from mdcluster.members.disks.member_disks import MemberDisks
from mdcluster.runtime.effects.commits import CommitEffects
from mdcluster.runtime.effects.copy_checks import CopyChecks
from mdcluster.runtime.effects.disks import DiskEffects
from mdcluster.runtime.effects.header_poll import HeaderPoller
from mdcluster.runtime.effects.ownership import OwnershipGuard
from mdcluster.runtime.effects.reservations import MemberReservations
from mdcluster.runtime.effects.runner import EventCallback, Handlers, Runner
from mdcluster.runtime.effects.suspensions import SuspensionEffects
from mdcluster.runtime.effects.syncs import SyncEffects
from mdcluster.runtime.interfaces import Applier, Fencing


class Executor:
    """Runs the effects passed to `start`, in the event loop, and passes their results to `feed`."""

    def __init__(
        self,
        driver: Driver,
        disks: MemberDisks,
        applier: Applier,
        fencing: Fencing,
        feed: EventCallback,
        on_fatal_error: Callable[[BaseException], None],
        *,
        inherited: Iterable[ArrayId],
        reservations: MemberReservations | None,
        header_poller: HeaderPoller,
        saver_for_repair: Callable[[ArrayId], SaveOverwritten],
        may_skip_blank: Callable[[], bool],
        start_problem: Callable[[], Awaitable[str | None]],
    ) -> None:
        self._fencing, self._host_problem = fencing, start_problem
        self.before_start: Callable[[ArrayId], Awaitable[str | None]] | None = None
        self.on_applied: Callable[[ArrayState], Awaitable[None]] | None = None
        self._run = run = Runner(driver, applier, feed, on_fatal_error)
        for array in (inherited := set(inherited)):
            run.arrays.inherit(array)
        self._ownership = OwnershipGuard(run, driver, reservations, header_poller, inherited)
        guards = self._ownership, CopyChecks(driver, disks), reservations
        self._commits = CommitEffects(run, driver, applier, *guards, self._on_applied)
        self._effect_handlers: Handlers = {
            **self._ownership.handlers(),
            **self._commits.handlers(),
            **DiskEffects(run, driver, disks, *guards, self._start_problem).handlers(),
            **SuspensionEffects(run, driver).handlers(),
            **SyncEffects(
                run, driver, disks, header_poller, saver_for_repair, may_skip_blank
            ).handlers(),
            effects.Fence: self._begin_fence,
        }
        driver.listen(self)

    def start(self, effect: effects.Effect) -> None:
        """Start or queue one effect. Raise `QueueFullError` if too much work is queued."""
        starter = self._effect_handlers.get(type(effect))
        if starter is None:
            raise TypeError(f"no effect for the executor: {effect!r}")
        self._run.start(starter, effect)

    async def close(self) -> None:
        self._ownership.close()
        self._commits.close()
        self._run.arrays.close()
        await self._run.close()

    def member_failed(self, array: ArrayId, device: DeviceId, why: str, kind: FailureKind) -> None:
        """Pass a member failure from the driver to the core, unless this node was preempted."""
        self._ownership.report_unless_preempted(events.MemberFailed(array, device, why, kind))

    def bad_sectors(self, array: ArrayId, found: Ranges, device: DeviceId | None) -> None:
        self._run.feed(events.BadSectors(array, found, device))
        if device is None:
            self._commits.add_gates_soon(array)

    def on_foreign_stop(self, array: ArrayId) -> None:
        self._run.feed(events.StoppedUncleanly(array))

    async def _start_problem(self, array: ArrayId) -> str | None:
        problem = await self._host_problem()
        return await self.before_start(array) if self.before_start and not problem else problem

    async def _on_applied(self, state: ArrayState) -> None:
        if self.on_applied is not None:
            await self.on_applied(state)

    def _begin_fence(self, effect: effects.Fence) -> None:
        """Start fencing unless it is in progress. The core repeats `Fence` while it waits."""
        self._run.queue_unless_busy(("fence", effect.incarnation), partial(self._fence, effect))

    async def _fence(self, effect: effects.Fence) -> None:
        """Fence a node. The result is fed later, once this queue is free to accept a retry."""
        result = await self._fencing.fence(effect)
        asyncio.get_running_loop().call_soon(self._run.feed, result)
