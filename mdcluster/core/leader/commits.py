"""The writer's commit pipelines: one per entry, all running in parallel.

A proposal passes these steps: queue -> optional prepare round (`rounds.py`) -> replication, until a
quorum has stored it (committed) -> superblock writes -> `ApplyEntry` -> `Release` -> reply.

Safety:

* A committed change is never undone. A new writer takes the newest version of each entry from a
  quorum of votes, which overlaps the quorum that stored the change. As in Raft, only entries of the
  current term count as committed, so the writer commits each again before it accepts proposals.
* A voter change keeps that overlap. It moves one vote, so a quorum of either the old or the new set
  may commit it. It starts only after the cluster entry has been committed in this term.
* No node reads an outdated member. Blocked writes wait for `Release`, which is sent only when every
  incarnation that runs the array has applied the commit or is fenced. A restarted daemon has to
  apply the newest commit again. Spectators and nodes that do not run the array delay nothing.
* A proposal takes effect once. Each entry lists the IDs of its last `RECENT_MAX` proposals. The
  writer also remembers its refusals, because a retry may cross the refusal on the network.
* Event counts never decrease. If an adopted array's count is too high for this term, the writer
  steps down, and the proposer retries in a higher term.

A failed superblock write fails the member, not the commit (but see `former_writers.py` and
`write_paths.py`). Messages are resent with backoff until they are answered. An array that is being
converted to plain md gets no `Release` message, and the command returns only when the cluster entry
has a tombstone for the array.
"""

from bisect import bisect_right
from collections.abc import Iterable
from dataclasses import replace

from mdcluster.core import legacy
from mdcluster.core.cures import cures_of
from mdcluster.core.effects import WriteSuperblocks
from mdcluster.core.election import Election
from mdcluster.core.env import Env
from mdcluster.core.events import SuperblocksWritten
from mdcluster.core.leader.applied import AppliedBy, blocks_writes
from mdcluster.core.leader.evaluation import Evaluation, state_of
from mdcluster.core.leader.outages import SuperblockOutages
from mdcluster.core.leader.tracks import OPEN_MAX, QUEUE_MAX, Ask, Commit, Stage, Track
from mdcluster.core.leader.write_paths import awaits_path, is_unrecorded
from mdcluster.core.ledger import Ledger, gone_at, is_quorum
from mdcluster.core.local.replica import digest
from mdcluster.core.membership import Membership
from mdcluster.core.messages import (
    ApplyAck,
    ApplyEntry,
    ProposeReply,
    Release,
    Replicate,
    ReplicateAck,
)
from mdcluster.core.model import (
    ARRAYS_MAX,
    CLUSTER_KEY,
    RECENT_MAX,
    SMALL_ARRAYS_MAX,
    ZERO,
    ArrayChange,
    ArrayId,
    ArrayState,
    Change,
    ClusterChange,
    ClusterState,
    DeviceId,
    EndLife,
    Entry,
    ForgetArray,
    Gone,
    LeaveRecord,
    Life,
    MarkMembers,
    NodeId,
    ReleaseArray,
    Stamp,
    StartArray,
    StopArray,
)
from mdcluster.core.reasons import Code, Reason, reason_of
from mdcluster.core.rules.arrays import Refused
from mdcluster.core.rules.old_copies import accept_old_copies, settle_old_copies
from mdcluster.core.rules.policy import Policy, policy_of
from mdcluster.core.writer import Writer

HERITAGE_MAX = 8
REFUSED_MAX = 256
"""Number of refused proposals that the writer remembers, so that retries get the same answer."""
ANSWER_MS = 5
"""Time allowed per outstanding reply before messages are resent."""
PROJECT_TIMER = "project"
PROJECT_AGAIN_MAX_MS = 8_000
"""Longest backoff before a failed superblock write is retried."""


class Commits:
    """The commit pipelines of all entries. They exist only while this node is the writer."""

    def __init__(
        self,
        env: Env,
        ledger: Ledger,
        election: Election,
        membership: Membership,
        writer: Writer,
    ) -> None:
        self._env = env
        self._ledger = ledger
        self._election = election
        self._membership = membership
        self._writer = writer
        self.tracks: dict[str, Track] = {}
        self.applied = AppliedBy(env, membership)
        self.outages = SuperblockOutages()
        self.evaluation = Evaluation(
            env,
            ledger,
            membership,
            tracks=lambda: self.tracks,
            missing=self.applied.missing,
            progress=writer.progress,
            upgrade=writer.upgrade,
            in_reach=writer.in_reach,
        )
        self._recommits: set[str] = set()
        self._refused: dict[str, str] = {}  # proposal ID -> reason, oldest first
        self._caught_up_ms: dict[NodeId, int] = {}
        self._digest: int | None = None  # cache for `expected_digest`
        self._released: dict[str, Stamp] = {}  # the unblocked versions that `_digest` covers
        # For each node, the value of `_released` when the node's digest last matched.
        self._confirmed: dict[NodeId, dict[str, Stamp]] = {}
        self._serial = 0
        self._patrolled = ""  # the array that the periodic refresh visited last

    # --- start and end of a term ----------------------------------------------------------

    def begin_term(self, newest: Iterable[Entry]) -> None:
        """Commit the newest version of every entry again, under this writer's term."""
        self.end_term()
        entries = list(newest)
        self._recommits = {e.key for e in entries}
        for old in entries:
            track = self.tracks.setdefault(old.key, Track(old.key))
            stamp = old.stamp.next(self._ledger.term)
            self._replicate(track, Entry(old.key, stamp, old.state, old.recent), old.state, None)

    def end_term(self) -> None:
        self.tracks = {}
        self._recommits = set()
        self._caught_up_ms, self._confirmed, self._digest = {}, {}, None
        self.applied.end_term()
        self.outages.end_term()
        self._env.timers.cancel_all("commit")
        self._env.timers.cancel_all(PROJECT_TIMER)

    # --- proposals ------------------------------------------------------------------------

    def own(self, change: Change) -> None:
        """Propose a change on the writer's own behalf, unless an equal change is pending."""
        track = self.tracks.get(key_of(change))
        if track is None or self.under_way(track, change):
            return
        self._serial += 1
        proposal = f"{self._env.me.boot_id}/{self._ledger.term}/{self._serial}"
        self.propose(Ask(proposal, change, False, None))

    @staticmethod
    def _asks(track: Track) -> list[Ask]:
        """Return the unanswered proposals. A committed `MarkMembers` counts as finished."""
        applied = (c.ask for c in track.open if not c.is_mark)
        asks = [*track.queue, track.ask, *applied, *track.leaving]
        return [a for a in asks if a is not None]

    def under_way(self, track: Track, change: Change) -> bool:
        return any(a.change == change for a in self._asks(track))

    def has_own_start_or_stop(self, track: Track) -> bool:
        own = (ask.change for ask in self._asks(track) if ask.origin is None)
        return any(isinstance(change, StartArray | StopArray) for change in own)

    def any_under_way(self, track: Track, kind: type) -> bool:
        return any(isinstance(a.change, kind) for a in self._asks(track))

    def propose(self, ask: Ask) -> None:
        """Queue a proposal, or answer at once if its outcome is already known."""
        if not self._election.ready:
            return  # the proposer will retry
        key = key_of(ask.change)
        track = self.tracks.get(key)
        if self._was_done_before(ask, track):
            self.answer(ask, "done", "")
            return
        if track is not None and self._is_retry(track, ask):
            return
        if ask.proposal in self._refused:
            self.answer(ask, "refused", self._refused[ask.proposal])
            return
        if term := self.evaluation.term_needed(ask.change):
            # Only a writer of a higher term can give the array commit versions above its events.
            self._election.raise_term(
                term, f"adopting an array whose event count needs a term above {term}"
            )
            return
        if refusal := self.no_room(track):
            self.answer(ask, "refused", refusal)
            return
        track = self.tracks.setdefault(key, Track(key))
        track.queue.append(ask)
        self.next(track)

    def no_room(self, track: Track | None) -> str:
        """Return a refusal if the queue is full or a new array would exceed the limit, else ''."""
        if track is None and len(self.tracks) > ARRAYS_MAX:
            return Reason(Code.LIMIT, f"a cluster can have at most {ARRAYS_MAX} arrays")
        if track is not None and len(track.queue) >= QUEUE_MAX:
            return Reason(Code.BUSY, f"{QUEUE_MAX} changes are already queued; try again later")
        return ""

    def _was_done_before(self, ask: Ask, track: Track | None) -> bool:
        """Return whether this is a retry of a proposal that succeeded before its array's removal.

        `_heritage` keeps such IDs in the cluster entry, so they survive a new adoption as well.
        """
        if key_of(ask.change) == CLUSTER_KEY:
            return False
        if track is None and isinstance(ask.change, ReleaseArray):
            return gone_at(self._ledger.cluster, ask.change.array) != ZERO
        cluster = self.tracks.get(CLUSTER_KEY)
        recent = cluster.committed.recent if cluster and cluster.committed else ()
        return ask.proposal in recent

    def _is_retry(self, track: Track, ask: Ask) -> bool:
        """Return whether the proposal is known. If so, the reply goes to the latest sender."""
        for known in self._asks(track):
            if known.proposal == ask.proposal:
                known.origin = ask.origin
                if why := self._why_slow(track) or self.applied.why_late(track):
                    self.answer(ask, "waiting", why)
                return True
        committed = track.committed
        if committed is None or ask.proposal not in committed.recent:
            return False
        if not track.open and track.stage is Stage.IDLE:
            self.answer(ask, "done", "")
        elif track.open and track.open[-1].ask is None:
            track.open[-1].ask = ask
        return True

    def _why_slow(self, track: Track) -> str:
        """Return the reason for a long delay in replication or superblock writes, or ''."""
        storing = track.stage in (Stage.REPLICATING, Stage.PROJECTING)
        if not storing or track.wait_ms < self._env.timing.retry_max_ms:
            return ""
        why = f": {track.refused}" if track.stage is Stage.PROJECTING and track.refused else ""
        return f"{track.stage}{why}; see --why on {self._env.name}"

    def answer(self, ask: Ask, state: str, text: str) -> None:
        if ask.origin is not None:
            code, cures = "", cures_of(text)
            if state == "refused":
                self._refused[ask.proposal] = text
                if len(self._refused) > REFUSED_MAX:
                    del self._refused[next(iter(self._refused))]
                reason = reason_of(text, Code.CONFLICT)
                text, code = legacy.text_for_peer(reason), reason.code
            reply = ProposeReply(self._ledger.term, ask.proposal, state, str(text), code, cures)
            self._env.send(ask.origin, reply)
        elif state == "refused":
            self._env.notify("refused", change=type(ask.change).__name__, why=text)

    def next(self, track: Track) -> None:
        """Start the entry's next proposal or due superblock rewrite, if the pipeline is idle."""
        while track.stage is Stage.IDLE and self._election.ready:
            if track.reproject and track.committed is not None and not _commits_next(track):
                self._project(track, track.committed)
                return
            if not track.queue or len(track.open) >= OPEN_MAX:
                return
            ask = track.queue.popleft()
            track.ask = ask
            if why := self.evaluation.unsettled(track, ask.change) or self._writer.make_way(ask):
                self._settle(track, "waiting", why)  # the proposer will retry
                continue
            probed = Policy.PROBE_FIRST in policy_of(ask.change)
            refusal = "" if probed else self.evaluation.refusal(track, ask)
            if refusal:
                self._settle(track, "refused", refusal)
            elif why := self._too_early(track, ask.change):
                self._settle(track, "waiting", why)
            elif self._writer.start_round(track, ask):
                track.stage = Stage.ROUND
            else:
                self._commit_ask(track, ())

    def _too_early(self, track: Track, change: Change) -> str:
        why = self.evaluation.too_early(track, change)
        return why or self._writer.former_writers.wait_before(change)

    def _settle(self, track: Track, state: str, text: str) -> None:
        """Answer the current proposal without committing anything."""
        ask, track.ask = track.ask, None
        if ask is not None:
            self.answer(ask, state, text)
        if track.committed is None and not track.queue and track.entry is None:
            self.tracks.pop(track.key, None)  # the array was never created

    def round_done(
        self, track: Track, runners: tuple[Life, ...], first: Iterable[ArrayChange] = ()
    ) -> bool:
        """Commit the proposal whose round has succeeded. Return False if it is now refused."""
        track.stage = Stage.IDLE
        made = self._commit_ask(track, runners, first)
        self.next(track)
        return made

    def round_failed(self, track: Track, state: str, why: str) -> None:
        track.stage = Stage.IDLE
        self._settle(
            track, state, reason_of(why, Code.PREPARE_FAILED) if state == "refused" else why
        )
        self.next(track)

    def _commit_ask(
        self, track: Track, runners: tuple[Life, ...], first: Iterable[ArrayChange] = ()
    ) -> bool:
        ask = track.ask
        assert ask is not None
        result = self.evaluation.evaluate(track, ask, runners, first)
        if isinstance(result, Refused):
            self._settle(track, "refused", result.why)
            return False
        before = state_of(track)
        if result is before and Policy.RECORD_NOOP not in policy_of(ask.change):
            if isinstance(before, ArrayState) and before.released:
                track.ask, track.leaving = None, [*track.leaving, ask][-QUEUE_MAX:]
            else:
                self._settle(track, "done", "")
            return True
        ask.force = ask.force and result is not before  # a no-op overrides no check
        recent = track.committed.recent if track.committed else ()
        if Policy.UNTRACKED not in policy_of(ask.change):
            recent = (*recent, *self._heritage(ask.change), ask.proposal)[-RECENT_MAX:]
        stamp = self._ledger.stamp(track.key).next(self._ledger.term)
        if isinstance(result, ArrayState) and result.released and result.released_at == ZERO:
            result = replace(result, released_at=stamp)
        if isinstance(result, ArrayState):
            result = self._with_old_copies(result, ask, stamp)
        self._replicate(track, Entry(track.key, stamp, result, recent), before, ask)
        return True

    def _with_old_copies(self, state: ArrayState, ask: Ask, stamp: Stamp) -> ArrayState:
        if ask.old_copies and self._ledger.cluster.level >= 5:
            return accept_old_copies(state, ask.old_copies, stamp)
        return settle_old_copies(state, self._ledger.projected_at(state.uuid))

    def _heritage(self, change: Change) -> tuple[str, ...]:
        """Return the proposal IDs to keep when an array is forgotten, because retries may come."""
        track = self.tracks.get(change.array) if isinstance(change, ForgetArray) else None
        if track is None or track.committed is None:
            return ()
        asked = [a.proposal for a in self._asks(track) if not _comes_too_late(a, track)]
        return tuple(dict.fromkeys((*track.committed.recent, *asked)))[-HERITAGE_MAX:]

    # --- replication ----------------------------------------------------------------------

    def _replicate(
        self,
        track: Track,
        entry: Entry,
        before: ArrayState | ClusterState | None,
        ask: Ask | None,
    ) -> None:
        track.stage = Stage.REPLICATING
        track.entry, track.before, track.ask, track.acks = entry, before, ask, set()
        self._ledger.store(entry)
        # The runtime delivers this message after the journal write, so only a durable copy counts.
        self._env.send(self._env.me.node, ReplicateAck(self._ledger.term, entry.key, entry.stamp))
        self._send_replicate(track)
        self._backoff(track, restart=True)

    def deciders(self, track: Track) -> ClusterState:
        """Return the voter set from before the change that is being replicated."""
        if track.key == CLUSTER_KEY and isinstance(track.before, ClusterState):
            return track.before
        return self._ledger.cluster

    def _send_replicate(self, track: Track) -> None:
        entry = track.entry
        assert entry is not None
        for node in sorted(self._voters() - track.acks - {self._env.me.node}):
            if node in self._membership.up:
                self._env.send(node, Replicate(self._ledger.term, entry))

    def _voters(self) -> set[NodeId]:
        """Return the nodes that vote in the old or the new voter set."""
        track = self.tracks.get(CLUSTER_KEY)
        sets = [self._ledger.cluster]
        if track and isinstance(track.before, ClusterState):
            sets.append(track.before)
        nodes = {v.node for s in sets for v in s.voters if v.node is not None}
        if not all(s.uuid for s in sets):  # at bootstrap, voters are known only by name
            nodes |= self._membership.up
        return nodes

    def on_replicate_ack(self, node: NodeId, msg: ReplicateAck) -> None:
        track = self.tracks.get(msg.key)
        if track is None:
            return
        if track.committed is not None and track.committed.stamp == msg.stamp:
            track.held_by.add(node)
        if track.stage is not Stage.REPLICATING or track.entry is None:
            return
        if msg.stamp != track.entry.stamp:
            return
        track.acks.add(node)
        self._try_commit(track, track.entry)

    def _try_commit(self, track: Track, entry: Entry) -> None:
        """Commit the entry if a quorum of the old or the new voters has stored it.

        The writer's lease already depends on the new voters. If only the old set could commit,
        the loss of an old voter could block the cluster entry for the rest of the term.
        """
        sets = self.deciders(track), self._ledger.cluster
        if any(is_quorum(voters, track.acks, self._env.names) for voters in sets):
            self._committed(track, entry)

    def _committed(self, track: Track, entry: Entry) -> None:
        before, ask = track.before, track.ask
        track.committed, track.ask, track.before = entry, None, None
        track.held_by, self._digest = set(track.acks), None
        must: set[Life] = set()
        for state in (before, entry.state):
            if isinstance(state, ArrayState):
                must.update(life for life in state.running if track.awaits(life, state))
        removed = None if ask is None else _removed(before, entry.state)
        commit = Commit(entry, frozenset(must), ask, removed)
        if len(track.open) > 1 and all(c.is_mark for c in (*track.open[-2:], commit)):
            track.open.pop()  # bounds the list during a silence; older commits keep the deadline
        track.open.append(commit)
        track.blocks_writes |= blocks_writes(before, commit)
        if isinstance(before, ArrayState):
            track.note_failures(before, entry)
            self._writer.on_committed(before, entry)
        self._env.notify("committed", key=track.key, term=entry.stamp.term, seq=entry.stamp.seq)
        if self._recommits:
            self._recommits.discard(track.key)
            if not self._recommits:
                self._election.become_ready()
                self._writer.on_ready()
        if isinstance(entry.state, ClusterState):
            for gone in entry.state.gone:
                self._forget(gone)
        self._project(track, entry)

    # --- forgetting an array --------------------------------------------------------------

    def _forget(self, gone: Gone) -> None:
        """Drop the pipeline of a forgotten array, and answer its remaining proposals."""
        track = self.tracks.get(gone.array)
        newest = track.entry or track.committed if track else None
        if track is None or newest is None or newest.stamp > gone.stamp:
            return
        del self.tracks[track.key]
        self._digest = None
        self._env.timers.cancel(("commit", track.key))
        self._env.timers.cancel((PROJECT_TIMER, track.key))
        for ask in self._asks(track):
            late = _comes_too_late(ask, track)
            self.answer(
                ask,
                *(
                    ("refused", Reason(Code.NOT_FOUND, "the array no longer exists"))
                    if late
                    else ("done", "")
                ),
            )

    # --- superblock writes ----------------------------------------------------------------

    def _project(self, track: Track, entry: Entry) -> None:
        """Write a commit to the members' rings and superblocks. The cluster entry skips this."""
        if not isinstance(entry.state, ArrayState):
            self._distribute(track)
            return
        track.stage, track.entry, track.refused = Stage.PROJECTING, entry, ""
        track.reproject = False
        self._backoff(track, restart=True)
        self._write_superblocks(track)

    def _write_superblocks(self, track: Track) -> None:
        assert track.entry is not None and isinstance(track.entry.state, ArrayState)
        if track.writing or not (self._election.may_open_gate and self._election.has_lease):
            return
        late = self._writer.former_writers.unfinished
        if late and track.entry.state.released:
            track.refused = self._writer.former_writers.wait_for(late)
            return
        track.writing = True
        projected = ZERO if self._takes_old_copies(track) else self._ledger.projected_at(track.key)
        self._env.emit(WriteSuperblocks(track.entry, projected, bool(late)))

    def _takes_old_copies(self, track: Track) -> bool:
        """Return whether this commit is a forced start below level 5, which stores no record."""
        ask = track.open[-1].ask if track.open else None
        return ask is not None and bool(ask.old_copies) and self._ledger.cluster.level < 5

    def gate_opened(self) -> None:
        """Resume the superblock writes that were waiting for the write gate."""
        for track in list(self.tracks.values()):
            if track.stage is Stage.PROJECTING:
                self._write_superblocks(track)

    def on_superblocks(self, ev: SuperblocksWritten) -> None:
        track = self.tracks.get(ev.array)
        if track is None:
            return
        entry = track.entry
        if track.stage is not Stage.PROJECTING or entry is None or ev.stamp != entry.stamp:
            return  # the event belongs to an earlier term
        track.writing, track.refused = False, ev.refused
        if not isinstance(entry.state, ArrayState):
            return
        if not ev.written and not ev.failed and entry.state.writable:
            return  # the write gate was closed; the write is retried once the lease is valid
        track.unwritten = ev.failed
        if why := self._why_not_distribute(track, entry.state, ev):
            track.refused = why
            return
        due = self.outages.due(entry.state, ev.failed, self._env.now_ms)
        if self.outages.is_timing(entry.state.uuid, self._env.now_ms):
            track.again_ms = 0  # a long backoff could make two short outages look like one
        if ev.failed:
            self._again_soon(track)
        else:
            track.again_ms = 0
            self._ledger.note_projected(track.key, ev.stamp)
        for device, why in ev.failed:
            self._writer.superblock_failed(entry.state, device, why, due.get(device))
        self._distribute(track)

    def _why_not_distribute(self, track: Track, state: ArrayState, ev: SuperblocksWritten) -> str:
        """Return why the superblock writes must be retried before nodes get the commit, or ''."""
        former = self._writer.former_writers
        if busy := [why for _, why in ev.failed if reason_of(why).code == Code.BUSY]:
            return former.wait_for(former.unfinished) or busy[0]
        unrecorded = is_unrecorded(state, ev.written, self._ledger.projected_at(state.uuid))
        if unrecorded and (
            self._writer.seek_write_path(state, ev.stamp) or awaits_path(track, state, ev)
        ):
            return "a member's failure cannot be recorded on any other member"
        return ""

    def _again_soon(self, track: Track) -> None:
        """Retry the superblock writes with backoff, since a last good member is never failed."""
        least_ms = self._env.timing.retry_max_ms
        track.again_ms = min(max(2 * track.again_ms, least_ms), PROJECT_AGAIN_MAX_MS)
        self._env.after((PROJECT_TIMER, track.key), track.again_ms)

    def on_project_timer(self, key: str) -> None:
        track = self.tracks.get(key)
        if track is not None and track.committed is not None:
            track.reproject = True
            self.next(track)

    # --- applying commits and unblocking writes -------------------------------------------

    def _distribute(self, track: Track) -> None:
        """Send the newest commit to all nodes, once its superblock writes have been attempted."""
        track.stage, track.entry = Stage.IDLE, None
        track.problems.clear()  # the reported errors concerned an earlier commit
        for node in sorted(self._membership.up | {self._env.me.node}):
            self._send_apply(track, node)
        self._backoff(track, restart=True)
        self._try_release(track)
        self.next(track)

    def _send_apply(self, track: Track, node: NodeId) -> None:
        entry = track.committed
        assert entry is not None
        life = self._env.me if node == self._env.me.node else self._membership.lives.get(node)
        if life is not None and life not in self._membership.fenced:
            if node in self._membership.suspects:
                return  # sending nothing proves that a suspect node has missed this commit
            track.sent[life] = entry.stamp
        projected = self._ledger.projected.get(track.key, ZERO)
        others = self.applied.others(track, node, self._harmless(track))
        self._env.send(node, ApplyEntry(self._ledger.term, entry, projected, others))

    def on_apply_ack(self, sender: Life, msg: ApplyAck) -> None:
        track = self.tracks.get(msg.key)
        if track is None:
            return
        self.applied.told(track, sender, msg)
        if self._membership.is_condemned(sender) and not any(
            self.applied.must_go(t, sender) for t in self.tracks.values()
        ):
            self._membership.pardon(sender)
        self._try_release(track)

    def _try_release(self, track: Track) -> None:
        """Finish the open commits that all nodes have applied. After the last, unblock writes."""
        while track.open and not self.applied.missing(track, track.open[0]):
            if track.committed is None or self._is_projecting(track, track.open[0]):
                return
            state = track.open[0].entry.state
            if isinstance(state, ArrayState) and (
                state.released or not self._writer.at_rest(state)
            ):
                return
            commit = track.open.pop(0)
            track.released, self._digest = commit.entry.stamp, None
            if commit.ask is not None:
                self.answer(commit.ask, "done", "")
            self._writer.on_everywhere(commit.entry)
            if not track.open:
                track.blocks_writes = False
                for node in sorted(self._membership.up | {self._env.me.node}):
                    self._send_release(track, node)
                if track.stage is Stage.IDLE:  # otherwise the next commit is using the timer
                    self._env.timers.cancel(("commit", track.key))
        self.unblock_early(track)
        self.next(track)

    def unblock_early(self, track: Track) -> None:
        """Unblock writes if no lagging node can complete a write (see `deferred_fences.py`)."""
        entry, harmless = track.committed, self._harmless(track)
        if entry is None or not (harmless and track.is_told):
            return
        assert isinstance(entry.state, ArrayState)
        if harmless.issuperset(self._awaited(track)) and self._writer.at_rest(entry.state):
            for node in sorted(self._membership.up | {self._env.me.node}):
                self._env.send(node, Release(self._ledger.term, track.key, entry.stamp, early=True))

    def _harmless(self, track: Track) -> frozenset[Life]:
        state = state_of(track)
        if not isinstance(state, ArrayState) or not state.unfenced:
            return frozenset()
        return frozenset(x for x in self._awaited(track) if self._writer.is_harmless(state, x))

    @staticmethod
    def _is_projecting(track: Track, commit: Commit) -> bool:
        return track.stage is Stage.PROJECTING and track.entry == commit.entry

    def _send_release(self, track: Track, node: NodeId) -> None:
        self._env.send(node, Release(self._ledger.term, track.key, track.released))

    def on_still(self, array: ArrayId) -> None:
        """Finish the commits that were waiting for the array's sync to stop copying."""
        track = self.tracks.get(array)
        if track is not None and track.open:
            self._try_release(track)

    def on_fenced(self) -> None:
        """Finish the commits that were waiting for an incarnation that is now fenced."""
        for track in list(self.tracks.values()):
            self._try_release(track)

    def excuse(self, track: Track, record: LeaveRecord) -> None:
        """Stop waiting for an incarnation whose daemon has stopped the array and exited."""
        track.departed = {x: r for x, r in track.departed.items() if x.node != record.life.node}
        track.departed[record.life] = record
        for commit in track.open:
            commit.must -= {record.life}
        self._try_release(track)

    def reproject_all(self) -> None:
        """Rewrite all superblocks, which a former writer's late write may have overwritten."""
        for track in list(self.tracks.values()):
            self._reproject(track)

    def _reproject(self, track: Track) -> None:
        if track.committed and isinstance(track.committed.state, ArrayState):
            track.reproject = True
            self.next(track)

    def patrol(self, count: int = 1) -> None:
        """Refresh the superblocks of the next `count` arrays, round robin.

        An array in use also gets a new commit version. Application writes cause no commits, so
        an old copy of a member would otherwise look current.
        """
        keys = sorted(key for key in self.tracks if key != CLUSTER_KEY)
        for _ in keys[:count]:
            self._patrolled = keys[bisect_right(keys, self._patrolled) % len(keys)]
            self._refresh(self.tracks[self._patrolled])

    def _refresh(self, track: Track) -> None:
        state = state_of(track)
        in_use = isinstance(state, ArrayState) and state.running and not state.readonly
        if in_use and not self.any_under_way(track, MarkMembers):
            self.own(MarkMembers(ArrayId(track.key)))
        else:
            self._reproject(track)

    # --- retries and lagging nodes --------------------------------------------------------

    def _backoff(self, track: Track, *, restart: bool) -> None:
        t = self._env.timing
        track.wait_ms = t.retry_min_ms * 2 if restart else min(track.wait_ms * 2, t.retry_max_ms)
        self._env.after(("commit", track.key), max(track.wait_ms, self._backlog_ms()))

    def _backlog_ms(self) -> int:
        """Estimate the time that outstanding replies need. Earlier retries would only add load."""
        busy = sum(1 for t in self.tracks.values() if t.open or t.entry is not None)
        answers = max(busy, len(self._recommits)) * len(self._membership.up)
        return min(answers * ANSWER_MS, self._env.timing.apply_deadline_ms // 2)

    def on_timer(self, key: str) -> None:
        track = self.tracks.get(key)
        if track is None:
            return
        if track.stage is Stage.REPLICATING and track.entry is not None:
            self._send_replicate(track)
            self._try_commit(track, track.entry)
        elif track.stage is Stage.PROJECTING:
            self._write_superblocks(track)
        elif track.open:
            self._press(track)
        elif track.stage is Stage.IDLE:
            return
        self._backoff(track, restart=False)

    def _press(self, track: Track) -> None:
        """Resend the commit to lagging nodes, and mark overdue nodes for fencing."""
        oldest = track.open[0]
        for life in self._awaited(track):
            if life.node in self._membership.up or life == self._env.me:
                self._send_apply(track, life.node)
            late = self.applied.must_go(track, life)
            if late and life == self._env.me:
                self._writer.on_cannot_apply(
                    oldest.entry, track.problems.get(life, "md is not responding")
                )
            elif late:
                self._membership.condemn(life)

    def _awaited(self, track: Track) -> list[Life]:
        """Return the incarnations that have yet to apply any of the open commits.

        A node that is stuck in the oldest commit may need the other nodes to apply the newest.
        """
        return sorted({life for one in track.open for life in self.applied.missing(track, one)})

    def on_restarted(self, life: Life) -> None:
        """Make a restarted daemon apply the newest commits again."""
        self.applied.restarted(life, self.tracks.values())
        for track in list(self.tracks.values()):
            newest = track.committed
            state = state_of(track)
            listed = isinstance(state, ArrayState) and life in state.running
            track.blocks_writes |= listed
            if newest is None or not track.is_told:
                continue
            if listed and not track.open:
                commit = Commit(newest, frozenset((life,)), None, applied_ms=self._env.now_ms)
                track.open.append(commit)
                self._backoff(track, restart=True)
            self._send_apply(track, life.node)

    def expected_digest(self) -> int:
        """Return the state digest that a fully caught-up node reports."""
        if self._digest is None:
            applied = {k: t.committed.stamp for k, t in self.tracks.items() if t.committed}
            self._released = {k: t.released for k, t in self.tracks.items() if t.released.term}
            self._digest = digest(applied, self._released)
        return self._digest

    def has_caught_up(self, reported: int) -> bool:
        """Return whether the digest is current and no change is being prepared or replicated."""
        if not self._election.ready or reported != self.expected_digest():
            return False
        return all(t.stage in (Stage.IDLE, Stage.PROJECTING) for t in self.tracks.values())

    def on_digest(self, node: NodeId, reported: int) -> None:
        if reported != self.expected_digest():
            self.catch_up(node)
        elif len(self.tracks) > SMALL_ARRAYS_MAX:
            self._confirmed[node] = self._released

    def catch_up(self, node: NodeId) -> None:
        """Resend the commits and `Release` messages that a node may lack, at a limited rate."""
        due_ms = self._caught_up_ms.get(node, 0)
        if not self._election.ready or self._env.now_ms < due_ms:
            return
        pause_ms = max(2 * self._env.timing.heartbeat_ms, self._backlog_ms())
        pause_ms += ANSWER_MS * max(len(self.tracks) - SMALL_ARRAYS_MAX, 0)
        # With many arrays a heartbeat often crosses a commit, so a first mismatch repeats only the
        # unconfirmed `Release` messages. A second mismatch repeats all of them.
        confirmed = self._confirmed.pop(node, {})
        self._caught_up_ms[node] = self._env.now_ms + pause_ms
        life = self._membership.lives.get(node)
        for track in self.tracks.values():
            if track.committed is None or not track.is_told:
                continue
            if life is None or track.applied_by.get(life, ZERO) < track.committed.stamp:
                self._send_apply(track, node)
            if track.released == track.committed.stamp != confirmed.get(track.key):
                self._send_release(track, node)


def _commits_next(track: Track) -> bool:
    """Return whether an `EndLife` commit comes next, which will write the superblocks anyway."""
    ends_life = bool(track.queue) and isinstance(track.queue[0].change, EndLife)
    return ends_life and len(track.open) < OPEN_MAX


def _comes_too_late(ask: Ask, track: Track) -> bool:
    """Return whether the proposal is still queued, and so is refused if the array is forgotten."""
    return ask in track.queue and not isinstance(ask.change, ReleaseArray)


def _removed(
    before: ArrayState | ClusterState | None, after: ArrayState | ClusterState
) -> frozenset[DeviceId]:
    if not (isinstance(before, ArrayState) and isinstance(after, ArrayState)):
        return frozenset()
    return frozenset(m.device for m in before.members if after.member(m.device) is None)


def key_of(change: Change) -> str:
    """Return the key of the entry that a change modifies."""
    return CLUSTER_KEY if isinstance(change, ClusterChange) else change.array
