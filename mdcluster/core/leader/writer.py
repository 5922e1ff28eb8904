"""The writer role: beginning and ending a term, and transferring the role.

The modules in `leader/` make the decisions. This module passes events and results between them.
"""

from dataclasses import replace
from typing import TYPE_CHECKING

from mdcluster.core.env import TimerKey
from mdcluster.core.leader.commit.pipeline import Pipeline, Proposal
from mdcluster.core.liveness.reservations import is_failure_from_fenced_node
from mdcluster.core.messages import DryRun, HeartbeatAck, Propose
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import (
    ArrayChange,
    Checkpoint,
    FailMember,
    FailureKind,
    ForgetArray,
    StartArray,
    StopArray,
    TransferWriter,
)
from mdcluster.core.model.cluster import ClusterState, Entry
from mdcluster.core.model.ids import (
    CLUSTER_KEY,
    SMALL_ARRAYS_MAX,
    ArrayId,
    CommitVersion,
    DeviceId,
    Incarnation,
    NodeId,
)
from mdcluster.core.quorum.stable_state import without_released
from mdcluster.core.rules.cluster.voters import bootstrap_entry, with_writer
from mdcluster.core.rules.exclusive import is_activation, nodes_to_stop
from mdcluster.core.rules.policy import Policy, policy_of
from mdcluster.core.rules.sync.unowned import needs_stopped

if TYPE_CHECKING:
    from mdcluster.core.leader.former_writers import FormerWriters
    from mdcluster.core.node import Node
    from mdcluster.core.upgrade import Upgrade

REFRESH_INTERVAL_MS = 60_000
"""How often the writer refreshes each array's superblocks, which a late write may have undone.
A copy of a member can be mistaken for the member only if it was made since the last refresh."""


class Writer:
    """Coordinates the writer's components. It is idle while another node is the writer."""

    def __init__(self, node: "Node") -> None:
        self._node = node

    @property
    def upgrade(self) -> "Upgrade":
        return self._node.upgrade

    # --- the term --------------------------------------------------------------------------

    def begin(self, newest: dict[str, Entry], on_members: dict[str, CommitVersion]) -> None:
        for key, version in on_members.items():
            self._node.stable_state.note_on_members(key, version)
        if CLUSTER_KEY not in newest:
            names = self._node.env.names
            seed = f"{self._node.me.node}/{self._node.me.boot_id}/{self._node.stable_state.term}"
            first = self.upgrade.bootstrap(
                bootstrap_entry(self._node.stable_state.cluster, names, seed)
            )
            newest = {**newest, CLUSTER_KEY: first}
        cluster = newest[CLUSTER_KEY].state
        assert isinstance(cluster, ClusterState)
        predecessor, term = self._node.election.transferred or (None, 0)
        finished = predecessor if term == self._node.stable_state.term else None
        cluster = with_writer(cluster, self._node.me, finished)
        newest = without_released(newest, cluster)
        newest[CLUSTER_KEY] = replace(newest[CLUSTER_KEY], state=cluster)
        self._node.rounds.begin_term(self._node.stable_state.term)
        self._node.reconciler.begin_term()
        self._node.commits.begin_term(newest[k] for k in sorted(newest))
        self._node.membership.begin_term()
        self._schedule_refresh()

    def end(self, why: str) -> None:
        self._node.env.notify("writer_stood_down", node=self._node.me.node, why=why)
        for sync in self._node.reconciler.sync_jobs.values():
            self._node.suspensions.note_own_progress(sync.report())
        self._node.reconciler.end_term()
        self._node.commits.end_term()
        self._node.rounds.end_term()
        self._node.dry_runner.end_term()
        self._node.deferred_fences.end_term()
        self._node.former_writers.end_term()
        self._node.write_paths.end_term()
        self._node.sites.end_term()
        self._node.leave_records.end_term()
        self._node.membership.end_term()
        self._node.env.timers.cancel(("patrol",))

    def on_ready(self) -> None:
        self._node.commits.on_gate_opened()
        self._node.proposer.new_writer()
        self.reconcile()

    def reconcile(self, key: str = CLUSTER_KEY) -> None:
        """Propose any automatic changes that are due. `key` names the changed array, if known."""
        if self._node.election.is_writer and self._node.election.ready:
            self._node.reconciler.reconcile(
                self._node.config.node_specs, self._node.config.clusterips_digest, key
            )
            self._node.leave_records.reconcile()
            self._node.deferred_fences.reconcile()
            self._node.sites.reconcile()
            self.upgrade.reconcile()
            self._node.witness_setup.reconcile()
            if step := self._node.former_writers.next_step():
                self._node.commits.propose_internal(step)

    def on_heartbeat_timer(self, _: TimerKey) -> None:
        self._node.membership.send_heartbeats()
        self.reconcile()

    def on_refresh_timer(self, _: TimerKey) -> None:
        self._node.commits.refresh_superblocks(self._refresh_batch_size())
        self._schedule_refresh()

    def _schedule_refresh(self) -> None:
        """Schedule the next refresh. Arrays take turns, because the replies for all arrays at once
        could delay the heartbeat acknowledgements that renew the writer's lease."""
        arrays = len(self._node.commits.pipelines) - 1
        self._node.env.set_timer_in(
            ("patrol",), REFRESH_INTERVAL_MS * self._refresh_batch_size() // max(arrays, 1)
        )

    def _refresh_batch_size(self) -> int:
        """Return how many arrays to refresh at once. In a large cluster, several share an fsync."""
        arrays = len(self._node.commits.pipelines) - 1
        return 1 if arrays <= SMALL_ARRAYS_MAX else arrays // 16

    # --- heartbeats, reports and fencing ---------------------------------------------------

    def on_heartbeat_ack(self, sender: Incarnation, msg: HeartbeatAck) -> None:
        if not self._node.election.is_writer:
            return
        was_open = self._node.election.has_lease
        self._node.former_writers.on_heartbeat(sender, writing=msg.writing)
        self._node.membership.on_heartbeat_ack(sender, msg)
        if not was_open and self._node.election.has_lease:
            self._node.commits.on_gate_opened()

    def check_behind(self, node: NodeId) -> None:
        """Resend commits to `node` if its digest shows that it lacks a commit or a `UnblockWrites`."""
        commits, peer = self._node.commits, self._node.membership.peers[node]
        commits.on_digest(node, peer.digest)
        peer.caught_up = peer.caught_up or commits.has_caught_up(peer.digest)

    def on_first_report(self, incarnation: Incarnation) -> None:
        """Rewrite all superblocks, since the report proves that no late write of `incarnation` remains."""
        self._node.reconciler.on_report(incarnation)
        self._node.commits.rewrite_all_superblocks()
        self.reconcile()

    def on_restarted(self, incarnation: Incarnation) -> None:
        self._node.commits.on_restarted(incarnation)

    def on_incarnation_fenced(self, incarnation: Incarnation) -> None:
        self._node.rounds.on_fenced(incarnation)
        self._node.reconciler.on_fenced(incarnation)
        self._node.commits.on_fenced()
        self.reconcile()

    def on_fence_confirmed(self, incarnation: Incarnation) -> None:
        self._node.deferred_fences.confirm(incarnation)
        if self._node.election.is_writer and incarnation != self._node.me:
            self._node.former_writers.on_confirmed_dead(incarnation)

    @property
    def former_writers(self) -> "FormerWriters":
        return self._node.former_writers

    def seek_write_path(self, state: ArrayState, version: CommitVersion) -> bool:
        """Return whether the commit must wait while a node is sought that can write superblocks."""
        node = self._node
        others = node.preparing.candidates().intersection(state.running) - {node.me}
        return node.write_paths.find_better_writer(
            state, version, others, node.commits.on_gate_opened
        )

    def is_harmless(self, state: ArrayState, incarnation: Incarnation) -> bool:
        return self._node.deferred_fences.is_unable_to_write(state, incarnation)

    # --- proposals and commits -------------------------------------------------------------

    def on_propose(self, sender: Incarnation, msg: Propose) -> None:
        membership = self._node.membership
        cut_off = membership.is_fenced_or_preempted(sender) or membership.has_fence_action(
            sender.node
        )
        if cut_off and isinstance(msg.change, FailMember):
            return  # the fence itself may have caused the sender's I/O errors
        # Ignore a delayed proposal from an older term, as another writer may have refused it since.
        if self._node.election.is_writer and msg.term == self._node.stable_state.term:
            proposal = Proposal(msg.proposal, msg.change, msg.force, sender.node)
            if is_failure_from_fenced_node(self._node, sender, msg):
                self._node.commits.answer(proposal, "refused", "this node no longer runs the array")
                return
            if isinstance(msg.change, ArrayChange) and Policy.NEEDS_IDLE in policy_of(msg.change):
                self._node.reconciler.repairs.defer(msg.change.array)
            self._node.commits.propose(proposal)
            if isinstance(msg.change, FailMember):
                self._node.rounds.interrupt_for_failure(msg.change.array)
                self._node.reconciler.failure_proposed(msg.change.array)
            elif isinstance(msg.change, StartArray):
                self._node.reconciler.reset_join_backoff(msg.change.array)

    def on_dry_run(self, sender: Incarnation, msg: DryRun) -> None:
        if self._node.election.is_writer and self._node.election.ready and msg.changes:
            self._node.dry_runner.on_dry_run(sender, msg)

    def stop_unowned_sync(self, proposal: Proposal) -> str:
        """Stop an unowned array's sync if `proposal` needs that. Return why `proposal` must wait, or ''."""
        commits = self._node.commits
        pipeline = commits.pipelines.get(getattr(proposal.change, "array", ""))
        state = pipeline.committed.state if pipeline and pipeline.committed else None
        if not (pipeline and isinstance(state, ArrayState) and state.exclusive):
            return ""
        if not needs_stopped(proposal.change):
            return ""
        self._node.reconciler.unowned.stop_for_command(state.uuid)
        if state.sync_only:
            name = self._node.env.name_of(state.running[0].node)
            return f"{state.name}: waiting for {name} to interrupt its sync and stop the array"
        if isinstance(proposal.change, ForgetArray) and commits.has_own_start_or_stop(pipeline):
            return f"{state.name}: waiting for the array to stop"
        return ""

    def start_round(self, pipeline: Pipeline, proposal: Proposal) -> bool:
        """Start the round that the proposal needs, and return False if it needs none.

        The round ends by calling `Commits.round_done` or `Commits.round_failed`.
        """
        if isinstance(proposal.change, TransferWriter):
            return self._begin_transfer(proposal.change)
        state = pipeline.committed.state if pipeline.committed else None
        stops_here = (
            isinstance(proposal.change, StopArray) and proposal.change.node == self._node.me.node
        )
        stops_here |= self._node.me in nodes_to_stop(state, proposal.change)
        if is_activation(proposal.change, state):
            return self._begin_activation(pipeline, proposal)
        if stops_here or Policy.STOPS_SYNC in policy_of(proposal.change):
            array = ArrayId(pipeline.key)
            if self._node.reconciler.quiesce(array, lambda: self._on_quiesced(pipeline, proposal)):
                return True
        return self._node.preparing.start(pipeline, proposal)

    def _begin_activation(self, pipeline: Pipeline, proposal: Proposal) -> bool:
        """Quiesce any sync first, since a second owner writes as soon as the commit is made."""
        reconciler, array = self._node.reconciler, ArrayId(pipeline.key)

        def rested() -> None:
            if reconciler.is_idle(array):
                self._on_quiesced(pipeline, proposal)
            elif pipeline.proposal is proposal:
                self._node.commits.round_failed(pipeline, "waiting", "a sync is being paused")

        return reconciler.quiesce(array, rested, idle=True) or self._node.preparing.start(
            pipeline, proposal
        )

    def _on_quiesced(self, pipeline: Pipeline, proposal: Proposal) -> None:
        """Continue the proposal if the sync has quiesced. A member failure may have cut in."""
        if pipeline.proposal is not proposal:
            return
        if not self._node.reconciler.is_quiesced(ArrayId(pipeline.key)):
            self._node.commits.round_failed(pipeline, "waiting", "a sync is being paused")
        elif not self._node.preparing.start(pipeline, proposal):
            self._node.commits.round_done(pipeline, ())

    def on_committed(self, before: ArrayState, entry: Entry) -> None:
        assert isinstance(entry.state, ArrayState)
        if not set(entry.state.deferred_fences) <= set(before.deferred_fences):
            self._node.reconciler.failure_proposed(before.uuid)
            self._node.deferred_fences.on_deferred(entry.state)

    def on_applied_everywhere(self, entry: Entry) -> None:
        if isinstance(entry.state, ArrayState):
            self._node.reconciler.on_applied_everywhere(entry.state)
        self.reconcile(entry.key)

    def note_missing(
        self, array: str, incarnation: Incarnation, missing: dict[DeviceId, str], problem: str
    ) -> None:
        self._node.reconciler.note_missing(array, incarnation, missing, problem)

    def keeps_quorum(self, voters: ClusterState) -> bool:
        return self._node.witness_setup.keeps_quorum(voters)

    def may_unblock(self, state: ArrayState) -> bool:
        return self._node.reconciler.may_unblock(state)

    def progress(self, state: ArrayState) -> Checkpoint | None:
        return self._node.reconciler.pending_checkpoint(state)

    def superblock_failed(
        self,
        state: ArrayState,
        device: DeviceId,
        why: str,
        kind: FailureKind | None = FailureKind.NONE,
    ) -> None:
        """Report a failed superblock write, and propose to fail the member.

        Nothing is proposed if this node does not run the array, since the fault may be its own.
        A `kind` of None also proposes nothing, and means that the outage may be short.
        """
        self._node.env.notify("superblock_failed", array=state.name, device=device, why=why)
        if kind is not None and self._node.replica.runs(state):
            self._node.departures.propose_failure(state.uuid, device, why, kind)

    def on_cannot_apply(self, entry: Entry, why: str) -> None:
        """Leave an array whose commit the writer's own md cannot apply, so that others continue."""
        if isinstance(entry.state, ArrayState):
            self._node.departures.leave(
                entry.state.uuid, f"cannot apply a change on this node: {why}"
            )

    # --- transferring the writer role ------------------------------------------------------

    def _begin_transfer(self, change: TransferWriter) -> bool:
        """Close the write gate and stop all syncs. `Transfer` is sent after the last write ends."""
        if change.target == self._node.me.node:
            return False
        self._node.election.begin_transfer(change.target)
        self._node.reconciler.stop_syncs()
        self._node.env.set_timer_in(("handover",), self._node.env.timing.apply_deadline_ms)
        return True

    def on_transfer_timer(self, _: TimerKey) -> None:
        """Step down with the write gate closed, because a gated write has not returned in time."""
        if self._node.election.transfer_target is not None:
            self._node.election.step_down("the transfer of the writer role timed out")

    def try_complete_transfer(self) -> None:
        if self._node.election.transfer_target is not None and not self._node.is_writing:
            self._node.env.timers.cancel(("handover",))
            self._node.election.complete_transfer()
