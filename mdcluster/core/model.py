"""The cluster's data model: identities, arrays, the cluster entry and the changes to them.

All types are immutable. Messages, the journal and the members' rings store fields by position, so
field order is part of the protocol (docs/internals/PROTOCOL.md). A sector has 512 bytes.
"""

from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Annotated, ClassVar, NewType

from mdcluster.core.features import FIRST_LEVEL, added
from mdcluster.core.ranges import Ranges

NodeId = NewType("NodeId", str)
DeviceId = NewType("DeviceId", str)
ArrayId = NewType("ArrayId", str)
U32 = Annotated[int, "u32"]
"""A term or a sequence number. Each fills half of md's 64-bit event count."""
Words = Annotated[str, "cut"]
"""Human-readable text, which the codec truncates if it is too long for a message."""
TimingValues = tuple[tuple[str, int], ...]
"""Timings as (name, value) pairs, so that a later release can add a timing."""

CLUSTER_KEY = "cluster"
"""The key of the cluster entry. Every other entry is keyed by its array's UUID."""

NODES_MAX = 32
ARRAYS_MAX = 512
SMALL_ARRAYS_MAX = 64
"""The largest number of arrays whose entries always fit in one message, and on a witness."""
MEMBERS_MAX = 32
GONE_MAX = 128
"""How many released arrays the cluster entry keeps a tombstone for (docs/adr/0007)."""

RECENT_MAX = 64
"""How many proposal IDs an entry keeps, so that a retried proposal is not executed twice."""


@dataclass(frozen=True, slots=True, order=True)
class Stamp:
    """A commit's position in the history of its entry, ordered by `term` and then `seq`."""

    term: U32
    seq: U32

    @property
    def events(self) -> int:
        """This commit version as the event count of an md superblock."""
        return self.term << 32 | self.seq

    @classmethod
    def of_events(cls, events: int) -> "Stamp":
        return cls(events >> 32, events & 0xFFFFFFFF)

    def next(self, term: int) -> "Stamp":
        """Return the next version. `seq` rises by 2, as mdadm treats counts 1 apart as equal."""
        return Stamp(term, self.seq + 2 if term == self.term else 2)


ZERO = Stamp(0, 0)


@dataclass(frozen=True, slots=True, order=True)
class Life:
    """One boot of a node, or one daemon process with the embedded driver."""

    node: NodeId
    boot_id: str


# --- arrays -----------------------------------------------------------------------------


class MemberState(StrEnum):
    IN_SYNC = "in_sync"
    RECOVERING = "recovering"  # all nodes write to the member, but none reads from it
    SPARE = "spare"
    FAULTY = "faulty"

    @property
    def words(self) -> str:
        """The state as human-readable text."""
        return self.value.replace("_", " ")


@dataclass(frozen=True, slots=True)
class Member:
    """One device of an array, named by its device UUID."""

    device: DeviceId
    number: int  # the superblock's `dev_number`; unique in the array and never reused
    role: int  # 0 to `raid_disks` - 1; -1 for a spare or a faulty member
    state: MemberState
    data_offset_sectors: int
    data_size_sectors: int
    recovery_sectors: int = 0  # a recovering member's data is valid below this position
    # The bitmaps cover all writes that the member has missed, so a re-add copies only dirty chunks.
    by_bitmap: bool = False
    replacement: bool = False  # the member recovers in a role whose old member is still in sync
    left_at: Stamp = ZERO  # the disk had at least this commit version when the member last failed
    io_error: bool = added(False, since=4)  # the member failed by an error, not by a command
    full_recovery: bool = added(False, since=5)  # a re-add cannot rely on the bitmaps alone
    resume_sectors: int = added(0, since=5)  # a full recovery copies only dirty chunks below this
    unverified: bool = added(False, since=5)  # unfinished writes may differ without a bitmap bit
    last_role: int = added(-1, since=5)  # the role to which a failed raid10 member must return
    site_loss: bool = added(False, since=5)  # the member failed together with a node or a site link
    site: str = added("", since=5)
    write_mostly: bool = added(False, since=5)
    returned_after: Stamp = added(ZERO, since=5)  # the superblocks' version at the last re-add
    bad_sectors: Ranges = added((), since=5)  # array sectors whose read errors failed the member


class SyncKind(StrEnum):
    RESYNC = "resync"  # make the members equal, from the sync position to the end
    RECOVER = "recover"  # rebuild the recovering members
    BITMAP = "bitmap"  # resync the chunks that are dirty in the bitmaps of dead incarnations
    CHECK = "check"  # compare the members without copying
    REPAIR = "repair"  # compare the members and fix the differences


LOOKING = frozenset({SyncKind.CHECK, SyncKind.REPAIR})
"""The kinds of sync that only scrub. They yield to any resync or recovery that the array needs."""


@dataclass(frozen=True, slots=True)
class SyncPass:
    """A sync operation whose start is committed and whose end is not yet committed."""

    serial: int  # rises with every sync of this array
    kind: SyncKind
    # The sync is complete and flushed below this checkpoint. It counts sectors of each member, so
    # it is converted for the superblocks of a raid10, where md counts a resync in array sectors.
    position_sectors: int
    started_s: int = added(0)  # Unix time at which a check or repair started; 0 if unknown
    background: bool = added(False, since=5)  # an automatic repair, after a crash or of bad sectors
    span: Ranges = added((), since=5)  # the one range of bad sectors to repair; () means everything


@dataclass(frozen=True, slots=True)
class CheckResult:
    """The result of a completed check or repair."""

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
    repair_after_crash: bool = True
    cpu_is_scarce: bool = False  # other programs are waiting for this host's CPUs


@dataclass(frozen=True, slots=True)
class Slot:
    """A write-intent bitmap slot and the incarnation that owns it.

    The slot is `dirty` if the incarnation has ended and left bits behind. An incarnation may leave
    an array and join it again, so `stay` numbers the array's joins, starting at 1.
    """

    index: int
    life: Life
    dirty: bool = False
    stay: int = 0


class BitmapMode(StrEnum):
    INTERNAL = "internal"
    NONE = "none"  # a crash costs a full resync, a failed member a full recovery
    PENDING = "pending"  # the bitmap is being added: nodes write it, but do not rely on it yet


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A raid1 member that was split off. It is listed as faulty, and its role stays reserved."""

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
    """The whole committed state of one array."""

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
    sync: SyncPass | None
    last_serial: int
    slots: tuple[Slot, ...]
    running: tuple[Life, ...]  # the incarnations that may write to the array
    active: bool  # whether the array should run; False after --stop
    created_s: int  # Unix time of creation, for the superblock
    updated_s: int
    next_number: int
    paused_s: int = 0  # Unix time since which syncs and spare activation are paused; 0 if not
    released: bool = False  # the array is being converted to plain md, or has been (--release)
    released_at: Stamp = ZERO  # the commit of --release; every plain superblock gets this version
    slot_count: int = 64  # the number of bitmap slots, which determines the cluster area's layout
    slot_pages: int = 1  # the number of 4 KiB bitmap pages per slot, as first laid out
    mismatched_sectors: int = 0  # md's `mismatch_cnt` for the latest check or repair, so far
    former_sectors: int | None = None  # the old component size, until all nodes have the new size
    stays: int = 0  # how many times an incarnation has joined the array
    readonly: bool = False  # applications cannot write to the array on any node
    removed: tuple[Member, ...] = ()  # removed faulty members that the bitmaps still cover
    set_name: str = ""  # the name in the superblocks, such as HOST:NAME, if it differs from `name`
    # An absent member may have bits in these bitmap slots that no other member has. The slots stay
    # reserved until that member has recovered by the bitmap, or no longer can.
    kept_slots: tuple[int, ...] = ()
    started_on: tuple[NodeId, ...] = added(())  # if not empty, only these nodes may run the array
    stopped_on: tuple[NodeId, ...] = added(())  # the nodes that must not run the array
    bitmap: BitmapMode = added(BitmapMode.INTERNAL)
    last_check: CheckResult | None = added(None)
    snapshot: Snapshot | None = added(None, since=4)
    exclusive: bool = added(False, since=4)  # the array runs only on the node that activated it
    repair_sectors: int | None = added(None, since=5)  # where the repair after a crash continues
    block_bytes: int = added(512, since=5)  # the logical block size, kept when members change
    forced_at: Stamp = added(ZERO, since=5)  # a forced start's commit, until all members have it
    # The outdated members that the forced start accepted, each with the commit version it had.
    old_copies: tuple[tuple[DeviceId, Stamp], ...] = added((), since=5)
    # Lost incarnations, each with a failed member that its writes may still reach.
    unfenced: tuple[tuple[Life, DeviceId], ...] = added((), since=5)
    suspect: Ranges = added((), since=5)  # array sectors that need a repair after a read error
    unreadable: Ranges = added((), since=5)  # array sectors that no in-sync member can supply
    sync_only: bool = added(False, since=5)  # an unowned exclusive array runs only to be synced
    kept_stopped: bool = added(False, since=5)  # after --stop, the writer starts no unowned sync

    def is_split(self, device: DeviceId) -> bool:
        return self.snapshot is not None and self.snapshot.device == device

    @property
    def is_splitting(self) -> bool:
        return self.snapshot is not None and not self.snapshot.ready

    def is_started_on(self, node: NodeId) -> bool:
        """Return whether `node` should run the array. `running` lists the nodes that do."""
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

    def with_member(self, member: Member) -> "ArrayState":
        """Return a copy in which `member` replaces the member with the same device UUID."""
        members = tuple(member if m.device == member.device else m for m in self.members)
        return replace(self, members=members)

    def former(self, device: DeviceId) -> Member | None:
        """Return the removed member with this UUID, if it may still be re-added."""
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
        return max(self.size_sectors, self.former_sectors or 0)

    @property
    def shown_sectors(self) -> int:
        """The size per member that applications see. During a resize, this is the smaller size."""
        return min(self.size_sectors, self.former_sectors or self.size_sectors)

    @property
    def exposed_sectors(self) -> int:
        """The size per member that the block device offers; 0 if the array runs only to sync."""
        return 0 if self.sync_only else self.shown_sectors

    @property
    def degraded(self) -> int:
        """The number of roles without an in-sync member."""
        return self.raid_disks - len(self.in_sync)

    @property
    def still(self) -> bool:
        """Whether syncs are forbidden, because the array is read-only or paused."""
        return self.readonly or self.paused_s > 0

    def slot_of(self, life: Life) -> Slot | None:
        return next((s for s in self.slots if s.life == life), None)


@dataclass(frozen=True, slots=True)
class LeaveRecord:
    """A record that a daemon stopped an array and exited before its departure was committed."""

    SINCE: ClassVar[int] = 5
    array: ArrayId
    life: Life
    stay: int
    clean: bool  # the daemon left no dirty bits in its bitmap slot

    def is_about(self, state: ArrayState) -> bool:
        """Return whether `state` still lists the incarnation under the join that has ended."""
        slot = state.slot_of(self.life)
        listed = state.uuid == self.array and self.life in state.running
        return listed and slot is not None and slot.stay == self.stay


# --- the cluster entry -------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Voter:
    """A voting node in clusterips. `node` is its UUID, or None until the node is first seen."""

    name: str
    node: NodeId | None
    priority: int = 100


@dataclass(frozen=True, slots=True)
class Witness:
    """A quorum disk or etcd that votes. `kind` is 'disk' or 'etcd', and `id` is stored there."""

    id: NodeId
    kind: str
    votes: int
    last_man_standing: bool


@dataclass(frozen=True, slots=True)
class Gone:
    """The tombstone of a released array. Its entries up to `stamp` are void on every node.

    `serial` is the number of the array's last sync. If the array is adopted again, numbering
    continues from there, so that a late message is not mistaken for part of a new sync.
    """

    array: ArrayId
    stamp: Stamp
    serial: int


@dataclass(frozen=True, slots=True)
class Restart:
    """A restart that daemon number `start` has announced. The restart may take `window_ms`."""

    SINCE: ClassVar[int] = 6

    life: Life
    start: int
    window_ms: int


@dataclass(frozen=True, slots=True)
class ClusterState:
    """The committed cluster configuration. It omits spectators, since nothing waits for them."""

    uuid: str
    name: str
    voters: tuple[Voter, ...]
    gone: tuple["Gone", ...] = ()  # tombstones of released arrays, oldest first
    level: int = added(FIRST_LEVEL)  # the feature level, which never decreases
    timing: TimingValues = added(())  # the timings in force on every node, from level 3 on
    next_timing: TimingValues = added(())  # the new timings while a change is in progress
    witness: Witness | None = added(None)
    writers: tuple[Life, ...] = added((), since=6)  # writers whose metadata writes may still land
    restarts: tuple[Restart, ...] = added((), since=6, optional=True)

    def restart_of(self, life: Life) -> Restart | None:
        return next((one for one in self.restarts if one.life == life), None)

    def voter(self, node: NodeId) -> Voter | None:
        return next((v for v in self.voters if v.node == node), None)

    def named(self, name: str) -> Voter | None:
        return next((v for v in self.voters if v.name == name), None)


# --- entries -----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Entry:
    """The unit of replication: one version of the whole state of an array or of the cluster.

    `recent` has the IDs of the last committed proposals, oldest first, to recognise retries.
    """

    key: str  # `CLUSTER_KEY` or an array's UUID
    stamp: Stamp
    state: ArrayState | ClusterState
    recent: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Promise:
    """A node's persisted term and vote. It rejects lower terms, and votes once per term."""

    term: int
    voted_for: NodeId | None


# --- changes that can be proposed ---------------------------------------------------------


@dataclass(frozen=True, slots=True)
class NewMember:
    """A device that a user wants to make a member, with its new UUID and the user's path to it."""

    device: DeviceId
    path: str
    data_offset_sectors: int
    data_size_sectors: int
    role: int = -1  # -1 means a spare
    site: str = added("", since=5)
    write_mostly: bool = added(False, since=5)


@dataclass(frozen=True, slots=True)
class CreateArray:
    array: ArrayId
    name: str
    level: int
    layout: int
    chunk_sectors: int
    raid_disks: int
    size_sectors: int
    bitmap_chunk_sectors: int
    members: tuple[NewMember, ...]
    assume_clean: bool
    now_s: int
    set_name: str = ""
    bitmap: bool = added(True)
    owner: NodeId | None = added(None, since=4)  # if set, the array is exclusive and active there
    slot_count: int = added(64, since=5)  # fewer than 64 if the data offset leaves too little room
    unreadable: Ranges = added((), since=6)  # sectors lost by an earlier array on these members


@dataclass(frozen=True, slots=True)
class AdoptArray:
    """Take over a plain md array as its superblocks describe it (--adopt).

    `paths` has the user's path for each of `state.members`, in order. `events` is the members'
    highest event count, which the array's commit versions must exceed. A stopped `state` is the
    other half of a forked array, and replaces that array (`rules/forks.py`).
    """

    array: ArrayId
    state: ArrayState
    paths: tuple[str, ...]
    events: int
    clustered: bool = added(False)  # an md-cluster array, whose bitmaps older writers would lose

    @property
    def members(self) -> tuple[NewMember, ...]:
        pairs = zip(self.state.members, self.paths, strict=True)
        return tuple(
            NewMember(m.device, path, m.data_offset_sectors, m.data_size_sectors, m.role)
            for m, path in pairs
        )


@dataclass(frozen=True, slots=True)
class ReleaseArray:
    """Stop the array on all nodes, convert it to plain md, and then forget it (--release)."""

    array: ArrayId


@dataclass(frozen=True, slots=True)
class StartArray:
    """Mark the array as started (--assemble). Each live node then joins it as soon as it can."""

    array: ArrayId
    force: bool = False
    run: bool = False  # start even if the array would be degraded
    readonly: bool = False
    omit: tuple[DeviceId, ...] = added(())  # members that the user did not list count as missing
    node: NodeId | None = added(None)  # the only node to start on; None means all nodes
    exclusive: bool = added(False, since=4)  # refuse the change unless the array is exclusive
    migrate: bool = added(False, since=4)  # an exclusive array may be active on one other node
    # After waiting `degraded_wait_ms` for missing members, start the array degraded.
    run_after_wait: bool = added(False, since=5, optional=True)
    sync_only: bool = added(False, since=5)  # the writer starts an unowned array only to sync it


@dataclass(frozen=True, slots=True)
class StopArray:
    array: ArrayId
    node: NodeId | None = added(None)  # the only node to stop on; None means all nodes


@dataclass(frozen=True, slots=True)
class SetExclusive:
    """Make the array exclusive and stop it on all nodes but `node`, or make it shared again."""

    SINCE: ClassVar[int] = 4
    array: ArrayId
    on: bool
    node: NodeId


class Doubt(StrEnum):
    """The kind of a local member failure, which decides whether other nodes may overrule it."""

    NONE = ""
    MISSED = "missed"
    """md set the member faulty by itself, and may have acknowledged writes that it lacks."""
    REWRITTEN = "rewritten"
    """md copied a mirror's data to the member past the write gate, so it needs a full recovery."""
    UNREACHABLE = "unreachable"
    """The member is unreachable and its error gate holds I/O. The node waits for a last copy."""
    REFUSED = "refused"
    """The member answers, but refused a request. On a last copy, only that request fails."""


@dataclass(frozen=True, slots=True)
class SetReadonly:
    """Forbid or allow application writes to the array on all nodes (--readonly, --readwrite)."""

    array: ArrayId
    on: bool


@dataclass(frozen=True, slots=True)
class SetPaused:
    """Pause or resume the array's syncs and the activation of spares (--pause, --resume)."""

    array: ArrayId
    on: bool
    now_s: int = 0


@dataclass(frozen=True, slots=True)
class FailMember:
    array: ArrayId
    device: DeviceId
    why: Words
    seen_by: NodeId | None = None  # the reporting node; None if no other node may overrule it
    rewritten: bool = False  # the member needs a full recovery (`Doubt.REWRITTEN`)
    io_error: bool = added(False, since=4, optional=True)  # an I/O error allows an automatic re-add
    unreachable: bool = added(False, since=5, optional=True)  # the member's error gate holds I/O
    site_loss: bool = added(False, since=5)  # the writer's value for `Member.site_loss`
    bad_sectors: Ranges = added((), since=5, optional=True)  # array sectors whose reads failed


@dataclass(frozen=True, slots=True)
class RemoveMember:
    """Remove a faulty member or a spare, or any redundant member if no node runs the array."""

    array: ArrayId
    device: DeviceId


@dataclass(frozen=True, slots=True)
class AddMember:
    array: ArrayId
    member: NewMember


@dataclass(frozen=True, slots=True)
class ReAddMember:
    """Bring back a former member, copying only the chunks that changed since it failed."""

    array: ArrayId
    device: DeviceId
    path: str
    automatic: bool = added(False, since=4)  # an automatic re-add finds the disk by UUID, not path
    snapshot: ArrayId | None = added(None, since=4)  # the snapshot that --rejoin ends
    write_mostly: bool | None = added(None, since=5)  # None keeps the member's setting


@dataclass(frozen=True, slots=True)
class SplitMember:
    """Stop writing to a member and turn it into a snapshot (--split)."""

    SINCE: ClassVar[int] = 4
    array: ArrayId
    device: DeviceId
    snapshot: ArrayId
    name: str
    now_s: int


@dataclass(frozen=True, slots=True)
class SettleSplit:
    """Mark a snapshot as readable. The writer proposes this once no write to it is in flight."""

    SINCE: ClassVar[int] = 4
    array: ArrayId
    snapshot: ArrayId
    pause_ms: int = 0


@dataclass(frozen=True, slots=True)
class SetSnapshotReader:
    """Record that `node` is about to assemble the snapshot, or has stopped it."""

    SINCE: ClassVar[int] = 4
    array: ArrayId
    snapshot: ArrayId
    node: NodeId
    on: bool


@dataclass(frozen=True, slots=True)
class ForgetSnapshot:
    """End a snapshot and leave its member faulty (--forget)."""

    SINCE: ClassVar[int] = 4
    array: ArrayId
    snapshot: ArrayId


@dataclass(frozen=True, slots=True)
class ReplaceMember:
    """Replace an in-sync member with the spare `by`, or with any spare if `by` is None."""

    array: ArrayId
    device: DeviceId
    by: DeviceId | None = None


@dataclass(frozen=True, slots=True)
class JoinRunner:
    """Give a bitmap slot to an incarnation that has opened the members, and let it run."""

    array: ArrayId
    life: Life


@dataclass(frozen=True, slots=True)
class LeaveRunner:
    """Remove an incarnation that has stopped the array cleanly, leaving no dirty bits.

    `stay` names the join that ended, as the proposal may arrive after a rejoin. 0 matches any join.
    """

    array: ArrayId
    life: Life
    stay: int = 0


@dataclass(frozen=True, slots=True)
class EndLife:
    """Remove a fenced or ended incarnation from the array, and mark its bitmap slot as dirty."""

    array: ArrayId
    life: Life
    stay: int = 0  # the number of the join that ended; 0 matches any join
    lost_bits: bool = added(False, since=5)  # writes may have reached the disks before their bits
    unaware_of: tuple[DeviceId, ...] = added((), since=5)  # failures never sent to the incarnation


@dataclass(frozen=True, slots=True)
class DeferFence:
    """Fail these members now, and fence `life` from them later. The writer proposes this."""

    SINCE: ClassVar[int] = 5
    array: ArrayId
    life: Life
    devices: tuple[DeviceId, ...]


@dataclass(frozen=True, slots=True)
class SettleFence:
    """End a deferred fence, once no write of `life` can reach a failed member any more."""

    SINCE: ClassVar[int] = 5
    array: ArrayId
    life: Life


@dataclass(frozen=True, slots=True)
class CloseRanks:
    """Move a raid1's members into its lowest roles, so that a returning member follows them."""

    SINCE: ClassVar[int] = 5
    array: ArrayId


@dataclass(frozen=True, slots=True)
class SetSites:
    """Record the site of each member, as the writer's settings give it."""

    SINCE: ClassVar[int] = 5
    array: ArrayId
    sites: tuple[tuple[DeviceId, str], ...]


@dataclass(frozen=True, slots=True)
class BeginSync:
    array: ArrayId
    kind: SyncKind
    now_s: int = added(0)  # the requester's wall clock, for the record of a check or repair
    background: bool = added(False, since=5)  # an automatic repair, which the writer proposes
    ranged: bool = added(False, since=5)  # a background repair of only the first suspect range


@dataclass(frozen=True, slots=True)
class Checkpoint:
    array: ArrayId
    serial: int
    position_sectors: int
    mismatched_sectors: int = 0  # the differences that a check or repair has found so far


@dataclass(frozen=True, slots=True)
class EndSync:
    """End a complete and flushed sync. `slots` names dead incarnations whose slots were zeroed."""

    array: ArrayId
    serial: int
    slots: tuple[Life, ...] = ()
    mismatched_sectors: int = 0
    unreadable: Ranges = added((), since=5)  # sectors of a ranged repair that no member could read


@dataclass(frozen=True, slots=True)
class NoteBadSectors:
    """Record array sectors that need a repair or, with `unreadable`, that no member can supply."""

    SINCE: ClassVar[int] = 5
    array: ArrayId
    ranges: Ranges
    unreadable: bool = False


@dataclass(frozen=True, slots=True)
class StopLooking:
    """Cancel the running check or repair (--action=idle)."""

    array: ArrayId


@dataclass(frozen=True, slots=True)
class CancelRepair:
    """Cancel the repair after a crash. The writer proposes this if that repair is disabled."""

    SINCE: ClassVar[int] = 5
    array: ArrayId


@dataclass(frozen=True, slots=True)
class RaiseBlockSize:
    """Record the larger logical block size that md has given the array on some node."""

    SINCE: ClassVar[int] = 5
    array: ArrayId
    block_bytes: int


@dataclass(frozen=True, slots=True)
class MarkMembers:
    """Raise only the commit version, so that older copies of the members can be recognised."""

    array: ArrayId


@dataclass(frozen=True, slots=True)
class RestoreSuperblocks:
    """Rewrite the superblocks of members on which they were overwritten (--assemble --force)."""

    SINCE: ClassVar[int] = 5
    array: ArrayId
    members: tuple[NewMember, ...]


@dataclass(frozen=True, slots=True)
class SetRaidDisks:
    """Set the number of roles of a raid1 (--grow --raid-devices). Spares fill the new roles."""

    array: ArrayId
    raid_disks: int


@dataclass(frozen=True, slots=True)
class SetSize:
    """Begin to grow or shrink the size used on each member (--grow --size).

    Until `SettleSize`, applications see the smaller of the two sizes and md uses the larger.
    """

    array: ArrayId
    size_sectors: int
    data_sizes: tuple[tuple[DeviceId, int], ...] = added((), since=5)  # sectors of enlarged disks


@dataclass(frozen=True, slots=True)
class SettleSize:
    """Complete a resize, once every node that runs the array has applied `SetSize`."""

    array: ArrayId


@dataclass(frozen=True, slots=True)
class SetBitmap:
    """Add or remove the write-intent bitmaps (--grow --bitmap)."""

    SINCE: ClassVar[int] = 3
    array: ArrayId
    on: bool
    chunk_sectors: int = added(0, since=4)  # the new bitmaps' chunk size; 0 keeps the old size


@dataclass(frozen=True, slots=True)
class SettleBitmap:
    """Start to rely on newly added bitmaps. The writer proposes this once all nodes write them."""

    SINCE: ClassVar[int] = 3
    array: ArrayId


@dataclass(frozen=True, slots=True)
class BindVoter:
    """Bind a voter's name to a UUID, when the node is first seen or after it lost its state."""

    name: str
    node: NodeId
    replace: bool = False


@dataclass(frozen=True, slots=True)
class AddVoter:
    name: str
    priority: int


@dataclass(frozen=True, slots=True)
class RemoveVoter:
    name: str


@dataclass(frozen=True, slots=True)
class SetWitness:
    """Add or remove the witness, or change its votes by one. The writer proposes each step."""

    SINCE: ClassVar[int] = 3
    witness: Witness | None


@dataclass(frozen=True, slots=True)
class ForgetArray:
    """Drop an array from the cluster. The writer proposes this once a released array is plain md.

    It also drops an array that no node runs, if its last copy is to be erased or, with `lost`, if
    no node finds any member. `stamp` is then `ZERO`, and remaining members belong to no array.
    """

    array: ArrayId
    stamp: Stamp = ZERO
    serial: int = 0
    lost: bool = False


@dataclass(frozen=True, slots=True)
class SetRestart:
    """Announce a restart of the proposer's daemon. A window of 0 withdraws the announcement."""

    SINCE: ClassVar[int] = 6

    restart: Restart


@dataclass(frozen=True, slots=True)
class ForgetWriter:
    """Drop a former writer from the cluster entry, once none of its metadata writes can land."""

    SINCE: ClassVar[int] = 6

    life: Life


@dataclass(frozen=True, slots=True)
class EraseDevice:
    """Erase md's and mdcluster's metadata from a device that is in no array (--zero-superblock).

    The writer erases it, and the commit only records that. `array` and `device` are the UUIDs in
    the device's own superblock, and `path` is the path that the user gave.
    """

    array: ArrayId
    device: DeviceId
    path: str


@dataclass(frozen=True, slots=True)
class HandOver:
    """Transfer the writer role. This is never committed; it succeeds when `target` is writer."""

    target: NodeId


@dataclass(frozen=True, slots=True)
class Reconfigure:
    """Raise the feature level, or take one step in changing timings. The writer proposes this."""

    SINCE: ClassVar[int] = 3
    level: int
    timing: TimingValues
    next_timing: TimingValues = ()


ArrayChange = (
    CreateArray
    | AdoptArray
    | ReleaseArray
    | StartArray
    | StopArray
    | SetExclusive
    | SetReadonly
    | SetPaused
    | FailMember
    | RemoveMember
    | AddMember
    | ReAddMember
    | ReplaceMember
    | JoinRunner
    | LeaveRunner
    | EndLife
    | BeginSync
    | Checkpoint
    | EndSync
    | StopLooking
    | MarkMembers
    | SetRaidDisks
    | SetSize
    | SettleSize
    | SetBitmap
    | SettleBitmap
    | SplitMember
    | SettleSplit
    | SetSnapshotReader
    | ForgetSnapshot
    | CancelRepair
    | RaiseBlockSize
    | DeferFence
    | SettleFence
    | CloseRanks
    | SetSites
    | RestoreSuperblocks
    | NoteBadSectors
)
Reshape = SetRaidDisks | SetSize | SettleSize
VoterChange = BindVoter | AddVoter | RemoveVoter | SetWitness
ClusterChange = (
    VoterChange | ForgetArray | EraseDevice | HandOver | Reconfigure | ForgetWriter | SetRestart
)
Change = ArrayChange | ClusterChange


@dataclass(frozen=True, slots=True)
class Outlook:
    """The dry-run result of one change: the states before and after it, and the nodes involved.

    `need` is the `rounds.Kind` of the round before the commit, or '', and `asked` lists that
    round's participants. The incarnations in `must` have to apply the change or be fenced.
    """

    before: ArrayState | ClusterState | None
    after: ArrayState | ClusterState
    need: str
    asked: tuple[Life, ...]
    must: tuple[Life, ...]


@dataclass(frozen=True, slots=True)
class Plan:
    """The result of a dry run: each change in order, and the waits that would delay them."""

    outlooks: tuple[Outlook, ...]
    waits: tuple[Words, ...] = ()


@dataclass(frozen=True, slots=True)
class Claim:
    """A device that nodes must open, identified by the nonce that the writer wrote to it.

    An empty `nonce` means a known member, which nodes find by the UUID in its superblock.
    """

    device: DeviceId
    path: str
    nonce: bytes
