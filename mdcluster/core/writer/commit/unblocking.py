"""The last stage of a commit: every node applies it, and then the writer unblocks writes."""

from collections.abc import Callable

from mdcluster.core.messages import (
    ApplyAck,
    ApplyEntry,
    UnblockWrites,
)
from mdcluster.core.model.array import ArrayState, LeaveRecord
from mdcluster.core.model.ids import (
    ZERO_VERSION,
    Incarnation,
    NodeId,
)
from mdcluster.core.model.reasons import ReplyState
from mdcluster.core.writer.commit.evaluation import committed_state
from mdcluster.core.writer.commit.pipeline import CommitStage, Pipeline, UnappliedCommit
from mdcluster.core.writer.commit.replies import Replies
from mdcluster.core.writer.commit.resends import Resends
from mdcluster.core.writer.commit.shared import Part, Shared


class Unblocking(Part):
    def __init__(
        self,
        shared: Shared,
        replies: Replies,
        resends: Resends,
        advance: Callable[[Pipeline], None],
    ) -> None:
        super().__init__(shared)
        self._replies = replies
        self._resends = resends
        self._advance = advance

    def send_apply_to_all(self, pipeline: Pipeline) -> None:
        """Send the newest commit to all nodes, once its superblock writes have been attempted."""
        pipeline.stage, pipeline.entry = CommitStage.IDLE, None
        pipeline.apply_errors.clear()  # the reported errors concerned an earlier commit
        for node in sorted(self.detector.up | {self.env.me.node}):
            self.send_apply(pipeline, node)
        self._resends.set_timer(pipeline, restart=True)
        self.try_unblock(pipeline)
        self._advance(pipeline)

    def send_apply(self, pipeline: Pipeline, node: NodeId) -> None:
        entry = pipeline.committed
        assert entry is not None
        incarnation = (
            self.env.me if node == self.env.me.node else self.detector.incarnations.get(node)
        )
        if incarnation is not None and incarnation not in self.detector.fenced:
            if node in self.detector.suspects:
                return  # the node seems dead; `sent_versions` will show it never got the commit
            pipeline.sent_versions[incarnation] = entry.version
        on_members = self.stable_state.versions_on_members.get(pipeline.key, ZERO_VERSION)
        progress = self.applied.progress_of_others(
            pipeline, node, self._nodes_unable_to_write(pipeline)
        )
        self.env.send(node, ApplyEntry(self.stable_state.term, entry, on_members, progress))

    def on_apply_ack(self, sender: Incarnation, msg: ApplyAck) -> None:
        pipeline = self.pipelines.get(msg.key)
        if pipeline is None:
            return
        is_news = msg.version > pipeline.applied_by.get(sender, ZERO_VERSION)
        self.applied.on_apply_ack(pipeline, sender, msg)
        is_backed_off = pipeline.resend_ms >= self.env.timing.retry_max_ms
        if is_news and is_backed_off and pipeline.unapplied and pipeline.stage is CommitStage.IDLE:
            # The other nodes learn of it with the next resend, and may be waiting for that.
            self._resends.set_timer(pipeline, restart=True)
        if self.detector.is_marked_for_fencing(sender) and not any(
            self.applied.must_be_evicted(t, sender) for t in self.pipelines.values()
        ):
            self.detector.unmark_for_fencing(sender)
        self.try_unblock(pipeline)

    def try_unblock(self, pipeline: Pipeline) -> None:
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
                state.released or not self.hooks.may_unblock(state)
            ):
                return
            commit = pipeline.unapplied.pop(0)
            assert commit.entry.version >= pipeline.unblocked_version, "commits finish in order"
            pipeline.unblocked_version, self.shared.cached_digest = commit.entry.version, None
            if commit.proposal is not None:
                self._replies.answer(commit.proposal, ReplyState.DONE)
            self.hooks.on_applied_everywhere(commit.entry)
            if not pipeline.unapplied:
                pipeline.blocks_writes = False
                for node in sorted(self.detector.up | {self.env.me.node}):
                    self.send_unblock(pipeline, node)
                if (
                    pipeline.stage is CommitStage.IDLE
                ):  # otherwise the next commit is using the timer
                    self.env.timers.cancel(("commit", pipeline.key))
        self.unblock_before_fence(pipeline)
        self._advance(pipeline)

    def unblock_before_fence(self, pipeline: Pipeline) -> None:
        """Unblock writes if none of the nodes that have not applied the commit can still write."""
        entry, harmless = pipeline.committed, self._nodes_unable_to_write(pipeline)
        if entry is None or not (harmless and pipeline.is_sent_to_all):
            return
        assert isinstance(entry.state, ArrayState)
        if harmless.issuperset(self._lagging_nodes(pipeline)) and self.hooks.may_unblock(
            entry.state
        ):
            for node in sorted(self.detector.up | {self.env.me.node}):
                self.env.send(
                    node,
                    UnblockWrites(self.stable_state.term, pipeline.key, entry.version, early=True),
                )

    def _nodes_unable_to_write(self, pipeline: Pipeline) -> frozenset[Incarnation]:
        state = committed_state(pipeline)
        if not isinstance(state, ArrayState) or not state.deferred_fences:
            return frozenset()
        return frozenset(
            x for x in self._lagging_nodes(pipeline) if self.hooks.is_harmless(state, x)
        )

    @staticmethod
    def _is_writing_superblocks(pipeline: Pipeline, commit: UnappliedCommit) -> bool:
        return pipeline.stage is CommitStage.WRITING_SUPERBLOCKS and pipeline.entry == commit.entry

    def send_unblock(self, pipeline: Pipeline, node: NodeId) -> None:
        self.env.send(
            node, UnblockWrites(self.stable_state.term, pipeline.key, pipeline.unblocked_version)
        )

    def note_leave_record(self, pipeline: Pipeline, record: LeaveRecord) -> None:
        """Stop waiting for an incarnation whose daemon has stopped the array and exited."""
        pipeline.leave_records = {
            x: r for x, r in pipeline.leave_records.items() if x.node != record.incarnation.node
        }
        pipeline.leave_records[record.incarnation] = record
        for commit in pipeline.unapplied:
            commit.must_apply -= {record.incarnation}
        self.try_unblock(pipeline)

    def resend_or_evict(self, pipeline: Pipeline) -> None:
        oldest = pipeline.unapplied[0]
        for incarnation in self._lagging_nodes(pipeline):
            if incarnation.node in self.detector.up or incarnation == self.env.me:
                self._unblock_earlier_commit(pipeline, incarnation)
                self.send_apply(pipeline, incarnation.node)
            late = self.applied.must_be_evicted(pipeline, incarnation)
            if late and incarnation == self.env.me:
                self.hooks.on_cannot_apply(
                    oldest.entry, pipeline.apply_errors.get(incarnation, "md is not responding")
                )
            elif late and self.detector.can_spare(incarnation):
                self.detector.mark_for_fencing(incarnation)
            elif late and not self.detector.is_being_cut_off(incarnation):
                self.detector.unmark_for_fencing(incarnation)

    def _unblock_earlier_commit(self, pipeline: Pipeline, incarnation: Incarnation) -> None:
        """md may need the writes that an earlier commit has blocked to end, to apply this one."""
        is_due = pipeline.applied_by.get(incarnation) == pipeline.unblocked_version != ZERO_VERSION
        if is_due and incarnation in pipeline.apply_errors:
            self.send_unblock(pipeline, incarnation.node)

    def _lagging_nodes(self, pipeline: Pipeline) -> list[Incarnation]:
        """Return the nodes that lag on any commit: one stuck node may be waiting for the others."""
        return sorted(
            {x for one in pipeline.unapplied for x in self.applied.lagging_nodes(pipeline, one)}
        )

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
                    newest, frozenset((incarnation,)), None, first_applied_ms=self.env.now_ms
                )
                pipeline.unapplied.append(commit)
                self._resends.set_timer(pipeline, restart=True)
            self.send_apply(pipeline, incarnation.node)
