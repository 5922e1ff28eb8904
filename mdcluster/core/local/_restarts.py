"""Announced restarts of a daemon whose arrays keep running (feature level 6).

A stopping daemon commits a `Restart` with a window. While that is in the cluster entry, no writer
has the host powered off or preempted before it has been silent for the window, and every writer
takes the window for the timeout of the host's watchdog.

Fencing by time stays safe because the host's real timeout is never longer than what any writer
assumes. The daemon lengthens it only after the commit. Its successor withdraws the announcement
only after it has set the usual timeout again, and fed the watchdog under an I/O lease.
"""

from mdcluster.core.effects import ExtendWatchdog
from mdcluster.core.env import Env
from mdcluster.core.events import RestartAsked
from mdcluster.core.ledger import Ledger
from mdcluster.core.local.asks import Asks
from mdcluster.core.model import Restart, SetRestart


class Restarts:
    """start: the number of this daemon among those of its node. outlives: its arrays do."""

    def __init__(self, env: Env, ledger: Ledger, asks: Asks, start: int, *, outlives: bool) -> None:
        self._outlives = outlives
        self._env = env
        self._ledger = ledger
        self._asks = asks
        self._start = start
        self._has_announced = False

    def announce(self, ev: RestartAsked) -> None:
        def on_outcome(state: str, _: str) -> None:
            if state == "done":
                self._env.emit(ExtendWatchdog(ev.window_ms))

        leaves_arrays = self._outlives and self._env.me in self._ledger.runners
        if leaves_arrays and self._ledger.cluster.level >= SetRestart.SINCE:
            self._has_announced = True
            self._asks.own(SetRestart(Restart(self._env.me, self._start, ev.window_ms)), on_outcome)

    def withdraw(self) -> None:
        """Only while this daemon has an I/O lease, and feeds the watchdog."""
        restart = self._ledger.cluster.restart_of(self._env.me)
        if restart is not None and restart.start < self._start and not self._has_announced:
            self._asks.own(SetRestart(Restart(self._env.me, self._start, 0)), lambda *_: None)
