"""Reply data of the control verbs that concern arrays.

`docs/reference/CONTROL.md` lists the type that each verb returns. Sizes and positions are in
512-byte sectors. UUIDs have the canonical form (8-4-4-4-12).
"""

from enum import StrEnum
from typing import NamedTuple

from mdcluster.core.model.cures import Cure


class WaitInfo(NamedTuple):
    """One reason why something is stuck. Its `subject` is an array, a node or the cluster.

    `cause` is a `WaitCause` value. `by` lists the node names and device UUIDs being waited for.
    `ends` completes the sentence "this ends when ...", and `cures` lists the commands in `ends`.
    """

    subject: str
    reason: str
    since_ms: int = 0
    cause: str = ""
    by: tuple[str, ...] = ()
    ends: str = ""
    cures: tuple[Cure, ...] = ()

    @property
    def key(self) -> tuple[str, str, tuple[str, ...]]:
        """The identity of this wait, which stays the same when its wording changes."""
        return self.subject, self.cause, self.by


class Health(StrEnum):
    HEALTHY = "healthy"
    DEGRADED = "degraded"  # Redundancy is lost, or another node has a problem.
    BLOCKED = "blocked"  # I/O waits or fails on this node, or on all nodes.


class ArraySummary(NamedTuple):
    """`active` means that the array should run, and `running` counts the nodes that run it."""

    name: str
    uuid: str
    level: int
    raid_disks: int
    active: bool
    running: int = 0
    degraded: int = 0
    set_name: str = ""
    stopped_here: bool = False  # True if the array is stopped on this node but may run on others
    exclusive: bool = False
    unowned: bool = False  # True if no node has activated this exclusive array: only syncs run


class ArrayList(NamedTuple):
    arrays: tuple[ArraySummary, ...]
    default_scope: str = "cluster"  # where --assemble and --stop apply: "cluster" or "node"


class MemberStateName(StrEnum):
    IN_SYNC = "in_sync"
    RECOVERING = "recovering"
    SPARE = "spare"
    FAULTY = "faulty"


class MemberInfo(NamedTuple):
    """One member. `path`, `major` and `minor` are this node's, or '' and 0 if it lacks the device.

    `replacement` is True while the member recovers to take over the role of an active member.
    `former_path` is the last known path of a device that this node can no longer find.
    """

    number: int
    role: int
    state: MemberStateName
    uuid: str = ""
    path: str = ""
    major: int = 0
    minor: int = 0
    replacement: bool = False
    former_path: str = ""
    write_cache: str = ""  # sysfs queue/write_cache, or '' if unknown; set only for --detail
    fua: bool = False
    ordering: str = ""
    snapshot: str = ""  # the snapshot's name if this member was split off; it then shows as faulty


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
    """The progress of a sync operation. `eta_s` is None while there is no estimate."""

    kind: SyncKindName
    state: SyncState
    position_sectors: int
    end_sectors: int
    speed_kib: int = 0
    eta_s: int | None = None


class BitmapInfo(NamedTuple):
    """An array's write-intent bitmaps. `chunks` is the number of bits in each bitmap slot.
    `slots_dirty` counts the slots whose incarnation has ended and that still need a resync."""

    chunk_sectors: int
    chunks: int
    slots: int = 0
    slots_dirty: int = 0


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
    """A member that was split off as a snapshot. `docs/json/detail.json` describes the fields."""

    name: str
    uuid: str
    array: str
    member: str
    created_s: int
    ready: bool
    pause_ms: int
    by_bitmap: bool
    readers: tuple[str, ...]


class SiteInfo(NamedTuple):
    """The members at one site, by UUID. `complete` means that they hold a full in-sync copy."""

    name: str
    members: tuple[str, ...]
    complete: bool


class SectorRange(NamedTuple):
    """A range of sectors, relative to the array rather than to a member."""

    start_sectors: int
    length_sectors: int


class ArrayDetail(NamedTuple):
    """The data that `mdcadm --detail` prints.

    `size_sectors` is the space used on each member, and `array_sectors` is the array's capacity.
    `set_name` is the name in the superblocks (such as HOST:NAME), or '' if it equals `name`.
    `running` names the nodes that may write to the array. `mismatched_sectors` is md's mismatch_cnt
    for the latest check or repair. Times are in seconds since the epoch, and `paused_s` is 0 unless
    syncs are paused.
    """

    name: str
    uuid: str
    level: int
    layout: int
    chunk_sectors: int
    raid_disks: int
    size_sectors: int
    array_sectors: int
    state: ArrayStateName
    members: tuple[MemberInfo, ...]
    events: int
    created_s: int
    updated_s: int
    cluster: str = ""
    set_name: str = ""
    sync: SyncInfo | None = None
    bitmap: BitmapInfo | None = None
    running: tuple[str, ...] = ()
    waiting: tuple[WaitInfo, ...] = ()
    mismatched_sectors: int = 0
    readonly: bool = False
    paused_s: int = 0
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
    health: Health | None = None  # None if the daemon is too old to report health
    problems: tuple[WaitInfo, ...] = ()  # the reasons why the array is unhealthy, worst first
    serving: tuple[str, ...] = ()  # the nodes that run the array and are responding
    unreadable: tuple[SectorRange, ...] = ()  # ranges that no member can read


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


class WaitResult(NamedTuple):
    """The reply to `mdcadm --wait`. `waited` is False if there was nothing to wait for."""

    waited: bool


class StartResult(NamedTuple):
    """The reply to `create` and `assemble`: the nodes that run the array, and its member counts."""

    name: str
    running: tuple[str, ...] = ()
    active_disks: int = 0
    raid_disks: int = 0
    spare_disks: int = 0
    rebuilding_disks: int = 0
    nbd_uri: str = ""  # set only for an embedded array that runs on this node
    pending: tuple[str, ...] = ()  # nodes that should run the array but have not started it yet


def count_in_sync(array: MdstatArray) -> int:
    return len({m.role for m in array.members if m.state is MemberStateName.IN_SYNC})
