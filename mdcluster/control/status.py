"""Data of the answers about the cluster: ``status`` (ClusterStatus) and ``why`` (WhyData)."""

from enum import StrEnum
from typing import NamedTuple

from mdcluster.control.arrays import Health, Waiting


class LinkInfo(NamedTuple):
    """One connection to a node; ``rtt_us`` of the last ping, if measured.

    refusal: why it is not made, if one of the two does not let the other in.
    key: the node's public key, if the link is up and encrypted.
    """

    local: str
    remote: str
    up: bool
    rtt_us: int | None = None
    refusal: str = ""
    key: str = ""


class RefusalCount(NamedTuple):
    """What the mesh refused for one reason since the daemon started, and the latest case."""

    reason: str
    total: int
    latest: str


class NodeRole(StrEnum):
    """What a node is now."""

    WRITER = "writer"
    VOTER = "voter"
    SPECTATOR = "spectator"
    UNKNOWN = "unknown"


class NodeInfo(NamedTuple):
    """``since_s``: since when it is connected to this node, in seconds since the epoch; 0: not.

    fenced: it is absent, and can write to no array.
    """

    name: str
    uuid: str
    role: NodeRole
    alive: bool
    suspect: bool = False
    boot_id: str = ""
    since_s: int = 0
    links: tuple[LinkInfo, ...] = ()
    version: str = ""  # of its daemon; '' if unknown
    feature_level: int = 0  # the highest that it supports; 0 if unknown
    site: str = ""
    fenced: bool = False


class Quorum(NamedTuple):
    """How many votes there are, are needed, are alive; the witness's among them."""

    voters: int
    needed: int
    alive: int


class WitnessInfo(NamedTuple):
    """``uuid`` and ``kind`` are '' until a configured witness has been committed.

    usable: this node sees the writer's heartbeats on it. warning: '' while all is well.
    """

    uuid: str
    kind: str
    votes: int
    usable: bool
    warning: str


class ClusterStatus(NamedTuple):
    """The cluster as this node sees it; ``writer`` is '' while there is none known."""

    name: str
    uuid: str
    node: str
    node_uuid: str
    role: NodeRole
    writer: str
    term: int
    lease_ms_left: int | None
    quorum: Quorum
    nodes: tuple[NodeInfo, ...]
    waiting: tuple[Waiting, ...] = ()
    version: str = ""
    feature_level: int = 2  # a daemon of level 2 does not send it
    to_upgrade: tuple[str, ...] = ()  # the nodes that keep the feature level from rising
    keys: bool = False  # whether new connections need a key
    refused: tuple[RefusalCount, ...] = ()
    warnings: tuple[str, ...] = ()
    witness: WitnessInfo | None = None
    continues_without: str = ""  # the peer of --continue-without
    io_lease_ms_left: int | None = None  # None on a spectator, which never writes
    health: Health | None = None  # these two as in ArrayDetail
    problems: tuple[Waiting, ...] = ()


class WhyData(NamedTuple):
    """All that waits, as seen by `node`; `writer`: who knows the rest, '' while there is none."""

    waiting: tuple[Waiting, ...]
    node: str = ""
    writer: str = ""
    answered: tuple[str, ...] = ()  # the other nodes whose waits are included
    problems: tuple[Waiting, ...] = ()  # of arrays, beside those that are in `waiting`
