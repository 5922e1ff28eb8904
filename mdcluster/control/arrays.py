"""Reply data of the control verbs that concern arrays.

`docs/reference/CONTROL.md` lists the type that each verb returns. Sizes and positions are in
512-byte sectors. UUIDs have the canonical form (8-4-4-4-12).
"""

from collections.abc import Iterable
from enum import StrEnum

from mdcluster.control.failover import FailoverInfo
from mdcluster.control.named_tuples import NamedTuple
from mdcluster.core.model.cures import Cure


class WaitInfo(NamedTuple):
    """One reason why an array, a node or the cluster is stuck."""

    subject: str  # the name of the stuck array, node or cluster
    reason: str
    since_ms: int = 0  # how long the wait has lasted
    cause: str = ""  # a `WaitCause` value
    by: tuple[str, ...] = ()  # the node names and device UUIDs being waited for
    ends: str = ""  # text that completes "this wait ends when ..."
    cures: tuple[Cure, ...] = ()  # the commands that `ends` recommends

    @property
    def key(self) -> tuple[str, str, tuple[str, ...]]:
        """The identity of this wait, which stays the same when its wording changes."""
        return self.subject, self.cause, self.by


class Health(StrEnum):
    HEALTHY = "healthy"
    DEGRADED = "degraded"  # Redundancy is lost, or another node has a problem.
    BLOCKED = "blocked"  # I/O waits or fails on this node, or on all nodes.


class ArraySummary(NamedTuple):
    name: str
    uuid: str
    level: int
    raid_disks: int
    active: bool  # True if the array should be running
    running: int = 0  # the number of nodes that run the array
    degraded: int = 0
    set_name: str = ""  # the name in the superblocks, if not `name`
    stopped_here: bool = False  # True if the array is stopped on this node but may run on others
    exclusive: bool = False  # True if the array runs on one node at a time
    unowned: bool = False  # True if the array is exclusive and no node has activated it
    managed: bool = False  # True if only its failover may start and stop the array


class ArrayList(NamedTuple):
    arrays: tuple[ArraySummary, ...]
    default_scope: str = "cluster"  # where --assemble and --stop apply: "cluster" or "node"


class MemberStateName(StrEnum):
    IN_SYNC = "in_sync"
    RECOVERING = "recovering"
    SPARE = "spare"
    FAULTY = "faulty"


class MemberInfo(NamedTuple):
    """One member. `path`, `major` and `minor` are '' and 0 if this node cannot find the device."""

    number: int
    role: int
    state: MemberStateName
    uuid: str = ""
    path: str = ""
    major: int = 0
    minor: int = 0
    replacement: bool = False  # True while recovering to replace an active member
    former_path: str = ""  # the last known path of a device that has vanished
    write_cache: str = ""  # sysfs queue/write_cache, or '' if unknown; set only for --detail
    fua: bool = False
    ordering: str = ""  # how writes are ordered: flush+fua, flush, drain or fsync
    snapshot: str = ""  # the snapshot's name if this member was split off; it then shows as faulty
    thin: bool = False  # True if syncs allocate no space for zeroes; set only for --detail


class SyncKindName(StrEnum):
    RESYNC = "resync"
    RECOVER = "recover"
    BITMAP = "bitmap"
    CHECK = "check"
    REPAIR = "repair"


class SyncState(StrEnum):
    RUNNING = "running"
    PENDING = "pending"  # The sync has begun, but is not copying at the moment.


class SyncInfo(NamedTuple):
    kind: SyncKindName
    state: SyncState
    position_sectors: int
    end_sectors: int
    speed_kib: int = 0
    eta_s: int | None = None  # None while there is no estimate
    delayed: bool = False  # True if the sync is pending because other syncs go first


class UnfinishedState(StrEnum):
    INTERRUPTED = "interrupted"  # It continues as soon as it can.
    POSTPONED = "postponed"  # The next scheduled check continues it.
    ABANDONED = "abandoned"


class UnfinishedInfo(NamedTuple):
    """A check or repair by command that is neither running, complete nor cancelled."""

    kind: SyncKindName
    state: UnfinishedState
    position_sectors: int
    end_sectors: int
    reason: str

    @property
    def text(self) -> str:
        percent = self.position_sectors * 100 // max(self.end_sectors, 1)
        return f"{self.kind} is {self.state} at {percent}%: {self.reason}"


class BitmapInfo(NamedTuple):
    chunk_sectors: int
    chunks: int  # the number of bits in each bitmap slot
    slots: int = 0
    slots_dirty: int = 0  # the slots of ended incarnations that still need a resync


class ArrayStateName(StrEnum):
    CLEAN = "clean"
    ACTIVE = "active"
    INACTIVE = "inactive"


class CheckInfo(NamedTuple):
    """The result of a completed check or repair. `started_s` is in seconds since the epoch."""

    kind: SyncKindName
    started_s: int
    mismatched_sectors: int


class SnapshotInfo(NamedTuple):
    """A member that was split off its array as a snapshot."""

    name: str
    uuid: str
    array: str
    member: str
    created_s: int
    ready: bool  # True once every node has confirmed the split
    pause_ms: int  # the longest that any node suspended writes for the split
    by_bitmap: bool  # True if rejoining the array would copy only changed chunks
    readers: tuple[str, ...]


class SiteInfo(NamedTuple):
    name: str
    members: tuple[str, ...]  # the UUIDs of the site's members
    complete: bool  # True if the site holds a full in-sync copy of the array


class SectorRange(NamedTuple):
    """A range of sectors, relative to the array rather than to a member."""

    start_sectors: int
    length_sectors: int


class MismatchInfo(NamedTuple):
    """Array sectors whose copies differed at the last check. Each group has the numbers of members
    that agree, largest first. A range without groups covers what did not fit into the list."""

    start_sectors: int
    length_sectors: int
    groups: tuple[tuple[int, ...], ...]


class FailureInfo(NamedTuple):
    """The failures of one member, as far as this node has recorded them."""

    number: int
    cause: str  # of the last failure, for people
    last_s: int  # seconds since the epoch, or 0 if unknown
    recent: int  # the number of failures in the last 30 days


class ArrayDetail(NamedTuple):
    """The data that `mdcadm --detail` prints. Times are in seconds since the epoch."""

    name: str
    uuid: str
    level: int
    layout: int
    chunk_sectors: int
    raid_disks: int
    size_sectors: int  # the space used on each member
    array_sectors: int  # the array's capacity
    state: ArrayStateName
    members: tuple[MemberInfo, ...]
    events: int
    created_s: int
    updated_s: int
    cluster: str = ""
    set_name: str = ""  # the name in the superblocks (HOST:NAME), if not `name`
    sync: SyncInfo | None = None
    bitmap: BitmapInfo | None = None
    running: tuple[str, ...] = ()  # the nodes that may write to the array
    waiting: tuple[WaitInfo, ...] = ()
    mismatched_sectors: int = 0  # md's mismatch_cnt for the latest check or repair
    readonly: bool = False
    paused_s: int = 0  # when sync operations were paused, or 0 if they are not
    nbd_uri: str = ""  # set only for an embedded array that runs on this node
    stopped_here: bool = False  # True if the array is stopped on this node but may run on others
    last_check: CheckInfo | None = None
    exclusive: bool = False  # True if the array runs only on the node that activated it
    snapshot: SnapshotInfo | None = None  # set if this array has a snapshot, or is a snapshot
    forked: tuple[str, ...] = ()  # paths of disks with a diverged (split-brain) copy of the array
    crash_repair: SyncInfo | None = None  # background repair after a host crash; --wait ignores it
    block_bytes: int = 512
    sites: tuple[SiteInfo, ...] = ()
    write_mostly: tuple[str, ...] = ()  # UUIDs of the write-mostly members
    health: Health | None = None  # None until the array has been rated
    problems: tuple[WaitInfo, ...] = ()  # the reasons why the array is unhealthy, worst first
    serving: tuple[str, ...] = ()  # the nodes that run the array and are responding
    unreadable: tuple[SectorRange, ...] = ()  # ranges that no member can read
    mismatches: tuple[MismatchInfo, ...] = ()  # found by the last check, and not yet repaired
    failures: tuple[FailureInfo, ...] = ()  # of the members that are faulty or have failed lately
    failover: FailoverInfo | None = None
    unfinished: UnfinishedInfo | None = None
    protected_cache: tuple[str, ...] = ()  # UUIDs of the members whose cache is declared protected


class MdstatArray(NamedTuple):
    """One array in `--mdstat`. `device` is its name in /proc/mdstat (`md_NAME` or `mdN`)."""

    device: str
    state: ArrayStateName
    level: int
    layout: int
    chunk_sectors: int
    raid_disks: int
    array_sectors: int
    members: tuple[MemberInfo, ...]
    sync: SyncInfo | None = None
    bitmap: BitmapInfo | None = None
    readonly: bool = False
    name: str = ""
    uuid: str = ""
    mismatched_sectors: int = 0
    health: Health = Health.HEALTHY
    causes: tuple[str, ...] = ()  # the `WaitCause` code of each health problem
    serving: int | None = None  # the number of responding nodes that run the array; None if unknown


class MdstatData(NamedTuple):
    arrays: tuple[MdstatArray, ...]
    syncs_eta_s: int | None = None  # the time left for all syncs; None while there is no estimate


class WaitResult(NamedTuple):
    waited: bool  # False if `mdcadm --wait` had nothing to wait for
    unfinished: str | None = None  # why the work has stopped before it was complete
    was_requested: bool = False  # The awaited work included a check or repair.


class StartResult(NamedTuple):
    """The reply to `create` and `assemble`."""

    name: str
    running: tuple[str, ...] = ()  # the nodes that run the array
    active_disks: int = 0
    raid_disks: int = 0
    spare_disks: int = 0
    rebuilding_disks: int = 0
    nbd_uri: str = ""  # set only for an embedded array that runs on this node
    pending: tuple[str, ...] = ()  # nodes that should run the array but have not started it yet


def eta_of_all_syncs_s(arrays: Iterable[MdstatArray]) -> int | None:
    """Estimate the time left for all running and delayed syncs, at their present speed."""
    every = (array.sync for array in arrays if array.sync)
    syncs = [sync for sync in every if sync.delayed or sync.state is SyncState.RUNNING]
    if not (speed_kib := sum(sync.speed_kib for sync in syncs)):
        return None
    left_kib = sum(sync.end_sectors - sync.position_sectors for sync in syncs) // 2
    return max(left_kib // speed_kib, *(sync.eta_s or 0 for sync in syncs))


def count_in_sync(array: MdstatArray) -> int:
    return len({m.role for m in array.members if m.state is MemberStateName.IN_SYNC})
