"""The writer's commit pipelines: one per entry, all running in parallel.

A proposal passes these steps: queue -> optional prepare round (`rounds.py`) -> replication, until a
quorum has stored it (committed) -> superblock writes -> `ApplyEntry` -> `UnblockWrites` -> reply.

Safety:

* A committed change is never undone. A new writer takes the newest version of each entry from a
  quorum of votes, which overlaps the quorum that stored the change. As in Raft, only entries of the
  current term count as committed, so the writer commits each again before it accepts proposals.
* A voter change keeps that overlap. It moves one vote, so a quorum of either the old or the new set
  may commit it. It starts only after the cluster entry has been committed in this term.
* No node reads an outdated member. Blocked writes wait for `UnblockWrites`, which is sent only when
  every incarnation that runs the array has applied the commit or is fenced. A restarted daemon must
  apply the newest commit again. Spectators and nodes that do not run the array delay nothing.
* A proposal takes effect once. Each entry lists its last `RECENT_PROPOSALS_MAX` proposal IDs. The
  writer also remembers its refusals, because a retry may cross the refusal on the network.
* Event counts never decrease. If an adopted array's count is too high for this term, the writer
  steps down, and the proposer retries in a higher term.

A failed superblock write fails the member, not the commit (but see `former_writers.py` and
`write_paths.py`). Messages are resent with backoff until they are answered. A released array gets
no `UnblockWrites`, and `--release` returns only when the cluster entry has the array's tombstone.
"""

from bisect import bisect_right
from collections.abc import Iterable
from dataclasses import replace
from typing import Protocol

from mdcluster.core._backoff import doubled
from mdcluster.core.effects import WriteSuperblocks
from mdcluster.core.env import Env
from mdcluster.core.events import SuperblocksWritten
from mdcluster.core.leader.commit import _superblock_pacer
from mdcluster.core.leader.commit.apply_progress import ApplyProgress, blocks_writes
from mdcluster.core.leader.commit.evaluation import ProposalEvaluator, committed_state
from mdcluster.core.leader.commit.outages import SuperblockOutages
from mdcluster.core.leader.commit.pipeline import (
    QUEUE_MAX,
    UNAPPLIED_COMMITS_MAX,
    Pipeline,
    Proposal,
    Stage,
    UnappliedCommit,
)
from mdcluster.core.leader.former_writers import FormerWriters
from mdcluster.core.leader.memory import WriterMemory
from mdcluster.core.leader.upgrade_reconciler import UpgradeReconciler
from mdcluster.core.leader.write_paths import has_unrecorded_failure, must_await_member_path
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.local.replica import digest
from mdcluster.core.messages import (
    ApplyAck,
    ApplyEntry,
    ProposeReply,
    Replicate,
    ReplicateAck,
    UnblockWrites,
)
from mdcluster.core.model import changes, refusal_texts
from mdcluster.core.model.array import ArrayState, LeaveRecord
from mdcluster.core.model.cluster import ClusterState, Entry, Tombstone
from mdcluster.core.model.cures import cures_of
from mdcluster.core.model.features import tag_of
from mdcluster.core.model.ids import (
    ARRAYS_MAX,
    ARRAYS_PER_MESSAGE_MAX,
    CLUSTER_KEY,
    RECENT_PROPOSALS_MAX,
    ZERO_VERSION,
    ArrayId,
    CommitVersion,
    DeviceId,
    Incarnation,
    NodeId,
)
from mdcluster.core.model.reasons import Code, Reason, reason_of
from mdcluster.core.quorum.election import Election
from mdcluster.core.quorum.stable_state import StableState, is_quorum, tombstone_version
from mdcluster.core.rules.arrays import Refused
from mdcluster.core.rules.old_copies import accept_old_copies, expire_old_copies
from mdcluster.core.rules.policy import Policy, policy_of

KEPT_PROPOSAL_IDS_MAX = 8  # per forgotten array, to recognise retries
REFUSALS_KEPT_MAX = 256  # the writer remembers refusals so that retries get the same answer
REPLY_ALLOWANCE_MS = 5  # each outstanding reply delays a resend by this much
SUPERBLOCK_TIMER = "project"
SUPERBLOCK_RETRY_MAX_MS = 8_000


class CommitHooks(Protocol):
    """The parts of the writer's term that a commit consults or notifies. See `WriterTerm`."""

    former_writers: FormerWriters
    upgrade: UpgradeReconciler

    def progress(self, state: ArrayState) -> changes.Checkpoint | None: ...  # of a sync
    def keeps_quorum(self, voters: ClusterState) -> bool: ...
    def stop_unowned_sync(self, proposal: Proposal) -> str: ...
    def start_round(self, pipeline: Pipeline, proposal: Proposal) -> bool: ...
    def on_committed(self, before: ArrayState, entry: Entry) -> None: ...
    def on_ready(self) -> None: ...
    def seek_write_path(self, state: ArrayState, version: CommitVersion) -> bool: ...
    def superblock_failed(
        self, state: ArrayState, device: DeviceId, why: str, kind: changes.FailureKind | None
    ) -> None: ...
    def is_harmless(self, state: ArrayState, incarnation: Incarnation) -> bool: ...  # cannot write
    def may_unblock(self, state: ArrayState) -> bool: ...
    def on_applied_everywhere(self, entry: Entry) -> None: ...
    def on_cannot_apply(self, entry: Entry, why: str) -> None: ...


class Commits:
    """Moves each proposal through its entry's `Pipeline`, and answers the proposer."""

    def __init__(
        self,
        env: Env,
        stable_state: StableState,
        election: Election,
        detector: FailureDetector,
        hooks: CommitHooks,
        memory: WriterMemory,
    ) -> None:
        self._env = env
        self._stable_state = stable_state
        self._election = election
        self._detector = detector
        self._hooks = hooks
        self._memory = memory
        self.pipelines: dict[str, Pipeline] = {}
        self.applied = ApplyProgress(env, detector)
        self.outages = SuperblockOutages(env)
        self._pacer = _superblock_pacer.SuperblockPacer(env)
        self.evaluator = ProposalEvaluator(
            env,
            stable_state,
            detector,
            pipelines=lambda: self.pipelines,
            lagging_nodes=self.applied.lagging_nodes,
            progress=hooks.progress,
            upgrade=hooks.upgrade,
            has_reachable_quorum=hooks.keeps_quorum,
        )
        self._recommits: set[str] = set()
        self._next_catch_up_ms: dict[NodeId, int] = {}
        self._cached_digest: int | None = None  # cache for `expected_digest`
        self._unblocked_versions: dict[str, CommitVersion] = {}  # the input of `_cached_digest`
        # This holds `_unblocked_versions` as of each node's last up-to-date heartbeat.
        self._unblocked_by_node: dict[NodeId, dict[str, CommitVersion]] = {}

    # --- start and end of a term ----------------------------------------------------------

    def recommit(self, newest: Iterable[Entry]) -> None:
        entries = list(newest)
        self._recommits = {e.key for e in entries}
        for old in entries:
            pipeline = self.pipelines.setdefault(old.key, Pipeline(old.key))
            version = old.version.next(self._stable_state.term)
            self._replicate(
                pipeline, Entry(old.key, version, old.state, old.recent_proposals), old.state, None
            )

    def close(self) -> None:
        self._env.timers.cancel_all("commit")
        self._env.timers.cancel_all(SUPERBLOCK_TIMER)
        self._env.timers.cancel((_superblock_pacer.TIMER,))

    # --- proposals ------------------------------------------------------------------------

    def propose_internal(self, change: changes.Change) -> None:
        """Propose a change on the writer's own behalf, unless an equal change is pending."""
        pipeline = self.pipelines.get(entry_key_of(change))
        if pipeline is None or self.is_pending(pipeline, change):
            return
        self._memory.proposal_serial += 1
        proposal = (
            f"{self._env.me.boot_id}/{self._stable_state.term}/{self._memory.proposal_serial}"
        )
        self.propose(Proposal(proposal, change, False, None))

    @staticmethod
    def _pending_proposals(pipeline: Pipeline) -> list[Proposal]:
        """Return the unanswered proposals, except a `BumpEventCount` that is already committed."""
        applied = (c.proposal for c in pipeline.unapplied if not c.is_version_bump)
        proposals = [*pipeline.queue, pipeline.proposal, *applied, *pipeline.awaiting_tombstone]
        return [a for a in proposals if a is not None]

    def is_pending(self, pipeline: Pipeline, change: changes.Change) -> bool:
        return any(a.change == change for a in self._pending_proposals(pipeline))

    def has_own_start_or_stop(self, pipeline: Pipeline) -> bool:
        own = (
            proposal.change
            for proposal in self._pending_proposals(pipeline)
            if proposal.origin is None
        )
        return any(isinstance(change, changes.StartArray | changes.StopArray) for change in own)

    def has_pending(self, pipeline: Pipeline, kind: type) -> bool:
        return any(isinstance(a.change, kind) for a in self._pending_proposals(pipeline))

    def propose(self, proposal: Proposal) -> None:
        if not self._election.ready:
            return  # the proposer will retry
        key = entry_key_of(proposal.change)
        pipeline = self.pipelines.get(key)
        if self._was_done_before_forget(proposal, pipeline):
            self.answer(proposal, "done", "")
            return
        if pipeline is not None and self._is_retry(pipeline, proposal):
            return
        if proposal.proposal_id in self._memory.refusals:
            self.answer(proposal, "refused", self._memory.refusals[proposal.proposal_id])
            return
        if term := self.evaluator.term_to_exceed(proposal.change):
            # The array's next commit version must exceed its event count, which needs a later term.
            self._election.raise_term(
                term, f"adopting an array whose event count needs a term above {term}"
            )
            return
        if refusal := self.capacity_refusal(pipeline):
            self.answer(proposal, "refused", refusal)
            return
        pipeline = self.pipelines.setdefault(key, Pipeline(key))
        pipeline.queue.append(proposal)
        if self._pacer.is_waiting(key) and pipeline.stage is Stage.WRITING_SUPERBLOCKS:
            self._write_superblocks(pipeline)  # The proposal may be urgent.
        self.advance(pipeline)

    def capacity_refusal(self, pipeline: Pipeline | None) -> str:
        if pipeline is None and len(self.pipelines) > ARRAYS_MAX:
            return Reason(Code.LIMIT, f"a cluster can have at most {ARRAYS_MAX} arrays")
        if pipeline is not None and len(pipeline.queue) >= QUEUE_MAX:
            return Reason(Code.BUSY, f"{QUEUE_MAX} changes are already queued; try again later")
        return ""

    def _was_done_before_forget(self, proposal: Proposal, pipeline: Pipeline | None) -> bool:
        """Detect a retry of a proposal that succeeded before its array was forgotten."""
        if entry_key_of(proposal.change) == CLUSTER_KEY:
            return False
        if pipeline is None and isinstance(proposal.change, changes.ReleaseArray):
            return (
                tombstone_version(self._stable_state.cluster, proposal.change.array) != ZERO_VERSION
            )
        cluster = self.pipelines.get(CLUSTER_KEY)
        recent = cluster.committed.recent_proposals if cluster and cluster.committed else ()
        return proposal.proposal_id in recent

    def _is_retry(self, pipeline: Pipeline, proposal: Proposal) -> bool:
        """Return whether the proposal's ID is known. If so, the reply goes to the latest sender."""
        for known in self._pending_proposals(pipeline):
            if known.proposal_id == proposal.proposal_id:
                known.origin = proposal.origin
                if why := self._why_slow(pipeline) or self.applied.why_late(pipeline):
                    self.answer(proposal, "waiting", why)
                return True
        committed = pipeline.committed
        if committed is None or proposal.proposal_id not in committed.recent_proposals:
            return False
        if not pipeline.unapplied and pipeline.stage is Stage.IDLE:
            self.answer(proposal, "done", "")
        elif pipeline.unapplied and pipeline.unapplied[-1].proposal is None:
            pipeline.unapplied[-1].proposal = proposal
        return True

    def _why_slow(self, pipeline: Pipeline) -> str:
        storing = pipeline.stage in (Stage.REPLICATING, Stage.WRITING_SUPERBLOCKS)
        if not storing or pipeline.resend_ms < self._env.timing.retry_max_ms:
            return ""
        why = (
            f": {pipeline.stall_reason}"
            if pipeline.stage is Stage.WRITING_SUPERBLOCKS and pipeline.stall_reason
            else ""
        )
        return f"{pipeline.stage}{why}; see --why on {self._env.name}"

    def answer(self, proposal: Proposal, state: str, text: str) -> None:
        if proposal.origin is not None:
            code, cures = "", cures_of(text)
            if state == "refused":
                self._memory.refusals[proposal.proposal_id] = text
                if len(self._memory.refusals) > REFUSALS_KEPT_MAX:
                    del self._memory.refusals[next(iter(self._memory.refusals))]
                reason = reason_of(text, Code.CONFLICT)
                text, code = refusal_texts.text_for_peer(reason), reason.code
            reply = ProposeReply(
                self._stable_state.term, proposal.proposal_id, state, str(text), code, cures
            )
            self._env.send(proposal.origin, reply)
        elif state == "refused":
            self._env.notify("refused", change=tag_of(type(proposal.change)), why=text)

    def advance(self, pipeline: Pipeline) -> None:
        while pipeline.stage is Stage.IDLE and self._election.ready:
            if (
                pipeline.rewrite_superblocks
                and pipeline.committed is not None
                and not _end_incarnation_is_next(pipeline)
            ):
                self._begin_superblock_writes(pipeline, pipeline.committed)
                return
            if not pipeline.queue or len(pipeline.unapplied) >= UNAPPLIED_COMMITS_MAX:
                return
            proposal = pipeline.queue.popleft()
            pipeline.proposal = proposal
            if why := self.evaluator.retry_reason(
                pipeline, proposal.change
            ) or self._hooks.stop_unowned_sync(proposal):
                self._finish_without_commit(pipeline, "waiting", why)  # the proposer will retry
                continue
            probed = Policy.PROBE_FIRST in policy_of(proposal.change)
            refusal = "" if probed else self.evaluator.refusal(pipeline, proposal)
            if refusal:
                self._finish_without_commit(pipeline, "refused", refusal)
            elif why := self._wait_reason(pipeline, proposal.change):
                self._finish_without_commit(pipeline, "waiting", why)
            elif self._hooks.start_round(pipeline, proposal):
                pipeline.stage = Stage.ROUND
            else:
                self._commit_proposal(pipeline, ())

    def _wait_reason(self, pipeline: Pipeline, change: changes.Change) -> str:
        why = self.evaluator.why_await_apply(pipeline, change)
        return why or self._hooks.former_writers.wait_reason(change)

    def _finish_without_commit(self, pipeline: Pipeline, state: str, text: str) -> None:
        proposal, pipeline.proposal = pipeline.proposal, None
        if proposal is not None:
            self.answer(proposal, state, text)
        if pipeline.committed is None and not pipeline.queue and pipeline.entry is None:
            self.pipelines.pop(pipeline.key, None)  # the array was never created

    def round_done(
        self,
        pipeline: Pipeline,
        running_nodes: tuple[Incarnation, ...],
        first: Iterable[changes.ArrayChange] = (),
    ) -> bool:
        """Commit the proposal whose round succeeded. Return False if revalidation refuses it."""
        pipeline.stage = Stage.IDLE
        made = self._commit_proposal(pipeline, running_nodes, first)
        self.advance(pipeline)
        return made

    def round_failed(self, pipeline: Pipeline, state: str, why: str) -> None:
        pipeline.stage = Stage.IDLE
        self._finish_without_commit(
            pipeline, state, reason_of(why, Code.PREPARE_FAILED) if state == "refused" else why
        )
        self.advance(pipeline)

    def _commit_proposal(
        self,
        pipeline: Pipeline,
        running_nodes: tuple[Incarnation, ...],
        first: Iterable[changes.ArrayChange] = (),
    ) -> bool:
        proposal = pipeline.proposal
        assert proposal is not None
        result = self.evaluator.evaluate(pipeline, proposal, running_nodes, first)
        if isinstance(result, Refused):
            self._finish_without_commit(pipeline, "refused", result.why)
            return False
        before = committed_state(pipeline)
        if result is before and Policy.COMMIT_EVEN_IF_NOOP not in policy_of(proposal.change):
            if isinstance(before, ArrayState) and before.released:
                pipeline.proposal = None
                pipeline.awaiting_tombstone = [*pipeline.awaiting_tombstone, proposal][-QUEUE_MAX:]
            else:
                self._finish_without_commit(pipeline, "done", "")
            return True
        proposal.force = proposal.force and result is not before  # a no-op does not count as forced
        recent = pipeline.committed.recent_proposals if pipeline.committed else ()
        if Policy.SAFE_TO_REPEAT not in policy_of(proposal.change):
            recent = (*recent, *self._proposal_ids_to_keep(proposal.change), proposal.proposal_id)[
                -RECENT_PROPOSALS_MAX:
            ]
        version = self._stable_state.version(pipeline.key).next(self._stable_state.term)
        if (
            isinstance(result, ArrayState)
            and result.released
            and result.released_at == ZERO_VERSION
        ):
            result = replace(result, released_at=version)
        if isinstance(result, ArrayState):
            result = self._with_accepted_copies(result, proposal, version)
        self._replicate(pipeline, Entry(pipeline.key, version, result, recent), before, proposal)
        return True

    def _with_accepted_copies(
        self, state: ArrayState, proposal: Proposal, version: CommitVersion
    ) -> ArrayState:
        if proposal.outdated_members and self._stable_state.cluster.level >= 5:
            return accept_old_copies(state, proposal.outdated_members, version)
        return expire_old_copies(state, self._stable_state.version_on_members(state.uuid))

    def _proposal_ids_to_keep(self, change: changes.Change) -> tuple[str, ...]:
        """For `ForgetArray`, return the array's last proposal IDs, so retries are recognised."""
        pipeline = (
            self.pipelines.get(change.array) if isinstance(change, changes.ForgetArray) else None
        )
        if pipeline is None or pipeline.committed is None:
            return ()
        pending = [
            a.proposal_id
            for a in self._pending_proposals(pipeline)
            if not _is_still_queued(a, pipeline)
        ]
        return tuple(dict.fromkeys((*pipeline.committed.recent_proposals, *pending)))[
            -KEPT_PROPOSAL_IDS_MAX:
        ]

    # --- replication ----------------------------------------------------------------------

    def _replicate(
        self,
        pipeline: Pipeline,
        entry: Entry,
        before: ArrayState | ClusterState | None,
        proposal: Proposal | None,
    ) -> None:
        pipeline.stage = Stage.REPLICATING
        pipeline.entry, pipeline.previous_state = entry, before
        pipeline.proposal, pipeline.acks = proposal, set()
        self._stable_state.store(entry)
        # The runtime delivers this message after the journal write, so only a durable copy counts.
        self._env.send(
            self._env.me.node, ReplicateAck(self._stable_state.term, entry.key, entry.version)
        )
        self._send_replicate(pipeline)
        self._set_resend_timer(pipeline, restart=True)

    def previous_voters(self, pipeline: Pipeline) -> ClusterState:
        if pipeline.key == CLUSTER_KEY and isinstance(pipeline.previous_state, ClusterState):
            return pipeline.previous_state
        return self._stable_state.cluster

    def _send_replicate(self, pipeline: Pipeline) -> None:
        entry = pipeline.entry
        assert entry is not None
        for node in sorted(self._voters() - pipeline.acks - {self._env.me.node}):
            if node in self._detector.up:
                self._env.send(node, Replicate(self._stable_state.term, entry))

    def _voters(self) -> set[NodeId]:
        pipeline = self.pipelines.get(CLUSTER_KEY)
        sets = [self._stable_state.cluster]
        if pipeline and isinstance(pipeline.previous_state, ClusterState):
            sets.append(pipeline.previous_state)
        nodes = {v.node for s in sets for v in s.voters if v.node is not None}
        if not all(s.uuid for s in sets):  # at bootstrap, voters are known only by name
            nodes |= self._detector.up
        return nodes

    def on_replicate_ack(self, node: NodeId, msg: ReplicateAck) -> None:
        pipeline = self.pipelines.get(msg.key)
        if pipeline is None:
            return
        if pipeline.committed is not None and pipeline.committed.version == msg.version:
            pipeline.stored_by.add(node)
        if pipeline.stage is not Stage.REPLICATING or pipeline.entry is None:
            return
        if msg.version != pipeline.entry.version:
            return
        pipeline.acks.add(node)
        self._try_commit(pipeline, pipeline.entry)

    def _try_commit(self, pipeline: Pipeline, entry: Entry) -> None:
        """Commit on a quorum of the old or the new voters, so a lost voter cannot block this."""
        sets = self.previous_voters(pipeline), self._stable_state.cluster
        if any(is_quorum(voters, pipeline.acks, self._env.names) for voters in sets):
            self._on_committed(pipeline, entry)

    def _on_committed(self, pipeline: Pipeline, entry: Entry) -> None:
        before, proposal = pipeline.previous_state, pipeline.proposal
        pipeline.committed, pipeline.proposal, pipeline.previous_state = entry, None, None
        pipeline.stored_by, self._cached_digest = set(pipeline.acks), None
        must: set[Incarnation] = set()
        for state in (before, entry.state):
            if isinstance(state, ArrayState):
                must.update(x for x in state.running if pipeline.must_apply_on(x, state))
        removed = None if proposal is None else _removed_devices(before, entry.state)
        commit = UnappliedCommit(entry, frozenset(must), proposal, removed)
        if len(pipeline.unapplied) > 1 and all(
            c.is_version_bump for c in (*pipeline.unapplied[-2:], commit)
        ):
            pipeline.unapplied.pop()  # bounds the list while a node is silent
        pipeline.unapplied.append(commit)
        if proposal is not None and commit.is_version_bump:
            # Every retry would be another commit, so the reply must not wait for a silent node.
            self.answer(proposal, "done", "")
            proposal.origin = None
        pipeline.blocks_writes |= blocks_writes(before, commit)
        if isinstance(before, ArrayState):
            pipeline.note_failures(before, entry)
            self._hooks.on_committed(before, entry)
        self._env.notify(
            "committed", key=pipeline.key, term=entry.version.term, seq=entry.version.seq
        )
        if self._recommits:
            self._recommits.discard(pipeline.key)
            if not self._recommits:
                self._election.mark_writer_ready()
                self._hooks.on_ready()
        if isinstance(entry.state, ClusterState):
            for tombstone in entry.state.tombstones:
                self._drop_pipeline(tombstone)
        self._begin_superblock_writes(pipeline, entry)

    # --- forgetting an array --------------------------------------------------------------

    def _drop_pipeline(self, tombstone: Tombstone) -> None:
        pipeline = self.pipelines.get(tombstone.array)
        newest = pipeline.entry or pipeline.committed if pipeline else None
        if pipeline is None or newest is None or newest.version > tombstone.version:
            return
        del self.pipelines[pipeline.key]
        self._cached_digest = None
        self._env.timers.cancel(("commit", pipeline.key))
        self._env.timers.cancel((SUPERBLOCK_TIMER, pipeline.key))
        for proposal in self._pending_proposals(pipeline):
            if _is_still_queued(proposal, pipeline):
                gone = Reason(Code.NOT_FOUND, "the array no longer exists")
                self.answer(proposal, "refused", gone)
            else:
                self.answer(proposal, "done", "")

    # --- superblock writes ----------------------------------------------------------------

    def _begin_superblock_writes(self, pipeline: Pipeline, entry: Entry) -> None:
        """Write a commit to the commit rings and superblocks. The cluster entry skips this."""
        if not isinstance(entry.state, ArrayState):
            self._send_apply_to_all(pipeline)
            return
        pipeline.stage, pipeline.entry, pipeline.stall_reason = Stage.WRITING_SUPERBLOCKS, entry, ""
        self._set_resend_timer(pipeline, restart=True)
        self._write_superblocks(pipeline)

    def _write_superblocks(self, pipeline: Pipeline) -> None:
        assert pipeline.entry is not None and isinstance(pipeline.entry.state, ArrayState)
        if pipeline.writing_superblocks or not (
            self._election.may_open_gate and self._election.has_lease
        ):
            return
        late = self._hooks.former_writers.possibly_writing
        if late and pipeline.entry.state.released:
            pipeline.stall_reason = self._hooks.former_writers.fence_silent_writers(late)
            return
        if not self._pacer.admit(pipeline, len(self.pipelines) - 1):
            return
        pipeline.rewrite_superblocks = False  # This write serves all requests so far.
        pipeline.writing_superblocks = True
        on_members = (
            ZERO_VERSION
            if self._accepts_outdated_members(pipeline)
            else self._stable_state.version_on_members(pipeline.key)
        )
        self._env.emit(WriteSuperblocks(pipeline.entry, on_members, bool(late)))

    def _accepts_outdated_members(self, pipeline: Pipeline) -> bool:
        """Return whether a forced start accepts outdated members, below feature level 5."""
        proposal = pipeline.unapplied[-1].proposal if pipeline.unapplied else None
        return (
            proposal is not None
            and bool(proposal.outdated_members)
            and self._stable_state.cluster.level < 5
        )

    def on_gate_opened(self) -> None:
        for pipeline in list(self.pipelines.values()):
            if pipeline.stage is Stage.WRITING_SUPERBLOCKS:
                self._write_superblocks(pipeline)

    def start_paced_writes(self) -> None:
        for key in self._pacer.due_keys():
            pipeline = self.pipelines.get(key)
            if pipeline is not None and pipeline.stage is Stage.WRITING_SUPERBLOCKS:
                self._write_superblocks(pipeline)

    def on_superblocks_written(self, ev: SuperblocksWritten) -> None:
        self._pacer.on_written(ev.array)
        self.start_paced_writes()
        pipeline = self.pipelines.get(ev.array)
        if pipeline is None:
            return
        entry = pipeline.entry
        if (
            pipeline.stage is not Stage.WRITING_SUPERBLOCKS
            or entry is None
            or ev.version != entry.version
        ):
            return  # the event belongs to an earlier term
        pipeline.writing_superblocks, pipeline.stall_reason = False, ev.refused
        if not isinstance(entry.state, ArrayState):
            return
        if not ev.written and not ev.failed and entry.state.writable:
            return  # the write gate was closed; the write is retried once the lease is valid
        pipeline.superblock_errors = ev.failed
        if why := self._superblock_stall_reason(pipeline, entry.state, ev):
            pipeline.stall_reason = why
            return
        due = self.outages.members_to_fail(entry.state, ev.failed, self._env.now_ms)
        # Retry soon, or two short outages of a member could look like one long outage.
        if self.outages.within_path_retry_time(entry.state.uuid, self._env.now_ms):
            pipeline.superblock_retry_ms = 0
        if ev.failed:
            self._retry_superblocks_later(pipeline)
        else:
            pipeline.superblock_retry_ms = 0
            self._stable_state.note_version_on_members(pipeline.key, ev.version)
        for device, why in ev.failed:
            self._hooks.superblock_failed(entry.state, device, why, due.get(device))
        self._send_apply_to_all(pipeline)

    def _superblock_stall_reason(
        self, pipeline: Pipeline, state: ArrayState, ev: SuperblocksWritten
    ) -> str:
        """Return why the superblock writes must be retried before nodes get the commit, or ''."""
        former = self._hooks.former_writers
        if busy := [why for _, why in ev.failed if reason_of(why).code == Code.BUSY]:
            return former.fence_silent_writers(former.possibly_writing) or busy[0]
        unrecorded = has_unrecorded_failure(
            state, ev.written, self._stable_state.version_on_members(state.uuid)
        )
        if unrecorded and (
            self._hooks.seek_write_path(state, ev.version)
            or must_await_member_path(pipeline, state, ev)
        ):
            return "a member's failure cannot be recorded on any other member"
        return ""

    def _retry_superblocks_later(self, pipeline: Pipeline) -> None:
        """Retry failed superblock writes later, since the last good member is never set faulty."""
        least_ms = self._env.timing.retry_max_ms
        pipeline.superblock_retry_ms = min(
            max(2 * pipeline.superblock_retry_ms, least_ms), SUPERBLOCK_RETRY_MAX_MS
        )
        self._env.set_timer_in((SUPERBLOCK_TIMER, pipeline.key), pipeline.superblock_retry_ms)

    def on_superblock_timer(self, key: str) -> None:
        pipeline = self.pipelines.get(key)
        if pipeline is not None and pipeline.committed is not None:
            pipeline.rewrite_superblocks = True
            self.advance(pipeline)

    # --- applying commits and unblocking writes -------------------------------------------

    def _send_apply_to_all(self, pipeline: Pipeline) -> None:
        """Send the newest commit to all nodes, once its superblock writes have been attempted."""
        pipeline.stage, pipeline.entry = Stage.IDLE, None
        pipeline.apply_errors.clear()  # the reported errors concerned an earlier commit
        for node in sorted(self._detector.up | {self._env.me.node}):
            self._send_apply(pipeline, node)
        self._set_resend_timer(pipeline, restart=True)
        self._try_unblock(pipeline)
        self.advance(pipeline)

    def _send_apply(self, pipeline: Pipeline, node: NodeId) -> None:
        entry = pipeline.committed
        assert entry is not None
        incarnation = (
            self._env.me if node == self._env.me.node else self._detector.incarnations.get(node)
        )
        if incarnation is not None and incarnation not in self._detector.fenced:
            if node in self._detector.suspects:
                return  # the node seems dead; `sent_versions` will show it never got the commit
            pipeline.sent_versions[incarnation] = entry.version
        on_members = self._stable_state.versions_on_members.get(pipeline.key, ZERO_VERSION)
        progress = self.applied.progress_of_others(
            pipeline, node, self._nodes_unable_to_write(pipeline)
        )
        self._env.send(node, ApplyEntry(self._stable_state.term, entry, on_members, progress))

    def on_apply_ack(self, sender: Incarnation, msg: ApplyAck) -> None:
        pipeline = self.pipelines.get(msg.key)
        if pipeline is None:
            return
        self.applied.on_apply_ack(pipeline, sender, msg)
        if self._detector.is_marked_for_fencing(sender) and not any(
            self.applied.must_be_evicted(t, sender) for t in self.pipelines.values()
        ):
            self._detector.unmark_for_fencing(sender)
        self._try_unblock(pipeline)

    def _try_unblock(self, pipeline: Pipeline) -> None:
        """Finish the commits that all nodes have applied. Unblock writes when none is left."""
        while pipeline.unapplied and not self.applied.lagging_nodes(
            pipeline, pipeline.unapplied[0]
        ):
            if pipeline.committed is None or self._is_writing_superblocks(
                pipeline, pipeline.unapplied[0]
            ):
                return
            state = pipeline.unapplied[0].entry.state
            if isinstance(state, ArrayState) and (
                state.released or not self._hooks.may_unblock(state)
            ):
                return
            commit = pipeline.unapplied.pop(0)
            pipeline.unblocked_version, self._cached_digest = commit.entry.version, None
            if commit.proposal is not None:
                self.answer(commit.proposal, "done", "")
            self._hooks.on_applied_everywhere(commit.entry)
            if not pipeline.unapplied:
                pipeline.blocks_writes = False
                for node in sorted(self._detector.up | {self._env.me.node}):
                    self._send_unblock(pipeline, node)
                if pipeline.stage is Stage.IDLE:  # otherwise the next commit is using the timer
                    self._env.timers.cancel(("commit", pipeline.key))
        self.unblock_before_fence(pipeline)
        self.advance(pipeline)

    def unblock_before_fence(self, pipeline: Pipeline) -> None:
        """Unblock writes if none of the nodes that have not applied the commit can still write."""
        entry, harmless = pipeline.committed, self._nodes_unable_to_write(pipeline)
        if entry is None or not (harmless and pipeline.is_sent_to_all):
            return
        assert isinstance(entry.state, ArrayState)
        if harmless.issuperset(self._lagging_nodes(pipeline)) and self._hooks.may_unblock(
            entry.state
        ):
            for node in sorted(self._detector.up | {self._env.me.node}):
                self._env.send(
                    node,
                    UnblockWrites(self._stable_state.term, pipeline.key, entry.version, early=True),
                )

    def _nodes_unable_to_write(self, pipeline: Pipeline) -> frozenset[Incarnation]:
        state = committed_state(pipeline)
        if not isinstance(state, ArrayState) or not state.deferred_fences:
            return frozenset()
        return frozenset(
            x for x in self._lagging_nodes(pipeline) if self._hooks.is_harmless(state, x)
        )

    @staticmethod
    def _is_writing_superblocks(pipeline: Pipeline, commit: UnappliedCommit) -> bool:
        return pipeline.stage is Stage.WRITING_SUPERBLOCKS and pipeline.entry == commit.entry

    def _send_unblock(self, pipeline: Pipeline, node: NodeId) -> None:
        self._env.send(
            node, UnblockWrites(self._stable_state.term, pipeline.key, pipeline.unblocked_version)
        )

    def on_sync_quiesced(self, array: ArrayId) -> None:
        pipeline = self.pipelines.get(array)
        if pipeline is not None and pipeline.unapplied:
            self._try_unblock(pipeline)

    def on_fenced(self) -> None:
        for pipeline in list(self.pipelines.values()):
            self._try_unblock(pipeline)

    def note_leave_record(self, pipeline: Pipeline, record: LeaveRecord) -> None:
        """Stop waiting for an incarnation whose daemon has stopped the array and exited."""
        pipeline.leave_records = {
            x: r for x, r in pipeline.leave_records.items() if x.node != record.incarnation.node
        }
        pipeline.leave_records[record.incarnation] = record
        for commit in pipeline.unapplied:
            commit.must_apply -= {record.incarnation}
        self._try_unblock(pipeline)

    def rewrite_all_superblocks(self) -> None:
        for pipeline in list(self.pipelines.values()):
            self._rewrite_superblocks(pipeline)

    def _rewrite_superblocks(self, pipeline: Pipeline) -> None:
        if pipeline.committed and isinstance(pipeline.committed.state, ArrayState):
            pipeline.rewrite_superblocks = True
            self.advance(pipeline)

    def refresh_superblocks(self, count: int = 1) -> None:
        """Refresh the superblocks of the next `count` arrays, round robin. An array in use also
        gets a new commit version. Application writes cause no commits, so an old copy of a member
        would otherwise look current."""
        keys = sorted(key for key in self.pipelines if key != CLUSTER_KEY)
        for _ in keys[:count]:
            key = keys[bisect_right(keys, self._memory.last_refreshed_array) % len(keys)]
            self._memory.last_refreshed_array = key
            self._refresh_array(self.pipelines[key])

    def _refresh_array(self, pipeline: Pipeline) -> None:
        state = committed_state(pipeline)
        in_use = isinstance(state, ArrayState) and state.running and not state.readonly
        if in_use and not self.has_pending(pipeline, changes.BumpEventCount):
            self.propose_internal(changes.BumpEventCount(ArrayId(pipeline.key)))
        else:
            self._rewrite_superblocks(pipeline)

    # --- retries and lagging nodes --------------------------------------------------------

    def _set_resend_timer(self, pipeline: Pipeline, *, restart: bool) -> None:
        t = self._env.timing
        pipeline.resend_ms = (
            t.retry_min_ms * 2 if restart else doubled(pipeline.resend_ms, t.retry_max_ms)
        )
        self._env.set_timer_in(
            ("commit", pipeline.key), max(pipeline.resend_ms, self._reply_backlog_ms())
        )

    def _reply_backlog_ms(self) -> int:
        """Estimate how long the outstanding replies will take. Resending sooner only adds load."""
        busy = sum(1 for t in self.pipelines.values() if t.unapplied or t.entry is not None)
        answers = max(busy, len(self._recommits)) * len(self._detector.up)
        return min(answers * REPLY_ALLOWANCE_MS, self._env.timing.apply_deadline_ms // 2)

    def on_timer(self, key: str) -> None:
        pipeline = self.pipelines.get(key)
        if pipeline is None:
            return
        if pipeline.stage is Stage.REPLICATING and pipeline.entry is not None:
            self._send_replicate(pipeline)
            self._try_commit(pipeline, pipeline.entry)
        elif pipeline.stage is Stage.WRITING_SUPERBLOCKS:
            self._write_superblocks(pipeline)
        elif pipeline.unapplied:
            self._resend_or_evict(pipeline)
        elif pipeline.stage is Stage.IDLE:
            return
        self._set_resend_timer(pipeline, restart=False)

    def _resend_or_evict(self, pipeline: Pipeline) -> None:
        oldest = pipeline.unapplied[0]
        for incarnation in self._lagging_nodes(pipeline):
            if incarnation.node in self._detector.up or incarnation == self._env.me:
                self._send_apply(pipeline, incarnation.node)
            late = self.applied.must_be_evicted(pipeline, incarnation)
            if late and incarnation == self._env.me:
                self._hooks.on_cannot_apply(
                    oldest.entry, pipeline.apply_errors.get(incarnation, "md is not responding")
                )
            elif late:
                self._detector.mark_for_fencing(incarnation)

    def _lagging_nodes(self, pipeline: Pipeline) -> list[Incarnation]:
        """Return the nodes that lag on any commit: one stuck node may be waiting for the others."""
        return sorted(
            {x for one in pipeline.unapplied for x in self.applied.lagging_nodes(pipeline, one)}
        )

    def has_unapplied_readonly(self, array: ArrayId, incarnation: Incarnation) -> bool:
        pipeline, entry = self.pipelines.get(array), self._stable_state.entries.get(array)
        if pipeline is None or entry is None or not isinstance(entry.state, ArrayState):
            return False
        return (
            entry.state.readonly
            and pipeline.applied_by.get(incarnation, ZERO_VERSION) < entry.version
        )

    def has_unapplied_stop(self, array: ArrayId, incarnation: Incarnation) -> bool:
        pipeline = self.pipelines.get(array)
        return pipeline is not None and self.applied.has_unapplied_stop(pipeline, incarnation)

    def on_restarted(self, incarnation: Incarnation) -> None:
        self.applied.on_restarted(incarnation, self.pipelines.values())
        for pipeline in list(self.pipelines.values()):
            newest = pipeline.committed
            state = committed_state(pipeline)
            listed = isinstance(state, ArrayState) and incarnation in state.running
            pipeline.blocks_writes |= listed
            if newest is None or not pipeline.is_sent_to_all:
                continue
            if listed and not pipeline.unapplied:
                commit = UnappliedCommit(
                    newest, frozenset((incarnation,)), None, first_applied_ms=self._env.now_ms
                )
                pipeline.unapplied.append(commit)
                self._set_resend_timer(pipeline, restart=True)
            self._send_apply(pipeline, incarnation.node)

    def expected_digest(self) -> int:
        """Return the hash of commit versions that an up-to-date node sends with its heartbeats."""
        if self._cached_digest is None:
            applied = {k: t.committed.version for k, t in self.pipelines.items() if t.committed}
            self._unblocked_versions = {
                k: t.unblocked_version
                for k, t in self.pipelines.items()
                if t.unblocked_version.term
            }
            self._cached_digest = digest(applied, self._unblocked_versions)
        return self._cached_digest

    def has_caught_up(self, reported: int) -> bool:
        """Return whether a node's state hash is current and no change is about to be committed."""
        if not self._election.ready or reported != self.expected_digest():
            return False
        return all(
            t.stage in (Stage.IDLE, Stage.WRITING_SUPERBLOCKS) for t in self.pipelines.values()
        )

    def committed_arrays(self) -> list[tuple[Pipeline, ArrayState]]:
        states = ((pipeline, committed_state(pipeline)) for pipeline in self.pipelines.values())
        return [(pipeline, state) for pipeline, state in states if isinstance(state, ArrayState)]

    def on_digest(self, node: NodeId, reported: int) -> None:
        if reported != self.expected_digest():
            self.catch_up(node)
        elif len(self.pipelines) > ARRAYS_PER_MESSAGE_MAX:
            self._unblocked_by_node[node] = self._unblocked_versions

    def catch_up(self, node: NodeId) -> None:
        """Resend the commits and `UnblockWrites` that a node may lack, at a limited rate."""
        due_ms = self._next_catch_up_ms.get(node, 0)
        if not self._election.ready or self._env.now_ms < due_ms:
            return
        pause_ms = max(2 * self._env.timing.heartbeat_ms, self._reply_backlog_ms())
        pause_ms += REPLY_ALLOWANCE_MS * max(len(self.pipelines) - ARRAYS_PER_MESSAGE_MAX, 0)
        # With many arrays, a heartbeat is often outdated on arrival. So the first mismatch resends
        # only the `UnblockWrites` since the node was last up to date. A second one resends all.
        confirmed = self._unblocked_by_node.pop(node, {})
        self._next_catch_up_ms[node] = self._env.now_ms + pause_ms
        incarnation = self._detector.incarnations.get(node)
        for pipeline in self.pipelines.values():
            if pipeline.committed is None or not pipeline.is_sent_to_all:
                continue
            if (
                incarnation is None
                or pipeline.applied_by.get(incarnation, ZERO_VERSION) < pipeline.committed.version
            ):
                self._send_apply(pipeline, node)
            if (
                pipeline.unblocked_version
                == pipeline.committed.version
                != confirmed.get(pipeline.key)
            ):
                self._send_unblock(pipeline, node)


def _end_incarnation_is_next(pipeline: Pipeline) -> bool:
    """Return whether `EndIncarnation` commits next, which will write the superblocks anyway."""
    ends_incarnation = bool(pipeline.queue) and isinstance(
        pipeline.queue[0].change, changes.EndIncarnation
    )
    return ends_incarnation and len(pipeline.unapplied) < UNAPPLIED_COMMITS_MAX


def _is_still_queued(proposal: Proposal, pipeline: Pipeline) -> bool:
    """Return whether the proposal is queued, and is not a `ReleaseArray` (which counts as done)."""
    return proposal in pipeline.queue and not isinstance(proposal.change, changes.ReleaseArray)


def _removed_devices(
    before: ArrayState | ClusterState | None, after: ArrayState | ClusterState
) -> frozenset[DeviceId]:
    if not (isinstance(before, ArrayState) and isinstance(after, ArrayState)):
        return frozenset()
    return frozenset(m.device for m in before.members if after.member(m.device) is None)


def entry_key_of(change: changes.Change) -> str:
    return CLUSTER_KEY if isinstance(change, changes.ClusterChange) else change.array
