"""Heartbeats, I/O leases, failure detection and fencing.

The guarantee is that an incarnation counts as fenced only when it can no longer write. Silence
never proves that. A silent node becomes suspect and is then evicted, but everything that depends on
its end waits until a fence provider or an administrator confirms it, or until the node answers.

A provider that fences by time, such as the watchdog, relies on I/O leases. The writer sends a
heartbeat every `heartbeat_ms`. Each acknowledgement renews the writer's lease (`election.py`) and
requests an I/O lease, which the *next* heartbeat grants. That lease counts from when the node sent
the request, and a node without one suspends all writes. So the arrival of the last request that
could be granted (`heard_ms`) bounds how long the node may write, and providers count from there.
Two rules keep that bound valid:

* An incarnation that is marked for fencing gets no more leases, although it answers heartbeats.
* A provider's confirmation is void if a newer request arrived in the meantime.

A node must not resume writing while a fence can still hit it:

* A node that answers while a provider acts on its host gets no lease until the action has ended.
* A preemption cannot be undone, so an incarnation that is locked out of a member stays out.
* A node whose fence is deferred for a member gets no lease, because it would read that member.

No provider may act on a host before it has been silent for `fence_delay_ms`. Providers are told
if only the daemon has exited, because it may restart while its host keeps running.

A node counts as having answered in a term once it has sent a `NodeReport`. It reports only after its
own copying has ended and it has caught up on inherited arrays. A restarted daemon reports again.
"""

from mdcluster.core.effects import NEVER, Fence, SuspendAllWrites
from mdcluster.core.env import Env
from mdcluster.core.events import Fenced, FencePending, FenceStarted, Preempted
from mdcluster.core.leader.writer import Writer
from mdcluster.core.messages import Heartbeat, HeartbeatAck, NodeReport, ReportRequest
from mdcluster.core.model.ids import Incarnation, NodeId
from mdcluster.core.model.waits import Wait, WaitCause
from mdcluster.core.quorum.election import Election
from mdcluster.core.quorum.stable_state import StableState

CLEAN_CLOSE_WINDOW_MS = 1_000
"""A connection that ends this soon after the last message was closed by the peer's kernel.
A connection that only falls silent lasts three times as long (`link_timeout_ms` in `mesh/options.py`)."""
LEASE_REQUESTS_MAX = 64
FENCED_MAX = 256
WRITABLE = "the state directory is writable again"


class PeerState:
    """The writer's view of another node's current incarnation, for one term."""

    def __init__(self, now_ms: int) -> None:
        self.since_ms = now_ms
        self.last_ack_ms = now_ms
        self.silent_since_ms = now_ms  # the time from which silence counts towards eviction
        self.silence_before_term_ms = (
            0  # how long the former writer was already silent when this term began
        )
        self.acked = False  # the node has acknowledged a heartbeat in this term
        self.lease_request = 0
        self.clusterips_digest = ""
        self.digest = -1
        self.caught_up = False  # the node's current daemon had all commits at some time this term
        self.storage_error = ""
        self.next_query_ms = 0


class Membership:
    """One node's I/O lease and, while the node is the writer, its failure detector."""

    def __init__(
        self,
        env: Env,
        stable_state: StableState,
        election: Election,
        writer: Writer,
        *,
        arrays_outlive_daemon: bool,
    ) -> None:
        """`arrays_outlive_daemon` means that arrays keep running after their daemon exits (kernel driver)."""
        self._env = env
        self._stable_state = stable_state
        self._election = election
        self._writer = writer
        self._arrays_outlive_daemon = arrays_outlive_daemon
        self._start_numbers: dict[NodeId, int] = {}  # the start number of each node's latest daemon
        self.incarnations: dict[
            NodeId, Incarnation
        ] = {}  # the incarnation that each node last connected with
        self._first_seen_ms = {
            env.me.node: env.now_ms
        }  # when each current incarnation was first seen
        self.up: set[NodeId] = set()
        # Nodes whose daemon has exited on a running host, or has connected but not answered yet.
        self._daemon_exited: set[NodeId] = set()
        # The next fields are used only while this node is the writer.
        self.peers: dict[NodeId, PeerState] = {}
        self.reports: dict[Incarnation, NodeReport] = {}
        self.fencing: dict[Incarnation, str] = {}
        self.fenced: dict[Incarnation, str] = {}
        self._marked_for_fencing: dict[
            Incarnation, int
        ] = {}  # the frozen `last_request_ms` of nodes marked for fencing
        self._locked_out: set[Incarnation] = (
            set()
        )  # preempted incarnations whose writes may still land
        self._term_began_ms = 0  # when this node's term as writer began
        # The remaining fields are used in every role.
        self._fence_actions: dict[
            Incarnation, str
        ] = {}  # running fence actions, which may outlast the term
        self.suspects: frozenset[NodeId] = frozenset()
        self._lease_request = 0
        self._request_sent_ms: dict[int, int] = {}
        self._granted_until_ms = 0
        self.all_suspended = False
        self.storage_error = ""  # why this node cannot write its state directory
        self.reboot_reason = (
            ""  # why this node needs a reboot; if set, it requests no more I/O leases
        )

    # --- connections ---------------------------------------------------------------------

    def peer_up(self, incarnation: Incarnation, name: str, start: int) -> None:
        same_incarnation = self.incarnations.get(incarnation.node) == incarnation
        restarted = same_incarnation and self._start_numbers.get(incarnation.node) != start
        if not same_incarnation:
            self._first_seen_ms[incarnation.node] = self._env.now_ms
            self.peers.pop(incarnation.node, None)  # drop the previous incarnation's lease request
        self.incarnations[incarnation.node] = incarnation
        self._start_numbers[incarnation.node] = start
        self.up.add(incarnation.node)
        self._env.names[incarnation.node] = name
        self._env.notify("node_up", node=incarnation.node, name=name)
        if self._election.is_writer:
            self._daemon_exited.add(incarnation.node)
            self.peers.setdefault(incarnation.node, PeerState(self._env.now_ms))
            if restarted:
                self._forget_process(incarnation)
        else:
            self._daemon_exited.discard(incarnation.node)

    def _forget_process(self, incarnation: Incarnation) -> None:
        """Discard the lease request and report of a daemon that restarted under running arrays."""
        peer = self.peers[incarnation.node]
        peer.lease_request, peer.digest, peer.next_query_ms, peer.caught_up = 0, -1, 0, False
        self.reports.pop(incarnation, None)
        self._env.notify(
            "node_restarted", node=incarnation.node, name=self._env.name_of(incarnation.node)
        )
        self._writer.on_restarted(incarnation)

    def peer_down(self, node: NodeId) -> None:
        if node in self.up:
            self.up.discard(node)
            if self._env.now_ms - self._last_heard_ms(node) < CLEAN_CLOSE_WINDOW_MS:
                self._daemon_exited.add(node)
            self._env.notify("node_down", node=node, name=self._env.name_of(node))

    def _last_heard_ms(self, node: NodeId) -> int:
        """Return when `node` was last heard, or `NEVER` unless it or this node is the writer."""
        if node == self._election.writer and self._election.writer_heard_ms is not None:
            return self._election.writer_heard_ms
        peer = self.peers.get(node)
        if peer is None or not (peer.acked or peer.silence_before_term_ms):
            return NEVER
        return peer.last_ack_ms if peer.acked else peer.last_ack_ms - peer.silence_before_term_ms

    # --- heartbeats on the writer ---------------------------------------------------------

    def begin_term(self) -> None:
        """Start to track the other nodes after winning an election. Silence counts from now.

        The former writer's silence counts from its last message, since the election has already
        waited for it. It still gets at least `suspect_ms` to answer.
        """
        now = self._term_began_ms = self._env.now_ms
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
            # Count at most one election timeout, since this node may itself have been cut off.
            timeout_ms = 2 * timing.election_max_ms - timing.election_min_ms
            self.peers[node].silence_before_term_ms = min(now - heard_ms, timeout_ms)
        self.reports = {}
        self.fencing = {}
        self.send_heartbeats()

    def end_term(self) -> None:
        self.peers = {}
        self.reports = {}
        self.fencing = {}
        self.fenced = {}  # the next writer may readmit a fenced incarnation that reappears
        self._marked_for_fencing = {}
        self._locked_out = set()
        self._env.timers.cancel(("beat",))
        self._env.timers.cancel_all("fence")

    def send_heartbeats(self) -> None:
        """Check for silent nodes, and send a heartbeat to every connected node."""
        if not self._election.is_writer:
            return
        self._detect_silence()
        round_ = self._election.new_round()
        grants = self._election.ready and self._election.has_lease
        suspects = tuple(sorted(self.possibly_dead))
        for node in sorted(self.up):
            ask = self._grantable_request(node) if grants else 0
            behind = node not in self.peers or not self.peers[node].caught_up
            heartbeat = Heartbeat(self._stable_state.term, round_, ask, suspects, behind)
            self._env.send(node, heartbeat, urgent=True)
        self._env.set_timer_in(("beat",), self._env.timing.heartbeat_ms)

    def _grantable_request(self, node: NodeId) -> int:
        """Return the number of the node's I/O lease request if it may be granted, or else 0."""
        peer = None if self.has_fence_action(node) else self.peers.get(node)
        if peer is None or self.incarnations[node] in self._marked_for_fencing:
            return 0
        if self.is_fenced_or_preempted(self.incarnations[node]):
            return 0
        return 0 if self.has_deferred_fence(self.incarnations[node]) else peer.lease_request

    def has_deferred_fence(self, incarnation: Incarnation) -> bool:
        return incarnation in self._stable_state.unfenced

    def on_heartbeat_ack(self, sender: Incarnation, msg: HeartbeatAck) -> None:
        if self.is_fenced_or_preempted(sender):
            return  # without a lease, the sender keeps its writes suspended
        peer = self.peers.setdefault(sender.node, PeerState(self._env.now_ms))
        self._daemon_exited.discard(sender.node)
        peer.last_ack_ms = peer.silent_since_ms = self._env.now_ms
        peer.acked = True
        peer.lease_request = msg.lease_request
        peer.clusterips_digest = msg.clusterips_digest
        peer.digest = msg.digest
        peer.storage_error = msg.storage_error
        if self.has_fence_action(sender.node):
            self._election.on_round_ack(sender.node, msg.round)
            return
        if sender not in self._marked_for_fencing:
            self.fencing.pop(sender, None)
        self._election.on_round_ack(sender.node, msg.round)
        if sender not in self.reports:
            self._query(sender, peer)
        self._writer.check_behind(sender.node)

    def _query(self, incarnation: Incarnation, peer: PeerState) -> None:
        """Ask the node for a `NodeReport`, at most once per two heartbeats."""
        if self._env.now_ms >= peer.next_query_ms:
            peer.next_query_ms = self._env.now_ms + 2 * self._env.timing.heartbeat_ms
            self._env.send(incarnation.node, ReportRequest(self._stable_state.term))

    def on_report(self, sender: Incarnation, msg: NodeReport) -> None:
        if sender in self.reports:
            return
        self.reports[sender] = msg
        self._env.notify("node_reported", node=sender.node)
        self._writer.on_first_report(sender)

    def has_reported(self, incarnation: Incarnation) -> bool:
        """Return whether `incarnation` has sent its `NodeReport` in this term, or is the writer itself."""
        return incarnation in self.reports or incarnation == self._env.me

    def alive(self, node: NodeId) -> bool:
        """Return whether `node` has acknowledged a heartbeat in this term and is not suspect."""
        if node == self._env.me.node:
            return True
        peer = self.peers.get(node)
        return bool(peer and peer.acked) and node not in self.suspects

    # --- failure detection and fencing on the writer ---------------------------------------

    def running_incarnations(self) -> frozenset[Incarnation]:
        """Return every incarnation that may write to some array."""
        return self._stable_state.running_incarnations

    def _detect_silence(self) -> None:
        now, t = self._env.now_ms, self._env.timing
        suspects = {
            node for node, peer in self.peers.items() if now - peer.last_ack_ms > t.suspect_ms
        }
        suspects |= {incarnation.node for incarnation in self._fence_actions}
        for node in sorted(suspects - self.suspects):
            self._env.notify("node_suspect", node=node, name=self._env.name_of(node))
        self.suspects = frozenset(suspects)
        for incarnation in sorted(self.running_incarnations()):
            if self._must_be_fenced(incarnation):
                self.evict(incarnation)

    @property
    def possibly_dead(self) -> frozenset[NodeId]:
        """The nodes that may have died with writes that reached only some members.

        On the writer, these are the suspects plus every node that runs an array and has not
        reported in this term. A report from a later incarnation of the node does not count.
        """
        if not self._election.is_writer:
            return self.suspects
        silent = {
            incarnation.node
            for incarnation in self.running_incarnations()
            if not self.has_reported(incarnation)
        }
        return self.suspects | silent

    def silent(self) -> frozenset[Incarnation]:
        """Return the incarnations that should be running arrays, but may not be serving I/O."""
        return frozenset(filter(self.is_silent, self.running_incarnations() - {self._env.me}))

    def is_silent(self, incarnation: Incarnation) -> bool:
        connected = (
            incarnation.node in self.up and self.incarnations[incarnation.node] == incarnation
        )
        if self._election.is_writer:
            return not connected or incarnation.node in self.suspects or incarnation in self.fenced
        # Two followers may have lost only their mutual link, so the writer's view counts too.
        heard = self._election.writer not in (None, incarnation.node) and not self.all_suspended
        replaced = incarnation.node == self._env.me.node or (
            incarnation.node in self.up and not connected
        )
        return replaced or not (connected or (heard and incarnation.node not in self.suspects))

    def died_after_leaving(self, incarnation: Incarnation) -> bool:
        """Return whether `incarnation` fell silent after leaving all arrays. A commit may wait for it."""
        return incarnation not in self.running_incarnations() and self._must_be_fenced(incarnation)

    def _must_be_fenced(self, incarnation: Incarnation) -> bool:
        """Return whether `incarnation` must be fenced, because it was replaced or was silent too long."""
        if incarnation == self._env.me:
            return False
        if self._has_successor(incarnation):
            return True
        peer = self.peers.get(incarnation.node)
        if peer is None:
            return True
        silent_ms = self._env.now_ms - peer.silent_since_ms
        limit_ms = self._env.timing.evict_ms
        if incarnation.node not in self.up and not self._arrays_outlive_daemon:
            limit_ms = self._env.timing.suspect_ms  # the process has probably died, so evict sooner
        return silent_ms > limit_ms

    def _has_successor(self, incarnation: Incarnation) -> bool:
        """Return whether a later incarnation of the same node has replaced `incarnation`.

        The other incarnation must have answered in this term. If it was only seen earlier, it may
        be the older of the two, and `incarnation` may have joined without this node seeing it.
        """
        if incarnation.node == self._env.me.node:
            return incarnation != self._env.me
        seen, peer = self.incarnations.get(incarnation.node), self.peers.get(incarnation.node)
        return seen not in (None, incarnation) and peer is not None and peer.acked

    def mark_for_fencing(self, incarnation: Incarnation) -> None:
        """Mark for fencing an incarnation that answers heartbeats but cannot apply a commit."""
        self._marked_for_fencing.setdefault(incarnation, self.last_request_ms(incarnation))
        self.evict(incarnation)

    def is_marked_for_fencing(self, incarnation: Incarnation) -> bool:
        """Return True until `incarnation` applies its missed commits. Heartbeats do not clear the mark."""
        return incarnation in self._marked_for_fencing

    def unmark_for_fencing(self, incarnation: Incarnation) -> None:
        """Clear the mark for fencing, because `incarnation` has now applied the commits that it missed."""
        if incarnation in self._marked_for_fencing:
            del self._marked_for_fencing[incarnation]
            self.fencing.pop(incarnation, None)

    def cancel_fencing(self, incarnation: Incarnation) -> None:
        """Stop fencing `incarnation`, because it has left every array."""
        self._marked_for_fencing.pop(incarnation, None)
        self.fencing.pop(incarnation, None)

    def last_request_ms(self, incarnation: Incarnation) -> int:
        """Return when the last I/O lease request of `incarnation` arrived that was or may be granted.

        The result is never before the start of this term, since earlier writers granted nothing
        after that.
        """
        if incarnation in self._marked_for_fencing:
            return self._marked_for_fencing[incarnation]
        peer = self.peers.get(incarnation.node)
        if peer is None:
            return self._term_began_ms
        return (
            peer.last_ack_ms
            if self.incarnations.get(incarnation.node) == incarnation
            else peer.since_ms
        )

    def evict(self, incarnation: Incarnation) -> None:
        """Start to fence `incarnation`. Work that waits for it continues once the fence is confirmed."""
        if incarnation in self.fenced or incarnation in self.fencing:
            return
        self.fencing[incarnation] = "a fence provider"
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
        closed = incarnation.node in self._daemon_exited
        delay_ms = self._delay_left_ms(incarnation)
        restart = self._stable_state.cluster.restart_of(incarnation)
        heard_ms, restart_ms = (
            self.last_request_ms(incarnation),
            restart.window_ms if restart else 0,
        )
        return Fence(
            incarnation, name, heard_ms, succeeded_ms, closed, delay_ms, deferred, restart_ms
        )

    def successor_seen_ms(self, incarnation: Incarnation) -> int:
        """Return when a later incarnation of the node was first seen, or `NEVER` if none is up."""
        return self._first_seen_ms[incarnation.node] if self._has_successor(incarnation) else NEVER

    def retry_fence_in(self, incarnation: Incarnation, delay_ms: int) -> None:
        self._env.set_timer_in(("fence", incarnation.node, incarnation.boot_id), delay_ms)

    def has_daemon_exited(self, incarnation: Incarnation) -> bool:
        """Return whether the daemon of `incarnation` has exited while its host kept running."""
        return (
            incarnation.node in self._daemon_exited
            and self.incarnations.get(incarnation.node) == incarnation
        )

    def _delay_left_ms(self, incarnation: Incarnation) -> int:
        silent_ms = self._env.now_ms - self.last_request_ms(incarnation)
        peer = self.peers.get(incarnation.node)
        if peer is not None and not peer.acked:
            silent_ms += peer.silence_before_term_ms
        return max(self._env.timing.fence_delay_ms - silent_ms, 0)

    def on_fence_started(self, ev: FenceStarted) -> None:
        self._fence_actions[ev.incarnation] = ev.what
        if ev.incarnation in self.fencing:
            self.fencing[ev.incarnation] = ev.what
        self._env.notify("fence_started", node=ev.incarnation.node, what=ev.what)

    def has_fence_action(self, node: NodeId) -> bool:
        """Return whether a provider is acting on the host, which would hit any incarnation."""
        return any(incarnation.node == node for incarnation in self._fence_actions)

    def is_fenced_or_preempted(self, incarnation: Incarnation) -> bool:
        """Return whether `incarnation` is fenced or preempted. Answering heartbeats does not undo that."""
        return incarnation in self.fenced or incarnation in self._locked_out

    def on_preempted(self, ev: Preempted) -> None:
        """Suspend all writes and leave the cluster until a reboot, as this node is locked out."""
        why = f"{self._env.name} is fenced: a reservation locks it out of {ev.path}; reboot it"
        if not self.reboot_reason:
            self._env.notify("preempted", why=why)
        self.reboot_reason = self._election.ineligible_reason = why
        if self._election.is_writer:
            self._election.step_down(why)

    def on_fence_pending(self, ev: FencePending) -> None:
        self._fence_actions.pop(ev.incarnation, None)
        if ev.incarnation in self.fencing:
            self.fencing[ev.incarnation] = ev.why
            if ev.locked_out:
                self._locked_out.add(ev.incarnation)
            longest_ms = self._env.timing.retry_max_ms
            retry_ms = min(ev.retry_ms or longest_ms, longest_ms)
            self.retry_fence_in(ev.incarnation, retry_ms)

    def on_fence_timer(self, incarnation: Incarnation) -> None:
        if self._election.is_writer and incarnation in self.fencing:
            self._request_fence(incarnation)

    def on_confirmed(self, ev: Fenced) -> None:
        self._fence_actions.pop(ev.incarnation, None)
        if ev.deferred or ev.incarnation not in self.fencing:
            return  # the fence is no longer wanted, or `deferred_fences.py` handles it
        if ev.last_request_ms == self.last_request_ms(ev.incarnation):
            self._record_fenced(ev.incarnation, ev.how)
        else:
            self._request_fence(
                ev.incarnation
            )  # the node answered in between, so the result is void

    def _record_fenced(self, incarnation: Incarnation, how: str) -> None:
        """Record that `incarnation` is certainly fenced."""
        del self.fencing[incarnation]
        self._marked_for_fencing.pop(incarnation, None)
        self._locked_out.discard(incarnation)
        if len(self.fenced) >= FENCED_MAX:
            del self.fenced[next(iter(self.fenced))]
        self.fenced[incarnation] = how
        self.reports.pop(incarnation, None)
        self._env.notify("node_fenced", node=incarnation.node, how=how)
        if self._election.is_writer:
            self._writer.on_incarnation_fenced(incarnation)

    def incarnations_of(self, node: NodeId) -> set[Incarnation]:
        """Return the node's last connected incarnation, and all that the stored entries list."""
        listed = self.running_incarnations().union(
            self._stable_state.unfenced, self._stable_state.cluster.writers
        )
        incarnations = {incarnation for incarnation in listed if incarnation.node == node}
        seen = self.incarnations.get(node)
        return incarnations | {seen} if seen is not None else incarnations

    def confirm_fence(self, incarnation: Incarnation) -> None:
        """Accept an administrator's confirmation that `incarnation` is dead, unless it still answers."""
        if self.incarnations.get(incarnation.node) == incarnation and self.alive(incarnation.node):
            return
        self._writer.on_fence_confirmed(incarnation)
        if incarnation in self.fencing:
            self._record_fenced(incarnation, "confirmed by an administrator")

    def storage_error_of(self, node: NodeId) -> str:
        """Return why a live node cannot write its state directory, or '' if it can."""
        return self.peers[node].storage_error if node in self.peers and self.alive(node) else ""

    def waiting(self) -> list[Wait]:
        """Return a wait for each node that cannot write its journal, or that fencing keeps out."""
        out = [
            Wait(node, WaitCause.STATE_DIRECTORY, why, (self._env.name_of(node),), WRITABLE)
            for node in sorted(self.peers)
            if (why := self.storage_error_of(node))
        ]
        ends = "its host is restarted" if self._arrays_outlive_daemon else "its daemon is restarted"
        for incarnation, what in sorted(self._fence_actions.items()):
            name = self._env.name_of(incarnation.node)
            text = f"{name} is kept out even if it answers: {what}"
            out.append(
                Wait(incarnation.node, WaitCause.FENCING, text, (name,), "the fencing attempt ends")
            )
        preempted = dict.fromkeys(self._locked_out, "its reservation key is preempted")
        for incarnation, how in sorted((preempted | self.fenced).items()):
            if incarnation.node in self.up and self.incarnations[incarnation.node] == incarnation:
                name = self._env.name_of(incarnation.node)
                text = (
                    f"{name}: is still connected but was declared fenced ({how}); its writes are "
                    "suspended"
                )
                out.append(Wait(incarnation.node, WaitCause.LEASE, text, (name,), ends))
        return out

    # --- heartbeats on followers ------------------------------------------------------------

    def on_heartbeat(
        self,
        sender: Incarnation,
        msg: Heartbeat,
        digest: int,
        clusterips_digest: str,
        *,
        writing: bool = False,
    ) -> None:
        self.suspects = frozenset(msg.suspects)
        if self.reboot_reason:
            return  # staying silent makes the writer fence this node
        sent_ms = self._request_sent_ms.get(msg.granted_request)
        if sent_ms is not None:
            until_ms = sent_ms + self._env.timing.io_lease_usable_ms
            self._granted_until_ms = max(self._granted_until_ms, until_ms)
        self._lease_request += 1
        self._request_sent_ms[self._lease_request] = self._env.now_ms
        self._request_sent_ms.pop(self._lease_request - LEASE_REQUESTS_MAX, None)
        ack = HeartbeatAck(
            msg.term,
            msg.round,
            self._lease_request,
            digest,
            clusterips_digest,
            self.storage_error,
            writing,
        )
        self._env.send(sender.node, ack, urgent=True)
        self.check_io_lease()

    def new_writer(self) -> None:
        """Forget the I/O lease requests sent to the previous writer."""
        self._request_sent_ms = {}

    # --- the I/O lease ----------------------------------------------------------------------

    @property
    def io_lease_until_ms(self) -> int:
        """The end of this node's I/O lease. The writer's lease also serves as its I/O lease."""
        own = self._election.lease_until_ms if self._election.ready else 0
        return max(self._granted_until_ms, own)

    def check_io_lease(self) -> None:
        """Suspend all writes if this node has no I/O lease, and resume them when it has one."""
        until_ms = self.io_lease_until_ms
        out = bool(self.reboot_reason) or self._env.now_ms >= until_ms
        out = out or self.has_deferred_fence(self._env.me)
        if out != self.all_suspended:
            self.all_suspended = out
            self._env.emit(SuspendAllWrites(out))
            self._env.notify("io_held" if out else "io_resumed", node=self._env.me.node)
        if out:
            self._env.timers.cancel(("io",))
        else:
            self._env.timers.set(("io",), until_ms)
