"""The witness as a voter: reads and writes of passive storage become votes and acknowledgements.

Each access writes this node's record and then reads all records, so of any two accesses at least
one sees the other (Gafni and Lamport, "Disk Paxos", 2003). A node has one access in flight per
witness, however long that takes. There are two rules:

* The witness votes for a candidate if no other record has reached its term, and every other lease
  was seen unchanged for its whole length. The vote carries the newest snapshot of the entries.
* It acknowledges a writer's heartbeat round and snapshot if no record has a higher term.

These give the witness the properties of any voter (docs/adr/elections.md). It votes once per
term, because one of two candidates sees the other. An acknowledged writer did not see the
candidate's term, so the candidate sees that writer's write. The vote therefore carries every
acknowledged entry, and waits until every acknowledged lease has ended.

A writer that has needed the witness for `LONG_LEASE_AFTER_MS` claims a long lease, which outlasts a
path failover. The witness then counts for every heartbeat round that the long lease covers.

While the hosts alone form a quorum, the writer skips most heartbeats on the witness, since each
costs I/O and an etcd revision. It still stores each commit, and resumes after one missed round.

A node that finds the witness taken bids for it, and the writer may then resign (`tie_break.py`).
"""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from itertools import zip_longest

from mdcluster.core.effects import AccessWitness
from mdcluster.core.env import Env
from mdcluster.core.events import WitnessAccessed
from mdcluster.core.messages import PreVoteReply, ReplicateAck, Vote
from mdcluster.core.model.cluster import ClusterState, Entry
from mdcluster.core.model.feature_table import Feature
from mdcluster.core.model.ids import Incarnation, NodeId
from mdcluster.core.model.witness import WitnessRecord, WitnessSnapshot
from mdcluster.core.quorum.election import Election, Role
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.rules.cluster.votes import is_quorum
from mdcluster.core.rules.failover.fitness import Condition
from mdcluster.core.ties.tie_break import TieBreak
from mdcluster.core.writer.current_term import CurrentTerm

TIMER = "witness"
HEARTBEATS_PER_IDLE_ACCESS = 4
"""Heartbeats between two accesses to a witness whose vote this node does not need."""
LONG_LEASE_AFTER_MS = 6000
HEARTBEATS_PER_IDLE_ETCD_ACCESS = 40
"""Heartbeats between two lease renewals on an etcd witness whose vote the writer does not need."""
_WRITE_TRIAL_INTERVAL_MS = 50_000
"""How often a follower writes its record, only to learn whether it could do so in an election."""


@dataclass(frozen=True, slots=True)
class AccessContext:
    """The node's state when a witness access began. The result is valid only for that state."""

    role: Role
    term: int
    heartbeat_round: int = 0
    entries: tuple[Entry, ...] = ()


@dataclass(slots=True)
class WitnessLink:
    context: AccessContext | None = None  # the node's state at the latest access
    access_began_ms: int = 0
    access_in_flight: bool = False
    reads_snapshot: bool = False  # the latest access also reads the entries stored on the witness
    error: str = ""
    slow: bool = False  # the last access took too long to sustain a lease
    lease_until_ms: int = 0  # the end of this node's lease on the witness; 0 once it is given up
    acked_term: int = 0
    # Each other node's record on the witness, and when its present contents were first read.
    peer_records: dict[NodeId, tuple[WitnessRecord, int]] = field(default_factory=dict)
    renewing_nodes: set[NodeId] = field(default_factory=set)  # nodes seen to rewrite their record
    long_lease: bool = False  # the latest access claims a lease that outlasts a path failover
    long_lease_until_ms: int = 0  # the end of the `witness_lease_ms` lease won in `acked_term`
    _acked_entries: tuple[Entry, ...] = ()
    writes: bool = False  # the latest access also writes this node's record
    written_ms: int | None = None  # when the latest write began; None if that write has failed

    def note_acked(self, entries: tuple[Entry, ...]) -> list[Entry]:
        """Record the entries that the witness has stored, and return those that are new."""
        acked, self._acked_entries = self._acked_entries[: len(entries)], entries
        return [entry for entry, known in zip_longest(entries, acked) if entry is not known]


class WitnessVoter:
    """Casts the witness's votes for this node. It is idle unless the cluster has a witness."""

    def __init__(
        self,
        env: Env,
        stable_state: StableState,
        election: Election,
        term: CurrentTerm,
        all_see_writer_on_witness: Callable[[], bool],
        tie_break: TieBreak | None = None,
    ) -> None:
        self._env = env
        self._stable_state = stable_state
        self._election = election
        self._term = term
        self._all_see_writer_on_witness = all_see_writer_on_witness
        self._tie_break = tie_break or TieBreak(env, stable_state, election, Condition)
        self._links: dict[NodeId, WitnessLink] = {}
        self._witness_is_failing = False
        self._witness_last_unneeded_ms = 0  # when this node last did not need the witness
        self._no_skip_until_ms = 0  # no heartbeat on the witness is skipped before this time

    @property
    def _link(self) -> WitnessLink | None:
        witness = self._stable_state.cluster.witness
        return self._links.get(witness.id) if witness else None

    def access_if_due(self) -> None:
        """Begin an access to the witness if one is due. This runs after every step."""
        witness = self._stable_state.cluster.witness
        if witness is None or not self._election.is_voter:
            return
        link = self._link
        if link is None:
            self._links = {key: old for key, old in self._links.items() if old.access_in_flight}
            link = self._links[witness.id] = WitnessLink()
        if self._env.timers.at_ms((TIMER,)) is None:
            self._env.set_timer_in((TIMER,), self._env.timing.heartbeat_ms)
        self._ack_if_lease_covers_round(link, witness.id)
        if link.access_in_flight or not self._is_access_due(
            link, context := self._current_context()
        ):
            return
        if self._may_skip_access(link, context):
            link.context, self._witness_last_unneeded_ms = context, self._env.now_ms
        else:
            link.context, link.access_began_ms, link.access_in_flight = (
                context,
                self._env.now_ms,
                True,
            )
            link.long_lease = self._needs_long_lease(context)
            if not link.long_lease:
                link.long_lease_until_ms = 0  # Claiming a normal lease ends a long one.
            free = context.role is Role.PRE_CANDIDATE and self._lease_holder(link) is None
            record, link.reads_snapshot = (
                self._record_to_write(link, context),
                free or context.role is Role.CANDIDATE,
            )
            link.writes = record is not None
            self._env.emit(
                AccessWitness(
                    witness.id, record, self._snapshot_to_write(context), link.reads_snapshot
                )
            )

    @property
    def _idle_renewal_interval_ms(self) -> int:
        """How often the writer renews its lease on an unneeded witness; 0 means each heartbeat."""
        cluster = self._stable_state.cluster
        assert cluster.witness is not None
        heartbeats = (
            HEARTBEATS_PER_IDLE_ETCD_ACCESS
            if cluster.witness.kind == "etcd"
            else HEARTBEATS_PER_IDLE_ACCESS
        )
        may_skip = cluster.supports(Feature.SKIPPED_WITNESS_RENEWALS)
        return heartbeats * self._env.timing.heartbeat_ms if may_skip else 0

    def _may_skip_access(self, link: WitnessLink, context: AccessContext) -> bool:
        """Return whether to skip the witness: no entry changed, and hosts alone form a quorum."""
        now_ms, interval_ms = self._env.now_ms, self._idle_renewal_interval_ms
        if context.role is not Role.WRITER or not interval_ms:
            return False
        if link.error or link.slow or not self._has_quorum_without_witness():
            self._no_skip_until_ms = now_ms + interval_ms
        is_stored = (
            link.context is not None
            and replace(link.context, heartbeat_round=context.heartbeat_round) == context
        )
        return is_stored and self._no_skip_until_ms <= now_ms < link.access_began_ms + interval_ms

    def _has_quorum_without_witness(self) -> bool:
        """Return whether a quorum of hosts just answered, and all see the writer on the witness."""
        env = self._env
        cluster = self._stable_state.cluster
        assert cluster.witness is not None
        answered = self._election.acked_since(env.now_ms - 3 * env.timing.heartbeat_ms // 2)
        hosts = answered - {cluster.witness.id} | {env.me.node}
        return is_quorum(cluster, hosts, env.names) and self._all_see_writer_on_witness()

    def _needs_long_lease(self, context: AccessContext) -> bool:
        """Return whether to claim a witness lease that outlasts a path failover. Such a lease
        delays the next writer, so it is claimed only once the other hosts have long been too few
        for a quorum, with either this node or the witness."""
        env = self._env
        cluster, state = self._stable_state.cluster, self._term()
        others = {*filter(state.detector.alive, state.detector.peers)} if state else set()
        assert cluster.witness is not None
        if context.role is not Role.WRITER or any(
            is_quorum(cluster, {*others, voter}, env.names)
            for voter in (env.me.node, cluster.witness.id)
        ):
            self._witness_last_unneeded_ms = env.now_ms
            return False
        return env.now_ms - self._witness_last_unneeded_ms > LONG_LEASE_AFTER_MS

    def _ack_if_lease_covers_round(self, link: WitnessLink, witness: NodeId) -> None:
        election = self._election
        covered = self._env.now_ms + self._env.timing.lease_usable_ms <= link.long_lease_until_ms
        if covered and election.has_lease and link.acked_term == self._stable_state.term:
            election.on_heartbeat_acked(witness, election.heartbeat_round)

    def _current_context(self) -> AccessContext:
        election, stable_state = self._election, self._stable_state
        if election.is_writer:
            return AccessContext(
                Role.WRITER,
                stable_state.term,
                election.heartbeat_round,
                (*stable_state.entries.values(),),
            )
        return AccessContext(election.role, stable_state.term)

    def _is_access_due(self, link: WitnessLink, context: AccessContext) -> bool:
        if not link.error and context != link.context:
            return True
        now_ms, pause_ms = self._env.now_ms, self._env.timing.heartbeat_ms
        heard_ms = self._election.writer_heard_ms
        if context.role is Role.WRITER and not link.error:
            return False  # the next heartbeat round will trigger an access
        if context.role is Role.FOLLOWER and heard_ms is not None and now_ms - heard_ms <= pause_ms:
            pause_ms *= HEARTBEATS_PER_IDLE_ACCESS
        is_free = context.role is Role.PRE_CANDIDATE and not link.error and self._is_only_heir
        is_free = is_free and link.access_began_ms < self._free_ms(link) <= now_ms
        return is_free or now_ms - link.access_began_ms >= pause_ms

    @property
    def _is_only_heir(self) -> bool:
        """Whether this node may ask as soon as the witness is free. Two rivals that did so would
        ask at the same moment, and keep each other out for a whole lease."""
        return len(self._stable_state.cluster.voters) <= 2

    @staticmethod
    def _free_ms(link: WitnessLink) -> int:
        """Return when the other nodes' leases end, unless one is renewed."""
        leases = link.peer_records.values()
        return max((since_ms + one.lease_ms for one, since_ms in leases if one.lease_ms), default=0)

    def _record_to_write(self, link: WitnessLink, context: AccessContext) -> WitnessRecord | None:
        env, lease_ms = self._env, 0
        if self._is_lease_useless(link, context):
            link.lease_until_ms = 0
        elif context.role in (Role.WRITER, Role.CANDIDATE):
            # Never shorten the lease, which may have been claimed under longer timings.
            link.lease_until_ms = max(link.lease_until_ms, env.now_ms + env.timing.sticky_ms)
            lease_ms = link.lease_until_ms - env.now_ms
            if link.long_lease:
                lease_ms = max(lease_ms, env.timing.lengthen_for_drift(env.timing.witness_lease_ms))
        elif not link.lease_until_ms:
            bid = self._tie_break.bid() if self._lease_holder(link) else None
            if not (bid or self._is_write_trial_due(link)):
                return None
            # Term 0 keeps the record's term, so that this write cannot depose the writer.
            return WitnessRecord(env.me.node, env.name, 0, 0, env.now_ms, bid)
        return WitnessRecord(env.me.node, env.name, context.term, lease_ms, env.now_ms)

    def _is_lease_useless(self, link: WitnessLink, context: AccessContext) -> bool:
        """The witness votes for neither of two rivals, so their leases only delay the next term."""
        return context.role is Role.CANDIDATE and self._has_rival(link, context.term)

    def _is_write_trial_due(self, link: WitnessLink) -> bool:
        """A write that has failed is repeated with every access, so its error stays in view.

        A node that could only read would otherwise get the witness's pre-vote. Its campaign would
        fail, and use up the votes of the nodes that could win."""
        if link.writes and link.error:
            return True
        election, written_ms = self._election, link.written_ms
        is_due = written_ms is None or self._env.now_ms - written_ms >= _WRITE_TRIAL_INTERVAL_MS
        return is_due and election.role is Role.FOLLOWER and election.must_refuse_candidates

    def _snapshot_to_write(self, context: AccessContext) -> WitnessSnapshot | None:
        if context.role is not Role.WRITER:
            return None
        on_members = tuple(sorted(self._stable_state.versions_on_members.items()))
        return WitnessSnapshot(context.term, context.entries, on_members)

    def on_accessed(self, ev: WitnessAccessed) -> None:
        link = self._links[ev.witness]
        context = link.context
        assert context is not None
        link.access_in_flight, link.error = False, ev.problem
        link.slow = self._is_access_overdue(link)
        if link.writes:
            link.written_ms = None if ev.problem else link.access_began_ms
        if ev.problem:
            return
        if context.role not in (Role.WRITER, Role.CANDIDATE):
            link.lease_until_ms = 0
        renewed = self._note_records(link, ev.records)
        role = self._election.role
        if link is not self._link or context.term != self._stable_state.term:
            return
        if role is not Role.WRITER and any(record.lease_ms for record in renewed):
            self._tie_break.on_writer_seen()
        if context.role is Role.CANDIDATE:
            self._vote(link, ev, context.term)  # the vote counts even after an election timeout
        elif role is Role.PRE_CANDIDATE:
            self._pre_vote(link, ev)
        elif role is context.role is Role.WRITER:
            self._acknowledge(link, ev, context)
            if writer := self._term():
                self._tie_break.judge(renewed, writer.detector, writer.reported_condition)

    def _note_records(
        self, link: WitnessLink, records: tuple[WitnessRecord, ...]
    ) -> list[WitnessRecord]:
        """Remember the other nodes' records, and return those that have changed."""
        renewed = []
        for record in records:
            known = link.peer_records.get(record.node)
            if record.node != self._env.me.node and (known is None or known[0] != record):
                link.peer_records[record.node] = record, self._env.now_ms
                renewed.append(record)
                if known is not None:
                    link.renewing_nodes.add(record.node)
        return renewed

    @staticmethod
    def _lease_holder(link: WitnessLink) -> WitnessRecord | None:
        """Return the record of another node that may have held a lease when this access began."""
        for record, since_ms in link.peer_records.values():
            if record.lease_ms and link.access_began_ms < since_ms + record.lease_ms:
                return record
        return None

    @staticmethod
    def _highest_term(ev: WitnessAccessed) -> int:
        return max((record.term for record in ev.records), default=0)

    @staticmethod
    def _has_rival(link: WitnessLink, term: int) -> bool:
        return any(record.term >= term for record, _ in link.peer_records.values())

    def _cannot_win_newer_voter_set(self, ev: WitnessAccessed) -> bool:
        """Return whether the witness stores a newer voter set in which this node cannot win.
        Without this check, a removed node would raise its term without end."""
        return any(
            isinstance(entry.state, ClusterState)
            and entry.version > self._stable_state.version(entry.key)
            and not self._election.could_win(entry.state, ev.witness)
            for entry in (ev.snapshot.entries if ev.snapshot else ())
        )

    def _pre_vote(self, link: WitnessLink, ev: WitnessAccessed) -> None:
        stable_state, tick_ms = self._stable_state, self._env.timers.at_ms((TIMER,))
        if self._is_only_heir and self._env.now_ms < self._free_ms(link) < (tick_ms or 0):
            # This node's I/O lease is about to end, so it asks as soon as the witness is free.
            self._env.timers.set((TIMER,), self._free_ms(link))
        if (
            not link.reads_snapshot
            or self._lease_holder(link) is not None
            or self._cannot_win_newer_voter_set(ev)
        ):
            return
        if self._highest_term(ev) > stable_state.term:
            stable_state.enter_term(self._highest_term(ev), None)
        reply = PreVoteReply(stable_state.term, True, "")
        self._election.on_pre_vote_reply(Incarnation(ev.witness, ""), reply)

    def _vote(self, link: WitnessLink, ev: WitnessAccessed, term: int) -> None:
        if self._has_rival(link, term) or self._lease_holder(link) is not None:
            return
        for record in ev.records:
            if not record.lease_ms:
                self._election.note_no_witness_lease(record.node)
        newest = ev.snapshot or WitnessSnapshot(0, (), ())
        vote = Vote(term, True, "", newest.entries, newest.on_members)
        self._election.on_vote(Incarnation(ev.witness, ""), vote)

    def _acknowledge(self, link: WitnessLink, ev: WitnessAccessed, context: AccessContext) -> None:
        election, writer = self._election, self._term()
        assert writer is not None
        if (term := self._highest_term(ev)) > context.term:
            election.raise_term(term, f"term {term} seen on the witness")
            return
        link.acked_term = context.term
        if link.long_lease:
            timing = self._env.timing
            link.long_lease_until_ms = link.access_began_ms + timing.shorten_for_drift(
                timing.witness_lease_ms
            )
        had_lease = election.has_lease
        election.on_heartbeat_acked(ev.witness, context.heartbeat_round)
        if election.has_lease and not had_lease:
            writer.commits.on_gate_opened()
        for entry in link.note_acked(context.entries):
            ack = ReplicateAck(context.term, entry.key, entry.version)
            writer.commits.on_replicate_ack(ev.witness, ack)

    def _is_access_overdue(self, link: WitnessLink) -> bool:
        """Return whether a witness access took over half a lease, too long to renew it in time."""
        return self._env.now_ms - link.access_began_ms > self._env.timing.lease_usable_ms // 2

    @property
    def problem(self) -> str | None:
        """Why this node cannot count on the witness; None if it can."""
        link = self._link
        if link is None:
            return None
        if not link.error and (
            link.slow or (link.access_in_flight and self._is_access_overdue(link))
        ):
            return f"no answer within {self._env.timing.lease_usable_ms // 2} ms"
        return link.error

    @property
    def lease_holder(self) -> str:
        """The name of another node that holds the witness's vote, or ''."""
        record = self._lease_holder(self._link) if self._link else None
        return record.name if record else ""

    @property
    def sees_writer_heartbeats(self) -> bool:
        """Whether this node sees the writer's heartbeats on the witness. A cloned disk has none."""
        link, election, term = self._link, self._election, self._stable_state.term
        if link is None or self.problem or election.writer is None:
            return False
        if election.is_writer:
            return link.acked_term == term
        record, since_ms = link.peer_records.get(election.writer, (None, 0))
        if record is None or record.term != term:
            return False
        is_renewing = election.writer in link.renewing_nodes and record.lease_ms > 0
        gap_ms = self._idle_renewal_interval_ms if is_renewing else 0
        return link.access_began_ms < since_ms + record.lease_ms + gap_ms

    def on_timer(self) -> None:
        problem = self.problem
        if problem and not self._witness_is_failing:
            self._env.notify("witness_lost", why=problem)
        elif self._witness_is_failing and not problem and self._link is not None:
            self._env.notify("witness_recovered")
        self._witness_is_failing = bool(problem)
