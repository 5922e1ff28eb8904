"""Announced restarts of a daemon whose arrays keep running.

A stopping daemon commits a `Restart` with a time window. While the cluster entry has that record,
no writer powers off or preempts the host until it has been silent for the whole window. Writers
also assume that the host's watchdog timeout equals the window.

Fencing by time stays safe because the host's real timeout never exceeds the timeout that any writer
assumes. The daemon lengthens the timeout only after the commit. The next daemon withdraws the
announcement only after it has restored the usual timeout and fed the watchdog under an I/O lease.
"""

from mdcluster.core.effects import ExtendWatchdog
from mdcluster.core.env import Env
from mdcluster.core.events import RestartRequested
from mdcluster.core.local.proposer import Proposer
from mdcluster.core.model.changes import SetRestart
from mdcluster.core.model.cluster import Restart
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.quorum.stable_state import StableState


class RestartAnnouncer:
    def __init__(
        self,
        env: Env,
        stable_state: StableState,
        proposer: Proposer,
        start_number: int,
        *,
        arrays_outlive_daemon: bool,
    ) -> None:
        self._arrays_outlive_daemon = arrays_outlive_daemon
        self._env = env
        self._stable_state = stable_state
        self._proposer = proposer
        self._start_number = start_number
        self._has_announced = False
        self.committed_window_ms = 0

    def announce(self, ev: RestartRequested) -> None:
        def on_outcome(refusal: Refusal | None) -> None:
            if refusal is None:
                self.committed_window_ms = ev.window_ms
                self._env.emit(ExtendWatchdog(ev.window_ms))

        leaves_arrays = (
            self._arrays_outlive_daemon and self._env.me in self._stable_state.running_incarnations
        )
        if leaves_arrays:
            self._has_announced = True
            self._proposer.propose_internal(
                SetRestart(Restart(self._env.me, self._start_number, ev.window_ms)), on_outcome
            )

    def withdraw(self) -> None:
        """Withdraw an earlier daemon's restart announcement. The watchdog must have been fed."""
        restart = self._stable_state.cluster.restart_of(self._env.me)
        if (
            restart is not None
            and restart.start_number < self._start_number
            and not self._has_announced
        ):
            self._proposer.propose_internal(
                SetRestart(Restart(self._env.me, self._start_number, 0)), lambda *_: None
            )
