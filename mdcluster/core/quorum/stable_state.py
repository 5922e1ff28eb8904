"""A node's persisted term, vote and entries, and the definition of a quorum.

Terms and commit versions never decrease. Each new term, vote or entry emits its persist effect in
the same step. A stored entry may be uncommitted (`writer/commit/commits.py`, `local/replica.py`).
"""

from collections import Counter
from collections.abc import Callable, Iterable

from mdcluster.core.effects import PersistEntry, PersistHardState
from mdcluster.core.env import Env
from mdcluster.core.events import NodeSpec
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import (
    ClusterState,
    Entry,
    HardState,
    Voter,
    array_states,
)
from mdcluster.core.model.ids import CLUSTER_KEY, ZERO_VERSION, CommitVersion, Incarnation, NodeId


class StableState:
    """The in-memory copy of the state that a node keeps in its journal."""

    def __init__(
        self,
        env: Env,
        hard_state: HardState,
        entries: Iterable[Entry],
        versions_on_members: dict[str, CommitVersion],
        cluster_name: str,
        node_specs: tuple[NodeSpec, ...],
        on_cluster_stored: Callable[[], None] = lambda: None,
    ) -> None:
        self._env = env
        self.hard_state = hard_state
        self.entries = {e.key: e for e in entries}
        self.versions_on_members = dict(versions_on_members)
        self._initial_cluster = initial_cluster(cluster_name, node_specs)
        self._cluster_name = cluster_name
        self.entries = without_released(self.entries, self.cluster)
        self._running_incarnations: frozenset[Incarnation] | None = None
        # How many arrays each incarnation runs; valid while `_running_incarnations` is cached.
        self._arrays_per_incarnation: Counter[Incarnation] = Counter()
        self._with_deferred_fence: frozenset[Incarnation] | None = None
        self.on_cluster_stored = on_cluster_stored

    @property
    def term(self) -> int:
        return self.hard_state.term

    def enter_term(self, term: int, voted_for: NodeId | None) -> None:
        """Persist a term and vote. The term must not decrease, and a vote must not change."""
        if term < self.term or (
            term == self.term and self.hard_state.voted_for not in (None, voted_for)
        ):
            raise AssertionError(
                f"the persisted term and vote would go backwards: {self.hard_state} -> {term}, "
                f"{voted_for}"
            )
        self.hard_state = HardState(term, voted_for)
        self._env.emit(PersistHardState(self.hard_state))

    def version(self, key: str) -> CommitVersion:
        """Return the version of the newest entry, or of the tombstone of a released array."""
        entry = self.entries.get(key)
        return entry.version if entry else tombstone_version(self.cluster, key)

    def array(self, key: str) -> ArrayState | None:
        entry = self.entries.get(key)
        return entry.state if entry and isinstance(entry.state, ArrayState) else None

    @property
    def running_incarnations(self) -> frozenset[Incarnation]:
        """Every incarnation that may write to some array. It is cached, as every step needs it."""
        if self._running_incarnations is None:
            states = array_states(self.entries.values())
            self._arrays_per_incarnation = Counter(x for state in states for x in state.running)
            self._running_incarnations = frozenset(self._arrays_per_incarnation)
        return self._running_incarnations

    @property
    def with_deferred_fence(self) -> frozenset[Incarnation]:
        """The incarnations that still have to be preempted on some failed member (cached)."""
        if self._with_deferred_fence is None:
            states = array_states(self.entries.values())
            self._with_deferred_fence = frozenset(
                x for state in states for x, _ in state.deferred_fences
            )
        return self._with_deferred_fence

    def has_deferred_fence(self, incarnation: Incarnation) -> bool:
        return incarnation in self.with_deferred_fence

    def _update_caches(self, entry: Entry) -> None:
        old, new = self.array(entry.key), entry.state
        if old is None or not isinstance(new, ArrayState):
            self._running_incarnations = self._with_deferred_fence = None
            return
        if old.deferred_fences != new.deferred_fences:
            self._with_deferred_fence = None
        if self._running_incarnations is not None and old.running != new.running:
            self._arrays_per_incarnation.subtract(old.running)
            self._arrays_per_incarnation.update(new.running)
            self._running_incarnations = frozenset(+self._arrays_per_incarnation)

    def store(self, entry: Entry) -> bool:
        """Persist `entry` if it is newer than the stored entry. Return False if it is outdated."""
        have = self.version(entry.key)
        if entry.version < have:
            return False
        if entry.version > have:
            self._update_caches(entry)
            self.entries[entry.key] = entry
            self._env.emit(
                PersistEntry(entry, self.versions_on_members.get(entry.key, ZERO_VERSION))
            )
            self._drop_released(entry)
            if entry.key == CLUSTER_KEY:
                self.on_cluster_stored()
        return entry.key in self.entries  # False for a late entry of a released array

    def _drop_released(self, entry: Entry) -> None:
        """Drop the entries of released arrays. The journal does the same when it stores `entry`."""
        if isinstance(entry.state, ClusterState):
            self.entries = without_released(self.entries, entry.state)
            for tombstone in entry.state.tombstones:
                if tombstone.array not in self.entries:
                    self.versions_on_members.pop(tombstone.array, None)

    def version_on_members(self, key: str) -> CommitVersion:
        return self.versions_on_members.get(key, ZERO_VERSION)

    def note_version_on_members(self, key: str, version: CommitVersion) -> None:
        """Note that all non-faulty members store this commit. The next entry persists the note."""
        if version > self.versions_on_members.get(key, ZERO_VERSION):
            self.versions_on_members[key] = version

    @property
    def is_bootstrapped(self) -> bool:
        return CLUSTER_KEY in self.entries

    @property
    def cluster(self) -> ClusterState:
        """The newest known cluster state. Before the first commit, it comes from clusterips."""
        entry = self.entries.get(CLUSTER_KEY)
        if entry and isinstance(entry.state, ClusterState):
            return entry.state
        return self._initial_cluster

    def on_clusterips_changed(self, node_specs: tuple[NodeSpec, ...]) -> None:
        self._initial_cluster = initial_cluster(self._cluster_name, node_specs)


def tombstone_version(cluster: ClusterState, key: str) -> CommitVersion:
    return next((g.version for g in cluster.tombstones if g.array == key), ZERO_VERSION)


def last_sync_serial_of_released(cluster: ClusterState, key: str) -> int:
    """Return the serial number of a released array's last sync operation; 0 for other arrays."""
    return next((g.serial for g in cluster.tombstones if g.array == key), 0)


def without_released(entries: dict[str, Entry], cluster: ClusterState) -> dict[str, Entry]:
    void: dict[str, CommitVersion] = {g.array: g.version for g in cluster.tombstones}
    return {k: e for k, e in entries.items() if k not in void or e.version > void[k]}


def initial_cluster(cluster_name: str, node_specs: tuple[NodeSpec, ...]) -> ClusterState:
    voters = tuple(Voter(x.name, None, x.priority) for x in node_specs if not x.spectator)
    return ClusterState("", cluster_name, voters)


def may_vote(cluster: ClusterState, node: NodeId, name: str | None) -> bool:
    """Return whether `node` is a voter in `cluster`. Before bootstrap, its name is enough."""
    if cluster.voter(node) is not None:
        return True
    return not cluster.uuid and name is not None and cluster.voter_named(name) is not None
