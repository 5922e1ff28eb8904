"""The state machine of one node, composed from the parts of the core.

`Node.step` takes an event and returns effects. It first passes the event to its handler
(`routes.py`). It then updates everything that any event may affect, such as the suspension of
writes without an I/O lease and the pinning of reads, and finally sets the timer.

Decisions belong in the parts, which ARCHITECTURE.md lists.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from mdcluster.core import routes
from mdcluster.core.config import NodeConfig, StoredState
from mdcluster.core.effects import (
    ClientReply,
    Effect,
    EraseSuperblock,
    SetTimer,
    StartSync,
    WriteNonces,
    WriteSuperblocks,
    ZeroSlot,
)
from mdcluster.core.env import Env, TimerKey
from mdcluster.core.events import (
    Applied,
    BadSectors,
    ChangeRequested,
    ClusteripsChanged,
    DryRunRequested,
    Erased,
    Event,
    FenceAcked,
    Fenced,
    FencePending,
    LimitsChanged,
    MemberFailed,
    NoncesWritten,
    PeerDown,
    PeerUp,
    PersistFailed,
    PersistRecovered,
    RangeSuspended,
    Received,
    ShutdownRequested,
    SlotZeroed,
    SuperblocksWritten,
    SyncReached,
    SyncStopped,
    Tick,
)
from mdcluster.core.leader.commit.commits import Commits
from mdcluster.core.leader.commit.dry_run import DryRunner
from mdcluster.core.leader.commit.round_planner import RoundPlanner
from mdcluster.core.leader.commit.rounds import Rounds
from mdcluster.core.leader.deferred_fences import DeferredFences
from mdcluster.core.leader.former_writers import FormerWriters
from mdcluster.core.leader.leave_records import LeaveRecords
from mdcluster.core.leader.reconciler import Reconciler
from mdcluster.core.leader.site_reconciler import SiteReconciler
from mdcluster.core.leader.sync.job import SyncJob
from mdcluster.core.leader.write_paths import WritePathFinder
from mdcluster.core.leader.writer import Writer
from mdcluster.core.liveness.membership import Membership
from mdcluster.core.local._restarts import Restarts
from mdcluster.core.local.block_sizes import BlockSizes
from mdcluster.core.local.departures import DAEMON_STOPPING, NO_VOTER, Departures
from mdcluster.core.local.proposer import PROPOSALS_MAX, Proposer
from mdcluster.core.local.read_lease import ReadLeases
from mdcluster.core.local.read_pinning import ReadPinning
from mdcluster.core.local.replica import Replica
from mdcluster.core.local.responder import Responder
from mdcluster.core.local.suspensions import Suspensions
from mdcluster.core.local.watchdog_deadline import WatchdogDeadline
from mdcluster.core.messages import (
    Abandon,
    ApplyEntry,
    ConfirmFence,
    DryRun,
    DryRunReply,
    Heartbeat,
    HeartbeatAck,
    Message,
    NodeProfile,
    NodeReport,
    Prepare,
    PreVote,
    PreVoteReply,
    Probe,
    Propose,
    ProposeReply,
    Replicate,
    ReportRequest,
    RequestVote,
    SuspendRange,
    UnblockWrites,
)
from mdcluster.core.model.array import ArrayState, LeaveRecord
from mdcluster.core.model.changes import (
    Change,
    FailureKind,
    NoteBadSectors,
    StartArray,
    StopArray,
    TransferWriter,
)
from mdcluster.core.model.cluster import ClusterState, Entry, Tombstone
from mdcluster.core.model.features import required_level
from mdcluster.core.model.ids import (
    CLUSTER_KEY,
    ZERO_VERSION,
    ArrayId,
    DeviceId,
    Incarnation,
    NodeId,
)
from mdcluster.core.model.ranges import coarsened
from mdcluster.core.quorum.election import Election
from mdcluster.core.quorum.reconfigure import WitnessSetup
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.quorum.waiver import Waiver
from mdcluster.core.quorum.witness import WitnessVoter
from mdcluster.core.rules.sync.bad_sectors import SUSPECT_MAX
from mdcluster.core.upgrade import Upgrade
from mdcluster.core.view import NodeView, view_of
from mdcluster.core.why import no_writer, waits_of_writer

GATED_EFFECTS = (StartSync, ZeroSlot, WriteNonces, EraseSuperblock, WriteSuperblocks)
GATED_COMPLETIONS = (SyncStopped, SlotZeroed, NoncesWritten, Erased, SuperblocksWritten)
"""`GATED_EFFECTS` effects pass the write gate, and each ends with one `GATED_COMPLETIONS` event. Until all have
ended, a node neither reports to another writer nor completes a transfer of the writer role."""

WRITER_MESSAGES = (
    Heartbeat,
    ReportRequest,
    Replicate,
    ApplyEntry,
    UnblockWrites,
    Prepare,
    Abandon,
    Probe,
    SuspendRange,
)
"""Messages that only the writer of their term sends, so each shows that the writer is alive."""


class Node:
    """The core of one node. It never blocks and is not thread-safe."""

    def __init__(self, config: NodeConfig, stored: StoredState, now_ms: int) -> None:
        self.env = Env(config, now_ms)
        self._lease_before_ms = stored.lease_before_ms
        self.me = config.me
        self._start_number = stored.start_number
        self.gated_in_flight = 0  # the number of `GATED_EFFECTS` effects in progress
        self._query_from: tuple[NodeId, int] | None = None
        self._apply_wait_ms: dict[str, int] = {}
        self.writer = Writer(self)
        self.stable_state = StableState(
            self.env,
            stored.hard_state,
            stored.entries,
            dict(stored.on_members),
            config.cluster_name,
            config.node_specs,
        )
        self.upgrade = Upgrade(
            self,
            config.configured_timing or config.timing,
            config.version,
            reset=config.reset_timing,
        )
        # `stable_state.cluster` is replaced by each new cluster entry, so its method cannot be bound.
        self.env.voter_of = lambda node: self.stable_state.cluster.voter(node)  # noqa: PLW0108
        self.stable_state.on_cluster = self.upgrade.on_cluster
        self._compose()
        self.departures.leave_records = {
            one.array: one for one in stored.leave_records if one.incarnation == self.me
        }
        self.departures.may_record = lambda: self.stable_state.cluster.level >= LeaveRecord.SINCE
        self._compose_writer(config.local_fault)
        self._inherit(frozenset(config.inherited))
        self._handlers = routes.event_handlers(self)
        self._messages = routes.message_handlers(self)
        self._timers = routes.timer_handlers(self)

    def _compose(self) -> None:
        env = self.env
        self.election = Election(
            env,
            self.stable_state,
            spectator=self.config.spectator,
            clusterips_digest=self.config.clusterips_digest,
            on_elected=self.writer.begin,
            on_step_down=self.writer.end,
        )
        self.membership = Membership(
            env,
            self.stable_state,
            self.election,
            self.writer,
            arrays_outlive_daemon=self.config.arrays_outlive_daemon,
        )
        self.suspensions = Suspensions(
            env,
            serial_suspend=self.config.serial_suspend,
            numbered_turns=lambda: self.stable_state.cluster.level >= 3,
        )
        self.replica = Replica(
            env,
            self.stable_state,
            self._on_applied_here,
            self.suspensions.on_state,
            lambda array: array in self.departures.left,
        )
        self.proposer = Proposer(
            env,
            self.known_writer,
            lambda: self.stable_state.term,
            lambda: no_writer(self).text,
            self._start_number,
        )
        self.departures = Departures(
            env,
            self.replica,
            self.suspensions,
            self.proposer,
            quiesce=self._quiesce,
            join_epoch_in=self._join_epoch_in,
            arrays_outlive_daemon=self.config.arrays_outlive_daemon,
            behind=self._start_number > 1,
        )
        self.watchdog_deadline = WatchdogDeadline(env, self.stable_state, self.replica)
        self.restarts = Restarts(
            env,
            self.stable_state,
            self.proposer,
            self._start_number,
            arrays_outlive_daemon=self.config.arrays_outlive_daemon,
        )
        in_use = self.replica.in_use
        self.responder = Responder(
            env,
            self.departures,
            self.watchdog_deadline,
            in_use=in_use,
            spectator=lambda: self.config.spectator,
        )
        self.read_pinning = ReadPinning(env)
        self.block_sizes = BlockSizes(self.me, self.stable_state, self.proposer)
        self.read_leases = ReadLeases(
            self, spectator=self.config.spectator, start_number=self._start_number
        )
        self.witness = WitnessVoter(self)
        self.witness_setup = WitnessSetup(self)
        self.waiver = Waiver(self)

    def _compose_writer(self, local_fault: str) -> None:
        """Create the parts that are active only while this node is the writer."""
        env = self.env
        self.rounds = Rounds(env)
        self.preparing = RoundPlanner(
            env,
            self.stable_state,
            self.membership,
            self.rounds,
            local_fault=local_fault,
            note_missing=self.writer.note_missing,
        )
        self.commits = Commits(env, self.stable_state, self.election, self.membership, self.writer)
        self.preparing.commits = self.commits
        self.former_writers = FormerWriters(
            env,
            self.stable_state,
            self.membership,
            arrays_outlive_daemon=self.config.arrays_outlive_daemon,
        )
        self.preparing.former_writers_writing = lambda: self.former_writers.answering
        self.write_paths = WritePathFinder(
            env, self.rounds, lambda to: self.commits.propose_internal(TransferWriter(to))
        )
        self.deferred_fences = DeferredFences(self)
        self.sites = SiteReconciler(self)
        self.leave_records = LeaveRecords(self)
        self.reconciler = Reconciler(
            env,
            self.stable_state,
            self.membership,
            self.commits,
            self.replica,
            self.suspensions,
            candidates=self.preparing.candidates,
            serial_suspend=self._needs_serial_suspend,
        )
        self.dry_runner = DryRunner(
            env, self.commits, self.preparing, lambda: waits_of_writer(self)
        )

    def _inherit(self, arrays: frozenset[ArrayId]) -> None:
        """Take over the arrays that md already runs, and note listed arrays that it does not."""
        self.replica.inherit(arrays)
        for array in sorted(arrays):
            self.suspensions.inherit(array)
        states = (self.stable_state.array(key) for key in sorted(self.stable_state.entries))
        self._not_running = [
            state.uuid
            for state in states
            if state is not None and self.me in state.running and state.uuid not in arrays
        ]

    # --- the runtime's interface --------------------------------------------------------

    def start(self) -> list[Effect]:
        """Return the first effects of a newly started daemon."""
        self.election.start(max(self._lease_before_ms, self.upgrade.committed_timing.lease_ms))
        self.read_leases.start()
        for array in self._not_running:
            self.departures.not_running(array)
        return self._finish_step()

    def step(self, event: Event, now_ms: int) -> list[Effect]:
        """Handle one event and return its effects. The node's time never goes backwards."""
        self.env.now_ms = max(now_ms, self.env.now_ms)
        self.election.check_lease()
        if isinstance(event, GATED_COMPLETIONS):
            self.gated_in_flight = max(self.gated_in_flight - 1, 0)
        self._handlers[type(event)](event)
        return self._finish_step()

    @property
    def config(self) -> NodeConfig:
        return self.env.config

    def reconfigure(self, **settings: Any) -> None:
        """Replace fields of `NodeConfig`, which says which fields may change."""
        self.env.config = replace(self.config, **settings)

    def _finish_step(self) -> list[Effect]:
        """Update everything that any event may affect, and return the effects of this step."""
        self.waiver.answer_for_peer()
        self.membership.check_io_lease()
        self.read_pinning.update(
            self.replica.states,
            self.membership.possibly_dead,
            without_writer=not self._hears_writer(),
            changed=self.replica.take_changed(),
        )
        self.writer.try_complete_transfer()
        self._try_report()
        if (
            self.stable_state.cluster.restarts
            and self.watchdog_deadline.has_fed
            and not self.membership.all_suspended
        ):
            self.restarts.withdraw()
        self.departures.behind &= not self.election.ready  # a ready writer has every commit
        if self.election.transfer_target is None:
            self.departures.try_stop()
        self.witness.access_if_due()
        effects = self.env.take_effects()
        for effect in effects:
            self.responder.pauses.note(effect)
            if isinstance(effect, GATED_EFFECTS):
                self.gated_in_flight += 1
        self.watchdog_deadline.update(self.membership.io_lease_until_ms, writing=self.is_writing)
        effects += self.env.take_effects()
        at_ms = self.env.timers.next_ms
        if at_ms is not None:
            effects.append(SetTimer(at_ms))
        return effects

    # --- timers -------------------------------------------------------------------------

    def on_tick(self, _: Tick) -> None:
        for key in self.env.timers.take_due(self.env.now_ms):
            self._timers[key[0]](key)

    def on_failed_timer(self, key: TimerKey) -> None:
        _, array, device, why, how = key
        self.departures.propose_failure(ArrayId(array), DeviceId(device), why, FailureKind(how))

    def on_left_timer(self, key: TimerKey) -> None:
        self.departures.propose_departure(ArrayId(key[1]), int(key[2]), clean=key[3] == "clean")

    # --- checking the sender and term of a message --------------------------------------

    def on_received(self, ev: Received) -> None:
        sender, msg = ev.sender, ev.message
        if sender != self.me and self.membership.incarnations.get(sender.node) != sender:
            return  # the sender is not the node's current incarnation
        if self._is_current(sender, msg):
            self._messages[type(msg)](sender, msg)

    def _is_current(self, sender: Incarnation, msg: Message) -> bool:
        """Adopt a higher term and return whether to handle `msg`. Reject an outdated heartbeat."""
        if isinstance(msg, PreVote | RequestVote | NodeProfile):
            return True
        of_writer = isinstance(msg, WRITER_MESSAGES)
        self.election.observe_term(sender.node, msg.term, proven=of_writer or _rejects_writer(msg))
        if msg.term > self.stable_state.term:
            return False
        if isinstance(
            msg, PreVoteReply | Propose | ProposeReply | DryRun | DryRunReply | ConfirmFence
        ):
            return True
        if msg.term < self.stable_state.term and isinstance(msg, Heartbeat):
            self.env.send(
                sender.node, HeartbeatAck(self.stable_state.term, 0, 0, 0, ""), urgent=True
            )
        if msg.term < self.stable_state.term:
            return False
        if of_writer and sender != self.me:
            self._hear_writer(sender)
        return True

    def _hear_writer(self, sender: Incarnation) -> None:
        if self.election.is_writer:
            raise AssertionError(
                f"two writers in term {self.stable_state.term}: {sender} and this node"
            )
        new = self.election.writer != sender.node
        self.responder.forget_before(self.stable_state.term)
        self.election.follow_writer(sender.node)
        self.env.set_timer_in(("silence",), self.env.timing.suspect_ms + 1)
        if new:
            self.membership.new_writer()
            self.proposer.new_writer()

    def _hears_writer(self) -> bool:
        """Return whether this node is a ready writer, or has heard one within `suspect_ms`."""
        if self.election.is_writer:
            return self.election.ready
        heard_ms = self.election.writer_heard_ms
        return heard_ms is not None and (self.env.now_ms - heard_ms <= self.env.timing.suspect_ms)

    def known_writer(self) -> NodeId | None:
        if self.election.is_writer:
            return self.me.node if self.election.ready else None
        return self.election.writer if self.election.sticky or self._hears_writer() else None

    # --- heartbeats and reports ---------------------------------------------------------

    def on_heartbeat(self, sender: Incarnation, msg: Heartbeat) -> None:
        self.witness_setup.report_to(sender.node)
        self.departures.behind &= msg.behind
        if msg.granted_request:
            self.read_leases.on_grant(msg.term)
        digests = self.replica.digest, self.config.clusterips_digest
        self.membership.on_heartbeat(sender, msg, *digests, writing=self.is_writing)

    def on_dry_run_reply(self, sender: Incarnation, msg: DryRunReply) -> None:
        self.read_leases.on_dry_run_reply(msg)
        self.proposer.on_dry_run_reply(msg)

    def on_query(self, sender: Incarnation, msg: ReportRequest) -> None:
        self._query_from = (sender.node, msg.term)

    def _try_report(self) -> None:
        """Answer a pending `ReportRequest`, once no gated write or move of a suspended range is running.

        A restarted daemon must also have caught up on the arrays that it inherited.
        """
        if self._query_from is None or self.gated_in_flight or self.suspensions.moving:
            return
        if self.replica.catching_up:
            return
        (writer, term), self._query_from = self._query_from, None
        running = tuple(self.replica.running)
        applied = tuple(sorted(self.replica.applied.items()))
        holds = self.suspensions.reports()
        self.env.send(
            writer,
            NodeReport(
                term,
                applied,
                running,
                holds,
                self.config.serial_suspend,
                uses_reservations=self.config.uses_reservations,
            ),
        )

    # --- storing and applying entries ---------------------------------------------------

    def on_replicate(self, sender: Incarnation, msg: Replicate) -> None:
        self.replica.on_replicate(sender.node, msg)
        self.election.voters_changed()

    def on_apply(self, sender: Incarnation, msg: ApplyEntry) -> None:
        entry = msg.entry
        is_new = entry.version > self.replica.applied.get(entry.key, ZERO_VERSION)
        if is_new and isinstance(entry.state, ArrayState):
            self.departures.before_apply(entry.state)
        self.read_leases.on_apply(sender.node, msg)

    def on_applied(self, ev: Applied) -> None:
        self.replica.on_applied(ev)
        self.block_sizes.on_applied(ev.key, ev.block_bytes)
        t = self.env.timing
        if ev.problem:
            wait_ms = min(2 * self._apply_wait_ms.get(ev.key, t.retry_min_ms), t.retry_max_ms)
            self._apply_wait_ms[ev.key] = wait_ms
            self.env.set_timer_in(("apply", ev.key), wait_ms)
            self.env.notify("apply_failed", key=ev.key, why=ev.problem)
            if ev.member_lost:
                self.departures.member_lost(ArrayId(ev.key))
        else:
            self._apply_wait_ms.pop(ev.key, None)
        writer = self.known_writer()
        if writer is not None:
            self.replica.answer(writer, ev.key, self.stable_state.term, ev.problem)

    def _on_applied_here(self, entry: Entry) -> None:
        if entry.key == CLUSTER_KEY:
            self.election.voters_changed()
            self.block_sizes.propose()
            if isinstance(entry.state, ClusterState):
                self._forget_released(entry.state.tombstones)
            if not self.election.is_voter and self.stable_state.is_bootstrapped:
                self.departures.leave_all(NO_VOTER)  # a node without a vote must not write
        elif isinstance(entry.state, ArrayState):
            self.departures.state_applied(entry.state)
            self.read_leases.on_applied(entry)
            if self.config.spectator and self.replica.runs(
                entry.state
            ):  # a former voter still runs it
                self.departures.leave(entry.state.uuid, NO_VOTER)
        if self.election.is_voter:
            self.departures.on_vote_restored()

    def _forget_released(self, gone: tuple[Tombstone, ...]) -> None:
        """Drop all state of released arrays. An array that is adopted again starts afresh."""
        for array in self.replica.note_tombstones(gone):
            if self.replica.is_released(array):
                self.departures.forget(array)
                self.reconciler.forget(array)
                self.suspensions.on_array_stopped(array)

    # --- member failures and bad sectors ------------------------------------------------

    def on_member_failed(self, ev: MemberFailed) -> None:
        self.departures.member_failed(ev)
        self.reconciler.failure_proposed(ev.array)

    def on_bad_sectors(self, ev: BadSectors) -> None:
        found = coarsened(ev.ranges, SUSPECT_MAX)
        if ev.device is not None:
            self.departures.bad_sectors[ev.array, ev.device] = found
            return
        change = NoteBadSectors(ev.array, found)
        allowed = (
            self.election.is_voter and required_level(change) <= self.stable_state.cluster.level
        )
        # If the report is dropped here, a later read of these sectors repeats it.
        if allowed and len(self.proposer.pending) < PROPOSALS_MAX // 2:
            self.proposer.propose_internal(change, lambda *_: None)

    # --- resync -------------------------------------------------------------------------

    def on_suspend_range(self, sender: Incarnation, msg: SuspendRange) -> None:
        state = self.replica.states.get(msg.array)
        if state is not None and self.replica.runs(state):
            self.suspensions.on_suspend_range(sender, msg)

    def _needs_serial_suspend(self, incarnation: Incarnation) -> bool:
        """Return whether `incarnation` must move suspended ranges in turn. Assume so until it reports."""
        if incarnation == self.me:
            return self.config.serial_suspend
        report = self.membership.reports.get(incarnation)
        return report is None or report.serial_suspend

    def on_range_suspended(self, ev: RangeSuspended) -> None:
        """Pass the result on, unless md is hung. A hung node falls silent so that it is fenced."""
        if not ev.hung:
            self.suspensions.on_range_suspended(ev)
            return
        why = f"md on {self.env.name} is hung ({ev.problem}); restart this host"
        self.membership.reboot_reason = self.election.ineligible_reason = why
        self.env.notify("md_hangs", array=ev.array, why=why)
        if self.election.is_writer:
            self.election.step_down(why)

    def forward_to_sync(self, array: ArrayId, hear: Callable[[SyncJob], None]) -> None:
        sync = self.reconciler.sync_jobs.get(array)
        if sync is not None:
            hear(sync)

    def on_sync_reached(self, ev: SyncReached) -> None:
        self.forward_to_sync(ev.array, lambda sync: sync.on_sync_reached(ev))
        self.reconciler.check_quiesced(ev.array)
        self.commits.on_sync_quiesced(ev.array)

    def on_sync_stopped(self, ev: SyncStopped) -> None:
        self.forward_to_sync(ev.array, lambda sync: sync.on_sync_stopped(ev))
        self.reconciler.check_quiesced(ev.array)
        self.commits.on_sync_quiesced(ev.array)
        self.writer.reconcile(ev.array)

    def on_peer_up(self, ev: PeerUp) -> None:
        self.upgrade.on_peer_up(ev)
        self.membership.peer_up(ev.incarnation, ev.name, ev.start_number)

    def on_peer_down(self, ev: PeerDown) -> None:
        self.membership.peer_down(ev.node)
        self.rounds.on_peer_down(ev.node)

    # --- configuration, clients and shutdown --------------------------------------------

    def on_limits_changed(self, ev: LimitsChanged) -> None:
        self.reconfigure(limits=ev.limits)
        for sync in self.reconciler.sync_jobs.values():
            sync.set_limits(ev.limits)

    def on_clusterips_changed(self, ev: ClusteripsChanged) -> None:
        self.reconfigure(node_specs=ev.node_specs, clusterips_digest=ev.digest)
        self.stable_state.on_clusterips_changed(ev.node_specs)
        self.election.clusterips_digest = ev.digest
        mine = next((x for x in ev.node_specs if x.name == self.env.name), None)
        if mine is not None:
            self.reconfigure(spectator=mine.spectator)
            self.election.spectator = mine.spectator
        self.election.voters_changed()
        self.writer.reconcile()

    def _refuse_above_level(self, proposal: str, changes: tuple[Change, ...]) -> bool:
        """Refuse changes above the feature level here, as an older writer cannot decode them."""
        if why := self.upgrade.refusal(changes, self.stable_state.cluster):
            self.env.emit(ClientReply(proposal, "refused", why))
        return bool(why)

    def on_dry_run(self, ev: DryRunRequested) -> None:
        if not self._refuse_above_level(ev.proposal, ev.changes):
            self.proposer.propose_for_client(ev.proposal, ev.changes, ev.force, dry_run=True)

    def on_change_requested(self, ev: ChangeRequested) -> None:
        if self._refuse_above_level(ev.proposal, (ev.change,)):
            return
        if isinstance(ev.change, StartArray):
            self.departures.on_assemble_requested(ev.change.array)
        elif isinstance(ev.change, StopArray) and ev.change.node in (None, self.me.node):
            self.proposer.cancel_activations(ev.change)
        self.proposer.propose_for_client(ev.proposal, (ev.change,), ev.force)

    def on_fenced(self, ev: Fenced) -> None:
        self.membership.on_confirmed(ev)
        self.deferred_fences.on_confirmed(ev)

    def on_fence_pending(self, ev: FencePending) -> None:
        self.membership.on_fence_pending(ev)
        self.deferred_fences.on_fence_pending(ev)

    def on_fence_acked(self, ev: FenceAcked) -> None:
        """Confirm fencing for the incarnations known now, so that a later one is not affected."""
        writer = self.known_writer()
        for incarnation in sorted(self.membership.incarnations_of(ev.node)):
            if self.election.is_writer:
                self.membership.confirm_fence(incarnation)
            elif writer is not None:
                self.env.send(writer, ConfirmFence(self.stable_state.term, incarnation))

    def on_persist_failed(self, ev: PersistFailed) -> None:
        """Stop voting, campaigning and leading, because this node cannot persist its state."""
        why = f"cannot write the state directory of {self.env.name}: {ev.why}"
        self.election.ineligible_reason = self.membership.storage_error = why
        self.env.notify("state_directory_failed", why=ev.why)
        if self.election.is_writer:
            self.election.step_down(self.election.ineligible_reason)

    def on_persist_recovered(self, _: PersistRecovered) -> None:
        self.election.ineligible_reason, self.membership.storage_error = (
            self.membership.reboot_reason,
            "",
        )

    def on_shutdown(self, _: ShutdownRequested) -> None:
        if self.departures.shutting_down:
            return
        self.departures.shut_down()
        if self.election.is_writer:
            target = self.reconciler.successor(self.stable_state.cluster)
            if target is not None and self.election.ready:
                self.commits.propose_internal(TransferWriter(target))

    def _join_epoch_in(self, array: ArrayId) -> int:
        state = self.stable_state.array(array)
        slot = state.slot_of(self.me) if state is not None else None
        return slot.join_epoch if slot is not None and not slot.dirty else 0

    def _quiesce(self) -> bool:
        """Step down for a shutdown, and return whether all gated writes and syncs have ended."""
        self.election.ineligible_reason = DAEMON_STOPPING
        if self.election.is_writer:
            self.election.step_down(DAEMON_STOPPING)
        return not self.gated_in_flight

    # --- status -------------------------------------------------------------------------

    @property
    def is_writing(self) -> bool:
        """Whether a write that has passed this node's write gate may still land."""
        return bool(self.gated_in_flight) or self.config.has_metadata_write()

    @property
    def role(self) -> str:
        spectator = self.config.spectator and not self.election.is_voter
        return "spectator" if spectator else str(self.election.role)

    def view(self) -> NodeView:
        return view_of(self)


def _rejects_writer(msg: Message) -> bool:
    """Return whether `msg`, given a higher term, shows that its sender rejects this writer."""
    return isinstance(msg, HeartbeatAck)
