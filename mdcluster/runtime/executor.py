"""Execution of the core's slow effects: driver calls, member I/O and fencing.

Each queue runs its work in order, and different queues run concurrently.

* Each array has a queue for `Apply`, `LeaveArray`, prepared stops and their cancellation,
  `Unblock`, `SampleStates`, `Activate`, `PinReads`, the bitmap effects, `StartSync` and `StopSync`.
* `HoldRange` and `LimitSync` start from the array's queue but do not block it: the writes that a
  suspension drains may need the next `Apply`, and a copy takes long. Only `StartSync` waits for
  the steps of the previous sync.
* Superblock writes, probes, prepare rounds and fencing have their own queues, so a slow device
  delays only the work that depends on it.

An effect with a completion event gets exactly one, even on error, because the core counts them.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Hashable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, TypeVar

from mdcluster.core.effects import (
    Activate,
    AllowReads,
    Apply,
    DropNonces,
    Effect,
    EraseSuperblock,
    Fence,
    ForgetPrepared,
    Hasten,
    HoldAll,
    HoldRange,
    LeaveArray,
    LimitSync,
    MergeBits,
    PinReads,
    PrepareDevices,
    ProbeMember,
    ReadLeaveRecords,
    SampleStates,
    SetBits,
    StartSync,
    StopSync,
    Unblock,
    WriteNonces,
    WriteSuperblocks,
    ZeroSlot,
)
from mdcluster.core.events import (
    Applied,
    ArrayAdopted,
    ArrayKept,
    ArrayLeft,
    BadSectors,
    BitsSet,
    Erased,
    Event,
    Held,
    LeaveRecordsRead,
    MemberFailed,
    MembersOverwritten,
    NoncesWritten,
    Preempted,
    Prepared,
    Probed,
    Sampled,
    SlotZeroed,
    StoppedUncleanly,
    SuperblocksWritten,
    SyncReached,
    SyncStopped,
)
from mdcluster.core.model import ArrayId, ArrayState, DeviceId, Doubt
from mdcluster.core.ranges import Ranges
from mdcluster.core.reasons import Code, reason_of
from mdcluster.md.driver import (
    ArrayStatus,
    CheckedSync,
    HungError,
    MdDriver,
    MemberLostError,
    SlidingSync,
)
from mdcluster.md.gated import GatedDriver
from mdcluster.members import Members
from mdcluster.members.errors import AdoptedError
from mdcluster.members.slots import slot_offset_sectors
from mdcluster.runtime.ownership import OwnershipWatch
from mdcluster.runtime.ports import Applier, Fencing
from mdcluster.runtime.queues import Queues, Work
from mdcluster.runtime.reserving import Reserving
from mdcluster.runtime.standing import FORESEEN, StandingArrays, text_of
from mdcluster.workers import AccessLateError

log = logging.getLogger(__name__)

Feed = Callable[[Event], None]
E = TypeVar("E")

STOP_AGAIN_MIN_S = 0.1
STOP_AGAIN_MAX_S = 5.0
INSIST_MIN_S = 0.05
INSIST_MAX_S = 2.0
THREAD_LOOKS = 8
THREAD_LOOK_S = 0.002


class Executor:
    """Runs the effects passed to `start`, in the event loop, and passes their results to `feed`."""

    def __init__(
        self,
        driver: MdDriver,
        members: Members,
        applier: Applier,
        fencing: Fencing,
        feed: Feed,
        broken: Callable[[BaseException], None],
        *,
        inherited: Iterable[ArrayId] = (),
        reserving: Reserving | None = None,
        ownership: OwnershipWatch | None = None,
    ) -> None:
        """`inherited` lists the arrays that the driver took over from an earlier daemon process."""
        self._driver = driver
        self._gated = driver if isinstance(driver, GatedDriver) else None
        self._members = members
        self._fencing = fencing
        self._reserving = reserving
        self._feed = feed
        self._queues = Queues(broken)
        self._arrays = StandingArrays(driver, applier, self._queues.put)
        self._ownership = ownership
        self._unchecked = set(inherited)  # Another cluster may have adopted these arrays.
        # Writes to arrays that another cluster has adopted stay suspended until the arrays stop.
        self._adopted: set[ArrayId] = set()
        if ownership is not None:
            ownership.on_adopted = self._on_adopted
            ownership.expected, ownership.on_overwritten = members.expected, self._on_overwritten
            self._queues.put(("ownership",), ownership.poll)
            if isinstance(driver, CheckedSync):
                driver.check_sources_with(ownership.overwritten)
        for array in self._unchecked:
            self._arrays.inherit(array)
        self._not_started: dict[ArrayId, str] = {}  # the error of each array's last `StartSync`
        self._stops: dict[ArrayId, int] = {}  # counts `StopSync`s, which cancel queued sync steps
        self.on_applied: Callable[[ArrayState], Awaitable[None]] | None = None
        self._starters = self._table()
        driver.listen(self)

    async def close(self) -> None:
        if self._ownership is not None:
            self._ownership.on_adopted = lambda _array, _why: None
            self._ownership.on_overwritten = lambda _array, _found: None
        self._arrays.close()
        await self._queues.close()

    def member_failed(
        self, array: ArrayId, device: DeviceId, why: str, doubt: Doubt = Doubt.NONE
    ) -> None:
        """Pass a member failure from the driver to the core, unless this node was preempted."""
        failure = MemberFailed(array, device, why, doubt)

        async def unless_preempted() -> None:
            if not await self._is_preempted():
                self._feed(failure)

        if self._reserving is None:
            self._feed(failure)
        else:
            self._queues.put(("failed", array, device), unless_preempted)

    def bad_sectors(self, array: ArrayId, found: Ranges, device: DeviceId | None = None) -> None:
        self._feed(BadSectors(array, found, device))

    async def _is_preempted(self) -> bool:
        """Return whether this node's reservation key was preempted, and notify the core if so."""
        path = await self._reserving.lockout() if self._reserving else ""
        if path:
            self._feed(Preempted(path))
        return bool(path)

    async def _check_ownership(self, array: ArrayId) -> None:
        if self._ownership is not None:
            await self._ownership.check(array)

    def _on_adopted(self, array: ArrayId, why: str) -> None:
        if self._runs(array) and array not in self._adopted:
            self._adopted.add(array)
            self._queue_hold_whole(array)
        self._feed(ArrayAdopted(array, why))

    def _on_overwritten(self, array: ArrayId, found: dict[DeviceId, str]) -> None:
        self._feed(MembersOverwritten(array, tuple(sorted(found.items()))))

    def start(self, effect: Effect) -> None:
        """Start or queue one effect. Raise `QueueFullError` if too much work is queued."""
        starter = self._starters.get(type(effect))
        if starter is None:
            raise TypeError(f"no effect for the executor: {effect!r}")
        starter(effect)

    def _table(self) -> dict[type[Effect], Callable[[Any], None]]:
        """Return the function that starts each type of effect, in the queue that it belongs to."""
        members = self._members
        return {
            Apply: self._begin_apply,
            LeaveArray: self._in_array(self._leave),
            Unblock: self._begin_unblock,
            SampleStates: self._in_array(self._sample),
            Activate: self._in_array(self._activate),
            PinReads: self._in_array(self._pin_reads),
            SetBits: self._in_array(self._set_bits),
            MergeBits: self._in_array(self._merge_bits),
            ZeroSlot: lambda e: self._put_text(
                e.array,
                lambda e: members.zero_slot(members.state(e.array), e.index),
                e,
                lambda why: SlotZeroed(e.array, e.life, why),
            ),
            StartSync: self._in_array(self._start_sync),
            StopSync: self._begin_stop_sync,
            LimitSync: self._begin_limit_sync,
            HoldRange: self._begin_hold,
            Hasten: self._begin_hasten,
            HoldAll: self._hold_all,
            AllowReads: self._begin_allow_reads,
            WriteSuperblocks: lambda e: self._put_event(
                ("meta", e.entry.key),
                self._write_superblocks,
                e,
                lambda why: SuperblocksWritten(ArrayId(e.entry.key), e.entry.stamp, (), (), why),
            ),
            WriteNonces: lambda e: self._put_event(
                ("nonces", e.op),
                self._write_nonces,
                e,
                lambda why: NoncesWritten(e.op, why, ()),
            ),
            DropNonces: lambda e: self._queues.put(("nonces", e.op), partial(self._drop_nonces, e)),
            EraseSuperblock: lambda e: self._put_text(
                ("erase", e.op),
                self._erase,
                e,
                lambda why: Erased(e.op, why),
            ),
            PrepareDevices: self._begin_prepare,
            ForgetPrepared: lambda e: self._arrays.forget_stop(e.op),
            ProbeMember: lambda e: self._put_text(
                ("probe", e.array, e.device),
                lambda e: members.probe(members.state(e.array), e.device),
                e,
                lambda why: Probed(e.op, why),
            ),
            Fence: self._begin_fence,
            ReadLeaveRecords: self._begin_read_leave_records,
        }

    def _in_array(self, work: Callable[[E], Awaitable[None]]) -> Callable[[Any], None]:
        def put(effect: Any) -> None:
            self._queues.put(effect.array, partial(work, effect))

        return put

    def _put_event(
        self,
        key: Hashable,
        call: Callable[[E], Awaitable[Event]],
        effect: E,
        failed: Callable[[str], Event],
    ) -> None:
        """Queue `call` and feed its result to the core. On error, feed `failed(message)`."""

        async def work() -> None:
            try:
                event = await call(effect)
            except FORESEEN as error:
                log.error("%s: %s", type(effect).__name__, text_of(error))
                event = failed(text_of(error))
            self._feed(event)

        self._queues.put(key, work)

    def _put_text(
        self,
        key: Hashable,
        call: Callable[[E], Awaitable[str]],
        effect: E,
        answer: Callable[[str], Event],
    ) -> None:
        """Queue `call`, which returns an error message or '', and feed `answer(message)`."""

        async def work(effect: E) -> Event:
            return answer(await call(effect))

        self._put_event(key, work, effect, answer)

    def _launch(self, array: ArrayId, key: Hashable, work: Work) -> None:
        """Move `work` to the queue `key` once the array's queue has reached it."""

        async def start() -> None:
            self._queues.put(key, work)

        self._queues.put(array, start)

    def _runs(self, array: ArrayId) -> bool:
        return self._arrays.runs(array)

    # --- commits and prepare rounds ----------------------------------------------------------

    def _begin_apply(self, effect: Apply) -> None:
        state = effect.entry.state
        if self._gated and isinstance(state, ArrayState):
            with self._logged("close an error gate", state.uuid):
                self._gated.committed(state)
        self._queues.put(effect.entry.key, partial(self._apply, effect))

    async def _apply(self, effect: Apply) -> None:
        entry, problem, lost, block_bytes = effect.entry, "", False, 0
        await self._queues.idle((entry.key, "reads"))
        array = ArrayId(entry.key)
        if array in self._unchecked:
            await self._check_ownership(array)
            self._unchecked.discard(array)
        try:
            if not self._runs(array):
                self._adopted.discard(array)
            await self._arrays.apply(entry)
            if self._runs(array):
                block_bytes = self._driver.status(array).block_bytes
            if self._reserving and isinstance(entry.state, ArrayState):
                self._reserving.applied(entry.state)
        except AdoptedError as error:
            problem = text_of(error)
            self._on_adopted(array, problem)
        except FORESEEN as error:
            problem, lost = text_of(error), isinstance(error, MemberLostError)
        if self.on_applied is not None and isinstance(entry.state, ArrayState) and not problem:
            await self.on_applied(entry.state)
        self._feed(Applied(entry.key, entry.stamp, problem, lost, block_bytes))
        if self._gated and not problem and self._runs(array):
            with self._logged("add error gates", array):
                await self._gated.add_gates(array)

    async def _leave(self, effect: LeaveArray) -> None:
        """Stop the array. If a forced stop fails the node must exit, as its peers rely on it."""
        try:
            clean = await self._arrays.leave(effect.array, force=effect.force)
        except FORESEEN as error:
            if effect.force:
                raise
            self._feed(ArrayKept(effect.array, text_of(error)))
            return
        self._feed(ArrayLeft(effect.array, clean))

    def _begin_prepare(self, effect: PrepareDevices) -> None:
        op, array = effect.op, effect.array
        if effect.check_unused:
            key = ("prepare", op)
            if not self._queues.busy(key):  # The writer repeats its request while md is blocked.
                self._put_text(key, self._why_in_use, array, lambda why: Prepared(op, why, (), ()))
        elif not effect.stopping and not effect.readonly:
            self._queues.put(array, partial(self._arrays.void_stops, array))
            if self._queues.busy(("prepare", op)):
                return  # A repeated request would queue another device scan.
            self._put_event(
                ("prepare", op),
                self._prepare,
                effect,
                lambda why: Prepared(op, why, (), ()),
            )
        elif self._arrays.expect_stop(op, array):
            self._queues.put(array, partial(self._prepare_stop, effect))
        else:
            self._feed(Prepared(op, "too many stops are being prepared", (), ()))

    async def _prepare(self, effect: PrepareDevices) -> Prepared:
        """Check that this node can use the claimed devices or, without claims, can reshape."""
        array, reshape = effect.array, not effect.claims
        changes = reshape or any(claim.nonce for claim in effect.claims)
        if changes and self._runs(array):
            why = await self._driver.why_not_change(array, reshape=reshape)
            if why:
                return Prepared(effect.op, why, (), ())
        if effect.size_sectors and (
            why := await self._members.too_small(array, effect.size_sectors)
        ):
            return Prepared(effect.op, why, (), ())
        proved = await self._members.prepare(effect.claims, named=effect.named)
        if self._reserving and not proved.problem:
            found = [claim for claim in effect.claims if claim.device in dict(proved.found)]
            if why := await self._reserving.register(found, running=self._runs(array)):
                return Prepared(effect.op, why, (), ())
        return Prepared(effect.op, proved.problem, proved.found, proved.missing)

    async def _why_in_use(self, array: ArrayId) -> str:
        return await self._driver.why_in_use(array) if self._runs(array) else ""

    async def _prepare_stop(self, effect: PrepareDevices) -> None:
        prepare = self._arrays.shut if effect.readonly else self._arrays.stop
        problem = await prepare(effect.op, effect.array)
        if self._arrays.stopped_uncleanly(effect.array):
            self._feed(StoppedUncleanly(effect.array))
        self._feed(Prepared(effect.op, problem, (), ()))

    async def _write_superblocks(self, effect: WriteSuperblocks) -> SuperblocksWritten:
        entry = effect.entry
        written, failed = await self._members.write_superblocks(
            entry, effect.projected, late_writes=effect.late_writes
        )
        if any(reason_of(why).code == Code.INVALID for _, why in failed):
            # Check now, because the next periodic check may be many seconds away.
            await self._check_ownership(ArrayId(entry.key))
        if adopted := [why for _, why in failed if reason_of(why).code == Code.CONFLICT]:
            self._on_adopted(ArrayId(entry.key), adopted[0])
        if failed and await self._is_preempted():
            written, failed = (), ()
        state = entry.state
        if self._reserving and written and isinstance(state, ArrayState) and state.released:
            done = (m.device for m in state.members if m.device not in dict(failed))
            await self._reserving.clear(self._reserving.paths_of(done))
        return SuperblocksWritten(ArrayId(entry.key), entry.stamp, written, failed)

    async def _erase(self, effect: EraseSuperblock) -> str:
        paths = self._reserving.paths_of([effect.device]) if self._reserving else []
        why = await self._members.erase(effect.array, effect.device, effect.path, effect.force)
        if self._reserving and not why:
            await self._reserving.clear(paths)
        return why

    async def _write_nonces(self, effect: WriteNonces) -> NoncesWritten:
        problem, nonces = await self._members.write_nonces(
            effect.op, effect.array, effect.members, effect.force, effect.adopt
        )
        return NoncesWritten(effect.op, problem, nonces)

    async def _drop_nonces(self, effect: DropNonces) -> None:
        """Remove the nonces. A failure is only logged, since a leftover nonce is harmless."""
        try:
            await self._members.drop_nonces(effect.op)
        except FORESEEN as error:
            log.error(
                "cannot remove identification marks (nonces) from the devices: %s", text_of(error)
            )

    def _begin_unblock(self, effect: Unblock) -> None:
        """Release the error gates in a separate queue: the array's queue may wait for their I/O."""

        async def release_gates(driver: GatedDriver) -> None:
            with self._logged("release an error gate", effect.array):
                if self._runs(effect.array):
                    await driver.release_gates(effect.array, effect.devices)

        if self._gated:
            self._queues.put((effect.array, "gates"), partial(release_gates, self._gated))
        self._queues.put(effect.array, partial(self._unblock, effect))

    async def _unblock(self, effect: Unblock) -> None:
        for device in effect.devices if self._runs(effect.array) else ():
            unblock = partial(self._driver.unblock, effect.array, device)
            await self._insist("unblock", effect.array, unblock)

    async def _sample(self, effect: SampleStates) -> None:
        array = effect.array
        try:
            what = held_by_failure(self._driver.status(array)) if self._runs(array) else ""
        except FORESEEN as error:
            what = text_of(error)
        self._feed(Sampled(array, not what, what))

    async def _activate(self, effect: Activate) -> None:
        activate = partial(self._arrays.activate, effect.array)
        await self._insist("activate", effect.array, activate)

    def _begin_hasten(self, effect: Hasten) -> None:
        """Bypass the array's queue, whose current work `Hasten` is meant to end. Drop repeats."""
        key = (effect.array, "hasten")
        if not self._queues.busy(key):
            self._queues.put(key, partial(self._hasten, effect))

    async def _hasten(self, effect: Hasten) -> None:
        with self._logged("hasten", effect.array):
            if self._runs(effect.array):
                await self._driver.hasten(effect.array, effect.failed, free=effect.free)

    # --- suspended writes, pinned reads and read leases --------------------------------------

    def _hold_all(self, effect: HoldAll) -> None:
        """Suspend or resume the writes of every array, without waiting for the arrays' queues."""
        self._arrays.holding_all = effect.on
        for array in self._driver.arrays():
            if effect.on or self._ownership is None:
                self._queue_hold_whole(array)
            else:
                self._queues.put((array, "resume"), partial(self._resume_writes, array))

    async def _resume_writes(self, array: ArrayId) -> None:
        """Check ownership first: another cluster may have adopted the members during the outage."""
        await self._check_ownership(array)
        self._queue_hold_whole(array)

    def _queue_hold_whole(self, array: ArrayId) -> None:
        self._queues.put((array, "all"), partial(self._hold_whole, array))

    async def _hold_whole(self, array: ArrayId) -> None:
        """Apply the latest `HoldAll`. The array may have started since this call was queued."""
        with self._logged("suspend all writes", array):
            if self._runs(array):
                on = self._arrays.holding_all or array in self._adopted
                await self._driver.hold_all(array, on)

    def _begin_allow_reads(self, effect: AllowReads) -> None:
        """Use a separate queue, because the array's queue may be stuck on a missed commit."""
        allow = partial(self._driver.allow_reads, effect.array, effect.until_ms)
        insist = partial(self._insist, "block reads", effect.array, allow)
        self._queues.put((effect.array, "reads"), insist)

    def _begin_hold(self, effect: HoldRange) -> None:
        array = effect.array

        async def start() -> None:
            self._arrays.note_hold(array, effect.lo_sectors, effect.hi_sectors)
            has_ended = self._arrays.has_ended(array)
            self._queues.put((array, "hold"), partial(self._hold, effect, has_ended))

        self._queues.put(array, start)

    async def _hold(self, effect: HoldRange, has_ended: Callable[[], bool]) -> None:
        """Suspend a range. A stopped array succeeds at once, and gets the range when it starts."""
        array, clean, problem, hung = effect.array, True, "", False
        count = None
        try:
            if self._runs(array) and has_ended():  # The core would never resume this range.
                clean, problem = False, "the array was restarted"
            elif self._runs(array):
                await self._driver.hold(array, effect.lo_sectors, effect.hi_sectors)
                clean = await self._is_clean(array)
                count = self._driver.write_count(array)
        except FORESEEN as error:
            clean, problem, hung = False, text_of(error), isinstance(error, HungError)
        self._feed(Held(array, effect.lo_sectors, effect.hi_sectors, clean, problem, hung, count))

    async def _is_clean(self, array: ArrayId) -> bool:
        """Wait briefly for md's thread, which moving a range wakes and which may need this CPU."""
        for _ in range(THREAD_LOOKS):
            if (status := self._driver.status(array)).thread_idle:
                return status.clean
            await asyncio.sleep(THREAD_LOOK_S)
        return False

    async def _pin_reads(self, effect: PinReads) -> None:
        pin_reads = partial(self._arrays.pin_reads, effect.array, effect.on, effect.avoid)
        await self._insist("pin reads", effect.array, pin_reads)

    async def _set_bits(self, effect: SetBits) -> None:
        array, problem, dirty = effect.array, "", 0
        try:
            await self._driver.set_bits(array, effect.lo_sectors, effect.hi_sectors)
            dirty = self._driver.next_dirty(array, 0)
        except FORESEEN as error:
            problem = text_of(error)
        self._feed(BitsSet(array, effect.serial, dirty, problem))

    async def _merge_bits(self, effect: MergeBits) -> None:
        array, problem, dirty = effect.array, "", 0
        try:
            state = self._members.state(array)
            offsets = [slot_offset_sectors(state, index) for index in effect.slots]
            await self._driver.merge_bits(array, tuple(offsets))
            dirty = self._driver.next_dirty(array, 0)
        except FORESEEN as error:
            problem = text_of(error)
        self._feed(BitsSet(array, effect.serial, dirty, problem))

    async def _start_sync(self, effect: StartSync) -> None:
        """Start a sync. There is no completion event: the first `LimitSync` reports any error."""
        await self._queues.idle((effect.array, "sync"))
        self._not_started.pop(effect.array, None)
        try:
            await self._driver.start_sync(effect.array, effect.kind, effect.position_sectors)
        except FORESEEN as error:
            log.error("array %s: cannot start the resync: %s", effect.array, text_of(error))
            self._not_started[effect.array] = text_of(error)

    def _begin_limit_sync(self, effect: LimitSync) -> None:
        copy = partial(self._limit_sync, effect, self._stops.get(effect.array, 0))
        self._launch(effect.array, (effect.array, "sync"), copy)

    async def _limit_sync(self, effect: LimitSync, stops: int) -> None:
        array, serial = effect.array, effect.serial
        overwritten = await self._ownership.overwritten(array) if self._ownership else ""
        if self._stops.get(array, 0) != stops:
            return  # A later `StopSync` has cancelled this step.
        if why := self._not_started.get(array, overwritten):
            self._feed(SyncReached(array, serial, 0, 0, 0, 0, why))
            return
        try:
            if effect.lead_sectors and isinstance(self._driver, SlidingSync):
                step = await self._driver.slide_sync(array, effect.hi_sectors, effect.lead_sectors)
            else:
                step = await self._driver.limit_sync(array, effect.hi_sectors)
            count = self._driver.write_count(array)
        except FORESEEN as error:
            self._feed(SyncReached(array, serial, 0, 0, 0, 0, text_of(error)))
            return
        self._feed(
            SyncReached(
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
            )
        )

    def _begin_stop_sync(self, effect: StopSync) -> None:
        self._stops[effect.array] = self._stops.get(effect.array, 0) + 1
        self._queues.put(effect.array, partial(self._stop_sync, effect))

    async def _stop_sync(self, effect: StopSync) -> None:
        """Stop the sync, and report `SyncStopped` only once all copying has ended.

        The report is queued behind the last sync step, which may need later work in the array's
        queue to finish. If md hangs, the core is told, because all other nodes wait for this one.
        """
        again_s, hung = STOP_AGAIN_MIN_S, False
        while self._runs(effect.array):
            try:
                await self._driver.stop_sync(effect.array)
                break
            except HungError as error:
                if not hung:
                    hung = True
                    self._feed(Held(effect.array, 0, 0, False, text_of(error), hung))
            except FORESEEN as error:
                log.error("array %s: cannot stop the resync: %s", effect.array, text_of(error))
            await asyncio.sleep(again_s)
            again_s = min(2 * again_s, STOP_AGAIN_MAX_S)
        self._not_started.pop(effect.array, None)

        async def answer() -> None:
            self._feed(SyncStopped(effect.array, effect.serial))

        self._queues.put((effect.array, "sync"), answer)

    def _begin_fence(self, effect: Fence) -> None:
        """Start fencing unless it is in progress. The core repeats `Fence` while it waits."""
        key = ("fence", effect.life)
        if not self._queues.busy(key):
            self._queues.put(key, partial(self._fence, effect))

    def _begin_read_leave_records(self, effect: ReadLeaveRecords) -> None:
        async def read() -> None:
            members = self._members
            self._feed(
                LeaveRecordsRead(await members.leave_records.read(members.arrays(), effect.life))
            )

        key = ("leave records", effect.life)
        if not self._queues.busy(key):
            self._queues.put(key, read)

    async def _fence(self, effect: Fence) -> None:
        """Report the result after this queue is idle, so that an immediate retry is not dropped."""
        said = await self._fencing.fence(effect)
        asyncio.get_running_loop().call_soon(self._feed, said)

    async def _insist(self, what: str, array: ArrayId, call: Work) -> None:
        """Retry `call` while md is slow. The core does not repeat it, and writes wait for it.

        Later work in the same queue waits too, so the cluster notices a node whose md hangs.
        """
        pause_s, told = INSIST_MIN_S, ""
        while True:
            try:
                await call()
                return
            except AccessLateError as error:
                if str(error) != told:
                    told = str(error)
                    log.warning("array %s: cannot %s, retrying: %s", array, what, told)
            except FORESEEN as error:
                log.error("array %s: %s: %s", array, what, text_of(error))
                return
            await asyncio.sleep(pause_s)
            if not self._runs(array):
                return
            pause_s = min(2 * pause_s, INSIST_MAX_S)

    @contextmanager
    def _logged(self, what: str, array: ArrayId) -> Iterator[None]:
        """Log and suppress an expected error of work that has no completion event."""
        try:
            yield
        except FORESEEN as error:
            log.error("array %s: %s: %s", array, what, text_of(error))


def held_by_failure(status: ArrayStatus) -> str:
    """Return the reason why the array's writes must stay blocked, or '' if there is none.

    md's write-pending state is no reason, since activation ends it. Neither is I/O on members
    whose failure is committed.
    """
    for member in status.members:
        if member.blocked or (member.unacknowledged_errors and not member.faulty):
            return f"member {member.device} is blocked until every node has applied its failure"
    if not status.thread_idle:
        return "an I/O request is being retried"
    if status.writes_in_flight:
        return f"{status.writes_in_flight} write(s) in flight on remaining members"
    return ""
