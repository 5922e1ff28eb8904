"""The ordered effect queue, which persists state before it sends the messages that rely on it.

* An effect queued behind a journal write waits until that write is durable, as
  `mdcluster.core.effects` requires. Urgent effects and `_IMMEDIATE_EFFECTS` bypass the
  queue. That includes log notifications, which matter most when the disk fails.
* One thread writes the journal. Waiting records share one fdatasync: persisting early is safe.
* A failed write is retried with backoff, and blocks the queue. A write that misses its deadline
  counts as failed until it completes.
* A full queue drops its messages to peers, as the network may. If it stays full, the node stops.
"""

import asyncio
import functools
import queue
import threading
from collections import deque
from collections.abc import Callable, Iterable
from typing import Protocol

from tenacity import (
    RetryCallState,
    Retrying,
    retry_if_exception_type,
    stop_when_event_set,
    wait_random_exponential,
)
from tenacity.nap import sleep_using_event

from mdcluster.core.effects import (
    AccessWitness,
    AllowFeeding,
    AllowReads,
    AllowServices,
    ClientReply,
    CloseWriteGate,
    Effect,
    ExtendWatchdog,
    Notify,
    OpenWriteGate,
    PersistEntry,
    PersistHardState,
    RebootHost,
    Send,
    SetTimer,
)
from mdcluster.core.model.ids import NodeId
from mdcluster.errors import MdclusterError
from mdcluster.runtime.journal.store import (
    BATCH_MAX,
    EntryRecord,
    HardStateRecord,
    Record,
    StartRecord,
    StoreError,
)

QUEUED_EFFECTS_MAX = 16_384
"""The maximum number of effects that may wait behind a journal write."""
CLOSE_TIMEOUT_S = 2.0

_IMMEDIATE_EFFECTS = (
    SetTimer,
    OpenWriteGate,
    CloseWriteGate,
    AllowFeeding,
    ExtendWatchdog,
    AllowReads,
    Notify,
    AccessWitness,
    AllowServices,
    RebootHost,
)


class EffectQueueFullError(MdclusterError):
    """Too many effects are waiting for a write to the state directory."""


class Journal(Protocol):
    """Durable storage for the node's vote and commits, such as `Store`. One thread calls it."""

    def append(self, records: list[Record]) -> None: ...


class EffectQueueOwner(Protocol):
    """The callbacks of an `EffectQueue`. They run on the event loop's thread."""

    def carry_out(self, effect: Effect) -> None:
        """Start an effect that no longer waits for the journal. This must not block or raise."""

    def persisted(self, effect: PersistHardState | PersistEntry) -> None:
        """Called once `effect` is durable in the journal and all earlier effects have started."""

    def persist_failed(self, why: str) -> None: ...

    def persist_recovered(self) -> None: ...

    def broken(self, error: BaseException) -> None:
        """Called when the effect queue has stopped for good, because of a bug or an overflow."""


class EffectQueue:
    """Starts effects in order, each only after all earlier journal writes are durable."""

    def __init__(
        self,
        me: NodeId,
        owner: EffectQueueOwner,
        journal: Journal,
        *,
        retry_min_s: float = 0.05,
        retry_max_s: float = 2.0,
        deadline_s: float = 10.0,
        queued_max: int = QUEUED_EFFECTS_MAX,
    ) -> None:
        self._me = me
        self._owner = owner
        self._queued_max = queued_max
        self._waiting: deque[Effect | StartRecord] = deque()
        self._unwritten: deque[Record] = deque()  # journal records whose write has not begun
        self._durable_count = 0  # the number of records in `_waiting` that are already durable
        self._records_being_written = 0
        self._deadline_s = deadline_s
        self._deadline: asyncio.TimerHandle | None = None  # times out the current journal write
        self._journal_failing = False
        self._closed = False
        self._draining = False
        self.dropped_messages = 0
        self._persister = Persister(
            journal, self._on_written, self._on_write_error, retry_min_s, retry_max_s
        )

    def start(self) -> None:
        self._persister.start(asyncio.get_running_loop())

    async def close(self) -> None:
        """Discard the queued effects, and wait for the journal's thread to exit unless it hangs."""
        self._closed = True
        self._waiting.clear()
        self._unwritten.clear()
        await self._persister.close()

    @property
    def is_journal_thread_alive(self) -> bool:
        return self._persister.alive

    @property
    def depth(self) -> int:
        return len(self._waiting)

    def submit(self, effects: Iterable[Effect]) -> None:
        if self._closed:
            return
        for effect in effects:
            if isinstance(effect, _IMMEDIATE_EFFECTS) or (
                isinstance(effect, Send | ClientReply) and effect.urgent
            ):
                self._owner.carry_out(effect)
            else:
                self._waiting.append(effect)
                if isinstance(effect, PersistHardState | PersistEntry):
                    self._unwritten.append(_to_journal_record(effect))
        self._write_next()
        self._drain()
        if len(self._waiting) > self._queued_max:
            self._drop_peer_messages()

    def persist(self, record: StartRecord) -> None:
        if not self._closed:
            self._waiting.append(record)
            self._unwritten.append(record)
            self._write_next()

    def _drain(self) -> None:
        """Start effects up to the first unfinished journal write. A nested call does nothing."""
        if self._draining:
            return
        self._draining = True
        try:
            while self._waiting:
                first = self._waiting[0]
                if not isinstance(first, PersistHardState | PersistEntry | StartRecord):
                    self._waiting.popleft()
                    self._owner.carry_out(first)
                    continue
                if not self._durable_count:
                    return
                self._durable_count -= 1
                self._waiting.popleft()
                if not isinstance(first, StartRecord):
                    self._owner.persisted(first)
        finally:
            self._draining = False

    def _write_next(self) -> None:
        if self._records_being_written or not self._unwritten or self._closed:
            return
        count = min(len(self._unwritten), BATCH_MAX)
        self._records_being_written = count
        self._persister.write([self._unwritten.popleft() for _ in range(count)])
        loop = asyncio.get_running_loop()
        self._deadline = loop.call_later(self._deadline_s, self._on_write_timeout)

    def _on_written(self, error: BaseException | None) -> None:
        """Handle the end of a journal write. `error` is None, or an unexpected, fatal exception."""
        if self._deadline is not None:
            self._deadline.cancel()
        if self._closed:
            return
        if error is not None:
            self._abort(error)
            return
        self._durable_count += self._records_being_written
        self._records_being_written = 0
        self._write_next()
        self._drain()
        if self._journal_failing:
            self._journal_failing = False
            self._owner.persist_recovered()

    def _on_write_timeout(self) -> None:
        """Report a journal write that has missed its deadline. It may still complete later."""
        self._on_write_error(
            f"the disk of the state directory has not answered for {self._deadline_s:g} s; this "
            "node neither votes nor acknowledges until it does: check the disk"
        )

    def _on_write_error(self, why: str) -> None:
        """Report a failed journal write once. `Persister` keeps retrying the write."""
        if not self._journal_failing and not self._closed:
            self._journal_failing = True
            self._owner.persist_failed(why)

    def _drop_peer_messages(self) -> None:
        kept = deque(e for e in self._waiting if not self._droppable(e))
        self.dropped_messages += len(self._waiting) - len(kept)
        self._waiting = kept
        if len(kept) > self._queued_max:
            text = f"{len(kept)} operations are waiting for a write to the state directory"
            self._abort(EffectQueueFullError(text))

    def _droppable(self, effect: Effect | StartRecord) -> bool:
        return isinstance(effect, Send) and effect.to != self._me

    def _abort(self, error: BaseException) -> None:
        self._closed = True
        self._waiting.clear()
        self._owner.broken(error)


def _to_journal_record(effect: PersistHardState | PersistEntry) -> Record:
    if isinstance(effect, PersistHardState):
        return HardStateRecord(effect.hard_state)
    return EntryRecord(effect.entry, effect.on_members)


class Persister:
    """The thread that writes batches to the journal, retrying each batch until it succeeds."""

    def __init__(
        self,
        journal: Journal,
        on_written: Callable[[BaseException | None], None],
        on_error: Callable[[str], None],
        retry_min_s: float,
        retry_max_s: float,
    ) -> None:
        self._journal = journal
        self._on_written = on_written
        self._on_error = on_error
        self._batches: queue.SimpleQueue[list[Record] | None] = queue.SimpleQueue()
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="persist", daemon=True)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._retrying = Retrying(
            retry=retry_if_exception_type(StoreError),
            wait=wait_random_exponential(multiplier=retry_min_s, max=retry_max_s),
            stop=stop_when_event_set(self._stopping),
            sleep=sleep_using_event(self._stopping),
            before_sleep=self._report_retry,
            reraise=True,
        )

    def start(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._thread.start()

    @property
    def alive(self) -> bool:
        return self._thread.is_alive()

    def write(self, batch: list[Record]) -> None:
        self._batches.put(batch)

    async def close(self) -> None:
        self._stopping.set()
        self._batches.put(None)
        if self.alive:
            # A thread that hangs in the kernel may never exit, so wait only briefly.
            await asyncio.to_thread(self._thread.join, CLOSE_TIMEOUT_S)

    def _run(self) -> None:
        while (batch := self._batches.get()) is not None and not self._stopping.is_set():
            error: BaseException | None = None
            try:
                self._retrying(self._journal.append, batch)
            except StoreError:  # `close` has interrupted the retries.
                return
            except Exception as bug:  # noqa: BLE001 - any other error must stop the node
                error = bug
            self._call_in_loop(functools.partial(self._on_written, error))
            if error is not None:
                return

    def _report_retry(self, state: RetryCallState) -> None:
        failure = state.outcome.exception() if state.outcome is not None else None
        self._call_in_loop(functools.partial(self._on_error, str(failure)))

    def _call_in_loop(self, callback: Callable[[], None]) -> None:
        assert self._loop is not None
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(callback)
