"""Election of the writer, the writer's lease, and transfer of the writer role.

The design follows Raft (Ongaro, "Consensus: Bridging Theory and Practice", 2014, chapters 3, 4 and
9), with pre-vote and check-quorum. It guarantees three things.

A term has at most one writer. A voter persists its one vote per term before sending it, and any two
quorums share a voter. If a vote reveals a newer voter set, the candidate also needs a quorum of it.

At most one write gate is open. The lease counts from the *send* time of a heartbeat round that a
quorum has acknowledged. Each voter of that quorum is then sticky: it votes for no other node for
`sticky_ms`, which outlasts the lease despite clock drift (`timing.py`). Every winner needs one of
these voters, so the old gate closes first. A starting or newly admitted voter may have forgotten or
missed a lease, so it withholds its vote for `withhold_ms`. A writer steps down when its lease ends
or it sees a higher term. Only a successor that the writer has named may bypass stickiness, and the
writer closes its gate for the rest of the term before naming it.

No commit is lost. Entries commit in parallel, so there is no log to compare as in Raft. Instead,
each vote carries all entries that the voter has persisted. A quorum stored every commit, so some
vote has it. The winner commits the newest version of each entry again before it opens its gate.

Three more rules ensure progress:

* A node does not campaign while its vote is being stored, and a candidate counts late votes until
  it enters another term. Slow disks therefore delay an election, but do not restart it.
* A candidate that is refused repeatedly sends its voter set. The quorum may need a voter that
  missed the candidate's admission, and without a writer that voter would never learn of it.
* A node that will probably fail to store its vote lets the others campaign first. Its own campaign
  would use up their votes, and its lease would block the witness. The wait is short, because all
  nodes may doubt their journals, and their watchdogs are running.
"""

from collections.abc import Callable, Container, Iterable
from enum import StrEnum

from mdcluster.core.effects import CloseWriteGate, OpenWriteGate
from mdcluster.core.env import Env
from mdcluster.core.messages import PreVote, PreVoteReply, RequestVote, Transfer, Vote
from mdcluster.core.model.cluster import ClusterState, Entry
from mdcluster.core.model.ids import CLUSTER_KEY, CommitVersion, Incarnation, NodeId
from mdcluster.core.quorum import vote_parts
from mdcluster.core.quorum.stable_state import StableState, may_vote
from mdcluster.core.rules.cluster.votes import is_quorum
from mdcluster.core.timing import vote_delay_ms

HEARTBEAT_ROUNDS_MAX = 64
"""How many heartbeat rounds are remembered. Acknowledgements of older rounds are ignored."""

SEND_VOTERS_AFTER_ATTEMPTS = 3
"""How many campaigns must fail before a candidate sends its voter set to nodes that refuse it."""

TIMER = "election"


class Role(StrEnum):
    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    WRITER = "writer"


OnElected = Callable[[dict[str, Entry], dict[str, CommitVersion]], None]
OnStepDown = Callable[[str], None]


class Election:
    """This node's role in the election: its votes, its campaigns, and its lease as the writer."""

    def __init__(
        self,
        env: Env,
        stable_state: StableState,
        *,
        spectator: bool,
        clusterips_digest: str,
        on_elected: OnElected,
        on_step_down: OnStepDown,
        may_try_to_win: Callable[[], bool],
    ) -> None:
        self._env = env
        self._stable_state = stable_state
        self.spectator = spectator
        self.clusterips_digest = clusterips_digest
        self._on_elected = on_elected
        self._on_step_down = on_step_down
        self._may_try_to_win = may_try_to_win
        self.role = Role.FOLLOWER
        self.writer: NodeId | None = None
        self.writer_heard_ms: int | None = None
        self.last_writer: tuple[NodeId, int] | None = None  # the last writer heard, and when
        self._followed: tuple[int, int] | None = None  # that writer's term, and when first heard
        # The writer that named this node its successor, and the term in which this node campaigns.
        self.transferred_from: tuple[Incarnation, int] | None = None
        self.predecessor_is_writing = False  # that writer still had a write in flight
        self._attempts = 0  # campaigns since a writer was last heard
        self._gives_way_until_ms: int | None = None  # the end of the wait in `_gives_way`
        self.ineligible_reason = ""  # why this node must not campaign, vote or win; '' if it may
        self.withhold_vote_until_ms = 0
        self._was_voter = False
        self._votes: dict[NodeId, Vote] = {}
        self._partly_received_votes: dict[NodeId, Vote] = {}
        self._pre_votes: set[NodeId] = set()
        # The newest cluster entry that another candidate has sent to prove that it is a voter.
        self._newest_voter_set: Entry | None = None
        self._campaign_term = 0  # the term whose votes this node is counting
        self._storing_vote: tuple[int, int] | None = None  # term and time of a vote not yet durable
        # The remaining fields are used only while this node is the writer.
        self._round_sent_ms: dict[int, int] = {}  # the send time of each heartbeat round
        self._acked_ms: dict[NodeId, int] = {}  # the send time of each node's last acked round
        self._quorum_heartbeat_cache: tuple[ClusterState, int] | None = None
        self.heartbeat_round = 0
        self.ready = False
        self.transfer_target: NodeId | None = None
        self._gate_open_until_ms = 0
        self.lease_floor_ms = 0  # the end of a lease that was granted under earlier timings

    # --- start-up and the election timer --------------------------------------------------

    def start(self, lease_before_ms: int) -> None:
        """Withhold the vote for a while, as earlier daemons may have acknowledged a lease."""
        wait_ms = vote_delay_ms(self._env.timing, lease_before_ms)
        self.withhold_vote_until_ms = self._env.now_ms + wait_ms
        self._was_voter = self.is_voter
        self._reset_election_timer()

    @property
    def is_voter(self) -> bool:
        """Whether this node has a vote in the newest voter set that it knows. Being listed as a
        spectator is not enough to lose it, since the commit that removes the vote may need it."""
        cluster, me = self._stable_state.cluster, self._env.me.node
        name = None if self.spectator else self._env.name
        return may_vote(cluster, me, name)

    @property
    def is_writer(self) -> bool:
        return self.role is Role.WRITER

    @property
    def is_withholding_vote(self) -> bool:
        return self._env.now_ms < self.withhold_vote_until_ms

    def voters_changed(self) -> None:
        """Adjust to a new voter set. A newly admitted voter withholds its vote at first."""
        if self.is_voter and not self._was_voter:
            self._withhold_vote()
        self._was_voter = self.is_voter
        self._reset_election_timer()

    def _withhold_vote(self) -> None:
        self.withhold_vote_until_ms = self._env.now_ms + self._env.timing.withhold_ms

    def _reset_election_timer(self) -> None:
        if not self.is_voter or self.is_writer:
            self._env.timers.cancel((TIMER,))
            return
        self._env.set_timer_in((TIMER,), self._timeout_ms())

    def _campaign_retry_ms(self) -> int:
        """Return the delay before the next campaign, which doubles with each attempt.

        The first delay is short. A refusal usually means that a voter honoured the old lease for
        one more heartbeat or campaigned at the same moment, and neither needs a whole timeout."""
        t = self._env.timing
        span_ms = (t.election_max_ms - t.election_min_ms) << min(max(self._attempts - 1, 0), 8)
        if span_ms >= t.election_min_ms:
            return self._timeout_ms()
        return self._env.jitter.between(span_ms // 2, span_ms)

    def _timeout_ms(self) -> int:
        """Return a random election timeout, longer for a low-priority voter or future spectator."""
        t = self._env.timing
        base = self._env.jitter.between(t.election_min_ms, t.election_max_ms)
        mine = self._stable_state.cluster.voter(self._env.me.node)
        top = max((v.priority for v in self._stable_state.cluster.voters), default=0)
        outranked = self.spectator or (mine is not None and mine.priority < top)
        return base + (t.election_max_ms - t.election_min_ms if outranked else 0)

    def on_timer(self) -> None:
        """Start a pre-vote, because no writer was heard for a whole election timeout."""
        if not self.is_voter or self.is_writer:
            return
        if self.is_withholding_vote or self.ineligible_reason or self._is_storing_vote():
            self._reset_election_timer()
            return
        self._attempts += 1
        self._env.set_timer_in((TIMER,), self._campaign_retry_ms())
        self._forget_writer()
        self.role = Role.PRE_CANDIDATE
        self._pre_votes = {self._env.me.node}
        self._send_to_voters(PreVote(self._stable_state.term + 1, self.clusterips_digest))
        self._check_pre_votes()

    def _send_to_voters(self, message: PreVote | RequestVote) -> None:
        for node in self._peers():
            # A vote request does not wait for this node's fsync, since the delay would split votes.
            self._env.send(node, message, urgent=isinstance(message, RequestVote))

    def _peers(self) -> Iterable[NodeId]:
        """Return all other voters. Before bootstrap, voters are recognised by name."""
        cluster = self._stable_state.cluster
        known = {v.node for v in cluster.voters if v.node is not None}
        if not cluster.uuid:
            known |= {n for n, name in self._env.names.items() if cluster.voter_named(name)}
        return sorted(known - {self._env.me.node})

    # --- following a writer ---------------------------------------------------------------

    def follow_writer(self, sender: NodeId) -> None:
        """Follow `sender`, the writer of this term, and refuse candidates for `sticky_ms`."""
        self.role = Role.FOLLOWER
        if self.writer != sender:
            self.writer = sender
            self._env.notify("writer_changed", node=sender, term=self._stable_state.term)
        self.writer_heard_ms = self._env.now_ms
        self.last_writer = sender, self._env.now_ms
        if self._followed is None or self._followed[0] != self._stable_state.term:
            self._followed = self._stable_state.term, self._env.now_ms
        self._attempts, self._gives_way_until_ms = 0, None
        if self.is_voter:
            self._env.set_timer_in((TIMER,), self._timeout_ms())

    def note_no_witness_lease(self, node: NodeId) -> None:
        """Note that the witness votes without waiting for `node`, which has no lease there."""
        if self.last_writer is not None and self.last_writer[0] == node:
            self._followed = None

    def expired_tenure_ms(self, former: NodeId) -> int:
        """Return for how long this node has known `former`, the last writer heard, in that role.

        The result is 0 unless this node has just won the next term by waiting out that writer's
        lease. A writer that steps down can be succeeded sooner (`watchdog_wait.py`)."""
        term = self._stable_state.term
        is_transfer = self.transferred_from is not None and self.transferred_from[1] == term
        if self._followed is None or is_transfer or former in self._votes:
            return 0
        followed_term, since_ms = self._followed
        return self._env.now_ms - since_ms if followed_term == term - 1 else 0

    def _forget_writer(self) -> None:
        if self.writer is not None:
            self._env.notify("writer_lost", node=self.writer, term=self._stable_state.term)
        self.writer = None

    @property
    def must_refuse_candidates(self) -> bool:
        if self.is_writer:
            return self.has_lease
        if self.writer_heard_ms is None:
            return False
        return self._env.now_ms < self.writer_heard_ms + self._env.timing.sticky_ms

    # --- terms ---------------------------------------------------------------------------

    def observe_term(self, sender: NodeId, term: int, *, proven: bool) -> None:
        """Adopt `term` if it is higher. A writer then closes its write gate and steps down.

        A voter ignores the terms of non-voters, which must not disturb a working cluster, unless
        `proven` is set. It means that the sender is a writer or rejected this node as writer."""
        if term <= self._stable_state.term:
            return
        known = may_vote(self._stable_state.cluster, sender, self._env.names.get(sender))
        if not proven and not known and self.is_voter:
            return
        if self.is_writer:
            self.step_down(f"term {term} seen at {self._env.name_of(sender)}")
        self._stable_state.enter_term(term, None)
        self.role = Role.FOLLOWER
        self._forget_writer()

    def raise_term(self, term: int, why: str) -> None:
        """Step down and enter `term`, so that the next writer is elected in a higher term."""
        self.step_down(why)
        if term > self._stable_state.term:
            self._stable_state.enter_term(term, None)

    def step_down(self, why: str) -> None:
        """Stop being the writer. The write gate closes before anything else happens."""
        self._env.emit(CloseWriteGate())
        self.role = Role.FOLLOWER
        self.writer = None
        self.ready = False
        self.transfer_target = None
        self._votes = {}
        self._env.timers.cancel(("lease",))
        self._reset_election_timer()
        self._on_step_down(why)

    # --- pre-vote ------------------------------------------------------------------------

    def on_pre_vote(self, sender: Incarnation, msg: PreVote) -> None:
        why = self._vote_refusal(sender.node, msg.clusterips_digest, transfer=0)
        if not why and msg.term <= self._stable_state.term:
            why = f"term {msg.term} is not above {self._stable_state.term}"
        self._env.send(sender.node, PreVoteReply(self._stable_state.term, not why, why or ""))

    def on_pre_vote_reply(self, sender: Incarnation, msg: PreVoteReply) -> None:
        if self.role is not Role.PRE_CANDIDATE or self.ineligible_reason:
            return
        if msg.granted:
            self._pre_votes.add(sender.node)
            self._check_pre_votes()
        elif self._attempts > SEND_VOTERS_AFTER_ATTEMPTS and self._stable_state.is_bootstrapped:
            # The refusing node may not know that this node is a voter, so send it the voter set.
            # The set travels in a `Vote` that is not granted, so it counts as no vote.
            entry = self._stable_state.entries[CLUSTER_KEY]
            self._env.send(sender.node, Vote(msg.term, False, "", (entry,), ()))

    def _note_voter_set(self, entries: Iterable[Entry]) -> None:
        for entry in entries:
            if self._newest_voter_set is None or entry.version > self._newest_voter_set.version:
                self._newest_voter_set = entry

    def _may_campaign(self, candidate: NodeId) -> bool:
        """Return whether `candidate` is a voter, here or in a newer set that a candidate sent."""
        shown = self._newest_voter_set
        newer = (
            shown.state
            if shown and shown.version > self._stable_state.version(CLUSTER_KEY)
            else None
        )
        if isinstance(newer, ClusterState) and newer.voter(candidate) is not None:
            return True
        return may_vote(self._stable_state.cluster, candidate, self._env.names.get(candidate))

    def could_win(self, cluster: ClusterState, voter: NodeId) -> bool:
        """Return whether the pre-votes so far, plus `voter`, would elect this node in `cluster`."""
        enough = is_quorum(cluster, {*self._pre_votes, voter}, self._env.names)
        return enough and may_vote(cluster, self._env.me.node, None)

    def _check_pre_votes(self) -> None:
        if not is_quorum(self._stable_state.cluster, self._pre_votes, self._env.names):
            return
        if not self._gives_way():
            self._campaign(transfer=0)

    def _gives_way(self) -> bool:
        """Return whether to leave the election to a host that has granted its pre-vote. If so, the
        next attempt is due at the end of that wait."""
        hosts = self._pre_votes.intersection(self._peers())
        if not hosts or self._may_try_to_win():
            return False
        if self._gives_way_until_ms is None:
            # By then, the others have timed out too, and have asked the witness again.
            t = self._env.timing
            wait_ms = max(t.election_max_ms - t.election_min_ms, t.heartbeat_ms)
            self._gives_way_until_ms = self._env.now_ms + wait_ms
        if self._env.now_ms >= self._gives_way_until_ms:
            return False
        self._env.timers.set((TIMER,), self._gives_way_until_ms)
        return True

    # --- votes ---------------------------------------------------------------------------

    def _campaign(self, transfer: int) -> None:
        self.role = Role.CANDIDATE
        self._votes = {}
        term = self._stable_state.term + 1
        self._stable_state.enter_term(term, self._env.me.node)
        self._campaign_term, self._storing_vote = term, (term, self._env.now_ms)
        self._forget_writer()
        request = RequestVote(term, self.clusterips_digest, transfer)
        # The node's own vote counts only once durable. A message to itself waits for the fsync.
        self._env.send(self._env.me.node, self._build_vote(True, ""))
        self._send_to_voters(request)
        self._env.set_timer_in((TIMER,), self._campaign_retry_ms())

    def end_campaign(self) -> None:
        """Stop being a candidate, whose lease on the witness would keep the other nodes out."""
        if self.role is Role.CANDIDATE:
            self.role = Role.FOLLOWER

    def _vote_refusal(self, candidate: NodeId, clusterips_digest: str, transfer: int) -> str | None:
        # This node votes even if it believes that it is no voter. A commit that it has not seen may
        # have admitted it, and the candidate's voter set decides (Ongaro 2014, section 4.1).
        if self.ineligible_reason:
            return self.ineligible_reason
        if not self._may_campaign(candidate):
            return "the candidate is not a voter, as far as this node knows"
        if not self._stable_state.is_bootstrapped and clusterips_digest != self.clusterips_digest:
            return "clusterips differs between the two nodes, and no cluster is formed yet"
        if self.is_withholding_vote:
            left_ms = self.withhold_vote_until_ms - self._env.now_ms
            return f"withholds its vote for {left_ms} ms after its start"
        named = transfer != 0 and transfer == self._stable_state.term
        if self.must_refuse_candidates and not named:
            return f"follows {self._env.name_of(self.writer or self._env.me.node)}"
        return None

    def on_request_vote(self, sender: Incarnation, msg: RequestVote) -> None:
        why = self._vote_refusal(sender.node, msg.clusterips_digest, msg.transfer_term)
        if not why and msg.term < self._stable_state.term:
            why = f"term {msg.term} is below {self._stable_state.term}"
        chosen = self._stable_state.hard_state.voted_for or sender.node
        if not why and msg.term == self._stable_state.term and chosen != sender.node:
            why = f"voted for {self._env.name_of(chosen)} already"
        if why:
            self._env.send(sender.node, Vote(self._stable_state.term, False, why, (), ()))
            return
        if self.is_writer:
            self.step_down(f"voted for {self._env.name_of(sender.node)} in term {msg.term}")
        self.role = Role.FOLLOWER
        self._forget_writer()
        self._stable_state.enter_term(msg.term, sender.node)
        for part in vote_parts.split(self._build_vote(True, "")):
            self._env.send(sender.node, part)
        # The node also messages itself. That message waits for the fsync, and so reports its end.
        self._storing_vote = msg.term, self._env.now_ms
        self._env.send(self._env.me.node, Vote(msg.term, False, "", (), ()))
        self._reset_election_timer()

    def _is_storing_vote(self) -> bool:
        return self._storing_vote is not None and self._storing_vote[0] == self._stable_state.term

    def _on_vote_stored(self) -> None:
        """Delay the next campaign by the time that the vote's fsync took. Peers may be as slow."""
        storing, self._storing_vote = self._storing_vote, None
        at_ms = self._env.timers.at_ms((TIMER,))
        if storing is not None and at_ms is not None and self.writer is None:
            took_ms = min(self._env.now_ms - storing[1], self._env.timing.write_deadline_ms)
            self._env.timers.set((TIMER,), at_ms + took_ms)

    def is_counting_votes(self) -> bool:
        campaigning = self.role in (Role.CANDIDATE, Role.PRE_CANDIDATE)
        return campaigning and self._campaign_term == self._stable_state.term

    def _build_vote(self, granted: bool, why: str) -> Vote:
        stable_state = self._stable_state
        vector = tuple(stable_state.entries[k] for k in sorted(stable_state.entries))
        on_members = tuple(sorted(stable_state.versions_on_members.items()))
        return Vote(stable_state.term, granted, why, vector, on_members)

    def on_vote(self, sender: Incarnation, msg: Vote) -> None:
        if sender == self._env.me:
            self._on_vote_stored()
        if not msg.granted:
            self._note_voter_set(msg.entries)
        if not self.is_counting_votes() or msg.term != self._stable_state.term or not msg.granted:
            return
        if self.ineligible_reason:  # the node became ineligible during its campaign
            return
        vote = vote_parts.merge(self._partly_received_votes.pop(sender.node, None), msg)
        if not vote_parts.is_complete(vote):
            self._partly_received_votes[sender.node] = vote
            return
        self._votes[sender.node] = vote
        if self._has_won(self._newest_entries()):
            self._drop_needless_witness_vote()
            self._become_writer(self._newest_entries())

    def _drop_needless_witness_vote(self) -> None:
        """Win as if the witness had not answered, if the hosts' votes suffice. A writer that is cut
        off still stores its proposals there, such as the failure of the other site's members."""
        witness = self._stable_state.cluster.witness
        if witness and witness.id in self._votes:
            vote = self._votes.pop(witness.id)
            if not self._has_won(self._newest_entries()):
                self._votes[witness.id] = vote

    def _newest_entries(self) -> dict[str, Entry]:
        newest: dict[str, Entry] = {}
        for vote in self._votes.values():
            for entry in vote.entries:
                if entry.key not in newest or entry.version > newest[entry.key].version:
                    newest[entry.key] = entry
        return newest

    def _has_won(self, newest: dict[str, Entry]) -> bool:
        sets = [self._stable_state.cluster]
        shown = newest.get(CLUSTER_KEY)
        if shown and isinstance(shown.state, ClusterState):
            sets.append(shown.state)
        me = self._env.me.node
        return me in self._votes and all(
            is_quorum(s, self._votes, self._env.names) and may_vote(s, me, self._env.name)
            for s in sets
        )

    def _become_writer(self, newest: dict[str, Entry]) -> None:
        on_members: dict[str, CommitVersion] = {}
        for vote in self._votes.values():
            for key, version in vote.on_members:
                on_members[key] = max(version, on_members.get(key, version))
        self.role = Role.WRITER
        self._campaign_term = 0  # late votes must not win the same term again
        self.writer = self._env.me.node
        self.ready = False
        self.transfer_target = None
        self.heartbeat_round = 0
        self._round_sent_ms = {}
        self._acked_ms = {}
        self._quorum_heartbeat_cache = None
        self.lease_floor_ms = 0
        self._gate_open_until_ms = 0
        self._env.timers.cancel((TIMER,))
        # The new writer steps down unless a quorum has granted it a lease by this deadline.
        self._env.set_timer_in(("lease",), self._env.timing.election_max_ms)
        self._env.notify("writer_changed", node=self.writer, term=self._stable_state.term)
        self._on_elected(newest, on_members)

    # --- lease ---------------------------------------------------------------------------

    def new_heartbeat_round(self) -> int:
        self.heartbeat_round += 1
        self._round_sent_ms[self.heartbeat_round] = self._env.now_ms
        self._round_sent_ms.pop(self.heartbeat_round - HEARTBEAT_ROUNDS_MAX, None)
        self._refresh_lease()
        return self.heartbeat_round

    def on_heartbeat_acked(self, node: NodeId, round_: int) -> None:
        sent_ms = self._round_sent_ms.get(round_)
        if not self.is_writer or sent_ms is None:
            return
        self._acked_ms[node] = max(sent_ms, self._acked_ms.get(node, sent_ms))
        self._quorum_heartbeat_cache = None
        self._refresh_lease()

    def acked_since(self, sent_ms: int) -> set[NodeId]:
        return {node for node, at_ms in self._acked_ms.items() if at_ms >= sent_ms}

    @property
    def lease_until_ms(self) -> int:
        """The end of the writer's lease; 0 if no quorum has answered the writer in this term."""
        if not self.is_writer:
            return 0
        sent_ms = self._quorum_heartbeat_sent_ms()
        if sent_ms is None:
            return 0
        return max(sent_ms + self._env.timing.lease_usable_ms, self.lease_floor_ms)

    def _quorum_heartbeat_sent_ms(self) -> int | None:
        """Return the send time of the latest heartbeat round that a quorum has acknowledged."""
        cluster, names = self._stable_state.cluster, self._env.names
        if self._quorum_heartbeat_cache is not None and self._quorum_heartbeat_cache[0] is cluster:
            return self._quorum_heartbeat_cache[1]
        nodes = {self._env.me.node}
        if is_quorum(cluster, nodes, names):
            return self._env.now_ms
        bound = sum(voter.node is not None for voter in cluster.voters)
        for node, at_ms in sorted(self._acked_ms.items(), key=lambda item: -item[1]):
            nodes.add(node)
            if (cluster.witness or 2 * len(nodes) > bound) and is_quorum(cluster, nodes, names):
                self._quorum_heartbeat_cache = (cluster, at_ms) if cluster.uuid else None
                return at_ms
        return None

    def keeps_lease_without(self, nodes: Container[NodeId]) -> bool:
        """Return whether the others who have lately acknowledged a heartbeat are a quorum."""
        since_ms = self._env.now_ms - self._env.timing.lease_usable_ms
        others = (x for x, at_ms in self._acked_ms.items() if at_ms > since_ms and x not in nodes)
        return is_quorum(self._stable_state.cluster, (self._env.me.node, *others), self._env.names)

    @property
    def has_lease(self) -> bool:
        return self._env.now_ms < self.lease_until_ms

    def _refresh_lease(self) -> None:
        until_ms = self.lease_until_ms
        if until_ms == 0:
            return
        self._env.timers.set(("lease",), until_ms)
        if self.may_open_gate and until_ms > max(self._gate_open_until_ms, self._env.now_ms):
            self._gate_open_until_ms = until_ms
            self._env.emit(OpenWriteGate(self._stable_state.term, until_ms))

    @property
    def may_open_gate(self) -> bool:
        """Whether this writer has recommitted every entry and is not transferring its role."""
        return self.ready and self.transfer_target is None

    def mark_writer_ready(self) -> None:
        """Allow the write gate to open, now that every entry is committed in this term."""
        self.ready = True
        self._refresh_lease()

    def check_lease(self) -> None:
        """Step down if the lease has expired. This runs before each event, so that a writer that
        was frozen does not find all nodes silent and have them fenced."""
        until_ms = self._env.timers.at_ms(("lease",))
        if until_ms is not None and self._env.now_ms >= until_ms:
            self.on_lease_timer()

    def on_lease_timer(self) -> None:
        if self.is_writer and not self.has_lease:
            self.step_down("its lease expired without a quorum")

    # --- transfer ------------------------------------------------------------------------

    def begin_transfer(self, target: NodeId) -> None:
        """Start to transfer the writer role, and close the write gate for the rest of this term."""
        self.transfer_target = target
        self._env.emit(CloseWriteGate())

    def complete_transfer(self, *, writing: bool) -> None:
        """Tell the successor to campaign, and step down. `writing` means that write-gated I/O is
        still in flight. The successor then guards against it as it does after any election."""
        target = self.transfer_target
        if target is None:
            raise AssertionError("no transfer was started")
        self._env.send(target, Transfer(self._stable_state.term, target, writing))
        self.step_down(f"handed over to {self._env.name_of(target)}")
        self.writer_heard_ms = None  # the write gate is closed, so this node may vote at once

    def on_transfer(self, sender: Incarnation, msg: Transfer) -> None:
        honoured = (
            msg.term == self._stable_state.term
            and msg.target == self._env.me.node
            and sender.node == self.writer
            and self.is_voter
            and self.must_refuse_candidates
            and not self.is_withholding_vote
            and not self.ineligible_reason
        )
        if honoured:
            self.transferred_from = sender, msg.term + 1
            self.predecessor_is_writing = msg.writing
            self._campaign(transfer=msg.term)
