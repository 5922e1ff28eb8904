"""Reply data of the verbs `status` (`ClusterStatus`) and `why` (`WhyData`)."""

from enum import StrEnum
from typing import NamedTuple

from mdcluster.control.arrays import Health, WaitInfo


class LinkInfo(NamedTuple):
    """One network connection to a node. `rtt_us` is the round-trip time of the last ping, if any.

    `refusal` says why one end rejects the other. `key` is the node's public key, if encrypted.
    """

    local: str
    remote: str
    up: bool
    rtt_us: int | None = None
    refusal: str = ""
    key: str = ""


class RefusalCount(NamedTuple):
    """How many peer connections or messages this daemon has refused for one reason."""

    reason: str
    total: int
    latest: str


class NodeRole(StrEnum):
    WRITER = "writer"
    VOTER = "voter"
    SPECTATOR = "spectator"
    UNKNOWN = "unknown"


class NodeInfo(NamedTuple):
    """One node. `since_s` is when it connected, in seconds since the epoch, or 0 if disconnected.

    `fenced` is True if the node is absent and cannot write to any array.
    """

    name: str
    uuid: str
    role: NodeRole
    alive: bool
    suspect: bool = False
    boot_id: str = ""
    since_s: int = 0
    links: tuple[LinkInfo, ...] = ()
    version: str = ""  # the version of the node's daemon; '' if unknown
    feature_level: int = 0  # the highest level that the node supports; 0 if unknown
    site: str = ""
    fenced: bool = False


class QuorumInfo(NamedTuple):
    """The total, required and available number of votes, including the witness's votes."""

    voters: int
    needed: int
    alive: int


class WitnessInfo(NamedTuple):
    """The witness's status. `uuid` and `kind` are '' until a commit has added the witness.

    `usable` is True if this node can read the heartbeats that the writer stores on the witness.
    """

    uuid: str
    kind: str
    votes: int
    usable: bool
    warning: str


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
    feature_level: int = 2  # Daemons of feature level 2 omit this field.
    to_upgrade: tuple[str, ...] = ()  # the nodes to upgrade before the feature level can rise
    keys: bool = False  # whether nodes must authenticate with a key when they connect
    refused: tuple[RefusalCount, ...] = ()
    warnings: tuple[str, ...] = ()
    witness: WitnessInfo | None = None
    continues_without: str = ""  # the node named in `--continue-without`, while that is in force
    io_lease_ms_left: int | None = None  # None on a spectator, which never writes
    health: Health | None = None  # None if the daemon is too old to report health
    problems: tuple[WaitInfo, ...] = ()


class WhyData(NamedTuple):
    """The waits that `node` knows of. `writer` is '' while there is no writer."""

    waiting: tuple[WaitInfo, ...]
    node: str = ""
    writer: str = ""
    answered: tuple[str, ...] = ()  # the other nodes that have sent their waits for this reply
    problems: tuple[WaitInfo, ...] = ()  # health problems of arrays that `waiting` does not list
