"""The stage in which a quorum stores an entry, which commits it."""

from collections.abc import Iterable

from mdcluster.core.messages import (
    Replicate,
    ReplicateAck,
)
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import (
    ClusterState,
    Entry,
    Tombstone,
    is_array_entry,
)
from mdcluster.core.model.ids import (
    CLUSTER_KEY,
    DeviceId,
    Incarnation,
    NodeId,
)
from mdcluster.core.model.reasons import Code, Refusal, ReplyState
from mdcluster.core.rules.cluster.votes import is_quorum
from mdcluster.core.writer.commit.apply_progress import blocks_writes
from mdcluster.core.writer.commit.pipeline import CommitStage, Pipeline, Proposal, UnappliedCommit
from mdcluster.core.writer.commit.replies import Replies
from mdcluster.core.writer.commit.resends import Resends
from mdcluster.core.writer.commit.shared import Part, Shared, is_still_queued, pending_proposals
from mdcluster.core.writer.commit.start_progress import starting_nodes
from mdcluster.core.writer.commit.superblock_writes import SUPERBLOCK_TIMER, SuperblockWrites


class Replication(Part):
    def __init__(
        self, shared: Shared, replies: Replies, resends: Resends, superblocks: SuperblockWrites
    ) -> None:
        super().__init__(shared)
        self._replies = replies
        self._resends = resends
        self._superblocks = superblocks

    def recommit(self, newest: Iterable[Entry]) -> None:
        entries = list(newest)
        self.shared.recommits = {e.key for e in entries}
        for old in entries:
            pipeline = self.pipelines.setdefault(old.key, Pipeline(old.key))
            version = old.version.next(self.stable_state.term)
            self.replicate(
                pipeline, Entry(old.key, version, old.state, old.recent_proposals), old.state, None
            )

    def replicate(
        self,
        pipeline: Pipeline,
        entry: Entry,
        before: ArrayState | ClusterState | None,
        proposal: Proposal | None,
    ) -> None:
        assert pipeline.stage is CommitStage.IDLE, "an entry has one commit in progress at most"
        pipeline.stage = CommitStage.REPLICATING
        pipeline.entry, pipeline.previous_state = entry, before
        pipeline.proposal, pipeline.acks = proposal, set()
        self.stable_state.store(entry)
        # The runtime delivers this message after the journal write, so only a durable copy counts.
        self.env.send(
            self.env.me.node, ReplicateAck(self.stable_state.term, entry.key, entry.version)
        )
        self.send_replicate(pipeline)
        self._resends.set_timer(pipeline, restart=True)

    def previous_voters(self, pipeline: Pipeline) -> ClusterState:
        if pipeline.key == CLUSTER_KEY and isinstance(pipeline.previous_state, ClusterState):
            return pipeline.previous_state
        return self.stable_state.cluster

    def send_replicate(self, pipeline: Pipeline) -> None:
        entry = pipeline.entry
        assert entry is not None
        for node in sorted(self._voters() - pipeline.acks - {self.env.me.node}):
            if node in self.detector.up:
                self.env.send(node, Replicate(self.stable_state.term, entry))

    def _voters(self) -> set[NodeId]:
        pipeline = self.pipelines.get(CLUSTER_KEY)
        sets = [self.stable_state.cluster]
        if pipeline and isinstance(pipeline.previous_state, ClusterState):
            sets.append(pipeline.previous_state)
        nodes = {v.node for s in sets for v in s.voters if v.node is not None}
        if not all(s.uuid for s in sets):  # at bootstrap, voters are known only by name
            nodes |= self.detector.up
        return nodes

    def on_replicate_ack(self, node: NodeId, msg: ReplicateAck) -> None:
        pipeline = self.pipelines.get(msg.key)
        if pipeline is None:
            return
        if pipeline.committed is not None and pipeline.committed.version == msg.version:
            pipeline.stored_by.add(node)
        if pipeline.stage is not CommitStage.REPLICATING or pipeline.entry is None:
            return
        if msg.version != pipeline.entry.version:
            return
        pipeline.acks.add(node)
        self.try_commit(pipeline, pipeline.entry)

    def try_commit(self, pipeline: Pipeline, entry: Entry) -> None:
        """Commit on a quorum of the old or the new voters, so a lost voter cannot block this."""
        assert entry.version.term == self.stable_state.term, "only this term's entries commit"
        sets = self.previous_voters(pipeline), self.stable_state.cluster
        if any(is_quorum(voters, pipeline.acks, self.env.names) for voters in sets):
            self._on_committed(pipeline, entry)

    def _on_committed(self, pipeline: Pipeline, entry: Entry) -> None:
        assert pipeline.committed is None or pipeline.committed.version < entry.version
        before, proposal = pipeline.previous_state, pipeline.proposal
        pipeline.committed, pipeline.proposal, pipeline.previous_state = entry, None, None
        pipeline.stored_by, self.shared.cached_digest = set(pipeline.acks), None
        must: set[Incarnation] = set()
        for state in (before, entry.state):
            if isinstance(state, ArrayState):
                must.update(x for x in state.running if pipeline.must_apply_on(x, state))
        removed = None if proposal is None else _removed_devices(before, entry.state)
        starts_on = starting_nodes(before, entry.state)
        commit = UnappliedCommit(
            entry, frozenset(must), proposal, removed, starts_on=starts_on, previous_state=before
        )
        if len(pipeline.unapplied) > 1 and all(
            c.is_version_bump for c in (*pipeline.unapplied[-2:], commit)
        ):
            pipeline.unapplied.pop()  # bounds the list while a node is silent
        pipeline.unapplied.append(commit)
        if proposal is not None and commit.is_version_bump:
            # Every retry would be another commit, so the reply must not wait for a silent node.
            self._replies.answer(proposal, ReplyState.DONE)
            proposal.origin = None
        pipeline.blocks_writes |= blocks_writes(before, commit)
        if isinstance(before, ArrayState) and is_array_entry(entry):
            pipeline.note_failures(before, entry)
            self.hooks.on_committed(before, entry)
        self.env.notify(
            "committed", key=pipeline.key, term=entry.version.term, seq=entry.version.seq
        )
        if self.shared.recommits:
            self.shared.recommits.discard(pipeline.key)
            if not self.shared.recommits:
                self.election.mark_writer_ready()
                self.hooks.on_ready()
        if isinstance(entry.state, ClusterState):
            for tombstone in entry.state.tombstones:
                self._drop_pipeline(tombstone)
        self._superblocks.note_commit(before, entry.state)
        self._superblocks.begin(pipeline, entry)

    def _drop_pipeline(self, tombstone: Tombstone) -> None:
        pipeline = self.pipelines.get(tombstone.array)
        newest = pipeline.entry or pipeline.committed if pipeline else None
        if pipeline is None or newest is None or newest.version > tombstone.version:
            return
        del self.pipelines[pipeline.key]
        self.shared.cached_digest = None
        self.env.timers.cancel(("commit", pipeline.key))
        self.env.timers.cancel((SUPERBLOCK_TIMER, pipeline.key))
        for proposal in pending_proposals(pipeline):
            if is_still_queued(proposal, pipeline):
                gone = Refusal(Code.NOT_FOUND, "the array no longer exists")
                self._replies.answer(proposal, gone)
            else:
                self._replies.answer(proposal, ReplyState.DONE)


def _removed_devices(
    before: ArrayState | ClusterState | None, after: ArrayState | ClusterState
) -> frozenset[DeviceId]:
    if not (isinstance(before, ArrayState) and isinstance(after, ArrayState)):
        return frozenset()
    return frozenset(m.device for m in before.members if after.member(m.device) is None)
