"""The committed state of the cluster, and the entries that hold a state with its version.

Messages, the journal and the commit rings store these fields by position, so field order is part
of the protocol (docs/internals/PROTOCOL.md).
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import ClassVar, TypeGuard

from mdcluster.core.model import failover
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.feature_table import Feature
from mdcluster.core.model.features import FIRST_FEATURE_LEVEL, FLOOR_FEATURE_LEVEL, added
from mdcluster.core.model.hazards import VoterHazards
from mdcluster.core.model.ids import ArrayId, CommitVersion, Incarnation, NodeId, TimingValues


@dataclass(frozen=True, slots=True)
class Voter:
    """A voting node in clusterips. `node` is its UUID, or None until the node is first seen."""

    name: str
    node: NodeId | None
    priority: int = 100  # a voter with a lower priority campaigns later


@dataclass(frozen=True, slots=True)
class Witness:
    """A tie-breaker that votes. `kind` is 'disk' or 'etcd', and `id` is a UUID stored on it."""

    id: NodeId
    kind: str
    votes: int
    last_man_standing: bool  # the witness has enough votes to keep a single node running


@dataclass(frozen=True, slots=True)
class Tombstone:
    """The tombstone of a released array. Its entries up to `version` are void on every node.

    `serial` is the number of the array's last sync. If the array is adopted again, numbering
    continues from there, so that a late message is not mistaken for part of a new sync.
    """

    array: ArrayId
    version: CommitVersion
    serial: int  # the number of the array's last sync


@dataclass(frozen=True, slots=True)
class Restart:
    SINCE: ClassVar[int] = 6

    incarnation: Incarnation
    start_number: int  # counts the daemon's starts
    window_ms: int  # how long the restart may take


@dataclass(frozen=True, slots=True)
class SyncBudget:
    """The limits that the syncs of all arrays share. 0 means no limit."""

    SINCE: ClassVar[int] = 6

    total_speed_kib: int = 0
    syncs_max: int = 0
    parallel: bool = False  # arrays that share a disk may sync at the same time


@dataclass(frozen=True, slots=True)
class FailedFence:
    """A fencing method has acted on a node without success, and has not succeeded there since."""

    SINCE: ClassVar[int] = 9

    node: str  # the name of the node that was to be fenced
    provider: str  # 'agent' or 'reservation'
    detail: str


@dataclass(frozen=True, slots=True)
class ClusterState:
    """The committed cluster configuration. It omits spectators, since nothing waits for them."""

    uuid: str
    name: str
    voters: tuple[Voter, ...]
    tombstones: tuple[Tombstone, ...] = ()  # oldest first
    level: int = added(FIRST_FEATURE_LEVEL)  # the feature level, which never decreases
    timing: TimingValues = added(())  # the timings in force on every node, from level 3 on
    next_timing: TimingValues = added(())  # the new timings while a change is in progress
    witness: Witness | None = added(None)
    # A current or former writer is listed while its metadata writes may still land.
    writers: tuple[Incarnation, ...] = added((), since=6)  # writers with unsettled writes
    restarts: tuple[Restart, ...] = added((), since=6, optional=True)
    sync_budget: SyncBudget = added(SyncBudget(), since=6)
    failovers: tuple[failover.Failover, ...] = added((), since=7)
    drained: tuple[str, ...] = added((), since=7)  # the voters that take no failover
    failed_fences: tuple[FailedFence, ...] = added((), since=9)
    hazards: tuple[VoterHazards, ...] = added((), since=10)  # of the voters that have any

    @property
    def is_below_floor(self) -> bool:
        """Whether a node that is not connected may still run a release that is too old to join."""
        return bool(self.uuid) and self.level < FLOOR_FEATURE_LEVEL

    @property
    def usable_level(self) -> int:
        """The highest feature level whose records every connected node can read."""
        return max(self.level, FLOOR_FEATURE_LEVEL)

    def supports(self, feature: Feature) -> bool:
        """Return whether the cluster has committed the feature level that `feature` needs."""
        return feature.exists_at(self.level)

    def restart_of(self, incarnation: Incarnation) -> Restart | None:
        return next((one for one in self.restarts if one.incarnation == incarnation), None)

    def voter(self, node: NodeId) -> Voter | None:
        return next((v for v in self.voters if v.node == node), None)

    def voter_named(self, name: str) -> Voter | None:
        return next((v for v in self.voters if v.name == name), None)


State = ArrayState | ClusterState


@dataclass(frozen=True, slots=True)
class Entry[S: State = State]:
    """The unit of replication: one version of the whole state of an array or of the cluster."""

    key: str  # `CLUSTER_KEY` or an array's UUID
    version: CommitVersion
    state: S
    recent_proposals: tuple[str, ...] = ()  # the latest committed IDs, oldest first; spots retries


ArrayEntry = Entry[ArrayState]
ClusterEntry = Entry[ClusterState]


def is_array_entry(entry: Entry | None) -> TypeGuard[ArrayEntry]:
    return entry is not None and isinstance(entry.state, ArrayState)


def is_cluster_entry(entry: Entry | None) -> TypeGuard[ClusterEntry]:
    return entry is not None and isinstance(entry.state, ClusterState)


def array_states(entries: Iterable[Entry]) -> tuple[ArrayState, ...]:
    return tuple(entry.state for entry in entries if isinstance(entry.state, ArrayState))


@dataclass(frozen=True, slots=True)
class HardState:
    """A node's persisted term and vote. It rejects lower terms, and votes once per term."""

    term: int
    voted_for: NodeId | None
