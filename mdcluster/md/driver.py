"""The driver interface: the operations that mdcluster needs from an md implementation.

`mdcluster.md.kernel` and `mdcluster.md.embedded` implement it. Each call is one step that md's
sysfs offers for arrays with external metadata, and has the semantics of a stock kernel:

* A newly started array blocks writes until the first `activate`.
* A write that fails on a member blocks until `unblock` of that member and `activate`.
* `activate` applies to the whole array: it unblocks writes, whichever member's failure they await.
* A frozen array copies nothing. `limit_sync` corresponds to sync_max.
* With a bitmap, a RESYNC or BITMAP sync ignores its start position and copies all dirty chunks of
  this node's slot. An interrupted chunk is copied again in full (drivers/md/md-bitmap.c,
  md_bitmap_end_sync). The position only says where other nodes suspend writes; see `next_dirty`.
* Without a bitmap, a RESYNC copies everything from its position on, and no bits can be set.
* A RECOVER copies from the best in-sync member to the recovering members only. For new members it
  starts at its position, but a bitmap-based recovery may start at 0. If no role is vacant, it may
  clear the bits of the copied chunks.
* While a member with a role is out of sync, md runs only RECOVER (drivers/md/md.c,
  md_check_recovery). The drivers still allow a BITMAP sync first, which also updates that member.

Positions and sizes are in 512-byte sectors. Failed operations raise `DriverError`.
No call is optional: mypy checks both drivers against `Driver` where `open.py` creates them.
"""

from collections.abc import Collection, Iterable, Iterator
from typing import Protocol

from mdcluster.core.model.array import ArrayState, Member, SyncKind
from mdcluster.core.model.changes import FailureKind
from mdcluster.core.model.ids import ArrayId, DeviceId, Incarnation
from mdcluster.core.model.ranges import Ranges
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.rules.copies.reads import Demotions
from mdcluster.host.blockdev import DiskIdentity
from mdcluster.md.activity import ActivitySample
from mdcluster.md.io.counters import IoCounters
from mdcluster.md.results import ArrayStatus, DriverError, SourceCheck, SyncStep
from mdcluster.md.scrub import ScrubRun


class BitsOnlyOnTargetsError(DriverError):
    """Merged bits are in memory and on the recovering members, but the last copy refused them.

    That is enough for a recovery, which leaves the merged slots as they are.
    """


class Listener(Protocol):
    """Callbacks that the driver makes, always on the event loop's thread."""

    def member_failed(self, array: ArrayId, device: DeviceId, why: str, kind: FailureKind) -> None:
        """Report an I/O error on a member. The report is repeated if its `kind` changes later.

        Failed writes stay blocked, unless `kind` says that md may have completed some of them.
        """

    def bad_sectors(self, array: ArrayId, found: Ranges, device: DeviceId | None) -> None:
        """Report sectors to repair, after a read error or a write to a sector that held poison.

        `device` is set if md has failed that member for the error; `member_failed` then follows.
        Otherwise the listener calls `add_gates`, as md's bad block lists may hide data there.
        """

    def on_foreign_stop(self, array: ArrayId) -> None:
        """Report that another program has stopped the array on this host."""


class Driver(Protocol):
    """The md arrays of one host. A driver carries out commits and reports faults to the core."""

    @property
    def serial_suspend(self) -> bool:
        """Whether only one node at a time may move its suspended range, as before Linux 6.7."""

    @property
    def outlives_daemon(self) -> bool:
        """Whether arrays keep running after this process exits, so that `inherit` finds them."""

    @property
    def strangers(self) -> tuple[str, ...]:
        """The kernel names of cluster arrays that run on this host but were not taken over."""

    @property
    def in_use(self) -> dict[DeviceId, DiskIdentity]:
        """The disks of the members that md has attached on this host, except faulty members."""

    def in_use_by(self, array: ArrayId) -> dict[DeviceId, DiskIdentity]:
        """Like `in_use`, but return only the members of one array."""

    def member_on(self, disk: DiskIdentity) -> DeviceId | None:
        """Return the member, even a faulty one, as which md has this disk attached on this host."""

    def spare_steady_arrays(self, me: Incarnation) -> None:
        """Let `inherit` leave the writes of steady arrays alone (`write_grace.py`). Such an array
        also counts as activated, and its reads are pinned only if its copies may differ. An array
        whose state does not list the incarnation `me` is never steady."""

    def was_inherited_steady(self, array: ArrayId) -> bool: ...

    async def inherit(self, states: Iterable[ArrayState]) -> tuple[ArrayId, ...]:
        """Take over the arrays that an earlier daemon left running, and return their IDs.

        Call this once, before any other work. `states` are the known arrays of this cluster. All
        of them that are running are returned, as the caller treats the rest as stopped. An unknown
        running array is taken over if possible, or listed in `strangers`. On return, in each array:

        * All writes are suspended, as by `suspend_range` of the whole array, with no gap since the
          earlier suspended range. Failed writes may still be in flight until they are unblocked.
        * Copying has stopped, as after `stop_sync`. Left alone, md would finish its window.
        * Reads use a single copy, and no write has been unblocked by `unblock` or `activate`.
        * The bitmap slot and its bits are unchanged.

        A hung disk or a failed write can delay the first two guarantees until the first `stop_sync`
        returns. No other call may be made on that array before then.

        A member that is blocked or has unacknowledged errors, faulty or not, is reported again by
        `member_failed` to later listeners. Raise DriverError if md cannot be quiesced or the
        running arrays cannot be determined. The daemon must then exit.
        """

    async def assemble(
        self,
        state: ArrayState,
        paths: dict[DeviceId, str],
        slot_offset_sectors: int,
        *,
        read_only: bool,
    ) -> None:
        """Set up the array, frozen and not yet running.

        `paths` omits faulty and missing members. `slot_offset_sectors` locates this node's bitmap
        slot on each member. Spectators pass -1 and `read_only`; an array whose state is read-only
        still has a slot. The logical block size is the largest of the members' and the state's.
        """

    async def run(self, array: ArrayId) -> None:
        """Make the array available (readonly -> frozen -> clean). Writes wait for `activate`.

        Suspended ranges and `pin_reads` calls since `assemble` apply from the first access on.
        """

    async def set_read_only(self, array: ArrayId, on: bool) -> None:
        """Make application writes fail with an error, or allow them again. This is idempotent.

        Switching on raises ArrayBusyError, without any change, if the array is open or has an
        unfinished write or a pending failure. Otherwise it interrupts any sync operation.
        Suspended ranges, failures and `activate` calls take effect once writes are allowed again.
        An array that is assembled from a read-only state starts read-only.
        """

    async def why_in_use(self, array: ArrayId) -> Refusal | None:
        """Return why the array is too busy to `stop`, or None. The check may miss an opener."""

    async def set_bitmap(
        self, array: ArrayId, slot_offset_sectors: int, chunk_sectors: int = 0
    ) -> None:
        """Record writes in this bitmap slot from now on, or in none for -1. No sync may be running.

        Once a bitmap is added, every write is either complete on all members or has its bit set.
        A `chunk_sectors` of 0 keeps the chunk size. A new chunk size discards the old bits.
        """

    async def stop(self, array: ArrayId, *, force: bool = False) -> bool:
        """Stop the array. On return, no write from this node can still reach a member.

        Without `force`, raise ArrayBusyError and change nothing if the array is open or has an
        unfinished write or a pending failure. `force` disconnects users, fails blocked and
        suspended writes, and waits without a time limit for writes in flight, even on a hung disk.
        Return True if every write that was issued has completed on every member in use.
        """

    async def fail(self, array: ArrayId, device: DeviceId) -> None:
        """Set a member faulty. Writes that failed on the member stay blocked.

        This interrupts a running sync (drivers/md/raid1.c, raid1_error). Raise MemberLostError
        if the member is the last good one on this node.
        """

    async def split(self, array: ArrayId, device: DeviceId) -> None:
        """Detach a healthy member like `fail`. Writes that miss the member wait for `activate`."""

    async def hasten(self, array: ArrayId, failed: Iterable[DeviceId], *, free: bool) -> None:
        """Make a `fail` call in progress return sooner: end its wait for I/O on `failed` members.

        `fail` may also be stuck behind a change of the suspended range or the stop of a sync, which
        themselves wait for blocked writes. `free` unblocks the writes that failed only on the
        `failed` members. The call has no effect if nothing is waiting.
        """

    async def unblock(self, array: ArrayId, device: DeviceId) -> None: ...

    async def activate(self, array: ArrayId) -> None: ...

    async def remove(self, array: ArrayId, device: DeviceId) -> None: ...

    async def add(self, array: ArrayId, member: Member, path: str) -> None:
        """Attach a member as a spare, as recovering or as in sync, or give a spare its role.

        Writes that a failure has blocked stay blocked. md refuses to attach during a sync
        (drivers/md/md.c, slot_store), so a running sync is interrupted: its `limit_sync` raises,
        and the caller must call `stop_sync` and start again. A `replacement` recovers in the role
        of an in-sync member, which md continues to read and write (want_replacement).
        """

    def raises_block_size(self) -> bool:
        """Return whether a running array takes a member with larger blocks."""

    async def why_not_change(self, array: ArrayId, *, reshape: bool) -> Refusal | None:
        """Return why attaching a member, or with `reshape` a reshape, is unsafe now, or None.

        Before either change, the kernel waits for all outstanding member I/O, forever if that I/O
        fails. Before Linux 6.7, only a reshape waits.
        """

    async def mark_in_sync(
        self, array: ArrayId, devices: Iterable[DeviceId]
    ) -> None:  # sets in_sync
        """Mark recovered members as in sync, so that reads may use them.

        Pass all members of a recovery at once, or md would start to recover the others again.
        A replaced member becomes faulty either now, as in the kernel, or with the next `fail`.
        Raise MemberLostError if one of the members has failed on this node.
        """

    async def set_raid_disks(self, array: ArrayId, raid_disks: int) -> None:
        """Change the number of roles of a raid1 without losing or tearing any write.

        As in the kernel's raid1_reshape, members keep their order and move to roles 0, 1, ..., and
        any higher role is vacant. Raise DriverError and change nothing for another level, during a
        sync, or if more than `raid_disks` members have a role, counting attached faulty members.
        """

    async def set_size(self, array: ArrayId, size_sectors: int, visible_sectors: int) -> None:
        """Use `size_sectors` of each member (component_size), and expose `visible_sectors` of it.

        A resize takes two calls on each node. The first uses the larger of the old and new size,
        and exposes the smaller. Once all nodes have made it, the second sets both to the new size.
        The sizes apply on return. New space keeps its old contents and is not resynced by itself.
        I/O beyond the exposed size fails, but the kernel may still send an earlier blocked write to
        the space that was cut off. A spectator may continue with only part of a larger size.

        In the kernel, `bitmap/space` must hold the slot's length, or md_bitmap_resize
        (drivers/md/md-bitmap.c) enlarges the chunk when the bits need another sector.
        Raise DriverError and change nothing if a member or the bitmap slot is too small, or if the
        used size would change during a sync.
        """

    async def set_unreadable(self, array: ArrayId, unreadable: Ranges) -> None:
        """Set the array ranges in which members may hold poison. Reads never return poison."""

    async def suspend_range(self, array: ArrayId, lo_sectors: int, hi_sectors: int) -> None:
        """Suspend writes in exactly [lo, hi), and return once the writes in flight have drained.

        A write that ends at lo may also wait. If a failure has blocked a write, the call either
        returns with `status` not clean, or (from Linux 6.7) waits until the write is unblocked.
        Raise HungError if md is deadlocked.
        """

    def write_count(self, array: ArrayId) -> int | None:
        """Count this node's application writes since the array started. None means unknown."""

    async def suspend_all(self, array: ArrayId, on: bool) -> None:  # suspends all writes
        """Suspend or resume all writes, as for a lost I/O lease. The suspended range is kept."""

    async def pin_reads(self, array: ArrayId, on: bool) -> None: ...

    def avoid_reads(self, array: ArrayId, devices: Iterable[DeviceId]) -> None:
        """Read from these members only as a last resort, starting with the next `pin_reads`."""

    def pass_over(self, array: ArrayId, devices: Demotions) -> None:
        """Like `avoid_reads`, but for pinned reads. The kernel's raid10 can do neither."""

    async def allow_reads(self, array: ArrayId, until_ms: int) -> None:
        """Set the end of a spectator's read lease, on `boottime_ms`. The default is no limit.

        With 0, reads fail with EIO from now on, even if the array starts later. The kernel driver
        cannot check the clock and acts only on 0. It then fails every member and ignores `add`
        until reads are allowed again, so the caller must add the members again afterwards.
        """

    async def set_bits(self, array: ArrayId, lo_sectors: int, hi_sectors: int) -> None:
        """Durably set the bits of [lo, hi) in this node's bitmap slot on every writable member.

        With thin members, the kernel driver may only note the range for its next sync.
        """

    async def merge_bits(self, array: ArrayId, slot_offsets_sectors: tuple[int, ...]) -> None:
        """Durably merge these bitmap slots, from every member with a role, into this node's slot.

        While a role is vacant, the whole slot is written to every member with a role. A bad sector
        in a source slot may hide any bit, so all bits are set unless the error fails that member.
        """

    def check_sources_with(self, find_foreign_write: SourceCheck) -> None:
        """Run this check between each read of a sync and the matching write, if md allows that."""

    def note_unwritable(self, array: ArrayId, devices: Collection[DeviceId]) -> None:
        """Record the members that refused the last superblock write, so a recovery spares them."""

    async def begin_sync(
        self, array: ArrayId, kind: SyncKind, position_sectors: int, scrub: ScrubRun
    ) -> None:
        """Start a sync at `position_sectors`. It copies nothing until `limit_sync`.

        `scrub` chooses among differing copies, and saves the data that the sync overwrites.
        For RESYNC and BITMAP the position must not exceed `next_dirty(array, 0)`, where md starts.
        CHECK and REPAIR ignore the bitmap. CHECK rewrites only bad sectors, and REPAIR also fixes
        mismatches. While a member is recovering, BITMAP updates that member too, REPAIR rewrites
        bad sectors on it, and RESYNC and CHECK raise DriverError.
        """

    async def limit_sync(self, array: ArrayId, hi_sectors: int) -> SyncStep:
        """Continue the sync up to `hi_sectors`, and return once the data is copied and flushed.

        The limit may lie inside a bitmap chunk. The write gate is checked before each write or, if
        the kernel does the copying, once at the start of this call.
        """

    async def slide_sync(self, array: ArrayId, hi_sectors: int, lead_sectors: int) -> SyncStep:
        """Like `limit_sync`, but copying may run ahead to `lead_sectors`, the next window's end."""

    async def stop_sync(self, array: ArrayId) -> None:
        """Stop the sync, and return once its last write has completed."""

    def next_dirty(self, array: ArrayId, from_sectors: int) -> int:
        """Return the next sector that the running sync has to copy, or the end of the array.

        The result is a lower bound, because the bits of copied chunks may not be cleared yet.
        """

    def status(self, array: ArrayId) -> ArrayStatus: ...

    def raise_if_call_is_late(self, array: ArrayId) -> None:
        """Raise IoTimeoutError while a call that has timed out may still change the array."""

    def activity(self, array: ArrayId) -> ActivitySample:
        """Sample the counts without blocking. Raise DriverError if the array is not running."""

    def request_counts(self, array: ArrayId) -> tuple[list[int], list[int]]:
        """Return the completed requests and those in flight, without the cost of `activity`."""

    def io_counters(self) -> Iterator[tuple[ArrayId, DeviceId, IoCounters]]: ...

    def arrays(self) -> tuple[ArrayId, ...]: ...

    def listen(self, events: Listener) -> None: ...

    async def close(self) -> None:
        """Force-stop all arrays, or leave them running if the driver `outlives_daemon`."""

    # The calls for error gates (docs/adr/hosts.md) do not wait for the others, which may hang.

    def committed(self, state: ArrayState) -> None:  # stops I/O to members that `state` drops
        """Stop new I/O to the members that `state` no longer uses, without blocking.

        Other nodes rely on this as soon as this node reports that it has begun to apply `state`.
        """

    async def release_gates(self, array: ArrayId, devices: Iterable[DeviceId]) -> None:
        """Prepare for `unblock`: make these failed members' error gates fail I/O, not pause it."""

    async def add_gates(self, array: ArrayId) -> None:
        """Add error gates to the members that lack one, and clear their stale bad block lists, if
        the array allows that now.

        Unlike the other calls for gates, this one waits for the array's operations in progress.
        """

    def unreachable(self) -> list[tuple[ArrayId, DeviceId]]:  # members whose I/O fails
        """Return the members whose I/O is failing on this host."""

    def ungated(self) -> list[tuple[ArrayId, DeviceId]]:
        """Return the members that were attached without an error gate and still have none."""
