"""Rolling upgrades and online changes of timings.

* The writer raises the feature level once every node is connected and supports the new level.
* A change that needs a higher level than the committed one is refused.
* A node follows the timings of the newest cluster entry that it has stored.
* The writer begins a change of timings once the settings files of all voters agree. It completes
  the change once every node has stored the joint timings and all earlier leases have expired.
* A node gets a vote only after it has stored the timings in force.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from mdcluster.core.events import PeerUp, TimingChanged
from mdcluster.core.joint_timing import JointTiming, effective_timing, values_of, with_values
from mdcluster.core.leader.commit.pipeline import Stage
from mdcluster.core.messages import NodeProfile
from mdcluster.core.model.changes import Change, Reconfigure
from mdcluster.core.model.cluster import ClusterState, Entry
from mdcluster.core.model.features import FIRST_LEVEL, LEVEL, required_level
from mdcluster.core.model.ids import CLUSTER_KEY, ZERO_VERSION, Incarnation, NodeId
from mdcluster.core.model.reasons import Code, Reason
from mdcluster.core.model.waits import Wait, WaitCause
from mdcluster.core.timing import Timing

if TYPE_CHECKING:
    from mdcluster.core.node import Node

TIMER = "profile"


def level_refusal(
    changes: tuple[Change, ...],
    cluster: ClusterState,
    behind: Callable[[int], list[str]] = lambda _: [],
) -> str:
    """Return why the feature level forbids `changes`, or ''. `behind` names the outdated nodes."""
    if cluster.level >= LEVEL or not cluster.uuid:
        return ""
    level = required_level(tuple(x for x in changes if not isinstance(x, Reconfigure)))
    if level <= cluster.level:
        return ""
    names = ", ".join(behind(level))
    step = f"upgrade and start mdclusterd on {names}" if names else "try again in a moment"
    cause = f"this needs feature level {level}, and the cluster is at {cluster.level}"
    return Reason(Code.NEEDS_UPGRADE, cause, step)


class Upgrade:
    """One node's view of the program versions, feature levels and timings of all nodes."""

    def __init__(self, node: "Node", configured: Timing, version: str, *, reset: bool) -> None:
        """`reset` ignores the committed timings until they equal the configured timings."""
        self._node = node
        self._env = node.env
        self._local_timing = (
            node.env.timing
        )  # these timings apply until the cluster commits its own
        self._configured = values_of(configured)
        self._version = version
        self.resetting = reset
        self.levels: dict[NodeId, int] = {node.me.node: LEVEL}
        self.profiles: dict[NodeId, NodeProfile] = {node.me.node: self._profile()}
        self._old_leases_end_ms: int | None = (
            None  # when all leases from before the joint timings end
        )
        self._stored: tuple[object, ...] = ()  # the term and timings of the cluster entry
        self._changed_at = (
            ZERO_VERSION  # the version of the first cluster entry that matched `_stored`
        )
        self._adopt_timing()

    # --- on every node --------------------------------------------------------------------

    def on_peer_up(self, ev: PeerUp) -> None:
        self.levels[ev.incarnation.node] = ev.level
        self.profiles.pop(ev.incarnation.node, None)
        self._env.send(ev.incarnation.node, self._profile(), urgent=True)

    def on_profile(self, sender: Incarnation, msg: NodeProfile) -> None:
        self.profiles[sender.node] = msg

    def on_timing_changed(self, ev: TimingChanged) -> None:
        if not self.resetting:
            self._configured = values_of(ev.timing)
            self.profiles[self._env.me.node] = self._profile()
            self.announce()

    def _profile(self) -> NodeProfile:
        return NodeProfile(0, self._version, self._configured)

    def announce(self) -> None:
        for peer in sorted(self._node.membership.up):
            self._env.send(peer, self._profile(), urgent=True)
        self._announce_again()

    def _announce_again(self) -> None:
        """Schedule another `NodeProfile` while its timings are not in force, in case it gets lost."""
        if self._node.stable_state.cluster.timing not in ((), self._configured):
            self._env.set_timer_in((TIMER,), self._env.timing.retry_max_ms)

    def on_cluster(self) -> None:
        """Follow the timings of a newly stored cluster entry."""
        election, before = self._node.election, self._env.timing
        granted_ms = election.lease_until_ms
        cluster, version = (
            self._node.stable_state.cluster,
            self._node.stable_state.version(CLUSTER_KEY),
        )
        if (stored := (version.term, cluster.timing, cluster.next_timing)) != self._stored:
            self._stored, self._changed_at, self._old_leases_end_ms = stored, version, None
        self._adopt_timing()
        if self._env.timing != before and election.is_writer:
            # Keep the granted lease, since a shorter lease could end before the next heartbeat.
            election.lease_floor_ms = granted_ms
            self._env.set_timer_in(("beat",), 0)

    def _adopt_timing(self) -> None:
        cluster = self._node.stable_state.cluster
        if cluster.timing in ((), self._configured) and not cluster.next_timing:
            self.resetting = False
        if not self.resetting:
            self._env.timing = self.committed_timing
        self._announce_again()

    @property
    def committed_timing(self) -> Timing:
        return effective_timing(self._node.stable_state.cluster, self._local_timing)

    @property
    def base_timing(self) -> Timing:
        """The committed timings, ignoring any change in progress. A new peer must match them."""
        return with_values(
            self._local_timing, () if self.resetting else self._node.stable_state.cluster.timing
        )

    def _participants(self) -> dict[NodeId, str]:
        """Return the nodes whose leases matter, with their names: voters and nodes with arrays."""
        stable_state = self._node.stable_state
        running_nodes = {
            incarnation.node: self._env.name_of(incarnation.node)
            for incarnation in stable_state.running_incarnations
        }
        return running_nodes | {
            v.node: v.name for v in stable_state.cluster.voters if v.node is not None
        }

    def nodes_below_level(self, level: int) -> list[str]:
        """Return the names of the nodes that do not support `level` or are not connected."""
        node = self._node
        present = {n: self._env.name_of(n) for n in (*node.membership.up, node.me.node)}
        names = {name for n, name in present.items() if self.levels[n] < level}
        names |= {name for n, name in self._participants().items() if n not in present}
        names |= {x.name for x in node.config.node_specs if x.spectator} - set(present.values())
        return sorted(names)

    def refusal(self, changes: tuple[Change, ...], cluster: ClusterState) -> str:
        """Return why the feature level of `cluster` forbids these changes, or ''."""
        return level_refusal(changes, cluster, self.nodes_below_level)

    def _disagreeing(self) -> list[str]:
        """Return the names of the nodes that are not known to have this node's timing settings."""
        agree = {n for n, profile in self.profiles.items() if profile.timing == self._configured}
        agree &= {*self._node.membership.up, self._env.me.node}
        return sorted(name for n, name in self._participants().items() if n not in agree)

    def waiting(self) -> list[Wait]:
        cluster = self._node.stable_state.cluster
        if cluster.next_timing:
            present = {*self._node.membership.up, self._env.me.node}
            names = sorted(name for n, name in self._participants().items() if n not in present)
            text = "the cluster is changing its timings"
            ends = "every voter has stored them and the old leases have expired"
        elif cluster.timing not in ((), self._configured):
            names = self._disagreeing()
            text = f"the [timing] settings of {self._env.name} are not in force yet"
            ends = "every voter is running and has loaded the same values (mdcadm --reload)"
        else:
            return []
        text += f"; waiting for {', '.join(names)}" if names else ""
        return [Wait(CLUSTER_KEY, WaitCause.TIMING, text, tuple(names), ends)]

    # --- on the writer --------------------------------------------------------------------

    def bootstrap(self, entry: Entry) -> Entry:
        """Give the first cluster entry the highest feature level that all known nodes support."""
        level = min(self.levels.values())
        if level == FIRST_LEVEL or not isinstance(entry.state, ClusterState):
            return entry
        state = replace(entry.state, level=level, timing=values_of(self._local_timing))
        return replace(entry, state=state)

    def reconcile(self) -> None:
        pipeline = self._node.commits.pipelines.get(CLUSTER_KEY)
        if (
            pipeline is None
            or pipeline.stage is not Stage.IDLE
            or pipeline.queue
            or pipeline.proposal
            or pipeline.unapplied
        ):
            return
        if change := self._next_step(self._node.stable_state.cluster):
            self._node.commits.propose_internal(change)

    def _next_step(self, cluster: ClusterState) -> Reconfigure | None:
        if cluster.next_timing:
            return Reconfigure(cluster.level, cluster.next_timing) if self._may_finish() else None
        if cluster.level < LEVEL and not self.nodes_below_level(LEVEL):
            return Reconfigure(LEVEL, values_of(self.base_timing))
        if cluster.timing in ((), self._configured) or self._disagreeing():
            return None
        change = Reconfigure(cluster.level, cluster.timing, self._configured)
        return change if self._stored_everywhere() else None

    def _may_finish(self) -> bool:
        if not self._stored_everywhere():
            return False
        if self._old_leases_end_ms is None:
            timing = self.committed_timing
            assert isinstance(timing, JointTiming)
            self._old_leases_end_ms = self._env.now_ms + timing.expiry_ms
        return self._env.now_ms >= self._old_leases_end_ms

    def _stored_everywhere(self) -> bool:
        return all(self.has_stored(node) for node in sorted(self._participants()))

    def has_stored(self, node: NodeId) -> bool:
        """Return whether `node` has acknowledged the committed timings, and resend them if not."""
        commits = self._node.commits
        pipeline = commits.pipelines[CLUSTER_KEY]
        stored = node in pipeline.stored_by or any(
            incarnation.node == node and version >= self._changed_at
            for incarnation, version in pipeline.applied_by.items()
        )
        if not stored and self._node.membership.alive(node):
            commits.catch_up(node)
        return stored
