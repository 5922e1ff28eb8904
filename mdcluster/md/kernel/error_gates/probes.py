"""Test reads of disks during an outage, and the pace at which waiting gates make them.

A dead storage box closes a gate in every array. These gates share one budget of probes, so the more
of them wait, the less often each one looks. Two rules keep that from delaying anything. A gate
always looks when its `path_retry_ms` runs out. And disks that died together usually return
together, so the first one that answers again makes all gates look.
"""

import mmap
import os
import random
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from mdcluster.host import disk_io
from mdcluster.md.kernel.error_gates.state import GatePhase, GateState, Reachability
from mdcluster.metadata.superblock import BLOCK, SUPER_OFFSET_BYTES
from mdcluster.scheduling.scheduler import Routine
from mdcluster.scheduling.workers import monotonic_ms

INTERVAL_MS: Final = 250
QUIET_INTERVAL_MS: Final = 1000
"""A gate looks this rarely once it waits for a commit, or if no disk has answered for a while."""
TOTAL_OUTAGE_AFTER_MS: Final = 2000
INTERVAL_MAX_MS: Final = 4000
GATES_AT_FULL_PACE: Final = 4


def can_read(path: str, number: tuple[int, int]) -> bool:
    try:
        fd = disk_io.open_disk(path, os.O_RDONLY | os.O_DIRECT)
    except OSError:
        return False
    try:
        with mmap.mmap(-1, BLOCK) as buffer:
            for offset in (SUPER_OFFSET_BYTES, 0):  # One bad sector must not count as a lost path.
                with suppress(OSError):
                    disk_io.pread_into(fd, buffer, offset)
                    return os.fstat(fd).st_rdev == os.makedev(*number)
        return False
    finally:
        disk_io.close(fd)


class ReadProbe:
    """A background test of whether a disk can be read, with one request at a time."""

    def __init__(
        self, read: Callable[[], bool], retry_ms: int, on_done: Callable[[], None] = lambda: None
    ) -> None:
        self.reachability = Reachability()
        self._read_disk, self._retry_ms, self._on_done = read, retry_ms, on_done
        self._routine = Routine(self._read)
        self._is_pending = False
        self._began_ms: int | None = None

    def poll(self) -> Reachability:
        """Ask for a new read, and return what the earlier ones have found."""
        if not self._is_pending:
            self._is_pending = True
            self._routine.run()
        return self.reachability

    def has_looked_since(self, since_ms: int) -> bool:
        """Return whether a read has ended since then, or hangs. A queued read shows nothing."""
        return self.hangs_for(INTERVAL_MS // 2) or self.reachability.last_probe_ms >= since_ms

    def hangs_for(self, span_ms: int) -> bool:
        began_ms = self._began_ms
        return began_ms is not None and monotonic_ms() - began_ms >= span_ms

    def _read(self) -> None:
        was_lost = self.reachability.last_probe_ms and not self.reachability.has_answered_for(0)
        self._began_ms = began_ms = monotonic_ms()
        answered = self._read_disk()
        self.reachability.record(
            began_ms, monotonic_ms(), answered=answered, retry_ms=self._retry_ms
        )
        self._began_ms, self._is_pending = None, False
        if answered and was_lost:
            WAITING_GATES.wake_all()
        self._on_done()


class WaitingGates:
    """The gates of this host whose disks do not answer."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._routines: set[Routine] = set()
        self._next_wake_ms = 0

    def __len__(self) -> int:
        return len(self._routines)

    def note(self, routine: Routine, *, is_waiting: bool) -> None:
        with self._lock:
            (self._routines.add if is_waiting else self._routines.discard)(routine)

    def wake_all(self) -> None:
        with self._lock:
            if len(self._routines) <= GATES_AT_FULL_PACE or monotonic_ms() < self._next_wake_ms:
                return
            self._next_wake_ms = monotonic_ms() + QUIET_INTERVAL_MS
            routines = list(self._routines)
        for routine in routines:
            routine.run()


WAITING_GATES: Final = WaitingGates()


def is_total_outage(state: GateState, disks: Iterable[Reachability], now_ms: int) -> bool:
    is_long = now_ms - state.phase_start_ms >= TOTAL_OUTAGE_AFTER_MS
    answers = any(disk.has_answered_for(0) for disk in disks)
    return state.phase is GatePhase.OUTAGE and is_long and not answers


def failure_due_ms(state: GateState, mirrors: Iterable[Reachability], now_ms: int) -> int:
    """Return the next time at which the outage, or a mirror's answers, will have lasted for
    `path_retry_ms`. If all have, return the last such time."""
    starts = (state.outage_start_ms, *(one.answering_since_ms for one in mirrors))
    times = [start + state.policy.retry_ms for start in starts if start is not None]
    return min((at_ms for at_ms in times if at_ms > now_ms), default=max(times))


def pause_ms(state: GateState, mirrors: list[Reachability], waiting_gates: int, now_ms: int) -> int:
    """Return the time until a gate whose own disk does not answer should look again."""
    is_quiet = state.failure_reported or is_total_outage(state, mirrors, now_ms)
    usual_ms = QUIET_INTERVAL_MS if is_quiet else INTERVAL_MS
    if waiting_gates <= GATES_AT_FULL_PACE:
        return usual_ms
    shared_ms = min(usual_ms * waiting_gates // GATES_AT_FULL_PACE, INTERVAL_MAX_MS)
    # The jitter spreads the probes over time, so that some gate soon notices a return.
    shared_ms = random.randint(max(usual_ms, shared_ms * 3 // 4), shared_ms)
    if state.failure_reported:
        return shared_ms
    early_ms = failure_due_ms(state, mirrors, now_ms) - now_ms
    return min(shared_ms, early_ms if early_ms > 0 else max(usual_ms, -early_ms))
