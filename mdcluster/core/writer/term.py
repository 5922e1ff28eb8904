"""One term of this node as the writer: its parts, their events, and the transfer of the role.

`Node` creates a `WriterTerm` when it is elected and drops it when it steps down. The modules in
`writer/` make the decisions, and this module passes events and results between them. State that
outlives the term is in `WriterMemory`."""

from collections.abc import Callable
from dataclasses import replace
from typing import Protocol

from mdcluster.core import events, messages
from mdcluster.core.env import Env, TimerKey
from mdcluster.core.liveness.connections import Connections
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.local.departures import Departures
from mdcluster.core.local.proposer import Proposer
from mdcluster.core.local.replica import Replica
from mdcluster.core.local.suspensions import Suspensions
from mdcluster.core.model import changes
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import (
    ArrayEntry,
    ClusterState,
    Entry,
)
from mdcluster.core.model.ids import (
    CLUSTER_KEY,
    ArrayId,
    CommitVersion,
    DeviceId,
    Incarnation,
    NodeId,
)
from mdcluster.core.model.reasons import Waiting, conflict
from mdcluster.core.model.waits import Wait
from mdcluster.core.quorum.election import Election
from mdcluster.core.quorum.stable_state import StableState, without_released
from mdcluster.core.rules.cluster.voters import bootstrap_entry, with_writer
from mdcluster.core.rules.exclusive import is_activation, nodes_to_stop
from mdcluster.core.rules.failover.fitness import Condition
from mdcluster.core.rules.policy import Policy, policy_of
from mdcluster.core.rules.sync.unowned import needs_stopped_array
from mdcluster.core.upgrade import Upgrade
from mdcluster.core.writer.commit import superblock_pacer
from mdcluster.core.writer.commit.commits import SUPERBLOCK_TIMER, Commits
from mdcluster.core.writer.commit.dry_run import DryRunner
from mdcluster.core.writer.commit.evaluation import committed_state
from mdcluster.core.writer.commit.pipeline import Pipeline, Proposal
from mdcluster.core.writer.commit.round_planner import RoundPlanner
from mdcluster.core.writer.commit.rounds import TIMER as ROUND_TIMER
from mdcluster.core.writer.commit.rounds import Rounds
from mdcluster.core.writer.deferred_fences import DeferredFences
from mdcluster.core.writer.failed_fences import FailedFences
from mdcluster.core.writer.failover.placement import TIMER as FAILOVER_TIMER
from mdcluster.core.writer.failover.reconciler import FailoverReconciler
from mdcluster.core.writer.former_writers import FormerWriters
from mdcluster.core.writer.joins import Joins
from mdcluster.core.writer.leave_records import LeaveRecords
from mdcluster.core.writer.memory import WriterMemory
from mdcluster.core.writer.reconciler import Reconciler
from mdcluster.core.writer.site_reconciler import SiteReconciler
from mdcluster.core.writer.sync.runner import SyncRunner
from mdcluster.core.writer.upgrade_reconciler import UpgradeReconciler
from mdcluster.core.writer.voter_reconciler import VoterReconciler
from mdcluster.core.writer.waits import WriterWaits
from mdcluster.core.writer.write_paths import WritePathFinder

SUPERBLOCK_REFRESH_MS = 60_000
"""How often each array's superblocks are rewritten. This undoes late writes by former writers, and
makes older clones of a member recognisable as outdated."""
_REFRESHED_ARRAYS_MAX = 15
"""With more arrays, the writer refreshes only one per period. Nodes ask for those they write to."""
TRANSFER_TIMER = "handover"
TRANSFER_DRAIN_MS = 1000
"""How long a transfer waits for a write that does not end. Meanwhile, no array can commit."""


class WitnessReconciler(Protocol):
    """The writer's view of `ties/witness_setup.py`, which belongs to a higher layer."""

    def reconcile(self, commits: Commits) -> None: ...

    def keeps_quorum(self, cluster: ClusterState) -> bool: ...


class WriterTerm:
    """The parts that exist only while this node is the writer. `WriterMemory` outlasts them."""

    def __init__(
        self,
        env: Env,
        stable_state: StableState,
        election: Election,
        connections: Connections,
        memory: WriterMemory,
        *,
        upgrade: Upgrade,
        witness_setup: WitnessReconciler,
        replica: Replica,
        suspensions: Suspensions,
        departures: Departures,
        proposer: Proposer,
    ) -> None:
        self._env, self._stable_state, self._election = env, stable_state, election
        self._connections, self._memory, self._witness_setup = connections, memory, witness_setup
        self._replica, self._suspensions = replica, suspensions
        self._departures, self._proposer = departures, proposer
        self._bootstrap = upgrade.with_initial_level
        self.detector = detector = FailureDetector(env, stable_state, election, connections, self)
        self.former_writers = FormerWriters(env, stable_state, detector)
        self.upgrade = UpgradeReconciler(
            env,
            stable_state,
            upgrade,
            detector,
            lambda: self.commits.pipelines[CLUSTER_KEY],
            lambda node: self.commits.catch_up(node),  # noqa: PLW0108
        )
        self.commits: Commits = Commits(env, stable_state, election, detector, self, memory)
        commits, base = self.commits, (env, stable_state, detector, self.commits)
        self.rounds = rounds = Rounds(
            env,
            stable_state.term,
            memory.ended_rounds,
            stable_state.version_on_members,
            commits.has_unapplied_stop,
            commits.has_unapplied_readonly,
            commits.starts.last_progress_ms,
        )
        self.planner = RoundPlanner(
            *base,
            rounds,
            self.former_writers,
            self.note_missing,
            memory,
            note_old_copies=self._note_old_copies,
        )
        self.dry_runner = DryRunner(env, commits, self.planner, detector, self.waiting)
        self.write_path_finder = WritePathFinder(env, rounds, self.transfer_to)
        self.deferred_fences = DeferredFences(*base, rounds, replica)
        self._failed_fences = FailedFences(env, election, connections, detector, commits)
        self.leave_records = LeaveRecords(env, self.detector, self.commits, election)
        self.sites = SiteReconciler(*base, memory)
        self.voters = VoterReconciler(*base)
        self.syncs = SyncRunner(*base, replica, suspensions)
        self.joins = Joins(env, detector, commits, self.syncs)
        self._failovers = failovers = FailoverReconciler(*base, rounds)
        self.reconciler = Reconciler(
            *base, replica, self.joins, self.syncs, memory, failovers=failovers
        )
        self._waits = WriterWaits(*base, rounds, self.reconciler, self.joins, self.syncs)
        self.handlers = self._handlers()

    def _handlers(self) -> dict[type | str, Callable[..., None]]:
        """Return the handlers that take precedence over those of `Node` during this term."""
        detector, commits, rounds, syncs = self.detector, self.commits, self.rounds, self.syncs
        return {
            events.FenceStarted: self._on_fence_started,
            events.FencePending: self.on_fence_pending,
            events.Fenced: self.on_fenced,
            events.SuperblocksWritten: commits.on_superblocks_written,
            events.NoncesWritten: rounds.on_nonces_written,
            events.Erased: rounds.on_erased,
            events.LeaveRecordsRead: self.leave_records.on_read,
            events.SlotRead: self._on_slot_read,
            events.BitsSet: lambda e: syncs.forward_to_job(e.array, lambda job: job.on_bits_set(e)),
            events.SlotZeroed: lambda e: syncs.forward_to_job(
                e.array, lambda job: job.on_slot_zeroed(e)
            ),
            events.SyncReached: self.on_sync_reached,
            events.SyncStopped: self.on_sync_stopped,
            messages.HeartbeatAck: self.on_heartbeat_ack,
            messages.NodeReport: detector.on_report,
            messages.ConfirmFence: lambda _, m: detector.confirm_fence(m.incarnation),
            messages.Propose: self.on_propose,
            messages.DryRun: self.on_dry_run,
            messages.ReplicateAck: lambda s, m: commits.on_replicate_ack(s.node, m),
            messages.ApplyAck: commits.on_apply_ack,
            messages.PrepareReply: self._on_prepare_reply,
            messages.ProbeReply: rounds.on_probe_reply,
            messages.SuspendRangeAck: syncs.on_suspend_ack,
            messages.ServiceReport: self._on_service_report,
            "beat": self.on_heartbeat_timer,
            "fence": lambda k: detector.on_fence_timer(Incarnation(NodeId(k[1]), k[2])),
            "commit": lambda k: commits.on_timer(k[1]),
            SUPERBLOCK_TIMER: lambda k: commits.on_superblock_timer(k[1]),
            superblock_pacer.TIMER: lambda _: commits.start_paced_writes(),
            ROUND_TIMER: lambda k: rounds.on_timer(int(k[1])),
            "resync": syncs.on_timer,
            FAILOVER_TIMER: lambda _: self._reconcile_failovers(),
            "patrol": self.on_refresh_timer,
        }

    # --- the term --------------------------------------------------------------------------

    def begin(self, newest: dict[str, Entry], on_members: dict[str, CommitVersion]) -> None:
        for key, version in on_members.items():
            self._stable_state.note_version_on_members(key, version)
        if CLUSTER_KEY not in newest:
            names = self._env.names
            seed = f"{self._env.me.node}/{self._env.me.boot_id}/{self._stable_state.term}"
            first = bootstrap_entry(self._stable_state.cluster, names, seed)
            newest = {**newest, CLUSTER_KEY: self._bootstrap(first)}
        cluster = newest[CLUSTER_KEY].state
        assert isinstance(cluster, ClusterState)
        predecessor, term = self._election.transferred_from or (None, 0)
        is_done = term == self._stable_state.term and not self._election.predecessor_is_writing
        finished = predecessor if is_done else None
        cluster = with_writer(cluster, self._env.me, finished)
        newest = without_released(newest, cluster)
        newest[CLUSTER_KEY] = replace(newest[CLUSTER_KEY], state=cluster)
        self._memory.ended_rounds.clear()
        self.commits.recommit(newest[k] for k in sorted(newest))
        self.detector.start()
        self._schedule_refresh()

    def _on_prepare_reply(self, sender: Incarnation, msg: messages.PrepareReply) -> None:
        self.detector.note_prepared(sender.node)
        self.rounds.on_prepare_reply(sender, msg)

    def close(self) -> None:
        """Stop all syncs, rounds and timers. Nothing may use this term afterwards."""
        for sync in self.syncs.jobs.values():
            self._suspensions.note_own_sync_progress(sync.report())
        self.syncs.stop_all()
        self.commits.close()
        self.rounds.close()
        self.detector.close()
        self._env.timers.cancel(("patrol",))
        self._env.timers.cancel((TRANSFER_TIMER,))
        self._env.timers.cancel((FAILOVER_TIMER,))

    def on_ready(self) -> None:
        self.commits.on_gate_opened()
        self._proposer.on_new_writer()
        self.reconcile()

    def reconcile(self, key: str = CLUSTER_KEY) -> None:
        """Propose any automatic changes that are due. `key` names the changed array, if known."""
        if not self._election.ready:
            return
        self.reconciler.reconcile(key)
        self.syncs.share_budget(after_commit=key != CLUSTER_KEY)
        self.voters.reconcile()
        self.leave_records.reconcile()
        self.deferred_fences.reconcile()
        self.sites.reconcile()
        self._failovers.reconcile(key)
        self._failed_fences.reconcile()  # This comes later, so that a takeover is queued first.
        if change := self.upgrade.next_step():
            self.commits.propose_internal(change)
        self._witness_setup.reconcile(self.commits)
        if step := self.former_writers.next_step():
            self.commits.propose_internal(step)

    def waiting(self) -> list[Wait]:
        return [*self._waits.waits(), *self.deferred_fences.waiting()]

    def forget_array(self, array: ArrayId) -> None:
        self.syncs.drop_job(array)
        self.joins.forget(array)
        self.reconciler.recheck(array)

    def on_heartbeat_timer(self, _: TimerKey) -> None:
        self.detector.send_heartbeats()
        self.reconcile()

    def on_refresh_timer(self, _: TimerKey) -> None:
        self.commits.refresh_superblocks()
        self._schedule_refresh()

    def _schedule_refresh(self) -> None:
        """Schedule the next superblock refresh. Arrays are staggered so heartbeats are not late."""
        arrays = len(self.commits.pipelines) - 1
        per_period = max(arrays, 1) if arrays <= _REFRESHED_ARRAYS_MAX else 1
        self._env.set_timer_in(("patrol",), SUPERBLOCK_REFRESH_MS // per_period)

    # --- heartbeats, reports and fencing ---------------------------------------------------

    def on_heartbeat_ack(self, sender: Incarnation, msg: messages.HeartbeatAck) -> None:
        was_open = self._election.has_lease
        if ended := self.former_writers.on_heartbeat(sender, msg):
            self.commits.rewrite_superblocks(ended.__contains__)
        self.detector.on_heartbeat_ack(sender, msg)
        if not was_open and self._election.has_lease:
            self.commits.on_gate_opened()

    def _on_service_report(self, sender: Incarnation, msg: messages.ServiceReport) -> None:
        if self._failovers.on_report(sender, msg):
            self._reconcile_failovers()

    def reported_condition(self, node: Incarnation) -> Condition:
        return self._failovers.condition_of(node)

    def _reconcile_failovers(self) -> None:
        if self._election.ready:
            self._failovers.reconcile(CLUSTER_KEY)

    def check_behind(self, node: NodeId) -> None:
        """Resend commits and `UnblockWrites` to `node` if its heartbeat shows that it lacks any."""
        commits, peer = self.commits, self.detector.peers[node]
        commits.on_digest(node, peer.commits_digest)
        peer.caught_up = peer.caught_up or commits.has_caught_up(peer.commits_digest)

    def on_report(self, incarnation: Incarnation, is_new: Callable[[str], bool]) -> None:
        """Handle the arrays that a node's report covers for the first time. The node's old writes
        to them have ended, so rewrite their superblocks."""
        self.reconciler.recheck()
        self.syncs.on_report(incarnation, is_new)
        self.joins.on_report(incarnation)
        ranges = self.detector.reports[incarnation].suspended_ranges
        self.commits.put_first(x.array for x in ranges if x.lo_sectors < x.hi_sectors)
        self.commits.rewrite_superblocks(is_new)
        self.reconcile()

    def on_restarted(self, incarnation: Incarnation) -> None:
        self.commits.on_restarted(incarnation)

    def on_incarnation_fenced(self, incarnation: Incarnation) -> None:
        self.rounds.on_fenced(incarnation)
        self.syncs.on_fenced(incarnation)
        self.commits.on_fenced()
        self.reconcile()

    def _on_slot_read(self, ev: events.SlotRead) -> None:
        self.commits.blank_slots.on_read(ev)
        self.reconcile(ev.request.array)

    def on_fence_confirmed(self, incarnation: Incarnation) -> None:
        self.deferred_fences.confirm_fenced(incarnation)
        if incarnation != self._env.me:
            self.former_writers.on_confirmed_dead(incarnation)

    def _on_fence_started(self, ev: events.FenceStarted) -> None:
        self.detector.on_fence_started(ev)
        self.deferred_fences.on_fence_started(ev)

    def on_fence_pending(self, ev: events.FencePending) -> None:
        self._failed_fences.on_result(ev)
        self.detector.on_fence_pending(ev)
        self.deferred_fences.on_fence_pending(ev)

    def on_fenced(self, ev: events.Fenced) -> None:
        self._failed_fences.on_result(ev)
        self.detector.on_confirmed(ev)
        self.deferred_fences.on_confirmed(ev)

    # --- syncs -----------------------------------------------------------------------------

    def on_sync_reached(self, ev: events.SyncReached) -> None:
        self.syncs.forward_to_job(ev.array, lambda job: job.on_sync_reached(ev))
        self.syncs.share_budget()
        self.syncs.check_quiesced(ev.array)
        self.commits.on_sync_quiesced(ev.array)

    def on_sync_stopped(self, ev: events.SyncStopped) -> None:
        self.syncs.forward_to_job(ev.array, lambda job: job.on_sync_stopped(ev))
        self.syncs.check_quiesced(ev.array)
        self.commits.on_sync_quiesced(ev.array)
        self.reconcile(ev.array)

    # --- proposals and commits -------------------------------------------------------------

    def seek_write_path(
        self, state: ArrayState, version: CommitVersion, *, for_failure: bool = False
    ) -> bool:
        """Return whether the commit must wait while a node is sought that can write superblocks.
        The record of a failure also waits for such a node that cannot be elected yet, and for
        each node that has had no time to answer this writer."""
        if for_failure and any(map(self.detector.is_undecided, state.running)):
            return True
        running = self.detector.candidates().intersection(state.running) - {self._env.me}
        others = {one for one in running if for_failure or self._is_electable(one.node)}
        return self.write_path_finder.find_better_writer(
            state, version, others, self.commits.on_gate_opened, self._is_electable
        )

    def _is_electable(self, node: NodeId) -> bool:
        return self.detector.successor(self._stable_state.cluster, {node}) is not None

    def is_harmless(self, state: ArrayState, incarnation: Incarnation) -> bool:  # cannot write
        return self.deferred_fences.is_unable_to_write(state, incarnation)

    def on_propose(self, sender: Incarnation, msg: messages.Propose) -> None:
        change, fenced = msg.change, self.detector.is_fenced_or_preempted(sender)
        cut_off = fenced or self._connections.has_fence_action(sender.node)
        if isinstance(change, changes.FailMember):
            for pipeline, state in self.commits.committed_arrays():
                if state.uuid == change.array:
                    pipeline.dropped_members.on_failure_reported(sender, change)
        if cut_off and isinstance(change, changes.FailMember):
            return  # the fence itself may have caused the sender's I/O errors
        if self._is_revoked_peer(sender):
            return  # a revoked node's claim to have left an array must not avert its fence
        if msg.term != self._stable_state.term:
            return  # the proposal is from another term, whose writer may have refused it
        proposal = Proposal(msg.proposal, change, msg.force, sender.node)
        if self.is_failure_from_fenced_node(sender, msg):
            self.commits.answer(proposal, conflict("this node no longer runs the array"))
            return
        if isinstance(change, changes.ArrayChange) and Policy.REFUSED_DURING_SYNC in policy_of(
            change
        ):
            self._memory.repairs.defer(change.array)
        self.commits.propose(proposal)  # this can end the term, but only for `AdoptArray`
        if isinstance(change, changes.FailMember):
            self.rounds.interrupt_for_failure(change.array)
            self.syncs.failure_proposed(change.array)
        elif isinstance(change, changes.StartArray):
            self.joins.reset_backoff(change.array)

    def _is_revoked_peer(self, sender: Incarnation) -> bool:
        env = self._env
        return sender != env.me and env.name_of(sender.node) in env.config.revoked

    def is_failure_from_fenced_node(self, sender: Incarnation, msg: messages.Propose) -> bool:
        """Return whether `msg` is an I/O error of a node that an earlier writer may have fenced. If
        that node also lost its storage session, it gets plain errors, not reservation conflicts."""
        if not (self._env.config.uses_reservations and isinstance(msg.change, changes.FailMember)):
            return False
        state = self._stable_state.array(msg.change.array)
        automatic = msg.proposal.startswith(f"{sender.boot_id}:")  # by the daemon, not a user
        return automatic and state is not None and sender not in state.running

    def on_dry_run(self, sender: Incarnation, msg: messages.DryRun) -> None:
        if self._election.ready and msg.changes:
            self.dry_runner.on_dry_run(sender, msg)

    def stop_unowned_sync(self, proposal: Proposal) -> str | None:
        """Stop a sync-only array if the change needs it stopped. Return why to wait, or None."""
        commits = self.commits
        pipeline = commits.pipelines.get(getattr(proposal.change, "array", ""))
        state = pipeline.committed.state if pipeline and pipeline.committed else None
        if not (pipeline and isinstance(state, ArrayState) and state.exclusive):
            return None
        if not needs_stopped_array(proposal.change):
            return None
        self._memory.unowned_syncs.stop_for_command(state.uuid)
        if state.sync_only:
            name = self._env.name_of(state.running[0].node)
            return f"{state.name}: waiting for {name} to interrupt its sync and stop the array"
        if isinstance(proposal.change, changes.ForgetArray) and commits.has_own_start_or_stop(
            pipeline
        ):
            return f"{state.name}: waiting for the array to stop"
        return None

    def start_round(self, pipeline: Pipeline, proposal: Proposal) -> bool:
        """Start the proposal's round, if it needs one. `Commits` is told when the round ends."""
        if isinstance(proposal.change, changes.TransferWriter):
            return self._begin_transfer(proposal.change)
        state = committed_state(pipeline)
        me, change = self._env.me, proposal.change
        stops_here = isinstance(change, changes.StopArray) and change.node == me.node
        stops_here |= me in nodes_to_stop(state, change)
        if is_activation(proposal.change, state):
            return self._begin_activation(pipeline, proposal)
        if stops_here or Policy.STOPS_SYNC in policy_of(proposal.change):
            array = ArrayId(pipeline.key)
            if self.syncs.quiesce(array, lambda: self._on_quiesced(pipeline, proposal)):
                return True
        return self.planner.start(pipeline, proposal)

    def _begin_activation(self, pipeline: Pipeline, proposal: Proposal) -> bool:
        """Quiesce any sync first, since a node that activates the array writes to it at once."""
        syncs, array = self.syncs, ArrayId(pipeline.key)

        def quiesced() -> None:
            if syncs.is_idle(array):
                self._on_quiesced(pipeline, proposal)
            elif pipeline.proposal is proposal:
                self.commits.round_failed(pipeline, Waiting("a sync is being paused"))

        return syncs.quiesce(array, quiesced, idle=True) or self.planner.start(pipeline, proposal)

    def _on_quiesced(self, pipeline: Pipeline, proposal: Proposal) -> None:
        """Continue the proposal. If a member failure kept the sync from pausing, have it wait."""
        if pipeline.proposal is not proposal:
            return
        if not self.syncs.is_quiesced(ArrayId(pipeline.key)):
            self.commits.round_failed(pipeline, Waiting("a sync is being paused"))
        elif not self.planner.start(pipeline, proposal):
            self.commits.round_done(pipeline, ())

    def on_committed(self, before: ArrayState, entry: ArrayEntry) -> None:
        if not set(entry.state.deferred_fences) <= set(before.deferred_fences):
            self.syncs.failure_proposed(before.uuid)
            self.deferred_fences.on_deferred(entry.state)

    def on_applied_everywhere(self, entry: Entry) -> None:
        if isinstance(entry.state, ArrayState):
            self.joins.clear_missing(entry.state)
            self.syncs.on_applied_everywhere(entry.state)
        self.reconcile(entry.key)

    def _note_old_copies(
        self, array: ArrayId, incarnation: Incarnation, devices: frozenset[DeviceId]
    ) -> None:
        self.joins.note_old_copies(array, incarnation, devices)

    def note_missing(
        self, array: str, incarnation: Incarnation, missing: dict[DeviceId, str], problem: str
    ) -> None:
        self.reconciler.recheck(array)
        self.joins.note_missing(array, incarnation, missing, problem)

    def keeps_quorum(self, voters: ClusterState) -> bool:
        return self._witness_setup.keeps_quorum(voters)

    def may_unblock(self, state: ArrayState) -> bool:
        return self.syncs.may_unblock(state)

    def progress(self, state: ArrayState) -> changes.Checkpoint | None:
        """Return the running sync's checkpoint that is not committed yet, if there is one."""
        return self.syncs.pending_checkpoint(state)

    def superblock_failed(
        self, state: ArrayState, device: DeviceId, why: str, kind: changes.FailureKind | None
    ) -> None:
        """Report a failed superblock write, and propose to fail the member. Nothing is proposed if
        this node does not run the array, since the fault may be its own, or if `kind` is None,
        which means that the outage may be short."""
        self._env.notify("superblock_failed", array=state.name, device=device, why=why)
        if kind is not None and self._replica.runs(state):
            self._departures.propose_failure(state.uuid, device, why, kind)

    def on_cannot_apply(self, entry: Entry, why: str) -> None:
        """Stop the array here if this node cannot apply its commit, so the others can continue."""
        if isinstance(entry.state, ArrayState):
            self._departures.leave(entry.state.uuid, f"cannot apply a change on this node: {why}")

    # --- transferring the writer role ------------------------------------------------------

    def transfer_to(self, node: NodeId) -> None:
        self.commits.propose_internal(changes.TransferWriter(node))

    def _begin_transfer(self, change: changes.TransferWriter) -> bool:
        """Close the write gate and stop all syncs. `Node` ends the transfer."""
        if change.target == self._env.me.node:
            return False
        self._election.begin_transfer(change.target)
        self.syncs.stop_all()
        self.reconciler.recheck()
        self.await_last_writes()
        return True

    def await_last_writes(self) -> None:
        """Let a transfer wait for the writes in flight for as long as they keep ending."""
        if self._election.transfer_target is not None:
            self._env.set_timer_in((TRANSFER_TIMER,), TRANSFER_DRAIN_MS)
