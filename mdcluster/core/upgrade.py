"""Rolling upgrades and online changes of timings.

* The writer raises the feature level once every node is connected and offers the new level.
* A cluster that is stored below the floor uses the floor's records at once. Its stored level rises
  like any other. A node never raises it alone, or one commit version would have two states.
* No node offers a level below the floor. Below the floor, a daemon of the previous release would
  still act on the stored level, so only daemons of this release connect there.
* A node with `feature_level_max` offers no higher level, as the previous release would. So one such
  node holds the whole cluster, under a writer of either release, and keeps the way back open. The
  setting never lowers a level that the cluster has reached, and holds none below the floor.
* A change that needs a higher level than the cluster may use is refused.
* A node follows the timings of the newest cluster entry that it has stored.
* The writer begins a change of timings once the settings files of all voters agree. It completes
  the change once every node has stored both old and new timings, and all earlier leases have ended.
* A node gets a vote only after it has stored the timings in force.

`writer/upgrade_reconciler.py` has the writer's side.
"""

from collections.abc import Callable, Collection
from dataclasses import replace

from mdcluster.core.config import NodeConfig
from mdcluster.core.effects import Send
from mdcluster.core.env import Env
from mdcluster.core.events import PeerUp, TimingChanged
from mdcluster.core.joint_timing import committed_values, effective_timing, with_committed_values
from mdcluster.core.liveness.connections import Connections
from mdcluster.core.messages import NodeProfile
from mdcluster.core.model.changes import Change, Reconfigure
from mdcluster.core.model.cluster import ClusterState, Entry
from mdcluster.core.model.cures import steps_to_raise_level
from mdcluster.core.model.features import FLOOR_FEATURE_LEVEL, MAX_FEATURE_LEVEL, required_level
from mdcluster.core.model.ids import CLUSTER_KEY, Incarnation, NodeId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.model.waits import Wait, WaitCause
from mdcluster.core.quorum.election import Election
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.timing import Timing

TIMER = "profile"


def offered_level(config: NodeConfig, cluster: ClusterState) -> int:
    """Return the highest feature level that this node offers to its peers."""
    if cluster.is_below_floor:
        return MAX_FEATURE_LEVEL
    return max(config.feature_level_max, cluster.usable_level)


def offered_levels(config: NodeConfig, cluster: ClusterState) -> tuple[int, int]:
    """Return the lowest and the highest feature level that this node offers to its peers."""
    lowest = MAX_FEATURE_LEVEL if cluster.is_below_floor else cluster.usable_level
    return lowest, offered_level(config, cluster)


def peer_acts_below_floor(cluster: ClusterState, lowest: int, *, has_cluster: bool) -> bool:
    """Return whether a peer whose offer begins at `lowest` would act on a level below the floor.

    Only an earlier release offers such a level. That is harmless if this node can give it a
    cluster entry at the floor, or if both nodes are new and will agree on their first level.
    """
    is_new_cluster = not (cluster.uuid or has_cluster)
    return max(lowest, cluster.level) < FLOOR_FEATURE_LEVEL and not is_new_cluster


def why_needs_upgrade(
    changes: tuple[Change, ...],
    cluster: ClusterState,
    behind: Callable[[int], list[str]] = lambda _: [],
    holders: Callable[[int], Collection[str]] = lambda _: (),
) -> Refusal | None:
    """Return why the feature level forbids `changes`. `behind` names the outdated nodes."""
    if cluster.usable_level >= MAX_FEATURE_LEVEL or not cluster.uuid:
        return None
    level = required_level(tuple(x for x in changes if not isinstance(x, Reconfigure)))
    if level <= cluster.usable_level:
        return None
    step = steps_to_raise_level(behind(level), holders(level)) or "try again in a moment"
    cause = f"this needs feature level {level}, and the cluster is at {cluster.level}"
    return Refusal(Code.NEEDS_UPGRADE, cause, step)


class Upgrade:
    def __init__(
        self, env: Env, stable_state: StableState, election: Election, connections: Connections
    ) -> None:
        self._env = env
        self._stable_state = stable_state
        self._election = election
        self._connections = connections
        self._local_timing = env.timing  # these timings apply until the cluster commits its own
        self.configured_timing = committed_values(env.config.configured_timing or env.timing)
        self._program_version = env.config.version
        self.overrides_committed_timing = env.config.reset_timing
        offered = offered_level(env.config, stable_state.cluster)
        self.feature_levels: dict[NodeId, int] = {env.me.node: offered}
        self.profiles: dict[NodeId, NodeProfile] = {env.me.node: self._own_profile()}
        self._adopt_timing()

    def on_peer_up(self, ev: PeerUp) -> None:
        self.feature_levels[ev.incarnation.node] = ev.level
        self.profiles.pop(ev.incarnation.node, None)
        self._send_profile_to(ev.incarnation.node)

    def on_profile(self, sender: Incarnation, msg: NodeProfile) -> None:
        self.profiles[sender.node] = msg
        self._connections.hazards[sender.node] = msg.hazards

    def _send_profile_to(self, peer: NodeId) -> None:
        self._env.emit(Send(peer, self._own_profile(), urgent=True))

    def on_timing_changed(self, ev: TimingChanged) -> None:
        if not self.overrides_committed_timing:
            self.configured_timing = committed_values(ev.timing)
            self.profiles[self._env.me.node] = self._own_profile()
            self.send_profile()

    def _own_profile(self) -> NodeProfile:
        return NodeProfile(
            0, self._program_version, self.configured_timing, self._env.config.hazards
        )

    def send_profile(self) -> None:
        for peer in sorted(self._connections.up):
            self._send_profile_to(peer)
        self._schedule_profile_resend()

    def _schedule_profile_resend(self) -> None:
        """Schedule resending this node's configured timings, unless they are already in force."""
        if self._stable_state.cluster.timing not in ((), self.configured_timing):
            self._env.set_timer_in((TIMER,), self._env.timing.retry_max_ms)

    def on_cluster_stored(self) -> None:
        election, before = self._election, self._env.timing
        granted_ms = election.lease_until_ms
        self._adopt_timing()
        if self._env.timing != before and election.is_writer:
            # Keep the writer's lease: under the new timings it could end before the next heartbeat.
            election.lease_floor_ms = granted_ms
            self._env.set_timer_in(("beat",), 0)

    def _adopt_timing(self) -> None:
        cluster = self._stable_state.cluster
        if cluster.timing in ((), self.configured_timing) and not cluster.next_timing:
            self.overrides_committed_timing = False
        if not self.overrides_committed_timing:
            self._env.timing = self.committed_timing
        self._schedule_profile_resend()

    @property
    def committed_timing(self) -> Timing:
        return effective_timing(self._stable_state.cluster, self._local_timing)

    @property
    def timing_before_change(self) -> Timing:
        """The committed timings, ignoring any change in progress. A new peer must match them."""
        return with_committed_values(
            self._local_timing,
            () if self.overrides_committed_timing else self._stable_state.cluster.timing,
        )

    def voters_and_array_users(self) -> dict[NodeId, str]:
        """Return the names of all voters and of all nodes that run an array, by node ID."""
        stable_state = self._stable_state
        running_nodes = {
            x.node: self._env.name_of(x.node) for x in stable_state.running_incarnations
        }
        return running_nodes | {
            v.node: v.name for v in stable_state.cluster.voters if v.node is not None
        }

    def nodes_below_level(self, level: int) -> list[str]:
        """Return the names of the nodes that do not support `level` or are not connected."""
        present = {n: self._env.name_of(n) for n in (*self._connections.up, self._env.me.node)}
        names = {name for n, name in present.items() if self.feature_levels[n] < level}
        names |= {name for n, name in self.voters_and_array_users().items() if n not in present}
        names |= {x.name for x in self._env.config.node_specs if x.spectator} - set(
            present.values()
        )
        return sorted(names)

    def refusal(self, changes: tuple[Change, ...], cluster: ClusterState) -> Refusal | None:
        return why_needs_upgrade(changes, cluster, self.nodes_below_level, self.holders_below)

    def holders_below(self, level: int) -> set[str]:
        """Return the names of the nodes that run this node's release, but do not offer `level`."""
        release, offered = self._env.config.version, self.feature_levels
        upgraded = (
            node for node, one in self.profiles.items() if release and one.version == release
        )
        return {self._env.name_of(node) for node in upgraded if offered.get(node, level) < level}

    def nodes_with_other_timing(self) -> list[str]:
        agree = {
            n for n, profile in self.profiles.items() if profile.timing == self.configured_timing
        }
        agree &= {*self._connections.up, self._env.me.node}
        return sorted(name for n, name in self.voters_and_array_users().items() if n not in agree)

    def waiting(self) -> list[Wait]:
        cluster = self._stable_state.cluster
        if cluster.next_timing:
            present = {*self._connections.up, self._env.me.node}
            names = sorted(
                name for n, name in self.voters_and_array_users().items() if n not in present
            )
            text = "the cluster is changing its timings"
            ends = "every voter has stored them and the old leases have expired"
        elif cluster.timing not in ((), self.configured_timing):
            names = self.nodes_with_other_timing()
            text = f"the [timing] settings of {self._env.name} are not in force yet"
            ends = "every voter is running and has loaded the same values (mdcadm --reload)"
        else:
            return []
        text += f"; waiting for {', '.join(names)}" if names else ""
        return [Wait(CLUSTER_KEY, WaitCause.TIMING, text, tuple(names), ends)]

    def with_initial_level(self, entry: Entry) -> Entry:
        """Give the first cluster entry the highest feature level that all known nodes support."""
        if not isinstance(entry.state, ClusterState):
            return entry
        level = min(self.feature_levels.values())
        state = replace(entry.state, level=level, timing=committed_values(self._local_timing))
        return replace(entry, state=state)
