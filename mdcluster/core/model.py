"""The nouns of the cluster: identities, stamps, arrays, members, the cluster entry.

Everything here is an immutable value. The same values travel in messages, stand in the
state directory and in the rings on the members, so their field order is part of the
protocol (see docs/internals/PROTOCOL.md). All positions and sizes are in sectors of 512 bytes.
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
"""What half of md's event count takes: a term, or a number within one."""
Words = Annotated[str, "cut"]
"""For people: what is too long for a message, its end, is cut off on its way."""
TimingValues = tuple[tuple[str, int], ...]
"""Timings by name, so that a later release can add one."""

CLUSTER_KEY = "cluster"
"""Key of the one entry that is not an array: the voters and who is bound to which line."""

NODES_MAX = 32
ARRAYS_MAX = 512
SMALL_ARRAYS_MAX = 64
"""The entries of so many arrays always fit in one message, and on a witness."""
MEMBERS_MAX = 32
GONE_MAX = 128
"""How many released arrays the cluster entry remembers (docs/adr/0007)."""

RECENT_MAX = 64
"""How many finished proposals an entry remembers, to answer retries exactly once."""


@dataclass(frozen=True, slots=True, order=True)
class Stamp:
    """Place of a commit in the history of its entry; ordered by term, then seq."""

    term: U32
    seq: U32

    @property
    def events(self) -> int:
        """The md event count that stands for this stamp: term << 32 | seq."""
        return self.term << 32 | self.seq

    @classmethod
    def of_events(cls, events: int) -> "Stamp":
        return cls(events >> 32, events & 0xFFFFFFFF)

    def next(self, term: int) -> "Stamp":
        """The stamp that follows in `term`: seq in steps of 2 (mdadm treats one apart as equal)."""
        return Stamp(term, self.seq + 2 if term == self.term else 2)


ZERO = Stamp(0, 0)


@dataclass(frozen=True, slots=True, order=True)
class Life:
    """One node in one boot. What was promised to a life ends with it."""

    node: NodeId
    boot_id: str


# --- arrays -----------------------------------------------------------------------------


class MemberState(StrEnum):
    IN_SYNC = "in_sync"
    RECOVERING = "recovering"  # written everywhere, read nowhere, until it is in_sync
    SPARE = "spare"
    FAULTY = "faulty"

    @property
    def words(self) -> str:
        """For people."""
        return self.value.replace("_", " ")


@dataclass(frozen=True, slots=True)
class Member:
    """One device of an array, named by its device UUID."""

    device: DeviceId
    number: int  # dev_number of the superblock, unique in the array, never used twice
    role: int  # slot 0..raid_disks-1; -1 for a spare or a faulty member
    state: MemberState
    data_offset_sectors: int
    data_size_sectors: int
    recovery_sectors: int = 0  # RECOVERING only: valid below this
    by_bitmap: bool = False  # RECOVERING: a re-add, only the dirty chunks are copied; FAULTY:
    # the bitmaps still tell all that it has missed, so it may be re-added
    replacement: bool = False  # RECOVERING: another one is in sync in its role until it is, too
    left_at: Stamp = ZERO  # when it failed last it showed a commit at least this new
    io_error: bool = added(False, since=4)  # FAULTY by an error, not by a command
    full_recovery: bool = added(False, since=5)  # by_bitmap, but bits may be lost: all is copied
    resume_sectors: int = added(0, since=5)  # full_recovery: below this, the bitmaps suffice
    unverified: bool = added(False, since=5)  # by_bitmap, but it may differ in unfinished writes
    last_role: int = added(-1, since=5)  # FAULTY and by_bitmap, in a raid10: the role that it had
    site_loss: bool = added(False, since=5)  # it failed together with a node, or a site link
    site: str = added("", since=5)
    write_mostly: bool = added(False, since=5)
    returned_after: Stamp = added(ZERO, since=5)  # re-added: what the other members showed then
    bad_sectors: Ranges = added((), since=5)  # md failed it for reads in these sectors of the array


class SyncKind(StrEnum):
    RESYNC = "resync"  # all of [position, end): make the members equal
    RECOVER = "recover"  # rebuild the RECOVERING members
    BITMAP = "bitmap"  # what the bitmaps of dead lives say is dirty
    CHECK = "check"  # compare the members, copy nothing
    REPAIR = "repair"  # compare them, and make equal what differs


LOOKING = frozenset({SyncKind.CHECK, SyncKind.REPAIR})
"""Passes that somebody asked for; no state needs them, and they give way to all that one does."""


@dataclass(frozen=True, slots=True)
class SyncPass:
    """A resync that was begun by a commit and has not been ended by one."""

    serial: int  # grows with every pass of this array
    kind: SyncKind
    position_sectors: int  # checkpoint: complete and flushed below this. raid1: array sectors;
    # raid10: sectors of each device (md counts a raid10 resync in array sectors, so what is
    # written to superblocks is converted)
    started_s: int = added(0)  # of a check or repair, in seconds since the epoch; 0: unknown
    background: bool = added(False, since=5)  # a repair after a crash, or of `span`
    span: Ranges = added((), since=5)  # one range of the array that has bad sectors; (): all


@dataclass(frozen=True, slots=True)
class CheckResult:
    """A check or repair that ran to its end."""

    kind: SyncKind
    started_s: int
    mismatched_sectors: int


@dataclass(frozen=True, slots=True)
class SyncLimits:
    """Bounds of a window, in sectors, and of the speed, in KiB/s (0: as fast as it goes)."""

    window_min_sectors: int = 2 * 2048
    window_max_sectors: int = 32 * 2048
    window_start_sectors: int = 8 * 2048
    speed_max_kib: int = 0
    repair_after_crash: bool = True
    cpu_is_scarce: bool = False  # other programs are waiting for this host's CPUs


@dataclass(frozen=True, slots=True)
class Slot:
    """Which life owns a bitmap slot; dirty once that life has ended and its bits remain.

    stay: a life may leave an array and run it again; the number of this time, from 1.
    """

    index: int
    life: Life
    dirty: bool = False
    stay: int = 0


class BitmapMode(StrEnum):
    INTERNAL = "internal"
    NONE = "none"  # a crash costs a full resync, a failed member a full recovery
    PENDING = "pending"  # being added: written, but not trusted yet


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A raid1 member that was split off. It is listed as FAULTY, and its role stays reserved."""

    uuid: ArrayId
    name: str
    device: DeviceId
    role: int
    created_s: int
    ready: bool = False  # no node writes to it any more
    pause_ms: int = 0  # the longest that any node suspended writes for it
    readers: tuple[NodeId, ...] = ()  # the nodes that may have it assembled


@dataclass(frozen=True, slots=True)
class ArrayState:
    """The whole committed state of one array."""

    uuid: ArrayId
    name: str
    level: int  # 1 or 10
    layout: int  # raid10: 0x102 is near 2, 0x103 near 3; raid1: 0
    chunk_sectors: int  # raid10 only, else 0
    raid_disks: int
    size_sectors: int  # used per member (component size)
    bitmap_chunk_sectors: int
    members: tuple[Member, ...]
    resync_sectors: int | None  # equal below this, None: everywhere (resync_offset)
    sync: SyncPass | None
    last_serial: int
    slots: tuple[Slot, ...]
    running: tuple[Life, ...]  # the lives that may write to it
    active: bool  # meant to run (False after --stop)
    created_s: int  # seconds since the epoch, for the superblock
    updated_s: int
    next_number: int
    paused_s: int = 0  # no pass begins or goes on, no spare takes over, since then; 0: not so
    released: bool = False  # given back to plain md: its superblocks are, or are about to be, plain
    released_at: Stamp = ZERO  # by that commit; in all its plain superblocks, whoever writes them
    slot_count: int = 64  # bitmap slots of its cluster area, which tells the area's shape
    slot_pages: int = 1  # of 4 KiB, for the bits of each slot: as they were laid out at first
    mismatched_sectors: int = 0  # what the latest check or repair found different, as far as it
    # came (md's mismatch_cnt)
    former_sectors: int | None = None  # the component size of before, as long as not every node
    # has the new one: see `used_sectors` and `shown_sectors`
    stays: int = 0  # how often some life began to run it
    readonly: bool = False  # no application writes to it, on any node
    removed: tuple[Member, ...] = ()  # faulty when they were taken out; the bitmaps still tell all
    # that they miss, so they may be re-added
    set_name: str = ""  # in its superblocks, if not `name`: HOST:NAME, or what --name said
    kept_slots: tuple[int, ...] = ()  # where members that are away may have bits that no other one
    # has; no life gets them before those have recovered by the bitmap, or cannot any more
    started_on: tuple[NodeId, ...] = added(())  # if not empty, only these nodes may run it
    stopped_on: tuple[NodeId, ...] = added(())  # otherwise all nodes but these
    bitmap: BitmapMode = added(BitmapMode.INTERNAL)
    last_check: CheckResult | None = added(None)
    snapshot: Snapshot | None = added(None, since=4)
    exclusive: bool = added(False, since=4)  # runs only where it was activated
    repair_sectors: int | None = added(None, since=5)  # a crash has made a repair due from here on
    block_bytes: int = added(512, since=5)  # logical block size, whichever members are left
    forced_at: Stamp = added(ZERO, since=5)  # a forced start that some member may not show yet
    old_copies: tuple[tuple[DeviceId, Stamp], ...] = added((), since=5)  # which it has accepted
    unfenced: tuple[tuple[Life, DeviceId], ...] = added((), since=5)  # see rules/site_loss.py
    suspect: Ranges = added((), since=5)  # these two in sectors of the array: rules/bad_sectors.py
    unreadable: Ranges = added((), since=5)
    sync_only: bool = added(
        False, since=5
    )  # exclusive, and runs without an owner: rules/unowned.py
    kept_stopped: bool = added(False, since=5)  # exclusive, and not even that, after --stop

    def is_split(self, device: DeviceId) -> bool:
        return self.snapshot is not None and self.snapshot.device == device

    @property
    def is_splitting(self) -> bool:
        return self.snapshot is not None and not self.snapshot.ready

    def is_started_on(self, node: NodeId) -> bool:
        """Whether the node is meant to run it; `running` says whether it does."""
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
        """The same, but for what this member has become."""
        members = tuple(member if m.device == member.device else m for m in self.members)
        return replace(self, members=members)

    def former(self, device: DeviceId) -> Member | None:
        """One that was removed, and may be re-added."""
        return next((m for m in self.removed if m.device == device), None)

    @property
    def in_sync(self) -> tuple[Member, ...]:
        return tuple(m for m in self.members if m.state is MemberState.IN_SYNC)

    @property
    def writable(self) -> tuple[Member, ...]:
        """Members whose superblocks follow the commits: all but the faulty."""
        return tuple(m for m in self.members if m.state is not MemberState.FAULTY)

    @property
    def used_sectors(self) -> int:
        """What md uses of each member: while the size changes, the larger one."""
        return max(self.size_sectors, self.former_sectors or 0)

    @property
    def shown_sectors(self) -> int:
        """What applications see of that: while the size changes, the smaller one."""
        return min(self.size_sectors, self.former_sectors or self.size_sectors)

    @property
    def exposed_sectors(self) -> int:
        """What the device offers of each member: nothing, if it only runs for a sync."""
        return 0 if self.sync_only else self.shown_sectors

    @property
    def degraded(self) -> int:
        """How many roles have no member in sync."""
        return self.raid_disks - len(self.in_sync)

    @property
    def still(self) -> bool:
        """Whether nothing may be copied in it: for maintenance, or as nothing is written."""
        return self.readonly or self.paused_s > 0

    def slot_of(self, life: Life) -> Slot | None:
        return next((s for s in self.slots if s.life == life), None)


@dataclass(frozen=True, slots=True)
class LeaveRecord:
    """A daemon has stopped the array and exited before that was committed. clean: no bits left."""

    SINCE: ClassVar[int] = 5
    array: ArrayId
    life: Life
    stay: int
    clean: bool

    def is_about(self, state: ArrayState) -> bool:
        """Whether the state still lists the stay that has ended."""
        slot = state.slot_of(self.life)
        listed = state.uuid == self.array and self.life in state.running
        return listed and slot is not None and slot.stay == self.stay


# --- the cluster entry -------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Voter:
    """A line of clusterips that votes, and the UUID bound to it ('' until first seen)."""

    name: str
    node: NodeId | None
    priority: int = 100


@dataclass(frozen=True, slots=True)
class Witness:
    """Passive storage that votes. id: read from the storage itself. kind: 'disk' or 'etcd'."""

    id: NodeId
    kind: str
    votes: int
    last_man_standing: bool


@dataclass(frozen=True, slots=True)
class Gone:
    """An array that was released: its entries up to this stamp are void, wherever they turn up.

    serial: of its last pass; should it be adopted again, nothing late is taken for a new pass.
    """

    array: ArrayId
    stamp: Stamp
    serial: int


@dataclass(frozen=True, slots=True)
class Restart:
    """The daemon with this start number has announced that its successor may take `window_ms`."""

    SINCE: ClassVar[int] = 6

    life: Life
    start: int
    window_ms: int


@dataclass(frozen=True, slots=True)
class ClusterState:
    """The committed voter set. Spectators are not listed: nothing ever waits for them."""

    uuid: str
    name: str
    voters: tuple[Voter, ...]
    gone: tuple["Gone", ...] = ()  # arrays that were released, the latest last
    level: int = added(FIRST_LEVEL)  # the feature level; it never goes down
    timing: TimingValues = added(())  # in force on every node, from level 3 on
    next_timing: TimingValues = added(())  # during a change of timings: the target
    witness: Witness | None = added(None)
    writers: tuple[Life, ...] = added((), since=6)  # whose metadata writes may still land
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
    """One ordered change carrying the whole new state of an array or of the cluster.

    recent: the last proposals that were committed, by which a retry is known; the newest last.
    """

    key: str  # CLUSTER_KEY or an ArrayId
    stamp: Stamp
    state: ArrayState | ClusterState
    recent: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Promise:
    """A voter's durable promise: refuses terms below, voted for at most one in this one."""

    term: int
    voted_for: NodeId | None


# --- changes: what may be proposed --------------------------------------------------------


@dataclass(frozen=True, slots=True)
class NewMember:
    """A device a user named: its fresh UUID, where the user saw it, what fits on it."""

    device: DeviceId
    path: str
    data_offset_sectors: int
    data_size_sectors: int
    role: int = -1  # -1: a spare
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
    owner: NodeId | None = added(None, since=4)  # exclusive, and active on this node
    slot_count: int = added(64, since=5)  # fewer if the data offset leaves no room for all
    unreadable: Ranges = added((), since=6)  # the members hold filler there, from an earlier array


@dataclass(frozen=True, slots=True)
class AdoptArray:
    """--adopt: a plain md array as its superblocks describe it; nobody runs it yet.

    paths: where the user saw each of `state.members`, in their order. events: the highest event
    count on them; the stamps of the array's commits are above it.

    A stopped `state` is the other half of a forked array, and replaces it (rules/forks.py).
    """

    array: ArrayId
    state: ArrayState
    paths: tuple[str, ...]
    events: int
    clustered: bool = added(False)  # from md-cluster: an older writer would drop its bitmaps

    @property
    def members(self) -> tuple[NewMember, ...]:
        pairs = zip(self.state.members, self.paths, strict=True)
        return tuple(
            NewMember(m.device, path, m.data_offset_sectors, m.data_size_sectors, m.role)
            for m, path in pairs
        )


@dataclass(frozen=True, slots=True)
class ReleaseArray:
    """--release: stopped everywhere, its superblocks made plain, and then forgotten."""

    array: ArrayId


@dataclass(frozen=True, slots=True)
class StartArray:
    """--assemble: meant to run from now on; each live node joins as it is able to."""

    array: ArrayId
    force: bool = False
    run: bool = False  # start even if degraded now
    readonly: bool = False
    omit: tuple[DeviceId, ...] = added(())  # not listed by the user: treated as missing
    node: NodeId | None = added(None)  # on this node only
    exclusive: bool = added(False, since=4)  # refused unless the array is exclusive
    migrate: bool = added(False, since=4)  # an exclusive array may be active on one other node
    run_after_wait: bool = added(False, since=5, optional=True)  # `run`, after degraded_wait_ms
    sync_only: bool = added(False, since=5)  # as in ArrayState; the writer's own


@dataclass(frozen=True, slots=True)
class StopArray:
    array: ArrayId
    node: NodeId | None = added(None)  # on this node only


@dataclass(frozen=True, slots=True)
class SetExclusive:
    """--exclusive, which stops a shared array on all nodes but `node`, and --shared."""

    SINCE: ClassVar[int] = 4
    array: ArrayId
    on: bool
    node: NodeId


class Doubt(StrEnum):
    """Why a member that fails on one node goes, whatever the other nodes can do with it."""

    NONE = ""
    MISSED = "missed"
    """md set it faulty by itself, and may have acknowledged writes that it lacks."""
    REWRITTEN = "rewritten"
    """md wrote to it what another one had, past the gate: it comes back by a full recovery only."""
    UNREACHABLE = "unreachable"
    """No doubt, since an error gate holds its I/O. The node waits for a last copy."""
    REFUSED = "refused"
    """No doubt: it answers, but refused a request. On a last copy only that request fails."""


@dataclass(frozen=True, slots=True)
class SetReadonly:
    """--readonly, --readwrite: whether applications may write to it, on every node."""

    array: ArrayId
    on: bool


@dataclass(frozen=True, slots=True)
class SetPaused:
    """--pause, --resume: whether anything is copied in it, and spares take over by themselves."""

    array: ArrayId
    on: bool
    now_s: int = 0


@dataclass(frozen=True, slots=True)
class FailMember:
    array: ArrayId
    device: DeviceId
    why: Words
    seen_by: NodeId | None = None  # None: an administrator's command, or what it holds is in doubt
    rewritten: bool = False  # Doubt.REWRITTEN: no bitmap tells what it holds
    io_error: bool = added(False, since=4, optional=True)  # allows an automatic re-add
    unreachable: bool = added(False, since=5, optional=True)  # an error gate holds its I/O
    site_loss: bool = added(False, since=5)  # as in Member; the writer says
    bad_sectors: Ranges = added((), since=5, optional=True)  # as in Member


@dataclass(frozen=True, slots=True)
class RemoveMember:
    """A faulty member or a spare; of an array that nobody runs, any that has no last copy."""

    array: ArrayId
    device: DeviceId


@dataclass(frozen=True, slots=True)
class AddMember:
    array: ArrayId
    member: NewMember


@dataclass(frozen=True, slots=True)
class ReAddMember:
    """A member that was in the array before: only what changed since is copied."""

    array: ArrayId
    device: DeviceId
    path: str
    automatic: bool = added(False, since=4)  # by policy; found by its UUID, so path is empty
    snapshot: ArrayId | None = added(None, since=4)  # --rejoin: ends this snapshot
    write_mostly: bool | None = added(None, since=5)  # None: as before


@dataclass(frozen=True, slots=True)
class SplitMember:
    """--split: the member stops receiving writes and becomes a snapshot."""

    SINCE: ClassVar[int] = 4
    array: ArrayId
    device: DeviceId
    snapshot: ArrayId
    name: str
    now_s: int


@dataclass(frozen=True, slots=True)
class SettleSplit:
    """No write to the snapshot is in flight on any node: it may be read. The writer's own."""

    SINCE: ClassVar[int] = 4
    array: ArrayId
    snapshot: ArrayId
    pause_ms: int = 0


@dataclass(frozen=True, slots=True)
class SetSnapshotReader:
    """The node is about to assemble the snapshot, or has stopped it."""

    SINCE: ClassVar[int] = 4
    array: ArrayId
    snapshot: ArrayId
    node: NodeId
    on: bool


@dataclass(frozen=True, slots=True)
class ForgetSnapshot:
    """--forget: the snapshot ends, and its member stays faulty."""

    SINCE: ClassVar[int] = 4
    array: ArrayId
    snapshot: ArrayId


@dataclass(frozen=True, slots=True)
class ReplaceMember:
    """A spare (this one, or any) is to take the role of a member in sync, which then goes."""

    array: ArrayId
    device: DeviceId
    by: DeviceId | None = None


@dataclass(frozen=True, slots=True)
class JoinRunner:
    """The life has the array's members open and may run it; it gets a bitmap slot."""

    array: ArrayId
    life: Life


@dataclass(frozen=True, slots=True)
class LeaveRunner:
    """The life, alive, has stopped the array in order (no bits left behind).

    stay: as its slot has it; the word of it may come when the life runs it again. 0: any.
    """

    array: ArrayId
    life: Life
    stay: int = 0


@dataclass(frozen=True, slots=True)
class EndLife:
    """The life was fenced or is over: its slot becomes dirty. stay: as of LeaveRunner."""

    array: ArrayId
    life: Life
    stay: int = 0
    lost_bits: bool = added(False, since=5)  # writes may have overtaken their bits; the writer says
    unaware_of: tuple[DeviceId, ...] = added((), since=5)  # failures that it was never sent


@dataclass(frozen=True, slots=True)
class DeferFence:
    """Fail these members, and fence the life from them later. The writer's own."""

    SINCE: ClassVar[int] = 5
    array: ArrayId
    life: Life
    devices: tuple[DeviceId, ...]


@dataclass(frozen=True, slots=True)
class SettleFence:
    """No write of the life can reach a failed member any more. The writer's own."""

    SINCE: ClassVar[int] = 5
    array: ArrayId
    life: Life


@dataclass(frozen=True, slots=True)
class CloseRanks:
    """The members of a raid1 move up into the vacant roles. The writer's own."""

    SINCE: ClassVar[int] = 5
    array: ArrayId


@dataclass(frozen=True, slots=True)
class SetSites:
    """The sites of members, as the writer's settings have them. The writer's own."""

    SINCE: ClassVar[int] = 5
    array: ArrayId
    sites: tuple[tuple[DeviceId, str], ...]


@dataclass(frozen=True, slots=True)
class BeginSync:
    array: ArrayId
    kind: SyncKind
    now_s: int = added(0)  # the requester's wall clock, for the record of a check or repair
    background: bool = added(False, since=5)  # the repair after a crash; the writer's own
    ranged: bool = added(False, since=5)  # with `background`: of the first suspect range instead


@dataclass(frozen=True, slots=True)
class Checkpoint:
    array: ArrayId
    serial: int
    position_sectors: int
    mismatched_sectors: int = 0  # found different so far by a check or a repair


@dataclass(frozen=True, slots=True)
class EndSync:
    """The pass is complete and flushed; slots: the dead lives whose slots were zeroed."""

    array: ArrayId
    serial: int
    slots: tuple[Life, ...] = ()
    mismatched_sectors: int = 0
    unreadable: Ranges = added((), since=5)  # of a pass with a span: what no member could supply


@dataclass(frozen=True, slots=True)
class NoteBadSectors:
    """These ranges of the array need a repair, or (the writer's own) no member can supply them."""

    SINCE: ClassVar[int] = 5
    array: ArrayId
    ranges: Ranges
    unreadable: bool = False


@dataclass(frozen=True, slots=True)
class StopLooking:
    """--action=idle: a check or a repair that is under way ends where it is."""

    array: ArrayId


@dataclass(frozen=True, slots=True)
class CancelRepair:
    """The repair after a crash is switched off. The writer's own."""

    SINCE: ClassVar[int] = 5
    array: ArrayId


@dataclass(frozen=True, slots=True)
class RaiseBlockSize:
    """md has given the array this logical block size on some node."""

    SINCE: ClassVar[int] = 5
    array: ArrayId
    block_bytes: int


@dataclass(frozen=True, slots=True)
class MarkMembers:
    """Nothing but a new stamp: older copies of members are known by it. The writer's own."""

    array: ArrayId


@dataclass(frozen=True, slots=True)
class RestoreSuperblocks:
    """--assemble --force: claim members whose superblocks were overwritten, and write them anew."""

    SINCE: ClassVar[int] = 5
    array: ArrayId
    members: tuple[NewMember, ...]


@dataclass(frozen=True, slots=True)
class SetRaidDisks:
    """--grow --raid-devices: so many roles from now on (raid1); spares take the new ones."""

    array: ArrayId
    raid_disks: int


@dataclass(frozen=True, slots=True)
class SetSize:
    """--grow --size: so much of each member, more or less than before. Of both sizes applications
    see the smaller one, and md uses the larger one, until every node knows of it."""

    array: ArrayId
    size_sectors: int
    data_sizes: tuple[tuple[DeviceId, int], ...] = added((), since=5)  # of enlarged disks


@dataclass(frozen=True, slots=True)
class SettleSize:
    """Every node that runs the array knows its new size: that is what md uses, and what
    applications see, from now on."""

    array: ArrayId


@dataclass(frozen=True, slots=True)
class SetBitmap:
    """--grow --bitmap: add or remove the write-intent bitmaps."""

    SINCE: ClassVar[int] = 3
    array: ArrayId
    on: bool
    chunk_sectors: int = added(0, since=4)  # of the bitmaps that are added; 0: as before


@dataclass(frozen=True, slots=True)
class SettleBitmap:
    """Every node writes the bitmaps that were added: they are trusted. The writer's own."""

    SINCE: ClassVar[int] = 3
    array: ArrayId


@dataclass(frozen=True, slots=True)
class BindVoter:
    """The first sight of a line's node, or the re-admission of one that lost its state."""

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
    """One step in adding, weighting or removing the witness. The writer's own."""

    SINCE: ClassVar[int] = 3
    witness: Witness | None


@dataclass(frozen=True, slots=True)
class ForgetArray:
    """Every member of the released array is plain: the cluster forgets it. The writer's own.

    Or nobody runs it, and the last copy of its data is to be erased: then it is forgotten as it
    stands (stamp: ZERO), and what is left on its other members belongs to no array. lost: or since
    no node finds any of its members.
    """

    array: ArrayId
    stamp: Stamp = ZERO
    serial: int = 0
    lost: bool = False


@dataclass(frozen=True, slots=True)
class SetRestart:
    """A node's own. A window of 0 withdraws what its earlier daemons have announced."""

    SINCE: ClassVar[int] = 6

    restart: Restart


@dataclass(frozen=True, slots=True)
class ForgetWriter:
    """No metadata write of this former writer can land any more. The writer's own."""

    SINCE: ClassVar[int] = 6

    life: Life


@dataclass(frozen=True, slots=True)
class EraseDevice:
    """--zero-superblock: what md and a cluster left on a device that no array has. Done by the
    writer; the commit only says so.

    array, device: the member that it was, as it says itself. path: where the user saw it.
    """

    array: ArrayId
    device: DeviceId
    path: str


@dataclass(frozen=True, slots=True)
class HandOver:
    """Planned transfer of the writer role; done once the target is writer. Never committed."""

    target: NodeId


@dataclass(frozen=True, slots=True)
class Reconfigure:
    """Raise the feature level, or take one step of a change of timings. The writer's own."""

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
    """What one change would do: the state it is made of, and who takes part.

    need: what has to be done first (`mdcluster.core.rounds.Kind`, '' for nothing), and by whom.
    must: the lives that have to apply it, or be fenced, before it is done.
    """

    before: ArrayState | ClusterState | None
    after: ArrayState | ClusterState
    need: str
    asked: tuple[Life, ...]
    must: tuple[Life, ...]


@dataclass(frozen=True, slots=True)
class Plan:
    """Changes as the writer would make them now, one after the other, and what they wait for."""

    outlooks: tuple[Outlook, ...]
    waits: tuple[Words, ...] = ()


@dataclass(frozen=True, slots=True)
class Claim:
    """How every node finds and proves a device: the nonce that the writer wrote to it.

    An empty nonce: the device is known, found by the UUID in its superblock.
    """

    device: DeviceId
    path: str
    nonce: bytes
