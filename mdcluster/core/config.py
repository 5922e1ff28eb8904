"""The inputs from which a node is built: its settings, and the contents of its journal."""

from collections.abc import Callable, Collection, Mapping
from dataclasses import KW_ONLY, dataclass, field

from mdcluster.core.events import NodeSpec
from mdcluster.core.model.array import LeaveRecord, SyncLimits
from mdcluster.core.model.cluster import Entry, HardState
from mdcluster.core.model.features import MAX_FEATURE_LEVEL
from mdcluster.core.model.hazards import Hazards
from mdcluster.core.model.ids import ArrayId, CommitVersion, DeviceId, Incarnation
from mdcluster.core.timing import Timing

DEGRADED_WAIT_MS = 3000
"""How long a member may be missing on every node before an array starts without it."""


@dataclass(frozen=True, slots=True)
class NodeConfig:
    """The parts of clusterips and the settings that the core needs, and the driver's traits."""

    me: Incarnation
    name: str
    timing: Timing  # applies until the cluster commits timings
    seed: int  # for the core's pseudo-random generator
    _: KW_ONLY
    cluster_name: str = ""
    version: str = ""  # this program's release
    feature_level_max: int = MAX_FEATURE_LEVEL  # a lower value holds the cluster's level
    configured_timing: Timing | None = None  # from the settings file, if not equal to `timing`
    reset_timing: bool = False  # ignore the committed timings until they equal the configured ones
    local_fault: str = "fail"  # if only this node loses a member: 'fail' it, or 'leave' the array
    serial_suspend: bool = False  # nodes must move suspended ranges in turn, or md can hang
    arrays_outlive_daemon: bool = False
    inherited: Collection[ArrayId] = ()  # arrays taken over running, with all writes suspended
    steady: Collection[ArrayId] = ()  # those of `inherited` whose writes were not suspended
    # Says whether an incarnation's writes can reach the disks before their write-intent bits.
    may_lose_bits: Callable[[Incarnation], bool] = lambda _: False
    # Gives the arrays for which this node has a metadata write in flight, even past its deadline.
    arrays_with_metadata_write: Callable[[], Collection[ArrayId]] = lambda: ()

    # Events update the fields from here to `member_sites` while the node runs.
    node_specs: tuple[NodeSpec, ...] = ()
    clusterips_digest: str = ""
    spectator: bool = False
    hazards: Hazards = ()  # of this host
    limits: SyncLimits = field(default_factory=SyncLimits)
    revoked: frozenset[str] = frozenset()  # the names of the nodes whose keys are revoked
    # For each member that shares disks with another array, the names of those disks.
    shared_disks: Mapping[DeviceId, Collection[str]] = field(default_factory=dict)
    member_sites: Mapping[DeviceId, str] = field(default_factory=dict)

    # `Node.reconfigure` may replace the remaining settings.
    uses_reservations: bool = False  # this node registers reservation keys
    degraded_wait_ms: int = DEGRADED_WAIT_MS
    path_retry_ms: int | None = None  # how long error gates pause I/O; None without error gates
    re_add_delay_ms: int | None = None  # the delay of the first automatic re-add; None disables it
    re_add_only_after_site_loss: bool = False
    unowned_sync_delay_ms: int = 5000  # wait before syncing an exclusive array that no node runs


@dataclass(frozen=True, slots=True)
class StoredState:
    hard_state: HardState
    entries: Collection[Entry] = ()
    on_members: Mapping[str, CommitVersion] = field(default_factory=dict)  # as in `PersistEntry`
    start_number: int = 0  # counts the daemon's starts
    lease_before_ms: int = 0  # the longest writer lease that an earlier daemon may have granted
    leave_records: Collection[LeaveRecord] = ()
