"""The simulated executor, which runs a daemon's effects on md and on the members' metadata.

The effects of one array run one at a time. `SetSuspendedRange` and `LimitSync` start in that order,
but then move to separate queues. Superblock writes, nonces, probes and device checks never wait
there.

A metadata write first checks the write gate on the host's own clock, and is issued afterwards. A
host that freezes in between issues the write when it thaws.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from mdcluster.core.effects import (
    Apply,
    DropNonces,
    Effect,
    EraseSuperblock,
    FailEarly,
    ForgetPrepared,
    LeaveArray,
    LimitSync,
    MergeBits,
    PinReads,
    PrepareDevices,
    ProbeMember,
    ResumeWrites,
    SampleMemberStates,
    SetBits,
    SetSuspendedRange,
    StartSync,
    StopSync,
    UnblockMembers,
    WriteNonces,
    WriteSuperblocks,
    ZeroSlot,
)
from mdcluster.core.events import (
    Applied,
    ArrayInUse,
    ArrayLeft,
    BitsSet,
    Erased,
    Event,
    MemberStatesSampled,
    NoncesWritten,
    Prepared,
    Probed,
    RangeSuspended,
    SlotZeroed,
    StoppedUncleanly,
    SuperblocksWritten,
)
from mdcluster.core.model.array import ArrayState, BitmapSlot
from mdcluster.core.model.changes import AdoptArray, DeviceClaim, NewMember
from mdcluster.core.model.cluster import Entry
from mdcluster.core.model.ids import ZERO_VERSION, ArrayId, CommitVersion, DeviceId
from mdcluster.core.rules.copies.verdicts import Unusable, WriteVerdict
from mdcluster.core.rules.old_copies import min_current_version
from mdcluster.core.writer.commit.rounds import prepare_failed
from tests.sim import leave_records
from tests.sim.copying import WRITE_GATE_CLOSED, SyncSteps
from tests.sim.disks import Disk, mask_of
from tests.sim.mdmodel import LAST_GOOD_MEMBER_ERROR, MdArray
from tests.sim.prepared_stops import StoppedArray

if TYPE_CHECKING:
    from tests.sim.hosts import Host

HUNG_US = 4_000_000


class ArrayShell(SyncSteps):
    """Runs one daemon's effects that concern arrays."""

    array_class = MdArray
    write_error: WriteVerdict = Unusable("write error")  # the verdict on a failed superblock write

    def __init__(self, host: Host) -> None:
        self.host = host
        self.world = host.world
        self.queues: dict[str, deque[Callable[[], None]]] = {}
        self.busy: set[str] = set()
        self.nonces: dict[int, list[tuple[Disk, bytes]]] = {}
        self.stopped: dict[ArrayId, StoppedArray] = {}
        self.stop_rounds: dict[int, ArrayId] = {}
        self.torn_if_crashed: dict[str, list[Disk]] = {}
        self.leave_counts: Counter[ArrayId] = Counter()  # how often this host has left each array
        self.newest_applies: dict[str, CommitVersion] = {}
        self.daemon_exited = False
        entries = host.store.entries.values()
        states = [entry.state for entry in entries if isinstance(entry.state, ArrayState)]
        self.used_slots = {(s.uuid, s.slot_of(host.incarnation)) for s in states}
        self.handlers: dict[type, Callable[[Any], None]] = {
            WriteSuperblocks: self._write_superblocks,
            WriteNonces: self._write_nonces,
            EraseSuperblock: self._erase,
            PrepareDevices: self._prepare,
            Apply: self._apply,
            LeaveArray: self._leave,
            UnblockMembers: self._unblock,
            SampleMemberStates: self._sample,
            ResumeWrites: self._activate,
            FailEarly: self._fail_early,
            PinReads: self._pin,
            ProbeMember: self._probe,
            SetBits: self._set_bits,
            MergeBits: self._merge_bits,
            ZeroSlot: self._zero_slot,
            StartSync: self.start_sync,
            LimitSync: self.limit_sync,
            StopSync: self.stop_sync,
        }

    def crash(self) -> None:
        """Model a killed daemon: superblock writes may tear, and array stops may still finish."""
        self.daemon_exited = True
        for array in list(self.host.md.arrays.values()) if self.host.arrays_outlive_daemon else ():
            busy = array.in_flight or (array.sync is not None and array.sync.copying)
            if array.closing and not busy and self.world.rng.random() < 0.5:
                self.world.event_counts["stopped_unseen"] += 1
                self._stop_array(array)
            array.closing = False
            array.drain_callbacks.clear()  # these callbacks belong to the dead daemon
            array.idle_callbacks.clear()
            array.resubmit()
        for disk in [disk for disks in self.torn_if_crashed.values() for disk in disks]:
            if self.world.rng.random() < 0.3:
                disk.torn = True
                self.world.event_counts["torn_superblocks"] += 1

    # --- effect queues --------------------------------------------------------------------

    def add(self, effect: Effect) -> None:
        if isinstance(effect, DropNonces):
            for disk, nonce in self.nonces.pop(effect.op, []):
                if disk.nonce == nonce:  # like `members/claims.py`, keep a later claim's nonce
                    disk.drop_nonce()
            return
        if isinstance(effect, ForgetPrepared):
            self._abandon_round(effect.op)
            return
        if isinstance(effect, PrepareDevices):
            self._note_round(effect)
        if isinstance(effect, Apply):
            self.newest_applies[effect.entry.key] = effect.entry.version
        if isinstance(effect, SetSuspendedRange | LimitSync):
            self._put(effect.array, lambda: self._move_to_own_queue(effect))
        else:
            self._put(_queue_of(effect), lambda: self._start(effect))

    def _put(self, key: str, call: Callable[[], None]) -> None:
        queue = self.queues.get(key)
        if queue is None:
            queue = self.queues[key] = deque()
        queue.append(call)
        self.world.check.check_bound("effects queued for one array", len(queue), 300)
        self._next(key)

    def _next(self, key: str) -> None:
        if key not in self.busy and self.queues[key]:
            self.busy.add(key)
            self.host.later(self.world.rng.randrange(50, 1500), self.queues[key].popleft())

    def _start(self, effect: Effect) -> None:
        if (
            isinstance(effect, Apply)
            and effect.entry.version < self.newest_applies[effect.entry.key]
        ):
            self.done(effect, None)
        else:
            self.handlers[type(effect)](effect)

    def _move_to_own_queue(self, effect: SetSuspendedRange | LimitSync) -> None:
        """Move the effect to its own queue, so that the array's later effects need not wait."""
        start = partial(self._start, effect)
        if isinstance(effect, SetSuspendedRange):
            start = partial(self._suspend_range, effect, self.leave_counts[effect.array])
        self._put(_queue_of(effect), start)
        self._release_queue(effect.array)

    def done(self, effect: Effect, event: Event | None) -> None:
        if self.daemon_exited:
            return
        key = _queue_of(effect)
        self.busy.discard(key)
        if event is not None:
            self.host.step_core(event)
        self._next(key)

    def _release_queue(self, key: str) -> None:
        self.busy.discard(key)
        self._next(key)

    def md(self, array: ArrayId) -> MdArray | None:
        return self.host.md.arrays.get(array)

    def check_write_gate(self) -> bool:
        if not self.host.is_write_gate_open():
            self.world.event_counts["writes_refused_by_gate"] += 1
            return False
        self.world.check.gated_write(self.host)
        return True

    def find(self, device: DeviceId) -> Disk | None:
        """Return the disk with this device UUID, or None if this host cannot read it."""
        disk = self.world.disk_of(device)
        return disk if disk is not None and disk.is_readable_by(self.host.index) else None

    # --- metadata writes ------------------------------------------------------------------

    def _write_superblocks(self, effect: WriteSuperblocks) -> None:
        entry = effect.entry
        state = entry.state
        if not (isinstance(state, ArrayState) and self.check_write_gate()):
            self.done(effect, SuperblocksWritten(ArrayId(entry.key), entry.version, (), ()))
            return
        disks = [(m.device, self.world.disk_of(m.device)) for m in state.writable]
        for _, disk in disks:
            if disk is None or _is_old_copy(disk, effect):
                continue
            if disk.is_writable_by(self.host.index) and _may_write_superblock(disk, state):
                self.world.check.disk_written(self.host, disk)
                if not state.released:
                    disk.rings[self.host.node, state.uuid] = entry
        self.torn_if_crashed[entry.key] = [
            disk for _, disk in disks if disk is not None and _may_write_superblock(disk, state)
        ]
        slow_us = max((disk.slow_us for _, disk in disks if disk is not None), default=0)
        delay_us = self.world.rng.randrange(100, 2500) + slow_us
        self.host.later(delay_us, self._superblocks_issued, effect, disks)

    def _superblocks_issued(
        self, effect: WriteSuperblocks, disks: list[tuple[DeviceId, Disk | None]]
    ) -> None:
        entry = effect.entry
        self.torn_if_crashed.pop(entry.key, None)
        written: list[DeviceId] = []
        failed: list[tuple[DeviceId, WriteVerdict]] = []
        for device, disk in disks:
            if disk is None or disk.device != device:
                failed.append((device, Unusable("the disk is not to be found")))
            elif not disk.is_writable_by(self.host.index):
                failed.append((device, self.write_error))
            elif _is_old_copy(disk, effect):
                failed.append((device, Unusable("it is an old copy")))
            elif not _may_write_superblock(disk, entry.state):
                if isinstance(entry.state, ArrayState) and entry.state.released:
                    written.append(device)  # the superblock is already plain, and stays unchanged
                else:
                    failed.append((device, Unusable("its superblock is plain: it is not ours")))
            else:
                self.world.check.superblock_written(self.host, disk, entry)
                disk.write_superblock(entry)
                written.append(device)
        event = SuperblocksWritten(ArrayId(entry.key), entry.version, tuple(written), tuple(failed))
        self.host.later(self.host.superblock_reply_delay_us, self.done, effect, event)

    def _write_nonces(self, effect: WriteNonces) -> None:
        problem = "" if self.check_write_gate() else WRITE_GATE_CLOSED
        claimed: list[tuple[DeviceId, bytes]] = []
        disks: list[Disk] = []
        for member in effect.members if not problem else ():
            world = self.world
            disk = world.disks.get(member.path) if member.path else world.disk_of(member.device)
            if disk is None or not disk.is_writable_by(self.host.index):
                problem = f"{member.path}: cannot be written"
                continue
            if why := self._claim(effect, member, disk):
                problem = why
                continue
            disks.append(disk)
            claimed.append((member.device, disk.nonce))
        if problem:
            for disk in disks:
                disk.drop_nonce()
            claimed = []
        else:
            self.nonces[effect.op] = [(disk, disk.nonce) for disk in disks]
        refusal = prepare_failed(problem) if problem else None
        self.done(effect, NoncesWritten(effect.op, refusal, tuple(claimed)))

    def _claim(self, effect: WriteNonces, member: NewMember, disk: Disk) -> str:
        """Write a nonce, and return any error text. Only a new member loses its superblock."""
        known = self.host.store.entries.get(effect.array)
        state = known.state if known is not None else None
        known_as = (state.member, state.removed_member) if isinstance(state, ArrayState) else ()
        again = any(find(member.device) is not None for find in known_as)
        if effect.adopt is not None and not _adoptable(disk, effect.adopt):
            return f"{member.path}: is no plain member of that array any more"
        if again and (disk.device != member.device or disk.superblock is None or disk.torn):
            return f"{member.path}: is not that member any more"
        new = effect.adopt is None and not again
        if new and disk.superblock is not None and not effect.force:
            return f"{member.path}: carries an array already"
        if new and self.world.in_use(disk):
            return f"{member.path}: is in use by an array"
        nonce = self.world.rng.randbytes(16)
        self.world.check.disk_written(self.host, disk)
        if new:
            disk.write_nonce(member.device, nonce)
        else:
            disk.write_nonce_only(nonce)
        return ""

    def _erase(self, effect: EraseSuperblock) -> None:
        disk, problem = self.world.disk_of(effect.device), ""
        if not self.check_write_gate():
            problem = WRITE_GATE_CLOSED
        elif disk is None or disk.plain or not disk.is_writable_by(self.host.index):
            problem = f"{effect.path}: not to be found, or cannot be written"
        elif disk.before_nonce and any(disk is d for held in self.nonces.values() for d, _ in held):
            problem = f"{effect.path}: is just being taken"
        else:
            self.world.check.erased(self.host, disk)
            disk.erase()
        self.done(effect, Erased(effect.op, problem))

    # --- preparing and applying commits ---------------------------------------------------

    def _prepare(self, effect: PrepareDevices) -> None:
        if effect.check_unused:
            array = self.md(effect.array)
            problem = (
                "the array is open" if array and (array.mounted or array.blocked_writes) else ""
            )
            self.done(effect, Prepared(effect.op, problem, (), ()))
            return
        if effect.readonly:
            self.done(effect, self._prepare_readonly(effect))
            return
        if effect.stopping:
            self._prepare_stop(effect)
            return
        array = None if effect.claims else self.md(effect.array)
        if array and any(leg.faulty for write in array.in_flight for leg in write.pending):
            self.done(effect, Prepared(effect.op, "a faulty member does not answer", (), ()))
            return
        found: list[tuple[DeviceId, CommitVersion]] = []
        missing: list[tuple[DeviceId, str]] = []
        for claim in effect.claims:
            version, why = self._verify_claim(claim)
            if version is None:
                missing.append((claim.device, why))
            else:
                found.append((claim.device, version))
        self.done(effect, Prepared(effect.op, "", tuple(found), tuple(missing)))

    def _verify_claim(self, claim: DeviceClaim) -> tuple[CommitVersion | None, str]:
        if claim.nonce:
            world = self.world
            disk = world.disks.get(claim.path) if claim.path else world.disk_of(claim.device)
            good = disk is not None and disk.is_readable_by(self.host.index)
            if not good or disk is None or disk.nonce != claim.nonce:
                return None, f"{claim.path} does not show the nonce"
            return (disk.superblock.version if disk.superblock is not None else ZERO_VERSION), ""
        disk = self.find(claim.device)
        if disk is None:
            return None, "not to be found"
        if disk.torn or disk.superblock is None:
            return None, "its superblock is torn"
        clones = self.world.assembler.clones
        return clones.get((self.host.index, claim.device), disk.superblock.version), ""

    def _note_round(self, effect: PrepareDevices) -> None:
        """Track prepared stops. As in the executor, a later round about devices cancels them."""
        if effect.stopping:
            self.stop_rounds[effect.op] = effect.array
        elif not (effect.readonly or effect.check_unused) and effect.array in self.stopped:
            self._put(effect.array, lambda: self._cancel_prepared_stops(effect.array))

    def _cancel_prepared_stops(self, uuid: ArrayId) -> None:
        if stopped := self.stopped.get(uuid):
            for op in stopped.ops:
                self.stop_rounds.pop(op, None)
            stopped.ops.clear()
        self._release_queue(uuid)

    def _prepare_stop(self, effect: PrepareDevices) -> None:
        array = self.md(effect.array)
        if array is not None:
            busy = array.in_flight or array.waiting or array.is_blocked_by_failure
            is_open = array.mounted or array.has_other_user
            if not array.closing and (busy or is_open or self.world.rng.random() < 0.1):
                self.done(effect, Prepared(effect.op, "the array is open", (), ()))
                return
            if self._wait_for_io(array, self._prepare_stop, effect):
                return
            self.world.check.stop_prepared(self.host, effect.array)
            self.stopped[effect.array] = StoppedArray.of(array)
            array.recent_bits = 0
            array.clear_idle_bits()
            self._stop_array(array)
        stopped = self.stopped.setdefault(effect.array, StoppedArray())
        if not stopped.clean:
            self.world.event_counts["unclean stops refused"] += 1
            self.host.step_core(StoppedUncleanly(effect.array))
            self.done(effect, Prepared(effect.op, "the stop was unclean", (), ()))
            return
        stopped.ops.add(effect.op)
        self.done(effect, Prepared(effect.op, "", (), ()))

    def _stays_stopped(self, entry: Entry) -> bool:
        stopped = self.stopped.get(ArrayId(entry.key))
        if stopped is None:
            return False
        stopped.note_commit(entry.state)
        if (
            stopped.survives_commit(entry) or not stopped.clean
        ) and self.host.incarnation in entry.state.running:
            self.world.event_counts["commits during a prepared stop"] += 1
            return True
        stopped.ops.clear()
        return False

    def _restart(self, uuid: ArrayId, op: int) -> None:
        """Restart the array after its prepared stop was abandoned, and retry if that fails."""
        if (stopped := self.stopped.get(uuid)) and stopped.clean:
            stopped.ops.discard(op)
            if not stopped.ops and stopped.state is not None and self._apply_to_md(stopped.state):
                self.host.later(400_000, self._put, uuid, lambda: self._restart(uuid, op))
        self._release_queue(uuid)

    def _prepare_readonly(self, effect: PrepareDevices) -> Prepared:
        """Make the array read-only for a prepare round, unless an application has it open."""
        array = self.md(effect.array)
        if array is not None:
            busy = (
                array.in_flight
                or array.blocked_writes
                or array.waiting
                or array.is_blocked_by_failure
            )
            if busy or self.world.rng.random() < 0.1:
                return Prepared(effect.op, "the array is open", (), ())
            if array.sync is not None and array.sync.copying:
                self.world.check.fail(f"(6) {self.host.name} is shut while it copies")
            array.readonly_rounds.add(effect.op)
            self.world.event_counts["shut"] += 1
        return Prepared(effect.op, "", (), ())

    def _abandon_round(self, op: int) -> None:
        for shut in (*self.host.md.arrays.values(), *self.stopped.values()):
            shut.readonly_rounds.discard(op)
        if uuid := self.stop_rounds.pop(op, None):
            self._put(uuid, lambda: self._restart(uuid, op))

    def _apply(self, effect: Apply) -> None:
        entry = effect.entry
        state = entry.state
        if self.host.fails_every_apply:
            self.done(effect, Applied(entry.key, entry.version, "the disks are gone"))
            return
        if old := self.world.assembler.find_old_copy(self.host, effect):
            self.done(effect, Applied(entry.key, entry.version, old, found_old_copy=True))
            return
        if refusal := self.world.assembler.unclaimed_member_problem(self.host, effect):
            self.done(effect, Applied(entry.key, entry.version, refusal))
            return
        problem = ""
        if isinstance(state, ArrayState) and not self._stays_stopped(entry):
            array = self.md(state.uuid)
            if array is not None:
                array.freeze_to_fail(state)
            if array is not None and array.waits_for_failed_write:
                array.drain_callbacks.append(lambda: self._apply(effect))
                self.host.later(
                    HUNG_US, self._give_up_if_deadlocked, array, array.blocked_writes[0]
                )
                return
            leaves = array is not None and self.host.incarnation not in state.running
            if leaves and array is not None and self._wait_for_io(array, self._apply, effect):
                return
            if array is not None and (
                state.readonly
                or not any(op >> 32 >= entry.version.term for op in array.readonly_rounds)
            ):
                array.readonly_rounds.clear()
            problem = self._apply_to_md(state)
            array = self.md(state.uuid)
            if not problem and array is not None and array.misses_a_member:
                # The commit counts as applied only when all writes in flight reach the new member.
                self.host.later(300, self._apply, effect)
                return
        self.world.check.applied(self.host, entry, problem)
        # Only the embedded driver reports a lost last copy. With a kernel, planning fails first.
        lost = problem == LAST_GOOD_MEMBER_ERROR and self.world.quirks.embedded
        block_bytes = self.world.quirks.block_bytes if self.md(ArrayId(entry.key)) else 0
        self.done(effect, Applied(entry.key, entry.version, problem, lost, block_bytes))

    def _give_up_if_deadlocked(self, array: MdArray, write) -> None:
        """Report md as hung if a sync stop here and a range move elsewhere wait for each other.

        The kernel driver's deadline ends this deadlock with a reset. No other jam may need one.
        """
        if (
            self.md(array.uuid) is not array
            or write not in array.blocked_writes
            or array.is_moving_range
        ):
            return
        others = (x.md.arrays.get(array.uuid) for x in self.world.hosts if x.up)
        if array.waits_for_failed_write and any(
            x and x.waits_for_failed_write and x.is_moving_range for x in others
        ):
            self.host.step_core(
                RangeSuspended(array.uuid, 0, 0, False, "while stopping a sync", hung=True)
            )
        else:
            self.host.later(HUNG_US, self._give_up_if_deadlocked, array, write)

    def _apply_to_md(self, state: ArrayState) -> str:
        host = self.host
        array = self.md(state.uuid)
        if host.incarnation not in state.running:
            if array is not None:
                self._stop_array(array)
            self.stopped.pop(state.uuid, None)
            self.leave_counts[state.uuid] += 1
            return ""
        if array is not None:
            array.caught_up = True
            if (
                state.readonly
                and not array.rejects_writes
                and (array.in_flight or array.blocked_writes)
            ):
                return "the array is open"
            return array.apply_state(state, self.find)
        slot = state.slot_of(host.incarnation)
        if slot is None:
            return "the commit lists no bitmap slot for this life"
        if host.spectator:
            return ""  # the commit lists this host because its previous daemon was a voter
        array = self.array_class(host, state, slot.index)
        if self.is_unused_slot(state.uuid, slot):
            self._clear_slot(state, slot.index)
        problem = array.apply_state(state, self.find)
        if problem:
            return problem
        self.world.check.assembled(host, array, state)
        leave_records.check_assembly(host, state)
        array.load_bits()
        host.md.arrays[state.uuid] = array
        self.used_slots.add((state.uuid, slot))
        self.world.event_counts["assembled"] += 1
        if stopped := self.stopped.pop(state.uuid, None):
            stopped.restore(array)
            self.world.event_counts["restarted after a prepared stop"] += 1
        return problem

    def is_unused_slot(self, array: ArrayId, slot: BitmapSlot) -> bool:
        """Whether this incarnation has certainly not written to the bitmap slot yet."""
        return (array, slot) not in self.used_slots

    def _clear_slot(self, state: ArrayState, index: int) -> None:
        for member in state.writable:
            disk = self.find(member.device)
            if disk is not None and disk.is_writable_by(self.host.index) and disk.bits[index]:
                self.world.check.disk_written(self.host, disk)
                disk.bits[index] = 0

    def _leave(self, effect: LeaveArray) -> None:
        array = self.md(effect.array)
        if array is not None and not effect.force:
            busy = array.in_flight or array.blocked_writes or array.waiting
            if busy or array.mounted or self.world.rng.random() < 0.5:
                self.done(effect, ArrayInUse(effect.array, "it is in use"))
                return
        stopped = self.stopped.get(effect.array, StoppedArray())
        clean = stopped.clean if array is None else not (array.blocked_writes or array.torn)
        if array is not None:
            if self._wait_for_io(array, self._leave, effect):
                return
            self._stop_array(array)
        self.stopped.pop(effect.array, None)
        self.leave_counts[effect.array] += 1
        self.done(effect, ArrayLeft(effect.array, clean))

    def _wait_for_io(self, array: MdArray, again: Callable[[Any], None], effect: Effect) -> bool:
        """Begin closing the array. If I/O is in flight, return True and call `again` later."""
        array.closing = True
        if array.sync is not None and array.sync.copying:
            array.sync.stopping = True
            self.host.later(1000, again, effect)
            return True
        if array.in_flight:
            array.when_idle(lambda: again(effect))
        return bool(array.in_flight)

    def _stop_array(self, array: MdArray) -> None:
        array.note_torn()
        for write in array.blocked_writes + array.waiting:
            self.host.workload.write_ended(array, write, acked=False)
        array.blocked_writes, array.waiting = [], []
        del self.host.md.arrays[array.uuid]

    # --- member failures ------------------------------------------------------------------

    def _unblock(self, effect: UnblockMembers) -> None:
        array = self.md(effect.array)
        if array is not None and array.waits_for_failed_write:
            # The driver retries while md is jammed, because more writes may still fail.
            array.unblock_early(effect.devices)
            self.host.later(1000, self._unblock, effect)
            return
        if array is not None:
            for device in effect.devices:
                array.unblock(device)
        self.done(effect, None)

    def _sample(self, effect: SampleMemberStates) -> None:
        array = self.md(effect.array)
        clean = array is None or array.may_activate
        if array is not None:
            array.was_active_when_sampled = not array.write_pending
        what = "" if clean else "a member is blocked or writes are in flight"
        self.done(effect, MemberStatesSampled(effect.array, clean, what))

    def _activate(self, effect: ResumeWrites) -> None:
        array = self.md(effect.array)
        if array is not None:
            # Both drivers leave alone the writes that have failed since on an active array.
            if not (array.was_active_when_sampled and any(x.blocked for x in array.members)):
                array.activate()
        elif effect.array in self.stopped:
            self.stopped[effect.array].activated = True
        self.done(effect, None)

    def _probe(self, effect: ProbeMember) -> None:
        disk = self.find(effect.device)
        problem = "" if disk is not None else "cannot be read"
        if disk is not None and not disk.is_writable_by(self.host.index):
            problem = "write error"
        self.done(effect, Probed(effect.op, problem))

    # --- suspended ranges and pinned reads ------------------------------------------------

    def _is_outdated(self, effect: SetSuspendedRange, activation: int) -> bool:
        """If the host has left the array since the effect was queued, reply and return True."""
        if activation == self.leave_counts[effect.array]:
            return False
        runs = self.md(effect.array) is not None
        problem = "the array was restarted" * runs
        self.done(
            effect,
            RangeSuspended(effect.array, effect.lo_sectors, effect.hi_sectors, not runs, problem),
        )
        return True

    def _suspend_range(self, effect: SetSuspendedRange, activation: int) -> None:
        if self._is_outdated(effect, activation):
            return
        array = self.md(effect.array)
        lo, hi = effect.lo_sectors, effect.hi_sectors
        if array is None:
            self._note_suspended_range(effect)
            self.done(effect, RangeSuspended(effect.array, lo, hi, True, ""))
            return

        def drained() -> None:
            held = self.md(effect.array) or array  # the array may have restarted during the delay
            held.is_moving_range = False
            count = self.world.quirks.write_count
            self.done(
                effect, RangeSuspended(effect.array, lo, hi, held.clean, "", write_count=count)
            )

        if self.host.suspend_delay_us:
            self.host.later(
                self.host.suspend_delay_us, self._suspend_after_delay, effect, activation, drained
            )
        else:
            array.suspend_range(lo, hi, drained)

    def _note_suspended_range(self, effect: SetSuspendedRange) -> None:
        if effect.array in self.stopped:
            self.stopped[effect.array].suspended_range = effect.lo_sectors, effect.hi_sectors

    def _suspend_after_delay(
        self, effect: SetSuspendedRange, activation: int, drained: Callable[[], None]
    ) -> None:
        if self._is_outdated(effect, activation):
            return
        array = self.md(effect.array)
        if array is None:  # the array was stopped during the delay
            self._note_suspended_range(effect)
            drained()
        else:
            array.suspend_range(effect.lo_sectors, effect.hi_sectors, drained)

    def _fail_early(self, effect: FailEarly) -> None:
        array = self.md(effect.array)
        if array is not None and effect.applied_everywhere:
            array.unblock_early(effect.failed)
        self.done(effect, None)

    def _pin(self, effect: PinReads) -> None:
        array = self.md(effect.array)
        if array is not None:
            array.pinned = effect.on
            self.world.check.pinned(self.host, array)
        elif effect.array in self.stopped:
            self.stopped[effect.array].pinned = effect.on
        self.done(effect, None)

    # --- bitmap slots ---------------------------------------------------------------------

    def _set_bits_and_reply(self, effect: SetBits | MergeBits, mask: int) -> None:
        array = self.md(effect.array)
        if array is None:
            event = BitsSet(effect.array, effect.serial, 0, "the array does not run here")
        else:
            problem = array.set_sync_bits(mask, merges=isinstance(effect, MergeBits))
            event = BitsSet(effect.array, effect.serial, array.next_dirty(0), problem)
        self.done(effect, event)

    def _set_bits(self, effect: SetBits) -> None:
        array = self.md(effect.array)
        blocks = array.layout.blocks_in(effect.lo_sectors, effect.hi_sectors) if array else range(0)
        self._set_bits_and_reply(effect, mask_of(blocks))

    def _merge_bits(self, effect: MergeBits) -> None:
        array = self.md(effect.array)
        self._set_bits_and_reply(effect, array.slot_bits(effect.slots) if array is not None else 0)

    def _zero_slot(self, effect: ZeroSlot) -> None:
        array = self.md(effect.array)
        problem = ""
        if array is None:
            problem = "the array does not run here"
        elif not self.check_write_gate():
            problem = WRITE_GATE_CLOSED
        else:
            self.world.check.slot_zeroed(self.host, array, effect.index, effect.incarnation)
            for leg in [leg for leg in array.members if not leg.faulty]:
                if leg.disk.is_writable_by(self.host.index):
                    self.world.check.disk_written(self.host, leg.disk)
                    leg.disk.bits[effect.index] = 0
                else:
                    problem = f"write error on {leg.device}"
                    array.member_error(leg, "write error of the bitmap")
        self.done(effect, SlotZeroed(effect.array, effect.incarnation, problem))


def _may_write_superblock(disk: Disk, state: object) -> bool:
    """Whether the superblock may be written. A plain one is replaced only by an adoption."""
    if not isinstance(state, ArrayState) or not disk.plain or disk.torn:
        return True
    return bool(disk.nonce) and not state.released


def _is_old_copy(disk: Disk, effect: WriteSuperblocks) -> bool:
    """Whether the disk is an old copy of a member. `members/area.py` writes nothing to those."""
    member = effect.entry.state.member(disk.device)
    if member is None or disk.superblock is None or disk.plain:
        return False
    return disk.newest_version < min_current_version(effect.entry.state, member, effect.on_members)


def _adoptable(disk: Disk, adopt: AdoptArray) -> bool:
    ours = disk.superblock is not None and disk.superblock.key == adopt.array
    return ours and disk.plain and disk.events == adopt.events


def _queue_of(effect: Effect) -> str:
    """Return the key of the effect's queue. Effects in different queues run concurrently."""
    kind = type(effect).__name__
    if isinstance(effect, WriteSuperblocks):
        return f"{kind} {effect.entry.key}"
    if isinstance(effect, Apply):
        return effect.entry.key
    if isinstance(effect, WriteNonces | EraseSuperblock | ProbeMember):
        return f"{kind} {effect.op}"
    if isinstance(effect, PrepareDevices) and not (effect.stopping or effect.readonly):
        return f"{kind} {effect.op}"
    array: str = effect.array  # type: ignore[union-attr]
    return (
        f"{kind} {array}"
        if isinstance(effect, FailEarly | SetSuspendedRange | LimitSync)
        else array
    )
