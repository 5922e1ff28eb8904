"""Who is there: beats and their answers, I/O leases, suspicion, reports, fencing.

Rules of this file:

* a beat goes out every `heartbeat_ms`; its acknowledgement renews the writer's lease (see
  election.py) and asks for the sender's own I/O lease, which the *next* beat grants;
* a node's I/O lease counts from when it sent the request that was granted; without one it
  holds the writes of all its arrays;
* silence proves nothing: a silent node is suspect, then evicted, but what depends on its
  end waits until a fence provider confirms it, or it answers again;
* no provider may act on a host before it has been silent for `fence_delay_ms`;
* a node that answers while a provider acts on it stays out until that has ended;
* a preemption cannot be taken back: a life that is locked out of a member stays out;
* a node whose fence is deferred for a member has no I/O lease: it would read that member;
* a daemon may end, and be started again, while its host goes on: providers are told;
* a provider that goes by time counts from the last request for an I/O lease that could be
  granted: nothing else that a node says lets it write for longer. So a life that is to be
  fenced although it beats is granted nothing from then on, and a confirmation is void if a
  request came while it was made;
* a node has answered in a term once it has reported: what it runs, holds and knows, after
  its own copying has ended and it has applied what was committed about the arrays that its
  daemon found running. One whose daemon starts again in the same life has to report again.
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
"""A connection that ends so soon after the last word was closed by the other kernel: one that only
carries nothing any more is given up after three times as long (mesh/options.py, path_ms)."""
ASKS_MAX = 64
FENCED_MAX = 256
WRITABLE = "the state directory is writable again"


class Peer:
    """What the writer knows of one other node in this term, of its present life."""

    def __init__(self, now_ms: int) -> None:
        self.since_ms = now_ms
        self.last_ack_ms = now_ms
        self.silent_ms = now_ms  # since when it has not been heard
        self.absent_ms = 0  # the former writer's silence before this term
        self.acked = False  # at all, in this term
        self.ask = 0
        self.file_digest = ""
        self.digest = -1
        self.caught_up = False  # its present daemon has, at some time in this term
        self.trouble = ""
        self.query_wait_ms = 0


class Membership:
    """The liveness side of one node."""

    def __init__(
        self,
        env: Env,
        ledger: Ledger,
        election: Election,
        writer: Writer,
        *,
        outlives: bool,
    ) -> None:
        """outlives: a life goes on without its daemon, for as long as its kernel."""
        self._env = env
        self._ledger = ledger
        self._election = election
        self._writer = writer
        self._outlives = outlives
        self._starts: dict[NodeId, int] = {}  # of the daemon that was seen last
        self.lives: dict[NodeId, Life] = {}  # as the mesh last saw them
        self._seen_ms = {env.me.node: env.now_ms}  # since when it has seen that very life
        self.up: set[NodeId] = set()
        # Their daemons have ended, not their hosts; or have begun, and have not been heard yet.
        self._closed: set[NodeId] = set()
        # as the writer
        self.peers: dict[NodeId, Peer] = {}
        self.reports: dict[Life, Report] = {}
        self.fencing: dict[Life, str] = {}
        self.fenced: dict[Life, str] = {}
        self._condemned: dict[Life, int] = {}  # to be fenced though they beat; last heard
        self._locked_out: set[Life] = set()  # preempted, but their last writes may still land
        self._term_ms = 0  # when this node's term as writer began
        # as anybody
        self._acted_on: dict[Life, str] = {}  # by a provider, which may outlast the term
        self.suspects: frozenset[NodeId] = frozenset()
        self._ask = 0
        self._asked_ms: dict[int, int] = {}
        self._granted_until_ms = 0
        self.holding_all = False
        self.trouble = ""  # why this node stores nothing
        self.hung = ""  # why this node is as good as dead: it asks for no I/O lease any more

    # --- the mesh ------------------------------------------------------------------------

    def peer_up(self, life: Life, name: str, start: int) -> None:
        same_life = self.lives.get(life.node) == life
        restarted = same_life and self._starts.get(life.node) != start
        if not same_life:
            self._seen_ms[life.node] = self._env.now_ms
            self.peers.pop(life.node, None)  # what the former life asked for is not granted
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
        """What was asked for, and answered, by a process that is gone; its md runs on."""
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
        """Known of those who talk all the time: the writer, and everybody to the writer."""
        if node == self._election.writer and self._election.heard_ms is not None:
            return self._election.heard_ms
        peer = self.peers.get(node)
        if peer is None or not (peer.acked or peer.absent_ms):
            return NEVER
        return peer.last_ack_ms if peer.acked else peer.last_ack_ms - peer.absent_ms

    # --- beats: the writer ----------------------------------------------------------------

    def begin_term(self) -> None:
        """Just elected: nobody has answered yet; silence counts from now.

        That of the writer before counts from its last word, since the election has waited for it
        already; but it may take as long to answer as a node that is not suspect.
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
            # At most one election timeout: for any longer, this node may have been the absent one.
            timeout_ms = 2 * timing.election_max_ms - timing.election_min_ms
            self.peers[node].absent_ms = min(now - heard_ms, timeout_ms)
        self.reports = {}
        self.fencing = {}
        self.beat()

    def end_term(self) -> None:
        self.peers = {}
        self.reports = {}
        self.fencing = {}
        self.fenced = {}  # one that speaks again may be taken in by the next writer
        self._condemned = {}
        self._locked_out = set()
        self._env.timers.cancel(("beat",))
        self._env.timers.cancel_all("fence")

    def beat(self) -> None:
        """One round to everybody; looks after the silent in passing."""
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
        """The request of this node that may be granted now (0: none)."""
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
            return  # it gets no lease, so it holds its writes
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
        """Ask for a report, with backoff."""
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
        """Whether this life is there and has reported in this term."""
        return life in self.reports or life == self._env.me

    def alive(self, node: NodeId) -> bool:
        """Whether the writer has lately heard this node (in this term)."""
        if node == self._env.me.node:
            return True
        peer = self.peers.get(node)
        return bool(peer and peer.acked) and node not in self.suspects

    # --- silence and fencing: the writer ---------------------------------------------------

    def listed(self) -> frozenset[Life]:
        """Every life that may write to some array."""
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
        """Nodes that may be gone while their writes are not known to be complete everywhere.

        For the writer, more than it suspects: also every listed life that has not answered in
        this term, be it one whose node lives another life by now.
        """
        if not self._election.is_writer:
            return self.suspects
        silent = {life.node for life in self.listed() if not self.answered(life)}
        return self.suspects | silent

    def silent(self) -> frozenset[Life]:
        """Listed lives that cannot be taken to serve their arrays."""
        return frozenset(filter(self.is_silent, self.listed() - {self._env.me}))

    def is_silent(self, life: Life) -> bool:
        connected = life.node in self.up and self.lives[life.node] == life
        if self._election.is_writer:
            return not connected or life.node in self.suspects or life in self.fenced
        # Two followers may have lost only each other.
        heard = self._election.writer not in (None, life.node) and not self.holding_all
        replaced = life.node == self._env.me.node or (life.node in self.up and not connected)
        return replaced or not (connected or (heard and life.node not in self.suspects))

    def died_unlisted(self, life: Life) -> bool:
        """Silence evicts only those that run an array; a commit may wait for one that has left."""
        return life not in self.listed() and self._is_gone(life)

    def _is_gone(self, life: Life) -> bool:
        """Silent for so long, or so clearly, that it is to be fenced."""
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
            limit_ms = self._env.timing.suspect_ms  # its connection is gone, too: it has died
        return silent_ms > limit_ms

    def _has_successor(self, life: Life) -> bool:
        """Whether the node of this listed life lives a later one.

        It answers in this term, which began with the other listed. One that was met before, and is
        not heard any more, may as well be the life before: the listed one joined where this node
        did not see it.
        """
        if life.node == self._env.me.node:
            return life != self._env.me
        seen, peer = self.lives.get(life.node), self.peers.get(life.node)
        return seen not in (None, life) and peer is not None and peer.acked

    def condemn(self, life: Life) -> None:
        """It beats, but cannot do what was committed: fenced unless it does so first."""
        self._condemned.setdefault(life, self.heard_ms(life))
        self.evict(life)

    def is_condemned(self, life: Life) -> bool:
        """Only what it has applied pardons it."""
        return life in self._condemned

    def pardon(self, life: Life) -> None:
        """It has applied what it could not."""
        if life in self._condemned:
            del self._condemned[life]
            self.fencing.pop(life, None)

    def cancel_fencing(self, life: Life) -> None:
        """It has left every array."""
        self._condemned.pop(life, None)
        self.fencing.pop(life, None)

    def heard_ms(self, life: Life) -> int:
        """Since when no request of this life came that was, or may yet be, granted.

        At the latest since this term began: a writer before this one granted nothing later.
        """
        if life in self._condemned:
            return self._condemned[life]
        peer = self.peers.get(life.node)
        if peer is None:
            return self._term_ms
        return peer.last_ack_ms if self.lives.get(life.node) == life else peer.since_ms

    def evict(self, life: Life) -> None:
        """Have a silent life fenced; whoever waits for it goes on when that is confirmed."""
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
        """When a later life of its node was first seen; NEVER if none answers."""
        return self._seen_ms[life.node] if self._has_successor(life) else NEVER

    def ask_again_in(self, life: Life, delay_ms: int) -> None:
        self._env.after(("fence", life.node, life.boot_id), delay_ms)

    def has_closed(self, life: Life) -> bool:
        """Whether its daemon has exited, and its host has gone on."""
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
        """In any incarnation: a power switch hits whatever runs on the host."""
        return any(life.node == node for life in self._acted_on)

    def is_shut_out(self, life: Life) -> bool:
        """For good, whatever it says."""
        return life in self.fenced or life in self._locked_out

    def on_preempted(self, ev: Preempted) -> None:
        """As with an md that hangs: suspend all writes, and leave the cluster until a reboot."""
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
            return  # it has answered meanwhile, or this node is no writer any more
        if ev.heard_ms == self.heard_ms(ev.life):
            self._end(ev.life, ev.how)
        else:
            self._ask_providers(ev.life)  # it had answered in between, and fell silent again

    def _end(self, life: Life, how: str) -> None:
        """This life is over for certain."""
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
        """All lives of a node that are known here: as the mesh saw it last, and as listed."""
        listed = self.listed().union(self._ledger.unfenced, self._ledger.cluster.writers)
        lives = {life for life in listed if life.node == node}
        seen = self.lives.get(node)
        return lives | {seen} if seen is not None else lives

    def vouch(self, life: Life) -> None:
        """An administrator says this life is dead: believed only of one that is silent."""
        if self.lives.get(life.node) == life and self.alive(life.node):
            return
        self._writer.on_vouched(life)
        if life in self.fencing:
            self._end(life, "confirmed by an administrator")

    def trouble_of(self, node: NodeId) -> str:
        """Why a node that the writer hears stores nothing ('' if it does)."""
        return self.peers[node].trouble if node in self.peers and self.alive(node) else ""

    def waiting(self) -> list[Wait]:
        """Nodes that answer and are of no use: those that store nothing; and lives that were
        declared dead, granted nothing in this term."""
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

    # --- beats: everybody else --------------------------------------------------------------

    def on_beat(
        self, sender: Life, msg: Beat, digest: int, file_digest: str, *, writing: bool = False
    ) -> None:
        self.suspects = frozenset(msg.suspects)
        if self.hung:
            return  # its silence has it fenced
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
        """Requests sent to another writer are not granted by this one."""
        self._asked_ms = {}

    # --- the I/O lease ----------------------------------------------------------------------

    @property
    def io_lease_until_ms(self) -> int:
        """Until when this node may serve writes; the writer's own lease counts for it."""
        own = self._election.lease_until_ms if self._election.ready else 0
        return max(self._granted_until_ms, own)

    def check_io_lease(self) -> None:
        """Hold everything without a lease, serve again with one."""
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
