"""Execution of the core's slow effects: driver calls, member I/O and fencing.

Each queue runs its work in order, and different queues run concurrently.

* Each array has a queue for `Apply`, `LeaveArray`, `UnblockMembers`, `SampleMemberStates`,
  `ResumeWrites`, `PinReads`, `StartSync`, `StopSync`, bitmap effects and rounds that stop it.
* `SetSuspendedRange` and `LimitSync` start from the array's queue but do not block it: draining a
  range may need the next `Apply`, and copying takes long. Only `StartSync` waits for the copying
  of the previous sync.
* Superblock writes, probes, prepare rounds and fencing have their own queues, so a slow device
  delays only the work that depends on it.

An effect that has a completion event produces exactly one, even on error: the core counts them.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Hashable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, TypeVar

from mdcluster.core import effects, events
from mdcluster.core._backoff import doubled
from mdcluster.core.model.array import ArrayState, SyncKind
from mdcluster.core.model.changes import FailureKind
from mdcluster.core.model.ids import ZERO_VERSION, ArrayId, DeviceId
from mdcluster.core.model.ranges import Ranges
from mdcluster.core.rules._copies import verdicts, views
from mdcluster.core.rules._copies.records import Copies
from mdcluster.md import driver as md
from mdcluster.md._interface import BitsOnlyOnTargetsError, Driver
from mdcluster.md.scrub import SaveOverwritten, Scrub
from mdcluster.members.errors import AdoptedByOtherClusterError
from mdcluster.members.members import MemberDisks
from mdcluster.members.slots import slot_offset_sectors
from mdcluster.runtime.effects._copy_checks import CopyChecks
from mdcluster.runtime.effects.array_records import EXPECTED_ERRORS, ArrayRecords, error_text
from mdcluster.runtime.effects.header_poll import HeaderPoller
from mdcluster.runtime.effects.reservations import MemberReservations
from mdcluster.runtime.effects.work_queues import Work, WorkQueues
from mdcluster.runtime.interfaces import Applier, Fencing
from mdcluster.workers import IoTimeoutError

log = logging.getLogger(__name__)

EventCallback = Callable[[events.Event], None]
EffectT = TypeVar("EffectT")

STOP_RETRY_MIN_S = 0.1
STOP_RETRY_MAX_S = 5.0
RETRY_MIN_S = 0.05
RETRY_MAX_S = 2.0
MD_IDLE_POLLS_MAX = 8
MD_IDLE_POLL_INTERVAL_S = 0.002


class Executor:
    """Runs the effects passed to `start`, in the event loop, and passes their results to `feed`."""

    def __init__(
        self,
        driver: Driver,
        disks: MemberDisks,
        applier: Applier,
        fencing: Fencing,
        feed: EventCallback,
        on_fatal_error: Callable[[BaseException], None],
        *,
        inherited: Iterable[ArrayId] = (),
        reservations: MemberReservations | None = None,
        header_poller: HeaderPoller | None = None,
        saver_for_repair: Callable[[ArrayId], SaveOverwritten | None] = lambda _array: None,
    ) -> None:
        self._saver_for_repair = saver_for_repair
        self._driver = driver
        self._disks = disks
        self._applier = applier
        self._copy_checks = CopyChecks(driver, disks)
        self._fencing = fencing
        self._reservations = reservations
        self._feed = feed
        self._queues = WorkQueues(on_fatal_error)
        self._arrays = ArrayRecords(driver, applier, self._queues.put)
        self._header_poller = header_poller
        self._arrays_to_check_for_adoption = set(inherited)  # another cluster may have adopted them
        # Writes to arrays that another cluster has adopted stay suspended until the arrays stop.
        self._adopted_elsewhere: set[ArrayId] = set()
        if header_poller is not None:
            header_poller.on_adopted = self._on_adopted
            header_poller.on_overwritten = self._on_overwritten
            header_poller.on_polled = self._count_writes
            header_poller.expected_metadata = disks.expected_metadata
            self._queues.put(("ownership",), header_poller.poll)
            driver.check_sources_with(header_poller.find_foreign_write)
        for array in self._arrays_to_check_for_adoption:
            self._arrays.inherit(array)
        self._sync_start_errors: dict[ArrayId, str] = {}  # why the last `StartSync` failed
        self._sync_stop_counts: dict[ArrayId, int] = {}  # each stop cancels queued `LimitSync`s
        self.on_applied: Callable[[ArrayState], Awaitable[None]] | None = None
        self._effect_handlers = self._handler_table()
        driver.listen(self)

    async def close(self) -> None:
        if self._header_poller is not None:
            self._header_poller.on_adopted = lambda _array, _why: None
            self._header_poller.on_overwritten = lambda _array, _found: None
        self._arrays.close()
        await self._queues.close()

    def member_failed(
        self, array: ArrayId, device: DeviceId, why: str, kind: FailureKind = FailureKind.NONE
    ) -> None:
        """Pass a member failure from the driver to the core, unless this node was preempted."""
        failure = events.MemberFailed(array, device, why, kind)

        async def unless_preempted() -> None:
            if not await self._is_preempted():
                self._feed(failure)

        if self._reservations is None:
            self._feed(failure)
        else:
            self._queues.put(("failed", array, device), unless_preempted)

    def bad_sectors(self, array: ArrayId, found: Ranges, device: DeviceId | None = None) -> None:
        self._feed(events.BadSectors(array, found, device))

    def on_foreign_stop(self, array: ArrayId) -> None:
        self._feed(events.StoppedUncleanly(array))

    async def _is_preempted(self) -> bool:
        """Return whether this node's reservation key was preempted, and notify the core if so."""
        path = await self._reservations.find_preempted_member() if self._reservations else ""
        if path:
            self._feed(events.Preempted(path))
        return bool(path)

    async def _check_for_adoption(self, array: ArrayId) -> None:
        if self._header_poller is not None:
            await self._header_poller.check_for_adoption(array)

    def _on_adopted(self, array: ArrayId, why: str) -> None:
        if self._is_running(array) and array not in self._adopted_elsewhere:
            self._adopted_elsewhere.add(array)
            self._queue_suspend_array(array)
        self._feed(events.AdoptedElsewhere(array, why))

    def _on_overwritten(self, array: ArrayId, found: dict[DeviceId, str]) -> None:
        self._feed(events.MembersOverwritten(array, tuple(sorted(found.items()))))

    def _count_writes(self, arrays: Iterable[ArrayId]) -> None:
        counts: dict[ArrayId, int | None] = {}
        for array in filter(frozenset(self._driver.arrays()).__contains__, arrays):
            counts[array] = None
            with suppress(*EXPECTED_ERRORS):
                counts[array] = self._driver.write_count(array)
        if counts:
            self._feed(events.WritesCounted(tuple(counts.items())))

    def start(self, effect: effects.Effect) -> None:
        """Start or queue one effect. Raise `QueueFullError` if too much work is queued."""
        starter = self._effect_handlers.get(type(effect))
        if starter is None:
            raise TypeError(f"no effect for the executor: {effect!r}")
        starter(effect)

    def _handler_table(self) -> dict[type[effects.Effect], Callable[[Any], None]]:
        disks = self._disks
        return {
            effects.Apply: self._begin_apply,
            effects.LeaveArray: self._in_array_queue(self._leave),
            effects.UnblockMembers: self._begin_unblock,
            effects.SampleMemberStates: self._in_array_queue(self._sample_member_states),
            effects.ResumeWrites: self._in_array_queue(self._activate),
            effects.PinReads: self._in_array_queue(self._pin_reads),
            effects.SetBits: self._in_array_queue(self._set_bitmap_bits),
            effects.MergeBits: self._in_array_queue(self._set_bitmap_bits),
            effects.ZeroSlot: lambda e: self._queue_with_error_reply(
                e.array,
                lambda e: disks.zero_slot(disks.state(e.array), e.index),
                e,
                lambda why: events.SlotZeroed(e.array, e.incarnation, why),
            ),
            effects.ReadSlot: lambda e: self._queue_with_result(
                ("slot", e.array), self._read_slot, e, lambda _: events.SlotRead(e, is_blank=False)
            ),
            effects.StartSync: self._in_array_queue(self._start_sync),
            effects.StopSync: self._begin_stop_sync,
            effects.LimitSync: self._queue_sync_up_to_limit,
            effects.SetSuspendedRange: self._begin_suspend_range,
            effects.FailEarly: self._queue_early_member_failure,
            effects.SuspendAllWrites: self._suspend_all,
            effects.AllowReads: self._begin_allow_reads,
            effects.WriteSuperblocks: lambda e: self._queue_with_result(
                ("meta", e.entry.key),
                self._write_superblocks,
                e,
                lambda why: events.SuperblocksWritten(
                    ArrayId(e.entry.key), e.entry.version, (), (), why
                ),
            ),
            effects.WriteNonces: lambda e: self._queue_with_result(
                ("nonces", e.op),
                self._write_nonces,
                e,
                lambda why: events.NoncesWritten(e.op, why, ()),
            ),
            effects.DropNonces: lambda e: self._queues.put(
                ("nonces", e.op), partial(self._drop_nonces, e)
            ),
            effects.EraseSuperblock: lambda e: self._queue_with_error_reply(
                ("erase", e.op), self._erase_superblock, e, lambda why: events.Erased(e.op, why)
            ),
            effects.PrepareDevices: self._begin_prepare,
            effects.ForgetPrepared: lambda e: self._arrays.abandon_stop(e.op),
            effects.ProbeMember: lambda e: self._queue_with_error_reply(
                ("probe", e.array, e.device),
                lambda e: disks.probe(disks.state(e.array), e.device),
                e,
                lambda why: events.Probed(e.op, why),
            ),
            effects.Fence: self._begin_fence,
            effects.ReadLeaveRecords: self._begin_read_leave_records,
        }

    def _in_array_queue(self, work: Callable[[EffectT], Awaitable[None]]) -> Callable[[Any], None]:
        def put(effect: Any) -> None:
            self._queues.put(effect.array, partial(work, effect))

        return put

    def _queue_with_result(
        self,
        key: Hashable,
        call: Callable[[EffectT], Awaitable[events.Event]],
        effect: EffectT,
        failed: Callable[[str], events.Event],
    ) -> None:
        """Queue `call` and feed its result to the core. On error, feed `failed(message)`."""

        async def work() -> None:
            try:
                event = await call(effect)
            except EXPECTED_ERRORS as error:
                log.error("%s: %s", type(effect).__name__, error_text(error))
                event = failed(error_text(error))
            self._feed(event)

        self._queues.put(key, work)

    def _queue_with_error_reply(
        self,
        key: Hashable,
        call: Callable[[EffectT], Awaitable[str]],
        effect: EffectT,
        answer: Callable[[str], events.Event],
    ) -> None:
        """Queue `call`, and feed the core `answer(text)`, where `text` is its error or ''."""

        async def work(effect: EffectT) -> events.Event:
            return answer(await call(effect))

        self._queue_with_result(key, work, effect, answer)

    def _queue_unless_busy(self, key: Hashable, work: Work) -> None:
        if not self._queues.busy(key):
            self._queues.put(key, work)

    def _queue_after_array_work(self, array: ArrayId, key: Hashable, work: Work) -> None:
        """Put `work` into the queue `key` after all work now queued for `array` has finished."""

        async def start() -> None:
            self._queues.put(key, work)

        self._queues.put(array, start)

    def _is_running(self, array: ArrayId) -> bool:
        return self._arrays.is_running(array)

    # --- commits and prepare rounds ----------------------------------------------------------

    def _begin_apply(self, effect: effects.Apply) -> None:
        state = effect.entry.state
        if isinstance(state, ArrayState):
            with self._logging_errors("close an error gate", state.uuid):
                self._driver.committed(state)
        self._queues.put(effect.entry.key, partial(self._apply, effect))

    async def _apply(self, effect: effects.Apply) -> None:
        entry, problem, lost, block_bytes = effect.entry, "", False, 0
        await self._queues.wait_idle((entry.key, "reads"))
        array = ArrayId(entry.key)
        if array in self._arrays_to_check_for_adoption:
            await self._check_for_adoption(array)
            self._arrays_to_check_for_adoption.discard(array)
        try:
            if not self._is_running(array):
                self._adopted_elsewhere.discard(array)
            if old := await self._find_old_copy(effect):
                self._feed(events.Applied(entry.key, entry.version, old))
                return
            await self._arrays.apply(entry)
            if self._is_running(array):
                block_bytes = self._driver.status(array).block_bytes
            if self._reservations and isinstance(entry.state, ArrayState):
                self._reservations.forget_if_released(entry.state)
        except AdoptedByOtherClusterError as error:
            problem = error_text(error)
            self._on_adopted(array, problem)
        except EXPECTED_ERRORS as error:
            problem, lost = error_text(error), isinstance(error, md.MemberLostError)
        if self.on_applied is not None and isinstance(entry.state, ArrayState) and not problem:
            await self.on_applied(entry.state)
        self._feed(events.Applied(entry.key, entry.version, problem, lost, block_bytes))
        if not problem and self._is_running(array):
            with self._logging_errors("add error gates", array):
                await self._driver.add_gates(array)

    async def _find_old_copy(self, effect: effects.Apply) -> views.OldCopy | None:
        state, version = effect.entry.state, effect.entry.version
        if effect.on_members == ZERO_VERSION or not isinstance(state, ArrayState):
            return None
        if not self._applier.wants(state):
            return None
        return await self._copy_checks.find_old_copy(state, version, effect.on_members)

    async def _leave(self, effect: effects.LeaveArray) -> None:
        """Stop the array. A failed forced stop is fatal, since peers assume that it has stopped."""
        try:
            clean = await self._arrays.leave(effect.array, force=effect.force)
        except EXPECTED_ERRORS as error:
            if effect.force:
                raise
            self._feed(events.ArrayInUse(effect.array, error_text(error)))
            return
        self._feed(events.ArrayLeft(effect.array, clean))

    def _begin_prepare(self, effect: effects.PrepareDevices) -> None:
        op, array = effect.op, effect.array
        if effect.check_unused:
            key = ("prepare", op)
            if not self._queues.busy(key):  # The writer may repeat a request that is still running.
                self._queue_with_error_reply(
                    key, self._why_in_use, array, lambda why: events.Prepared(op, why, (), ())
                )
        elif not effect.stopping and not effect.readonly:
            self._queues.put(array, partial(self._arrays.discard_stop_rounds, array))
            if self._queues.busy(("prepare", op)):
                return  # The writer has repeated its request, and the first scan is still running.
            self._queue_with_result(
                ("prepare", op),
                self._prepare_devices,
                effect,
                lambda why: events.Prepared(op, why, (), ()),
            )
        elif self._arrays.register_stop_round(op, array):
            self._queues.put(array, partial(self._prepare_stop, effect))
        else:
            self._feed(events.Prepared(op, "too many stops are being prepared", (), ()))

    async def _prepare_devices(self, effect: effects.PrepareDevices) -> events.Prepared:
        """Check that this node can use the disks in `claims`, or can reshape if there are none."""
        array, reshape = effect.array, not effect.claims
        changes = reshape or any(claim.nonce for claim in effect.claims)
        if changes and self._is_running(array):
            why = await self._driver.why_not_change(array, reshape=reshape)
            if why:
                return events.Prepared(effect.op, why, (), ())
        if effect.size_sectors and (
            why := await self._disks.size_problem(array, effect.size_sectors)
        ):
            return events.Prepared(effect.op, why, (), ())
        result = await self._disks.prepare(effect.claims, named=effect.paths_are_local)
        targets = {claim.device: claim.path for claim in effect.claims if claim.nonce}
        if (
            targets
            and self._is_running(array)
            and (refusal := await self._copy_checks.target_refusal(array, targets))
        ):
            return events.Prepared(effect.op, str(refusal), (), ())
        if self._reservations and not result.problem:
            found = [claim for claim in effect.claims if claim.device in dict(result.found)]
            if why := await self._reservations.register(found, running=self._is_running(array)):
                return events.Prepared(effect.op, why, (), ())
        return events.Prepared(effect.op, result.problem, result.found, result.missing)

    async def _why_in_use(self, array: ArrayId) -> str:
        return await self._driver.why_in_use(array) if self._is_running(array) else ""

    async def _prepare_stop(self, effect: effects.PrepareDevices) -> None:
        prepare = self._arrays.prepare_read_only if effect.readonly else self._arrays.prepare_stop
        problem = await prepare(effect.op, effect.array)
        if self._arrays.stopped_uncleanly(effect.array):
            self._feed(events.StoppedUncleanly(effect.array))
        self._feed(events.Prepared(effect.op, problem, (), ()))

    async def _write_superblocks(
        self, effect: effects.WriteSuperblocks
    ) -> events.SuperblocksWritten:
        entry = effect.entry
        written, failed = await self._disks.write_superblocks(
            entry, effect.on_members, late_writes=effect.late_writes
        )
        found = [verdicts.verdict_of(why) for _, why in failed]
        if any(isinstance(one, verdicts.Overwritten) for one in found):
            # A member may have been overwritten. The periodic check may be many seconds away.
            await self._check_for_adoption(ArrayId(entry.key))
        if adopted := [one for one in found if isinstance(one, verdicts.AdoptedElsewhere)]:
            self._on_adopted(ArrayId(entry.key), adopted[0])
        self._driver.note_unwritable(ArrayId(entry.key), dict(failed))
        if failed and await self._is_preempted():
            written, failed = (), ()
        state = entry.state
        if self._reservations and written and isinstance(state, ArrayState) and state.released:
            done = (m.device for m in state.members if m.device not in dict(failed))
            await self._reservations.clear(self._reservations.paths_of(done))
        return events.SuperblocksWritten(ArrayId(entry.key), entry.version, written, failed)

    async def _erase_superblock(self, effect: effects.EraseSuperblock) -> str:
        paths = self._reservations.paths_of([effect.device]) if self._reservations else []
        why = await self._disks.erase(effect.array, effect.device, effect.path, effect.force)
        if self._reservations and not why:
            await self._reservations.clear(paths)
        return why

    async def _write_nonces(self, effect: effects.WriteNonces) -> events.NoncesWritten:
        targets = {} if effect.adopt else {one.device: one.path for one in effect.members}
        if targets and (refusal := await self._copy_checks.target_refusal(effect.array, targets)):
            why = await self._copy_checks.restart_advice(effect.array) or refusal
            return events.NoncesWritten(effect.op, why, ())
        problem, nonces = await self._disks.write_nonces(
            effect.op, effect.array, effect.members, effect.force, effect.adopt
        )
        return events.NoncesWritten(effect.op, problem, nonces)

    async def _drop_nonces(self, effect: effects.DropNonces) -> None:
        """Remove the nonces. A failure is only logged, since a leftover nonce is harmless."""
        try:
            await self._disks.drop_nonces(effect.op)
        except EXPECTED_ERRORS as error:
            log.error(
                "cannot remove identification marks (nonces) from the devices: %s",
                error_text(error),
            )

    def _begin_unblock(self, effect: effects.UnblockMembers) -> None:
        """Unblock members. Release the error gates in a separate queue, because work in the array's
        queue may be waiting for them."""

        async def release_gates() -> None:
            with self._logging_errors("release an error gate", effect.array):
                if self._is_running(effect.array):
                    await self._driver.release_gates(effect.array, effect.devices)

        self._queues.put((effect.array, "gates"), release_gates)
        self._queues.put(effect.array, partial(self._unblock, effect))

    async def _unblock(self, effect: effects.UnblockMembers) -> None:
        for device in effect.devices if self._is_running(effect.array) else ():
            unblock = partial(self._driver.unblock, effect.array, device)
            await self._retry_on_timeout("unblock", effect.array, unblock)

    async def _sample_member_states(self, effect: effects.SampleMemberStates) -> None:
        array = effect.array
        try:
            what = (
                why_writes_stay_blocked(self._driver.status(array))
                if self._is_running(array)
                else ""
            )
        except EXPECTED_ERRORS as error:
            what = error_text(error)
        self._feed(events.MemberStatesSampled(array, not what, what))

    async def _activate(self, effect: effects.ResumeWrites) -> None:
        activate = partial(self._arrays.activate, effect.array)
        await self._retry_on_timeout("activate", effect.array, activate)

    def _queue_early_member_failure(self, effect: effects.FailEarly) -> None:
        """Start `FailEarly` in its own queue, since the array's queue may be stuck in `Apply`."""
        self._queue_unless_busy((effect.array, "hasten"), partial(self._fail_members_early, effect))

    async def _fail_members_early(self, effect: effects.FailEarly) -> None:
        with self._logging_errors("hasten", effect.array):
            if self._is_running(effect.array):
                await self._driver.hasten(
                    effect.array, effect.failed, free=effect.applied_everywhere
                )

    # --- suspended writes, pinned reads and read leases --------------------------------------

    def _suspend_all(self, effect: effects.SuspendAllWrites) -> None:
        """Suspend or resume the writes of every array, without waiting for the arrays' queues."""
        self._arrays.all_suspended = effect.on
        for array in self._driver.arrays():
            if effect.on or self._header_poller is None:
                self._queue_suspend_array(array)
            else:
                self._queues.put((array, "resume"), partial(self._resume_writes, array))

    async def _resume_writes(self, array: ArrayId) -> None:
        """Resume writes, unless another cluster adopted the members while they were suspended."""
        await self._check_for_adoption(array)
        self._queue_suspend_array(array)

    def _queue_suspend_array(self, array: ArrayId) -> None:
        self._queues.put((array, "all"), partial(self._suspend_array, array))

    async def _suspend_array(self, array: ArrayId) -> None:
        """Apply the latest `SuspendAllWrites`, also to an array that has started meanwhile."""
        with self._logging_errors("suspend all writes", array):
            if self._is_running(array):
                on = self._arrays.all_suspended or array in self._adopted_elsewhere
                await self._driver.hold_all(array, on)

    def _begin_allow_reads(self, effect: effects.AllowReads) -> None:
        """Set the read lease outside the array's queue, which an earlier `Apply` may block."""
        allow = partial(self._driver.allow_reads, effect.array, effect.until_ms)
        retrying = partial(self._retry_on_timeout, "block reads", effect.array, allow)
        self._queues.put((effect.array, "reads"), retrying)

    def _begin_suspend_range(self, effect: effects.SetSuspendedRange) -> None:
        array = effect.array

        async def start() -> None:
            self._arrays.record_suspended_range(array, effect.lo_sectors, effect.hi_sectors)
            has_ended = self._arrays.make_has_stopped_check(array)
            self._queues.put((array, "hold"), partial(self._suspend_range, effect, has_ended))

        self._queues.put(array, start)

    async def _suspend_range(
        self, effect: effects.SetSuspendedRange, has_ended: Callable[[], bool]
    ) -> None:
        """Suspend writes to a range. For a stopped array, report success: a start restores it."""
        array, clean, problem, hung = effect.array, True, "", False
        count = None
        try:
            if self._is_running(array) and has_ended():  # The request predates the array's restart.
                clean, problem = False, "the array was restarted"
            elif self._is_running(array):
                await self._driver.hold(array, effect.lo_sectors, effect.hi_sectors)
                clean = await self._is_clean(array)
                count = self._driver.write_count(array)
        except EXPECTED_ERRORS as error:
            clean, problem, hung = False, error_text(error), isinstance(error, md.HungError)
        lo, hi = effect.lo_sectors, effect.hi_sectors
        self._feed(events.RangeSuspended(array, lo, hi, clean, problem, hung, count))

    async def _is_clean(self, array: ArrayId) -> bool:
        """Return whether md is idle and clean. Moving a suspended range briefly wakes md's thread,
        which may need this CPU, so sleep between polls."""
        for _ in range(MD_IDLE_POLLS_MAX):
            if (status := self._driver.status(array)).thread_idle:
                return status.clean
            await asyncio.sleep(MD_IDLE_POLL_INTERVAL_S)
        return False

    async def _pin_reads(self, effect: effects.PinReads) -> None:
        pin_reads = partial(self._arrays.pin_reads, effect.array, effect.on, effect.avoid)
        await self._retry_on_timeout("pin reads", effect.array, pin_reads)

    async def _set_bitmap_bits(self, effect: effects.SetBits | effects.MergeBits) -> None:
        array, problem, dirty = effect.array, "", 0
        try:
            if isinstance(effect, effects.SetBits):
                await self._driver.set_bits(array, effect.lo_sectors, effect.hi_sectors)
            else:
                await self._merge_bits(effect)
            dirty = self._driver.next_dirty(array, 0)
        except EXPECTED_ERRORS as error:
            problem = error_text(error)
        self._feed(events.BitsSet(array, effect.serial, dirty, problem))

    async def _read_slot(self, effect: effects.ReadSlot) -> events.SlotRead:
        return events.SlotRead(
            effect, await self._disks.is_slot_blank(effect.state, effect.slot.index)
        )

    async def _merge_bits(self, effect: effects.MergeBits) -> None:
        state = self._disks.state(effect.array)
        offsets = tuple(slot_offset_sectors(state, index) for index in effect.slots)
        try:
            await self._driver.merge_bits(effect.array, offsets)
        except BitsOnlyOnTargetsError:
            sync = state.sync
            if sync is None or (sync.serial, sync.kind) != (effect.serial, SyncKind.RECOVER):
                raise

    async def _start_sync(self, effect: effects.StartSync) -> None:
        """Start a sync. There is no completion event: the first `LimitSync` reports any error."""
        await self._queues.wait_idle((effect.array, "sync"))
        self._sync_start_errors.pop(effect.array, None)
        try:
            copies = Copies(self._disks.state(effect.array))
            scrub = Scrub(effect.repair, self._saver_for_repair(effect.array), copies)
            await self._driver.begin_sync(effect.array, effect.kind, effect.position_sectors, scrub)
        except EXPECTED_ERRORS as error:
            log.error("array %s: cannot start the resync: %s", effect.array, error_text(error))
            self._sync_start_errors[effect.array] = error_text(error)

    def _queue_sync_up_to_limit(self, effect: effects.LimitSync) -> None:
        copy = partial(self._sync_up_to_limit, effect, self._sync_stop_counts.get(effect.array, 0))
        self._queue_after_array_work(effect.array, (effect.array, "sync"), copy)

    async def _sync_up_to_limit(self, effect: effects.LimitSync, stops: int) -> None:
        array, serial = effect.array, effect.serial
        overwritten = (
            await self._header_poller.find_foreign_write(array) if self._header_poller else ""
        )
        if self._sync_stop_counts.get(array, 0) != stops:
            return  # A later `StopSync` has cancelled this `LimitSync`.
        if why := self._sync_start_errors.get(array, overwritten):
            self._feed(events.SyncReached(array, serial, 0, 0, 0, 0, why))
            return
        try:
            if effect.lead_sectors:
                step = await self._driver.slide_sync(array, effect.hi_sectors, effect.lead_sectors)
            else:
                step = await self._driver.limit_sync(array, effect.hi_sectors)
            count = self._driver.write_count(array)
        except EXPECTED_ERRORS as error:
            self._feed(events.SyncReached(array, serial, 0, 0, 0, 0, error_text(error)))
            return
        self._feed(
            events.SyncReached(
                array,
                serial,
                step.position_sectors,
                step.planned_sectors,
                step.copied_sectors,
                step.next_dirty_sectors,
                "",
                step.mismatched_sectors,
                count,
                step.unreadable,
                step.mismatches,
                step.blank,
            )
        )

    def _begin_stop_sync(self, effect: effects.StopSync) -> None:
        self._sync_stop_counts[effect.array] = self._sync_stop_counts.get(effect.array, 0) + 1
        self._queues.put(effect.array, partial(self._stop_sync, effect))

    async def _stop_sync(self, effect: effects.StopSync) -> None:
        """Stop the sync, and report `SyncStopped` only once all copying has ended.

        The report follows the last `LimitSync` in a separate queue, because that copy may need work
        in the array's queue. If md hangs, the core is told, since all nodes wait for this node."""
        delay_s, hung = STOP_RETRY_MIN_S, False
        while self._is_running(effect.array):
            try:
                await self._driver.stop_sync(effect.array)
                break
            except md.HungError as error:
                if not hung:
                    hung = True
                    self._feed(
                        events.RangeSuspended(effect.array, 0, 0, False, error_text(error), hung)
                    )
            except EXPECTED_ERRORS as error:
                log.error("array %s: cannot stop the resync: %s", effect.array, error_text(error))
            await asyncio.sleep(delay_s)
            delay_s = doubled(delay_s, STOP_RETRY_MAX_S)
        self._sync_start_errors.pop(effect.array, None)

        async def answer() -> None:
            self._feed(events.SyncStopped(effect.array, effect.serial))

        self._queues.put((effect.array, "sync"), answer)

    def _begin_fence(self, effect: effects.Fence) -> None:
        """Start fencing unless it is in progress. The core repeats `Fence` while it waits."""
        self._queue_unless_busy(("fence", effect.incarnation), partial(self._fence, effect))

    def _begin_read_leave_records(self, effect: effects.ReadLeaveRecords) -> None:
        async def read() -> None:
            disks = self._disks
            records = await disks.leave_records.read(disks.arrays(), effect.incarnation)
            self._feed(events.LeaveRecordsRead(records))

        self._queue_unless_busy(("leave records", effect.incarnation), read)

    async def _fence(self, effect: effects.Fence) -> None:
        """Fence a node. The result is fed later, once this queue is free to accept a retry."""
        result = await self._fencing.fence(effect)
        asyncio.get_running_loop().call_soon(self._feed, result)

    async def _retry_on_timeout(self, what: str, array: ArrayId, call: Work) -> None:
        """Retry `call` while it times out, since writes wait for it and the core never repeats it.
        Later work in the same queue waits too, so the cluster notices a node whose md hangs."""
        pause_s, logged = RETRY_MIN_S, ""
        while True:
            try:
                await call()
                return
            except IoTimeoutError as error:
                if str(error) != logged:
                    logged = str(error)
                    log.warning("array %s: cannot %s, retrying: %s", array, what, logged)
            except EXPECTED_ERRORS as error:
                log.error("array %s: %s: %s", array, what, error_text(error))
                return
            await asyncio.sleep(pause_s)
            if not self._is_running(array):
                return
            pause_s = doubled(pause_s, RETRY_MAX_S)

    @contextmanager
    def _logging_errors(self, what: str, array: ArrayId) -> Iterator[None]:
        try:
            yield
        except EXPECTED_ERRORS as error:
            log.error("array %s: %s: %s", array, what, error_text(error))


def why_writes_stay_blocked(status: md.ArrayStatus) -> str:
    """Return why the array's writes must stay blocked, or ''. This ignores md's write-pending
    state, which ends on activation, and I/O on members whose failure is committed."""
    for member in status.members:
        if member.blocked or (member.unacknowledged_errors and not member.faulty):
            return f"member {member.device} is blocked until every node has applied its failure"
    if not status.thread_idle:
        return "an I/O request is being retried"
    if status.writes_in_flight:
        return f"writes in flight on remaining members: {status.writes_in_flight}"
    return ""
