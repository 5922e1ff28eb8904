"""A model of a host's watchdog, which resets the host unless the core allows it to be fed."""

from typing import TYPE_CHECKING

from mdcluster.core.model.hazards import FenceHazard

if TYPE_CHECKING:
    from tests.scenarios.hosts import Host


class Watchdog:
    """The watchdog of one incarnation. The first feed arms it, and it outlives the daemon."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._incarnation = host.incarnation
        self._until_ms = 0
        self._fed_ms: int | None = None
        self._extended_ms = 0
        self.starved = False

    def allow(self, until_ms: int) -> None:
        if self._until_ms == 0 and self._host.world.now_ms < until_ms:
            self._extended_ms = 0  # A new daemon restores the normal timeout.
        first, self._until_ms = self._fed_ms is None, until_ms
        if first and self._host.world.now_ms < until_ms:
            self._fed_ms = self._host.world.now_ms
            self._tick()
        elif self.starved:
            self._feed()

    def extend(self, timeout_ms):
        if self._host.world.now_ms < self._until_ms:
            self._extended_ms = timeout_ms
            self._feed()

    def on_daemon_exit(self) -> None:
        """Stop feeding the watchdog, because the daemon has exited."""
        self._until_ms = 0

    def _tick(self) -> None:
        if self._incarnation_has_ended():
            return
        world = self._host.world
        world.later(world.timing.watchdog_feed_ms, self._tick)
        if not self._host.frozen:
            self._feed()

    def _feed(self) -> None:
        world = self._host.world
        self.starved = world.now_ms >= self._until_ms
        if not self.starved:
            fed_ms = self._fed_ms = world.now_ms
            world.later(self._timeout_ms, lambda: self._fire(fed_ms))

    @property
    def _timeout_ms(self):
        return max(self._host.world.timing.watchdog_ms, self._extended_ms)

    def _fire(self, fed_ms: int) -> None:
        if self._host.frozen and FenceHazard.VIRTUAL in self._host.hazards:
            return  # The watchdog is paused with its machine.
        is_due = self._host.world.now_ms >= fed_ms + self._timeout_ms
        if self._fed_ms == fed_ms and is_due and not self._incarnation_has_ended():
            self._host.world.note(f"{self._host.node}: Reset")
            self._host.power_off()

    def _incarnation_has_ended(self) -> bool:
        return not self._host.runs_md or self._host.incarnation != self._incarnation
