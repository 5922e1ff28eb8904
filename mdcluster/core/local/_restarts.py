"""Announced restarts of a daemon whose arrays keep running (feature level 6).

A stopping daemon commits a `Restart` with a time window. While the cluster entry has that record,
no writer powers off or preempts the host until it has been silent for the whole window. Writers
also assume that the host's watchdog timeout equals the window.

Fencing by time stays safe because the host's real timeout never exceeds the timeout that any writer
assumes. The daemon lengthens the timeout only after the commit. The next daemon withdraws the
announcement only after it has restored the usual timeout and fed the watchdog under an I/O lease.
"""

from mdcluster.core.effects import ExtendWatchdog
from mdcluster.core.env import Env
from mdcluster.core.events import RestartAsked
from mdcluster.core.ledger import Ledger
from mdcluster.core.local.asks import Asks
from mdcluster.core.model import Restart, SetRestart


class Restarts:
    """Announces this daemon's restart, and withdraws the announcement of an earlier daemon."""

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
        """Withdraw an earlier daemon's announcement. Call this only after a feed under a lease."""
        restart = self._ledger.cluster.restart_of(self._env.me)
        if restart is not None and restart.start < self._start and not self._has_announced:
            self._asks.own(SetRestart(Restart(self._env.me, self._start, 0)), lambda *_: None)
