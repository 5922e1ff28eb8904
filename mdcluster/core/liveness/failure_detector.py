"""The writer's heartbeats, failure detection and fencing.

The guarantee is that an incarnation counts as fenced only when it can no longer write. Silence
never proves that. A silent node becomes suspect and is then evicted, but everything that depends on
its end waits until a fence provider or an administrator confirms it, or until the node answers.

A provider that fences by time, such as the watchdog, relies on I/O leases. The writer sends a
heartbeat every `heartbeat_ms`. Each acknowledgement renews the writer's lease (see `Election`) and
requests an I/O lease, which the *next* heartbeat grants. That lease counts from when the node sent
the request, and a node without one suspends all writes (`io_lease.py`). So the arrival of the last
request that could be granted (`last_request_ms`) bounds how long the node may write, and providers
count from there. Two rules keep that bound valid:

* An incarnation that is marked for fencing gets no leases, although it answers heartbeats. If no
  provider can fence it, the mark is lifted for a while, since its apply may need the lease.
* A provider's confirmation is void if a newer request arrived in the meantime.

A node must not resume writing while a fence can still hit it:

* A node that answers while a provider acts on its host gets no lease until the action has ended.
* A preemption cannot be undone, so an incarnation that is locked out of a member stays out.
* A node whose fence is deferred for a member gets no lease, because it would read that member.

No provider may act on a host before it has been silent for `fence_delay_ms`. Providers are told
if only the daemon has exited, because it may restart while its host keeps running.

A node counts as having answered in a term once it has sent a `NodeReport`, and must report again
after a restart. For an array, it counts only once a report covers that array (`local/reporter.py`).
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Protocol

from mdcluster.core import watchdog_wait
from mdcluster.core.effects import NEVER, Fence
from mdcluster.core.env import Env
from mdcluster.core.events import Fenced, FencePending, FenceStarted
from mdcluster.core.liveness.connections import Connections
from mdcluster.core.messages import (
    Heartbeat,
    HeartbeatAck,
    NodeReport,
    ReportRequest,
    WitnessReport,
)
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.feature_table import Feature
from mdcluster.core.model.hazards import Hazards
from mdcluster.core.model.ids import ArrayId, Incarnation, NodeId
from mdcluster.core.model.waits import Wait, WaitCause
from mdcluster.core.quorum.election import Election
from mdcluster.core.quorum.stable_state import StableState, may_vote
from mdcluster.core.rules.cluster.fence_waits import eviction_wait_ms, silence_before_term_ms
from mdcluster.core.rules.cluster.hazards import hazards_of
from mdcluster.core.rules.cluster.votes import is_host_quorum

FENCED_INCARNATIONS_MAX = 256
WRITABLE_AGAIN_TEXT = "the state directory is writable again"


class PeerState:
    """The writer's view of another node's current incarnation, for one term."""

    def __init__(self, now_ms: int) -> None:
        self.tracked_since_ms = now_ms
        self.last_ack_ms = now_ms
        self.silent_since_ms = now_ms  # the time from which silence counts towards eviction
        self.silence_before_term_ms = 0  # for the former writer: its silence before this term began
        self.expired_tenure_ms = 0  # for the former writer: see `Election.expired_tenure_ms`
        self.prepared_ms = 0  # when the node last answered a `Prepare`
        self.acked = False  # the node has acknowledged a heartbeat in this term
        self.lease_request = 0
        self.clusterips_digest = ""
        self.commits_digest = -1
        self.caught_up = False  # the node's current daemon had all commits at some time this term
        self.storage_error = ""
        self.lacks_witness = False  # the node does not see the writer's heartbeats on the witness
        self.next_report_request_ms = 0


class DetectorHooks(Protocol):
    def check_behind(self, node: NodeId) -> None: ...
    def on_report(self, incarnation: Incarnation, is_new: Callable[[str], bool]) -> None: ...
    def on_restarted(self, incarnation: Incarnation) -> None: ...
    def on_incarnation_fenced(self, incarnation: Incarnation) -> None: ...
    def on_fence_confirmed(self, incarnation: Incarnation) -> None: ...


class FailureDetector:
    """The writer's view of the other nodes, for one term."""

    def __init__(
        self,
        env: Env,
        stable_state: StableState,
        election: Election,
        connections: Connections,
        hooks: DetectorHooks,
    ) -> None:
        self._env = env
        self._stable_state = stable_state
        self._election = election
        self._connections = connections
        self._hooks = hooks
        self._term_began_ms = env.now_ms
        self._timed_feeds_since_ms: int | None = None  # no daemon has fed late since this time
        self.up, self.incarnations = connections.up, connections.incarnations  # shared, not copied
        self.peers: dict[NodeId, PeerState] = {}
        self.reports: dict[Incarnation, NodeReport] = {}
        self.fencing: dict[Incarnation, str] = {}
        self.fenced: dict[Incarnation, str] = {}  # how each was fenced; lasts only for this term
        self._marked_for_fencing: dict[Incarnation, int] = {}  # `last_request_ms` when marked
        self.reprieved_ms: dict[Incarnation, int] = {}  # when a failed fence last lifted the mark
        self._locked_out: set[Incarnation] = set()  # preempted, but with writes that may still land

    # --- connections ---------------------------------------------------------------------

    def peer_up(self, incarnation: Incarnation, name: str, start: int) -> None:
        node, connections = incarnation.node, self._connections
        same_incarnation = self.incarnations.get(node) == incarnation
        restarted = same_incarnation and connections.start_numbers.get(node) != start
        if not same_incarnation:
            self.peers.pop(node, None)  # drop the previous incarnation's lease request
        connections.peer_up(incarnation, name, start)
        connections.daemon_exited.add(node)
        self.peers.setdefault(node, PeerState(self._env.now_ms))
        if restarted:
            self._on_daemon_restarted(incarnation)

    def _on_daemon_restarted(self, incarnation: Incarnation) -> None:
        """Forget what a peer's old daemon sent. The peer's arrays have kept running."""
        peer = self.peers[incarnation.node]
        peer.lease_request, peer.commits_digest, peer.next_report_request_ms, peer.caught_up = (
            0,
            -1,
            0,
            False,
        )
        self.reports.pop(incarnation, None)
        self._env.notify(
            "node_restarted", node=incarnation.node, name=self._env.name_of(incarnation.node)
        )
        self._hooks.on_restarted(incarnation)

    def peer_down(self, node: NodeId) -> None:
        self._connections.peer_down(node, self._last_heard_ms(node))

    def _last_heard_ms(self, node: NodeId) -> int:
        peer = self.peers.get(node)
        if peer is None or not (peer.acked or peer.silence_before_term_ms):
            return NEVER
        return peer.last_ack_ms if peer.acked else peer.last_ack_ms - peer.silence_before_term_ms

    # --- heartbeats -----------------------------------------------------------------------

    def start(self) -> None:
        """Start to track the other nodes after winning an election. Silence counts from now.

        The former writer's silence counts from its last message, since the election has already
        waited for it. It still gets at least `suspect_ms` to answer."""
        now = self._env.now_ms
        incarnations = self.running_incarnations().union(self._stable_state.cluster.writers)
        known = set(self.up) | {incarnation.node for incarnation in incarnations}
        known.discard(self._env.me.node)
        self.peers = {node: PeerState(now) for node in known}
        former, self._election.last_writer = self._election.last_writer, None
        if former is not None and former[0] in self.peers:
            node, heard_ms = former
            timing = self._env.timing
            self.peers[node].silent_since_ms = max(
                heard_ms, now + timing.suspect_ms - timing.evict_ms
            )
            self.peers[node].silence_before_term_ms = silence_before_term_ms(timing, now - heard_ms)
            self.peers[node].expired_tenure_ms = self._election.expired_tenure_ms(node)
        self.send_heartbeats()

    def close(self) -> None:
        self._env.timers.cancel(("beat",))
        self._env.timers.cancel_all("fence")

    def send_heartbeats(self) -> None:
        has_timed_feeds = self._stable_state.cluster.supports(Feature.TIMED_WATCHDOG_FEEDS)
        if has_timed_feeds and self._timed_feeds_since_ms is None:
            self._timed_feeds_since_ms = self._env.now_ms
        self._detect_silence()
        round_ = self._election.new_heartbeat_round()
        grants = self._election.ready and self._election.has_lease
        suspects = tuple(sorted(self.possibly_dead))
        for node in sorted(self.up):
            granted = self._grantable_lease_request(node) if grants else 0
            behind = node not in self.peers or not self.peers[node].caught_up
            heartbeat = Heartbeat(self._stable_state.term, round_, granted, suspects, behind)
            self._env.send(node, heartbeat, urgent=True)
        self._env.set_timer_in(("beat",), self._env.timing.heartbeat_ms)

    def _grantable_lease_request(self, node: NodeId) -> int:
        """Return the number of the node's I/O lease request if it may be granted, or else 0."""
        peer = None if self._connections.has_fence_action(node) else self.peers.get(node)
        if peer is None or self.incarnations[node] in self._marked_for_fencing:
            return 0
        if self.is_fenced_or_preempted(self.incarnations[node]):
            return 0
        return (
            0
            if self._stable_state.has_deferred_fence(self.incarnations[node])
            else peer.lease_request
        )

    def on_heartbeat_ack(self, sender: Incarnation, msg: HeartbeatAck) -> None:
        if self.is_fenced_or_preempted(sender):
            return  # without a lease, the sender keeps its writes suspended
        peer = self.peers.setdefault(sender.node, PeerState(self._env.now_ms))
        self._connections.daemon_exited.discard(sender.node)
        peer.last_ack_ms = peer.silent_since_ms = self._env.now_ms
        peer.acked = True
        peer.lease_request = msg.lease_request
        peer.clusterips_digest = msg.clusterips_digest
        peer.commits_digest = msg.digest
        peer.storage_error = msg.storage_error
        if self._connections.has_fence_action(sender.node):
            self._election.on_heartbeat_acked(sender.node, msg.round)
            return
        if sender not in self._marked_for_fencing:
            self.fencing.pop(sender, None)
        self._election.on_heartbeat_acked(sender.node, msg.round)
        if sender not in self.reports or self.reports[sender].unfinished:
            self._request_report(sender, peer)
        self._hooks.check_behind(sender.node)

    def _request_report(self, incarnation: Incarnation, peer: PeerState) -> None:
        """Ask the node for a `NodeReport`, at most once per two heartbeats."""
        if self._env.now_ms >= peer.next_report_request_ms:
            peer.next_report_request_ms = self._env.now_ms + 2 * self._env.timing.heartbeat_ms
            self._env.send(incarnation.node, ReportRequest(self._stable_state.term))

    def on_report(self, sender: Incarnation, msg: NodeReport) -> None:
        """Record the report. For each array, only the first one that covers it counts."""
        known = self.reports.get(sender)
        if known is None:
            self.reports[sender] = msg
            self._env.notify("node_reported", node=sender.node)
            self._hooks.on_report(sender, lambda array: array not in msg.unfinished)
        elif new := set(known.unfinished) - set(msg.unfinished):
            ranges = [x for x in known.suspended_ranges if x.array not in new]
            ranges += [x for x in msg.suspended_ranges if x.array in new]
            left = tuple(array for array in known.unfinished if array not in new)
            self.reports[sender] = replace(known, suspended_ranges=tuple(ranges), unfinished=left)
            self._hooks.on_report(sender, new.__contains__)

    def note_prepared(self, node: NodeId) -> None:
        if peer := self.peers.get(node):
            peer.prepared_ms = self._env.now_ms

    def on_witness_report(self, sender: Incarnation, msg: WitnessReport) -> None:
        if peer := self.peers.get(sender.node):
            peer.lacks_witness = msg.verified is None

    def has_reported(self, incarnation: Incarnation) -> bool:
        return incarnation in self.reports or incarnation == self._env.me

    def has_reported_on(self, incarnation: Incarnation, array: ArrayId) -> bool:
        report = self.reports.get(incarnation)
        return incarnation == self._env.me if report is None else array not in report.unfinished

    def alive(self, node: NodeId) -> bool:
        """Return whether `node` has acknowledged a heartbeat in this term and is not suspect."""
        if node == self._env.me.node:
            return True
        peer = self.peers.get(node)
        return bool(peer and peer.acked) and node not in self.suspects

    def is_undecided(self, incarnation: Incarnation) -> bool:
        """Return whether this term is too young to tell if the incarnation is alive."""
        peer = self.peers.get(incarnation.node)
        if peer is None or peer.acked or incarnation in self.fenced:
            return False
        return incarnation.node not in self.suspects

    def candidates(self) -> set[Incarnation]:
        """Return the incarnations that could run an array: connected, live, unfenced voters."""
        incarnations = {self._env.me}
        for node, incarnation in self.incarnations.items():
            heard = node in self.up and self.alive(node)
            if heard and may_vote(self._stable_state.cluster, node, None):
                incarnations.add(incarnation)
        return {x for x in incarnations if x not in self.fenced}

    def successor(self, cluster: ClusterState, among: set[NodeId] | None = None) -> NodeId | None:
        """Return the other electable voter with the highest priority, optionally from `among`."""
        others = [
            v
            for v in cluster.voters
            if v.node not in (None, self._env.me.node)
            and self._could_be_elected(cluster, v.node)
            and v.name not in self._env.config.revoked
            and (among is None or v.node in among)
        ]
        best = max(others, key=lambda v: (v.priority, v.name), default=None)
        return best.node if best else None

    def _could_be_elected(self, cluster: ClusterState, node: NodeId) -> bool:
        """Return whether a peer could win an election. A failed transfer suspends all writes."""
        voting = {self._env.me.node}
        voting.update(x for x in self.peers if self.alive(x) and not self.storage_error_of(x))
        return node in voting and is_host_quorum(
            cluster, voting, self._env.names, with_witness=not self.peers[node].lacks_witness
        )

    def needs_serial_suspend(self, incarnation: Incarnation) -> bool:
        """Return whether that node's md may hang if several nodes suspend ranges simultaneously."""
        if incarnation == self._env.me:
            return self._env.config.serial_suspend
        report = self.reports.get(incarnation)
        return report is None or report.serial_suspend

    def all_reported(self, state: ArrayState) -> bool:
        return all(self.has_reported_on(x, state.uuid) for x in state.running)

    def any_reported(self, state: ArrayState) -> bool:
        return any(self.has_reported_on(x, state.uuid) for x in state.running)

    # --- failure detection and fencing -----------------------------------------------------

    def running_incarnations(self) -> frozenset[Incarnation]:
        return self._stable_state.running_incarnations

    def _detect_silence(self) -> None:
        now, t = self._env.now_ms, self._env.timing
        suspects = {
            node for node, peer in self.peers.items() if now - peer.last_ack_ms > t.suspect_ms
        }
        suspects |= {incarnation.node for incarnation in self._connections.fence_actions}
        for node in sorted(suspects - self.suspects):
            self._env.notify("node_suspect", node=node, name=self._env.name_of(node))
        self._connections.suspects = frozenset(suspects)
        for incarnation in sorted(self.running_incarnations()):
            if self._must_be_fenced(incarnation):
                self.evict(incarnation)

    @property
    def suspects(self) -> frozenset[NodeId]:
        return self._connections.suspects

    @property
    def possibly_dead(self) -> frozenset[NodeId]:
        """The suspects, and the nodes that run an array but sent no `NodeReport` in this term.
        Any of them may have died with writes that reached only some members."""
        silent = {x.node for x in self.running_incarnations() if not self.has_reported(x)}
        return self.suspects | silent

    def is_connected(self, incarnation: Incarnation) -> bool:
        return self._connections.is_connected(incarnation)

    def is_silent(self, incarnation: Incarnation) -> bool:
        suspect = incarnation.node in self.suspects
        return suspect or incarnation in self.fenced or not self.is_connected(incarnation)

    def died_after_leaving(self, incarnation: Incarnation) -> bool:
        """Return whether `incarnation` runs no array, but is silent for long enough to evict.
        A commit may still be waiting for its answer."""
        return incarnation not in self.running_incarnations() and self._must_be_fenced(incarnation)

    def _must_be_fenced(self, incarnation: Incarnation) -> bool:
        if incarnation == self._env.me:
            return False
        if self.is_replaced(incarnation):
            return True
        peer = self.peers.get(incarnation.node)
        if peer is None:
            return True
        silent_ms = self._env.now_ms - peer.silent_since_ms
        # An embedded daemon whose connection has closed has probably died.
        ended = incarnation.node not in self.up and not self._env.config.arrays_outlive_daemon
        return silent_ms > eviction_wait_ms(self._env.timing, has_process_ended=ended)

    def is_replaced(self, incarnation: Incarnation) -> bool:
        """Return whether a later incarnation of the same node has replaced `incarnation`.

        The replacement must have answered in this term. If it was only seen earlier, it may be the
        older of the two, and `incarnation` may have joined without this node seeing it."""
        if incarnation.node == self._env.me.node:
            return incarnation != self._env.me
        seen, peer = self.incarnations.get(incarnation.node), self.peers.get(incarnation.node)
        return seen not in (None, incarnation) and peer is not None and peer.acked

    def mark_for_fencing(self, incarnation: Incarnation) -> None:
        """Evict an incarnation that answers heartbeats but cannot apply a commit."""
        self._marked_for_fencing.setdefault(incarnation, self.last_request_ms(incarnation))
        self.evict(incarnation)

    def can_spare(self, incarnation: Incarnation) -> bool:
        """Return whether this writer keeps its quorum if it fences `incarnation` too."""
        doomed = (x for x in (incarnation, *self.fencing, *self.fenced) if not self.is_replaced(x))
        targets = (*doomed, *self._connections.fence_actions)
        return self._election.keeps_lease_without({x.node for x in targets})

    def is_marked_for_fencing(self, incarnation: Incarnation) -> bool:
        """Return whether `incarnation` was evicted for missing commits, which it still lacks."""
        return incarnation in self._marked_for_fencing

    def unmark_for_fencing(self, incarnation: Incarnation) -> None:
        if incarnation in self._marked_for_fencing:
            del self._marked_for_fencing[incarnation]
            self.fencing.pop(incarnation, None)

    def cancel_fencing(self, incarnation: Incarnation) -> None:
        """Stop fencing `incarnation`, because it has left every array."""
        self._marked_for_fencing.pop(incarnation, None)
        self.fencing.pop(incarnation, None)

    def last_request_ms(self, incarnation: Incarnation) -> int:
        """Return when the last grantable I/O lease request of `incarnation` arrived. The earliest
        result is the start of this term, since earlier writers granted no lease after that."""
        if incarnation in self._marked_for_fencing:
            return self._marked_for_fencing[incarnation]
        peer = self.peers.get(incarnation.node)
        if peer is None:
            return self._term_began_ms
        is_current = self.incarnations.get(incarnation.node) == incarnation
        return peer.last_ack_ms if is_current else peer.tracked_since_ms

    def evict(self, incarnation: Incarnation) -> None:
        """Start to fence `incarnation`. Work that waits for it continues once it is fenced."""
        if incarnation in self.fenced or incarnation in self.fencing:
            return
        self.fencing[incarnation] = "fencing has just begun"
        if incarnation not in self._marked_for_fencing:
            self.reports.pop(incarnation, None)
        self._env.notify(
            "node_evicted", node=incarnation.node, name=self._env.name_of(incarnation.node)
        )
        self._request_fence(incarnation)

    def _request_fence(self, incarnation: Incarnation) -> None:
        request = self.fence_request(incarnation)
        if request.delay_ms:
            self._env.set_timer_in(
                ("fence", incarnation.node, incarnation.boot_id, "delay"), request.delay_ms
            )
        self._env.emit(request)

    def fence_request(self, incarnation: Incarnation, *, deferred: bool = False) -> Fence:
        voter = self._stable_state.cluster.voter(incarnation.node)
        name = voter.name if voter is not None else self._env.name_of(incarnation.node)
        succeeded_ms = self.successor_seen_ms(incarnation)
        daemon_exited = incarnation.node in self._connections.daemon_exited
        delay_ms = self._fence_delay_left_ms(incarnation)
        restart = self._stable_state.cluster.restart_of(incarnation)
        heard_ms = self.last_request_ms(incarnation)
        restart_ms = restart.window_ms if restart else 0
        return Fence(
            incarnation,
            name,
            heard_ms,
            succeeded_ms,
            daemon_exited,
            delay_ms,
            deferred,
            restart_ms,
            self._spared_ms(incarnation, restart_ms),
            hazards_of(self._stable_state.cluster, self._connections.hazards, incarnation.node),
        )

    def current_hazards(self) -> dict[NodeId, Hazards]:
        """Return the hazards of this node and of the live ones. Other reports may be outdated."""
        reports = self._connections.hazards.items()
        live = {node: hazards for node, hazards in reports if node in self.up and self.alive(node)}
        return live | {self._env.me.node: self._env.config.hazards}

    def _spared_ms(self, incarnation: Incarnation, restart_ms: int) -> int:
        """Return the needless part of the wait for a watchdog. `watchdog_wait.py` says why."""
        heard_ms, since_ms = self.last_request_ms(incarnation), self._timed_feeds_since_ms
        peer, timing = self.peers.get(incarnation.node), self._env.timing
        if peer is None or since_ms is None or heard_ms < since_ms:
            return 0
        if peer.prepared_ms > heard_ms + timing.io_lease_usable_ms:
            return 0  # Until it prepared an array, the node may have fed without a lease.
        return watchdog_wait.spared_ms(
            timing,
            self._stable_state.cluster.level,
            restart_ms=restart_ms,
            expired_ms=0 if peer.acked else peer.expired_tenure_ms,
        )

    def successor_seen_ms(self, incarnation: Incarnation) -> int:
        """Return when a later incarnation of the node was first seen, or `NEVER` if none is up."""
        return (
            self._connections.first_seen_ms[incarnation.node]
            if self.is_replaced(incarnation)
            else NEVER
        )

    def retry_fence_in(self, incarnation: Incarnation, delay_ms: int) -> None:
        self._env.set_timer_in(("fence", incarnation.node, incarnation.boot_id), delay_ms)

    def has_daemon_exited(self, incarnation: Incarnation) -> bool:
        return (
            incarnation.node in self._connections.daemon_exited
            and self.incarnations.get(incarnation.node) == incarnation
        )

    def _fence_delay_left_ms(self, incarnation: Incarnation) -> int:
        silent_ms = self._env.now_ms - self.last_request_ms(incarnation)
        peer = self.peers.get(incarnation.node)
        if peer is not None and not peer.acked:
            silent_ms += peer.silence_before_term_ms
        return max(self._env.timing.fence_delay_ms - silent_ms, 0)

    def on_fence_started(self, ev: FenceStarted) -> None:
        self._connections.on_fence_started(ev)
        if ev.incarnation in self.fencing:
            self.fencing[ev.incarnation] = ev.what

    def is_fenced_or_preempted(self, incarnation: Incarnation) -> bool:
        return incarnation in self.fenced or incarnation in self._locked_out

    def is_being_cut_off(self, incarnation: Incarnation) -> bool:
        """Return whether a fence is under way that may already have taken the node's disks."""
        is_acted_on = self._connections.has_fence_action(incarnation.node)
        return is_acted_on or incarnation in self._locked_out

    def may_have_been_hit(self, incarnation: Incarnation) -> bool:
        """Return whether a provider has acted on the incarnation or its host, or is free to."""
        evicted = (x for x in self.fencing if not self.is_replaced(x))
        due = (x for x in evicted if not self._fence_delay_left_ms(x))
        targets = {*due, *self._connections.fence_actions, *self._stable_state.with_deferred_fence}
        is_target = any(x.node == incarnation.node for x in targets)
        return is_target or self.is_fenced_or_preempted(incarnation)

    def on_fence_pending(self, ev: FencePending) -> None:
        self._connections.on_fence_ended(ev)
        if self._has_fence_of_live_node_failed(ev):
            self.unmark_for_fencing(ev.incarnation)
            self.reprieved_ms[ev.incarnation] = self._env.now_ms
        if ev.incarnation in self.fencing:
            self.fencing[ev.incarnation] = ev.why
            if ev.locked_out:
                self._locked_out.add(ev.incarnation)
            longest_ms = self._env.timing.retry_max_ms
            retry_ms = min(ev.retry_ms or longest_ms, longest_ms)
            self.retry_fence_in(ev.incarnation, retry_ms)

    def _has_fence_of_live_node_failed(self, ev: FencePending) -> bool:
        """Return whether the node still answers, and no provider has hit it or will end it."""
        incarnation = ev.incarnation
        return (
            self.is_marked_for_fencing(incarnation)
            and not self._env.timing.watchdog_ms
            and not (ev.retry_ms or ev.stopped or ev.unreachable or ev.locked_out)
            and not (self._fence_delay_left_ms(incarnation) or incarnation in self._locked_out)
            and self.is_connected(incarnation)
            and self._env.now_ms - self._last_heard_ms(incarnation.node)
            <= self._env.timing.suspect_ms
        )

    def on_fence_timer(self, incarnation: Incarnation) -> None:
        if incarnation in self.fencing:
            self._request_fence(incarnation)

    def on_confirmed(self, ev: Fenced) -> None:
        self._connections.on_fence_ended(ev)
        if ev.deferred or ev.incarnation not in self.fencing:
            return  # the eviction was cancelled, or `writer/deferred_fences.py` handles this result
        if ev.last_request_ms == self.last_request_ms(ev.incarnation):
            self._record_fenced(ev.incarnation, ev.how)
        else:
            self._request_fence(ev.incarnation)  # the node answered meanwhile, so fence it anew

    def _record_fenced(self, incarnation: Incarnation, how: str) -> None:
        del self.fencing[incarnation]
        self._marked_for_fencing.pop(incarnation, None)
        self._locked_out.discard(incarnation)
        if len(self.fenced) >= FENCED_INCARNATIONS_MAX:
            del self.fenced[next(iter(self.fenced))]
        self.fenced[incarnation] = how
        self.reports.pop(incarnation, None)
        self._env.notify("node_fenced", node=incarnation.node, how=how)
        self._hooks.on_incarnation_fenced(incarnation)

    def confirm_fence(self, incarnation: Incarnation) -> None:
        """Accept an administrator's word that `incarnation` is dead, unless it still answers."""
        if self.incarnations.get(incarnation.node) == incarnation and self.alive(incarnation.node):
            return
        self._hooks.on_fence_confirmed(incarnation)
        if incarnation in self.fencing:
            self._record_fenced(incarnation, "confirmed by an administrator")

    def storage_error_of(self, node: NodeId) -> str | None:
        """Return why a live node cannot write its state directory, or None if it can."""
        return self.peers[node].storage_error if node in self.peers and self.alive(node) else None

    def waiting(self) -> list[Wait]:
        out = [
            Wait(
                node,
                WaitCause.STATE_DIRECTORY,
                why,
                (self._env.name_of(node),),
                WRITABLE_AGAIN_TEXT,
            )
            for node in sorted(self.peers)
            if (why := self.storage_error_of(node))
        ]
        ends = (
            "its host is restarted"
            if self._env.config.arrays_outlive_daemon
            else "its daemon is restarted"
        )
        out.extend(self._connections.waiting())
        preempted = dict.fromkeys(self._locked_out, "its reservation key is preempted")
        for incarnation, how in sorted((preempted | self.fenced).items()):
            if self.is_connected(incarnation):
                name = self._env.name_of(incarnation.node)
                text = (
                    f"the node is still connected but was declared fenced ({how}); its writes are "
                    "suspended"
                )
                out.append(Wait(incarnation.node, WaitCause.LEASE, text, (name,), ends))
        return out
