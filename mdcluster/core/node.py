"""The state machine of one node, composed from the parts of the core.

`Node.step` takes an event and returns effects. It first passes the event to its handler.
It then updates everything that any event may affect, such as the suspension of writes
without an I/O lease and the pinning of reads, and finally sets the timer.

Decisions belong in the parts, which ARCHITECTURE.md lists.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from mdcluster.core import effects, events, messages, upgrade
from mdcluster.core.backoff import doubled
from mdcluster.core.config import NodeConfig, StoredState
from mdcluster.core.env import Env, TimerKey
from mdcluster.core.liveness.connections import Connections
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.liveness.io_lease import IoLease
from mdcluster.core.local import departures, disk_waits, proposer, read_lease, replica, responder
from mdcluster.core.local.block_sizes import BlockSizes
from mdcluster.core.local.departures import DAEMON_STOPPING, NO_VOTER, Departures, Rejoin
from mdcluster.core.local.disk_waits import DiskWaits
from mdcluster.core.local.old_copy_guard import OldCopyGuard
from mdcluster.core.local.proposer import PROPOSALS_MAX, Proposer
from mdcluster.core.local.read_lease import ReadLeases
from mdcluster.core.local.read_pinning import ReadPinning
from mdcluster.core.local.refresh_requests import RefreshRequests
from mdcluster.core.local.replica import Replica
from mdcluster.core.local.reporter import Reporter
from mdcluster.core.local.responder import RoundResponder
from mdcluster.core.local.restarts import RestartAnnouncer
from mdcluster.core.local.services import LocalServices
from mdcluster.core.local.suspensions import Suspensions
from mdcluster.core.local.watchdog_deadline import WatchdogDeadline
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import Change, FailureKind, NoteBadSectors, StartArray, StopArray
from mdcluster.core.model.cluster import ClusterState, Entry, Tombstone, Voter
from mdcluster.core.model.features import required_level
from mdcluster.core.model.hazards import Hazards
from mdcluster.core.model.ids import (
    CLUSTER_KEY,
    ZERO_VERSION,
    ArrayId,
    CommitVersion,
    DeviceId,
    Incarnation,
    NodeId,
)
from mdcluster.core.model.ranges import merged_to_count
from mdcluster.core.quorum import election
from mdcluster.core.quorum.election import Election
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.rules.cluster.hazards import hazards_of
from mdcluster.core.rules.standing import may_try_to_win
from mdcluster.core.rules.sync.bad_sectors import SUSPECT_RANGES_MAX
from mdcluster.core.ties import witness
from mdcluster.core.ties.tie_break import TieBreak
from mdcluster.core.ties.waiver import DeadPeerWaiver
from mdcluster.core.ties.witness import WitnessVoter
from mdcluster.core.ties.witness_setup import WitnessSetup
from mdcluster.core.upgrade import Upgrade
from mdcluster.core.view import NodeView, view_of
from mdcluster.core.why import no_writer_wait
from mdcluster.core.writer.memory import WriterMemory
from mdcluster.core.writer.term import TRANSFER_TIMER, WriterTerm

WRITER_MESSAGES = (
    messages.Heartbeat,
    messages.ReportRequest,
    messages.Replicate,
    messages.ApplyEntry,
    messages.UnblockWrites,
    messages.Prepare,
    messages.Abandon,
    messages.Probe,
    messages.SuspendRange,
)
"""Messages that only the writer of their term sends, so each shows that the writer is alive."""


class Node:
    """The core of one node. It never blocks and is not thread-safe."""

    def __init__(self, config: NodeConfig, stored: StoredState, now_ms: int) -> None:
        self.env = Env(config, now_ms, voter_of=self._voter_of)
        self._previous_lease_ms = stored.lease_before_ms
        self.me = config.me
        self._start_number = stored.start_number
        self._stored_leave_records = stored.leave_records
        self._has_quiesced = False
        self._apply_retry_ms: dict[str, int] = {}
        self._reported_after_step_down: set[Incarnation] = set()
        self.term: WriterTerm | None = None  # None unless this node is the writer
        self.writer_memory = WriterMemory(self.env)
        self.gated_writes = self.writer_memory.gated_writes
        self.stable_state = StableState(
            self.env,
            stored.hard_state,
            stored.entries,
            dict(stored.on_members),
            config.cluster_name,
            config.node_specs,
            on_cluster_stored=self._on_cluster_stored,
        )
        self._create_components()
        self._inherit_arrays(frozenset(config.inherited))
        self._handlers = self._base_handlers()

    def _create_components(self) -> None:
        env = self.env
        self.election = Election(
            env,
            self.stable_state,
            spectator=self.config.spectator,
            clusterips_digest=self.config.clusterips_digest,
            on_elected=self._on_elected,
            on_step_down=self._on_step_down,
            may_try_to_win=lambda: may_try_to_win(
                self.stable_state.cluster, env.name, self._services.condition()
            ),
        )
        base = env, self.stable_state, self.election
        self.io_lease = IoLease(*base)
        self.connections = Connections(env, self.election, self.io_lease)
        self.upgrade = Upgrade(*base, self.connections)
        self.suspensions = Suspensions(env, one_node_at_a_time=self.config.serial_suspend)
        self.replica = Replica(
            env,
            self.stable_state,
            self._on_applied_here,
            self.suspensions.lift_if_sync_ended,
            lambda array: array in self.departures.left,
        )
        self._reporter = Reporter(
            env, self.stable_state, self.gated_writes, self.replica, self.suspensions
        )
        self.proposer = Proposer(
            env,
            self.known_writer,
            lambda: self.stable_state.term,
            lambda: no_writer_wait(self).text,
            self._start_number,
        )
        self.departures = Departures(
            env,
            self.replica,
            self.suspensions,
            self.proposer,
            quiesce=self._quiesce,
            term=lambda: self.stable_state.term,
            join_epoch_in=self._join_epoch_in,
            arrays_outlive_daemon=self.config.arrays_outlive_daemon,
            may_lack_commits=self._start_number > 1,
            has_services=self.has_services,
            leave_records=self._stored_leave_records,
        )
        self.disk_waits = DiskWaits(
            env,
            self.replica,
            self.departures,
            self.proposer,
            self.known_writer,
            lambda: self.stable_state.term,
        )
        self._services = LocalServices(
            env,
            self.stable_state,
            (self.io_lease, self.replica, self.departures, self.connections),
            self.known_writer,
        )
        self.watchdog_deadline = WatchdogDeadline(env, self.stable_state, self.replica)
        self.restarts = RestartAnnouncer(
            env,
            self.stable_state,
            self.proposer,
            self._start_number,
            arrays_outlive_daemon=self.config.arrays_outlive_daemon,
        )
        self.responder = RoundResponder(
            env,
            self.departures,
            self.watchdog_deadline,
            is_member_in_use=self.replica.in_use,
            spectator=lambda: self.config.spectator,
        )
        self.read_pinning = ReadPinning(env)
        self._refresh_requests = RefreshRequests(env, self.stable_state, self.proposer)
        self.block_sizes = BlockSizes(self.me, self.stable_state, self.proposer)
        self.read_leases = ReadLeases(
            *base, self.replica, self.departures, self.known_writer, self._start_number
        )
        self._old_copies = OldCopyGuard(
            env, self.replica, self.departures, self.proposer, self.read_leases
        )
        self.waiver = DeadPeerWaiver(*base, self.connections, lambda: self.term)
        self._tie_break = TieBreak(*base, self._services.condition)
        self.witness = WitnessVoter(
            *base,
            lambda: self.term,
            lambda: self.witness_setup.all_see_writer_on_witness,
            self._tie_break,
        )
        self.witness_setup: WitnessSetup = WitnessSetup(
            *base, self.witness, self.waiver, lambda: self.term
        )

    def _base_handlers(self) -> dict[type | str, Callable[..., None]]:
        """Return the handlers by event type, message type, or timer name."""
        return {
            events.Tick: self.on_tick,
            events.Received: self.on_received,
            events.PeerUp: self.on_peer_up,
            events.PeerDown: self.on_peer_down,
            events.ClusteripsChanged: self.on_clusterips_changed,
            events.KeysRevoked: lambda e: self.reconfigure(revoked=e.names),
            events.LimitsChanged: self.on_limits_changed,
            events.SitesFound: lambda e: self.reconfigure(member_sites=dict(e.sites)),
            events.SharedDisksFound: self.on_shared_disks_found,
            events.HazardsChanged: self.on_hazards_changed,
            events.TimingChanged: self.upgrade.on_timing_changed,
            events.ChangeRequested: self.on_change_requested,
            events.DryRunRequested: self.on_dry_run,
            events.FenceAcked: self.on_manual_fence_ack,
            events.FenceStarted: self.connections.on_fence_started,
            events.Preempted: self.io_lease.on_preempted,
            events.RestartRequested: self.restarts.announce,
            events.ShutdownRequested: self.on_shutdown,
            events.PersistFailed: self.on_persist_failed,
            events.PersistRecovered: self.on_persist_recovered,
            events.Prepared: self.responder.on_prepared,
            events.Probed: self._on_probed,
            events.Applied: self.on_applied,
            events.AdoptedElsewhere: self.departures.on_adopted_elsewhere,
            events.MembersOverwritten: self._old_copies.on_members_overwritten,
            events.WritesCounted: self._refresh_requests.on_writes_counted,
            events.ArrayLeft: self.departures.array_left,
            events.StoppedUncleanly: self.departures.stopped_uncleanly,
            events.ArrayInUse: self.departures.array_in_use,
            events.RangeSuspended: self.on_range_suspended,
            events.MemberStatesSampled: self.replica.on_sampled,
            events.MemberFailed: self.on_member_failed,
            events.BadSectors: self.on_bad_sectors,
            events.WitnessConfigured: self.witness_setup.on_configured,
            events.WitnessAccessed: self.witness.on_accessed,
            events.CarrierChanged: self._on_carrier_changed,
            events.PeerWaived: self.waiver.on_waived,
            events.Fenced: self.connections.on_fence_ended,
            events.FencePending: self.connections.on_fence_ended,
            messages.PreVote: self.election.on_pre_vote,
            messages.PreVoteReply: self.election.on_pre_vote_reply,
            messages.RequestVote: self.election.on_request_vote,
            messages.Vote: self.election.on_vote,
            messages.Transfer: self.election.on_transfer,
            messages.Heartbeat: self.on_heartbeat,
            messages.WitnessReport: self.witness_setup.on_report,
            messages.ReportRequest: self._reporter.on_request,
            messages.ProposeReply: lambda s, m: self.proposer.on_reply(m),
            messages.DryRunReply: self.on_dry_run_reply,
            messages.Replicate: self.on_replicate,
            messages.Prepare: self.responder.on_prepare,
            messages.Abandon: self.responder.on_abandon,
            messages.ApplyEntry: self.on_apply,
            messages.UnblockWrites: lambda s, m: self.replica.on_unblock_writes(m),
            messages.Probe: self.responder.on_probe,
            messages.SuspendRange: self.on_suspend_range,
            messages.NodeProfile: self.upgrade.on_profile,
            events.ServicesObserved: self._services.on_observed,
            events.SelfChecked: self._services.on_checked,
            messages.HostFenced: self._services.on_fenced,
            election.TIMER: lambda _: self.election.on_timer(),
            "lease": lambda _: self.election.on_lease_timer(),
            TRANSFER_TIMER: lambda _: self._end_transfer(),
            witness.TIMER: lambda _: self.witness.on_timer(),
            replica.TIMER: lambda k: self.replica.on_timer(ArrayId(k[1])),
            read_lease.TIMER: self.read_leases.on_timer,
            responder.TIMER: lambda k: self.responder.on_timer(int(k[1])),
            proposer.TIMER: lambda k: self.proposer.on_timer(k[1]),
            "apply": lambda k: self.replica.retry_apply(k[1]),
            disk_waits.TIMER: lambda k: self.disk_waits.on_timer(ArrayId(k[1])),
            upgrade.TIMER: lambda _: self.upgrade.send_profile(),
            departures.FAILURE_RETRY_TIMER: self.on_failure_retry_timer,
            departures.DEPARTURE_RETRY_TIMER: self.on_departure_retry_timer,
            departures.SHUTDOWN_TIMER: lambda _: self.departures.on_shutdown_timer(
                is_restart=self.restarts.committed_window_ms > 0
            ),
            # These timers only cause a step.
            "io": lambda _: None,
            "silence": lambda _: None,
            # These handlers serve late arrivals after a step-down. A writer has its own handlers.
            events.NoncesWritten: lambda e: self.env.emit(effects.DropNonces(e.op)),
            messages.PrepareReply: self._on_late_round_reply,
            messages.ProbeReply: self._on_late_round_reply,
            messages.NodeReport: self._on_report_after_step_down,
        }

    def _dispatch(self, key: type | str, *args: object) -> None:
        """Call the handler for `key`. Only a writer's input may lack one, after a step-down."""
        if handler := (self.term and self.term.handlers.get(key)) or self._handlers.get(key):
            handler(*args)
        else:
            assert self.term is None, f"no handler for {key}"

    def _inherit_arrays(self, arrays: frozenset[ArrayId]) -> None:
        steady = arrays.intersection(self.config.steady)
        self.replica.inherit(arrays, steady)
        self.io_lease.grace.begin(steady)
        for array in sorted(arrays - steady):
            self.suspensions.inherit(array)
        states = (self.stable_state.array(key) for key in sorted(self.stable_state.entries))
        self._not_running = [
            state.uuid
            for state in states
            if state is not None and self.me in state.running and state.uuid not in arrays
        ]

    # --- the runtime's interface --------------------------------------------------------

    def start(self) -> list[effects.Effect]:
        self.election.start(max(self._previous_lease_ms, self.upgrade.committed_timing.lease_ms))
        self.read_leases.start()
        for array in self._not_running:
            self.departures.report_crashed_array(array)
        return self._finish_step()

    def step(self, event: events.Event, now_ms: int) -> list[effects.Effect]:
        """Handle one event and return its effects. The node's time never goes backwards."""
        self.env.now_ms = max(now_ms, self.env.now_ms)
        self.election.check_lease()
        if self.gated_writes.observe_event(event) and self.term:
            self.term.await_last_writes()
        self._dispatch(type(event), event)
        return self._finish_step()

    @property
    def config(self) -> NodeConfig:
        return self.env.config

    def reconfigure(self, **settings: Any) -> None:
        """Change settings at run time. `NodeConfig` documents which of its fields may change."""
        self.env.config = replace(self.config, **settings)

    def _finish_step(self) -> list[effects.Effect]:
        self.waiver.answer_for_peer()
        self.io_lease.check()
        self._services.update(self.restarts.committed_window_ms)
        self.read_pinning.update(
            self.replica.states,
            self.liveness.possibly_dead,
            without_writer=not self._hears_writer(),
            changed=self.replica.take_changed_keys(),
        )
        self._try_complete_transfer()
        self.gated_writes.forget_landed(self.config.arrays_with_metadata_write)
        self._reporter.send_if_finished()
        if (
            self.stable_state.cluster.restarts
            and self.watchdog_deadline.has_fed
            and not self._services.has_inherited_lease
            and not self.io_lease.all_suspended
        ):
            self.restarts.withdraw()
        self.departures.may_lack_commits &= not self.election.ready  # a ready writer lacks none
        if self.election.transfer_target is None:
            self.departures.continue_shutdown()
        self.witness.access_if_due()
        out = self.env.take_effects()
        for effect in out:
            self.responder.split_pauses.observe_effect(effect)
            self.gated_writes.observe_effect(effect)
        self.watchdog_deadline.update(self.io_lease.until_ms, writing=self.is_writing)
        out += self.env.take_effects()
        at_ms = self.env.timers.next_ms
        if at_ms is not None:
            out.append(effects.SetTimer(at_ms))
        return out

    # --- the writer's term ----------------------------------------------------------------

    def _new_term(self) -> WriterTerm:
        return WriterTerm(
            self.env,
            self.stable_state,
            self.election,
            self.connections,
            self.writer_memory,
            upgrade=self.upgrade,
            witness_setup=self.witness_setup,
            replica=self.replica,
            suspensions=self.suspensions,
            departures=self.departures,
            proposer=self.proposer,
        )

    def _on_elected(self, newest: dict[str, Entry], on_members: dict[str, CommitVersion]) -> None:
        self._reported_after_step_down.clear()
        if self.env.now_ms < self.io_lease.until_ms and not self.io_lease.all_suspended:
            self.io_lease.grace.begin(self.replica.running)
        self.gated_writes.on_elected()
        self.term = self._new_term()
        self.term.begin(newest, on_members)

    def _on_step_down(self, why: str) -> None:
        self.env.notify("writer_stood_down", node=self.me.node, why=why)
        if self.term:
            self.term.close()
        self.term = None

    def _try_complete_transfer(self) -> None:
        if self.election.transfer_target is not None and not self.is_writing:
            self._end_transfer()

    def _end_transfer(self) -> None:
        """Name the successor, and tell it whether a write still hangs."""
        if self.election.transfer_target is None:
            return
        self._begin_write_grace()
        self.election.complete_transfer(writing=self.is_writing)

    def _begin_write_grace(self) -> None:
        """Keep the arrays writing after this writer has given up its role, and so its lease."""
        if self.election.has_lease and not self.io_lease.all_suspended:
            self.io_lease.grace.begin(self.replica.running)

    def _on_carrier_changed(self, ev: events.CarrierChanged) -> None:
        self.connections.has_carrier = ev.has_carrier
        self._tie_break.on_carrier_changed(ev)

    def _on_probed(self, ev: events.Probed) -> None:
        self.responder.on_probed(ev)
        self.disk_waits.on_probed(ev)
        self._tie_break.survey.on_probed(ev)

    def _on_late_round_reply(
        self, sender: Incarnation, msg: messages.PrepareReply | messages.ProbeReply
    ) -> None:
        if msg.op in self.writer_memory.ended_rounds:  # the high bits of `op` are the round's term
            self.env.send(sender.node, messages.Abandon(msg.op >> 32, msg.op))

    def _on_report_after_step_down(self, sender: Incarnation, _: messages.NodeReport) -> None:
        if sender not in self._reported_after_step_down:
            self._reported_after_step_down.add(sender)
            self.env.notify("node_reported", node=sender.node)

    @property
    def liveness(self) -> Connections | FailureDetector:
        return self.term.detector if self.term else self.connections

    # --- timers -------------------------------------------------------------------------

    def on_tick(self, _: events.Tick) -> None:
        for key in self.env.timers.take_due(self.env.now_ms):
            self._dispatch(key[0], key)

    def on_failure_retry_timer(self, key: TimerKey) -> None:
        _, array, device, why, how = key
        self.departures.propose_failure(ArrayId(array), DeviceId(device), why, FailureKind(how))

    def on_departure_retry_timer(self, key: TimerKey) -> None:
        self.departures.propose_departure(ArrayId(key[1]), int(key[2]), clean=key[3] == "clean")

    # --- checking the sender and term of a message --------------------------------------

    def on_received(self, ev: events.Received) -> None:
        sender, msg = ev.sender, ev.message
        if sender != self.me and self.connections.incarnations.get(sender.node) != sender:
            return  # the sender is not the node's current incarnation
        if self._check_message_term(sender, msg):
            self._dispatch(type(msg), sender, msg)

    def _check_message_term(self, sender: Incarnation, msg: messages.Message) -> bool:
        """Adopt a higher term, and return whether `msg` is recent enough to be handled."""
        if isinstance(msg, messages.PreVote | messages.RequestVote | messages.NodeProfile):
            return True
        of_writer = isinstance(msg, WRITER_MESSAGES)
        self.election.observe_term(sender.node, msg.term, proven=of_writer or _rejects_writer(msg))
        if msg.term > self.stable_state.term:
            return False
        if isinstance(
            msg,
            messages.PreVoteReply
            | messages.Propose
            | messages.ProposeReply
            | messages.DryRun
            | messages.DryRunReply
            | messages.ConfirmFence,
        ):
            return True
        if msg.term < self.stable_state.term and isinstance(msg, messages.Heartbeat):
            self.env.send(
                sender.node, messages.HeartbeatAck(self.stable_state.term, 0, 0, 0, ""), urgent=True
            )
        if msg.term < self.stable_state.term:
            return False
        if of_writer and sender != self.me:
            self._on_writer_message(sender)
        return True

    def _on_writer_message(self, sender: Incarnation) -> None:
        if self.election.is_writer:
            raise AssertionError(
                f"two writers in term {self.stable_state.term}: {sender} and this node"
            )
        new = self.election.writer != sender.node
        self.responder.forget_rounds_before(self.stable_state.term)
        self.election.follow_writer(sender.node)
        self.env.set_timer_in(("silence",), self.env.timing.suspect_ms + 1)
        if new:
            self.io_lease.on_new_writer()
            self.proposer.on_new_writer()

    def _hears_writer(self) -> bool:
        """Return whether this node is a ready writer, or has heard one within `suspect_ms`."""
        if self.election.is_writer:
            return self.election.ready
        heard_ms = self.election.writer_heard_ms
        return heard_ms is not None and (self.env.now_ms - heard_ms <= self.env.timing.suspect_ms)

    def known_writer(self) -> NodeId | None:
        if self.election.is_writer:
            return self.me.node if self.election.ready else None
        return (
            self.election.writer
            if self.election.must_refuse_candidates or self._hears_writer()
            else None
        )

    # --- heartbeats and reports ---------------------------------------------------------

    def on_heartbeat(self, sender: Incarnation, msg: messages.Heartbeat) -> None:
        self.witness_setup.report_to(sender.node)
        self._services.on_heartbeat()
        self.departures.may_lack_commits &= msg.behind
        if msg.granted_request:
            self.read_leases.on_io_lease_granted(msg.term)
        self.connections.suspects = frozenset(msg.suspects)
        self.io_lease.on_heartbeat(sender, msg, self.replica.digest, self._arrays_being_written())

    def on_dry_run_reply(self, sender: Incarnation, msg: messages.DryRunReply) -> None:
        self.read_leases.on_dry_run_reply(msg)
        self.proposer.on_dry_run_reply(msg)

    # --- storing and applying entries ---------------------------------------------------

    def _on_cluster_stored(self) -> None:
        self.upgrade.on_cluster_stored()
        if self.term:
            self.term.upgrade.on_cluster_entry()

    def on_replicate(self, sender: Incarnation, msg: messages.Replicate) -> None:
        self.replica.on_replicate(sender.node, msg)
        self.election.voters_changed()

    def on_apply(self, sender: Incarnation, msg: messages.ApplyEntry) -> None:
        entry = msg.entry
        is_new = entry.version > self.replica.applied.get(entry.key, ZERO_VERSION)
        if is_new and isinstance(entry.state, ArrayState):
            self.departures.honour_leave_record(entry.state)
        self.read_leases.on_apply(sender.node, msg)
        self.disk_waits.on_apply(msg)

    def on_applied(self, ev: events.Applied) -> None:
        self.replica.on_applied(ev)
        self.block_sizes.on_applied(ev.key, ev.block_bytes)
        t = self.env.timing
        if ev.problem:
            wait_ms = doubled(self._apply_retry_ms.get(ev.key, t.retry_min_ms), t.retry_max_ms)
            self._apply_retry_ms[ev.key] = wait_ms
            self.env.set_timer_in(("apply", ev.key), wait_ms)
            self.env.notify("apply_failed", key=ev.key, why=ev.problem)
            if ev.found_old_copy:
                self._old_copies.leave(ArrayId(ev.key), ev.problem)
            elif ev.member_lost:
                self.departures.leave_if_last_copy_lost(ArrayId(ev.key))
        else:
            self._apply_retry_ms.pop(ev.key, None)
        writer = self.known_writer()
        # A reported failure ends this node's extra time, which a newer commit may still need.
        if writer is not None and not (ev.problem and self.replica.is_superseded(ev)):
            # Even a failed apply has closed the gates of the members that the commit drops.
            is_isolated = ev.problem and self.config.path_retry_ms is not None
            self.replica.send_apply_ack(
                writer,
                ev.key,
                self.stable_state.term,
                ev.problem,
                under_way=ev.version if is_isolated else ZERO_VERSION,
            )

    def _on_applied_here(self, entry: Entry) -> None:
        if entry.key == CLUSTER_KEY:
            self.election.voters_changed()
            self.block_sizes.propose()
            if isinstance(entry.state, ClusterState):
                self._forget_released(entry.state.tombstones)
            if not self.election.is_voter and self.stable_state.is_bootstrapped:
                # A node without a vote must not write.
                self.departures.leave_all(NO_VOTER, rejoin=Rejoin.WITH_VOTE)
        elif isinstance(entry.state, ArrayState):
            self.disk_waits.on_applied(entry.state.uuid)
            self.departures.state_applied(entry.state)
            self.read_leases.on_applied(entry)
            self.proposer.on_applied(entry.state.uuid)
            if self.config.spectator and self.replica.runs(entry.state):
                # This node became a spectator while it was running the array as a voter.
                self.departures.leave(entry.state.uuid, NO_VOTER, rejoin=Rejoin.WITH_VOTE)
        if self.election.is_voter:
            self.departures.on_vote_restored()

    def _forget_released(self, tombstones: tuple[Tombstone, ...]) -> None:
        for array in self.replica.note_tombstones(tombstones):
            if self.replica.is_released(array):
                self.departures.forget(array)
                self.writer_memory.unowned_syncs.forget(array)
                if self.term:
                    self.term.forget_array(array)
                self.suspensions.on_array_stopped(array)

    # --- member failures and bad sectors ------------------------------------------------

    def on_member_failed(self, ev: events.MemberFailed) -> None:
        self.departures.member_failed(ev)
        if self.term:
            self.term.syncs.failure_proposed(ev.array)

    def on_bad_sectors(self, ev: events.BadSectors) -> None:
        found = merged_to_count(ev.ranges, SUSPECT_RANGES_MAX)
        if ev.device is not None:
            self.departures.bad_sectors[ev.array, ev.device] = found
            return
        change = NoteBadSectors(ev.array, found)
        allowed = (
            self.election.is_voter
            and required_level(change) <= self.stable_state.cluster.usable_level
        )
        # If this proposal is skipped, the next failed read of these sectors reports them again.
        if allowed and len(self.proposer.pending) < PROPOSALS_MAX // 2:
            self.proposer.propose_internal(change, lambda *_: None)

    # --- resync -------------------------------------------------------------------------

    def on_suspend_range(self, sender: Incarnation, msg: messages.SuspendRange) -> None:
        state = self.replica.states.get(msg.array)
        if state is not None and self.replica.runs(state):
            self.suspensions.on_suspend_range(sender, msg)

    def on_range_suspended(self, ev: events.RangeSuspended) -> None:
        """Pass on the result of suspending a range. If md hangs, fall silent so as to be fenced."""
        if not ev.hung:
            self.suspensions.on_range_suspended(ev)
            return
        why = f"md on {self.env.name} is hung ({ev.problem}); restart this host"
        self.io_lease.reboot_reason = why
        self._update_eligibility()
        self.env.notify("md_hangs", array=ev.array, why=why)
        if self.election.is_writer:
            self.election.step_down(why)

    def on_peer_up(self, ev: events.PeerUp) -> None:
        self.upgrade.on_peer_up(ev)
        self.liveness.peer_up(ev.incarnation, ev.name, ev.start_number)

    def on_peer_down(self, ev: events.PeerDown) -> None:
        self.liveness.peer_down(ev.node)
        if self.term:
            self.term.rounds.on_peer_down(ev.node)

    # --- configuration, clients and shutdown --------------------------------------------

    def on_hazards_changed(self, ev: events.HazardsChanged) -> None:
        self.reconfigure(hazards=ev.hazards)
        self.upgrade.send_profile()

    def hazards_of(self, peer: NodeId) -> Hazards:
        """Return the hazards that this node would heed if it had to fence `peer`."""
        return hazards_of(self.stable_state.cluster, self.connections.hazards, peer)

    def on_limits_changed(self, ev: events.LimitsChanged) -> None:
        self.reconfigure(limits=ev.limits)
        for sync in self.term.syncs.jobs.values() if self.term else ():
            sync.set_limits(ev.limits)

    def on_shared_disks_found(self, ev: events.SharedDisksFound) -> None:
        disks: dict[DeviceId, list[str]] = {}
        for device, disk in ev.disks:
            disks.setdefault(device, []).append(disk)
        self.reconfigure(shared_disks=disks)

    def on_clusterips_changed(self, ev: events.ClusteripsChanged) -> None:
        self.reconfigure(node_specs=ev.node_specs, clusterips_digest=ev.digest)
        self.stable_state.on_clusterips_changed(ev.node_specs)
        self.election.clusterips_digest = ev.digest
        mine = next((x for x in ev.node_specs if x.name == self.env.name), None)
        if mine is not None:
            self.reconfigure(spectator=mine.spectator)
            self.election.spectator = mine.spectator
        self.election.voters_changed()
        if self.term:
            self.term.reconcile()

    def _refuse_if_needs_upgrade(self, proposal: str, changes: tuple[Change, ...]) -> bool:
        """Refuse `changes` if they need a higher feature level, and return whether they do."""
        if proposal in self.proposer.pending:
            return False  # This is a retry, and a writer may still commit the first attempt.
        if why := self.upgrade.refusal(changes, self.stable_state.cluster):
            self.env.emit(effects.ClientReply.refusing(proposal, why))
        return bool(why)

    def on_dry_run(self, ev: events.DryRunRequested) -> None:
        if not self._refuse_if_needs_upgrade(ev.proposal, ev.changes):
            self.proposer.propose_for_client(ev.proposal, ev.changes, ev.force, dry_run=True)

    def on_change_requested(self, ev: events.ChangeRequested) -> None:
        if self._refuse_if_needs_upgrade(ev.proposal, (ev.change,)):
            return
        if isinstance(ev.change, StartArray):
            self.departures.on_assemble_requested(ev.change.array)
        elif isinstance(ev.change, StopArray) and ev.change.node in (None, self.me.node):
            self.proposer.cancel_exclusive_starts(ev.change)
        self.proposer.propose_for_client(ev.proposal, (ev.change,), ev.force)

    def on_manual_fence_ack(self, ev: events.FenceAcked) -> None:
        """Pass on an administrator's word that a node is dead, for its known incarnations only."""
        writer, stored = self.known_writer(), self.stable_state
        known = stored.running_incarnations.union(
            stored.with_deferred_fence,
            stored.cluster.writers,
            self.connections.incarnations.values(),
        )
        for incarnation in sorted(x for x in known if x.node == ev.node):
            if self.term:
                self.term.detector.confirm_fence(incarnation)
            elif writer is not None:
                self.env.send(writer, messages.ConfirmFence(self.stable_state.term, incarnation))

    def on_persist_failed(self, ev: events.PersistFailed) -> None:
        """Stop voting, campaigning and leading, because this node cannot persist its state."""
        why = f"cannot write the state directory of {self.env.name}: {ev.why}"
        self.io_lease.storage_error = why
        self._update_eligibility()
        self.env.notify("state_directory_failed", why=ev.why)
        if self.election.is_writer:
            self.election.step_down(why)

    def on_persist_recovered(self, _: events.PersistRecovered) -> None:
        self.io_lease.storage_error = ""
        self._update_eligibility()

    def _update_eligibility(self) -> None:
        """Derive the reason from all of its causes, so that the end of one cannot hide another."""
        stopping = DAEMON_STOPPING if self._has_quiesced else ""
        lease = self.io_lease
        self.election.ineligible_reason = lease.reboot_reason or stopping or lease.storage_error
        if self.election.ineligible_reason:
            self.election.end_campaign()

    def on_shutdown(self, _: events.ShutdownRequested) -> None:
        if self.departures.shutting_down:
            return
        self.departures.shut_down()
        if self.term and self.election.ready:
            target = self.term.detector.successor(self.stable_state.cluster)
            if target is not None:
                self.term.transfer_to(target)

    def _voter_of(self, node: NodeId) -> Voter | None:
        return self.stable_state.cluster.voter(node)

    def has_services(self, array: ArrayId) -> bool:
        return self._services.holds(array)

    def _join_epoch_in(self, array: ArrayId) -> int:
        state = self.stable_state.array(array)
        slot = state.slot_of(self.me) if state is not None else None
        return slot.join_epoch if slot is not None and not slot.dirty else 0

    def _quiesce(self) -> bool:
        """Step down for a shutdown, and return whether all metadata and sync writes have ended."""
        self._has_quiesced = True
        self._update_eligibility()
        if self.election.is_writer:
            self._begin_write_grace()
            self.election.step_down(DAEMON_STOPPING)
        return not self.gated_writes.arrays

    # --- status -------------------------------------------------------------------------

    @property
    def is_writing(self) -> bool:
        """Whether a write that has passed this node's write gate may still land."""
        return bool(self._arrays_being_written())

    def _arrays_being_written(self) -> set[ArrayId]:
        return self.gated_writes.arrays.union(self.config.arrays_with_metadata_write())

    @property
    def role(self) -> str:
        spectator = self.config.spectator and not self.election.is_voter
        return "spectator" if spectator else str(self.election.role)

    def view(self) -> NodeView:
        return view_of(self)


def _rejects_writer(msg: messages.Message) -> bool:
    """Return whether `msg` is a heartbeat reply, in which a higher term rejects the writer."""
    return isinstance(msg, messages.HeartbeatAck)
