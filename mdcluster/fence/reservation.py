"""Fencing by persistent reservations: preempt a node's key on every member that it may use."""

import asyncio
from collections.abc import Awaitable, Callable

from mdcluster.core.effects import Fence
from mdcluster.core.model import DeviceId, Life
from mdcluster.core.reservations import Targets
from mdcluster.core.timing import Timing
from mdcluster.errors import MdclusterError
from mdcluster.fence.provider import Confirmed, Observer, Waits, reprieve
from mdcluster.fence.registrations import Registrations
from mdcluster.gate import boottime_ms

COMMANDS_MAX = 8
"""Device accesses in a row in one attempt, each with its own deadline."""


class ReservationFence:
    """find: the path of a member on this host."""

    name = "reservation"

    def __init__(
        self,
        registrations: Registrations,
        targets: Callable[[Life], Targets],
        find: Callable[[DeviceId], Awaitable[str]],
        timing: Timing,
        observer: Observer,
        clock_ms: Callable[[], int] = boottime_ms,
    ) -> None:
        self._registrations = registrations
        self._targets = targets
        self._find = find
        self._timing = timing
        self._observer = observer
        self._clock_ms = clock_ms
        self._aborted: set[tuple[Life, DeviceId]] = set()
        self._background: set[asyncio.Task[str]] = set()

    @property
    def deadline_s(self) -> float:
        return COMMANDS_MAX * self._timing.probe_deadline_ms / 1000

    async def fence(self, ask: Fence) -> Confirmed | Waits:
        if waits := reprieve(ask, self._clock_ms()):
            return waits
        targets = self._targets(ask.life)
        if targets.obstacle:
            return Waits(targets.obstacle)
        self._observer.started(ask, "its reservation keys are being preempted")
        for device in targets.optional:
            task = asyncio.create_task(self._preempt(ask, device))
            self._background.add(task)
            task.add_done_callback(self._background.discard)
        results = await asyncio.gather(*(self._preempt(ask, d) for d in targets.required))
        if problems := [problem for problem in results if problem]:
            return Waits(f"{ask.name} is not fenced: {'; '.join(problems[:4])}")
        if not set(self._targets(ask.life).required) <= set(targets.required):
            return Waits("a member was added meanwhile", 1)
        return Confirmed(f"{ask.name} is locked out of {len(targets.required)} members")

    async def _preempt(self, ask: Fence, device: DeviceId) -> str:
        """Empty once no command of the node can reach the member; otherwise the reason."""
        try:
            path = await self._find(device)
            if await self._registrations.preempt(path, ask.life):
                self._aborted.add((ask.life, device))
                self._observer.ran(ask.name, self.name, "preempt", f"removed its key from {path}")
        except MdclusterError as error:
            return str(error)
        if (ask.life, device) in self._aborted:
            return ""
        # Without a key there was nothing to abort: writes from before the reservation may land.
        now_ms = self._clock_ms()
        reserved_ms = self._registrations.reserved_ms.get(path, now_ms)
        left_ms = reserved_ms + self._timing.landed_ms - now_ms
        return f"{path} has no key of it; {left_ms} ms more for writes in flight" * (left_ms > 0)
