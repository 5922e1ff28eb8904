"""Fencing methods that only wait until a host has certainly stopped and its writes have landed.

* Watchdog: a node feeds its watchdog only while it has an I/O lease, so a node that gets no lease
  is reset within a known time (`Timing.watchdog_fence_ms` and `core/watchdog_wait.py` say why).
  This requires a watchdog on every node, which the settings enforce, and a host without a hazard
  that could stop or feed it.
* Reboot: a host that presents a new boot ID has ended its previous boot. This requires the kernel
  driver, whose incarnations are boots, and that no two hosts have copies of one state directory.

Both methods use the clock of `Fence.last_request_ms`, which is this node's `boottime_ms`.
"""

from collections.abc import Callable

from mdcluster.core.effects import NEVER, Fence
from mdcluster.core.rules.cluster.hazards import watchdog_defect
from mdcluster.core.timing import WATCHDOG_TIMEOUTS_TO_RESET, Timing, longest_period_ms
from mdcluster.fence.provider import Confirmed, NotConfirmed
from mdcluster.scheduling.clock import boottime_ms

DEADLINE_S = 1.0


class _PassiveFence:
    deadline_s = DEADLINE_S

    def __init__(self, timing: Timing, clock_ms: Callable[[], int] = boottime_ms) -> None:
        self._timing = timing
        self._clock_ms = clock_ms


class WatchdogFence(_PassiveFence):
    """Confirms the fence of an incarnation that has been silent for `watchdog_fence_ms`, less
    the request's `spared_ms`."""

    name = "watchdog"

    async def fence(self, ask: Fence) -> Confirmed | NotConfirmed:
        return confirm_by_watchdog(self._timing, ask, self._clock_ms())


class RebootFence(_PassiveFence):
    """Confirms the fence of an incarnation `write_settle_ms` after its host is seen rebooted."""

    name = "reboot"

    async def fence(self, ask: Fence) -> Confirmed | NotConfirmed:
        return confirm_by_reboot(self._timing, ask, self._clock_ms())


def confirm_by_watchdog(timing: Timing, request: Fence, now_ms: int) -> Confirmed | NotConfirmed:
    fence_ms = timing.watchdog_fence_ms
    if fence_ms is None:
        return NotConfirmed("watchdog_ms is 0: there are no watchdogs")
    if why := watchdog_defect(request.hazards):
        return NotConfirmed(f"it does not count for {request.name}: {why}")
    silent_ms, reset_ms = now_ms - request.last_request_ms, timing.watchdog_reset_ms
    if request.restart_ms > timing.watchdog_ms:
        longer_ms = longest_period_ms(request.restart_ms) - longest_period_ms(timing.watchdog_ms)
        more_ms = timing.on_any_clock(WATCHDOG_TIMEOUTS_TO_RESET * longer_ms)
        fence_ms, reset_ms = fence_ms + more_ms, reset_ms + more_ms
    fence_ms, reset_ms = fence_ms - request.spared_ms, reset_ms - request.spared_ms
    if silent_ms < fence_ms:
        stopped = silent_ms >= reset_ms
        return NotConfirmed(
            f"{fence_ms - silent_ms} ms more, until the watchdog of {request.name} has reset it "
            f"and its last writes have landed ({fence_ms} ms without an I/O lease)",
            (fence_ms if stopped else reset_ms) - silent_ms,
            stopped,
        )
    return Confirmed(f"its watchdog has reset it: no lease renewal for {silent_ms} ms")


def confirm_by_reboot(timing: Timing, request: Fence, now_ms: int) -> Confirmed | NotConfirmed:
    if request.successor_seen_ms == NEVER:
        return NotConfirmed(f"no reboot of {request.name} was seen")
    since_ms = now_ms - request.successor_seen_ms
    if since_ms < timing.write_settle_ms:
        return NotConfirmed(
            f"{request.name} has rebooted; waiting {timing.write_settle_ms - since_ms} ms more for "
            "writes of its previous boot (device_timeout_ms)",
            timing.write_settle_ms - since_ms,
            stopped=True,
        )
    return Confirmed(f"its host rebooted {since_ms} ms ago")
