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
from mdcluster.core.features import FIRST_LEVEL, LEVEL, required_level
from mdcluster.core.joint_timing import JointTiming, in_force, values_of, with_values
from mdcluster.core.leader.tracks import Stage
from mdcluster.core.messages import Profile
from mdcluster.core.model import (
    CLUSTER_KEY,
    ZERO,
    Change,
    ClusterState,
    Entry,
    Life,
    NodeId,
    Reconfigure,
)
from mdcluster.core.reasons import Code, Reason
from mdcluster.core.timing import Timing
from mdcluster.core.waits import Cause, Wait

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
        self._local = node.env.timing  # these timings apply until the cluster commits its own
        self._configured = values_of(configured)
        self._version = version
        self.resetting = reset
        self.levels: dict[NodeId, int] = {node.me.node: LEVEL}
        self.profiles: dict[NodeId, Profile] = {node.me.node: self._profile()}
        self._expired_ms: int | None = None  # when all leases from before the joint timings end
        self._stored: tuple[object, ...] = ()  # the term and timings of the cluster entry
        self._changed_at = ZERO  # the version of the first cluster entry that matched `_stored`
        self._follow()

    # --- on every node --------------------------------------------------------------------

    def on_peer_up(self, ev: PeerUp) -> None:
        self.levels[ev.life.node] = ev.level
        self.profiles.pop(ev.life.node, None)
        self._env.send(ev.life.node, self._profile(), urgent=True)

    def on_profile(self, sender: Life, msg: Profile) -> None:
        self.profiles[sender.node] = msg

    def on_timing_changed(self, ev: TimingChanged) -> None:
        if not self.resetting:
            self._configured = values_of(ev.timing)
            self.profiles[self._env.me.node] = self._profile()
            self.announce()

    def _profile(self) -> Profile:
        return Profile(0, self._version, self._configured)

    def announce(self) -> None:
        for peer in sorted(self._node.membership.up):
            self._env.send(peer, self._profile(), urgent=True)
        self._announce_again()

    def _announce_again(self) -> None:
        """Schedule another `Profile` while its timings are not in force, in case it gets lost."""
        if self._node.ledger.cluster.timing not in ((), self._configured):
            self._env.after((TIMER,), self._env.timing.retry_max_ms)

    def on_cluster(self) -> None:
        """Follow the timings of a newly stored cluster entry."""
        election, before = self._node.election, self._env.timing
        granted_ms = election.lease_until_ms
        cluster, stamp = self._node.ledger.cluster, self._node.ledger.stamp(CLUSTER_KEY)
        if (stored := (stamp.term, cluster.timing, cluster.next_timing)) != self._stored:
            self._stored, self._changed_at, self._expired_ms = stored, stamp, None
        self._follow()
        if self._env.timing != before and election.is_writer:
            # Keep the granted lease, since a shorter lease could end before the next heartbeat.
            election.lease_floor_ms = granted_ms
            self._env.after(("beat",), 0)

    def _follow(self) -> None:
        cluster = self._node.ledger.cluster
        if cluster.timing in ((), self._configured) and not cluster.next_timing:
            self.resetting = False
        if not self.resetting:
            self._env.timing = self.committed_timing
        self._announce_again()

    @property
    def committed_timing(self) -> Timing:
        return in_force(self._node.ledger.cluster, self._local)

    @property
    def base_timing(self) -> Timing:
        """The committed timings, ignoring any change in progress. A new peer must match them."""
        return with_values(self._local, () if self.resetting else self._node.ledger.cluster.timing)

    def _participants(self) -> dict[NodeId, str]:
        """Return the nodes whose leases matter, with their names: voters and nodes with arrays."""
        ledger = self._node.ledger
        runners = {life.node: self._env.name_of(life.node) for life in ledger.runners}
        return runners | {v.node: v.name for v in ledger.cluster.voters if v.node is not None}

    def behind(self, level: int) -> list[str]:
        """Return the names of the nodes that do not support `level` or are not connected."""
        node = self._node
        present = {n: self._env.name_of(n) for n in (*node.membership.up, node.me.node)}
        names = {name for n, name in present.items() if self.levels[n] < level}
        names |= {name for n, name in self._participants().items() if n not in present}
        names |= {x.name for x in node.lines if x.spectator} - set(present.values())
        return sorted(names)

    def refusal(self, changes: tuple[Change, ...], cluster: ClusterState) -> str:
        """Return why the feature level of `cluster` forbids these changes, or ''."""
        return level_refusal(changes, cluster, self.behind)

    def _disagreeing(self) -> list[str]:
        """Return the names of the nodes that are not known to have this node's timing settings."""
        agree = {n for n, profile in self.profiles.items() if profile.timing == self._configured}
        agree &= {*self._node.membership.up, self._env.me.node}
        return sorted(name for n, name in self._participants().items() if n not in agree)

    def waiting(self) -> list[Wait]:
        cluster = self._node.ledger.cluster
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
        return [Wait(CLUSTER_KEY, Cause.TIMING, text, tuple(names), ends)]

    # --- on the writer --------------------------------------------------------------------

    def bootstrap(self, entry: Entry) -> Entry:
        """Give the first cluster entry the highest feature level that all known nodes support."""
        level = min(self.levels.values())
        if level == FIRST_LEVEL or not isinstance(entry.state, ClusterState):
            return entry
        state = replace(entry.state, level=level, timing=values_of(self._local))
        return replace(entry, state=state)

    def tend(self) -> None:
        track = self._node.commits.tracks.get(CLUSTER_KEY)
        if track is None or track.stage is not Stage.IDLE or track.queue or track.ask or track.open:
            return
        if change := self._next_step(self._node.ledger.cluster):
            self._node.commits.own(change)

    def _next_step(self, cluster: ClusterState) -> Reconfigure | None:
        if cluster.next_timing:
            return Reconfigure(cluster.level, cluster.next_timing) if self._may_finish() else None
        if cluster.level < LEVEL and not self.behind(LEVEL):
            return Reconfigure(LEVEL, values_of(self.base_timing))
        if cluster.timing in ((), self._configured) or self._disagreeing():
            return None
        change = Reconfigure(cluster.level, cluster.timing, self._configured)
        return change if self._stored_everywhere() else None

    def _may_finish(self) -> bool:
        if not self._stored_everywhere():
            return False
        if self._expired_ms is None:
            timing = self.committed_timing
            assert isinstance(timing, JointTiming)
            self._expired_ms = self._env.now_ms + timing.expiry_ms
        return self._env.now_ms >= self._expired_ms

    def _stored_everywhere(self) -> bool:
        return all(self.has_stored(node) for node in sorted(self._participants()))

    def has_stored(self, node: NodeId) -> bool:
        """Return whether `node` has acknowledged the committed timings, and resend them if not."""
        commits = self._node.commits
        track = commits.tracks[CLUSTER_KEY]
        stored = node in track.held_by or any(
            life.node == node and stamp >= self._changed_at
            for life, stamp in track.applied_by.items()
        )
        if not stored and self._node.membership.alive(node):
            commits.catch_up(node)
        return stored
