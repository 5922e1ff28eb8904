"""A node's persisted term, vote and entries, and the definition of a quorum.

Terms and commit versions never decrease. Each new term, vote or entry emits its persist effect in
the same step. A stored entry may be uncommitted (see `leader/commits.py` and `local/replica.py`).
"""

from collections import Counter
from collections.abc import Callable, Iterable

from mdcluster.core.effects import PersistEntry, PersistPromise
from mdcluster.core.env import Env
from mdcluster.core.events import Line
from mdcluster.core.model import (
    CLUSTER_KEY,
    ZERO,
    ArrayState,
    ClusterState,
    Entry,
    Life,
    NodeId,
    Promise,
    Stamp,
    Voter,
)


class Ledger:
    """The in-memory copy of the state that a node keeps in its journal."""

    def __init__(
        self,
        env: Env,
        promise: Promise,
        entries: Iterable[Entry],
        projected: dict[str, Stamp],
        cluster_name: str,
        lines: tuple[Line, ...],
    ) -> None:
        self._env = env
        self.promise = promise
        self.entries = {e.key: e for e in entries}
        self.projected = dict(projected)
        self._genesis = genesis(cluster_name, lines)
        self._cluster_name = cluster_name
        self.entries = without_gone(self.entries, self.cluster)
        self._runners: frozenset[Life] | None = None  # cache of `runners`
        self._arrays_of: Counter[Life] = Counter()  # arrays per incarnation, cached with `_runners`
        self._unfenced: frozenset[Life] | None = None
        self.on_cluster: Callable[[], None] = lambda: None

    # --- terms ---------------------------------------------------------------------------

    @property
    def term(self) -> int:
        return self.promise.term

    def enter(self, term: int, voted_for: NodeId | None) -> None:
        """Persist a term and vote. The term must not decrease, and a vote must not change."""
        if term < self.term or (
            term == self.term and self.promise.voted_for not in (None, voted_for)
        ):
            raise AssertionError(
                f"the persisted term and vote would go backwards: {self.promise} -> {term}, "
                f"{voted_for}"
            )
        self.promise = Promise(term, voted_for)
        self._env.emit(PersistPromise(self.promise))

    # --- entries -------------------------------------------------------------------------

    def stamp(self, key: str) -> Stamp:
        """Return the version of the newest entry, or of the tombstone of a released array."""
        entry = self.entries.get(key)
        return entry.stamp if entry else gone_at(self.cluster, key)

    def array(self, key: str) -> ArrayState | None:
        entry = self.entries.get(key)
        return entry.state if entry and isinstance(entry.state, ArrayState) else None

    @property
    def runners(self) -> frozenset[Life]:
        """Every incarnation that may write to some array. It is cached, as every step needs it."""
        if self._runners is None:
            states = (e.state for e in self.entries.values() if isinstance(e.state, ArrayState))
            self._arrays_of = Counter(life for state in states for life in state.running)
            self._runners = frozenset(self._arrays_of)
        return self._runners

    @property
    def unfenced(self) -> frozenset[Life]:
        """Every incarnation whose fence is deferred for a member. The result is cached."""
        if self._unfenced is None:
            states = (e.state for e in self.entries.values() if isinstance(e.state, ArrayState))
            self._unfenced = frozenset(life for state in states for life, _ in state.unfenced)
        return self._unfenced

    def _count_runners(self, entry: Entry) -> None:
        old, new = self.array(entry.key), entry.state
        if old is None or not isinstance(new, ArrayState):
            self._runners = self._unfenced = None
            return
        if old.unfenced != new.unfenced:
            self._unfenced = None
        if self._runners is not None and old.running != new.running:
            self._arrays_of.subtract(old.running)
            self._arrays_of.update(new.running)
            self._runners = frozenset(+self._arrays_of)

    def store(self, entry: Entry) -> bool:
        """Persist `entry` if it is newer than the stored entry. Return False if it is outdated."""
        have = self.stamp(entry.key)
        if entry.stamp < have:
            return False
        if entry.stamp > have:
            self._count_runners(entry)
            self.entries[entry.key] = entry
            self._env.emit(PersistEntry(entry, self.projected.get(entry.key, ZERO)))
            self._drop_void(entry)
            if entry.key == CLUSTER_KEY:
                self.on_cluster()
        return entry.key in self.entries  # False for a late entry of a released array

    def _drop_void(self, entry: Entry) -> None:
        """Drop the entries of released arrays. The journal does the same when it stores `entry`."""
        if isinstance(entry.state, ClusterState):
            self.entries = without_gone(self.entries, entry.state)
            for gone in entry.state.gone:
                if gone.array not in self.entries:
                    self.projected.pop(gone.array, None)

    def projected_at(self, key: str) -> Stamp:
        return self.projected.get(key, ZERO)

    def note_projected(self, key: str, stamp: Stamp) -> None:
        """Note that all non-faulty members have this version. The next entry persists the note."""
        if stamp > self.projected.get(key, ZERO):
            self.projected[key] = stamp

    # --- voters --------------------------------------------------------------------------

    @property
    def formed(self) -> bool:
        return CLUSTER_KEY in self.entries

    @property
    def cluster(self) -> ClusterState:
        """The newest known cluster state. Before the first commit, it comes from clusterips."""
        entry = self.entries.get(CLUSTER_KEY)
        if entry and isinstance(entry.state, ClusterState):
            return entry.state
        return self._genesis

    def lines_changed(self, lines: tuple[Line, ...]) -> None:
        self._genesis = genesis(self._cluster_name, lines)


def gone_at(cluster: ClusterState, key: str) -> Stamp:
    """Return the version up to which a released array's entries are void, or else `ZERO`."""
    return next((g.stamp for g in cluster.gone if g.array == key), ZERO)


def last_serial(cluster: ClusterState, key: str) -> int:
    """Return the serial of a released array's last sync, or 0 for any other array."""
    return next((g.serial for g in cluster.gone if g.array == key), 0)


def without_gone(entries: dict[str, Entry], cluster: ClusterState) -> dict[str, Entry]:
    """Return `entries` without the entries that a released array's tombstone makes void."""
    void: dict[str, Stamp] = {g.array: g.stamp for g in cluster.gone}
    return {k: e for k, e in entries.items() if k not in void or e.stamp > void[k]}


def genesis(cluster_name: str, lines: tuple[Line, ...]) -> ClusterState:
    """Return the cluster state before bootstrap, with the voters of clusterips and no UUIDs."""
    voters = tuple(Voter(x.name, None, x.priority) for x in lines if not x.spectator)
    return ClusterState("", cluster_name, voters)


def is_quorum(cluster: ClusterState, nodes: Iterable[NodeId], names: dict[NodeId, str]) -> bool:
    """Return whether `nodes` hold more than half of the votes in `cluster`.

    A voter has no vote until `BindVoter` binds a UUID to its name, so the quorum changes by one
    node at a time. Otherwise, adding two unseen nodes to a pair would require three of two votes.

    Before bootstrap (`cluster.uuid` is ''), nodes are known only by `names`, and all voters are
    needed. With a mere majority, a node that lost its state and a node that was never reached
    could bootstrap a second cluster (docs/adr/0002).
    """
    present = set(nodes)
    if not cluster.uuid:
        present_names = {names[n] for n in present if n in names}
        return bool(cluster.voters) and all(v.name in present_names for v in cluster.voters)
    votes = votes_of(cluster)
    return 2 * sum(1 for node in votes if node in present) > len(votes)


def votes_of(cluster: ClusterState) -> list[NodeId]:
    """Return the holder of each vote. The witness appears once for each of its votes."""
    votes = [v.node for v in cluster.voters if v.node is not None]
    return votes + [cluster.witness.id] * cluster.witness.votes if cluster.witness else votes


def may_vote(cluster: ClusterState, node: NodeId, name: str | None) -> bool:
    """Return whether `node` is a voter in `cluster`. Before bootstrap, its name is enough."""
    if cluster.voter(node) is not None:
        return True
    return not cluster.uuid and name is not None and cluster.named(name) is not None
