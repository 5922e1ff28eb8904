"""The committed state of an array. A sector has 512 bytes.

Messages, the journal and the commit rings store these fields by position, so field order is part
of the protocol (docs/internals/PROTOCOL.md).
"""

from dataclasses import dataclass, replace
from enum import StrEnum
from typing import ClassVar

from mdcluster.core.model import syncs
from mdcluster.core.model.features import added
from mdcluster.core.model.ids import (
    ZERO_VERSION,
    ArrayId,
    CommitVersion,
    DeviceId,
    Incarnation,
    NodeId,
)
from mdcluster.core.model.ranges import Ranges


class MemberState(StrEnum):
    IN_SYNC = "in_sync"
    RECOVERING = "recovering"  # all nodes write to the member, but none reads from it
    SPARE = "spare"
    FAULTY = "faulty"

    @property
    def label(self) -> str:
        return self.value.replace("_", " ")


@dataclass(frozen=True, slots=True)
class Member:
    """One disk of an array: its role and state, and after a failure what a re-add must copy."""

    device: DeviceId
    number: int  # the superblock's `dev_number`; unique in the array and never reused
    role: int  # 0 to `raid_disks` - 1; -1 for a spare or a faulty member
    state: MemberState
    data_offset_sectors: int
    data_size_sectors: int
    recovery_sectors: int = 0  # a recovering member's data is valid below this position
    # The bitmaps cover all writes that the member has missed, so a re-add copies only dirty chunks.
    bitmap_covered: bool = False
    replacement: bool = False  # the member is recovering to replace a member that is still in sync
    version_at_failure: CommitVersion = ZERO_VERSION  # the disk's least version when it failed
    io_error: bool = added(False, since=4)  # the member failed by an error, not by a command
    full_recovery: bool = added(False, since=5)  # a re-add cannot rely on the bitmaps alone
    resume_sectors: int = added(0, since=5)  # an interrupted full recovery had got this far
    # After a crash, the member may differ from its mirrors in chunks that no bitmap marks.
    unverified: bool = added(False, since=5)
    last_role: int = added(-1, since=5)  # the role to which a failed raid10 member must return
    site_loss: bool = added(False, since=5)  # lost together with a node or an inter-site link
    site: str = added("", since=5)
    write_mostly: bool = added(False, since=5)
    version_at_re_add: CommitVersion = added(ZERO_VERSION, since=5)  # members' version at re-add
    bad_sectors: Ranges = added((), since=5)  # array sectors whose read errors failed the member
    protected_cache: bool = added(False, since=10)  # declared safe in a power cut, so it stays on


class SyncKind(StrEnum):
    RESYNC = "resync"  # make the members equal, from the sync position to the end
    RECOVER = "recover"  # rebuild the recovering members
    BITMAP = "bitmap"  # resync the chunks that are dirty in the bitmaps of dead incarnations
    CHECK = "check"  # compare the members without copying
    REPAIR = "repair"  # compare the members and fix the differences


SCRUB_KINDS = frozenset({SyncKind.CHECK, SyncKind.REPAIR})
"""The syncs that only look for mismatches. They yield to any resync or recovery."""


@dataclass(frozen=True, slots=True)
class ActiveSync:
    """A sync operation whose start is committed and whose end is not yet committed."""

    serial: int  # rises with every sync of this array
    kind: SyncKind
    # The sync is complete and flushed below this offset into each member. raid10 superblocks need
    # a converted value, because md counts a raid10 resync in array sectors.
    position_sectors: int
    started_s: int = added(0)  # Unix time at which a check or repair started; 0 if unknown
    background: bool = added(False, since=5)  # an automatic repair, after a crash or of bad sectors
    span: Ranges = added((), since=5)  # the one range of bad sectors to repair; () for all sectors
    trusted: DeviceId | None = added(None, since=6)  # a repair keeps this member's data
    listed_only: bool = added(False, since=6)  # a repair covers only `ArrayState.mismatches`
    stuck: bool = added(False, since=7)  # a writer could not get past this position


@dataclass(frozen=True, slots=True)
class Mismatch:
    """Array sectors whose copies differ. Each group has the numbers of members that agree.

    Without groups, only some of the sectors may differ, and nothing is known about the members.
    """

    SINCE: ClassVar[int] = 6
    lo_sectors: int
    hi_sectors: int
    groups: tuple[tuple[int, ...], ...] = ()  # the largest group comes first


@dataclass(frozen=True, slots=True)
class RepairPolicy:
    """How a repair resolves a difference. By default it keeps the first copy, as md does."""

    by_majority: bool = False
    trusted: DeviceId | None = None  # this member wins wherever it has a readable copy
    saves: bool = False  # the data that is overwritten is saved first


@dataclass(frozen=True, slots=True)
class CheckResult:
    kind: SyncKind
    started_s: int
    mismatched_sectors: int


@dataclass(frozen=True, slots=True)
class SyncLimits:
    """Limits on the window size and the speed of a sync. A speed of 0 KiB/s means no limit."""

    window_min_sectors: int = 2 * 2048
    window_max_sectors: int = 32 * 2048
    window_start_sectors: int = 8 * 2048
    speed_max_kib: int = 0
    skip_crash_repair: tuple[str, ...] = ()  # the names of arrays
    cpu_is_scarce: bool = False  # other programs are waiting for this host's CPUs


@dataclass(frozen=True, slots=True)
class BitmapSlot:
    """A write-intent bitmap slot and the incarnation that owns it.

    The slot is `dirty` if the incarnation has ended and left bits behind. `join_epoch` counts up
    from 1 whenever a node starts the array, and so tells two runs by one incarnation apart.
    """

    index: int
    incarnation: Incarnation
    dirty: bool = False
    join_epoch: int = 0  # distinguishes repeated starts of the array by one incarnation


class BitmapMode(StrEnum):
    INTERNAL = "internal"
    NONE = "none"  # a crash costs a full resync, a failed member a full recovery
    PENDING = "pending"  # the bitmap is being added: nodes write it, but do not rely on it yet


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A raid1 member split off as a frozen copy. It counts as faulty, and its role is reserved."""

    uuid: ArrayId
    name: str
    device: DeviceId
    role: int
    created_s: int
    ready: bool = False  # no node writes to the split member any more
    pause_ms: int = 0  # the longest time for which any node suspended writes during the split
    readers: tuple[NodeId, ...] = ()  # the nodes that may have the snapshot assembled


@dataclass(frozen=True, slots=True)
class ArrayState:
    """Everything that the cluster has agreed on about one array.

    A commit replaces the whole state. The superblocks, and the md array on each node, are derived
    from it.
    """

    uuid: ArrayId
    name: str
    level: int  # 1 or 10
    layout: int  # md's raid10 layout, such as 0x102 for two near copies; 0 for raid1
    chunk_sectors: int  # 0 for raid1
    raid_disks: int
    size_sectors: int  # the size used on each member (md's component size)
    bitmap_chunk_sectors: int
    members: tuple[Member, ...]
    resync_sectors: int | None  # members are equal below this position; None if equal everywhere
    sync: ActiveSync | None
    last_sync_serial: int
    slots: tuple[BitmapSlot, ...]
    running: tuple[Incarnation, ...]  # the incarnations that may write to the array
    active: bool  # whether the array should run; False after --stop
    created_s: int  # Unix time of creation, for the superblock
    updated_s: int
    next_dev_number: int
    paused_since_s: int = 0  # Unix time since which syncs and spare activation are paused; 0 if not
    released: bool = False  # the array is being converted to plain md, or has been (--release)
    released_at: CommitVersion = ZERO_VERSION  # the version that the plain superblocks get
    slot_count: int = 64  # the number of bitmap slots, which determines the cluster area's layout
    slot_pages: int = 1  # 4 KiB pages per bitmap slot, fixed when the array is set up
    mismatched_sectors: int = 0  # md's `mismatch_cnt` for the latest check or repair, so far
    old_size_sectors: int | None = None  # the old component size, until all nodes have the new size
    last_join_epoch: int = 0  # the highest `BitmapSlot.join_epoch` so far
    readonly: bool = False  # applications cannot write to the array on any node
    removed: tuple[Member, ...] = ()  # removed members that can still be re-added by the bitmaps
    set_name: str = ""  # the name in the superblocks, such as HOST:NAME, if it differs from `name`
    # An absent member may have bits in these bitmap slots that no other member has. No node gets
    # these slots until that member has been re-added by the bitmaps, or needs a full recovery.
    reserved_slots: tuple[int, ...] = ()
    started_on: tuple[NodeId, ...] = added(())  # if not empty, only these nodes may run the array
    stopped_on: tuple[NodeId, ...] = added(())  # the nodes that must not run the array
    bitmap: BitmapMode = added(BitmapMode.INTERNAL)
    last_check: CheckResult | None = added(None)
    snapshot: Snapshot | None = added(None, since=4)
    exclusive: bool = added(False, since=4)  # the array runs only on the node that activated it
    repair_sectors: int | None = added(None, since=5)  # progress of a repair needed after a crash
    block_bytes: int = added(512, since=5)  # the logical block size, kept when members change
    # The commit of an `--assemble --force`, kept until that commit has reached all members.
    forced_at: CommitVersion = added(ZERO_VERSION, since=5)
    # The outdated members that `--assemble --force` accepted, each with its commit version then.
    old_copies: tuple[tuple[DeviceId, CommitVersion], ...] = added((), since=5)
    # Each pair is a silent incarnation and a failed member from which it is not fenced yet.
    deferred_fences: tuple[tuple[Incarnation, DeviceId], ...] = added((), since=5)
    suspect_ranges: Ranges = added((), since=5)  # array sectors to repair after a read error
    unreadable: Ranges = added((), since=5)  # array sectors that no in-sync member can supply
    sync_only: bool = added(False, since=5)  # the writer runs the array only to sync it
    kept_stopped: bool = added(False, since=5)  # --stop also forbids starting it just to sync
    mismatches: tuple[Mismatch, ...] = added((), since=6)  # found by a check, and not yet repaired
    scrub: syncs.Scrub | None = added(None, since=7)
    lasting_trust: syncs.LastingTrust | None = added(None, since=8)

    def is_snapshot_member(self, device: DeviceId) -> bool:
        return self.snapshot is not None and self.snapshot.device == device

    @property
    def is_splitting(self) -> bool:
        return self.snapshot is not None and not self.snapshot.ready

    def is_started_on(self, node: NodeId) -> bool:
        """Return whether `node` should run the array, whether or not it currently does."""
        if self.started_on:
            return node in self.started_on
        return self.active and node not in self.stopped_on

    @property
    def writes_bitmap(self) -> bool:
        return self.bitmap is not BitmapMode.NONE

    @property
    def trusts_bitmap(self) -> bool:
        return self.bitmap is BitmapMode.INTERNAL

    def member(self, device: DeviceId) -> Member | None:
        return next((m for m in self.members if m.device == device), None)

    def with_member(self, member: Member) -> ArrayState:
        members = tuple(member if m.device == member.device else m for m in self.members)
        return replace(self, members=members)

    def removed_member(self, device: DeviceId) -> Member | None:
        return next((m for m in self.removed if m.device == device), None)

    @property
    def in_sync(self) -> tuple[Member, ...]:
        return tuple(m for m in self.members if m.state is MemberState.IN_SYNC)

    @property
    def writable(self) -> tuple[Member, ...]:
        """The members that are not faulty. Every commit is written to their superblocks."""
        return tuple(m for m in self.members if m.state is not MemberState.FAULTY)

    @property
    def used_sectors(self) -> int:
        """The size that md uses on each member. During a resize, this is the larger size."""
        return max(self.size_sectors, self.old_size_sectors or 0)

    @property
    def visible_sectors(self) -> int:
        """The size per member that applications see. During a resize, this is the smaller size."""
        return min(self.size_sectors, self.old_size_sectors or self.size_sectors)

    @property
    def block_device_sectors(self) -> int:
        """The size per member that the block device offers; 0 if the array runs only to sync."""
        return 0 if self.sync_only else self.visible_sectors

    @property
    def degraded(self) -> int:
        """The number of roles without an in-sync member."""
        return self.raid_disks - len(self.in_sync)

    @property
    def sync_blocked(self) -> bool:
        return self.readonly or self.paused_since_s > 0

    def slot_of(self, incarnation: Incarnation) -> BitmapSlot | None:
        return next((s for s in self.slots if s.incarnation == incarnation), None)


@dataclass(frozen=True, slots=True)
class LeaveRecord:
    """A daemon's note on disk that it stopped an array and exited before the stop was committed."""

    SINCE: ClassVar[int] = 5
    array: ArrayId
    incarnation: Incarnation
    join_epoch: int  # identifies the start of the array, as in `BitmapSlot`
    clean: bool  # the daemon left no dirty bits in its bitmap slot

    def applies_to(self, state: ArrayState) -> bool:
        """Return whether `state` lists the incarnation as running, without a rejoin in between."""
        slot = state.slot_of(self.incarnation)
        listed = state.uuid == self.array and self.incarnation in state.running
        return listed and slot is not None and slot.join_epoch == self.join_epoch
