"""What every node, writer or not, knows about its peers: connections and fencing in progress."""

from collections.abc import Iterator

from mdcluster.core.effects import NEVER
from mdcluster.core.env import Env
from mdcluster.core.events import Fenced, FencePending, FenceStarted
from mdcluster.core.liveness.io_lease import IoLease
from mdcluster.core.model.hazards import Hazards
from mdcluster.core.model.ids import Incarnation, NodeId
from mdcluster.core.model.waits import Wait, WaitCause
from mdcluster.core.quorum.election import Election

CLEAN_CLOSE_WINDOW_MS = 1_000
"""A connection that ends this soon after its last message was closed by the peer's kernel.
A silent connection is dropped only after three times as long (`link_timeout_ms`)."""


class Connections:
    """Tracks the connected nodes. The writer uses them through its `FailureDetector`."""

    def __init__(self, env: Env, election: Election, io_lease: IoLease) -> None:
        self._env = env
        self._election = election
        self._io_lease = io_lease
        self.up: set[NodeId] = set()
        self.incarnations: dict[NodeId, Incarnation] = {}  # as of each node's latest connection
        self.start_numbers: dict[NodeId, int] = {}  # how often each node's daemon has started
        self.first_seen_ms = {env.me.node: env.now_ms}  # when each of `incarnations` was first seen
        # Nodes whose daemon has exited on a running host, or has connected but not answered yet.
        self.daemon_exited: set[NodeId] = set()
        self.fence_actions: dict[Incarnation, str] = {}  # fencing under way; may outlast a term
        self.suspects: frozenset[NodeId] = frozenset()  # nodes that the writer finds silent
        self.hazards: dict[NodeId, Hazards] = {}  # each peer's last report, even if it is gone
        self.has_carrier = True  # False while all of this host's cluster links are down

    def peer_up(self, incarnation: Incarnation, name: str, start: int) -> None:
        node = incarnation.node
        if self.incarnations.get(node) != incarnation:
            self.first_seen_ms[node] = self._env.now_ms
        self.incarnations[node], self.start_numbers[node] = incarnation, start
        self.up.add(node)
        self.daemon_exited.discard(node)
        self._env.names[node] = name
        self._env.notify("node_up", node=node, name=name)

    def peer_down(self, node: NodeId, heard_ms: int = NEVER) -> None:
        """Record a lost connection. `heard_ms` is when `node` last answered, if that is known."""
        if node == self._election.writer and self._election.writer_heard_ms is not None:
            heard_ms = self._election.writer_heard_ms
        if node in self.up:
            self.up.discard(node)
            if self._env.now_ms - heard_ms < CLEAN_CLOSE_WINDOW_MS:
                self.daemon_exited.add(node)
            self._env.notify("node_down", node=node, name=self._env.name_of(node))

    def is_connected(self, incarnation: Incarnation) -> bool:
        return incarnation.node in self.up and self.incarnations[incarnation.node] == incarnation

    def is_replaced(self, incarnation: Incarnation) -> bool:
        """Return whether `incarnation` is an earlier incarnation of this node."""
        return incarnation.node == self._env.me.node and incarnation != self._env.me

    @property
    def possibly_dead(self) -> frozenset[NodeId]:
        return self.suspects

    def is_silent(self, incarnation: Incarnation) -> bool:
        """Return whether `incarnation` seems dead or replaced, as far as a follower can tell."""
        node, connected = incarnation.node, self.is_connected(incarnation)
        # Two followers may have lost only their mutual link, so the writer's view counts too.
        heard = self._election.writer not in (None, node) and not self._io_lease.all_suspended
        replaced = node == self._env.me.node or (node in self.up and not connected)
        return replaced or not (connected or (heard and node not in self.suspects))

    def on_fence_started(self, ev: FenceStarted) -> None:
        self.fence_actions[ev.incarnation] = ev.what
        self._env.notify("fence_started", node=ev.incarnation.node, what=ev.what)

    def on_fence_ended(self, ev: Fenced | FencePending) -> None:
        self.fence_actions.pop(ev.incarnation, None)

    def has_fence_action(self, node: NodeId) -> bool:
        """Return whether a fence provider is acting on the host, whichever incarnation runs."""
        return any(incarnation.node == node for incarnation in self.fence_actions)

    def waiting(self) -> Iterator[Wait]:
        for incarnation, what in sorted(self.fence_actions.items()):
            node, name = incarnation.node, self._env.name_of(incarnation.node)
            text = f"{name} is kept out even if it answers: {what}"
            yield Wait(node, WaitCause.FENCING, text, (name,), "the fencing attempt ends")
