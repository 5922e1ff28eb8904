"""The last applied state of each local array, kept across stop and start.

The daemon may restart an array after a cancelled stop or a failed attempt to apply a state.

* Suspended ranges and pinned reads (reads from one member only) are restored before applications
  can use the array. An inherited array that is not steady stays wholly suspended until the core
  sets another range.
* Writes are unblocked after a restart only if they were before, and no member has failed since.
* A round may stop an array, or make it read-only, ahead of the commit. This "prepared stop" lasts
  until its writer commits it, cancels it or prepares new devices, or a later term commits anything.
* After an unclean stop, the array stays down and refuses stop requests until `LeaveArray`.
* A failed restart is retried with backoff.

Coroutines run in the array's queue. Ordinary methods take effect immediately.
"""

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from mdcluster.core.backoff import doubled
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import (
    ArrayEntry,
)
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.rules.copies.reads import Demotions, passed_over
from mdcluster.core.rules.copies.records import Copies
from mdcluster.core.rules.geometry import array_size_sectors
from mdcluster.errors import MdclusterError
from mdcluster.md.driver import Driver
from mdcluster.members.errors import round_refusal
from mdcluster.runtime.effects.work_queues import Work
from mdcluster.runtime.interfaces import Applier

log = logging.getLogger(__name__)

EXPECTED_ERRORS: Final = (MdclusterError, OSError)
"""The exceptions that work on arrays and members is expected to raise. Any other is a bug."""
PREPARED_STOPS_MAX: Final = 1024
RETRY_MIN_S: Final = 0.2
RETRY_MAX_S: Final = 30.0
RETRIES_MAX: Final = 100
UNCLEAN_STOP_MESSAGE: Final = (
    "a write may have reached only some members; a resync is being recorded, try again"
)


def error_text(error: BaseException) -> str:
    """Return the error's message. It is never empty, because '' means success to the core."""
    return str(error) or type(error).__name__


@dataclass(slots=True, eq=False)
class _ArrayRecord:
    """The settings to restore if this node restarts an array."""

    state: ArrayState | None = None  # the latest state that the core asked to apply
    suspended_sectors: tuple[int, int] | None = (0, 0)  # None suspends the whole array.
    reads_pinned: bool = True
    avoid_reads_from: tuple[DeviceId, ...] = ()
    passed_over: Demotions | None = None  # None until the driver has been told
    writes_unblocked: bool = False
    inherited_devices: frozenset[DeviceId] = frozenset()  # md's members before the first `state`
    takeover_done: bool = True  # False until any sync left by an earlier daemon has been stopped
    clean: bool = True  # False once a stop has left a write unfinished
    stop_rounds: set[int] = field(default_factory=set)  # rounds that keep the array stopped
    read_only_rounds: set[int] = field(default_factory=set)  # rounds that keep the array read-only
    restart_tries: int = 0
    retry_timer: asyncio.TimerHandle | None = None

    def set_state(self, state: ArrayState) -> None:
        """Store the next state. If a member has failed in it, a restart leaves writes blocked."""
        before = self.inherited_devices if self.state is None else _writable_devices(self.state)
        if before - _writable_devices(state):
            self.writes_unblocked = False
        self.state = state

    @property
    def target_state(self) -> ArrayState | None:
        """The committed state, made read-only if a round has requested that ahead of its commit."""
        if self.state is None or not self.read_only_rounds:
            return self.state
        return replace(self.state, readonly=True)


class ArrayRecords:
    """What this node must restore when it starts an array again, and the stops it has prepared."""

    def __init__(
        self, driver: Driver, applier: Applier, enqueue: Callable[[ArrayId, Work], None]
    ) -> None:
        self._driver = driver
        self._applier = applier
        self._enqueue = enqueue
        self._records: dict[ArrayId, _ArrayRecord] = {}
        self._prepared_stops: dict[int, ArrayId] = {}  # the array that each round stops
        self.all_suspended = False
        self.spared: set[ArrayId] = set()  # These arrays keep writing despite `all_suspended`.

    def inherit(self, array: ArrayId) -> None:
        is_steady = self._driver.was_inherited_steady(array)
        members = self._driver.status(array).members if is_steady else ()
        self._records[array] = _ArrayRecord(
            suspended_sectors=(0, 0) if is_steady else None,
            writes_unblocked=is_steady,
            inherited_devices=frozenset(m.device for m in members if not m.faulty),
            takeover_done=False,
        )

    def must_hold(self, array: ArrayId) -> bool:
        return self.all_suspended and array not in self.spared

    def close(self) -> None:
        for array in list(self._records):
            self._drop(array)

    def is_running(self, array: ArrayId) -> bool:
        return array in self._driver.arrays()

    def make_has_stopped_check(self, array: ArrayId) -> Callable[[], bool]:
        """Return a function that tells whether the array has since been stopped for good here."""
        one = self._records.get(array)
        return lambda: one is not None and self._records.get(array) is not one

    def stopped_uncleanly(self, array: ArrayId) -> bool:
        return array in self._records and not self._records[array].clean

    def record_suspended_range(self, array: ArrayId, lo_sectors: int, hi_sectors: int) -> None:
        if one := self._records.get(array):
            one.suspended_sectors = (lo_sectors, hi_sectors)

    async def pin_reads(self, array: ArrayId, on: bool, avoid: tuple[DeviceId, ...] = ()) -> None:
        one = self._records.get(array) or _ArrayRecord()
        avoided_before, one.reads_pinned, one.avoid_reads_from = one.avoid_reads_from, on, avoid
        if self.is_running(array):
            if avoid or avoided_before:
                self._driver.avoid_reads(array, avoid)
            await self._driver.pin_reads(array, on)

    async def activate(self, array: ArrayId) -> None:
        if one := self._records.get(array):
            one.writes_unblocked = True
        if self.is_running(array):
            await self._driver.activate(array)

    async def apply(self, entry: ArrayEntry) -> None:
        """Apply a committed state, or raise one of `EXPECTED_ERRORS` if that is impossible now."""
        state = entry.state
        one = self._records.setdefault(state.uuid, _ArrayRecord())
        one.set_state(state)
        stopping = any(_term_of(op) >= entry.version.term for op in one.stop_rounds)
        if (stopping or not one.clean) and self._applier.wants(state):
            return  # The array stays stopped, and gets this state if it is restarted.
        self._forget_rounds(one.stop_rounds)
        if state.readonly or not any(
            _term_of(op) >= entry.version.term for op in one.read_only_rounds
        ):
            self._forget_rounds(one.read_only_rounds)
        await self._apply_recorded_state(one)

    async def _apply_recorded_state(self, one: _ArrayRecord) -> None:
        """Apply the latest state. A restart unblocks writes only if they were unblocked before."""
        state = one.target_state
        assert state is not None
        array, ran = state.uuid, self.is_running(state.uuid)
        if ran and not one.takeover_done:
            await self._driver.stop_sync(array)
            one.takeover_done = True
        await self._applier.apply(state, self._restore_io_settings)
        if not self.is_running(array):
            self._drop(array)
        elif ran:
            await self._move_reads(one, state)
        elif one.writes_unblocked:
            await self._driver.activate(array)
        one.restart_tries = 0

    async def _move_reads(self, one: _ArrayRecord, state: ArrayState) -> None:
        """Follow a change of the best copy. This is part of a commit, so spectators do it too."""
        wanted = passed_over(Copies(state))
        if wanted != one.passed_over:
            self._driver.pass_over(state.uuid, wanted)
            if wanted or one.passed_over:
                await self._driver.pin_reads(state.uuid, one.reads_pinned)
            one.passed_over = wanted

    async def _restore_io_settings(self, array: ArrayId) -> None:
        """Restore suspended writes and read settings before applications can use the array.
        The driver already lists the array, so a concurrent `SuspendAllWrites` cannot miss it."""
        one = self._records[array]
        assert one.state is not None
        lo_sectors, hi_sectors = one.suspended_sectors or (0, array_size_sectors(one.state))
        if one.avoid_reads_from:
            self._driver.avoid_reads(array, one.avoid_reads_from)
        one.passed_over = passed_over(Copies(one.state))
        self._driver.pass_over(array, one.passed_over)
        await self._driver.pin_reads(array, one.reads_pinned)
        await self._driver.suspend_range(array, lo_sectors, hi_sectors)
        self.spared.discard(array)
        await self._driver.suspend_all(array, self.all_suspended)

    async def leave(self, array: ArrayId, *, force: bool) -> bool:
        """Stop the array for good, and return True if every write completed on every member.
        Without `force`, raise `ArrayBusyError` and change nothing if the array is in use."""
        one = self._records.get(array)
        clean = await self._applier.leave(array, force=force)
        self._drop(array)
        return clean and (one is None or one.clean)

    def _drop(self, array: ArrayId) -> None:
        one = self._records.pop(array, None)
        if one is not None and one.retry_timer is not None:
            one.retry_timer.cancel()
        for op in [op for op, stopped in self._prepared_stops.items() if stopped == array]:
            del self._prepared_stops[op]

    def register_stop_round(self, op: int, array: ArrayId) -> bool:
        """Note that round `op` stops the array. Return False if too many such rounds are open."""
        if op not in self._prepared_stops and len(self._prepared_stops) >= PREPARED_STOPS_MAX:
            return False
        self._prepared_stops[op] = array
        return True

    async def prepare_stop(self, op: int, array: ArrayId) -> Refusal | None:
        """Stop the array until round `op` ends. Return why that has failed, or None."""
        one = self._records.setdefault(array, _ArrayRecord())
        if self.is_running(array):
            try:
                one.clean = await self._driver.stop(array)
            except EXPECTED_ERRORS as error:
                return round_refusal(error_text(error))
        if not one.clean:
            return round_refusal(UNCLEAN_STOP_MESSAGE)
        one.stop_rounds.add(op)
        return None

    async def prepare_read_only(self, op: int, array: ArrayId) -> Refusal | None:
        """Make the array read-only until round `op` ends. Return why that has failed, or None."""
        one = self._records.setdefault(array, _ArrayRecord())
        if self.is_running(array):
            try:
                await self._driver.set_read_only(array, True)
            except EXPECTED_ERRORS as error:
                return round_refusal(error_text(error))
        one.read_only_rounds.add(op)
        return None

    def abandon_stop(self, op: int) -> None:
        """Undo the stop or read-only switch of round `op`, unless another round still needs it."""
        array = self._prepared_stops.pop(op, None)
        if array is not None:
            self._enqueue(array, partial(self._undo_stop, array, op))

    async def _undo_stop(self, array: ArrayId, op: int) -> None:
        if one := self._records.get(array):
            one.stop_rounds.discard(op)
            one.read_only_rounds.discard(op)
            await self._restore_committed_state(array)

    async def discard_stop_rounds(self, array: ArrayId) -> None:
        """Forget the rounds that stopped the array, once a newer round shows that they ended."""
        if one := self._records.get(array):
            self._forget_rounds(one.stop_rounds)

    def _forget_rounds(self, ops: set[int]) -> None:
        for op in ops:
            self._prepared_stops.pop(op, None)
        ops.clear()

    async def _restore_committed_state(self, array: ArrayId) -> None:
        """Bring the array back to its last committed state, and retry later if that fails."""
        one = self._records.get(array)
        if one is None or one.target_state is None or one.stop_rounds or not one.clean:
            return
        try:
            if not self.is_running(array):
                await self._apply_recorded_state(one)
            elif self._driver.status(array).read_only and not one.target_state.readonly:
                await self._driver.set_read_only(array, False)
        except EXPECTED_ERRORS as error:
            self._schedule_restart(array, one, error_text(error))

    def _schedule_restart(self, array: ArrayId, one: _ArrayRecord, why: str) -> None:
        one.restart_tries += 1
        if one.restart_tries >= RETRIES_MAX:
            log.error(
                "array %s: cannot restart it after %d tries: %s; stop it and assemble it again",
                array,
                one.restart_tries,
                why,
            )
            return
        delay_s = doubled(RETRY_MIN_S, RETRY_MAX_S, one.restart_tries - 1)
        log.error("array %s: cannot restart it, retrying in %g s: %s", array, delay_s, why)
        restore = partial(self._restore_committed_state, array)
        loop = asyncio.get_running_loop()
        one.retry_timer = loop.call_later(delay_s, self._enqueue, array, restore)


def _writable_devices(state: ArrayState) -> set[DeviceId]:
    return {m.device for m in state.writable}


def _term_of(op: int) -> int:
    """Return the term in which round `op` began. The writer puts it in the high 32 bits."""
    return op >> 32
