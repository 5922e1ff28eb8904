"""Reply data of the verbs `status` (`ClusterStatus`) and `why` (`WhyData`)."""

from enum import StrEnum

from mdcluster.control.arrays import Health, WaitInfo
from mdcluster.control.failover import FailoverInfo
from mdcluster.control.forecast import ForecastStatus
from mdcluster.control.named_tuples import NamedTuple
from mdcluster.control.remembered import FailedFenceInfo


class LinkInfo(NamedTuple):
    local: str
    remote: str
    up: bool
    rtt_us: int | None = None  # the round-trip time of the last ping
    refusal: str = ""  # why one end rejects the connection
    key: str = ""  # the node's public key, if the connection is encrypted


class RefusalCount(NamedTuple):
    reason: str
    total: int
    latest: str  # a description of the most recent refusal


class NodeRole(StrEnum):
    WRITER = "writer"
    VOTER = "voter"
    SPECTATOR = "spectator"
    UNKNOWN = "unknown"


class NodeInfo(NamedTuple):
    name: str
    uuid: str
    role: NodeRole
    alive: bool
    suspect: bool = False
    boot_id: str = ""
    since_s: int = 0  # when the node connected, in seconds since the epoch, or 0
    links: tuple[LinkInfo, ...] = ()
    version: str = ""  # the version of the node's daemon; '' if unknown
    feature_level: int = 0  # the highest level that the node offers; 0 if unknown
    site: str = ""
    fenced: bool = False  # True if the node is absent and cannot write to any array
    state: str = ""  # alive, suspect, silent, fenced or stopped
    drained: bool = False  # True if the node takes no failover


class QuorumInfo(NamedTuple):
    voters: int  # the total number of votes, including the witness's
    needed: int  # the number of votes that form a quorum
    alive: int  # the number of votes that are available now


class WitnessInfo(NamedTuple):
    """The witness's status. `uuid` and `kind` are '' until a commit has added the witness."""

    uuid: str
    kind: str
    votes: int
    usable: bool  # True if this node can read the writer's heartbeats on the witness
    warning: str


class SyncBudgetInfo(NamedTuple):
    """The limits that the syncs of all arrays share. 0 means no limit."""

    total_speed_kib: int = 0
    syncs_max: int = 0
    parallel: bool = False  # True if arrays that share a disk sync at the same time


class ClusterStatus(NamedTuple):
    """The cluster as this node sees it. `writer` is '' while no writer is known."""

    name: str
    uuid: str
    node: str
    node_uuid: str
    role: NodeRole
    writer: str
    term: int
    lease_ms_left: int | None
    quorum: QuorumInfo
    nodes: tuple[NodeInfo, ...]
    waiting: tuple[WaitInfo, ...] = ()
    version: str = ""
    feature_level: int = 2  # the level that the cluster has stored
    to_upgrade: tuple[str, ...] = ()  # the nodes to upgrade before the feature level can rise
    keys: bool = False  # whether nodes must authenticate with a key when they connect
    refused: tuple[RefusalCount, ...] = ()
    warnings: tuple[str, ...] = ()
    witness: WitnessInfo | None = None
    continues_without: str = ""  # the node named in `--continue-without`, while that is in force
    io_lease_ms_left: int | None = None  # None on a spectator, which never writes
    health: Health | None = None  # None until the status has been rated
    problems: tuple[WaitInfo, ...] = ()
    sync_budget: SyncBudgetInfo = SyncBudgetInfo()
    level_held_by: tuple[str, ...] = ()  # those of `to_upgrade` that set `feature_level_max`
    failovers: tuple[FailoverInfo, ...] = ()
    forecast: ForecastStatus | None = None  # None without a writer, or while no array is in use
    failed_fences: tuple[FailedFenceInfo, ...] = ()


class WhyData(NamedTuple):
    """The waits that `node` knows of. `writer` is '' while there is no writer."""

    waiting: tuple[WaitInfo, ...]
    node: str = ""
    writer: str = ""
    answered: tuple[str, ...] = ()  # the other nodes whose waits this reply includes
    problems: tuple[WaitInfo, ...] = ()  # health problems of arrays that `waiting` does not list
