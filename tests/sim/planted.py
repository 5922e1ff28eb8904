"""Planted bugs, each of which removes one protocol rule in order to test the checkers.

`PLANTED` gives each bug's patches and a run configuration that exposes it quickly. The tests
require a violation with the bug, and none for the same seed without it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from mdcluster.core import timing as timing_rules
from mdcluster.core.effects import CloseWriteGate, ResumeWrites, ShutdownComplete, ZeroSlot
from mdcluster.core.events import Fenced, MemberStatesSampled, RangeSuspended, SyncReached
from mdcluster.core.joint_timing import JointTiming
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.local.block_sizes import BlockSizes
from mdcluster.core.local.departures import SHUTDOWN_TIMER, Departures
from mdcluster.core.local.read_lease import ReadLeases
from mdcluster.core.local.replica import Replica
from mdcluster.core.local.reporter import Reporter
from mdcluster.core.local.suspensions import Suspensions
from mdcluster.core.local.watchdog_deadline import WatchdogDeadline
from mdcluster.core.messages import PeerProgress, Replicate, ReplicateAck
from mdcluster.core.model.array import ArrayState, MemberState, RepairPolicy, SyncKind
from mdcluster.core.model.changes import (
    CompleteResize,
    EndIncarnation,
    FailMember,
    FailureKind,
    ForgetArray,
    ReAddMember,
)
from mdcluster.core.model.cluster import Entry
from mdcluster.core.model.feature_table import Feature
from mdcluster.core.model.ids import ZERO_VERSION, ArrayId, DeviceId, Incarnation, NodeId
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.quorum.election import Election
from mdcluster.core.rules import arrays, bitmaps, policy, snapshots
from mdcluster.core.rules.cluster.votes import is_quorum
from mdcluster.core.rules.copies import reads, views
from mdcluster.core.rules.geometry import needs_sync
from mdcluster.core.rules.sync import crash_repair, mismatches, scrubs
from mdcluster.core.timing import Timing, longest_period_ms
from mdcluster.core.writer import reconciler, term
from mdcluster.core.writer.commit import evaluation, outages, replies
from mdcluster.core.writer.commit.apply_progress import ApplyProgress
from mdcluster.core.writer.commit.commits import Commits
from mdcluster.core.writer.commit.evaluation import ProposalEvaluator
from mdcluster.core.writer.commit.outages import SuperblockOutages
from mdcluster.core.writer.commit.pipeline import CommitStage, Pipeline, UnappliedCommit
from mdcluster.core.writer.commit.round_planner import RoundPlanner
from mdcluster.core.writer.commit.unblocking import Unblocking
from mdcluster.core.writer.former_writers import FormerWriters
from mdcluster.core.writer.joins import Joins
from mdcluster.core.writer.reconciler import Reconciler
from mdcluster.core.writer.sync import bitmap_plan, job, runner
from mdcluster.core.writer.sync.bitmap_plan import BitmapPlan
from mdcluster.core.writer.sync.job import SyncJob
from mdcluster.core.writer.sync.runner import SyncRunner
from mdcluster.core.writer.sync.stages import Cursor
from mdcluster.core.writer.sync.suspend_coordinator import SuspendCoordinator
from tests.sim import (
    array_scenes,
    assembling,
    exclusive,
    gate_worlds,
    hiccups,
    hosts,
    lost_bits,
    readding,
    requested_work,
    retiming,
    scenes,
    scrubbing,
    shell,
    spectating,
    splitting,
    sync_budget,
)
from tests.sim.held_levels import Hold
from tests.sim.mdmodel import Md, MdArray
from tests.sim.network import NetworkQuality
from tests.sim.swarm import RunConfig
from tests.sim.world import WATCHDOG_TIMING, Quirks


@dataclass(frozen=True, slots=True)
class PlantedBug:
    """A bug's patches. One of `seeds` runs must end in a violation with `expected_text`."""

    patches: tuple[tuple[Any, str, Any], ...]
    make_config: Callable[[], RunConfig]
    expected_text: str = ""
    seeds: int = 60


def _defines(owner: Any, name: str) -> bool:
    """Whether `name` is an attribute of `owner`, or one that its constructor uses."""
    constructor = getattr(owner.__init__, "__code__", None)
    return hasattr(owner, name) or (constructor is not None and name in constructor.co_names)


@contextmanager
def planted(bug: PlantedBug) -> Iterator[None]:
    """Apply the bug's patches for the duration of the `with` block."""
    for owner, name, _ in bug.patches:
        assert _defines(owner, name), f"{owner.__name__} has no {name} to patch"
    before = [(owner, name, owner.__dict__.get(name)) for owner, name, _ in bug.patches]
    for owner, name, value in bug.patches:
        setattr(owner, name, value)
    try:
        yield
    finally:
        for owner, name, value in before:
            if value is None:
                delattr(owner, name)
            else:
                setattr(owner, name, value)


# --- faulty replacements for production functions -----------------------------------------

_end_incarnation = arrays._HANDLERS[EndIncarnation]
_recommit = Commits.recommit
_begin_transfer = Election.begin_transfer
_complete_transfer = Election.complete_transfer
_on_range_suspended = Suspensions.on_range_suspended
_announce_ahead = SyncJob._slide_suspended_range
_next_request = scrubs._next_request
_next_window = SyncJob._next_window
_set_bits = SyncJob._prepare_bitmap
_step_problem = job._why_window_failed
_reconcile_array = Reconciler._reconcile_array
_unfinished_arrays = Reporter._unfinished_arrays
_on_former_writers_heartbeat = FormerWriters.on_heartbeat
_confirm_fence = FailureDetector.confirm_fence


def _without_closing_write_gate(call: Callable[..., None]) -> Callable[..., None]:
    """Wrap an `Election` method so that it no longer closes the write gate."""

    def without(self: Election, *args: Any, **keywords: Any) -> None:
        kept = self._env.take_effects()
        call(self, *args, **keywords)
        kept += [e for e in self._env.take_effects() if not isinstance(e, CloseWriteGate)]
        self._env.emit(*kept)

    return without


_checkpoint, _pause, _listed_positions = (
    SyncJob.checkpoint,
    SyncJob.pause,
    mismatches.listed_positions,
)
_resume_others = SuspendCoordinator.resume_others


def _resume_only_own_window(coordinator, complete):
    coordinator.has_stray_ranges = False
    _resume_others(coordinator, complete)


_LOSES_BITS = {"crash_loses_bits": True, "quirks": Quirks(kernel_md=True)}


def _fail_as_if_repaired(state, change, context):
    failed = arrays._fail_member(replace(state, repair_sectors=None), change, context)
    if isinstance(failed, Refusal):
        return failed
    return replace(failed, repair_sectors=state.repair_sectors)


def _ack_at_once(self: Replica, sender: NodeId, msg: Replicate) -> None:
    ack = ReplicateAck(msg.term, msg.entry.key, msg.entry.version)
    self._env.send(sender, ack, urgent=True)


def _announce_and_complete(self: SyncJob, copying: tuple[int, int]) -> None:
    self._cursor.synced_to = copying[1]
    _announce_ahead(self, copying)


def _forgets_the_lead(self: SyncJob, copying: tuple[int, int]) -> None:
    self._copier.ahead_to = 0
    _announce_ahead(self, copying)


def _zero_first(self: SyncJob) -> None:
    if self.kind is SyncKind.BITMAP:
        for slot in self._preparation.slots_to_zero:
            self._env.emit(ZeroSlot(self.array, slot.incarnation, slot.index))
    _set_bits(self)


def _one_sample(self: Replica, ev: MemberStatesSampled) -> None:
    if self._clean_samples.pop(ev.array, None) is not None:
        self._env.emit(ResumeWrites(ev.array))


def _confirms_despite_failure(self: Suspensions, event: RangeSuspended) -> None:
    _on_range_suspended(self, replace(event, clean=True))


def _trusts_old_terms(self: Commits, newest: Any) -> None:
    """Treat the entries of older terms as committed, instead of committing them again."""
    entries: list[Entry] = list(newest)
    if any(old.version == ZERO_VERSION for old in entries):
        _recommit(self, entries)
        return
    for old in entries:
        pipeline = self.pipelines.setdefault(old.key, Pipeline(old.key))
        pipeline.entry = old
        self._replication._on_committed(pipeline, old)
    self._shared.election.mark_writer_ready()
    self._shared.hooks.on_ready()


def _fenced_by_silence(self: FailureDetector, incarnation: Incarnation) -> None:
    self.fencing[incarnation] = ""
    self.on_confirmed(
        Fenced(incarnation, "silent for long enough", self.last_request_ms(incarnation))
    )


def _doubled_lease(self: Election) -> int:
    until_ms: int = _lease_until(self)
    return until_ms + self._env.timing.lease_ms if until_ms else 0


_lease_until: Callable[[Election], int] = Election.__dict__["lease_until_ms"].fget


def _no_bits(self: SyncJob) -> None:
    if self.kind is SyncKind.RESYNC and not self._bitmap.dirty_slots:
        self._start_copying()
    else:
        _set_bits(self)


def _recovery_first(state: ArrayState) -> SyncKind | None:
    recovering = any(member.state is MemberState.RECOVERING for member in state.members)
    return SyncKind.RECOVER if recovering else needs_sync(state)


def _recovery_goes_on(state: ArrayState, change: EndIncarnation, context: Any) -> Any:
    ended = _end_incarnation(state, change, context)
    assert isinstance(ended, ArrayState)
    recovers = state.sync is not None and state.sync.kind is SyncKind.RECOVER
    return replace(ended, sync=state.sync) if recovers and ended is not state else ended


def _resumes_at_checkpoint(self: Cursor, first_dirty: int) -> None:
    if self._bitmap.skips_clean_chunks:
        self.synced_to = max(self.synced_to, min(first_dirty, self.end))


def _checks_without_suspending(self: SyncJob) -> None:
    if self.kind is SyncKind.CHECK:
        self._coordinator.other_nodes.clear()
    _next_window(self)


def _settles_at_once(
    self: Reconciler, pipeline: Pipeline, state: ArrayState, able: set[Incarnation]
) -> None:
    if state.old_size_sectors is not None:
        self._commits.propose_internal(CompleteResize(state.uuid))
    _reconcile_array(self, pipeline, state, able)


def _ignores_copied_count(event: SyncReached, hi: int) -> str:
    return _step_problem(replace(event, copied_sectors=event.planned_sectors), hi)


def _joins_writable(self: MdArray, state: ArrayState, find: Callable[[DeviceId], Any]) -> str:
    """Ignore the committed read-only flag when a host starts the array."""
    known = self.uuid in self.host.md.arrays
    return _apply_state(self, state if known else replace(state, readonly=False), find)


def _old_voters_decide(self: Election, newest: dict[str, Entry]) -> bool:
    return is_quorum(self._stable_state.cluster, self._votes, self._env.names)


def _forgets_gated_writes(self: Reporter) -> set[ArrayId]:
    return _unfinished_arrays(self) - self._gated_writes.arrays


def _misses_the_end_of_late_writes(self: FormerWriters, *args: Any) -> frozenset[ArrayId]:
    _on_former_writers_heartbeat(self, *args)
    return frozenset()


def _never_pauses_for_join(self: Joins, array: ArrayId) -> bool:
    return True


def _only_suspects(self: FailureDetector) -> frozenset[NodeId]:
    return self.suspects


def _ends_unfenced_incarnations(
    self: Reconciler, pipeline: Pipeline, state: ArrayState, able: set[Incarnation]
) -> None:
    for incarnation in state.running:
        if incarnation in self._detector.fencing:
            self._commits.propose_internal(EndIncarnation(state.uuid, incarnation))
    _reconcile_array(self, pipeline, state, able)


def _stop_at_once(self: Departures) -> None:
    if self.shutting_down and self._env.timers.at_ms((SHUTDOWN_TIMER,)) is not None:
        self._env.timers.cancel((SHUTDOWN_TIMER,))
        self._env.emit(ShutdownComplete())


def _ignores_prepare(self: Departures, array: ArrayId) -> None:
    return None


def _leaves_nothing(self: Departures, why: str, **_: object) -> None:
    return None


def _any_other_is_successor(self: FailureDetector, incarnation: Incarnation) -> bool:
    return self.incarnations.get(incarnation.node, incarnation) != incarnation


def _confirms_all_incarnations(self: FailureDetector, incarnation: Incarnation) -> None:
    for other in sorted(self.running_incarnations()):
        if other.node == incarnation.node and other in self.fencing:
            _confirm_fence(self, other)


def _inherit_unsuspended(self: Md) -> tuple[ArrayId, ...]:
    arrays = _inherit(self)
    for array in self.arrays.values():
        array.suspended_range = (0, 0)
    return arrays


def _inherit_copying(self: Md) -> tuple[ArrayId, ...]:
    """Let inherited arrays continue their syncs, which a new daemon should stop."""
    syncs = {uuid: array.sync for uuid, array in self.arrays.items()}
    arrays = _inherit(self)
    for uuid, array in self.arrays.items():
        array.sync = syncs[uuid]
    return arrays


def _inherit_with_empty_slots(self: Md) -> tuple[ArrayId, ...]:
    for array in self.arrays.values():
        for member in array.members:
            member.disk.bits[array.slot] = 0
    return _inherit(self)


_inherit = Md.inherit
_apply_state = MdArray.apply_state


def _all_connected_reported(self: FailureDetector, state: ArrayState) -> bool:
    return all(self.has_reported(x) for x in state.running if x.node in self.up)


def _daemon_is_connected(self: Any, incarnation: Incarnation) -> bool:
    """Whether the incarnation's daemon is connected. The bug ignores arrays without a daemon."""
    up: set[NodeId] = self._detector.up
    return incarnation == self._env.me or incarnation.node in up


def _lagging_if_connected(
    self: ApplyProgress, pipeline: Pipeline, commit: UnappliedCommit
) -> list[Incarnation]:
    return [
        incarnation
        for incarnation in _lagging(self, pipeline, commit)
        if _daemon_is_connected(self, incarnation)
    ]


def _others_if_connected(self: SyncRunner, state: ArrayState) -> set[Incarnation]:
    return {
        incarnation
        for incarnation in _others(self, state)
        if _daemon_is_connected(self, incarnation)
    }


_lagging = ApplyProgress.lagging_nodes
_others = SyncRunner._other_running_nodes


def _ignores_stopped_array(self: Departures, array: ArrayId) -> None:
    return None


def _never_transfers(self: Reconciler, state: ArrayState) -> None:
    return None


def _may_forget_at_once(self: ProposalEvaluator, change: ForgetArray) -> bool:
    pipeline = self._pipelines().get(change.array)
    return (
        pipeline is not None
        and pipeline.committed is not None
        and pipeline.stage is CommitStage.IDLE
    )


def _fence_after(t: Timing, periods: int, grace_ms: int) -> int:
    """Compute `watchdog_fence_ms` with a given number of watchdog periods and grace time."""
    silent_ms = t.io_lease_ms + grace_ms + periods * longest_period_ms(t.watchdog_ms)
    return t.on_any_clock(silent_ms + t.device_timeout_ms)


def _without_restart(self, incarnation, fence_request=FailureDetector.fence_request, **more):
    return replace(fence_request(self, incarnation, **more), restart_ms=0)


def _grants_to_all(self: FailureDetector, node: NodeId) -> int:
    peer = self.peers.get(node)
    return peer.lease_request if peer is not None else 0


def _accepts_outdated_fence(self: FailureDetector, ev: Fenced) -> None:
    if ev.incarnation in self.fencing or ev.incarnation in self.running_incarnations():
        self.fencing.setdefault(ev.incarnation, "")
        self._record_fenced(ev.incarnation, ev.how)


LONG_GRACE = replace(WATCHDOG_TIMING, grace_ms=6500)
"""Timings whose grace time is so long that omitting it is a violation even without a late feed."""

LONG_WATCHDOG: dict[str, Any] = {
    "timing": replace(WATCHDOG_TIMING, watchdog_ms=4000),
    "fault_phase_us": 18_000_000,
}
"""A watchdog period that is far longer than the other margins of the wait."""

KERNEL: dict[str, Any] = {"quirks": Quirks(arrays_outlive_daemon=True)}


def _never_waits(self, change, kind, refusal, on_refused=Departures._on_fail_member_refused):
    on_refused(self, change, FailureKind.NONE if kind is FailureKind.UNREACHABLE else kind, refusal)


def _due_at_once(self, state, failed, now_ms, due=SuperblockOutages.members_to_fail):
    self._env.config = replace(self._env.config, path_retry_ms=0)
    return due(self, state, failed, now_ms)


PLANTED: dict[str, PlantedBug] = {
    "watchdog_counted_once": PlantedBug(  # The writer spares one of these two periods.
        ((Timing, "watchdog_fence_ms", property(lambda t: _fence_after(t, 2, t.grace_ms))),),
        scenes.config_factory(scenes.late_feed, **LONG_WATCHDOG, **KERNEL),
        "(7)",
    ),
    "slewed_watchdog_ignored": PlantedBug(
        ((timing_rules, "SLEW_MAX_PERCENT", 0),),
        scenes.config_factory(
            scenes.late_feed,
            timing=replace(WATCHDOG_TIMING, watchdog_ms=15_000),
            fault_phase_us=50_000_000,
            **KERNEL,
        ),
        "(7)",
    ),
    "late_feed_of_an_old_release_ignored": PlantedBug(
        ((Feature.TIMED_WATCHDOG_FEEDS, "level", 7),),
        scenes.config_factory(
            scenes.late_feed,
            hold=Hold(7),
            **KERNEL,
            **LONG_WATCHDOG,
        ),
        "(7)",
    ),
    "lease_spared_after_a_transfer": PlantedBug(
        ((Election, "expired_tenure_ms", lambda self, former: 60_000),),
        scenes.config_factory(
            scenes.former_writer_feeds_on,
            timing=Timing(watchdog_ms=5000, write_deadline_ms=1400, device_timeout_ms=1500),
            fault_phase_us=20_000_000,
            **KERNEL,
        ),
        "(7)",
    ),
    "watchdog_without_grace": PlantedBug(
        ((Timing, "watchdog_fence_ms", property(lambda t: _fence_after(t, 3, 0))),),
        scenes.config_factory(scenes.cut_off, timing=LONG_GRACE, fault_phase_us=18_000_000),
        "(7)",
    ),
    "announced_restart_ignored": PlantedBug(
        ((FailureDetector, "fence_request", _without_restart),),
        scenes.config_factory(
            scenes.never_restarts, timing=WATCHDOG_TIMING, fault_phase_us=40_000_000, **KERNEL
        ),
        "(7)",
    ),
    "fed_without_lease": PlantedBug(
        ((WatchdogDeadline, "_cannot_access_arrays", lambda self: True),),
        scenes.config_factory(scenes.cut_off, timing=WATCHDOG_TIMING, fault_phase_us=12_000_000),
        "(7)",
    ),
    "condemned_keeps_its_lease": PlantedBug(
        ((FailureDetector, "_grantable_lease_request", _grants_to_all),),
        scenes.config_factory(
            scenes.follower_cannot_apply, timing=WATCHDOG_TIMING, fault_phase_us=16_000_000
        ),
        "(5)",
    ),
    "confirmed_for_an_earlier_silence": PlantedBug(
        ((FailureDetector, "on_confirmed", _accepts_outdated_fence),),
        scenes.config_factory(scenes.slow_providers, timing=LONG_GRACE, fault_phase_us=30_000_000),
        "(7)",
    ),
    "starting_voter_votes_at_once": PlantedBug(
        ((Election, "is_withholding_vote", property(lambda self: False)),),
        scenes.config_factory(scenes.voter_restarts_during_lease),
        "(1)",
    ),
    "joint_timings_use_the_longer_lease": PlantedBug(
        ((JointTiming, "lease_usable_ms", Timing.lease_usable_ms),),
        scenes.config_factory(retiming.writer_cut_off_in_change),
        "(1)",
    ),
    "transfer_keeps_gate": PlantedBug(
        (
            (Election, "begin_transfer", _without_closing_write_gate(_begin_transfer)),
            (Election, "complete_transfer", _without_closing_write_gate(_complete_transfer)),
        ),
        scenes.config_factory(scenes.repeated_transfers),
        "(1)",
    ),
    "ack_before_persist": PlantedBug(
        ((Replica, "_ack", _ack_at_once),), scenes.config_factory(scenes.repeated_transfers), "(3)"
    ),
    "window_done_when_next_announced": PlantedBug(
        ((SyncJob, "_slide_suspended_range", _announce_and_complete),),
        scenes.config_factory(scenes.repeated_transfers),
        "(6)",
    ),
    "lead_is_forgotten": PlantedBug(
        ((SyncJob, "_slide_suspended_range", _forgets_the_lead),),
        scenes.config_factory(
            scenes.paused,
            quirks=Quirks(arrays_outlive_daemon=True, reports_no_writes=True, window_max_blocks=4),
        ),
        "(6)",
    ),
    "slot_zeroed_too_early": PlantedBug(
        ((SyncJob, "_prepare_bitmap", _zero_first),),
        scenes.config_factory(scenes.crash_with_slow_disk),
        "(7)",
    ),
    "release_without_resampling": PlantedBug(
        ((Replica, "on_sampled", _one_sample),),
        scenes.config_factory(scenes.two_members_fail, disks=3),
        "(5)",
    ),
    "hold_confirmed_over_held_write": PlantedBug(
        ((Suspensions, "on_range_suspended", _confirms_despite_failure),),
        scenes.config_factory(
            scenes.follower_fails_in_resync, network_quality=NetworkQuality(loss=0.25)
        ),
        "(6)",
    ),
    "old_term_entry_counts_as_committed": PlantedBug(
        ((Commits, "recommit", _trusts_old_terms),),
        scenes.config_factory(scenes.entry_on_writer_only),
        "(3)",
    ),
    "release_on_own_apply": PlantedBug(
        ((Replica, "may_unblock", lambda self, key: key in self.applied),),
        scenes.config_factory(scenes.late_apply),
        "(5)",
    ),
    "gate_open_beyond_lease": PlantedBug(
        ((Election, "lease_until_ms", property(_doubled_lease)),),
        scenes.config_factory(scenes.isolated_writer),
        "(1)",
    ),
    "silence_taken_for_fencing": PlantedBug(
        ((FailureDetector, "evict", _fenced_by_silence),),
        scenes.config_factory(scenes.long_freeze),
        "(7)",
    ),
    "bits_not_set_before_resync_by_position": PlantedBug(
        ((SyncJob, "_prepare_bitmap", _no_bits),), scenes.config_factory(scenes.no_faults), "(6)"
    ),
    "check_not_held": PlantedBug(
        ((SyncJob, "_next_window", _checks_without_suspending),),
        scenes.config_factory(scenes.repeated_checks),
        "(6)",
    ),
    "size_shown_at_once": PlantedBug(
        (
            (Reconciler, "_reconcile_array", _settles_at_once),
            (ProposalEvaluator, "why_await_apply", lambda self, pipeline, change: ""),
        ),
        scenes.config_factory(scenes.grows, size_blocks=7),
        "(6)",
    ),
    "size_lowered_at_once": PlantedBug(
        (
            (Reconciler, "_reconcile_array", _settles_at_once),
            (ProposalEvaluator, "why_await_apply", lambda self, pipeline, change: ""),
        ),
        scenes.config_factory(scenes.shrinks),
        "(6)",
    ),
    "sectors_not_counted": PlantedBug(
        ((job, "_why_window_failed", _ignores_copied_count),),
        scenes.config_factory(scenes.short_copies),
        "(6)",
    ),
    "recovery_before_bits": PlantedBug(
        (
            (reconciler, "needs_sync", _recovery_first),
            (arrays, "_HANDLERS", {**arrays._HANDLERS, EndIncarnation: _recovery_goes_on}),
        ),
        scenes.config_factory(scenes.dies_in_a_recovery, spares=1, hosts=4),
        "(7)",
    ),
    "spare_takes_over_in_a_bitmap_pass": PlantedBug(
        ((arrays, "_in_bitmap_resync", lambda state: False),),
        scenes.config_factory(
            scenes.member_fails_in_bitmap_resync,
            disks=3,
            spares=1,
            quirks=Quirks(kernel_md=True),
            hosts=4,
        ),
        "(6)",
    ),
    "begins_where_it_was": PlantedBug(
        ((Cursor, "start_at", _resumes_at_checkpoint),),
        scenes.config_factory(
            scenes.interrupted_chunks,
            quirks=Quirks(kernel_md=True, chunk_blocks=8, window_max_blocks=4),
        ),
        "(6)",
    ),
    "leaves_gaps_while_a_role_is_vacant": PlantedBug(
        ((bitmap_plan, "vacant_roles", lambda state: ()),),
        scenes.config_factory(
            scenes.dies_as_a_member_fails,
            disks=3,
            quirks=Quirks(kernel_md=True, window_max_blocks=2),
            hosts=5,
        ),
        "(6)",
    ),
    "no_repair_after_a_crash": PlantedBug(
        ((crash_repair, "clear_finished_repair", crash_repair.cancel_repair),),
        scenes.config_factory(lost_bits.crashes, **_LOSES_BITS),
        "differs with no bit",
    ),
    "bits_trusted_after_a_crash": PlantedBug(
        ((crash_repair, "_member_after_bitmap_loss", lambda member, unaware: member),),
        scenes.config_factory(lost_bits.crashes_while_a_member_is_out, disks=3, **_LOSES_BITS),
        "acknowledged was",
    ),
    "re_add_goes_on_by_lost_bits": PlantedBug(
        ((BitmapPlan, "marks_rest_dirty", property(lambda self: self._is_resync)),),
        scenes.config_factory(lost_bits.crashes_as_a_member_returns, disks=3, **_LOSES_BITS),
        "acknowledged was",
    ),
    "unrepaired_member_returns_by_its_bits": PlantedBug(
        ((arrays, "_HANDLERS", arrays._HANDLERS | {FailMember: _fail_as_if_repaired}),),
        scenes.config_factory(lost_bits.member_fails_before_the_repair, disks=3, **_LOSES_BITS),
        "differs with no bit",
    ),
    "block_size_is_not_recorded": PlantedBug(
        ((BlockSizes, "propose", lambda self: None),),
        scenes.config_factory(
            scenes.no_faults, quirks=Quirks(block_bytes=4096), settle_limit_us=3_000_000
        ),
        "block size",
    ),
    "all_move_holds_at_once": PlantedBug(
        ((SuspendCoordinator, "_try_take_turn", lambda self, incarnation: True),),
        scenes.config_factory(scenes.no_faults, quirks=Quirks(serial_suspend=True)),
        "(9)",
    ),
    "holds_let_go_by_themselves": PlantedBug(
        (
            (
                Suspensions,
                "_one_node_at_a_time",
                property(lambda self: False, lambda self, on: None),
            ),
        ),
        scenes.config_factory(
            scenes.fails_and_recovers, spares=1, quirks=Quirks(serial_suspend=True)
        ),
        "(9)",
    ),
    "hold_freed_while_others_read": PlantedBug(
        ((ApplyProgress, "progress_of_others", lambda self, *_: PeerProgress.DONE),),
        scenes.config_factory(
            partial(scenes.follower_fails_in_resync, clogged=True),
            quirks=Quirks(serial_suspend=True, range_move_blocks_md=True),
        ),
        "(5)",
    ),
    "candidate_ignores_newer_voter_set": PlantedBug(
        ((Election, "_has_won", _old_voters_decide),),
        scenes.config_factory(
            scenes.voters_change_during_partition, hosts=5, fault_phase_us=9_000_000
        ),
        "(3)",
    ),
    "report_before_copying_ended": PlantedBug(
        (
            (Reporter, "_unfinished_arrays", _forgets_gated_writes),
            (FormerWriters, "on_heartbeat", _misses_the_end_of_late_writes),
        ),
        scenes.config_factory(scenes.late_superblock, disks=3),
        "superblock",
    ),
    "join_while_copying": PlantedBug(
        ((Joins, "_try_pause_sync", _never_pauses_for_join),),
        scenes.config_factory(scenes.join_in_resync),
        "(6)",
    ),
    "pins_dropped_at_election": PlantedBug(
        ((FailureDetector, "possibly_dead", property(_only_suspects)),),
        scenes.config_factory(
            scenes.two_deaths, hosts=5, quirks=Quirks(reads_stable_after_us=1_200_000)
        ),
        "(7)",
    ),
    "life_ended_without_fencing": PlantedBug(
        ((Reconciler, "_reconcile_array", _ends_unfenced_incarnations),),
        scenes.config_factory(scenes.long_freeze),
        "(7)",
    ),
    "stops_while_listed": PlantedBug(
        ((Departures, "continue_shutdown", _stop_at_once),),
        scenes.config_factory(scenes.clean_stops),
        "(9)",
    ),
    "stops_while_prepared": PlantedBug(
        ((Departures, "note_join_prepared", _ignores_prepare),),
        scenes.config_factory(scenes.stop_while_joining),
        "(9)",
    ),
    "spectator_keeps_its_arrays": PlantedBug(
        ((Departures, "leave_all", _leaves_nothing),),
        scenes.config_factory(scenes.becomes_spectator),
        "(8)",
    ),
    "read_lease_never_ends": PlantedBug(
        ((ReadLeases, "_lease_length_ms", 10**9),),
        scenes.config_factory(
            spectating.spectator_misses_a_failure, spectators=1, fault_phase_us=8_000_000
        ),
        "(8)",
    ),
    "met_before_is_met_later": PlantedBug(
        ((FailureDetector, "is_replaced", _any_other_is_successor),),
        scenes.config_factory(scenes.reboots_unseen_by_next_writer),
        "(7)",
    ),
    "late_word_ends_the_next_life": PlantedBug(
        ((FailureDetector, "confirm_fence", _confirms_all_incarnations),),
        scenes.config_factory(scenes.late_fence_ack, hosts=5),
        "(7)",
    ),
    "what_was_released_comes_back": PlantedBug(
        ((term, "without_released", lambda entries, cluster: entries),),
        scenes.config_factory(scenes.released_while_away, assume_clean=True),
        "(3)",
    ),
    "forgotten_before_it_is_plain": PlantedBug(
        ((ProposalEvaluator, "may_forget", _may_forget_at_once),),
        scenes.config_factory(scenes.released_over_a_bad_disk, assume_clean=True),
        "(3)",
    ),
    "voters_change_before_they_have_all": PlantedBug(
        ((ProposalEvaluator, "_why_delay_voter_change", lambda self, state, change: ""),),
        scenes.config_factory(scenes.voters_leave_early, hosts=5, assume_clean=True),
        "(3)",
    ),
    "new_daemon_does_not_hold": PlantedBug(
        ((Md, "inherit", _inherit_unsuspended),),
        scenes.config_factory(
            scenes.daemon_restarts, network_quality=NetworkQuality(loss=0.3), **KERNEL
        ),
        "(6)",
    ),
    "reports_before_it_has_caught_up": PlantedBug(
        ((Replica, "arrays_catching_up", property(lambda self: ())),),
        scenes.config_factory(
            scenes.daemon_restarts, network_quality=NetworkQuality(loss=0.3), **KERNEL
        ),
        "(4)",
    ),
    "new_daemon_clears_its_slot": PlantedBug(
        ((Md, "inherit", _inherit_with_empty_slots),),
        scenes.config_factory(scenes.power_fails_after_restart, **KERNEL),
        "no bit set",
    ),
    "new_daemon_copies_on": PlantedBug(
        ((Md, "inherit", _inherit_copying), (Md, "stop_syncs", lambda self: True)),
        scenes.config_factory(scenes.daemon_of_the_writer_restarts, **KERNEL),
        "(6)",
    ),
    "copying_of_a_dead_daemon_ignored": PlantedBug(
        (
            (FailureDetector, "all_reported", _all_connected_reported),
            (SyncRunner, "_other_running_nodes", _others_if_connected),
            (ApplyProgress, "lagging_nodes", _lagging_if_connected),
        ),
        scenes.config_factory(scenes.daemon_of_the_writer_dies, **KERNEL),
        "(6)",
    ),
    "listed_life_starts_anew": PlantedBug(
        ((Departures, "report_crashed_array", _ignores_stopped_array),),
        scenes.config_factory(scenes.array_stopped_without_daemon, **KERNEL),
        "(6)",
    ),
    "old_copy_is_taken_without_resync": PlantedBug(
        ((arrays, "shares_last_copy", lambda _: False),),
        scenes.config_factory(
            assembling.old_copy_in_degraded_raid10, raid10=(3, 2, 1), bitmap=False
        ),
        "no bit set",
    ),
    "replacement_lacks_the_bits_of_a_stopped_node": PlantedBug(
        ((BitmapPlan, "merges_all_slots", False),),
        scenes.config_factory(splitting.replaced_while_stopped, assume_clean=True),
        "acknowledged was",
    ),
    "a_pause_is_forgotten": PlantedBug(
        ((ArrayState, "sync_blocked", property(lambda self: self.readonly)),),
        scenes.config_factory(scenes.paused),
        "(6)",
    ),
    "joins_writable": PlantedBug(
        ((MdArray, "apply_state", _joins_writable),),
        scenes.config_factory(scenes.read_only, fault_phase_us=12_000_000),
        "(4)",
    ),
    "added_again_before_all_released_it": PlantedBug(
        (
            (Replica, "in_use", lambda self, array, device: False),
            # These two rules would each make up for it in this scene.
            (policy, "POLICIES", policy.POLICIES | {ReAddMember: policy.Policy.CAUSES_SYNC}),
            (Unblocking, "_unblock_earlier_commit", lambda *_: None),
        ),
        scenes.config_factory(scenes.re_added_while_follower_lags),
        "(9)",
    ),
    "old_copy_is_re_added": PlantedBug(
        (
            (RoundPlanner, "_why_too_old_to_re_add", lambda self, pipeline, change, round_: ""),
            (shell, "_is_old_copy", lambda disk, effect: False),
        ),
        scenes.config_factory(scenes.old_copy_comes_back),
        "(3)",
    ),
    "slots_of_the_missing_are_taken": PlantedBug(
        ((arrays, "_reserve_dirty_slots", lambda state: state),),
        scenes.config_factory(
            scenes.last_write_on_a_missing_member, disks=3, fault_phase_us=7_000_000
        ),
        "(6)",
    ),
    "stops_before_all_are_unused": PlantedBug(
        ((RoundPlanner, "_with_unused_check", lambda self, ask: ask),),
        scenes.config_factory(array_scenes.stop_while_mounted),
        "for a stop that",
    ),
    "exclusive_array_is_activated_twice": PlantedBug(
        ((evaluation, "start_refusal", lambda state, change, name_of: ""),),
        scenes.config_factory(exclusive.second_activation),
        "(4) exclusive",
    ),
    "joins_where_it_is_stopped": PlantedBug(
        ((ArrayState, "is_started_on", lambda self, node: self.active),),
        scenes.config_factory(array_scenes.writer_stops_in_resync),
        "which is stopped there",
    ),
    "abandoned_resync_is_announced_complete": PlantedBug(
        ((runner, "_known_synced_sectors", lambda state: state.size_sectors),),
        scenes.config_factory(array_scenes.writer_stops_in_resync, bitmap=False),
        "(6)",
    ),
    "crash_without_bitmap_is_not_resynced": PlantedBug(
        ((arrays, "_resync_all", lambda state: state),),
        scenes.config_factory(array_scenes.crash_while_bitmap_is_added, bitmap=False),
        "(6)",
    ),
    "chunk_changes_under_a_bitmap": PlantedBug(
        ((bitmaps, "_why_chunk_cannot_change", lambda state, change: ""),),
        scenes.config_factory(array_scenes.new_chunk_for_a_bitmap_in_use),
        "(7)",
    ),
    "pending_bitmap_is_trusted": PlantedBug(
        ((ArrayState, "trusts_bitmap", ArrayState.writes_bitmap),),
        scenes.config_factory(array_scenes.crash_while_bitmap_is_added, bitmap=False),
        "(6)",
    ),
    "failed_by_hand_is_re_added": PlantedBug(
        ((FailMember, "io_error", property(lambda self: True, lambda self, value: None)),),
        scenes.config_factory(
            readding.failed_by_hand_in_outage, quirks=Quirks(re_add_delay_ms=200)
        ),
        "(3)",
    ),
    "split_resumes_node_by_node": PlantedBug(
        ((Replica, "may_unblock", lambda self, key: key in self.applied),),
        scenes.config_factory(splitting.one_node_is_late),
        "(11)",
    ),
    "split_settles_over_writes_in_flight": PlantedBug(
        ((RoundPlanner, "_round_for_running_nodes", lambda self, change, state: None),),
        scenes.config_factory(splitting.slow_member),
        "(11)",
    ),
    "snapshot_is_re_added": PlantedBug(
        ((snapshots, "snapshot_refusal", lambda state, change, force: ""),),
        scenes.config_factory(splitting.re_added),
        "(11)",
    ),
    "checkpoints_drop_mismatches": PlantedBug(
        ((SyncJob, "checkpoint", lambda job: replace(_checkpoint(job), mismatches=())),),
        scenes.config_factory(scrubbing.checks_and_repairs, disks=3),
        "has not listed",
    ),
    "interruption_drops_a_check": PlantedBug(
        ((scrubs, "_next_request", lambda old, new, x: new.sync and _next_request(old, new, x)),),
        scenes.config_factory(requested_work.pauses_in_a_check),
        "requested work has ended without",
    ),
    "listed_repair_skips_a_range": PlantedBug(
        ((mismatches, "listed_positions", lambda state: _listed_positions(state)[1:]),),
        scenes.config_factory(scrubbing.checks_and_repairs, disks=3),
        "has left the damage",
    ),
    "repair_keeps_the_first_copy": PlantedBug(
        ((mismatches, "repair_policy", lambda state: RepairPolicy()),),
        scenes.config_factory(scrubbing.checks_and_repairs, disks=3),
        "over good copies",
    ),
    "repair_votes_after_a_crash": PlantedBug(
        ((mismatches, "repair_policy", lambda state: RepairPolicy(by_majority=True)),),
        scenes.config_factory(scrubbing.crash_in_a_repair, disks=3, **_LOSES_BITS),
        "(7) a repair changes",
    ),
    "resync_ignores_trust": PlantedBug(
        ((reads, "passed_over", lambda copies: {}),),
        scenes.config_factory(scrubbing.crash_in_a_trusting_repair, disks=2),
        "overrules the trust",
    ),
    "repair_votes_after_a_fence": PlantedBug(
        ((SyncJob, "pause", lambda job, why: why == runner.PAUSE_FOR_FENCE or _pause(job, why)),),
        scenes.config_factory(scrubbing.crash_in_a_repair, disks=3),
        "(7) a repair changes",
    ),
    "syncs_ignore_their_turn": PlantedBug(
        ((SyncJob, "set_turn", lambda job, why_not: None),),
        scenes.config_factory(sync_budget.one_at_a_time, arrays=2),
        "with a budget of",
    ),
    "queued_sync_keeps_the_old_window": PlantedBug(
        ((SuspendCoordinator, "resume_others", _resume_only_own_window),),
        scenes.config_factory(sync_budget.writers_change_with_a_queue, arrays=2),
        "suspends writes for a queued sync",
    ),
    "a_uuid_identifies_a_disk": PlantedBug(
        ((views, "version_to_find", lambda *_: ZERO_VERSION),),
        scenes.config_factory(assembling.one_host_on_a_clone),
        "starts on a clone",
    ),
    "members_are_erased": PlantedBug(
        ((ProposalEvaluator, "_erase_refusal", lambda self, change, first: None),),
        scenes.config_factory(scenes.erases_members),
        "(3)",
    ),
    "refused_and_done_by_a_retry": PlantedBug(
        ((replies, "REFUSALS_KEPT_MAX", 0),),
        scenes.config_factory(scenes.refused_too_early, disks=3),
        "(3)",
    ),
    "erased_while_in_use": PlantedBug(
        ((ProposalEvaluator, "why_await_apply", lambda self, pipeline, change: ""),),
        scenes.config_factory(scenes.erases, disks=3),
        "(3)",
    ),
    "fenced_without_delay": PlantedBug(
        ((FailureDetector, "_fence_delay_left_ms", lambda self, incarnation: 0),),
        lambda: hiccups.config_with(hiccups.pause),
        "needless fence",
    ),
    "fenced_for_a_routine_commit": PlantedBug(
        ((ApplyProgress, "must_be_evicted", ApplyProgress.is_late),),
        lambda: hiccups.config_with(hiccups.stalled_follower),
        "needless fence",
    ),
    "slow_votes_are_not_awaited": PlantedBug(
        (
            (Election, "_is_storing_vote", lambda self: False),
            (Election, "is_counting_votes", lambda self: self.role == "candidate"),
        ),
        lambda: hiccups.config_with(hiccups.slow_election),
        "elections do not end",
    ),
    "heartbeats_queue_behind_entries": PlantedBug(
        ((hosts, "URGENT", ()),), lambda: hiccups.config_with(hiccups.busy_takeover), "(9)"
    ),
    "never_hands_over_to_a_runner": PlantedBug(
        (  # Each of these rules moves the role away from a writer without disks.
            (Reconciler, "_transfer_writer_for_sync", _never_transfers),
            (views, "unproven_members", lambda *_: ()),
        ),
        scenes.config_factory(scenes.writer_without_disks, fault_phase_us=15_000_000),
        "(9)",
    ),
    "leaves_for_an_unreachable_last_copy": PlantedBug(
        ((Departures, "_on_fail_member_refused", _never_waits),),
        lambda: gate_worlds.config_with("crossed", fault_phase_us=3_000_000),
        "leaves the array",
    ),
    "superblock_outage_has_no_retry_time": PlantedBug(
        ((SuperblockOutages, "members_to_fail", _due_at_once),),
        lambda: gate_worlds.config_with("short", fault_phase_us=3_000_000),
        "short or a total outage",
    ),
    "superblock_outage_needs_no_mirror": PlantedBug(
        ((outages, "survives_without", lambda state, *devices: True),),
        lambda: gate_worlds.config_with("of_all"),
        "short or a total outage",
    ),
}
