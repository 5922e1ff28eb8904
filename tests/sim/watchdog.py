"""The watchdog device of a simulated host, and the daemon's code that feeds it.

The device has its own clock and keeps running after the daemon dies. The kernel feeds it once more
when the daemon is killed. A host may freeze between checking its deadline and feeding the device.
If it thaws too late, the kill timer ends the daemon, unless the stored feature level is below 8:
any daemon may then be of a release without that timer.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from mdcluster.core.model.feature_table import Feature
from mdcluster.core.model.ids import Incarnation
from mdcluster.core.watchdog_wait import FEED_SLACK_MS

TIMER_LEVEL = Feature.TIMED_WATCHDOG_FEEDS.level
"""This is read once, so that a bug which is planted in the table does not change the model."""

if TYPE_CHECKING:
    from tests.sim.hosts import Host

STOPPED = -1
SLEW_PPM = 111_111
"""How much longer a period lasts if a time daemon slows the clock by a tenth."""


class Watchdog:
    """A watchdog that is fed until the core's deadline. The first `allow` starts it."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self.world = host.world
        self.rate_ppm = 0  # the drift of the watchdog's clock
        self.after_check: Callable[[], None] | None = None  # runs once, just before a feed
        self._fed_us = STOPPED
        self._opened_by: tuple[Incarnation, int] | None = None  # the daemon that feeds the watchdog
        self._until_ms = 0
        self._deadline_passed = False
        self._extended_ms = 0

    @property
    def fires_at_us(self) -> int:
        """The true time at which the watchdog resets the host, unless it is fed again."""
        period_us = max(self.world.timing.watchdog_ms, self._extended_ms) * 1000
        slew_ppm = SLEW_PPM if self.rate_ppm >= 0 else 0  # Each slow clock is slewed as well.
        return self._fed_us + period_us * (1_000_000 + self.rate_ppm + slew_ppm) // 1_000_000

    # --- the daemon's side ----------------------------------------------------------------

    def allow(self, until_ms: int) -> None:
        host, self._until_ms = self.host, until_ms
        if self._opened_by != host.process and host.clock_ms() < until_ms:
            self._opened_by, self._extended_ms = host.process, 0
            self._feed()
            self._tick_later()
        elif self._deadline_passed and self._opened_by == host.process:
            self._check()

    def extend(self, timeout_ms: int) -> None:
        self.world.event_counts["restarts announced"] += 1
        if self._opened_by == self.host.process and self.host.clock_ms() < self._until_ms:
            self._extended_ms = timeout_ms
            self._feed()

    def _tick_later(self) -> None:
        self.host.later(self.world.timing.watchdog_feed_ms * 1000, self._tick)

    def _tick(self) -> None:
        self._check()
        self._tick_later()

    def _check(self) -> None:
        self._deadline_passed = self.host.clock_ms() >= self._until_ms
        if self._deadline_passed:
            return
        self.host.later(0, self._feed_unless_killed, self._until_ms + FEED_SLACK_MS)
        if self.after_check is not None:
            call, self.after_check = self.after_check, None
            call()

    def _feed_unless_killed(self, kill_at_ms: int) -> None:
        """The kill takes effect only at the thaw, which makes the feed at the exit the latest."""
        host = self.host
        has_timer = self.world.feature_level >= TIMER_LEVEL
        if has_timer and host.clock_ms() >= kill_at_ms:
            host.crash()
            self.world.after_us(2_000_000, host.start_again)
        else:
            self._feed()

    # --- the watchdog device --------------------------------------------------------------

    def _feed(self) -> None:
        self._fed_us = self.world.now_us
        self.world.at_us(self.fires_at_us, self._fire, self._fed_us)

    def stop(self) -> None:
        """Disarm the watchdog, as a magic close or a power loss does."""
        self._fed_us = STOPPED

    def process_ended(self) -> None:
        """Feed the watchdog once, as the kernel's `watchdog_release` does when the daemon dies.
        A daemon that was never allowed to feed has not opened the device."""
        if self._fed_us != STOPPED and self._opened_by == self.host.process:
            self._feed()

    def _fire(self, fed_us: int) -> None:
        if self._fed_us == fed_us and self.world.now_us >= self.fires_at_us:
            self._fed_us = STOPPED
            self.world.event_counts["watchdog_resets"] += 1
            self.host.reset()
