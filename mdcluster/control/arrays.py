"""Data of the answers about arrays: what each verb gives.

``arrays``: ArrayList; ``detail``: ArrayDetail; ``mdstat``: MdstatData; ``create`` and
``assemble``: Started; ``wait``: SyncInfo (or nothing) while it waits, Waited at its end. Sizes
and positions are in sectors of 512 bytes; UUIDs in the canonical form (8-4-4-4-12).
"""

from enum import StrEnum
from typing import NamedTuple

from mdcluster.core.cures import Cure


class Waiting(NamedTuple):
    """Something that does not go on: what it is (an array, a node, the cluster), and why.

    cause: a value of :class:`mdcluster.core.waits.Cause`. by: who is waited for: names of nodes,
    UUIDs of devices. ends: completes "this ends when ...". cures: the commands that it names.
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
        """The same subject that waits for the same cause by the same nodes is the same wait,
        however its words change."""
        return self.subject, self.cause, self.by


class Health(StrEnum):
    """As seen from the answering node."""

    HEALTHY = "healthy"
    DEGRADED = "degraded"  # redundancy is lost, or another node has a problem
    BLOCKED = "blocked"  # I/O waits or fails on this node, or on all


class ArrayBrief(NamedTuple):
    """active: meant to run; running: on how many nodes it does. set_name: as in ArrayDetail."""

    name: str
    uuid: str
    level: int
    raid_disks: int
    active: bool
    running: int = 0
    degraded: int = 0
    set_name: str = ""
    stopped_here: bool = False  # as in ArrayDetail
    exclusive: bool = False
    unowned: bool = False  # exclusive and not activated, but the writer syncs and checks it


class ArrayList(NamedTuple):
    """All arrays of the cluster."""

    arrays: tuple[ArrayBrief, ...]
    default_scope: str = "cluster"  # of assemble and stop on this node


class MemberWord(StrEnum):
    """As :class:`mdcluster.core.model.MemberState`."""

    IN_SYNC = "in_sync"
    RECOVERING = "recovering"
    SPARE = "spare"
    FAULTY = "faulty"


class MemberInfo(NamedTuple):
    """A member; ``path``, ``major``, ``minor`` as on this node, '' and 0 where it has none.

    replacement: it is recovering to take the role of another one, which has it until then.
    former_path: where it was on this node, while it is not to be found there.
    """

    number: int
    role: int
    state: MemberWord
    uuid: str = ""
    path: str = ""
    major: int = 0
    minor: int = 0
    replacement: bool = False
    former_path: str = ""
    write_cache: str = ""  # these three only in the answer to `detail`; '': unknown
    fua: bool = False
    ordering: str = ""
    snapshot: str = ""  # the snapshot that it holds; it counts as faulty meanwhile


class SyncWord(StrEnum):
    """As :class:`mdcluster.core.model.SyncKind`."""

    RESYNC = "resync"
    RECOVER = "recover"
    BITMAP = "bitmap"
    CHECK = "check"
    REPAIR = "repair"


class SyncState(StrEnum):
    """Whether a pass goes on."""

    RUNNING = "running"
    PENDING = "pending"  # begun, and nothing is copied now


class SyncInfo(NamedTuple):
    """``eta_s`` is None while it cannot be told."""

    kind: SyncWord
    state: SyncState
    position_sectors: int
    end_sectors: int
    speed_kib: int = 0
    eta_s: int | None = None


class BitmapInfo(NamedTuple):
    """chunks: of one slot; slots_dirty: of lives that have ended."""

    chunk_sectors: int
    chunks: int
    slots: int = 0
    slots_dirty: int = 0


class ArrayWord(StrEnum):
    """md's array states."""

    CLEAN = "clean"
    ACTIVE = "active"
    INACTIVE = "inactive"


class CheckInfo(NamedTuple):
    """A check or repair that ran to its end. started: seconds since the epoch."""

    kind: SyncWord
    started_s: int
    mismatched_sectors: int


class SnapshotInfo(NamedTuple):
    """A member that was split off; also the reply to ``split``. See docs/json/detail.json."""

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
    """members: their UUIDs. complete: those in sync hold all data of the array."""

    name: str
    members: tuple[str, ...]
    complete: bool


class SectorRange(NamedTuple):
    """In the array, not on a member."""

    start_sectors: int
    length_sectors: int


class ArrayDetail(NamedTuple):
    """All that ``--detail`` prints. size: used of each member; array: what users see.

    set_name: the name in the superblocks, where it is not ``name`` alone (``HOST:NAME``, or what
    ``--name`` said of an array that was created as another device).
    running: names of the nodes that may write to it. created and updated: seconds since the epoch.
    mismatched: what the latest check or repair found different (md's mismatch_cnt). paused: since
    when nothing is copied in it, in seconds since the epoch; 0: it is not paused.
    """

    name: str
    uuid: str
    level: int
    layout: int
    chunk_sectors: int
    raid_disks: int
    size_sectors: int
    array_sectors: int
    state: ArrayWord
    members: tuple[MemberInfo, ...]
    events: int
    created_s: int
    updated_s: int
    cluster: str = ""
    set_name: str = ""
    sync: SyncInfo | None = None
    bitmap: BitmapInfo | None = None
    running: tuple[str, ...] = ()
    waiting: tuple[Waiting, ...] = ()
    mismatched_sectors: int = 0
    readonly: bool = False
    paused_s: int = 0
    nbd_uri: str = ""  # of an embedded array that runs on this node
    stopped_here: bool = False  # by a stop or start on single nodes
    last_check: CheckInfo | None = None
    exclusive: bool = False  # runs only where it was activated: see `running`
    snapshot: SnapshotInfo | None = None  # of this array, or the one that it is
    forked: tuple[str, ...] = ()  # paths of the disks that hold the other half of a fork
    crash_repair: SyncInfo | None = None  # never in `sync`: nothing waits for it
    block_bytes: int = 512
    sites: tuple[SiteInfo, ...] = ()
    write_mostly: tuple[str, ...] = ()  # UUIDs of members
    health: Health | None = None  # None: the daemon is too old to say
    problems: tuple[Waiting, ...] = ()  # why it is not healthy, the worst first
    serving: tuple[str, ...] = ()  # those of `running` that answer
    unreadable: tuple[SectorRange, ...] = ()  # no member can supply them


class MdstatArray(NamedTuple):
    """One array of ``--mdstat``; ``device`` as in /proc/mdstat (``md_NAME``, ``mdN``).

    mismatched: as in :class:`ArrayDetail`.
    """

    device: str
    state: ArrayWord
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
    causes: tuple[str, ...] = ()  # of the problems in ArrayDetail
    serving: int | None = None  # how many nodes run it and answer; None: unknown


class MdstatData(NamedTuple):
    """What --mdstat prints."""

    arrays: tuple[MdstatArray, ...]


class Waited(NamedTuple):
    """The end of ``wait``: False if there was nothing to wait for."""

    waited: bool


class Started(NamedTuple):
    """What ``create`` and ``assemble`` give: which nodes run it, with how many members."""

    name: str
    running: tuple[str, ...] = ()
    active_disks: int = 0
    raid_disks: int = 0
    spare_disks: int = 0
    rebuilding_disks: int = 0
    nbd_uri: str = ""  # as in ArrayDetail
    pending: tuple[str, ...] = ()  # nodes that are meant to run it, and do not yet
