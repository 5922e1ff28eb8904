"""A model of one host's md on the simulated disks, based on `mdcluster/md/kernel/`.

* A write sets its bitmap bit first, then goes to every member with a copy. If it fails on a member,
  it is *held* (not completed) until `activate`, which completes all held writes of the array.
* Suspending a range waits for writes in flight. Since Linux 6.7 it also waits for held writes.
* A sync with a bitmap copies the dirty chunks of the host's own slot. Adding or failing a member
  interrupts the sync. A frozen host may issue a sync write long after checking its write gate.
* With `Quirks.kernel_md`, a resync with a bitmap always starts at 0. While a member is out of sync,
  md recovers that member and writes to no other, so the driver copies dead nodes' chunks itself.
* md refuses to fail the last good member. The embedded driver drops any other at its first error.
* A write is *torn* if a last copy refuses it while a mirror accepts it. The embedded driver returns
  EIO, and its next stop is unclean. The kernel driver holds the write until it has completed it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from mdcluster.core.events import MemberFailed
from mdcluster.core.liveness.write_grace import is_steady
from mdcluster.core.model.array import SCRUB_KINDS, ArrayState, Member, MemberState, SyncKind
from mdcluster.core.model.changes import FailureKind
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.rules.copies import reads
from mdcluster.core.rules.copies.records import Copies
from mdcluster.core.rules.geometry import survives_without
from tests.sim.disks import BLOCK_SECTORS, Disk, first_dirty_block, mask_of, whole_chunks
from tests.sim.layout import layout_of

if TYPE_CHECKING:
    from tests.sim.hosts import Host


LAST_GOOD_MEMBER_ERROR = "the last good member cannot be failed"
RESUMABLE_KINDS = SCRUB_KINDS | {SyncKind.RECOVER}


@dataclass(slots=True, eq=False)
class MdMember:
    """One member's state in this host's md."""

    disk: Disk
    device: DeviceId
    role: int
    in_sync: bool
    by_bitmap: bool = False
    faulty: bool = False
    blocked: bool = False  # md's `blocked` flag, or an unacknowledged error; writes must wait
    dropped: bool = False  # the embedded driver stopped using the member after an error
    bad_blocks: set[int] = field(
        default_factory=set
    )  # blocks that md does not read from this member


@dataclass(slots=True, eq=False)
class Write:
    """An application's write, and its progress on each member."""

    block: int
    value: int
    pending: list[MdMember] = field(default_factory=list)
    landed: list[MdMember] = field(default_factory=list)
    failed: list[MdMember] = field(default_factory=list)
    bitmap_failed_on: list[MdMember] = field(default_factory=list)
    must_fail: bool = False
    degraded: bool = False  # the array was degraded when the write began


@dataclass(slots=True, eq=False)
class Sync:
    """A running sync. md pauses at `position` until the next `LimitSync`."""

    serial: int
    kind: SyncKind
    position: int
    busy_block: int = -1
    skipped_chunks: int = 0  # the bits of chunks in which the sync has skipped a block
    copying: bool = False  # a step is in progress; the kernel's md finishes it without the daemon
    mismatched: int = 0  # the differing blocks found in this step, counted once per member
    stopping: bool = False
    cancelled: bool = False  # a `StopSync` has arrived, so unfinished steps need no reply
    frozen: bool = False  # the driver has frozen the sync in order to fail a member
    has_thread: bool = True  # md's sync thread exists, and can get stuck behind a failed write
    interrupted: bool = False  # a member was added or failed, so md copies no further
    repair: object = None  # the `RepairPolicy`, unless the first copy is kept
    mismatches: tuple = ()  # the differences that a check has found in this step
    unreadable: tuple = ()  # the unreadable sector ranges found in this step
    lead: object = (
        None  # the next step (a `EarlyStep`), if md has begun it ahead of its `LimitSync`
    )


class MdArray:
    """One running array on one host."""

    def __init__(self, host: Host, state: ArrayState, slot: int) -> None:
        self.host = host
        self.uuid = state.uuid
        self.state = state  # the committed state that was applied last
        self.passed_over = reads.passed_over(Copies(state))
        self.layout = layout_of(state)
        self.slot = slot
        self.members: list[MdMember] = []
        self.size_blocks = self.visible_blocks = (
            0  # in blocks: the size that md uses, and that applications see
        )
        self.resync_start_block = 0  # reads at or above this block go to the first member
        self.pinned = False
        self.suspended_range = (0, 0)
        self.is_moving_range = False  # the suspended range is being moved
        self.early_unblock_members: set[DeviceId] = (
            set()
        )  # members whose failed writes may complete early
        self.write_pending = True  # md's `write-pending` state: writes wait for `activate`
        self.started = False
        self.activations = 0
        self.was_active_when_sampled = False
        self.closing = False
        self.has_other_user = False  # only a stop notices it
        self.mounted = False  # the array stays open even while no write is in flight
        self.bitmap = True
        self.chunk_blocks = 0
        self.readonly = (
            False  # by commit; `readonly_rounds` has the prepare rounds that also forbid writes
        )
        self.readonly_rounds: set[int] = set()
        self.spared = False  # the array keeps writing although all writes are suspended
        self.steady = False  # the current daemon has inherited it without suspending it
        self.caught_up = True  # the current daemon has applied a commit to this array
        self.apply_failed = False  # the last commit could not be applied, so writes wait
        self.in_flight: list[Write] = []
        self.blocked_writes: list[Write] = []
        self.waiting: list[Write] = []
        self.drain_callbacks: list[Callable[[], None]] = []
        self.idle_callbacks: list[Callable[[], None]] = []
        self.sync: Sync | None = None
        self.sync_bits = 0  # the blocks that a sync on this host must copy
        self.degraded_bits = 0  # md's NEEDED bits: writes that failed or ran while degraded
        self.recent_bits = 0  # the blocks written since the last `clear_idle_bits`
        self.torn: set[int] = set()  # blocks whose copies differ after a write ended with EIO

    # --- array status ---------------------------------------------------------------------

    def member(self, device: DeviceId) -> MdMember | None:
        return next((leg for leg in self.members if leg.device == device), None)

    def members_with_copy(self, block: int) -> list[MdMember]:
        """Return the non-faulty members that store this block, in md's order of preference."""
        roles = self.layout.roles[block]
        return [
            leg for role in roles for leg in self.members if leg.role == role and not leg.faulty
        ]

    def in_sync_with_copy(self, block: int) -> list[MdMember]:
        """Return the readable copies, with the source of syncs and of pinned reads first."""
        legs = [leg for leg in self.members_with_copy(block) if leg.in_sync]
        if self.passed_over:
            legs.sort(key=lambda leg: self.passed_over.get(leg.device, 0))
        return legs

    def last_copies(self, without: Collection[DeviceId] = ()) -> tuple[DeviceId, ...]:
        """Return the members with the only in-sync copy of some data, ignoring `without`."""
        good = [x for x in self.members if x.in_sync and not x.faulty and x.device not in without]
        groups = (
            [x.device for x in good if x.role in roles] for roles in self.layout.mirror_groups
        )
        return tuple(dict.fromkeys(group[0] for group in groups if len(group) == 1))

    def is_last_good(self, leg: MdMember) -> bool:
        return leg.device in self.last_copies(without=[x.device for x in self.members if x.dropped])

    @property
    def rejects_writes(self) -> bool:
        return self.readonly or bool(self.readonly_rounds)

    @property
    def is_held(self) -> bool:
        """Whether all I/O waits because the host has no I/O lease."""
        return self.host.md.all_suspended and not self.spared

    def was_left_steady(self) -> bool:
        entry = self.host.store.entries.get(self.uuid)
        in_use = {leg.device: leg.in_sync for leg in self.members if not leg.faulty}
        lo, hi = self.suspended_range
        is_changing = self.sync or self.is_moving_range or self.closing or self.apply_failed
        return (
            entry is not None
            and is_steady(entry.state, in_use)
            and entry.state.used_sectors == self.size_blocks * BLOCK_SECTORS
            and self.started
            and self.clean
            and lo >= hi
            and not (is_changing or self.is_held or self.rejects_writes or self.host.spectator)
        )

    @property
    def is_blocked_by_failure(self) -> bool:
        return bool(self.blocked_writes) or any(leg.blocked for leg in self.members)

    @property
    def clean(self) -> bool:
        """Whether no member failure is blocking writes, as `RangeSuspended.clean` reports it."""
        pending = self.write_pending and self.started
        return not pending and not self.is_blocked_by_failure

    @property
    def may_activate(self) -> bool:
        """Whether `activate` is safe: no member is blocked, and no good member has I/O pending."""
        return not any(leg.blocked for leg in self.members) and not any(
            not leg.faulty for write in self.in_flight for leg in write.pending
        )

    @property
    def is_fully_in_sync(self) -> bool:
        """Whether every role has a member that is in sync and not faulty."""
        return (
            len({x.role for x in self.members if x.in_sync and not x.faulty}) >= self.layout.disks
        )

    @property
    def may_clear_bits(self) -> bool:
        """Whether md may clear bits: no role is vacant. The kernel counts recovering members."""
        if not self.host.world.quirks.kernel_md:
            return self.is_fully_in_sync
        return len({leg.role for leg in self.members if not leg.faulty}) >= self.layout.disks

    @property
    def recovering(self) -> bool:
        return any(not leg.in_sync and not leg.faulty for leg in self.members)

    def round_to_chunks(self, mask: int) -> int:
        chunks = whole_chunks(mask, self.chunk_blocks)
        return chunks & (1 << self.size_blocks) - 1

    # --- application I/O -----------------------------------------------------------------

    def must_wait(self, block: int) -> bool:
        lo, hi = self.suspended_range
        first, after = block * BLOCK_SECTORS, (block + 1) * BLOCK_SECTORS
        kernel = self.host.world.quirks.kernel_md
        return (
            self.is_held
            or self.write_pending
            or self.closing
            or self.apply_failed
            or (lo < hi and first < hi and (lo < after or (lo == after and kernel)))
            or (self.sync is not None and self.sync.busy_block == block)
            or any(leg.blocked for leg in self.members)
        )

    def submit(self, write: Write) -> None:
        if self.rejects_writes:
            self.host.world.event_counts["writes_shut_out"] += 1
            self.host.workload.write_ended(self, write, acked=False)
            return
        if self.must_wait(write.block):
            self.waiting.append(write)
            return
        if write.block >= self.visible_blocks and not self.host.world.quirks.kernel_md:
            self.host.workload.write_ended(self, write, acked=False)  # the array has shrunk
            return
        targets = self.members_with_copy(write.block)
        if not targets:
            self.host.world.event_counts["writes_without_member"] += 1
            self.host.workload.write_ended(self, write, acked=False)
            return
        self.host.world.check.app_write_issued(self, write)
        write.pending, write.degraded = targets, not self.is_fully_in_sync
        self.in_flight.append(write)
        self.recent_bits |= self.round_to_chunks(1 << write.block)
        write.bitmap_failed_on = self._set_write_bit(write) if self.bitmap else []
        for leg in list(targets):
            delay_us = self.host.world.write_delay_us() + leg.disk.slow_us
            self.host.world.after_us(
                delay_us, self.write_to_member, self.host.incarnation, write, leg
            )
        for leg in [leg for leg in write.bitmap_failed_on if leg not in targets]:
            self.member_error(leg, "write error of the bitmap")

    def write_to_member(self, incarnation: object, write: Write, leg: MdMember) -> None:
        """Let the write reach one member's disk. A frozen host sees the result when it thaws."""
        host = self.host
        if host.incarnation != incarnation or not host.md_up or write not in self.in_flight:
            return  # `crash` has already decided whether this write landed
        ok = leg.disk.is_writable_by(host.index) and leg.disk.device == leg.device
        ok = (
            ok and leg not in write.bitmap_failed_on
        )  # md writes no data if the bitmap write failed
        if ok:
            self.store_on_disk(leg, write)
        host.run(self.on_member_write_done, write, leg, ok)

    def store_on_disk(self, leg: MdMember, write: Write) -> None:
        self.host.world.check.disk_written(self.host, leg.disk)
        leg.disk.data[write.block] = write.value

    def on_member_write_done(self, write: Write, leg: MdMember, ok: bool) -> None:
        write.pending.remove(leg)
        good = ok and not leg.faulty  # raid1 ignores a successful write to a faulty member
        (write.landed if good else write.failed).append(leg)
        if not ok:
            self.member_error(leg, "write error")
        if not write.pending:
            self._on_all_members_done(write)

    def member_error(self, leg: MdMember, why: str) -> None:
        if not leg.faulty:
            leg.blocked = self.write_pending = True
            self._drop(leg)
            self.host.step_core(MemberFailed(self.uuid, leg.device, why))

    def _drop(self, leg: MdMember) -> None:
        if self.host.world.quirks.embedded and not self.is_last_good(leg):
            leg.dropped = leg.blocked = self.write_pending = True

    def _on_all_members_done(self, write: Write) -> None:
        self.in_flight.remove(write)
        waits = self.write_pending or any(leg.blocked or not leg.faulty for leg in write.failed)
        if write.failed and waits:
            self.blocked_writes.append(write)
        else:
            self._finish(write)
        self._run_drain_callbacks()

    @property
    def _has_writes_to_drain(self) -> bool:
        """Whether suspending a range must wait for writes. Some kernels also await failed ones."""
        quirks = self.host.world.quirks
        waits_for_failures = quirks.range_move_blocks_md or (
            quirks.kernel_md and not quirks.serial_suspend
        )
        return bool(self.in_flight) or (waits_for_failures and bool(self.blocked_writes))

    @property
    def misses_a_member(self) -> bool:
        """Whether a write in flight bypasses a member that was attached after the write began."""
        return any(
            leg not in (*write.pending, *write.landed, *write.failed)
            for write in self.in_flight
            for leg in self.members_with_copy(write.block)
        )

    def when_idle(self, call: Callable[[], None]) -> None:
        """Run `call` once no write is in flight. Writes held after a failure do not count."""
        self.idle_callbacks.append(call)

    def _run_drain_callbacks(self) -> None:
        if self.idle_callbacks and not self.in_flight:
            idle, self.idle_callbacks = self.idle_callbacks, []
            for call in idle:
                call()
        if self.drain_callbacks and not self._has_writes_to_drain:
            drained, self.drain_callbacks = self.drain_callbacks, []
            for call in drained:
                call()

    def _last_copies_missing(self, write: Write) -> list[MdMember]:
        """Return the last-copy members that refused this write although a mirror accepted it.
        The kernel driver also copies from a mirror that has failed since (`copy_missed_writes`)."""
        embedded = self.host.world.quirks.embedded
        if not any(leg.in_sync and not (embedded and leg.faulty) for leg in write.landed):
            return []
        return [leg for leg in write.failed if self.is_last_good(leg)]

    def _retry_on_last_copies(self, write: Write) -> bool:
        """Retry the write on last copies, as the kernel driver does. Return False if that fails."""
        for leg in self._last_copies_missing(write):
            if not leg.disk.is_writable_by(self.host.index) or leg.disk.device != leg.device:
                return False
            self.store_on_disk(leg, write)
            self.host.world.event_counts["writes completed on a last copy"] += 1
            write.failed.remove(leg)
            write.landed.append(leg)
        return True

    def _finish(self, write: Write) -> None:
        if self.host.world.quirks.embedded and self._last_copies_missing(write):
            self.host.world.event_counts["torn writes"] += 1
            self.torn.add(write.block)
            self._note_without_bit(self.torn)
        elif not self._retry_on_last_copies(write):
            self.blocked_writes.append(write)
            for leg in self._last_copies_missing(write):
                self.member_error(leg, "write error")
            return
        if self.bitmap and (write.degraded or not self.is_fully_in_sync or write.failed):
            self.degraded_bits |= self.round_to_chunks(1 << write.block)
        acked = not write.must_fail and any(leg.in_sync for leg in write.landed)
        self.host.workload.write_ended(self, write, acked=acked)

    def resubmit(self) -> None:
        waiting, self.waiting = self.waiting, []
        for write in waiting:
            self.submit(write)

    def read(self, block: int) -> tuple[int, MdMember] | None:
        """Return (value, member) for an application's read, or None if no member can supply it."""
        legs = self.in_sync_with_copy(block)
        if not self.pinned and not self.torn and block < self.resync_start_block and len(legs) > 1:
            first = int(self.host.world.rng.random() * len(legs))
            legs = legs[first:] + legs[:first]
        for leg in legs:
            if block in leg.bad_blocks:
                continue
            if leg.disk.is_readable_by(self.host.index) and leg.disk.device == leg.device:
                if self.host.world.check.bad_sectors.can_read(self, leg, block):
                    return leg.disk.data[block], leg
                continue
            self._read_failed(leg)
        return None

    def _read_failed(self, leg: MdMember) -> None:
        """Handle a read error. The kernel fails the member itself, but ignores a last copy."""
        kernel = self.host.world.quirks.kernel_md
        if kernel and leg.device in self.last_copies():
            return
        if kernel:
            self.set_faulty(leg)
        self._drop(leg)
        kind = FailureKind.MISSED_WRITES if kernel else FailureKind.NONE
        self.host.world.check.bad_sectors.read_failed(self, leg.device)
        self.host.step_core(MemberFailed(self.uuid, leg.device, "read error", kind))

    def may_read(self, leg: MdMember, block: int) -> bool:
        return block not in leg.bad_blocks

    def crash(self) -> None:
        """Lose the writes in flight. Each one reaches each member with a probability of 50 %."""
        self.note_torn()
        for write in self.in_flight:
            for leg in write.pending:
                ok = leg.disk.is_writable_by(self.host.index) and leg.disk.device == leg.device
                if ok and leg not in write.bitmap_failed_on and self.host.world.rng.random() < 0.5:
                    self.store_on_disk(leg, write)
        self.in_flight = []

    def may_write_to(self, disk: Disk | None) -> bool:
        """Return whether a write can still reach the disk. Only an error gate rules that out."""
        return True

    def readable(self) -> tuple[DeviceId, ...]:
        """Return the members that can serve reads, ordered by role."""
        return tuple(leg.device for leg in self.members if leg.in_sync and not leg.faulty)

    # --- member changes -------------------------------------------------------------------

    def set_faulty(self, leg: MdMember) -> None:
        if not leg.faulty:
            leg.faulty = leg.blocked = self.write_pending = True
            self._interrupt()

    def _interrupt(self) -> None:
        if self.sync is not None:
            self.sync.interrupted = True

    def unblock(self, device: DeviceId) -> None:
        leg = self.member(device)
        if leg is None or (leg.dropped and not leg.faulty):
            return
        leg.blocked = False
        if not leg.faulty:  # the member stays in use, so the writes that it refused end with EIO
            for write in self.blocked_writes + self.in_flight:
                write.must_fail = write.must_fail or leg in write.failed
                if leg in write.failed:
                    self._report_diverged(write)

    def _report_diverged(self, write: Write) -> None:
        """Fail recovering members that took this write: the recovery may be past its block."""
        for leg in (*write.landed, *write.pending):
            if not leg.in_sync:
                self.member_error(leg, "accepted a write that failed on the last good member")

    def activate(self) -> None:
        """Resume writes. As in md, this ends all held writes, whichever member they failed on."""
        self.write_pending, self.started = False, True
        self.activations += 1
        held, self.blocked_writes = self.blocked_writes, []
        for write in held:
            self._finish(write)
        self._run_drain_callbacks()
        self.resubmit()

    def attach(self, member: Member, disk: Disk) -> MdMember:
        """Add a member. A recovering member of a running array gets this host's bitmap bits."""
        leg = MdMember(
            disk,
            member.device,
            member.role,
            member.state is MemberState.IN_SYNC,
            member.bitmap_covered,
        )
        if not leg.in_sync and self.host.md.arrays.get(self.uuid) is self:
            disk.bits[self.slot] |= self.own_bits()
        self.members.append(leg)
        self.members.sort(key=lambda one: one.role)
        self._interrupt()
        return leg

    def detach(self, leg: MdMember) -> None:
        self.members.remove(leg)

    def apply_state(self, state: ArrayState, find: Callable[[DeviceId], Disk | None]) -> str:
        """Apply a committed state to the array. Return an error text, or "" on success."""
        if self._loses_last_copy(state):
            self.host.world.event_counts["last good members not failed"] += 1
            self.apply_failed = True
            return LAST_GOOD_MEMBER_ERROR
        self.state, self.layout = state, layout_of(state)
        self.passed_over = reads.passed_over(Copies(state))
        self.readonly = state.readonly
        self._apply_chunk_size(state.bitmap_chunk_sectors // BLOCK_SECTORS)
        self._apply_bitmap_mode(state.writes_bitmap)
        self.size_blocks = self.layout.size_blocks(state.used_sectors)
        self.visible_blocks = self.layout.size_blocks(state.block_device_sectors)
        equal = state.resync_sectors
        self.resync_start_block = (
            self.size_blocks if equal is None else self.layout.blocks_below(equal)
        )
        problem = ""
        for leg in list(self.members):
            member = state.member(leg.device)
            if member is None:
                self.set_faulty(leg)
                leg.blocked = False
                self.detach(leg)
            elif member.state in (MemberState.FAULTY, MemberState.SPARE):
                self.set_faulty(leg)
            elif leg.faulty and not leg.blocked:
                self.detach(leg)  # the member was re-added, and the next loop attaches it again
        for member in state.members:
            if member.state in (MemberState.IN_SYNC, MemberState.RECOVERING):
                problem = self._apply_member(member, find) or problem
        self.members.sort(key=lambda one: one.role)
        was_broken, self.apply_failed = self.apply_failed, bool(problem)
        if was_broken and not problem:
            self.resubmit()
        if self.is_fully_in_sync:
            if not self.host.world.quirks.keeps_needed_bits:
                self.degraded_bits = 0
            dirty = any(slot.dirty for slot in state.slots)
            if state.sync is None and state.resync_sectors is None and not dirty:
                self.sync_bits = 0
        return problem

    def _loses_last_copy(self, state: ArrayState) -> bool:
        """Whether `state` has some data only on members that this host has stopped using."""
        lost = [x.device for x in self.members if x.blocked and (x.dropped or x.faulty)]
        return not survives_without(state, *lost)

    def _apply_member(self, member: Member, find: Callable[[DeviceId], Disk | None]) -> str:
        leg = self.member(member.device)
        if leg is None:
            disk = find(member.device)
            if disk is None:
                return f"member {member.device} is not to be found here"
            if member.bitmap_covered and (source := self._unreadable_bitmap(find)):
                return f"the bitmap on {source} cannot be read"
            leg = self.attach(member, disk)
        elif leg.faulty:
            return f"member {member.device} is still blocked"
        leg.in_sync = member.state is MemberState.IN_SYNC
        leg.role, leg.by_bitmap = member.role, member.bitmap_covered
        leg.disk.role = member.role
        return ""

    def _unreadable_bitmap(self, find: Callable[[DeviceId], Disk | None]) -> DeviceId | None:
        """The kernel driver compares a returning member's bitmap with those of all others."""
        if not (self.host.world.quirks.kernel_md and self.started):
            return None
        return next((x.device for x in self.members if not (x.faulty or find(x.device))), None)

    # --- the write-intent bitmap ----------------------------------------------------------

    def _apply_chunk_size(self, blocks: int) -> None:
        if self.chunk_blocks not in (0, blocks):
            if self.bitmap:
                self.host.world.check.fail(
                    f"(7) {self.host.name} writes bits of the old chunk size"
                )
            for leg in self.members:
                if not leg.faulty and leg.disk.is_writable_by(self.host.index):
                    leg.disk.bits[self.slot] = 0
        self.chunk_blocks = blocks

    def _apply_bitmap_mode(self, on: bool) -> None:
        """Add or remove the bitmap. As in the drivers, adding it marks all unfinished writes."""
        if on == self.bitmap:
            return
        if self.sync is not None:
            self.host.world.check.fail(f"(6) {self.host.name} changes its bitmap during a sync")
        self.bitmap, self.sync_bits, self.degraded_bits = on, 0, 0
        self.host.world.event_counts["bitmaps_added" if on else "bitmaps_removed"] += 1
        for write in self.in_flight + self.blocked_writes if on else ():
            write.bitmap_failed_on = self._set_bits(1 << write.block)
        if on and self.torn:
            self._set_bits((1 << self.size_blocks) - 1)
        self._note_without_bit(self.torn)

    def note_torn(self) -> None:
        """Tell the checkers about unfinished writes if an array without a bitmap ends."""
        self._note_without_bit({write.block for write in self.in_flight + self.blocked_writes})

    def _note_without_bit(self, blocks: set[int]) -> None:
        if not self.bitmap:
            key = (self.uuid, self.host.incarnation)
            self.host.world.check.torn.setdefault(key, set()).update(blocks)

    def _set_write_bit(self, write: Write) -> list[MdMember]:
        return self._set_bits(1 << write.block)

    def _set_bits(self, mask: int) -> list[MdMember]:
        """Set bits in this host's slot on all members. Return the members on which that failed."""
        failed = []
        mask = self.round_to_chunks(mask)
        for leg in self.members:
            if leg.faulty:
                continue
            if not leg.disk.is_writable_by(self.host.index):
                failed.append(leg)
                continue
            if leg.disk.bits[self.slot] & mask != mask:
                self.host.world.check.disk_written(self.host, leg.disk)
            leg.disk.bits[self.slot] |= mask
        return failed

    def load_bits(self) -> None:
        """Mark all chunks in this host's slot for a sync, as md does when an array starts."""
        self.sync_bits = self.degraded_bits = self.own_bits() if self.bitmap else 0

    def own_bits(self) -> int:
        """Return the union of this host's bitmap slot over all non-faulty members."""
        return self.slot_bits((self.slot,))

    def slot_bits(self, slots: tuple[int, ...]) -> int:
        mask = 0
        for leg in self.members:
            if not leg.faulty:
                for slot in slots:
                    mask |= leg.disk.bits[slot]
        return mask

    def set_sync_bits(self, mask: int, *, merges: bool) -> str:
        """Mark blocks for a sync, and return any error text. `merges` rewrites the whole slot."""
        if not self.bitmap:
            return "the array has no bitmap"
        # md marks a failed write only when it completes, so the kernel driver marks it now.
        for write in self.in_flight + self.blocked_writes:
            mask |= bool(write.failed) << write.block
        self.sync_bits |= self.round_to_chunks(mask)
        failed = self._set_bits(mask | self.own_bits() * merges)
        for leg in failed:
            self.member_error(leg, "write error of the bitmap")
        return ", ".join(f"write error on {leg.device}" for leg in failed)

    def clear_idle_bits(self) -> None:
        """Clear the bits of chunks that are in sync and were not written since the last call.

        md updates the members one by one, so a crash may leave their bitmaps different.
        """
        if not self.may_clear_bits:
            return
        keep = self.sync_bits | self.degraded_bits | self.recent_bits
        keep |= self.round_to_chunks(sum(1 << block for block in self.torn))
        self.recent_bits = 0
        for write in self.in_flight + self.blocked_writes:
            keep |= self.round_to_chunks(1 << write.block)
            self.recent_bits |= self.round_to_chunks(1 << write.block)
        for leg in self.members:
            late = self.host.world.rng.random() < 0.1
            if not leg.faulty and not late and leg.disk.is_writable_by(self.host.index):
                leg.disk.bits[self.slot] &= keep

    # --- suspended ranges -----------------------------------------------------------------

    def suspend_range(self, lo: int, hi: int, drained: Callable[[], None]) -> None:
        """Suspend writes to sectors [lo, hi), and call `drained` once earlier writes have ended."""
        # While a faulty member blocks writes, the driver waits before it takes md's lock.
        self.is_moving_range = not any(leg.faulty and leg.blocked for leg in self.members)
        self.suspended_range = lo, hi
        self.early_unblock_members.clear()
        self.host.world.check.range_moves(self)
        self.resubmit()
        if self._has_writes_to_drain and lo < hi:
            self.drain_callbacks.append(drained)
        else:
            drained()

    @property
    def waits_for_failed_write(self) -> bool:
        """Whether md cannot change members, as a range move or sync stop awaits a failed write."""
        quirks = self.host.world.quirks
        sync = self.sync
        stops = sync is not None and sync.has_thread and (sync.stopping or sync.frozen)
        return bool(self.blocked_writes) and (
            (self.is_moving_range and quirks.range_move_blocks_md)
            or (stops and quirks.sync_stop_blocks_md)
        )

    def freeze_to_fail(self, state: ArrayState) -> None:
        """Freeze the sync if `state` fails a member, as the kernel driver does beforehand."""
        good = {member.device for member in state.writable}
        unreleased = (leg for leg in self.members if leg.blocked or not leg.faulty)
        if self.sync is not None and any(leg.device not in good for leg in unreleased):
            self.sync.frozen = True
            if not self.waits_for_failed_write:
                self.sync.has_thread = False  # freezing waits until md's sync thread has exited

    def unblock_early(self, failed: tuple[DeviceId, ...]) -> None:
        """Free a jammed md by completing the writes that failed only on the members in `failed`.

        Writing `active` is the only action that md accepts then. md records the missed blocks as
        bad, and does not read them from those members.
        See `mdcluster/md/kernel/parts/blocked_writes.py`.
        """
        refused = {leg.device for leg in self.members if leg.blocked}
        self.early_unblock_members |= set(failed) if self.waits_for_failed_write else set()
        refused -= {*self.last_copies(), *self._failed_on_every_copy()}
        if (
            not self.waits_for_failed_write
            or self.in_flight
            or refused - self.early_unblock_members
        ):
            return
        if not all(map(self._retry_on_last_copies, self.blocked_writes)):
            return
        self.host.world.event_counts["holds_freed"] += 1
        held, self.blocked_writes = self.blocked_writes, []
        for write in held:
            for leg in write.failed:
                leg.bad_blocks.add(write.block)
            self._finish(write)
        self._run_drain_callbacks()

    def _failed_on_every_copy(self) -> set[DeviceId]:
        """Return the current or imminent last copies whose failed writes no mirror accepted."""
        same_offsets = self.layout.disks % self.layout.copies == 0
        last = set(self.last_copies(without=self.early_unblock_members if same_offsets else ()))
        taken = [w for w in self.blocked_writes if any(leg.in_sync for leg in w.landed)]
        return last - {leg.device for write in taken for leg in write.failed}

    # --- choosing the blocks that a sync copies -------------------------------------------

    def blocks_to_copy(self, sync: Sync, lo: int, hi: int) -> int:
        """Return the mask of blocks to copy in [lo, hi): all of them, or only the dirty ones."""
        mask = mask_of(self.layout.blocks_in(lo, hi)) & (1 << self.size_blocks) - 1
        targets = [leg for leg in self.members if not leg.in_sync and not leg.faulty]
        new = sync.kind is SyncKind.RECOVER and not all(leg.by_bitmap for leg in targets)
        whole = new or sync.kind in SCRUB_KINDS or not self.bitmap
        return mask if whole else mask & (self.sync_bits | self.degraded_bits)

    def next_dirty(self, from_sectors: int) -> int:
        """Return the next sync position with a block to copy, or the end of the array."""
        sync, end = self.sync, self.state.used_sectors
        mask = self.blocks_to_copy(sync, 0, end) if sync else self.sync_bits | self.degraded_bits
        block = first_dirty_block(mask, self.layout.blocks_below(from_sectors))
        return (
            max(self.layout.position_sectors(block), from_sectors)
            if block < self.size_blocks
            else end
        )

    def copied(self, block: int) -> None:
        """Note that a block was copied. The chunk's last block lets md clear the chunk's bits."""
        chunk = self.round_to_chunks(1 << block)
        if (
            self.may_clear_bits
            and chunk >> block == 1
            and not (self.sync and self.sync.skipped_chunks & chunk)
        ):
            self.sync_bits &= ~chunk
            self.degraded_bits &= ~chunk


class Md:
    """All arrays of one incarnation of a host."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self.arrays: dict[ArrayId, MdArray] = {}
        self.all_suspended = False

    def set_all_suspended(self, on: bool, spared: Collection[ArrayId] = ()) -> None:
        self.all_suspended = on
        for array in self.arrays.values():
            array.spared = array.uuid in spared
        if not on:
            for array in list(self.arrays.values()):
                array.resubmit()

    def stop_syncs(self) -> bool:
        """Stop all syncs for a new daemon. Return True once no sync is copying any more."""
        for array in self.arrays.values():
            if array.sync is not None:
                array.sync.stopping = True
        return not any(
            array.sync is not None and array.sync.copying for array in self.arrays.values()
        )

    def inherit(self) -> tuple[ArrayId, ...]:
        """Hand the arrays to a new daemon, pinned, without a sync, and suspended unless steady."""
        for array in self.arrays.values():
            array.steady = array.was_left_steady()
            self.host.world.event_counts["inherited steady"] += array.steady
            if not array.steady:
                array.suspended_range = (0, array.size_blocks * BLOCK_SECTORS)
            array.pinned, array.sync, array.closing = True, None, False
            array.caught_up = array.is_moving_range = False
            array.readonly = array.rejects_writes
            array.readonly_rounds = set()
        return tuple(self.arrays)

    def pending_failures(self) -> list[MemberFailed]:
        """Return a `MemberFailed` for each blocked member, for a new daemon to report again."""
        return [
            MemberFailed(
                array.uuid,
                leg.device,
                "still held",
                FailureKind.MISSED_WRITES if leg.faulty else FailureKind.NONE,
            )
            for array in self.arrays.values()
            for leg in array.members
            if leg.blocked
        ]

    def crash(self) -> None:
        for array in self.arrays.values():
            array.crash()
