"""The writer's state machine for a sync operation, driven step by step."""

from dataclasses import replace

import pytest

from mdcluster.core.config import NodeConfig
from mdcluster.core.effects import (
    Effect,
    LimitSync,
    MergeBits,
    SetBits,
    StartSync,
    StopSync,
    ZeroSlot,
)
from mdcluster.core.effects import Send as SendEffect
from mdcluster.core.env import Env
from mdcluster.core.events import BitsSet, SlotZeroed, SyncReached, SyncStopped
from mdcluster.core.messages import SuspendedRangeReport, SuspendRange, SuspendRangeAck
from mdcluster.core.model.array import ArrayState, RepairPolicy, SyncKind, SyncLimits
from mdcluster.core.model.changes import (
    AddMember,
    AddRunningNode,
    ArrayChange,
    Checkpoint,
    EndIncarnation,
    EndSync,
    FailMember,
    ReAddMember,
)
from mdcluster.core.model.ids import Incarnation, NodeId
from mdcluster.core.timing import Timing
from mdcluster.core.writer.sync.job import STUCK_AFTER_FAILURES, STUCK_RETRY_MS, SyncJob
from mdcluster.core.writer.sync.windows import resume_point
from tests.unit.core.samples import (
    ARRAY,
    MIB_SECTORS,
    N1,
    N2,
    N3,
    N4,
    A,
    C,
    apply_changes,
    begin_sync,
    new_member,
    running_array,
)

TIMING = Timing()
LIMITS = SyncLimits()
END = 64 * MIB_SECTORS


class SyncRig:
    """A sync on the writer N1. The test plays the driver and the other nodes."""

    def __init__(
        self,
        state: ArrayState,
        others: tuple[Incarnation, ...] = (N2, N3),
        *,
        start: int = 0,
        merge_all: bool = False,
        limits: SyncLimits = LIMITS,
        serial_suspend_nodes: tuple[Incarnation, ...] = (),
    ) -> None:
        self.env = Env(NodeConfig(N1, "one", TIMING, seed=1))
        self.env.now_ms = 1000
        self.state = state
        self.proposed: list[ArrayChange] = []
        self.job = SyncJob(
            self.env,
            limits,
            state,
            frozenset(others),
            start,
            merge_all,
            term=5,
            propose=self.proposed.append,
            serial_suspend=lambda incarnation: incarnation in serial_suspend_nodes,
        )
        self.sent: dict[NodeId, SuspendRange] = {}
        self.sends = 0

    def waits_for(self) -> str:
        wait = self.job.waiting()
        return wait.text if wait is not None else ""

    def take_effects(self) -> list[Effect]:
        """Return the driver's effects, and record each node's latest `SuspendRange` in `sent`."""
        kept: list[Effect] = []
        for effect in self.env.take_effects():
            if isinstance(effect, SendEffect) and isinstance(effect.message, SuspendRange):
                self.sent[effect.to] = effect.message
                self.sends += 1
            elif isinstance(
                effect, LimitSync | MergeBits | SetBits | StartSync | StopSync | ZeroSlot
            ):
                kept.append(effect)
        return kept

    def requested_range(self, incarnation: Incarnation) -> tuple[int, int]:
        """Return the range, in array sectors, that `incarnation` was last told to suspend."""
        message = self.sent[incarnation.node]
        return message.lo_sectors, message.hi_sectors

    def idle(self) -> bool:
        return self.job.is_fully_paused

    def ack(self, *incarnations: Incarnation, problem: str = "", idle=False) -> list[Effect]:
        """Make each of `incarnations` acknowledge the latest `SuspendRange` that was sent to it."""
        for incarnation in incarnations:
            m = self.sent[incarnation.node]
            self.job.on_suspend_ack(
                incarnation,
                SuspendRangeAck(
                    m.term, m.array, m.serial, m.lo_sectors, m.hi_sectors, problem, idle
                ),
            )
        return self.take_effects()

    def complete_bits(self, next_dirty: int = 0, problem: str = "") -> list[Effect]:
        self.job.on_bits_set(BitsSet(ARRAY, self.job.serial, next_dirty, problem))
        return self.take_effects()

    def complete_step(
        self,
        hi: int,
        *,
        copied: int = 10,
        planned: int = 10,
        next_dirty: int | None = None,
        problem: str = "",
        mismatched: int = 0,
        writes=None,
    ) -> list[Effect]:
        dirty = hi if next_dirty is None else next_dirty
        serial = self.job.serial
        self.job.on_sync_reached(
            SyncReached(ARRAY, serial, hi, planned, copied, dirty, problem, mismatched, writes)
        )
        return self.take_effects()

    def complete_stop(self) -> list[Effect]:
        self.job.on_sync_stopped(SyncStopped(ARRAY, self.job.serial))
        return self.take_effects()

    def advance(self, ms: int) -> list[Effect]:
        """Advance the clock by `ms`, and fire all timers that become due."""
        until_ms = self.env.now_ms + ms
        while (at_ms := self.env.timers.next_ms) is not None and at_ms <= until_ms:
            self.env.now_ms = max(self.env.now_ms, at_ms)
            for key in self.env.timers.take_due(self.env.now_ms):
                self.job.on_timer(key)
        self.env.now_ms = until_ms
        return self.take_effects()

    def begin(self) -> list[Effect]:
        self.job.begin()
        return self.take_effects()

    def complete_zeroing(self, effects: list[Effect]) -> list[Effect]:
        """Complete each `ZeroSlot` in turn, and return the effects that follow the last."""
        while effects and isinstance(effects[0], ZeroSlot):
            self.job.on_slot_zeroed(SlotZeroed(ARRAY, effects[0].incarnation, ""))
            effects = self.take_effects()
        return effects

    def begin_and_prepare(self) -> list[Effect]:
        """Begin the sync, complete its bitmap steps, and return the effects that follow."""
        effects = self.begin()
        while any(isinstance(effect, SetBits | MergeBits) for effect in effects):
            effects = self.complete_bits()
        return self.complete_zeroing(effects)

    def commit(self, *changes: ArrayChange) -> list[Effect]:
        self.state = apply_changes(self.state, *changes)
        self.job.on_state(self.state)
        return self.take_effects()


def limits_of(effects: list[Effect]) -> list[int]:
    return [effect.hi_sectors for effect in effects if isinstance(effect, LimitSync)]


def resync(level: int = 1, raid_disks: int = 2) -> ArrayState:
    return begin_sync(
        running_array(level=level, raid_disks=raid_disks, clean=False), SyncKind.RESYNC
    )


def recovery() -> ArrayState:
    return begin_sync(
        apply_changes(running_array(spares=1), FailMember(ARRAY, A, "")), SyncKind.RECOVER
    )


def re_add_recovery() -> ArrayState:
    back = apply_changes(running_array(), FailMember(ARRAY, A, ""), ReAddMember(ARRAY, A, "/dev/a"))
    return begin_sync(back, SyncKind.RECOVER)


def bitmap_resync() -> ArrayState:
    return begin_sync(
        apply_changes(running_array(N1, N2, N3, N4), EndIncarnation(ARRAY, N4)), SyncKind.BITMAP
    )


# --- bitmap steps before the copy --------------------------------------------------------------


def test_a_resync_sets_its_bits_before_it_starts() -> None:
    bench = SyncRig(resync(), start=4 * MIB_SECTORS)
    assert bench.begin() == [SetBits(ARRAY, 1, 4 * MIB_SECTORS, END)]
    assert bench.complete_bits(4 * MIB_SECTORS) == [
        StartSync(ARRAY, 1, SyncKind.RESYNC, 4 * MIB_SECTORS)
    ]


def test_a_sync_begins_where_md_may_copy_first() -> None:
    """md ignores the start position: it copies every dirty chunk whole, even below the start."""
    bench = SyncRig(resync(), (N2,), start=8 * MIB_SECTORS + 128)
    assert bench.begin() == [SetBits(ARRAY, 1, 8 * MIB_SECTORS + 128, END)]
    assert bench.complete_bits(8 * MIB_SECTORS + 128) == [
        StartSync(ARRAY, 1, SyncKind.RESYNC, 8 * MIB_SECTORS)
    ]
    assert bench.requested_range(N2) == (8 * MIB_SECTORS, 16 * MIB_SECTORS)
    bench = SyncRig(resync(), (N2,), start=8 * MIB_SECTORS)
    bench.begin()
    assert bench.complete_bits(5 * MIB_SECTORS) == [
        StartSync(ARRAY, 1, SyncKind.RESYNC, 5 * MIB_SECTORS)
    ]
    bench.ack(N2)
    bench.complete_step(13 * MIB_SECTORS, next_dirty=13 * MIB_SECTORS)
    assert (
        bench.requested_range(N2)[0] == 13 * MIB_SECTORS
    )  # the windows leave no gap above the start position


def test_while_a_role_is_vacant_the_first_window_begins_at_0_and_none_leaves_a_gap() -> None:
    """While a role is vacant, md marks each local write for copying, anywhere in the array."""
    state = apply_changes(
        running_array(N1, N2, N4, raid_disks=3), EndIncarnation(ARRAY, N4), FailMember(ARRAY, A, "")
    )
    bench = SyncRig(begin_sync(state, SyncKind.BITMAP), (N2,))
    bench.begin()
    start = bench.complete_zeroing(bench.complete_bits(next_dirty=20 * MIB_SECTORS))
    assert start == [StartSync(ARRAY, 1, SyncKind.BITMAP, 0)]
    assert bench.requested_range(N2) == (0, 28 * MIB_SECTORS)
    assert bench.ack(N2) == [LimitSync(ARRAY, 1, 28 * MIB_SECTORS)]
    assert bench.complete_step(28 * MIB_SECTORS, next_dirty=50 * MIB_SECTORS) == []
    bench.ack(N2)
    lo, hi = bench.requested_range(N2)
    assert lo == 28 * MIB_SECTORS and hi > 50 * MIB_SECTORS


def test_one_copy_left_needs_no_copying_of_bits() -> None:
    state = apply_changes(
        running_array(N1, N2, N4), EndIncarnation(ARRAY, N4), FailMember(ARRAY, A, "")
    )
    bench = SyncRig(begin_sync(state, SyncKind.BITMAP), (N2,))
    bench.begin()
    assert bench.complete_zeroing(bench.complete_bits(next_dirty=20 * MIB_SECTORS)) == []
    assert bench.proposed == [EndSync(ARRAY, 1, (N4,))]


def test_a_resync_never_skips_whatever_the_bitmap_says() -> None:
    bench = SyncRig(resync())
    bench.begin()
    bench.complete_bits(next_dirty=END)
    assert bench.job.progress() == (0, END)


def test_bits_that_cannot_be_set_are_tried_again_and_nothing_is_copied() -> None:
    bench = SyncRig(resync())
    bench.begin()
    assert bench.complete_bits(problem="EIO") == []
    assert "EIO" in bench.waits_for()
    assert bench.advance(TIMING.retry_min_ms - 1) == []
    assert bench.advance(1) == [SetBits(ARRAY, 1, 0, END)]
    assert bench.complete_bits() == [StartSync(ARRAY, 1, SyncKind.RESYNC, 0)]


def test_bits_of_dead_lives_are_merged_and_clean_ranges_need_no_window() -> None:
    bench = SyncRig(bitmap_resync())
    assert bench.begin() == [MergeBits(ARRAY, 1, (3,))]
    zero = bench.complete_bits(next_dirty=8 * MIB_SECTORS)
    assert zero == [ZeroSlot(ARRAY, N4, 3)]
    assert bench.complete_zeroing(zero) == [StartSync(ARRAY, 1, SyncKind.BITMAP, 8 * MIB_SECTORS)]
    assert bench.requested_range(N2) == (8 * MIB_SECTORS, 16 * MIB_SECTORS)


def test_a_takeover_of_a_bitmap_resync_merges_all_other_slots() -> None:
    assert SyncRig(bitmap_resync(), merge_all=True).begin() == [MergeBits(ARRAY, 1, (1, 2, 3))]


def test_the_next_writer_copies_a_newly_dirty_slot_from_the_start() -> None:
    """The previous writer copied N4's dirty chunks below 40 MiB, but none of N3's."""
    state = apply_changes(
        bitmap_resync(), Checkpoint(ARRAY, 1, 32 * MIB_SECTORS), EndIncarnation(ARRAY, N3)
    )
    bench = SyncRig(state, (N2,), start=40 * MIB_SECTORS, merge_all=True)
    assert bench.begin() == [MergeBits(ARRAY, 1, (1, 2, 3))]
    assert bench.complete_bits(problem="EIO") == []  # no slot is zeroed before the merge is durable
    assert bench.advance(TIMING.retry_min_ms) == [MergeBits(ARRAY, 1, (1, 2, 3))]
    assert bench.complete_bits(next_dirty=MIB_SECTORS) == [ZeroSlot(ARRAY, N3, 2)]
    assert bench.requested_range(N2) == (0, 0)  # no range is suspended before the slot is zeroed
    zero = [ZeroSlot(ARRAY, N3, 2)]
    assert bench.complete_zeroing([*zero]) == [StartSync(ARRAY, 1, SyncKind.BITMAP, MIB_SECTORS)]
    assert bench.requested_range(N2)[0] == MIB_SECTORS
    assert copy_all(bench, N2) == [StopSync(ARRAY, 1)]
    assert bench.proposed == [EndSync(ARRAY, 1, (N3, N4))]


def dirty_resync() -> ArrayState:
    state = apply_changes(running_array(N1, N2, N3, N4, clean=False), EndIncarnation(ARRAY, N4))
    return begin_sync(state, SyncKind.RESYNC)


def test_a_resync_also_copies_the_dirty_chunks_of_dead_nodes() -> None:
    """Below its checkpoint, the resync copies the dirty chunks and skips the clean ranges."""
    bench = SyncRig(dirty_resync(), (N2,), start=32 * MIB_SECTORS, merge_all=True)
    assert bench.begin() == [SetBits(ARRAY, 1, 32 * MIB_SECTORS, END)]
    assert bench.complete_bits(next_dirty=5 * MIB_SECTORS) == [MergeBits(ARRAY, 1, (1, 2, 3))]
    assert bench.complete_bits(next_dirty=5 * MIB_SECTORS) == [
        StartSync(ARRAY, 1, SyncKind.RESYNC, 5 * MIB_SECTORS)
    ]
    bench.ack(N2)
    # Once the resync reaches its checkpoint, the committed position covers all remaining chunks.
    zero: list[Effect] = [ZeroSlot(ARRAY, N4, 3)]
    assert bench.complete_step(13 * MIB_SECTORS, next_dirty=32 * MIB_SECTORS) == zero
    assert bench.complete_zeroing(zero) == []
    assert bench.requested_range(N2)[0] == 32 * MIB_SECTORS
    assert copy_all(bench, N2) == [StopSync(ARRAY, 1)]
    assert bench.proposed == [EndSync(ARRAY, 1, (N4,))]


def test_a_resync_that_begins_again_sets_the_bits_again_and_zeroes_nothing_twice() -> None:
    bench = SyncRig(dirty_resync(), (N2,))
    bench.begin_and_prepare()
    bench.ack(N2)
    assert bench.complete_step(8 * MIB_SECTORS, problem="EIO") == [StopSync(ARRAY, 1)]
    bench.complete_stop()
    assert bench.advance(TIMING.retry_min_ms) == [SetBits(ARRAY, 1, 0, END)]
    assert bench.complete_bits() == [MergeBits(ARRAY, 1, (3,))]
    assert bench.complete_bits() == [StartSync(ARRAY, 1, SyncKind.RESYNC, 0)]


def test_a_resync_resumed_at_its_end_merges_once() -> None:
    bench = SyncRig(dirty_resync(), (N2,), start=END)
    assert bench.begin() == [MergeBits(ARRAY, 1, (3,))]
    assert bench.complete_bits(next_dirty=END) == [ZeroSlot(ARRAY, N4, 3)]
    assert bench.complete_zeroing([ZeroSlot(ARRAY, N4, 3)]) == []
    assert bench.proposed == [EndSync(ARRAY, 1, (N4,))]


def test_a_re_added_member_gets_the_bits_of_all_slots() -> None:
    bench = SyncRig(re_add_recovery())
    assert bench.begin() == [MergeBits(ARRAY, 1, (0, 1, 2))]
    assert bench.complete_bits(next_dirty=MIB_SECTORS) == [StartSync(ARRAY, 1, SyncKind.RECOVER, 0)]
    assert (
        bench.requested_range(N2)[0] == 0
    )  # md also copies the writer's new writes, anywhere in the array
    hi = bench.requested_range(N2)[1]
    bench.ack(N2, N3)
    bench.complete_step(hi, next_dirty=END)
    assert (
        bench.requested_range(N2)[0] == hi
    )  # the windows leave no gap, although the rest is clean


def test_a_new_member_is_copied_from_its_start_without_bits() -> None:
    bench = SyncRig(recovery())
    assert bench.begin() == [StartSync(ARRAY, 1, SyncKind.RECOVER, 0)]
    bench.ack(N2, N3)
    bench.complete_step(8 * MIB_SECTORS, next_dirty=END)
    assert bench.job.progress() == (8 * MIB_SECTORS, END)


# --- windows and their confirmation ------------------------------------------------------------


def test_nothing_is_copied_before_every_other_node_has_confirmed() -> None:
    bench = SyncRig(resync())
    assert limits_of(bench.begin_and_prepare()) == []
    assert bench.requested_range(N2) == bench.requested_range(N3) == (0, 8 * MIB_SECTORS)
    assert bench.ack(N2) == []
    assert "node3 (no answer)" in bench.waits_for()
    assert bench.ack(N3) == [LimitSync(ARRAY, 1, 8 * MIB_SECTORS)]


def test_an_ack_counts_only_for_the_exact_request_and_node() -> None:
    bench = SyncRig(resync(), (N2,))
    bench.begin_and_prepare()
    m = bench.sent[N2.node]
    good = SuspendRangeAck(m.term, m.array, m.serial, m.lo_sectors, m.hi_sectors, "")
    stranger = Incarnation(N2.node, "another boot")
    for sender, ack in (
        (N4, good),
        (stranger, good),
        (N2, replace(good, term=4)),
        (N2, replace(good, serial=good.serial - 1)),
        (N2, replace(good, hi_sectors=good.hi_sectors - 8)),
        (N2, replace(good, lo_sectors=8)),
    ):
        bench.job.on_suspend_ack(sender, ack)
        assert bench.take_effects() == []
    bench.job.on_suspend_ack(N2, good)
    assert bench.take_effects() == [LimitSync(ARRAY, 1, 8 * MIB_SECTORS)]


def test_without_other_nodes_nobody_is_asked() -> None:
    bench = SyncRig(resync(), ())
    assert limits_of(bench.begin_and_prepare()) == [8 * MIB_SECTORS]


def test_the_next_window_is_announced_while_one_is_copied() -> None:
    bench = SyncRig(resync(), (N2,))
    bench.begin_and_prepare()
    bench.ack(N2)
    assert bench.requested_range(N2) == (
        0,
        16 * MIB_SECTORS,
    )  # the request still covers the current window
    assert bench.ack(N2) == []  # the next window waits until the current window is copied
    assert limits_of(bench.complete_step(8 * MIB_SECTORS)) == [16 * MIB_SECTORS]
    assert (
        bench.requested_range(N2)[0] == 8 * MIB_SECTORS
    )  # the completed window is no longer suspended
    assert bench.sent[N2.node].complete_sectors == 8 * MIB_SECTORS


def test_an_announced_window_is_not_copied_before_it_is_confirmed() -> None:
    bench = SyncRig(resync(), (N2, N3))
    bench.begin_and_prepare()
    bench.ack(N2, N3)
    bench.ack(N2)
    assert limits_of(bench.complete_step(8 * MIB_SECTORS)) == []
    assert bench.requested_range(N2) == (
        8 * MIB_SECTORS,
        16 * MIB_SECTORS,
    )  # the completed window is no longer suspended
    assert bench.ack(N2) == []
    assert bench.ack(N3) == [LimitSync(ARRAY, 1, 16 * MIB_SECTORS)]


def test_a_blocked_failed_write_stops_all_copying_until_it_is_unblocked() -> None:
    bench = SyncRig(resync(), (N2,))
    bench.begin_and_prepare()
    assert bench.ack(N2, problem="failure pending") == []
    assert "node2 (failure pending)" in bench.waits_for()
    before = bench.sends
    assert bench.advance(TIMING.retry_min_ms) == []
    assert bench.sends == before + 1  # the request was resent
    assert bench.ack(N2, problem="failure pending") == []
    bench.advance(2 * TIMING.retry_min_ms)
    assert bench.ack(N2) == [LimitSync(ARRAY, 1, 8 * MIB_SECTORS)]


def test_serially_suspending_nodes_take_turns() -> None:
    bench = SyncRig(resync(), (N2, N3), serial_suspend_nodes=(N1, N2, N3))
    bench.begin_and_prepare()
    assert set(bench.sent) == {N1.node}  # the writer first lifts its own suspended range
    bench.ack(N1)
    assert N3.node not in bench.sent
    bench.ack(N2, problem="failure pending")  # a negative reply also ends N2's turn
    assert bench.requested_range(N3) == (0, 8 * MIB_SECTORS)
    assert limits_of(bench.ack(N3)) == []
    first = bench.sent[N3.node]
    assert limits_of(bench.ack(N2)) == []  # a late reply to N2's first turn does not count
    bench.advance(bench.env.timing.retry_max_ms)
    assert limits_of(bench.ack(N2)) == [8 * MIB_SECTORS]
    assert bench.requested_range(N2) == (0, 16 * MIB_SECTORS) and bench.sent[N3.node] is first
    bench.job.on_node_left(N2)  # N2 is fenced, which ends its turn
    bench.take_effects()
    assert bench.requested_range(N3) == (0, 16 * MIB_SECTORS)


def test_lifting_ranges_takes_turns_and_outlasts_the_sync() -> None:
    bench = SyncRig(recovery(), (N2, N3), serial_suspend_nodes=(N1, N2, N3))
    bench.begin_and_prepare()
    bench.ack(N1)
    for _ in range(60):
        for incarnation in (N1, N2, N3):
            for hi in limits_of(bench.ack(incarnation) if incarnation.node in bench.sent else []):
                bench.complete_step(hi)
        if bench.proposed:
            break
    assert bench.proposed == [EndSync(ARRAY, 1)]
    bench.commit(EndSync(ARRAY, 1))
    for incarnation in (N1, N2, N3):
        assert bench.requested_range(incarnation) == (0, 0) and not bench.job.done
        assert "at a time" in bench.waits_for()
        bench.ack(incarnation)
    assert bench.job.done


def test_each_serially_suspending_node_has_its_own_deadline() -> None:
    """With one shared deadline, a resync could never begin on enough slow nodes."""
    bench = SyncRig(resync(), (N2, N3), serial_suspend_nodes=(N2, N3))
    bench.begin_and_prepare()
    bench.advance(TIMING.hold_deadline_ms - 1000)
    assert bench.ack(N2) == []
    bench.advance(TIMING.hold_deadline_ms - 1000)
    assert limits_of(bench.ack(N3)) == [8 * MIB_SECTORS]


def test_suspend_requests_are_resent_with_backoff() -> None:
    bench = SyncRig(resync(), (N2,))
    bench.begin_and_prepare()
    for wait_ms in (50, 100, 200, 400, 800):
        before = bench.sends
        bench.advance(wait_ms - 1)
        assert bench.sends == before
        bench.advance(1)
        assert bench.sends == before + 1


def test_a_range_not_confirmed_in_time_is_lifted_and_retried() -> None:
    bench = SyncRig(resync(), (N2, N3))
    bench.begin_and_prepare()
    bench.ack(N2)
    old = bench.sent[N2.node]
    while bench.requested_range(N2) != (0, 0):
        bench.advance(10)
        assert bench.env.now_ms < 1000 + 2 * TIMING.hold_deadline_ms
    assert "not suspend writes in time" in bench.waits_for()
    assert bench.sent[N2.node].serial > old.serial
    bench.advance(TIMING.retry_min_ms)
    assert bench.requested_range(N2) == (0, 8 * MIB_SECTORS)
    assert bench.ack(N2) == []  # all nodes must confirm the new request
    assert bench.ack(N3) == [LimitSync(ARRAY, 1, 8 * MIB_SECTORS)]


def test_raid10_suspends_whole_stripes_in_array_sectors() -> None:
    bench = SyncRig(resync(level=10, raid_disks=4), (N2,))
    assert bench.begin() == [SetBits(ARRAY, 1, 0, END)]
    bench.complete_bits()
    assert bench.requested_range(N2) == (0, 16 * MIB_SECTORS)
    assert bench.ack(N2) == [LimitSync(ARRAY, 1, 8 * MIB_SECTORS)]


def test_a_clean_range_is_skipped_and_counts_as_complete() -> None:
    bench = SyncRig(bitmap_resync(), (N2,))
    bench.begin_and_prepare()
    bench.ack(N2)
    assert bench.complete_step(8 * MIB_SECTORS, next_dirty=40 * MIB_SECTORS) == []
    assert bench.requested_range(N2)[0] == 40 * MIB_SECTORS
    assert bench.sent[N2.node].complete_sectors == 40 * MIB_SECTORS
    assert limits_of(bench.ack(N2)) == [
        50 * MIB_SECTORS
    ]  # the window grew, because the last was fast


def test_a_clean_range_that_was_announced_stays_suspended() -> None:
    bench = SyncRig(bitmap_resync(), (N2,))
    bench.begin_and_prepare()
    bench.ack(N2)
    bench.ack(N2)
    assert bench.complete_step(8 * MIB_SECTORS, next_dirty=12 * MIB_SECTORS) == [
        LimitSync(ARRAY, 1, 16 * MIB_SECTORS)
    ]
    assert bench.requested_range(N2)[0] == 8 * MIB_SECTORS


@pytest.mark.parametrize(
    ("step", "words"),
    [
        ({"problem": "gate shut"}, "gate shut"),
        ({"copied": 9}, "9 sectors copied of 10"),
    ],
)
def test_a_window_that_was_not_wholly_copied_is_copied_again(
    step: dict[str, int | str], words: str
) -> None:
    bench = SyncRig(resync(), (N2,))
    bench.begin_and_prepare()
    bench.ack(N2)
    assert bench.complete_step(8 * MIB_SECTORS, **step) == [StopSync(ARRAY, 1)]  # type: ignore[arg-type]
    assert bench.requested_range(N2) == (
        0,
        16 * MIB_SECTORS,
    )  # the range stays suspended until md has stopped
    assert bench.complete_stop() == []
    assert bench.requested_range(N2) == (0, 0)
    assert words in bench.waits_for()
    assert bench.advance(TIMING.retry_min_ms) == [SetBits(ARRAY, 1, 0, END)]
    assert bench.complete_bits() == [StartSync(ARRAY, 1, SyncKind.RESYNC, 0)]
    assert bench.job.progress() == (0, END)


def test_a_step_that_ends_at_the_wrong_position_is_not_complete() -> None:
    bench = SyncRig(resync(), (N2,))
    bench.begin_and_prepare()
    bench.ack(N2)
    assert bench.complete_step(4 * MIB_SECTORS) == [StopSync(ARRAY, 1)]
    assert bench.job.progress() == (0, END)


def test_a_repeatedly_failing_sync_is_reported_and_slows_down() -> None:
    bench = SyncRig(resync(), ())
    bench.begin_and_prepare()
    for _ in range(STUCK_AFTER_FAILURES):
        assert bench.complete_step(8 * MIB_SECTORS, problem="EIO") == [StopSync(ARRAY, 1)]
        bench.complete_stop()
        bench.advance(TIMING.retry_max_ms)
        bench.complete_bits()
    assert "failed 8 times: EIO" in bench.waits_for()
    assert bench.advance(TIMING.retry_max_ms) == [SetBits(ARRAY, 1, 0, END)]
    for wait_ms in (8_000, 16_000, 32_000, STUCK_RETRY_MS, STUCK_RETRY_MS):
        bench.complete_bits()
        bench.complete_step(8 * MIB_SECTORS, problem="EIO")
        bench.complete_stop()
        assert bench.advance(wait_ms - 1) == []
        assert bench.advance(1) == [SetBits(ARRAY, 1, 0, END)]


def test_events_of_another_sync_change_nothing() -> None:
    bench = SyncRig(resync(), ())
    bench.begin_and_prepare()
    bench.job.on_sync_reached(SyncReached(ARRAY, 7, 8 * MIB_SECTORS, 1, 1, 8 * MIB_SECTORS, ""))
    bench.job.on_bits_set(BitsSet(ARRAY, 7, 0, ""))
    bench.job.on_sync_stopped(SyncStopped(ARRAY, 7))
    assert bench.take_effects() == [] and bench.job.progress() == (0, END)


# --- window size, speed and checkpoints --------------------------------------------------------


def test_windows_shrink_when_writes_are_suspended_too_long_and_grow_again() -> None:
    bench = SyncRig(resync(), ())
    bench.begin_and_prepare()
    bench.advance(4 * TIMING.hold_target_ms)
    bench.complete_step(8 * MIB_SECTORS)
    bench.advance(4 * TIMING.hold_target_ms)
    small = limits_of(bench.complete_step(16 * MIB_SECTORS))[0] - 16 * MIB_SECTORS
    assert small < 8 * MIB_SECTORS
    position = 16 * MIB_SECTORS
    sizes = [small]
    while position + sizes[-1] < END:
        position += sizes[-1]
        bench.advance(1)
        sizes.append(limits_of(bench.complete_step(position))[0] - position)
    assert min(sizes) < small and sizes[-2] > min(sizes)
    assert all(LIMITS.window_min_sectors <= s <= LIMITS.window_max_sectors for s in sizes[:-1])


def test_a_speed_limit_lifts_each_window_before_it_pauses() -> None:
    bench = SyncRig(resync(), (N2,), limits=SyncLimits(speed_max_kib=32768))
    bench.begin_and_prepare()
    assert bench.ack(N2) == [LimitSync(ARRAY, 1, 8 * MIB_SECTORS)]
    assert bench.requested_range(N2) == (0, 8 * MIB_SECTORS)  # no window is announced ahead
    bench.advance(100)
    assert bench.complete_step(8 * MIB_SECTORS) == []
    assert bench.requested_range(N2) == (0, 0)
    assert "is pausing for 150 ms: speed limit" in bench.waits_for()
    bench.advance(149)
    assert bench.requested_range(N2) == (0, 0)
    bench.advance(1)
    assert bench.requested_range(N2)[0] == 8 * MIB_SECTORS


def test_a_speed_limit_counts_the_wait_for_confirmations():
    bench = SyncRig(resync(), (N2,), limits=SyncLimits(speed_max_kib=32768))
    bench.begin_and_prepare()
    bench.advance(30)
    bench.ack(N2)
    bench.complete_step(8 * MIB_SECTORS)
    assert "is pausing for 220 ms: speed limit" in bench.waits_for()


@pytest.mark.parametrize(
    ("follower_idle", "own_writes", "grows"), [(True, 0, True), (False, 0, False), (True, 1, False)]
)
def test_windows_grow_only_while_every_node_is_idle(follower_idle, own_writes, grows):
    bench = SyncRig(resync(), (N2,))
    bench.begin_and_prepare()
    for _ in range(2):  # confirm the first window and the next
        bench.ack(N2, idle=follower_idle)
    bench.advance(100)
    bench.complete_step(
        8 * MIB_SECTORS, copied=8 * MIB_SECTORS, planned=8 * MIB_SECTORS, writes=own_writes
    )
    assert bench.requested_range(N2) == (8 * MIB_SECTORS, (48 if grows else 24) * MIB_SECTORS)


def rig_with_lead(state=None):
    """Return a bench with idle nodes that has copied one 8 MiB window, and the next effects."""
    bench = SyncRig(state or resync(), (N2,), limits=SyncLimits(window_max_sectors=8 * MIB_SECTORS))
    bench.begin_and_prepare()
    for _ in range(2):
        bench.ack(N2, idle=True)
    return bench, bench.complete_step(8 * MIB_SECTORS, writes=0)


def test_a_lead_is_given_only_once_it_is_confirmed():
    bench, effects = rig_with_lead()
    assert effects == [LimitSync(ARRAY, 1, 12 * MIB_SECTORS, 16 * MIB_SECTORS)]
    assert bench.requested_range(N2) == (8 * MIB_SECTORS, 24 * MIB_SECTORS)
    assert bench.complete_step(12 * MIB_SECTORS, writes=0) == [
        LimitSync(ARRAY, 1, 16 * MIB_SECTORS)
    ]


def test_a_pause_waits_for_the_lead():
    bench, _ = rig_with_lead()
    bench.ack(N2, idle=True)
    bench.job.pause("a node joins")
    assert bench.complete_step(12 * MIB_SECTORS, writes=0) == [
        LimitSync(ARRAY, 1, 16 * MIB_SECTORS)
    ]
    assert not bench.idle() and bench.requested_range(N2) == (12 * MIB_SECTORS, 24 * MIB_SECTORS)
    assert bench.complete_step(16 * MIB_SECTORS, writes=0) == []
    assert bench.idle() and bench.requested_range(N2) == (0, 0)


def test_a_failed_step_keeps_its_lead_suspended_until_md_has_stopped():
    bench, _ = rig_with_lead()
    assert bench.complete_step(12 * MIB_SECTORS, problem="read error") == [StopSync(ARRAY, 1)]
    assert bench.requested_range(N2) == (8 * MIB_SECTORS, 24 * MIB_SECTORS)
    bench.complete_stop()
    assert bench.requested_range(N2) == (0, 0)


def test_a_check_has_no_lead():
    state = begin_sync(running_array(), SyncKind.CHECK)
    assert rig_with_lead(state)[1] == [LimitSync(ARRAY, 1, 16 * MIB_SECTORS)]


def test_a_speed_limit_counts_nothing_that_is_clean() -> None:
    """Otherwise a re-added member would take as long to recover as a new member."""
    bench = SyncRig(re_add_recovery(), (N2,), limits=SyncLimits(speed_max_kib=32768))
    bench.begin()
    bench.complete_bits(next_dirty=48 * MIB_SECTORS)
    assert bench.ack(N2) == [
        LimitSync(ARRAY, 1, 56 * MIB_SECTORS)
    ]  # the window starts at 0, not at 48 MiB
    bench.complete_step(56 * MIB_SECTORS)
    assert "is pausing for 250 ms: speed limit" in bench.waits_for()


def test_checkpoints_come_with_time_and_never_exceed_what_is_complete() -> None:
    bench = SyncRig(resync(), ())
    bench.begin_and_prepare()
    bench.complete_step(8 * MIB_SECTORS)
    assert bench.proposed == []
    bench.advance(TIMING.checkpoint_ms)
    bench.complete_step(16 * MIB_SECTORS)
    assert bench.proposed == [Checkpoint(ARRAY, 1, 16 * MIB_SECTORS)]
    bench.advance(TIMING.checkpoint_ms)
    bench.complete_step(16 * MIB_SECTORS + 4 * MIB_SECTORS)
    assert len(bench.proposed) == 1  # the first checkpoint is not yet committed
    bench.commit(Checkpoint(ARRAY, 1, 16 * MIB_SECTORS))
    bench.advance(TIMING.checkpoint_ms)
    complete = bench.job.progress()[0]
    bench.complete_step(complete + 2 * MIB_SECTORS)
    assert all(c.position_sectors <= bench.job.progress()[0] for c in checkpoints(bench))


@pytest.mark.parametrize("kind", [SyncKind.CHECK, SyncKind.REPAIR])
def test_a_check_suspends_writes_and_counts_mismatches(kind: SyncKind) -> None:
    bench = SyncRig(begin_sync(running_array(), kind))
    policy = RepairPolicy(by_majority=True, saves=True) if kind is SyncKind.REPAIR else None
    assert bench.begin() == [StartSync(ARRAY, 1, kind, 0, policy)]  # Both ignore the bitmaps.
    assert bench.requested_range(N2) == bench.requested_range(N3) == (0, 8 * MIB_SECTORS)
    assert bench.ack(N2) == []
    assert limits_of(bench.ack(N3)) == [8 * MIB_SECTORS]
    bench.ack(N2, N3)
    bench.advance(TIMING.checkpoint_ms)
    bench.complete_step(8 * MIB_SECTORS, mismatched=24)
    assert bench.proposed == [Checkpoint(ARRAY, 1, 8 * MIB_SECTORS, 24)]
    bench.ack(N2, N3)
    bench.complete_step(
        16 * MIB_SECTORS, mismatched=8, copied=9
    )  # an incomplete window's count is discarded
    bench.complete_stop()
    bench.advance(1000)
    for _ in range(40):
        allowed = limits_of(bench.ack(N2, N3))
        for hi in allowed:
            bench.complete_step(hi)
    assert EndSync(ARRAY, 1, (), 24) in bench.proposed


def test_a_new_writer_resumes_a_check_at_its_checkpoint() -> None:
    state = apply_changes(
        begin_sync(running_array(), SyncKind.CHECK), Checkpoint(ARRAY, 1, 8 * MIB_SECTORS, 3)
    )
    told = SuspendedRangeReport(ARRAY, 1, 0, 0, 32 * MIB_SECTORS)
    assert resume_point(state, [told, told]) == 8 * MIB_SECTORS
    bench = SyncRig(state, (), start=8 * MIB_SECTORS, merge_all=True)
    assert bench.begin()[0] == StartSync(ARRAY, 1, SyncKind.CHECK, 8 * MIB_SECTORS)


def checkpoints(bench: SyncRig) -> list[Checkpoint]:
    return [c for c in bench.proposed if isinstance(c, Checkpoint)]


# --- changes of nodes, members and writer during a sync ----------------------------------------


def test_a_fenced_node_is_waited_for_no_more() -> None:
    bench = SyncRig(resync(), (N2, N3))
    bench.begin_and_prepare()
    bench.ack(N2)
    bench.job.on_node_left(N3)
    assert bench.take_effects() == [LimitSync(ARRAY, 1, 8 * MIB_SECTORS)]


def test_a_node_that_joins_confirms_the_present_window_before_the_next_step() -> None:
    bench = SyncRig(resync(), (N2,))
    bench.begin_and_prepare()
    bench.ack(N2)
    bench.job.on_joined(N4)
    bench.take_effects()
    assert bench.requested_range(N4) == bench.requested_range(N2) == (0, 16 * MIB_SECTORS)
    bench.ack(N2)
    assert bench.complete_step(8 * MIB_SECTORS) == []
    assert limits_of(bench.ack(N2)) == []
    assert limits_of(bench.ack(N4)) == [16 * MIB_SECTORS]


def test_a_paused_sync_finishes_its_window_and_lifts_the_range() -> None:
    bench = SyncRig(resync(), (N2,))
    bench.begin_and_prepare()
    bench.ack(N2)
    bench.job.pause("node4 joins")
    assert not bench.idle()  # a window is being copied
    assert bench.ack(N2) == []
    assert bench.complete_step(8 * MIB_SECTORS) == []
    assert bench.idle() and bench.requested_range(N2) == (0, 0)
    assert "node4 joins" in bench.waits_for()
    bench.commit(AddRunningNode(ARRAY, N4))
    bench.job.on_joined(N4)
    bench.job.resume("node4 joins")
    bench.take_effects()
    assert not bench.idle()
    assert bench.ack(N2) == []
    assert limits_of(bench.ack(N4)) != []


def test_stepping_down_stops_the_copy_and_keeps_the_ranges_suspended() -> None:
    bench = SyncRig(resync(), (N2,))
    bench.begin_and_prepare()
    bench.ack(N2)
    bench.job.stop()
    assert bench.take_effects() == [StopSync(ARRAY, 1)]
    assert bench.requested_range(N2) == (0, 16 * MIB_SECTORS)
    assert bench.env.timers.next_ms is None
    assert bench.complete_step(8 * MIB_SECTORS) == []
    assert bench.ack(N2) == []
    assert bench.job.done
    assert bench.job.report().complete_sectors == 0


@pytest.mark.parametrize("answered", [True, False])
def test_a_member_change_restarts_the_sync_at_the_complete_position(answered: bool) -> None:
    bench = SyncRig(resync(raid_disks=3), (N2,))
    bench.begin_and_prepare()
    bench.ack(N2)
    bench.ack(N2)
    bench.complete_step(8 * MIB_SECTORS)
    assert bench.commit(FailMember(ARRAY, C, "")) == [StopSync(ARRAY, 1)]
    assert bench.requested_range(N2)[0] == 8 * MIB_SECTORS  # md may still be copying the window
    if answered:
        bench.complete_step(16 * MIB_SECTORS, problem="interrupted")
    assert bench.requested_range(N2)[0] == 8 * MIB_SECTORS
    bench.complete_stop()
    assert bench.requested_range(N2) == (0, 0)
    assert bench.advance(1) == [SetBits(ARRAY, 1, 8 * MIB_SECTORS, END)]
    assert bench.complete_bits(8 * MIB_SECTORS) == [
        StartSync(ARRAY, 1, SyncKind.RESYNC, 0)
    ]  # a role is vacant
    assert bench.requested_range(N2) == (0, 18 * MIB_SECTORS)


def test_a_new_spare_does_not_disturb_a_resync() -> None:
    bench = SyncRig(resync(), (N2,))
    bench.begin_and_prepare()
    bench.ack(N2)
    assert bench.commit(AddMember(ARRAY, new_member(C))) == []


def test_a_recovery_ends_when_its_target_fails() -> None:
    bench = SyncRig(recovery(), (N2,))
    bench.begin_and_prepare()
    bench.ack(N2)
    assert bench.commit(FailMember(ARRAY, C, "")) == [StopSync(ARRAY, 1)]
    assert bench.job.done and bench.requested_range(N2) == (0, 0)


# --- ending a sync -----------------------------------------------------------------------------


def copy_all(bench: SyncRig, *incarnations: Incarnation) -> list[Effect]:
    """Confirm and copy all remaining windows, and return the effects of the last step."""
    effects = bench.ack(*incarnations)
    for _ in range(100):
        ends = limits_of(effects)
        effects = bench.complete_step(ends[-1]) if ends else bench.ack(*incarnations)
        if bench.job.progress()[0] == END:
            return effects
    raise AssertionError("the pass does not come to its end")


def test_a_resync_ends_with_its_commit() -> None:
    bench = SyncRig(resync(), (N2,))
    bench.begin_and_prepare()
    assert copy_all(bench, N2) == [StopSync(ARRAY, 1)]
    assert bench.requested_range(N2) == (0, 0)
    assert bench.proposed == [EndSync(ARRAY, 1)]
    bench.advance(TIMING.retry_max_ms)
    assert bench.proposed == [EndSync(ARRAY, 1)] * 2  # the proposal is repeated until committed
    bench.commit(EndSync(ARRAY, 1))
    assert bench.job.done and bench.env.timers.next_ms is None


def test_a_recovery_ends_only_while_all_nodes_suspend_the_whole_array() -> None:
    bench = SyncRig(recovery(), (N2, N3))
    bench.begin_and_prepare()
    assert copy_all(bench, N2, N3) == [StopSync(ARRAY, 1)]
    assert (
        bench.requested_range(N1)
        == bench.requested_range(N2)
        == bench.requested_range(N3)
        == (0, END)
    )
    bench.ack(N2, N3)
    assert bench.proposed == []
    bench.ack(N1)
    assert bench.proposed == [EndSync(ARRAY, 1)]
    bench.advance(10 * TIMING.hold_deadline_ms)
    assert bench.requested_range(N2) == (
        0,
        END,
    )  # the range stays suspended until `EndSync` is committed
    bench.commit(EndSync(ARRAY, 1))
    assert bench.job.done
    assert (
        bench.requested_range(N1)
        == bench.requested_range(N2)
        == bench.requested_range(N3)
        == (0, 0)
    )


def test_an_unconfirmed_final_suspension_is_lifted_and_retried() -> None:
    bench = SyncRig(recovery(), (N2, N3))
    bench.begin_and_prepare()
    copy_all(bench, N2, N3)
    bench.ack(N1, N2)
    while bench.requested_range(N2) != (0, 0):
        bench.advance(10)
        assert bench.env.now_ms < 1000 + 2 * TIMING.hold_deadline_ms
    assert bench.requested_range(N1) == (0, 0) and bench.proposed == []
    bench.advance(TIMING.retry_min_ms)
    bench.ack(N1, N2, N3)
    assert bench.proposed == [EndSync(ARRAY, 1)]


def test_slots_are_zeroed_one_by_one_once_their_bits_are_durable_and_before_any_copying() -> None:
    state = apply_changes(
        running_array(N1, N2, N3, N4), EndIncarnation(ARRAY, N4), EndIncarnation(ARRAY, N3)
    )
    bench = SyncRig(begin_sync(state, SyncKind.BITMAP), (N2,))
    assert bench.begin() == [MergeBits(ARRAY, 1, (2, 3))]
    bench.job.on_slot_zeroed(SlotZeroed(ARRAY, N3, ""))  # an unrequested result is ignored
    assert bench.take_effects() == []
    assert bench.complete_bits() == [ZeroSlot(ARRAY, N3, 2)]
    bench.job.on_slot_zeroed(SlotZeroed(ARRAY, N4, ""))
    assert bench.take_effects() == []
    bench.job.on_slot_zeroed(SlotZeroed(ARRAY, N3, "EIO"))
    assert bench.take_effects() == []
    assert "cannot clear the bitmap of node3: EIO" in bench.waits_for()
    assert bench.advance(TIMING.retry_min_ms) == [ZeroSlot(ARRAY, N3, 2)]
    bench.job.on_slot_zeroed(SlotZeroed(ARRAY, N3, ""))
    assert bench.take_effects() == [ZeroSlot(ARRAY, N4, 3)]
    assert bench.requested_range(N2) == (0, 0)  # no range is suspended before all slots are zeroed
    bench.job.on_slot_zeroed(SlotZeroed(ARRAY, N4, ""))
    assert bench.take_effects() == [StartSync(ARRAY, 1, SyncKind.BITMAP, 0)]
    assert copy_all(bench, N2) == [StopSync(ARRAY, 1)]
    assert bench.proposed == [EndSync(ARRAY, 1, (N3, N4))]


def test_a_member_failure_during_zeroing_restarts_the_sync_at_0() -> None:
    """The failure leaves a role vacant, so md may copy the writer's new writes anywhere."""
    state = apply_changes(running_array(N1, N2, N4, raid_disks=3), EndIncarnation(ARRAY, N4))
    bench = SyncRig(begin_sync(state, SyncKind.BITMAP), (N2,))
    bench.begin()
    assert bench.complete_bits(next_dirty=20 * MIB_SECTORS) == [ZeroSlot(ARRAY, N4, 2)]
    bench.job.on_slot_zeroed(SlotZeroed(ARRAY, N4, "EIO"))
    bench.commit(FailMember(ARRAY, C, ""))
    assert bench.advance(TIMING.retry_min_ms) == [MergeBits(ARRAY, 1, (2,))]
    zero = bench.complete_bits(next_dirty=20 * MIB_SECTORS)
    assert bench.complete_zeroing(zero) == [StartSync(ARRAY, 1, SyncKind.BITMAP, 0)]
    assert bench.requested_range(N2)[0] == 0


def test_nothing_dirty_needs_no_window_but_the_slots_are_zeroed() -> None:
    bench = SyncRig(bitmap_resync(), (N2,))
    bench.begin()
    zero = bench.complete_bits(next_dirty=END)
    assert zero == [ZeroSlot(ARRAY, N4, 3)]
    assert bench.proposed == []
    assert bench.complete_zeroing(zero) == []
    assert bench.proposed == [EndSync(ARRAY, 1, (N4,))]


def test_a_crash_during_the_sync_is_left_to_the_next_sync() -> None:
    bench = SyncRig(bitmap_resync(), (N2, N3))
    bench.begin_and_prepare()
    bench.ack(N2, N3)
    assert bench.complete_step(8 * MIB_SECTORS) == []
    bench.job.on_node_left(N3)
    assert bench.commit(EndIncarnation(ARRAY, N3)) == []
    assert copy_all(bench, N2) == [StopSync(ARRAY, 1)]
    assert bench.proposed == [EndSync(ARRAY, 1, (N4,))]


def test_a_sync_resumed_at_its_end_only_ends() -> None:
    bench = SyncRig(resync(), (N2,), start=END)
    assert bench.begin() == []
    assert bench.proposed == [EndSync(ARRAY, 1)]


def test_stopping_the_array_locally_stops_its_sync() -> None:
    bench = SyncRig(resync(), ())
    bench.begin_and_prepare()
    bench.job.on_state(replace(bench.state, running=(N2,)))
    assert bench.take_effects() == [StopSync(ARRAY, 1)] and bench.job.done
