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

A node counts as having answered in a term once it has sent a `Report`. It reports only after its
own copying has ended and it has caught up on inherited arrays. A restarted daemon reports again.
"""

from mdcluster.core.effects import NEVER, Fence, HoldAll
from mdcluster.core.election import Election
from mdcluster.core.env import Env
from mdcluster.core.events import Fenced, FenceStarted, FenceWaits, Preempted
from mdcluster.core.ledger import Ledger
from mdcluster.core.messages import Beat, BeatAck, Query, Report
from mdcluster.core.model import Life, NodeId
from mdcluster.core.waits import Cause, Wait
from mdcluster.core.writer import Writer

CLOSED_MS = 1_000
"""A connection that ends this soon after the last message was closed by the peer's kernel.
A connection that only falls silent lasts three times as long (`path_ms` in `mesh/options.py`)."""
ASKS_MAX = 64
FENCED_MAX = 256
WRITABLE = "the state directory is writable again"


class Peer:
    """The writer's view of another node's current incarnation, for one term."""

    def __init__(self, now_ms: int) -> None:
        self.since_ms = now_ms
        self.last_ack_ms = now_ms
        self.silent_ms = now_ms  # the time from which silence counts towards eviction
        self.absent_ms = 0  # how long the former writer was already silent when this term began
        self.acked = False  # the node has acknowledged a heartbeat in this term
        self.ask = 0
        self.file_digest = ""
        self.digest = -1
        self.caught_up = False  # the node's current daemon had all commits at some time this term
        self.trouble = ""
        self.query_wait_ms = 0


class Membership:
    """One node's I/O lease and, while the node is the writer, its failure detector."""

    def __init__(
        self,
        env: Env,
        ledger: Ledger,
        election: Election,
        writer: Writer,
        *,
        outlives: bool,
    ) -> None:
        """`outlives` means that arrays keep running after their daemon exits (kernel driver)."""
        self._env = env
        self._ledger = ledger
        self._election = election
        self._writer = writer
        self._outlives = outlives
        self._starts: dict[NodeId, int] = {}  # the start number of each node's latest daemon
        self.lives: dict[NodeId, Life] = {}  # the incarnation that each node last connected with
        self._seen_ms = {env.me.node: env.now_ms}  # when each current incarnation was first seen
        self.up: set[NodeId] = set()
        # Nodes whose daemon has exited on a running host, or has connected but not answered yet.
        self._closed: set[NodeId] = set()
        # The next fields are used only while this node is the writer.
        self.peers: dict[NodeId, Peer] = {}
        self.reports: dict[Life, Report] = {}
        self.fencing: dict[Life, str] = {}
        self.fenced: dict[Life, str] = {}
        self._condemned: dict[Life, int] = {}  # the frozen `heard_ms` of nodes marked for fencing
        self._locked_out: set[Life] = set()  # preempted incarnations whose writes may still land
        self._term_ms = 0  # when this node's term as writer began
        # The remaining fields are used in every role.
        self._acted_on: dict[Life, str] = {}  # running fence actions, which may outlast the term
        self.suspects: frozenset[NodeId] = frozenset()
        self._ask = 0
        self._asked_ms: dict[int, int] = {}
        self._granted_until_ms = 0
        self.holding_all = False
        self.trouble = ""  # why this node cannot write its state directory
        self.hung = ""  # why this node needs a reboot; if set, it requests no more I/O leases

    # --- connections ---------------------------------------------------------------------

    def peer_up(self, life: Life, name: str, start: int) -> None:
        same_life = self.lives.get(life.node) == life
        restarted = same_life and self._starts.get(life.node) != start
        if not same_life:
            self._seen_ms[life.node] = self._env.now_ms
            self.peers.pop(life.node, None)  # drop the previous incarnation's lease request
        self.lives[life.node] = life
        self._starts[life.node] = start
        self.up.add(life.node)
        self._env.names[life.node] = name
        self._env.notify("node_up", node=life.node, name=name)
        if self._election.is_writer:
            self._closed.add(life.node)
            self.peers.setdefault(life.node, Peer(self._env.now_ms))
            if restarted:
                self._forget_process(life)
        else:
            self._closed.discard(life.node)

    def _forget_process(self, life: Life) -> None:
        """Discard the lease request and report of a daemon that restarted under running arrays."""
        peer = self.peers[life.node]
        peer.ask, peer.digest, peer.query_wait_ms, peer.caught_up = 0, -1, 0, False
        self.reports.pop(life, None)
        self._env.notify("node_restarted", node=life.node, name=self._env.name_of(life.node))
        self._writer.on_restarted(life)

    def peer_down(self, node: NodeId) -> None:
        if node in self.up:
            self.up.discard(node)
            if self._env.now_ms - self._last_word_ms(node) < CLOSED_MS:
                self._closed.add(node)
            self._env.notify("node_down", node=node, name=self._env.name_of(node))

    def _last_word_ms(self, node: NodeId) -> int:
        """Return when `node` was last heard, or `NEVER` unless it or this node is the writer."""
        if node == self._election.writer and self._election.heard_ms is not None:
            return self._election.heard_ms
        peer = self.peers.get(node)
        if peer is None or not (peer.acked or peer.absent_ms):
            return NEVER
        return peer.last_ack_ms if peer.acked else peer.last_ack_ms - peer.absent_ms

    # --- heartbeats on the writer ---------------------------------------------------------

    def begin_term(self) -> None:
        """Start to track the other nodes after winning an election. Silence counts from now.

        The former writer's silence counts from its last message, since the election has already
        waited for it. It still gets at least `suspect_ms` to answer.
        """
        now = self._term_ms = self._env.now_ms
        lives = self.listed().union(self._ledger.cluster.writers)
        known = set(self.up) | {life.node for life in lives}
        known.discard(self._env.me.node)
        self.peers = {node: Peer(now) for node in known}
        former, self._election.former = self._election.former, None
        if former is not None and former[0] in self.peers:
            node, heard_ms = former
            timing = self._env.timing
            self.peers[node].silent_ms = max(heard_ms, now + timing.suspect_ms - timing.evict_ms)
            # Count at most one election timeout, since this node may itself have been cut off.
            timeout_ms = 2 * timing.election_max_ms - timing.election_min_ms
            self.peers[node].absent_ms = min(now - heard_ms, timeout_ms)
        self.reports = {}
        self.fencing = {}
        self.beat()

    def end_term(self) -> None:
        self.peers = {}
        self.reports = {}
        self.fencing = {}
        self.fenced = {}  # the next writer may readmit a fenced incarnation that reappears
        self._condemned = {}
        self._locked_out = set()
        self._env.timers.cancel(("beat",))
        self._env.timers.cancel_all("fence")

    def beat(self) -> None:
        """Check for silent nodes, and send a heartbeat to every connected node."""
        if not self._election.is_writer:
            return
        self._look_for_silence()
        round_ = self._election.new_round()
        grants = self._election.ready and self._election.has_lease
        suspects = tuple(sorted(self.unsettled))
        for node in sorted(self.up):
            ask = self._grantable(node) if grants else 0
            behind = node not in self.peers or not self.peers[node].caught_up
            beat = Beat(self._ledger.term, round_, ask, suspects, behind)
            self._env.send(node, beat, urgent=True)
        self._env.after(("beat",), self._env.timing.heartbeat_ms)

    def _grantable(self, node: NodeId) -> int:
        """Return the number of the node's I/O lease request if it may be granted, or else 0."""
        peer = None if self.is_kept_out(node) else self.peers.get(node)
        if peer is None or self.lives[node] in self._condemned:
            return 0
        if self.is_shut_out(self.lives[node]):
            return 0
        return 0 if self.has_deferred_fence(self.lives[node]) else peer.ask

    def has_deferred_fence(self, life: Life) -> bool:
        return life in self._ledger.unfenced

    def on_beat_ack(self, sender: Life, msg: BeatAck) -> None:
        if self.is_shut_out(sender):
            return  # without a lease, the sender keeps its writes suspended
        peer = self.peers.setdefault(sender.node, Peer(self._env.now_ms))
        self._closed.discard(sender.node)
        peer.last_ack_ms = peer.silent_ms = self._env.now_ms
        peer.acked = True
        peer.ask = msg.ask
        peer.file_digest = msg.file_digest
        peer.digest = msg.digest
        peer.trouble = msg.trouble
        if self.is_kept_out(sender.node):
            self._election.on_round_ack(sender.node, msg.round)
            return
        if sender not in self._condemned:
            self.fencing.pop(sender, None)
        self._election.on_round_ack(sender.node, msg.round)
        if sender not in self.reports:
            self._query(sender, peer)
        self._writer.check_behind(sender.node)

    def _query(self, life: Life, peer: Peer) -> None:
        """Ask the node for a `Report`, at most once per two heartbeats."""
        if self._env.now_ms >= peer.query_wait_ms:
            peer.query_wait_ms = self._env.now_ms + 2 * self._env.timing.heartbeat_ms
            self._env.send(life.node, Query(self._ledger.term))

    def on_report(self, sender: Life, msg: Report) -> None:
        if sender in self.reports:
            return
        self.reports[sender] = msg
        self._env.notify("node_reported", node=sender.node)
        self._writer.on_first_report(sender)

    def answered(self, life: Life) -> bool:
        """Return whether `life` has sent its `Report` in this term, or is the writer itself."""
        return life in self.reports or life == self._env.me

    def alive(self, node: NodeId) -> bool:
        """Return whether `node` has acknowledged a heartbeat in this term and is not suspect."""
        if node == self._env.me.node:
            return True
        peer = self.peers.get(node)
        return bool(peer and peer.acked) and node not in self.suspects

    # --- failure detection and fencing on the writer ---------------------------------------

    def listed(self) -> frozenset[Life]:
        """Return every incarnation that may write to some array."""
        return self._ledger.runners

    def _look_for_silence(self) -> None:
        now, t = self._env.now_ms, self._env.timing
        suspects = {
            node for node, peer in self.peers.items() if now - peer.last_ack_ms > t.suspect_ms
        }
        suspects |= {life.node for life in self._acted_on}
        for node in sorted(suspects - self.suspects):
            self._env.notify("node_suspect", node=node, name=self._env.name_of(node))
        self.suspects = frozenset(suspects)
        for life in sorted(self.listed()):
            if self._is_gone(life):
                self.evict(life)

    @property
    def unsettled(self) -> frozenset[NodeId]:
        """The nodes that may have died with writes that reached only some members.

        On the writer, these are the suspects plus every node that runs an array and has not
        reported in this term. A report from a later incarnation of the node does not count.
        """
        if not self._election.is_writer:
            return self.suspects
        silent = {life.node for life in self.listed() if not self.answered(life)}
        return self.suspects | silent

    def silent(self) -> frozenset[Life]:
        """Return the incarnations that should be running arrays, but may not be serving I/O."""
        return frozenset(filter(self.is_silent, self.listed() - {self._env.me}))

    def is_silent(self, life: Life) -> bool:
        connected = life.node in self.up and self.lives[life.node] == life
        if self._election.is_writer:
            return not connected or life.node in self.suspects or life in self.fenced
        # Two followers may have lost only their mutual link, so the writer's view counts too.
        heard = self._election.writer not in (None, life.node) and not self.holding_all
        replaced = life.node == self._env.me.node or (life.node in self.up and not connected)
        return replaced or not (connected or (heard and life.node not in self.suspects))

    def died_unlisted(self, life: Life) -> bool:
        """Return whether `life` fell silent after leaving all arrays. A commit may wait for it."""
        return life not in self.listed() and self._is_gone(life)

    def _is_gone(self, life: Life) -> bool:
        """Return whether `life` must be fenced, because it was replaced or was silent too long."""
        if life == self._env.me:
            return False
        if self._has_successor(life):
            return True
        peer = self.peers.get(life.node)
        if peer is None:
            return True
        silent_ms = self._env.now_ms - peer.silent_ms
        limit_ms = self._env.timing.evict_ms
        if life.node not in self.up and not self._outlives:
            limit_ms = self._env.timing.suspect_ms  # the process has probably died, so evict sooner
        return silent_ms > limit_ms

    def _has_successor(self, life: Life) -> bool:
        """Return whether a later incarnation of the same node has replaced `life`.

        The other incarnation must have answered in this term. If it was only seen earlier, it may
        be the older of the two, and `life` may have joined without this node seeing it.
        """
        if life.node == self._env.me.node:
            return life != self._env.me
        seen, peer = self.lives.get(life.node), self.peers.get(life.node)
        return seen not in (None, life) and peer is not None and peer.acked

    def condemn(self, life: Life) -> None:
        """Mark for fencing an incarnation that answers heartbeats but cannot apply a commit."""
        self._condemned.setdefault(life, self.heard_ms(life))
        self.evict(life)

    def is_condemned(self, life: Life) -> bool:
        """Return True until `life` applies its missed commits. Heartbeats do not clear the mark."""
        return life in self._condemned

    def pardon(self, life: Life) -> None:
        """Clear the mark for fencing, because `life` has now applied the commits that it missed."""
        if life in self._condemned:
            del self._condemned[life]
            self.fencing.pop(life, None)

    def cancel_fencing(self, life: Life) -> None:
        """Stop fencing `life`, because it has left every array."""
        self._condemned.pop(life, None)
        self.fencing.pop(life, None)

    def heard_ms(self, life: Life) -> int:
        """Return when the last I/O lease request of `life` arrived that was or may be granted.

        The result is never before the start of this term, since earlier writers granted nothing
        after that.
        """
        if life in self._condemned:
            return self._condemned[life]
        peer = self.peers.get(life.node)
        if peer is None:
            return self._term_ms
        return peer.last_ack_ms if self.lives.get(life.node) == life else peer.since_ms

    def evict(self, life: Life) -> None:
        """Start to fence `life`. Work that waits for it continues once the fence is confirmed."""
        if life in self.fenced or life in self.fencing:
            return
        self.fencing[life] = "a fence provider"
        if life not in self._condemned:
            self.reports.pop(life, None)
        self._env.notify("node_evicted", node=life.node, name=self._env.name_of(life.node))
        self._ask_providers(life)

    def _ask_providers(self, life: Life) -> None:
        request = self.request_for(life)
        if request.delay_ms:
            self._env.after(("fence", life.node, life.boot_id, "delay"), request.delay_ms)
        self._env.emit(request)

    def request_for(self, life: Life, *, deferred: bool = False) -> Fence:
        voter = self._ledger.cluster.voter(life.node)
        name = voter.name if voter is not None else self._env.name_of(life.node)
        succeeded_ms = self.succeeded_ms(life)
        closed = life.node in self._closed
        delay_ms = self._delay_left_ms(life)
        restart = self._ledger.cluster.restart_of(life)
        heard_ms, restart_ms = self.heard_ms(life), restart.window_ms if restart else 0
        return Fence(life, name, heard_ms, succeeded_ms, closed, delay_ms, deferred, restart_ms)

    def succeeded_ms(self, life: Life) -> int:
        """Return when a later incarnation of the node was first seen, or `NEVER` if none is up."""
        return self._seen_ms[life.node] if self._has_successor(life) else NEVER

    def ask_again_in(self, life: Life, delay_ms: int) -> None:
        self._env.after(("fence", life.node, life.boot_id), delay_ms)

    def has_closed(self, life: Life) -> bool:
        """Return whether the daemon of `life` has exited while its host kept running."""
        return life.node in self._closed and self.lives.get(life.node) == life

    def _delay_left_ms(self, life: Life) -> int:
        silent_ms = self._env.now_ms - self.heard_ms(life)
        peer = self.peers.get(life.node)
        if peer is not None and not peer.acked:
            silent_ms += peer.absent_ms
        return max(self._env.timing.fence_delay_ms - silent_ms, 0)

    def on_fence_started(self, ev: FenceStarted) -> None:
        self._acted_on[ev.life] = ev.what
        if ev.life in self.fencing:
            self.fencing[ev.life] = ev.what
        self._env.notify("fence_started", node=ev.life.node, what=ev.what)

    def is_kept_out(self, node: NodeId) -> bool:
        """Return whether a provider is acting on the host, which would hit any incarnation."""
        return any(life.node == node for life in self._acted_on)

    def is_shut_out(self, life: Life) -> bool:
        """Return whether `life` is fenced or preempted. Answering heartbeats does not undo that."""
        return life in self.fenced or life in self._locked_out

    def on_preempted(self, ev: Preempted) -> None:
        """Suspend all writes and leave the cluster until a reboot, as this node is locked out."""
        why = f"{self._env.name} is fenced: a reservation locks it out of {ev.path}; reboot it"
        if not self.hung:
            self._env.notify("preempted", why=why)
        self.hung = self._election.broken = why
        if self._election.is_writer:
            self._election.stand_down(why)

    def on_fence_waits(self, ev: FenceWaits) -> None:
        self._acted_on.pop(ev.life, None)
        if ev.life in self.fencing:
            self.fencing[ev.life] = ev.why
            if ev.locked_out:
                self._locked_out.add(ev.life)
            longest_ms = self._env.timing.retry_max_ms
            retry_ms = min(ev.retry_ms or longest_ms, longest_ms)
            self.ask_again_in(ev.life, retry_ms)

    def on_fence_timer(self, life: Life) -> None:
        if self._election.is_writer and life in self.fencing:
            self._ask_providers(life)

    def on_confirmed(self, ev: Fenced) -> None:
        self._acted_on.pop(ev.life, None)
        if ev.deferred or ev.life not in self.fencing:
            return  # the fence is no longer wanted, or `deferred_fences.py` handles it
        if ev.heard_ms == self.heard_ms(ev.life):
            self._end(ev.life, ev.how)
        else:
            self._ask_providers(ev.life)  # the node answered in between, so the result is void

    def _end(self, life: Life, how: str) -> None:
        """Record that `life` is certainly fenced."""
        del self.fencing[life]
        self._condemned.pop(life, None)
        self._locked_out.discard(life)
        if len(self.fenced) >= FENCED_MAX:
            del self.fenced[next(iter(self.fenced))]
        self.fenced[life] = how
        self.reports.pop(life, None)
        self._env.notify("node_fenced", node=life.node, how=how)
        if self._election.is_writer:
            self._writer.on_life_fenced(life)

    def lives_of(self, node: NodeId) -> set[Life]:
        """Return the node's last connected incarnation, and all that the stored entries list."""
        listed = self.listed().union(self._ledger.unfenced, self._ledger.cluster.writers)
        lives = {life for life in listed if life.node == node}
        seen = self.lives.get(node)
        return lives | {seen} if seen is not None else lives

    def vouch(self, life: Life) -> None:
        """Accept an administrator's confirmation that `life` is dead, unless it still answers."""
        if self.lives.get(life.node) == life and self.alive(life.node):
            return
        self._writer.on_vouched(life)
        if life in self.fencing:
            self._end(life, "confirmed by an administrator")

    def trouble_of(self, node: NodeId) -> str:
        """Return why a live node cannot write its state directory, or '' if it can."""
        return self.peers[node].trouble if node in self.peers and self.alive(node) else ""

    def waiting(self) -> list[Wait]:
        """Return a wait for each node that cannot write its journal, or that fencing keeps out."""
        out = [
            Wait(node, Cause.STATE_DIRECTORY, why, (self._env.name_of(node),), WRITABLE)
            for node in sorted(self.peers)
            if (why := self.trouble_of(node))
        ]
        ends = "its host is restarted" if self._outlives else "its daemon is restarted"
        for life, what in sorted(self._acted_on.items()):
            name = self._env.name_of(life.node)
            text = f"{name} is kept out even if it answers: {what}"
            out.append(Wait(life.node, Cause.FENCING, text, (name,), "the fencing attempt ends"))
        preempted = dict.fromkeys(self._locked_out, "its reservation key is preempted")
        for life, how in sorted((preempted | self.fenced).items()):
            if life.node in self.up and self.lives[life.node] == life:
                name = self._env.name_of(life.node)
                text = (
                    f"{name}: is still connected but was declared fenced ({how}); its writes are "
                    "suspended"
                )
                out.append(Wait(life.node, Cause.LEASE, text, (name,), ends))
        return out

    # --- heartbeats on followers ------------------------------------------------------------

    def on_beat(
        self, sender: Life, msg: Beat, digest: int, file_digest: str, *, writing: bool = False
    ) -> None:
        self.suspects = frozenset(msg.suspects)
        if self.hung:
            return  # staying silent makes the writer fence this node
        sent_ms = self._asked_ms.get(msg.granted_ask)
        if sent_ms is not None:
            until_ms = sent_ms + self._env.timing.io_lease_usable_ms
            self._granted_until_ms = max(self._granted_until_ms, until_ms)
        self._ask += 1
        self._asked_ms[self._ask] = self._env.now_ms
        self._asked_ms.pop(self._ask - ASKS_MAX, None)
        ack = BeatAck(msg.term, msg.round, self._ask, digest, file_digest, self.trouble, writing)
        self._env.send(sender.node, ack, urgent=True)
        self.check_io_lease()

    def new_writer(self) -> None:
        """Forget the I/O lease requests sent to the previous writer."""
        self._asked_ms = {}

    # --- the I/O lease ----------------------------------------------------------------------

    @property
    def io_lease_until_ms(self) -> int:
        """The end of this node's I/O lease. The writer's lease also serves as its I/O lease."""
        own = self._election.lease_until_ms if self._election.ready else 0
        return max(self._granted_until_ms, own)

    def check_io_lease(self) -> None:
        """Suspend all writes if this node has no I/O lease, and resume them when it has one."""
        until_ms = self.io_lease_until_ms
        out = bool(self.hung) or self._env.now_ms >= until_ms
        out = out or self.has_deferred_fence(self._env.me)
        if out != self.holding_all:
            self.holding_all = out
            self._env.emit(HoldAll(out))
            self._env.notify("io_held" if out else "io_resumed", node=self._env.me.node)
        if out:
            self._env.timers.cancel(("io",))
        else:
            self._env.timers.set(("io",), until_ms)
