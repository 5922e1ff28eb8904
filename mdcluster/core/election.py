"""Who is writer: terms, pre-vote, votes, sticky voters, the lease, check-quorum, transfer.

Rules of this file:

* a vote is a durable promise and carries all that the voter has persisted;
* a voter that heard a writer less than `sticky_ms` ago votes for nobody else, except for
  the successor that this very writer named;
* a starting or newly admitted voter withholds its vote for `withhold_ms`;
* slow disks cost time, not terms: a node starts no campaign while its vote is being stored, and
  a candidate counts late votes until it enters another term;
* a candidate that is shown a newer voter set needs a quorum of that one, too;
* a candidate that keeps being refused shows its voter set: a voter that missed the candidate's
  admission may be needed for the quorum, and without a writer would never learn of it;
* the lease counts from the send time of a round that a quorum acknowledged; a writer
  without a lease, or that sees a higher term, is no writer any more;
* a writer that hands over shuts its gate first and never opens it again in that term.

The design follows Raft (Ongaro, "Consensus: Bridging Theory and Practice", 2014, chapters
3, 4 and 9) but for the log check: entries commit in parallel, so the winner takes the
newest of each over its vote quorum and commits all again in its own term.
"""

from collections.abc import Callable, Iterable
from enum import StrEnum

from mdcluster.core import vote_parts
from mdcluster.core.effects import OpenGate, ShutGate
from mdcluster.core.env import Env
from mdcluster.core.ledger import Ledger, is_quorum, may_vote
from mdcluster.core.messages import (
    PreVote,
    PreVoteReply,
    RequestVote,
    Transfer,
    Vote,
)
from mdcluster.core.model import CLUSTER_KEY, ClusterState, Entry, Life, NodeId, Stamp
from mdcluster.core.timing import withhold_after

ROUNDS_MAX = 64
"""Beat rounds remembered for the lease; older acknowledgements no longer count."""

SHOW_VOTERS_AFTER = 3
"""Failed campaigns before a candidate shows its voter set. Most refusals end by themselves."""

TIMER = "election"


class Role(StrEnum):
    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    WRITER = "writer"


Won = Callable[[dict[str, Entry], dict[str, Stamp]], None]
Lost = Callable[[str], None]


class Election:
    """The election of one node."""

    def __init__(
        self,
        env: Env,
        ledger: Ledger,
        *,
        spectator: bool,
        lines_digest: str,
        won: Won,
        lost: Lost,
    ) -> None:
        self._env = env
        self._ledger = ledger
        self.spectator = spectator
        self.lines_digest = lines_digest
        self._won = won
        self._lost = lost
        self.role = Role.FOLLOWER
        self.writer: NodeId | None = None
        self.heard_ms: int | None = None
        self.former: tuple[NodeId, int] | None = None  # the last writer heard, and when
        self.transferred: tuple[Life, int] | None = None  # who named this node, and for which term
        self._attempts = 0  # since a writer was last heard
        self.broken = ""  # why this node must not stand, vote or win
        self.withhold_until_ms = 0
        self._was_voter = False
        self._votes: dict[NodeId, Vote] = {}
        self._partial_votes: dict[NodeId, Vote] = {}
        self._pre_votes: set[NodeId] = set()
        self._shown: Entry | None = None  # the newest cluster entry that a candidate has shown
        self._campaign_term = 0  # the term whose votes this node is counting
        self._storing: tuple[int, int] | None = None  # term and time of a vote not yet durable
        # the writer's lease
        self._rounds: dict[int, int] = {}  # round -> send time
        self._acked_ms: dict[NodeId, int] = {}  # node -> send time of its last acked round
        self._quorum_sent: tuple[ClusterState, int] | None = None  # cached until the next ack
        self.round = 0
        self.ready = False
        self.handing_over: NodeId | None = None
        self._opened_until_ms = 0
        self.lease_floor_ms = 0  # the end of a lease that was granted under earlier timings

    # --- start, voters, timers ------------------------------------------------------------

    def start(self, lease_before_ms: int) -> None:
        """lease_before_ms: the longest lease this node served under in its last life."""
        wait_ms = withhold_after(self._env.timing, lease_before_ms)
        self.withhold_until_ms = self._env.now_ms + wait_ms
        self._was_voter = self.is_voter
        self._arm()

    @property
    def is_voter(self) -> bool:
        """Whether this node has a vote in the newest set it knows.

        A commit gives it, and only a commit takes it: without those that clusterips calls
        spectators by now there may be no quorum, or nobody to elect, that could commit it.
        """
        cluster, me = self._ledger.cluster, self._env.me.node
        name = None if self.spectator else self._env.name
        return may_vote(cluster, me, name)

    @property
    def is_writer(self) -> bool:
        return self.role is Role.WRITER

    @property
    def withheld(self) -> bool:
        return self._env.now_ms < self.withhold_until_ms

    def voters_changed(self) -> None:
        """The set known here changed; a newly admitted voter withholds its vote at first."""
        if self.is_voter and not self._was_voter:
            self._withhold()
        self._was_voter = self.is_voter
        self._arm()

    def _withhold(self) -> None:
        self.withhold_until_ms = self._env.now_ms + self._env.timing.withhold_ms

    def _arm(self) -> None:
        if not self.is_voter or self.is_writer:
            self._env.timers.cancel((TIMER,))
            return
        self._env.after((TIMER,), self._timeout_ms())

    def _retry_ms(self) -> int:
        """After an attempt that may fail: a spread first, twice as long each time.

        Whoever refused was sticky for a heartbeat longer, or stood at the same moment; neither
        is a reason to sit out a whole time-out again.
        """
        t = self._env.timing
        span_ms = (t.election_max_ms - t.election_min_ms) << min(max(self._attempts - 1, 0), 8)
        if span_ms >= t.election_min_ms:
            return self._timeout_ms()
        return self._env.jitter.between(span_ms // 2, span_ms)

    def _timeout_ms(self) -> int:
        """Random, and a spread later for a voter that others outrank, or that is to be none."""
        t = self._env.timing
        base = self._env.jitter.between(t.election_min_ms, t.election_max_ms)
        mine = self._ledger.cluster.voter(self._env.me.node)
        top = max((v.priority for v in self._ledger.cluster.voters), default=0)
        outranked = self.spectator or (mine is not None and mine.priority < top)
        return base + (t.election_max_ms - t.election_min_ms if outranked else 0)

    def on_timer(self) -> None:
        """Nobody was heard for a whole time-out: ask around."""
        if not self.is_voter or self.is_writer:
            return
        if self.withheld or self.broken or self._is_storing_vote():
            self._arm()
            return
        self._attempts += 1
        self._env.after((TIMER,), self._retry_ms())
        self._forget_writer()
        self.role = Role.PRE_CANDIDATE
        self._pre_votes = {self._env.me.node}
        self._ask(PreVote(self._ledger.term + 1, self.lines_digest))
        self._check_pre_votes()

    def _ask(self, message: PreVote | RequestVote) -> None:
        for node in self._peers():
            # A request promises nothing. Behind an fsync it would let rivals split the vote.
            self._env.send(node, message, urgent=isinstance(message, RequestVote))

    def _peers(self) -> Iterable[NodeId]:
        """All other nodes that have, or may have, a vote."""
        cluster = self._ledger.cluster
        known = {v.node for v in cluster.voters if v.node is not None}
        if not cluster.uuid:
            known |= {n for n, name in self._env.names.items() if cluster.named(name)}
        return sorted(known - {self._env.me.node})

    # --- what others see of a writer ------------------------------------------------------

    def hears_writer(self, sender: NodeId) -> None:
        """A message of the writer of this term: sticky to it from now."""
        self.role = Role.FOLLOWER
        if self.writer != sender:
            self.writer = sender
            self._env.notify("writer_changed", node=sender, term=self._ledger.term)
        self.heard_ms = self._env.now_ms
        self.former = sender, self._env.now_ms
        self._attempts = 0  # since a writer was last heard
        if self.is_voter:
            self._env.after((TIMER,), self._timeout_ms())

    def _forget_writer(self) -> None:
        if self.writer is not None:
            self._env.notify("writer_lost", node=self.writer, term=self._ledger.term)
        self.writer = None

    @property
    def sticky(self) -> bool:
        """Bound to a writer that may still have a lease."""
        if self.is_writer:
            return self.has_lease
        if self.heard_ms is None:
            return False
        return self._env.now_ms < self.heard_ms + self._env.timing.sticky_ms

    # --- terms ---------------------------------------------------------------------------

    def sees_term(self, sender: NodeId, term: int, *, proven: bool) -> None:
        """Adopt a higher term. A writer that sees one shuts its gate and stands down.

        proven: a writer sends this, or a node that would otherwise never follow one. Any other
        term of a node that is no voter here must not disturb a cluster that works.
        """
        if term <= self._ledger.term:
            return
        known = may_vote(self._ledger.cluster, sender, self._env.names.get(sender))
        if not proven and not known and self.is_voter:
            return
        if self.is_writer:
            self.stand_down(f"term {term} seen at {self._env.name_of(sender)}")
        self._ledger.enter(term, None)
        self.role = Role.FOLLOWER
        self._forget_writer()

    def raise_term(self, term: int, why: str) -> None:
        """A writer gives its role up, so that whoever is elected next has a term above this."""
        self.stand_down(why)
        if term > self._ledger.term:
            self._ledger.enter(term, None)

    def stand_down(self, why: str) -> None:
        """End this node's time as writer; the gate shuts before anything else happens."""
        self._env.emit(ShutGate())
        self.role = Role.FOLLOWER
        self.writer = None
        self.ready = False
        self.handing_over = None
        self._votes = {}
        self._env.timers.cancel(("lease",))
        self._arm()
        self._lost(why)

    # --- pre-vote ------------------------------------------------------------------------

    def on_pre_vote(self, sender: Life, msg: PreVote) -> None:
        why = self._why_not(sender.node, msg.lines_digest, transfer=0)
        if not why and msg.term <= self._ledger.term:
            why = f"term {msg.term} is not above {self._ledger.term}"
        self._env.send(sender.node, PreVoteReply(self._ledger.term, not why, why))

    def on_pre_vote_reply(self, sender: Life, msg: PreVoteReply) -> None:
        if self.role is not Role.PRE_CANDIDATE or self.broken:
            return
        if msg.granted:
            self._pre_votes.add(sender.node)
            self._check_pre_votes()
        elif self._attempts > SHOW_VOTERS_AFTER and self._ledger.formed:
            # A refused vote in the receiver's own term: earlier releases ignore it.
            entry = self._ledger.entries[CLUSTER_KEY]
            self._env.send(sender.node, Vote(msg.term, False, "", (entry,), ()))

    def _note_shown(self, entries: Iterable[Entry]) -> None:
        for entry in entries:
            if self._shown is None or entry.stamp > self._shown.stamp:
                self._shown = entry

    def _may_campaign(self, candidate: NodeId) -> bool:
        """Whether it is a voter here, or in a newer set. `_has_won` decides whose votes count."""
        shown = self._shown
        newer = shown.state if shown and shown.stamp > self._ledger.stamp(CLUSTER_KEY) else None
        if isinstance(newer, ClusterState) and newer.voter(candidate) is not None:
            return True
        return may_vote(self._ledger.cluster, candidate, self._env.names.get(candidate))

    def could_win(self, cluster: ClusterState, voter: NodeId) -> bool:
        """Whether the pre-votes so far, and this voter's, would elect this node in that set."""
        enough = is_quorum(cluster, {*self._pre_votes, voter}, self._env.names)
        return enough and may_vote(cluster, self._env.me.node, None)

    def _check_pre_votes(self) -> None:
        if is_quorum(self._ledger.cluster, self._pre_votes, self._env.names):
            self._stand(transfer=0)

    # --- votes ---------------------------------------------------------------------------

    def _stand(self, transfer: int) -> None:
        """Vote for oneself in the next term, durably, and ask the others."""
        self.role = Role.CANDIDATE
        self._votes = {}
        term = self._ledger.term + 1
        self._ledger.enter(term, self._env.me.node)
        self._campaign_term, self._storing = term, (term, self._env.now_ms)
        self._forget_writer()
        request = RequestVote(term, self.lines_digest, transfer)
        # The own vote counts once it is durable: it comes back through the lane.
        self._env.send(self._env.me.node, self._vote(True, ""))
        self._ask(request)
        self._env.after((TIMER,), self._retry_ms())

    def _why_not(self, candidate: NodeId, lines_digest: str, transfer: int) -> str:
        """Why this node would not vote for the candidate now ('' if it would)."""
        # Whether this node's vote counts is for the candidate's voter set to say: it may have
        # been admitted by a commit it has not seen, and be needed (Ongaro 2014, section 4.1),
        # even if clusterips calls it a spectator again.
        if self.broken:
            return self.broken
        if not self._may_campaign(candidate):
            return "the candidate is not a voter, as far as this node knows"
        if not self._ledger.formed and lines_digest != self.lines_digest:
            return "clusterips differs between the two nodes, and no cluster is formed yet"
        if self.withheld:
            left_ms = self.withhold_until_ms - self._env.now_ms
            return f"withholds its vote for {left_ms} ms after its start"
        named = transfer != 0 and transfer == self._ledger.term
        if self.sticky and not named:
            return f"follows {self._env.name_of(self.writer or self._env.me.node)}"
        return ""

    def on_request_vote(self, sender: Life, msg: RequestVote) -> None:
        why = self._why_not(sender.node, msg.lines_digest, msg.transfer)
        if not why and msg.term < self._ledger.term:
            why = f"term {msg.term} is below {self._ledger.term}"
        chosen = self._ledger.promise.voted_for or sender.node
        if not why and msg.term == self._ledger.term and chosen != sender.node:
            why = f"voted for {self._env.name_of(chosen)} already"
        if why:
            self._env.send(sender.node, Vote(self._ledger.term, False, why, (), ()))
            return
        if self.is_writer:
            self.stand_down(f"voted for {self._env.name_of(sender.node)} in term {msg.term}")
        self.role = Role.FOLLOWER
        self._forget_writer()
        self._ledger.enter(msg.term, sender.node)
        for part in vote_parts.split(self._vote(True, "")):
            self._env.send(sender.node, part)
        # This empty vote comes back through the lane once the real one is durable.
        self._storing = msg.term, self._env.now_ms
        self._env.send(self._env.me.node, Vote(msg.term, False, "", (), ()))
        self._arm()

    def _is_storing_vote(self) -> bool:
        return self._storing is not None and self._storing[0] == self._ledger.term

    def _on_vote_stored(self) -> None:
        """Postpone the next campaign by the time that took: other disks may be as slow."""
        storing, self._storing = self._storing, None
        at_ms = self._env.timers.at_ms((TIMER,))
        if storing is not None and at_ms is not None and self.writer is None:
            took_ms = min(self._env.now_ms - storing[1], self._env.timing.write_deadline_ms)
            self._env.timers.set((TIMER,), at_ms + took_ms)

    def counts_votes(self) -> bool:
        campaigning = self.role in (Role.CANDIDATE, Role.PRE_CANDIDATE)
        return campaigning and self._campaign_term == self._ledger.term

    def _vote(self, granted: bool, why: str) -> Vote:
        ledger = self._ledger
        vector = tuple(ledger.entries[k] for k in sorted(ledger.entries))
        projected = tuple(sorted(ledger.projected.items()))
        return Vote(ledger.term, granted, why, vector, projected)

    def on_vote(self, sender: Life, msg: Vote) -> None:
        if sender == self._env.me:
            self._on_vote_stored()
        if not msg.granted:
            self._note_shown(msg.vector)
        if not self.counts_votes() or msg.term != self._ledger.term or not msg.granted:
            return
        if self.broken:  # since it stood
            return
        vote = vote_parts.merge(self._partial_votes.pop(sender.node, None), msg)
        if not vote_parts.is_complete(vote):
            self._partial_votes[sender.node] = vote
            return
        self._votes[sender.node] = vote
        newest = self._newest()
        if self._has_won(newest):
            self._win(newest)

    def _newest(self) -> dict[str, Entry]:
        """The newest entry of each key over all votes."""
        newest: dict[str, Entry] = {}
        for vote in self._votes.values():
            for entry in vote.vector:
                if entry.key not in newest or entry.stamp > newest[entry.key].stamp:
                    newest[entry.key] = entry
        return newest

    def _has_won(self, newest: dict[str, Entry]) -> bool:
        sets = [self._ledger.cluster]
        shown = newest.get(CLUSTER_KEY)
        if shown and isinstance(shown.state, ClusterState):
            sets.append(shown.state)
        me = self._env.me.node
        return me in self._votes and all(
            is_quorum(s, self._votes, self._env.names) and may_vote(s, me, self._env.name)
            for s in sets
        )

    def _win(self, newest: dict[str, Entry]) -> None:
        projected: dict[str, Stamp] = {}
        for vote in self._votes.values():
            for key, stamp in vote.projected:
                projected[key] = max(stamp, projected.get(key, stamp))
        self.role = Role.WRITER
        self._campaign_term = 0  # a term is won once
        self.writer = self._env.me.node
        self.ready = False
        self.handing_over = None
        self.round = 0
        self._rounds = {}
        self._acked_ms = {}
        self._quorum_sent = None
        self.lease_floor_ms = 0
        self._opened_until_ms = 0
        self._env.timers.cancel((TIMER,))
        # Without a lease by then there is no quorum: stand down again.
        self._env.after(("lease",), self._env.timing.election_max_ms)
        self._env.notify("writer_changed", node=self.writer, term=self._ledger.term)
        self._won(newest, projected)

    # --- lease ---------------------------------------------------------------------------

    def new_round(self) -> int:
        """Number of a round of beats sent now."""
        self.round += 1
        self._rounds[self.round] = self._env.now_ms
        self._rounds.pop(self.round - ROUNDS_MAX, None)
        self._refresh_lease()
        return self.round

    def on_round_ack(self, node: NodeId, round_: int) -> None:
        """A node acknowledged a round of this term: the lease counts from when it was sent."""
        sent_ms = self._rounds.get(round_)
        if not self.is_writer or sent_ms is None:
            return
        self._acked_ms[node] = max(sent_ms, self._acked_ms.get(node, sent_ms))
        self._quorum_sent = None
        self._refresh_lease()

    def acked_since(self, sent_ms: int) -> set[NodeId]:
        """The voters that have acknowledged a round sent at that time or later."""
        return {node for node, at_ms in self._acked_ms.items() if at_ms >= sent_ms}

    @property
    def lease_until_ms(self) -> int:
        """Until when the writer may act: 0 if it never had a quorum in this term."""
        if not self.is_writer:
            return 0
        sent_ms = self._quorum_sent_ms()
        if sent_ms is None:
            return 0
        return max(sent_ms + self._env.timing.lease_usable_ms, self.lease_floor_ms)

    def _quorum_sent_ms(self) -> int | None:
        """Send time of the latest round that a quorum has acknowledged (this node: now)."""
        cluster, names = self._ledger.cluster, self._env.names
        if self._quorum_sent is not None and self._quorum_sent[0] is cluster:
            return self._quorum_sent[1]
        nodes = {self._env.me.node}
        if is_quorum(cluster, nodes, names):
            return self._env.now_ms
        bound = sum(voter.node is not None for voter in cluster.voters)
        for node, at_ms in sorted(self._acked_ms.items(), key=lambda item: -item[1]):
            nodes.add(node)
            if (cluster.witness or 2 * len(nodes) > bound) and is_quorum(cluster, nodes, names):
                self._quorum_sent = (cluster, at_ms) if cluster.uuid else None
                return at_ms
        return None

    @property
    def has_lease(self) -> bool:
        return self._env.now_ms < self.lease_until_ms

    def _refresh_lease(self) -> None:
        until_ms = self.lease_until_ms
        if until_ms == 0:
            return
        self._env.timers.set(("lease",), until_ms)
        if self.may_open_gate and until_ms > max(self._opened_until_ms, self._env.now_ms):
            self._opened_until_ms = until_ms
            self._env.emit(OpenGate(self._ledger.term, until_ms))

    @property
    def may_open_gate(self) -> bool:
        """Ready (all is committed in this term), and the role is not being handed over."""
        return self.ready and self.handing_over is None

    def become_ready(self) -> None:
        """Everything is committed again in this term: the gate may open."""
        self.ready = True
        self._refresh_lease()

    def check_lease(self) -> None:
        """Before anything else: a writer that stood still for too long is none any more.

        Else its overdue beat would find everybody silent, and have them fenced.
        """
        until_ms = self._env.timers.at_ms(("lease",))
        if until_ms is not None and self._env.now_ms >= until_ms:
            self.on_lease_timer()

    def on_lease_timer(self) -> None:
        """Check-quorum: a writer without a lease is none."""
        if self.is_writer and not self.has_lease:
            self.stand_down("its lease expired without a quorum")

    # --- transfer ------------------------------------------------------------------------

    def begin_hand_over(self, target: NodeId) -> None:
        """Shut the gate for the rest of this term; the word is given when all is quiet."""
        self.handing_over = target
        self._env.emit(ShutGate())

    def give_word(self) -> None:
        """Name the successor and follow. Everything gated has ended."""
        target = self.handing_over
        if target is None:
            raise AssertionError("no transfer was started")
        self._env.send(target, Transfer(self._ledger.term, target))
        self.stand_down(f"handed over to {self._env.name_of(target)}")
        self.heard_ms = None  # its own promise to itself ended with its gate

    def on_transfer(self, sender: Life, msg: Transfer) -> None:
        """Honoured only from the writer of this very term that this voter is sticky to."""
        honoured = (
            msg.term == self._ledger.term
            and msg.target == self._env.me.node
            and sender.node == self.writer
            and self.is_voter
            and self.sticky
            and not self.withheld
            and not self.broken
        )
        if honoured:
            self.transferred = sender, msg.term + 1
            self._stand(transfer=msg.term)
