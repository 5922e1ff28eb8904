"""md of one host as the kernels behave (KERNEL.md), over the shared disks of the world.

Writes go to every member with a copy; one that fails is held until `unblock` of that member
*and* `activate`; `activate` releases every held write of the array, whatever it waits for.
A failed and held write counts as drained for a hold, except since Linux 6.7. Bits of the own slot
are on disk before the data. A sync with a bitmap copies what is dirty in the own slot, in whole
chunks; it checks the gate before each write, and a frozen host may issue a checked write late. A
member that comes or goes interrupts it. Of a kernel (`Quirks.kernel_md`), which takes no position
then, every sync starts at 0; and while a member is not in sync it recovers that member, whatever
is asked, and writes to no other: the bits of dead nodes the driver then copies itself, to all.

md refuses to fail the last good member. The embedded driver drops any other one at its first error,
for good. A write that a last copy refuses and a mirror takes is torn: the embedded driver answers
EIO and its next stop is unclean; the kernel driver holds the write until it has completed it.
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
    """One member as this host's md has it."""

    disk: Disk
    device: DeviceId
    role: int
    in_sync: bool
    by_bitmap: bool = False
    faulty: bool = False
    blocked: bool = False  # blocked, or unacknowledged errors: writes wait
    dropped: bool = False  # by the embedded driver, after an error: blocked until it is faulty
    bad: set[int] = field(default_factory=set)  # blocks that are read elsewhere


@dataclass(slots=True, eq=False)
class Write:
    """One write of an application."""

    block: int
    value: int
    pending: list[Leg] = field(default_factory=list)
    landed: list[Leg] = field(default_factory=list)
    failed: list[Leg] = field(default_factory=list)
    without_bit: list[Leg] = field(default_factory=list)
    doomed: bool = False
    degraded: bool = False  # begun while a role had no member in sync


@dataclass(slots=True, eq=False)
class Sync:
    """One running pass: frozen at `position` until it is allowed more."""

    serial: int
    kind: SyncKind
    position: int
    busy_block: int = -1
    left_out: int = 0  # bits of chunks of which a block was left out
    copying: bool = False  # a step is under way, of md if it copies without asking
    mismatched: int = 0  # blocks found different in this step, on each member for itself
    stopping: bool = False
    voided: bool = False  # by a StopSync, whose answer stands for those of unfinished steps
    frozen: bool = False  # before a member is failed
    has_thread: bool = True  # only md's sync thread can wait for a failed write
    interrupted: bool = False  # a member came or went: md goes no further
    unreadable: tuple = ()  # found in this step
    lead: object = None  # the next step, which md has begun by itself


class MdArray:
    """One running array of one host."""

    def __init__(self, host: Host, state: ArrayState, slot: int) -> None:
        self.host = host
        self.uuid = state.uuid
        self.state = state  # the last one that it was to follow
        self.layout = layout_of(state)
        self.slot = slot
        self.legs: list[Leg] = []
        self.size = self.shown = 0  # blocks of the array: used, and of these, for applications
        self.resync_from = 0  # reads at or above go to the first member
        self.pinned = False
        self.hold = (0, 0)
        self.moving = False  # the hold, right now
        self.may_go: set[DeviceId] = set()  # whose refused writes need not keep it
        self.write_pending = True  # a started array is clean: its first write waits
        self.started = False
        self.activations = 0
        self.closing = False
        self.mounted = False  # open for good, even while no write is under way
        self.bitmap = True
        self.chunk_blocks = 0
        self.readonly = False  # by its state; `shut`: or as a prepare round asked for
        self.shut_by: set[int] = set()
        self.caught_up = True  # the present daemon has applied a commit to it
        self.broken = False  # it cannot follow a commit: it holds its writes
        self.in_flight: list[Write] = []
        self.held: list[Write] = []
        self.waiting: list[Write] = []
        self.drained: list[Callable[[], None]] = []
        self.idle: list[Callable[[], None]] = []
        self.sync: Sync | None = None
        self.sync_bits = 0  # to be copied by a pass of this host
        self.degraded_bits = 0  # md: NEEDED, written while not complete, or failed
        self.young_bits = 0  # written since the last sweep
        self.torn: set[int] = set()  # blocks that differ on members in use after an EIO

    # --- status --------------------------------------------------------------------------

    def leg(self, device: DeviceId) -> Leg | None:
        return next((leg for leg in self.legs if leg.device == device), None)

    def holders(self, block: int) -> list[Leg]:
        """The members in use that have a copy of this block, the first copy first."""
        roles = self.layout.roles[block]
        return [leg for role in roles for leg in self.legs if leg.role == role and not leg.faulty]

    def sources(self, block: int) -> list[Leg]:
        return [leg for leg in self.holders(block) if leg.in_sync]

    def last_copies(self, without: Collection[DeviceId] = ()) -> tuple[DeviceId, ...]:
        """The members that alone have some data in sync."""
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
        """No write is held by a failure (what a hold needs)."""
        pending = self.write_pending and self.started
        return not pending and not self.failure_held

    @property
    def sample_clean(self) -> bool:
        """What `activate` needs: states clean, no writes in flight on remaining members."""
        return not any(leg.blocked for leg in self.legs) and not any(
            not leg.faulty for write in self.in_flight for leg in write.pending
        )

    @property
    def complete(self) -> bool:
        """Every role has a member that is written, in sync and not faulty."""
        return len({x.role for x in self.legs if x.in_sync and not x.faulty}) >= self.layout.disks

    @property
    def attended(self) -> bool:
        """Whether bits may go: nobody misses what is written. A kernel counts who recovers."""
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
            self.host.workload.write_ended(self, write, acked=False)  # it has shrunk meanwhile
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
        """A leg's write reaches the disk; its return is told to the host when it runs."""
        host = self.host
        if host.life != life or not host.md_up or write not in self.in_flight:
            return  # decided at the crash
        ok = leg.disk.writes_for(host.index) and leg.disk.device == leg.device
        ok = ok and leg not in write.without_bit  # no data before its bit
        if ok:
            self.put(leg, write)
        host.run(self.returned, write, leg, ok)

    def put(self, leg: Leg, write: Write) -> None:
        self.host.world.check.disk_written(self.host, leg.disk)
        leg.disk.data[write.block] = write.value

    def returned(self, write: Write, leg: Leg, ok: bool) -> None:
        write.pending.remove(leg)
        good = ok and not leg.faulty  # as raid1: what a faulty member has does not count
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
        """Something is under way that a hold waits for: since Linux 6.7 also what is held."""
        quirks = self.host.world.quirks
        waits_for_failures = quirks.jams or (quirks.kernel_md and not quirks.serial_holds)
        return bool(self.in_flight) or (waits_for_failures and bool(self.held))

    @property
    def misses_a_member(self) -> bool:
        """Whether a write is in flight that does not go to a member attached since."""
        return any(
            leg not in (*write.pending, *write.landed, *write.failed)
            for write in self.in_flight
            for leg in self.holders(write.block)
        )

    def when_idle(self, call: Callable[[], None]) -> None:
        """Once nothing is in flight. Unlike a hold, a stop does not wait for held writes."""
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
        """Last copies that refused a write which a mirror in use has."""
        if not any(leg in write.landed for leg in self.sources(write.block)):
            return []
        return [leg for leg in write.failed if self.is_last_good(leg)]

    def _complete(self, write: Write) -> bool:
        """As the kernel driver: copy it to the last copies that lack it. False if one refuses."""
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
        """What an application reads now: (value, member); None if no member answers."""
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
        """A kernel sets it faulty by itself; of the last one it tells nothing (KERNEL.md)."""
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
        """The host is gone: each write in flight has reached each member, or has not."""
        self.note_torn()
        for write in self.in_flight:
            for leg in write.pending:
                ok = leg.disk.writes_for(self.host.index) and leg.disk.device == leg.device
                if ok and leg not in write.without_bit and self.host.world.rng.random() < 0.5:
                    self.put(leg, write)
        self.in_flight = []

    def readable(self) -> tuple[DeviceId, ...]:
        """The members reads may come from, in order."""
        return tuple(leg.device for leg in self.legs if leg.in_sync and not leg.faulty)

    # --- members -------------------------------------------------------------------------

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
        if not leg.faulty:  # it stays in use: what it has refused ends in an I/O error
            for write in self.held + self.in_flight:
                write.doomed = write.doomed or leg in write.failed
                if leg in write.failed:
                    self._report_diverged(write)

    def _report_diverged(self, write: Write) -> None:
        """As both drivers: the recovery may have passed the block."""
        for leg in (*write.landed, *write.pending):
            if not leg.in_sync:
                self.member_error(leg, "accepted a write that failed on the last good member")

    def activate(self) -> None:
        """One bit: whatever is held is acknowledged."""
        self.write_pending, self.started = False, True
        self.activations += 1
        held, self.held = self.held, []
        for write in held:
            self._finish(write)
        self._drain()
        self.resubmit()

    def attach(self, member: Member, disk: Disk) -> Leg:
        """A member that joins a running array gets this host's bits."""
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
        """Bring the members to a committed state; returns what stands against it."""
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
                self.detach(leg)  # added again: attached anew below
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
        """Whether the state has some data only on members that are out of use here."""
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

    # --- bitmap --------------------------------------------------------------------------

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
        """As the port promises: once a bitmap is added, no unfinished write lacks its bit."""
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
        """It ends with unfinished writes, of which no bit may tell."""
        self._note_without_bit({write.block for write in self.in_flight + self.held})

    def _note_without_bit(self, blocks: set[int]) -> None:
        if not self.bitmap:
            key = (self.uuid, self.host.life)
            self.host.world.check.torn.setdefault(key, set()).update(blocks)

    def _set_write_bit(self, write: Write) -> list[Leg]:
        return self._set_bits(1 << write.block)

    def _set_bits(self, mask: int) -> list[Leg]:
        """Set bits of the own slot on every member; returns where that failed."""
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
        """At a start, whatever the own slot holds is to be copied."""
        self.sync_bits = self.degraded_bits = self.own_bits() if self.bitmap else 0

    def own_bits(self) -> int:
        """The own slot as the union over the members."""
        return self.slot_bits((self.slot,))

    def slot_bits(self, slots: tuple[int, ...]) -> int:
        mask = 0
        for leg in self.legs:
            if not leg.faulty:
                for slot in slots:
                    mask |= leg.disk.bits[slot]
        return mask

    def set_sync_bits(self, mask: int, *, merges: bool) -> str:
        """For a pass; returns what stands against it. A merge writes the whole own slot."""
        if not self.bitmap:
            return "the array has no bitmap"
        # md will mark a failed write when it ends; the kernel driver does so now.
        for write in self.in_flight + self.held:
            mask |= bool(write.failed) << write.block
        self.sync_bits |= self.whole(mask)
        failed = self._set_bits(mask | self.own_bits() * merges)
        for leg in failed:
            self.member_error(leg, "write error of the bitmap")
        return ", ".join(f"write error on {leg.device}" for leg in failed)

    def clean_bits(self) -> None:
        """md clears what was written everywhere and has rested for a whole sweep.

        It writes the members one after the other: a crash may leave them different.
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

    # --- holds ---------------------------------------------------------------------------

    def hold_range(self, lo: int, hi: int, drained: Callable[[], None]) -> None:
        """Hold [lo, hi); `drained` is called when nothing is under way."""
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
        """A hold is being moved, or a sync stopped, and waits for a failure: no member can be
        changed meanwhile."""
        quirks = self.host.world.quirks
        sync = self.sync
        stops = sync is not None and sync.has_thread and (sync.stopping or sync.frozen)
        return bool(self.held) and ((self.moving and quirks.jams) or (stops and quirks.stalls))

    def freeze_to_fail(self, state: ArrayState) -> None:
        """As the kernel driver does before a member is faulty."""
        good = {member.device for member in state.writable}
        unreleased = (leg for leg in self.legs if leg.blocked or not leg.faulty)
        if self.sync is not None and any(leg.device not in good for leg in unreleased):
            self.sync.frozen = True
            if not self.jammed:
                self.sync.has_thread = False  # the freeze returns only when the thread has ended

    def free_hold(self, failed: tuple[DeviceId, ...]) -> None:
        """`active`, which alone md takes then; it remembers where these members are not read."""
        refused = {leg.device for leg in self.legs if leg.blocked}
        self.may_go |= set(failed) if self.jammed else set()
        refused -= {*self.last_copies(), *self._failed_on_every_copy()}  # as kernel/blocked.py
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
        """As in the kernel driver: last copies, or about to be, whose writes no mirror took."""
        same_offsets = self.layout.disks % self.layout.copies == 0
        last = set(self.last_copies(without=self.may_go if same_offsets else ()))
        taken = [w for w in self.held if any(leg.in_sync for leg in w.landed)]
        return last - {leg.device for write in taken for leg in write.failed}

    # --- sync ----------------------------------------------------------------------------

    def plan(self, sync: Sync, lo: int, hi: int) -> int:
        """Blocks to copy in [lo, hi): all, or (as md's NEEDED bits) what was set or degraded."""
        mask = mask_of(self.layout.blocks_in(lo, hi)) & (1 << self.size) - 1
        targets = [leg for leg in self.legs if not leg.in_sync and not leg.faulty]
        new = sync.kind is SyncKind.RECOVER and not all(leg.by_bitmap for leg in targets)
        whole = new or sync.kind in LOOKING or not self.bitmap
        return mask if whole else mask & (self.sync_bits | self.degraded_bits)

    def next_dirty(self, from_sectors: int) -> int:
        """The next sync position with something to copy, or the end."""
        sync, end = self.sync, self.state.used_sectors
        mask = self.plan(sync, 0, end) if sync else self.sync_bits | self.degraded_bits
        block = first_dirty_block(mask, self.layout.blocks_below(from_sectors))
        return max(self.layout.position_sectors(block), from_sectors) if block < self.size else end

    def copied(self, block: int) -> None:
        """A block was made equal: with the last of its chunk, the bits may go."""
        chunk = self.whole(1 << block)
        if self.attended and chunk >> block == 1 and not (self.sync and self.sync.left_out & chunk):
            self.sync_bits &= ~chunk
            self.degraded_bits &= ~chunk


class Md:
    """All arrays of one host in one life."""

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
        """A new daemon stops all copying; whether the last write has returned."""
        for array in self.arrays.values():
            if array.sync is not None:
                array.sync.stopping = True
        return not any(
            array.sync is not None and array.sync.copying for array in self.arrays.values()
        )

    def inherit(self) -> tuple[ArrayId, ...]:
        """As the port promises: all is held, nothing is copied or released, bits are kept."""
        for array in self.arrays.values():
            array.hold = (0, array.size * BLOCK_SECTORS)
            array.pinned, array.sync, array.closing = True, None, False
            array.caught_up = array.moving = False
            array.readonly = array.shut
            array.shut_by = set()
        return tuple(self.arrays)

    def still_blocked(self) -> list[MemberFailed]:
        """Members that hold writes are reported once more."""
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
