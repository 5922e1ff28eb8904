"""A model of one host's md on the simulated disks, based on `docs/reference/KERNEL.md`.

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
from mdcluster.core.model import (
    LOOKING,
    ArrayId,
    ArrayState,
    DeviceId,
    Doubt,
    Member,
    MemberState,
    SyncKind,
)
from mdcluster.core.rules.geometry import survives_without
from tests.sim.disks import BLOCK_SECTORS, Disk, first_dirty_block, mask_of, whole_chunks
from tests.sim.layout import layout_of

if TYPE_CHECKING:
    from tests.sim.hosts import Host


LAST_GOOD = "the last good member cannot be failed"
BY_POSITION = LOOKING | {SyncKind.RECOVER}


@dataclass(slots=True, eq=False)
class Leg:
    """One member's state in this host's md."""

    disk: Disk
    device: DeviceId
    role: int
    in_sync: bool
    by_bitmap: bool = False
    faulty: bool = False
    blocked: bool = False  # md's `blocked` flag, or an unacknowledged error; writes must wait
    dropped: bool = False  # the embedded driver stopped using the member after an error
    bad: set[int] = field(default_factory=set)  # blocks that md does not read from this member


@dataclass(slots=True, eq=False)
class Write:
    """An application's write, and its progress on each member."""

    block: int
    value: int
    pending: list[Leg] = field(default_factory=list)
    landed: list[Leg] = field(default_factory=list)
    failed: list[Leg] = field(default_factory=list)
    without_bit: list[Leg] = field(default_factory=list)
    doomed: bool = False
    degraded: bool = False  # the array was degraded when the write began


@dataclass(slots=True, eq=False)
class Sync:
    """A running sync. md pauses at `position` until the next `LimitSync`."""

    serial: int
    kind: SyncKind
    position: int
    busy_block: int = -1
    left_out: int = 0  # the bits of chunks in which the sync has skipped a block
    copying: bool = False  # a step is in progress; the kernel's md finishes it without the daemon
    mismatched: int = 0  # the differing blocks found in this step, counted once per member
    stopping: bool = False
    voided: bool = False  # a `StopSync` has arrived, so unfinished steps need no reply
    frozen: bool = False  # the driver has frozen the sync in order to fail a member
    has_thread: bool = True  # md's sync thread exists, and can get stuck behind a failed write
    interrupted: bool = False  # a member was added or failed, so md copies no further
    unreadable: tuple = ()  # the unreadable sector ranges found in this step
    lead: object = None  # the next step (a `Lead`), if md has begun it ahead of its `LimitSync`


class MdArray:
    """One running array on one host."""

    def __init__(self, host: Host, state: ArrayState, slot: int) -> None:
        self.host = host
        self.uuid = state.uuid
        self.state = state  # the committed state that was applied last
        self.layout = layout_of(state)
        self.slot = slot
        self.legs: list[Leg] = []
        self.size = self.shown = 0  # in blocks: the size that md uses, and that applications see
        self.resync_from = 0  # reads at or above this block go to the first member
        self.pinned = False
        self.hold = (0, 0)
        self.moving = False  # the suspended range is being moved
        self.may_go: set[DeviceId] = set()  # members whose failed writes may complete early
        self.write_pending = True  # md's `write-pending` state: writes wait for `activate`
        self.started = False
        self.activations = 0
        self.closing = False
        self.mounted = False  # the array stays open even while no write is in flight
        self.bitmap = True
        self.chunk_blocks = 0
        self.readonly = False  # by commit; `shut_by` has the prepare rounds that also forbid writes
        self.shut_by: set[int] = set()
        self.caught_up = True  # the current daemon has applied a commit to this array
        self.broken = False  # the last commit could not be applied, so writes wait
        self.in_flight: list[Write] = []
        self.held: list[Write] = []
        self.waiting: list[Write] = []
        self.drained: list[Callable[[], None]] = []
        self.idle: list[Callable[[], None]] = []
        self.sync: Sync | None = None
        self.sync_bits = 0  # the blocks that a sync on this host must copy
        self.degraded_bits = 0  # md's NEEDED bits: writes that failed or ran while degraded
        self.young_bits = 0  # the blocks written since the last `clean_bits`
        self.torn: set[int] = set()  # blocks whose copies differ after a write ended with EIO

    # --- array status ---------------------------------------------------------------------

    def leg(self, device: DeviceId) -> Leg | None:
        return next((leg for leg in self.legs if leg.device == device), None)

    def holders(self, block: int) -> list[Leg]:
        """Return the non-faulty members that store this block, in md's order of preference."""
        roles = self.layout.roles[block]
        return [leg for role in roles for leg in self.legs if leg.role == role and not leg.faulty]

    def sources(self, block: int) -> list[Leg]:
        return [leg for leg in self.holders(block) if leg.in_sync]

    def last_copies(self, without: Collection[DeviceId] = ()) -> tuple[DeviceId, ...]:
        """Return the members with the only in-sync copy of some data, ignoring `without`."""
        good = [x for x in self.legs if x.in_sync and not x.faulty and x.device not in without]
        groups = ([x.device for x in good if x.role in roles] for roles in self.layout.groups)
        return tuple(dict.fromkeys(group[0] for group in groups if len(group) == 1))

    def is_last_good(self, leg: Leg) -> bool:
        return leg.device in self.last_copies(without=[x.device for x in self.legs if x.dropped])

    @property
    def shut(self) -> bool:
        return self.readonly or bool(self.shut_by)

    @property
    def failure_held(self) -> bool:
        return bool(self.held) or any(leg.blocked for leg in self.legs)

    @property
    def clean(self) -> bool:
        """Whether no member failure is blocking writes, as `Held.clean` reports it."""
        pending = self.write_pending and self.started
        return not pending and not self.failure_held

    @property
    def sample_clean(self) -> bool:
        """Whether `activate` is safe: no member is blocked, and no good member has I/O pending."""
        return not any(leg.blocked for leg in self.legs) and not any(
            not leg.faulty for write in self.in_flight for leg in write.pending
        )

    @property
    def complete(self) -> bool:
        """Whether every role has a member that is in sync and not faulty."""
        return len({x.role for x in self.legs if x.in_sync and not x.faulty}) >= self.layout.disks

    @property
    def attended(self) -> bool:
        """Whether md may clear bits: no role is vacant. The kernel counts recovering members."""
        if not self.host.world.quirks.kernel_md:
            return self.complete
        return len({leg.role for leg in self.legs if not leg.faulty}) >= self.layout.disks

    @property
    def recovering(self) -> bool:
        return any(not leg.in_sync and not leg.faulty for leg in self.legs)

    def whole(self, mask: int) -> int:
        chunks = whole_chunks(mask, self.chunk_blocks)
        return chunks & (1 << self.size) - 1

    # --- application I/O -----------------------------------------------------------------

    def must_wait(self, block: int) -> bool:
        lo, hi = self.hold
        first, after = block * BLOCK_SECTORS, (block + 1) * BLOCK_SECTORS
        kernel = self.host.world.quirks.kernel_md
        return (
            self.host.md.hold_all
            or self.write_pending
            or self.closing
            or self.broken
            or (lo < hi and first < hi and (lo < after or (lo == after and kernel)))
            or (self.sync is not None and self.sync.busy_block == block)
            or any(leg.blocked for leg in self.legs)
        )

    def submit(self, write: Write) -> None:
        if self.shut:
            self.host.world.load["writes_shut_out"] += 1
            self.host.workload.write_ended(self, write, acked=False)
            return
        if self.must_wait(write.block):
            self.waiting.append(write)
            return
        if write.block >= self.shown and not self.host.world.quirks.kernel_md:
            self.host.workload.write_ended(self, write, acked=False)  # the array has shrunk
            return
        targets = self.holders(write.block)
        if not targets:
            self.host.world.load["writes_without_member"] += 1
            self.host.workload.write_ended(self, write, acked=False)
            return
        self.host.world.check.app_write_issued(self, write)
        write.pending, write.degraded = targets, not self.complete
        self.in_flight.append(write)
        self.young_bits |= self.whole(1 << write.block)
        write.without_bit = self._set_write_bit(write) if self.bitmap else []
        for leg in list(targets):
            delay_us = self.host.world.write_delay_us() + leg.disk.slow_us
            self.host.world.after_us(delay_us, self.land, self.host.life, write, leg)
        for leg in [leg for leg in write.without_bit if leg not in targets]:
            self.member_error(leg, "write error of the bitmap")

    def land(self, life: object, write: Write, leg: Leg) -> None:
        """Let the write reach one member's disk. A frozen host sees the result when it thaws."""
        host = self.host
        if host.life != life or not host.md_up or write not in self.in_flight:
            return  # `crash` has already decided whether this write landed
        ok = leg.disk.writes_for(host.index) and leg.disk.device == leg.device
        ok = ok and leg not in write.without_bit  # md writes no data if the bitmap write failed
        if ok:
            self.put(leg, write)
        host.run(self.returned, write, leg, ok)

    def put(self, leg: Leg, write: Write) -> None:
        self.host.world.check.disk_written(self.host, leg.disk)
        leg.disk.data[write.block] = write.value

    def returned(self, write: Write, leg: Leg, ok: bool) -> None:
        write.pending.remove(leg)
        good = ok and not leg.faulty  # raid1 ignores a successful write to a faulty member
        (write.landed if good else write.failed).append(leg)
        if not ok:
            self.member_error(leg, "write error")
        if not write.pending:
            self._all_returned(write)

    def member_error(self, leg: Leg, why: str) -> None:
        if not leg.faulty:
            leg.blocked = self.write_pending = True
            self._drop(leg)
            self.host.event(MemberFailed(self.uuid, leg.device, why))

    def _drop(self, leg: Leg) -> None:
        if self.host.world.quirks.embedded and not self.is_last_good(leg):
            leg.dropped = leg.blocked = self.write_pending = True

    def _all_returned(self, write: Write) -> None:
        self.in_flight.remove(write)
        waits = self.write_pending or any(leg.blocked or not leg.faulty for leg in write.failed)
        if write.failed and waits:
            self.held.append(write)
        else:
            self._finish(write)
        self._drain()

    @property
    def _drains(self) -> bool:
        """Whether suspending a range must wait for writes. Some kernels also await failed ones."""
        quirks = self.host.world.quirks
        waits_for_failures = quirks.jams or (quirks.kernel_md and not quirks.serial_holds)
        return bool(self.in_flight) or (waits_for_failures and bool(self.held))

    @property
    def misses_a_member(self) -> bool:
        """Whether a write in flight bypasses a member that was attached after the write began."""
        return any(
            leg not in (*write.pending, *write.landed, *write.failed)
            for write in self.in_flight
            for leg in self.holders(write.block)
        )

    def when_idle(self, call: Callable[[], None]) -> None:
        """Run `call` once no write is in flight. Writes held after a failure do not count."""
        self.idle.append(call)

    def _drain(self) -> None:
        if self.idle and not self.in_flight:
            idle, self.idle = self.idle, []
            for call in idle:
                call()
        if self.drained and not self._drains:
            drained, self.drained = self.drained, []
            for call in drained:
                call()

    def _lacking(self, write: Write) -> list[Leg]:
        """Return the last-copy members that refused this write although a mirror accepted it."""
        if not any(leg in write.landed for leg in self.sources(write.block)):
            return []
        return [leg for leg in write.failed if self.is_last_good(leg)]

    def _complete(self, write: Write) -> bool:
        """Retry the write on last copies, as the kernel driver does. Return False if that fails."""
        for leg in self._lacking(write):
            if not leg.disk.writes_for(self.host.index) or leg.disk.device != leg.device:
                return False
            self.put(leg, write)
            self.host.world.load["writes completed on a last copy"] += 1
            write.failed.remove(leg)
            write.landed.append(leg)
        return True

    def _finish(self, write: Write) -> None:
        if self.host.world.quirks.embedded and self._lacking(write):
            self.host.world.load["torn writes"] += 1
            self.torn.add(write.block)
            self._note_without_bit(self.torn)
        elif not self._complete(write):
            self.held.append(write)
            for leg in self._lacking(write):
                self.member_error(leg, "write error")
            return
        if self.bitmap and (write.degraded or not self.complete or write.failed):
            self.degraded_bits |= self.whole(1 << write.block)
        acked = not write.doomed and any(leg.in_sync for leg in write.landed)
        self.host.workload.write_ended(self, write, acked=acked)

    def resubmit(self) -> None:
        waiting, self.waiting = self.waiting, []
        for write in waiting:
            self.submit(write)

    def read(self, block: int) -> tuple[int, Leg] | None:
        """Return (value, member) for an application's read, or None if no member can supply it."""
        legs = self.sources(block)
        if not self.pinned and not self.torn and block < self.resync_from and len(legs) > 1:
            first = int(self.host.world.rng.random() * len(legs))
            legs = legs[first:] + legs[:first]
        for leg in legs:
            if block in leg.bad:
                continue
            if leg.disk.reads_for(self.host.index) and leg.disk.device == leg.device:
                if self.host.world.check.medium.can_read(self, leg, block):
                    return leg.disk.data[block], leg
                continue
            self._read_failed(leg)
        return None

    def _read_failed(self, leg: Leg) -> None:
        """Handle a read error. The kernel fails the member itself, but ignores a last copy."""
        kernel = self.host.world.quirks.kernel_md
        if kernel and leg.device in self.last_copies():
            return
        if kernel:
            self.set_faulty(leg)
        self._drop(leg)
        doubt = Doubt.MISSED if kernel else Doubt.NONE
        self.host.world.check.medium.read_failed(self, leg.device)
        self.host.event(MemberFailed(self.uuid, leg.device, "read error", doubt))

    def may_read(self, leg: Leg, block: int) -> bool:
        return block not in leg.bad

    def crash(self) -> None:
        """Lose the writes in flight. Each one reaches each member with a probability of 50 %."""
        self.note_torn()
        for write in self.in_flight:
            for leg in write.pending:
                ok = leg.disk.writes_for(self.host.index) and leg.disk.device == leg.device
                if ok and leg not in write.without_bit and self.host.world.rng.random() < 0.5:
                    self.put(leg, write)
        self.in_flight = []

    def readable(self) -> tuple[DeviceId, ...]:
        """Return the members that can serve reads, ordered by role."""
        return tuple(leg.device for leg in self.legs if leg.in_sync and not leg.faulty)

    # --- member changes -------------------------------------------------------------------

    def set_faulty(self, leg: Leg) -> None:
        if not leg.faulty:
            leg.faulty = leg.blocked = self.write_pending = True
            self._interrupt()

    def _interrupt(self) -> None:
        if self.sync is not None:
            self.sync.interrupted = True

    def unblock(self, device: DeviceId) -> None:
        leg = self.leg(device)
        if leg is None or (leg.dropped and not leg.faulty):
            return
        leg.blocked = False
        if not leg.faulty:  # the member stays in use, so the writes that it refused end with EIO
            for write in self.held + self.in_flight:
                write.doomed = write.doomed or leg in write.failed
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
        held, self.held = self.held, []
        for write in held:
            self._finish(write)
        self._drain()
        self.resubmit()

    def attach(self, member: Member, disk: Disk) -> Leg:
        """Add a member. A recovering member of a running array gets this host's bitmap bits."""
        leg = Leg(
            disk,
            member.device,
            member.role,
            member.state is MemberState.IN_SYNC,
            member.by_bitmap,
        )
        if not leg.in_sync and self.host.md.arrays.get(self.uuid) is self:
            disk.bits[self.slot] |= self.own_bits()
        self.legs.append(leg)
        self.legs.sort(key=lambda one: one.role)
        self._interrupt()
        return leg

    def detach(self, leg: Leg) -> None:
        self.legs.remove(leg)

    def follow(self, state: ArrayState, find: Callable[[DeviceId], Disk | None]) -> str:
        """Apply a committed state to the array. Return an error text, or "" on success."""
        if self._loses_last_copy(state):
            self.host.world.load["last good members not failed"] += 1
            self.broken = True
            return LAST_GOOD
        self.state, self.layout = state, layout_of(state)
        self.readonly = state.readonly
        self._follow_chunk(state.bitmap_chunk_sectors // BLOCK_SECTORS)
        self._follow_bitmap(state.writes_bitmap)
        self.size = self.layout.size_blocks(state.used_sectors)
        self.shown = self.layout.size_blocks(state.exposed_sectors)
        equal = state.resync_sectors
        self.resync_from = self.size if equal is None else self.layout.blocks_below(equal)
        problem = ""
        for leg in list(self.legs):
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
                problem = self._follow_member(member, find) or problem
        self.legs.sort(key=lambda one: one.role)
        was_broken, self.broken = self.broken, bool(problem)
        if was_broken and not problem:
            self.resubmit()
        if self.complete:
            if not self.host.world.quirks.keeps_needed:
                self.degraded_bits = 0
            dirty = any(slot.dirty for slot in state.slots)
            if state.sync is None and state.resync_sectors is None and not dirty:
                self.sync_bits = 0
        return problem

    def _loses_last_copy(self, state: ArrayState) -> bool:
        """Whether `state` has some data only on members that this host has stopped using."""
        lost = [x.device for x in self.legs if x.blocked and (x.dropped or x.faulty)]
        return not survives_without(state, *lost)

    def _follow_member(self, member: Member, find: Callable[[DeviceId], Disk | None]) -> str:
        leg = self.leg(member.device)
        if leg is None:
            disk = find(member.device)
            if disk is None:
                return f"member {member.device} is not to be found here"
            leg = self.attach(member, disk)
        elif leg.faulty:
            return f"member {member.device} is still blocked"
        leg.in_sync = member.state is MemberState.IN_SYNC
        leg.role, leg.by_bitmap = member.role, member.by_bitmap
        leg.disk.role = member.role
        return ""

    # --- the write-intent bitmap ----------------------------------------------------------

    def _follow_chunk(self, blocks: int) -> None:
        if self.chunk_blocks not in (0, blocks):
            if self.bitmap:
                self.host.world.check.fail(
                    f"(7) {self.host.name} writes bits of the old chunk size"
                )
            for leg in self.legs:
                if not leg.faulty and leg.disk.writes_for(self.host.index):
                    leg.disk.bits[self.slot] = 0
        self.chunk_blocks = blocks

    def _follow_bitmap(self, on: bool) -> None:
        """Add or remove the bitmap. As in the drivers, adding it marks all unfinished writes."""
        if on == self.bitmap:
            return
        if self.sync is not None:
            self.host.world.check.fail(f"(6) {self.host.name} changes its bitmap during a sync")
        self.bitmap, self.sync_bits, self.degraded_bits = on, 0, 0
        self.host.world.load["bitmaps_added" if on else "bitmaps_removed"] += 1
        for write in self.in_flight + self.held if on else ():
            write.without_bit = self._set_bits(1 << write.block)
        if on and self.torn:
            self._set_bits((1 << self.size) - 1)
        self._note_without_bit(self.torn)

    def note_torn(self) -> None:
        """Tell the checkers about unfinished writes if an array without a bitmap ends."""
        self._note_without_bit({write.block for write in self.in_flight + self.held})

    def _note_without_bit(self, blocks: set[int]) -> None:
        if not self.bitmap:
            key = (self.uuid, self.host.life)
            self.host.world.check.torn.setdefault(key, set()).update(blocks)

    def _set_write_bit(self, write: Write) -> list[Leg]:
        return self._set_bits(1 << write.block)

    def _set_bits(self, mask: int) -> list[Leg]:
        """Set bits in this host's slot on all members. Return the members on which that failed."""
        failed = []
        mask = self.whole(mask)
        for leg in self.legs:
            if leg.faulty:
                continue
            if not leg.disk.writes_for(self.host.index):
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
        for leg in self.legs:
            if not leg.faulty:
                for slot in slots:
                    mask |= leg.disk.bits[slot]
        return mask

    def set_sync_bits(self, mask: int, *, merges: bool) -> str:
        """Mark blocks for a sync, and return any error text. `merges` rewrites the whole slot."""
        if not self.bitmap:
            return "the array has no bitmap"
        # md marks a failed write only when it completes, so the kernel driver marks it now.
        for write in self.in_flight + self.held:
            mask |= bool(write.failed) << write.block
        self.sync_bits |= self.whole(mask)
        failed = self._set_bits(mask | self.own_bits() * merges)
        for leg in failed:
            self.member_error(leg, "write error of the bitmap")
        return ", ".join(f"write error on {leg.device}" for leg in failed)

    def clean_bits(self) -> None:
        """Clear the bits of chunks that are in sync and were not written since the last call.

        md updates the members one by one, so a crash may leave their bitmaps different.
        """
        if not self.attended:
            return
        keep = self.sync_bits | self.degraded_bits | self.young_bits
        keep |= self.whole(sum(1 << block for block in self.torn))
        self.young_bits = 0
        for write in self.in_flight + self.held:
            keep |= self.whole(1 << write.block)
            self.young_bits |= self.whole(1 << write.block)
        for leg in self.legs:
            late = self.host.world.rng.random() < 0.1
            if not leg.faulty and not late and leg.disk.writes_for(self.host.index):
                leg.disk.bits[self.slot] &= keep

    # --- suspended ranges -----------------------------------------------------------------

    def hold_range(self, lo: int, hi: int, drained: Callable[[], None]) -> None:
        """Suspend writes to sectors [lo, hi), and call `drained` once earlier writes have ended."""
        self.hold, self.moving = (lo, hi), True
        self.may_go.clear()
        self.host.world.check.hold_moves(self)
        self.resubmit()
        if self._drains and lo < hi:
            self.drained.append(drained)
        else:
            drained()

    @property
    def jammed(self) -> bool:
        """Whether md cannot change members, as a range move or sync stop awaits a failed write."""
        quirks = self.host.world.quirks
        sync = self.sync
        stops = sync is not None and sync.has_thread and (sync.stopping or sync.frozen)
        return bool(self.held) and ((self.moving and quirks.jams) or (stops and quirks.stalls))

    def freeze_to_fail(self, state: ArrayState) -> None:
        """Freeze the sync if `state` fails a member, as the kernel driver does beforehand."""
        good = {member.device for member in state.writable}
        unreleased = (leg for leg in self.legs if leg.blocked or not leg.faulty)
        if self.sync is not None and any(leg.device not in good for leg in unreleased):
            self.sync.frozen = True
            if not self.jammed:
                self.sync.has_thread = False  # freezing waits until md's sync thread has exited

    def free_hold(self, failed: tuple[DeviceId, ...]) -> None:
        """Free a jammed md by completing the writes that failed only on the members in `failed`.

        Writing `active` is the only action that md accepts then. md records the missed blocks as
        bad, and does not read them from those members. See `mdcluster/md/kernel/blocked.py`.
        """
        refused = {leg.device for leg in self.legs if leg.blocked}
        self.may_go |= set(failed) if self.jammed else set()
        refused -= {*self.last_copies(), *self._failed_on_every_copy()}
        if not self.jammed or self.in_flight or refused - self.may_go:
            return
        if not all(map(self._complete, self.held)):
            return
        self.host.world.load["holds_freed"] += 1
        held, self.held = self.held, []
        for write in held:
            for leg in write.failed:
                leg.bad.add(write.block)
            self._finish(write)
        self._drain()

    def _failed_on_every_copy(self) -> set[DeviceId]:
        """Return the current or imminent last copies whose failed writes no mirror accepted."""
        same_offsets = self.layout.disks % self.layout.copies == 0
        last = set(self.last_copies(without=self.may_go if same_offsets else ()))
        taken = [w for w in self.held if any(leg.in_sync for leg in w.landed)]
        return last - {leg.device for write in taken for leg in write.failed}

    # --- choosing the blocks that a sync copies -------------------------------------------

    def plan(self, sync: Sync, lo: int, hi: int) -> int:
        """Return the mask of blocks to copy in [lo, hi): all of them, or only the dirty ones."""
        mask = mask_of(self.layout.blocks_in(lo, hi)) & (1 << self.size) - 1
        targets = [leg for leg in self.legs if not leg.in_sync and not leg.faulty]
        new = sync.kind is SyncKind.RECOVER and not all(leg.by_bitmap for leg in targets)
        whole = new or sync.kind in LOOKING or not self.bitmap
        return mask if whole else mask & (self.sync_bits | self.degraded_bits)

    def next_dirty(self, from_sectors: int) -> int:
        """Return the next sync position with a block to copy, or the end of the array."""
        sync, end = self.sync, self.state.used_sectors
        mask = self.plan(sync, 0, end) if sync else self.sync_bits | self.degraded_bits
        block = first_dirty_block(mask, self.layout.blocks_below(from_sectors))
        return max(self.layout.position_sectors(block), from_sectors) if block < self.size else end

    def copied(self, block: int) -> None:
        """Note that a block was copied. The chunk's last block lets md clear the chunk's bits."""
        chunk = self.whole(1 << block)
        if self.attended and chunk >> block == 1 and not (self.sync and self.sync.left_out & chunk):
            self.sync_bits &= ~chunk
            self.degraded_bits &= ~chunk


class Md:
    """All arrays of one incarnation of a host."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self.arrays: dict[ArrayId, MdArray] = {}
        self.hold_all = False

    def set_hold_all(self, on: bool) -> None:
        self.hold_all = on
        if not on:
            for array in list(self.arrays.values()):
                array.resubmit()

    def hold_still(self) -> bool:
        """Stop all syncs for a new daemon. Return True once no sync is copying any more."""
        for array in self.arrays.values():
            if array.sync is not None:
                array.sync.stopping = True
        return not any(
            array.sync is not None and array.sync.copying for array in self.arrays.values()
        )

    def inherit(self) -> tuple[ArrayId, ...]:
        """Hand the arrays to a new daemon, with writes suspended, reads pinned and no sync."""
        for array in self.arrays.values():
            array.hold = (0, array.size * BLOCK_SECTORS)
            array.pinned, array.sync, array.closing = True, None, False
            array.caught_up = array.moving = False
            array.readonly = array.shut
            array.shut_by = set()
        return tuple(self.arrays)

    def still_blocked(self) -> list[MemberFailed]:
        """Return a `MemberFailed` for each blocked member, for a new daemon to report again."""
        return [
            MemberFailed(
                array.uuid,
                leg.device,
                "still held",
                Doubt.MISSED if leg.faulty else Doubt.NONE,
            )
            for array in self.arrays.values()
            for leg in array.legs
            if leg.blocked
        ]

    def crash(self) -> None:
        for array in self.arrays.values():
            array.crash()
