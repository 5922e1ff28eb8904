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

from mdcluster.core import writer
from mdcluster.core.effects import Activate, ShutGate, Stopped, ZeroSlot
from mdcluster.core.election import Election
from mdcluster.core.events import Fenced, Held, Sampled, SyncReached
from mdcluster.core.joint_timing import JointTiming
from mdcluster.core.leader import commits, evaluation, keeper, outages, resync, sync_bitmap
from mdcluster.core.leader.announcer import Announcer
from mdcluster.core.leader.applied import AppliedBy
from mdcluster.core.leader.commits import Commits
from mdcluster.core.leader.evaluation import Evaluation
from mdcluster.core.leader.keeper import Keeper
from mdcluster.core.leader.outages import SuperblockOutages
from mdcluster.core.leader.preparing import Preparing
from mdcluster.core.leader.resync import Pass
from mdcluster.core.leader.sync_bitmap import BitmapUse
from mdcluster.core.leader.tracks import Commit, Stage, Track
from mdcluster.core.ledger import is_quorum
from mdcluster.core.local.block_sizes import BlockSizes
from mdcluster.core.local.departures import SHUTDOWN_TIMER, Departures
from mdcluster.core.local.feeding import Feeding
from mdcluster.core.local.holds import Holds
from mdcluster.core.local.read_lease import ReadLeases
from mdcluster.core.local.replica import Replica
from mdcluster.core.membership import Membership
from mdcluster.core.messages import Others, Replicate, ReplicateAck
from mdcluster.core.model import (
    ZERO,
    ArrayId,
    ArrayState,
    DeviceId,
    Doubt,
    EndLife,
    Entry,
    FailMember,
    ForgetArray,
    Life,
    MemberState,
    NodeId,
    SettleSize,
    SyncKind,
)
from mdcluster.core.node import Node
from mdcluster.core.rules import arrays, bitmaps, crash_repair, snapshots
from mdcluster.core.rules.geometry import needs_sync
from mdcluster.core.timing import Timing
from tests.sim import (
    array_scenes,
    assembling,
    exclusive,
    gate_worlds,
    hiccups,
    hosts,
    overtaking,
    readding,
    retiming,
    scenes,
    shell,
    spectating,
    splitting,
)
from tests.sim.mdmodel import Md, MdArray
from tests.sim.network import Weather
from tests.sim.swarm import Mix
from tests.sim.world import WATCHDOG_TIMING, Quirks


@dataclass(frozen=True, slots=True)
class Planted:
    """A bug's patches. Within `seeds` runs of `mix`, a violation must contain the text `shows`."""

    patches: tuple[tuple[Any, str, Any], ...]
    mix: Callable[[], Mix]
    shows: str = ""
    seeds: int = 60


@contextmanager
def planted(bug: Planted) -> Iterator[None]:
    """Apply the bug's patches for the duration of the `with` block."""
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

_end_life = arrays._HANDLERS[EndLife]
_begin_term = Commits.begin_term
_begin_hand_over = Election.begin_hand_over
_give_word = Election.give_word
_on_held = Holds.on_held
_announce_ahead = Pass._announce_ahead
_next_window = Pass._next_window
_set_bits = Pass._set_bits
_step_problem = resync._step_problem
_tend_array = Keeper._tend_array
_try_report = Node._try_report
_vouch = Membership.vouch


def _without_shut(call: Callable[..., None]) -> Callable[..., None]:
    """Wrap an `Election` method so that it no longer closes the write gate."""

    def without(self: Election, *args: Any) -> None:
        kept = self._env.take_effects()
        call(self, *args)
        kept += [e for e in self._env.take_effects() if not isinstance(e, ShutGate)]
        self._env.emit(*kept)

    return without


_OVERTAKING = {"overtaking": True, "quirks": Quirks(kernel_md=True)}


def _fail_as_if_repaired(state, change, context):
    failed = arrays._fail(replace(state, repair_sectors=None), change, context)
    if isinstance(failed, str):
        return failed
    return replace(failed, repair_sectors=state.repair_sectors)


def _ack_at_once(self: Replica, sender: NodeId, msg: Replicate) -> None:
    ack = ReplicateAck(msg.term, msg.entry.key, msg.entry.stamp)
    self._env.send(sender, ack, urgent=True)


def _announce_and_complete(self: Pass, copying: tuple[int, int]) -> None:
    self._complete = copying[1]
    _announce_ahead(self, copying)


def _forgets_the_lead(self: Pass, copying: tuple[int, int]) -> None:
    self._lead_to = 0
    _announce_ahead(self, copying)


def _zero_first(self: Pass) -> None:
    if self.kind is SyncKind.BITMAP:
        for slot in self._to_zero:
            self._env.emit(ZeroSlot(self.array, slot.life, slot.index))
    _set_bits(self)


def _one_sample(self: Replica, ev: Sampled) -> None:
    if self._unlocking.pop(ev.array, None) is not None:
        self._env.emit(Activate(ev.array))


def _held_is_held(self: Holds, event: Held) -> None:
    _on_held(self, replace(event, clean=True))


def _old_counts(self: Commits, newest: Any) -> None:
    """Treat the entries of older terms as committed, instead of committing them again."""
    entries: list[Entry] = list(newest)
    if any(old.stamp == ZERO for old in entries):
        _begin_term(self, entries)
        return
    self.end_term()
    for old in entries:
        track = self.tracks.setdefault(old.key, Track(old.key))
        track.entry = old
        self._committed(track, old)
    self._election.become_ready()
    self._writer.on_ready()


def _fenced_by_silence(self: Membership, life: Life) -> None:
    self.fencing[life] = ""
    self.on_confirmed(Fenced(life, "silent for long enough", self.heard_ms(life)))


def _lease_twice(self: Election) -> int:
    until_ms: int = _lease_until(self)
    return until_ms + self._env.timing.lease_ms if until_ms else 0


_lease_until: Callable[[Election], int] = Election.__dict__["lease_until_ms"].fget


def _no_bits(self: Pass) -> None:
    if self.kind is SyncKind.RESYNC and not self._dirty:
        self._zero()
    else:
        _set_bits(self)


def _recovery_first(state: ArrayState) -> SyncKind | None:
    recovering = any(member.state is MemberState.RECOVERING for member in state.members)
    return SyncKind.RECOVER if recovering else needs_sync(state)


def _recovery_goes_on(state: ArrayState, change: EndLife, context: Any) -> Any:
    ended = _end_life(state, change, context)
    assert isinstance(ended, ArrayState)
    recovers = state.sync is not None and state.sync.kind is SyncKind.RECOVER
    return replace(ended, sync=state.sync) if recovers and ended is not state else ended


def _at_its_position(self: Pass, first_dirty: int) -> None:
    if self._bitmap.skips_clean:
        self._complete = max(self._complete, min(first_dirty, self._end))


def _looks_unheld(self: Pass) -> None:
    if self.kind is SyncKind.CHECK:
        self._holds.others.clear()
    _next_window(self)


def _settles_at_once(self: Keeper, track: Track, state: ArrayState, able: set[Life]) -> None:
    if state.former_sectors is not None:
        self._commits.own(SettleSize(state.uuid))
    _tend_array(self, track, state, able)


def _not_counted(event: SyncReached, hi: int) -> str:
    return _step_problem(replace(event, copied_sectors=event.planned_sectors), hi)


def _joins_writable(self: MdArray, state: ArrayState, find: Callable[[DeviceId], Any]) -> str:
    """Ignore the committed read-only flag when a host starts the array."""
    known = self.uuid in self.host.md.arrays
    return _follow(self, state if known else replace(state, readonly=False), find)


def _old_voters_decide(self: Election, newest: dict[str, Entry]) -> bool:
    return is_quorum(self._ledger.cluster, self._votes, self._env.names)


def _report_at_once(self: Node) -> None:
    gated, self.gated = self.gated, 0
    _try_report(self)
    self.gated = gated


def _goes_on(self: Keeper, array: ArrayId) -> bool:
    return True


def _only_suspects(self: Membership) -> frozenset[NodeId]:
    return self.suspects


def _ends_the_silent(self: Keeper, track: Track, state: ArrayState, able: set[Life]) -> None:
    for life in state.running:
        if life in self._membership.fencing:
            self._commits.own(EndLife(state.uuid, life))
    _tend_array(self, track, state, able)


def _stop_at_once(self: Departures) -> None:
    if self.shutting_down and self._env.timers.at_ms((SHUTDOWN_TIMER,)) is not None:
        self._env.timers.cancel((SHUTDOWN_TIMER,))
        self._env.emit(Stopped())


def _not_noted(self: Departures, array: ArrayId) -> None:
    return None


def _leaves_nothing(self: Departures, why: str) -> None:
    return None


def _met_in_another_life(self: Membership, life: Life) -> bool:
    return self.lives.get(life.node, life) != life


def _vouched_for_all(self: Membership, life: Life) -> None:
    for other in sorted(self.listed()):
        if other.node == life.node and other in self.fencing:
            _vouch(self, other)


def _inherit_unheld(self: Md) -> tuple[ArrayId, ...]:
    arrays = _inherit(self)
    for array in self.arrays.values():
        array.hold = (0, 0)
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
        for leg in array.legs:
            leg.disk.bits[array.slot] = 0
    return _inherit(self)


_inherit = Md.inherit
_follow = MdArray.follow


def _all_heard_answered(self: Keeper, state: ArrayState) -> bool:
    return all(self._membership.answered(x) for x in state.running if _heard(self, x))


def _heard(self: Any, life: Life) -> bool:
    """Whether the incarnation's daemon is connected. The bug ignores arrays without a daemon."""
    up: set[NodeId] = self._membership.up
    return life == self._env.me or life.node in up


def _missing_if_heard(self: AppliedBy, track: Track, commit: Commit) -> list[Life]:
    return [life for life in _missing(self, track, commit) if _heard(self, life)]


def _others_if_heard(self: Keeper, state: ArrayState) -> set[Life]:
    return {life for life in _others(self, state) if _heard(self, life)}


_missing = AppliedBy.missing
_others = Keeper._others


def _started_anew(self: Departures, array: ArrayId) -> None:
    return None


def _never_hands_over(self: Keeper, state: ArrayState) -> None:
    return None


def _may_forget_at_once(self: Evaluation, change: ForgetArray) -> bool:
    track = self._tracks().get(change.array)
    return track is not None and track.committed is not None and track.stage is Stage.IDLE


def _fence_after(t: Timing, periods: int, grace_ms: int) -> int:
    """Compute `watchdog_fence_ms` with a given number of watchdog periods and grace time."""
    silent_ms = t.io_lease_ms + grace_ms + periods * t.watchdog_ms
    return t.outlast(silent_ms + t.device_timeout_ms)


def _without_restart(self, life, request_for=Membership.request_for, **more):
    return replace(request_for(self, life, **more), restart_ms=0)


def _grants_to_all(self: Membership, node: NodeId) -> int:
    peer = self.peers.get(node)
    return peer.ask if peer is not None else 0


def _whatever_was_heard(self: Membership, ev: Fenced) -> None:
    if ev.life in self.fencing or ev.life in self.listed():
        self.fencing.setdefault(ev.life, "")
        self._end(ev.life, ev.how)


LONG_GRACE = replace(WATCHDOG_TIMING, grace_ms=6500)
"""Timings whose grace time is so long that omitting it is a violation even without a late feed."""

KERNEL: dict[str, Any] = {"quirks": Quirks(outlives=True)}


def _never_waits(self, change, doubt, refusal, on_refused=Departures._on_refused):
    on_refused(self, change, Doubt.NONE if doubt is Doubt.UNREACHABLE else doubt, refusal)


def _due_at_once(self, state, failed, now_ms, due=SuperblockOutages.due):
    self.retry_ms = 0
    return due(self, state, failed, now_ms)


PLANTED: dict[str, Planted] = {
    "watchdog_counted_once": Planted(
        ((Timing, "watchdog_fence_ms", property(lambda t: _fence_after(t, 1, t.grace_ms))),),
        scenes.mix_of(scenes.late_feed, timing=WATCHDOG_TIMING, trouble_us=12_000_000),
        "(7)",
    ),
    "watchdog_without_grace": Planted(
        ((Timing, "watchdog_fence_ms", property(lambda t: _fence_after(t, 3, 0))),),
        scenes.mix_of(scenes.cut_off, timing=LONG_GRACE, trouble_us=18_000_000),
        "(7)",
    ),
    "announced_restart_ignored": Planted(
        ((Membership, "request_for", _without_restart),),
        scenes.mix_of(
            scenes.never_restarts, timing=WATCHDOG_TIMING, trouble_us=40_000_000, **KERNEL
        ),
        "(7)",
    ),
    "fed_without_lease": Planted(
        ((Feeding, "_is_harmless", lambda self: True),),
        scenes.mix_of(scenes.cut_off, timing=WATCHDOG_TIMING, trouble_us=12_000_000),
        "(7)",
    ),
    "condemned_keeps_its_lease": Planted(
        ((Membership, "_grantable", _grants_to_all),),
        scenes.mix_of(scenes.cannot_follow, timing=WATCHDOG_TIMING, trouble_us=16_000_000),
        "(5)",
    ),
    "confirmed_for_an_earlier_silence": Planted(
        ((Membership, "on_confirmed", _whatever_was_heard),),
        scenes.mix_of(scenes.slow_providers, timing=LONG_GRACE, trouble_us=30_000_000),
        "(7)",
    ),
    "starting_voter_votes_at_once": Planted(
        ((Election, "withheld", property(lambda self: False)),),
        scenes.mix_of(scenes.forgetful_voter),
        "(1)",
    ),
    "joint_timings_use_the_longer_lease": Planted(
        ((JointTiming, "lease_usable_ms", Timing.lease_usable_ms),),
        scenes.mix_of(retiming.writer_cut_off_in_change),
        "(1)",
    ),
    "transfer_keeps_gate": Planted(
        (
            (Election, "begin_hand_over", _without_shut(_begin_hand_over)),
            (Election, "give_word", _without_shut(_give_word)),
        ),
        scenes.mix_of(scenes.hand_over),
        "(1)",
    ),
    "ack_before_persist": Planted(
        ((Replica, "_ack", _ack_at_once),), scenes.mix_of(scenes.hand_over), "(3)"
    ),
    "window_done_when_next_announced": Planted(
        ((Pass, "_announce_ahead", _announce_and_complete),), scenes.mix_of(scenes.hand_over), "(6)"
    ),
    "lead_is_forgotten": Planted(
        ((Pass, "_announce_ahead", _forgets_the_lead),),
        scenes.mix_of(
            scenes.paused, quirks=Quirks(outlives=True, seems_idle=True, window_max_blocks=4)
        ),
        "(6)",
    ),
    "slot_zeroed_too_early": Planted(
        ((Pass, "_set_bits", _zero_first),), scenes.mix_of(scenes.slow_crash), "(7)"
    ),
    "release_without_resampling": Planted(
        ((Replica, "on_sampled", _one_sample),),
        scenes.mix_of(scenes.two_members_fail, disks=3),
        "(5)",
    ),
    "hold_confirmed_over_held_write": Planted(
        ((Holds, "on_held", _held_is_held),),
        scenes.mix_of(scenes.follower_fails_in_resync, weather=Weather(loss=0.25)),
        "(6)",
    ),
    "old_term_entry_counts_as_committed": Planted(
        ((Commits, "begin_term", _old_counts),), scenes.mix_of(scenes.lonely_commits), "(3)"
    ),
    "release_on_own_apply": Planted(
        ((Replica, "may_release", lambda self, key: key in self.applied),),
        scenes.mix_of(scenes.late_apply),
        "(5)",
    ),
    "gate_open_beyond_lease": Planted(
        ((Election, "lease_until_ms", property(_lease_twice)),),
        scenes.mix_of(scenes.isolated_writer),
        "(1)",
    ),
    "silence_taken_for_fencing": Planted(
        ((Membership, "evict", _fenced_by_silence),), scenes.mix_of(scenes.long_freeze), "(7)"
    ),
    "bits_not_set_before_resync_by_position": Planted(
        ((Pass, "_set_bits", _no_bits),), scenes.mix_of(scenes.nothing_more), "(6)"
    ),
    "check_not_held": Planted(
        ((Pass, "_next_window", _looks_unheld),), scenes.mix_of(scenes.looks), "(6)"
    ),
    "size_shown_at_once": Planted(
        (
            (Keeper, "_tend_array", _settles_at_once),
            (Evaluation, "too_early", lambda self, track, change: ""),
        ),
        scenes.mix_of(scenes.grows, size_blocks=7),
        "(6)",
    ),
    "size_lowered_at_once": Planted(
        (
            (Keeper, "_tend_array", _settles_at_once),
            (Evaluation, "too_early", lambda self, track, change: ""),
        ),
        scenes.mix_of(scenes.shrinks),
        "(6)",
    ),
    "sectors_not_counted": Planted(
        ((resync, "_step_problem", _not_counted),), scenes.mix_of(scenes.short_copies), "(6)"
    ),
    "recovery_before_bits": Planted(
        (
            (keeper, "needs_sync", _recovery_first),
            (arrays, "_HANDLERS", {**arrays._HANDLERS, EndLife: _recovery_goes_on}),
        ),
        scenes.mix_of(scenes.dies_in_a_recovery, spares=1, hosts=4),
        "(7)",
    ),
    "spare_takes_over_in_a_bitmap_pass": Planted(
        ((arrays, "_spares_wait", lambda state: False),),
        scenes.mix_of(
            scenes.fails_in_bitmap_pass, disks=3, spares=1, quirks=Quirks(kernel_md=True), hosts=4
        ),
        "(6)",
    ),
    "begins_where_it_was": Planted(
        ((Pass, "_place", _at_its_position),),
        scenes.mix_of(
            scenes.interrupted_chunks,
            quirks=Quirks(kernel_md=True, chunk_blocks=8, window_max_blocks=4),
        ),
        "(6)",
    ),
    "leaves_gaps_while_a_role_is_vacant": Planted(
        ((sync_bitmap, "vacant_roles", lambda state: ()),),
        scenes.mix_of(
            scenes.dies_as_a_member_fails,
            disks=3,
            quirks=Quirks(kernel_md=True, window_max_blocks=2),
            hosts=5,
        ),
        "(6)",
    ),
    "no_repair_after_a_crash": Planted(
        ((crash_repair, "settle_repair", crash_repair.cancel_repair),),
        scenes.mix_of(overtaking.crashes, **_OVERTAKING),
        "differs with no bit",
    ),
    "bits_trusted_after_a_crash": Planted(
        ((crash_repair, "_distrust_bits", lambda member, unaware: member),),
        scenes.mix_of(overtaking.crashes_while_a_member_is_out, disks=3, **_OVERTAKING),
        "acknowledged was",
    ),
    "re_add_goes_on_by_lost_bits": Planted(
        ((BitmapUse, "marks_all", property(lambda self: self._resyncs)),),
        scenes.mix_of(overtaking.crashes_as_a_member_returns, disks=3, **_OVERTAKING),
        "acknowledged was",
    ),
    "unrepaired_member_returns_by_its_bits": Planted(
        ((arrays, "_HANDLERS", arrays._HANDLERS | {FailMember: _fail_as_if_repaired}),),
        scenes.mix_of(overtaking.member_fails_before_the_repair, disks=3, **_OVERTAKING),
        "differs with no bit",
    ),
    "block_size_is_not_recorded": Planted(
        ((BlockSizes, "propose", lambda self: None),),
        scenes.mix_of(scenes.nothing_more, quirks=Quirks(block_bytes=4096), quiet_us=3_000_000),
        "block size",
    ),
    "all_move_holds_at_once": Planted(
        ((Announcer, "_has_turn", lambda self, life: True),),
        scenes.mix_of(scenes.nothing_more, quirks=Quirks(serial_holds=True)),
        "(9)",
    ),
    "holds_let_go_by_themselves": Planted(
        ((Holds, "_moves_alone", property(lambda self: False, lambda self, on: None)),),
        scenes.mix_of(scenes.fails_and_recovers, spares=1, quirks=Quirks(serial_holds=True)),
        "(9)",
    ),
    "hold_freed_while_others_read": Planted(
        ((AppliedBy, "others", lambda self, *_: Others.DONE),),
        scenes.mix_of(
            partial(scenes.follower_fails_in_resync, clogged=True),
            quirks=Quirks(serial_holds=True, jams=True),
        ),
        "(5)",
    ),
    "candidate_ignores_newer_voter_set": Planted(
        ((Election, "_has_won", _old_voters_decide),),
        scenes.mix_of(scenes.newer_voters, hosts=5, trouble_us=9_000_000),
        "(3)",
    ),
    "report_before_copying_ended": Planted(
        ((Node, "_try_report", _report_at_once),),
        scenes.mix_of(scenes.late_superblock, disks=3),
        "superblock",
    ),
    "join_while_copying": Planted(
        ((Keeper, "_paused_for_join", _goes_on),), scenes.mix_of(scenes.join_in_resync), "(6)"
    ),
    "pins_dropped_at_election": Planted(
        ((Membership, "unsettled", property(_only_suspects)),),
        scenes.mix_of(scenes.two_deaths, hosts=5, quirks=Quirks(stable_after_us=1_200_000)),
        "(7)",
    ),
    "life_ended_without_fencing": Planted(
        ((Keeper, "_tend_array", _ends_the_silent),), scenes.mix_of(scenes.long_freeze), "(7)"
    ),
    "stops_while_listed": Planted(
        ((Departures, "try_stop", _stop_at_once),), scenes.mix_of(scenes.orderly_stops), "(9)"
    ),
    "stops_while_prepared": Planted(
        ((Departures, "prepares", _not_noted),), scenes.mix_of(scenes.stop_while_joining), "(9)"
    ),
    "spectator_keeps_its_arrays": Planted(
        ((Departures, "leave_all", _leaves_nothing),),
        scenes.mix_of(scenes.becomes_spectator),
        "(8)",
    ),
    "read_lease_never_ends": Planted(
        ((ReadLeases, "_bound_ms", 10**9),),
        scenes.mix_of(spectating.misses_a_failure, spectators=1, trouble_us=8_000_000),
        "(8)",
    ),
    "met_before_is_met_later": Planted(
        ((Membership, "_has_successor", _met_in_another_life),),
        scenes.mix_of(scenes.restarts_out_of_sight),
        "(7)",
    ),
    "late_word_ends_the_next_life": Planted(
        ((Membership, "vouch", _vouched_for_all),), scenes.mix_of(scenes.late_word, hosts=5), "(7)"
    ),
    "what_was_released_comes_back": Planted(
        ((writer, "without_gone", lambda entries, cluster: entries),),
        scenes.mix_of(scenes.released_while_away, assume_clean=True),
        "(3)",
    ),
    "forgotten_before_it_is_plain": Planted(
        ((Evaluation, "may_forget", _may_forget_at_once),),
        scenes.mix_of(scenes.released_over_a_bad_disk, assume_clean=True),
        "(3)",
    ),
    "voters_change_before_they_have_all": Planted(
        ((Evaluation, "_not_held", lambda self, state, change: ""),),
        scenes.mix_of(scenes.voters_leave_early, hosts=5, assume_clean=True),
        "(3)",
    ),
    "new_daemon_does_not_hold": Planted(
        ((Md, "inherit", _inherit_unheld),),
        scenes.mix_of(scenes.daemon_restarts, weather=Weather(loss=0.3), **KERNEL),
        "(6)",
    ),
    "reports_before_it_has_caught_up": Planted(
        ((Replica, "catching_up", property(lambda self: ())),),
        scenes.mix_of(scenes.daemon_restarts, weather=Weather(loss=0.3), **KERNEL),
        "(4)",
    ),
    "new_daemon_clears_its_slot": Planted(
        ((Md, "inherit", _inherit_with_empty_slots),),
        scenes.mix_of(scenes.power_fails_after_restart, **KERNEL),
        "no bit set",
    ),
    "new_daemon_copies_on": Planted(
        ((Md, "inherit", _inherit_copying), (Md, "hold_still", lambda self: True)),
        scenes.mix_of(scenes.daemon_of_the_writer_restarts, **KERNEL),
        "(6)",
    ),
    "copying_of_a_dead_daemon_ignored": Planted(
        (
            (Keeper, "_all_answered", _all_heard_answered),
            (Keeper, "_others", _others_if_heard),
            (AppliedBy, "missing", _missing_if_heard),
        ),
        scenes.mix_of(scenes.daemon_of_the_writer_dies, **KERNEL),
        "(6)",
    ),
    "listed_life_starts_anew": Planted(
        ((Departures, "not_running", _started_anew),),
        scenes.mix_of(scenes.stopped_behind_its_back, **KERNEL),
        "(6)",
    ),
    "old_copy_is_taken_without_resync": Planted(
        ((arrays, "shares_last_copy", lambda _: False),),
        scenes.mix_of(assembling.old_copy_in_degraded_raid10, raid10=(3, 2, 1), bitmap=False),
        "no bit set",
    ),
    "replacement_lacks_the_bits_of_a_stopped_node": Planted(
        ((BitmapUse, "hands_on_bits", False),),
        scenes.mix_of(splitting.replaced_while_stopped, assume_clean=True),
        "acknowledged was",
    ),
    "a_pause_is_forgotten": Planted(
        ((ArrayState, "still", property(lambda self: self.readonly)),),
        scenes.mix_of(scenes.paused),
        "(6)",
    ),
    "joins_writable": Planted(
        ((MdArray, "follow", _joins_writable),),
        scenes.mix_of(scenes.read_only, trouble_us=12_000_000),
        "(4)",
    ),
    "added_again_before_all_released_it": Planted(
        ((Replica, "in_use", lambda self, array, device: False),),
        scenes.mix_of(scenes.comes_back_early),
        "(9)",
    ),
    "old_copy_is_re_added": Planted(
        (
            (Preparing, "_old_copy", lambda self, track, change, round_: ""),
            (shell, "_is_old_copy", lambda disk, effect: False),
        ),
        scenes.mix_of(scenes.old_copy_comes_back),
        "(3)",
    ),
    "slots_of_the_missing_are_taken": Planted(
        ((arrays, "_keep_slots", lambda state: state),),
        scenes.mix_of(scenes.last_write_on_a_missing_member, disks=3, trouble_us=7_000_000),
        "(6)",
    ),
    "stops_before_all_are_unused": Planted(
        ((Preparing, "_if_unused", lambda self, ask: ask),),
        scenes.mix_of(array_scenes.stop_while_mounted),
        "for a stop that",
    ),
    "exclusive_array_is_activated_twice": Planted(
        ((evaluation, "start_refusal", lambda state, change, name_of: ""),),
        scenes.mix_of(exclusive.second_activation),
        "(4) exclusive",
    ),
    "joins_where_it_is_stopped": Planted(
        ((ArrayState, "is_started_on", lambda self, node: self.active),),
        scenes.mix_of(array_scenes.writer_stops_in_resync),
        "which is stopped there",
    ),
    "abandoned_resync_is_announced_complete": Planted(
        ((keeper, "_known_complete", lambda state: state.size_sectors),),
        scenes.mix_of(array_scenes.writer_stops_in_resync, bitmap=False),
        "(6)",
    ),
    "crash_without_bitmap_is_not_resynced": Planted(
        ((arrays, "_resync_all", lambda state: state),),
        scenes.mix_of(array_scenes.crash_while_bitmap_is_added, bitmap=False),
        "(6)",
    ),
    "chunk_changes_under_a_bitmap": Planted(
        ((bitmaps, "_in_use", lambda state, change: ""),),
        scenes.mix_of(array_scenes.new_chunk_for_a_bitmap_in_use),
        "(7)",
    ),
    "pending_bitmap_is_trusted": Planted(
        ((ArrayState, "trusts_bitmap", ArrayState.writes_bitmap),),
        scenes.mix_of(array_scenes.crash_while_bitmap_is_added, bitmap=False),
        "(6)",
    ),
    "failed_by_hand_is_re_added": Planted(
        ((FailMember, "io_error", property(lambda self: True, lambda self, value: None)),),
        scenes.mix_of(readding.failed_by_hand_in_outage, quirks=Quirks(re_add_delay_ms=200)),
        "(3)",
    ),
    "split_resumes_node_by_node": Planted(
        ((Replica, "may_release", lambda self, key: key in self.applied),),
        scenes.mix_of(splitting.one_node_is_late),
        "(11)",
    ),
    "split_settles_over_writes_in_flight": Planted(
        ((Preparing, "_need_of_runners", lambda self, change, state: None),),
        scenes.mix_of(splitting.slow_member),
        "(11)",
    ),
    "snapshot_is_re_added": Planted(
        ((snapshots, "snapshot_refusal", lambda state, change, force: ""),),
        scenes.mix_of(splitting.re_added),
        "(11)",
    ),
    "members_are_erased": Planted(
        ((Evaluation, "_erase_refusal", lambda self, change, first: None),),
        scenes.mix_of(scenes.erases_members),
        "(3)",
    ),
    "refused_and_done_by_a_retry": Planted(
        ((commits, "REFUSED_MAX", 0),), scenes.mix_of(scenes.refused_too_early, disks=3), "(3)"
    ),
    "erased_while_in_use": Planted(
        ((Evaluation, "too_early", lambda self, track, change: ""),),
        scenes.mix_of(scenes.erases, disks=3),
        "(3)",
    ),
    "fenced_without_delay": Planted(
        ((Membership, "_delay_left_ms", lambda self, life: 0),),
        lambda: hiccups.mix_with(hiccups.pause),
        "needless fence",
    ),
    "fenced_for_a_routine_commit": Planted(
        ((AppliedBy, "must_go", AppliedBy.is_late),),
        lambda: hiccups.mix_with(hiccups.stalled_follower),
        "needless fence",
    ),
    "slow_votes_are_not_awaited": Planted(
        (
            (Election, "_is_storing_vote", lambda self: False),
            (Election, "counts_votes", lambda self: self.role == "candidate"),
        ),
        lambda: hiccups.mix_with(hiccups.slow_election),
        "elections do not end",
    ),
    "heartbeats_queue_behind_entries": Planted(
        ((hosts, "URGENT", ()),), lambda: hiccups.mix_with(hiccups.busy_takeover), "(9)"
    ),
    "never_hands_over_to_a_runner": Planted(
        ((Keeper, "_hand_over_to_a_runner", _never_hands_over),),
        scenes.mix_of(scenes.writer_without_disks, trouble_us=15_000_000),
        "(9)",
    ),
    "leaves_for_an_unreachable_last_copy": Planted(
        ((Departures, "_on_refused", _never_waits),),
        lambda: gate_worlds.mix_with("crossed", trouble_us=3_000_000),
        "leaves the array",
    ),
    "superblock_outage_has_no_retry_time": Planted(
        ((SuperblockOutages, "due", _due_at_once),),
        lambda: gate_worlds.mix_with("short", trouble_us=3_000_000),
        "short or a total outage",
    ),
    "superblock_outage_needs_no_mirror": Planted(
        ((outages, "survives_without", lambda state, *devices: True),),
        lambda: gate_worlds.mix_with("of_all"),
        "short or a total outage",
    ),
}
