"""A small random simulation of sync operations.

Messages are lost, duplicated and reordered. Writes fail, nodes crash, leave or join, and the writer
role moves. The checks use the simulated disks and md, not the state of the code under test.
"""

import random
from collections import Counter
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mdcluster.core.config import NodeConfig
from mdcluster.core.effects import (
    Effect,
    LimitSync,
    MergeBits,
    SetBits,
    SetSuspendedRange,
    StartSync,
    StopSync,
    ZeroSlot,
)
from mdcluster.core.effects import Send as SendEffect
from mdcluster.core.env import Env
from mdcluster.core.events import BitsSet, RangeSuspended, SlotZeroed, SyncReached, SyncStopped
from mdcluster.core.leader.sync.job import SyncJob
from mdcluster.core.leader.sync.windows import resume_point
from mdcluster.core.local.suspensions import Suspensions
from mdcluster.core.messages import SuspendRange, SuspendRangeAck
from mdcluster.core.model.array import ArrayState, MemberState, SyncKind, SyncLimits
from mdcluster.core.model.changes import (
    AddRunningNode,
    ArrayChange,
    BeginSync,
    Checkpoint,
    EndIncarnation,
    EndSync,
    FailMember,
    RemoveRunningNode,
    ReplaceMember,
)
from mdcluster.core.model.ids import Incarnation
from mdcluster.core.rules.arrays import Refused, apply_change
from mdcluster.core.rules.geometry import (
    array_size_sectors,
    has_redundancy,
    needs_sync,
    range_to_suspend,
    sync_end_sectors,
)
from mdcluster.core.timing import Timing
from tests.unit.core.samples import (
    ARRAY,
    MIB_SECTORS,
    N1,
    N2,
    N3,
    N4,
    A,
    apply_changes,
    begin_sync,
    running_array,
)

GRAIN_SECTORS = 128
"""The size in sectors of a grain, the unit in which the simulation tracks data."""

BITMAP_DRIVEN_KINDS = (SyncKind.RESYNC, SyncKind.BITMAP)
"""The sync kinds for which md ignores the start position and copies all dirty chunks from 0."""


class Machine:
    """One node: the parts of its core that handle syncs, and a model of its md."""

    def __init__(self, incarnation: Incarnation, seed: int) -> None:
        self.incarnation = incarnation
        self.env = Env(NodeConfig(incarnation, incarnation.node, Timing(), seed))
        self.holds = Suspensions(self.env)
        self.job: SyncJob | None = None
        self.queue: list[Effect] = []
        self.suspended = (0, 0)  # the range that md has suspended, in array sectors
        self.blocked_writes: set[int] = set()  # the array sectors of failed writes that md blocks
        self.position = 0
        self.copying: tuple[int, int] | None = None


class World:
    """The nodes, the network and the true state of the disks.

    `torn` has the grains that differ between in-sync members, and `missing` has the grains that a
    recovering member lacks. Each such grain must be marked in `bits`, which is keyed by slot index,
    or lie beyond the sync's position.
    """

    def __init__(self, seed: int, state: ArrayState, limits: SyncLimits):
        self.rng = random.Random(seed)
        self.state, self.limits = state, limits
        self.end = sync_end_sectors(state)
        everything = set(range(self.end // GRAIN_SECTORS))
        self.torn = everything if self.kind is SyncKind.RESYNC else set()
        self.missing = everything if self.kind is SyncKind.RECOVER else set()
        self.bits: dict[int, set[int]] = {slot.index: set() for slot in state.slots}
        self.machines = {
            incarnation.node: Machine(incarnation, seed) for incarnation in state.running
        }
        self.net: list[tuple[Incarnation, Incarnation, SuspendRange | SuspendRangeAck]] = []
        self.now_ms, self.term = 1000, 1
        self.highest_limit: Counter[SyncKind] = Counter()  # highest `LimitSync` per unfinished sync
        self.proposals: list[ArrayChange] = []
        self.copy_counts: Counter[int] = Counter()  # how often this sync has copied each grain
        self.takeovers, self.starts, self.transferred = 0, 0, False
        self.faults_off = False
        self.chunk_grains = 1 if state.level == 10 else state.bitmap_chunk_sectors // GRAIN_SECTORS
        for slot in state.slots:
            if slot.dirty:
                self.tear_writes(slot.index, self.rng.choice((40, 700)))
        self.start_sync_on(N1, merge_all=False)

    @property
    def kind(self) -> SyncKind | None:
        return self.state.sync.kind if self.state.sync else None

    # --- the model of the bitmaps ---

    def tear_writes(self, index: int, count: int) -> None:
        """Simulate a crash of the owner of slot `index` in the middle of `count` writes."""
        grains = self.rng.sample(range(self.end // GRAIN_SECTORS), count)
        if has_redundancy(self.state):
            self.torn.update(grains)
        if any(m.state is MemberState.RECOVERING for m in self.state.members):
            self.missing.update(grains)
        self.bits[index].update(grains)
        for grain in grains:
            del self.copy_counts[grain]  # copying a newly torn grain is not a repeat

    def own_bits(self, machine: Machine) -> set[int]:
        slot = self.state.slot_of(machine.incarnation)
        assert slot is not None
        return self.bits[slot.index]

    def set_bits(self, machine: Machine, effect: SetBits | MergeBits) -> None:
        own = self.own_bits(machine)
        if isinstance(effect, SetBits):
            own.update(
                range(effect.lo_sectors // GRAIN_SECTORS, effect.hi_sectors // GRAIN_SECTORS)
            )
        else:
            own.update(*(self.bits.get(index, ()) for index in effect.slots))
        self.extend_to_chunks(own)

    def extend_to_chunks(self, own: set[int]) -> None:
        """Extend `own` to whole bitmap chunks, because one bit covers a chunk.

        For raid10, positions are treated as array sectors, and a chunk is a single grain.
        """
        chunk = self.chunk_grains
        own.update(*(range(g // chunk * chunk, (g // chunk + 1) * chunk) for g in set(own)))

    def next_dirty(self, machine: Machine, position: int) -> int:
        """Return the first dirty position from `position` on in the machine's own slot."""
        left = (g * GRAIN_SECTORS for g in self.own_bits(machine) if g * GRAIN_SECTORS >= position)
        return min(left, default=self.end)

    def resume_position(self) -> int:
        reports = [r for m in self.machines.values() for r in m.holds.reports()]
        return resume_point(self.state, reports)

    def expect_nothing_forgotten(self) -> None:
        """Assert that every torn or missing grain is in a bitmap slot or ahead of the sync."""
        slots = [s for s in self.state.slots if s.dirty or self.state.sync is not None]
        recorded = set[int]().union(*(self.bits[slot.index] for slot in slots))
        start = self.resume_position() if self.kind is SyncKind.RESYNC else self.end
        forgotten = [g for g in self.torn - recorded if g * GRAIN_SECTORS < start]
        recovered = max(m.recovery_sectors for m in self.state.members)
        forgotten += [g for g in self.missing - recorded if g * GRAIN_SECTORS < recovered]
        assert not forgotten, "torn, and nobody knows"

    def expect_few_copied_again(self) -> None:
        """Assert that a takeover repeats at most two windows, and a restart at most one chunk.

        The bound does not apply after a transfer, because the former writer keeps obsolete bits.
        """
        again = sum(times - 1 for times in self.copy_counts.values())
        windows = 2 * self.takeovers * self.limits.window_max_sectors // GRAIN_SECTORS
        windows += self.starts * self.chunk_grains
        assert again <= windows or self.transferred, "copied again for nothing"

    # --- writer changes, crashes, joins and departures ---

    def start_sync_on(self, incarnation: Incarnation, *, merge_all: bool) -> None:
        self.expect_nothing_forgotten()
        machine = self.machines[incarnation.node]
        start = self.resume_position()
        assert self.kind is not None
        behind = self.highest_limit[self.kind] - start
        assert self.kind is SyncKind.BITMAP or behind <= 2 * self.limits.window_max_sectors
        others = frozenset(self.state.running) - {incarnation}
        machine.env.now_ms = self.now_ms
        machine.job = SyncJob(
            machine.env,
            self.limits,
            self.state,
            others,
            start,
            merge_all,
            term=self.term,
            propose=self.proposals.append,
        )
        machine.job.begin()
        self.writer = machine
        self.collect(machine)

    def set_state(self, state: ArrayState) -> None:
        """Treat `state` as committed and applied, with writes unblocked on every node."""
        self.state = state
        indices = {slot.index for slot in state.slots}
        self.bits = {index: self.bits.get(index, set()) for index in indices}
        self.expect_nothing_forgotten()

    def remove_machine(self, machine: Machine, end: EndIncarnation | RemoveRunningNode) -> None:
        incarnation = machine.incarnation
        del self.machines[incarnation.node]
        self.net = [m for m in self.net if incarnation not in m[:2]]
        sync = self.state.sync
        assert sync is not None
        self.set_state(
            apply_changes(self.state, Checkpoint(ARRAY, sync.serial, self.resume_position()), end)
        )

    def crash(self, machine: Machine) -> None:
        """Crash the machine in the middle of its writes, and fence it."""
        slot = self.state.slot_of(machine.incarnation)
        assert slot is not None
        self.tear_writes(slot.index, 3)
        leads = machine is self.writer
        if leads and machine.copying is not None:
            self.count_copies(machine, *machine.copying)
        if not leads and self.kind is SyncKind.RECOVER:
            self.quiesce()
        self.remove_machine(machine, EndIncarnation(ARRAY, machine.incarnation))
        if leads:
            self.proposals.clear()
            self.term += 1
            self.takeovers += 1
            self.writer = self.rng.choice(self.initial_machines())
        else:
            self.report_departure(machine.incarnation)
        if self.state.sync is None:
            self.begin_next_sync()  # the recovery resumes after the dead node's chunks are resynced
        elif leads:
            self.start_sync_on(self.writer.incarnation, merge_all=True)

    def quiesce(self) -> None:
        """Quiesce the sync, as the writer does before it unblocks writes after ending a sync."""
        writer = self.writer
        assert writer.job is not None
        writer.job.pause("it ends")
        self.collect(writer)
        while writer.queue or writer.copying:
            self.step_md(writer)
        writer.holds.note_own_sync_progress(writer.job.report())

    def write(self) -> None:
        """Simulate a write on the writer's host. In a degraded array, md marks it for copying."""
        if self.state.degraded:
            grain = self.rng.randrange(self.end // GRAIN_SECTORS)
            self.own_bits(self.writer).add(grain)
            del self.copy_counts[grain]
            self.check()

    def leave(self, machine: Machine) -> None:
        """Stop the machine cleanly. It may be a former writer whose slot has merged bits."""
        self.remove_machine(machine, RemoveRunningNode(ARRAY, machine.incarnation))
        self.report_departure(machine.incarnation)

    def report_departure(self, gone: Incarnation) -> None:
        assert self.writer.job is not None
        self.writer.job.on_node_left(gone)
        self.writer.job.on_state(self.state)
        self.collect(self.writer)

    def transfer_writer(self) -> None:
        old = self.writer
        assert old.job is not None
        old.job.stop()
        self.collect(old)
        while old.queue or old.copying:
            self.step_md(old)
        old.holds.note_own_sync_progress(old.job.report())
        old.job = None
        self.proposals.clear()
        self.term += 1
        self.transferred = True
        self.start_sync_on(self.rng.choice(self.initial_machines()).incarnation, merge_all=True)
        if old is not self.writer and len(self.initial_machines()) > 2 and self.rng.random() < 0.5:
            self.leave(old)

    def initial_machines(self) -> list[Machine]:
        return [m for m in self.machines.values() if m.incarnation != N4]

    def join(self) -> None:
        assert self.writer.job is not None
        self.writer.job.pause("a node joins")
        if self.writer.job.is_fully_paused:
            self.set_state(apply_changes(self.state, AddRunningNode(ARRAY, N4)))
            self.machines[N4.node] = Machine(N4, 4)
            self.writer.job.on_joined(N4)
        self.writer.job.resume("a node joins")
        self.collect(self.writer)

    # --- delivering messages and running effects ---

    def collect(self, machine: Machine) -> None:
        for effect in machine.env.take_effects():
            if isinstance(effect, SendEffect) and isinstance(
                effect.message, SuspendRange | SuspendRangeAck
            ):
                self.post(machine.incarnation, effect)
            elif isinstance(
                effect,
                SetSuspendedRange
                | LimitSync
                | MergeBits
                | SetBits
                | StartSync
                | StopSync
                | ZeroSlot,
            ):
                machine.queue.append(effect)
        self.check()

    def post(self, sender: Incarnation, effect: SendEffect) -> None:
        message = effect.message
        assert isinstance(message, SuspendRange | SuspendRangeAck)
        target = self.machines.get(effect.to)
        if target is None:
            return
        own = target.incarnation == sender
        for _ in range(1 if own or self.faults_off else self.rng.choice((0, 1, 1, 1, 1, 2))):
            self.net.append((target.incarnation, sender, message))

    def deliver(self) -> None:
        to, sender, message = self.net.pop(self.rng.randrange(len(self.net)))
        machine = self.machines.get(to.node)
        if machine is None or message.term < self.term:
            return
        if isinstance(message, SuspendRange):
            machine.holds.on_suspend_range(sender, message)
        elif machine.job is not None:
            machine.job.on_suspend_ack(sender, message)
        self.collect(machine)

    def step_md(self, machine: Machine) -> None:
        """Run the next step of the machine's md."""
        if machine.copying is not None and self.is_interrupted(machine):
            machine.copying = None  # an interrupted step reports no result
        if machine.copying is not None:
            self.finish_copy(machine, machine.copying)
            return
        effect = machine.queue.pop(0)
        now = machine.job
        if isinstance(effect, SetSuspendedRange):
            machine.suspended = (effect.lo_sectors, effect.hi_sectors)
            machine.holds.on_range_suspended(
                RangeSuspended(ARRAY, *machine.suspended, not machine.blocked_writes, "")
            )
        elif isinstance(effect, StartSync):
            machine.position = 0 if effect.kind in BITMAP_DRIVEN_KINDS else effect.position_sectors
            self.extend_to_chunks(self.own_bits(machine))
            self.starts += 1
        elif isinstance(effect, LimitSync):
            machine.copying = (machine.position, effect.hi_sectors)
            if self.kind is not None:
                self.highest_limit[self.kind] = max(
                    self.highest_limit[self.kind], effect.hi_sectors
                )
        elif now is None:
            pass
        elif isinstance(effect, SetBits | MergeBits):
            problem = "EIO" if self.roll_fault(0.2) else ""
            if not problem:
                self.set_bits(machine, effect)
            dirty = self.next_dirty(machine, 0)
            now.on_bits_set(BitsSet(ARRAY, effect.serial, dirty, problem))
        elif isinstance(effect, StopSync):
            now.on_sync_stopped(SyncStopped(ARRAY, effect.serial))
        elif isinstance(effect, ZeroSlot):
            problem = "EIO" if self.roll_fault(0.3) else ""
            if not problem:
                self.bits[effect.index].clear()
                self.expect_nothing_forgotten()
            now.on_slot_zeroed(SlotZeroed(ARRAY, effect.incarnation, problem))
        self.collect(machine)

    def finish_copy(self, machine: Machine, step: tuple[int, int]) -> None:
        lo, hi = step
        machine.copying = None
        problem = "EIO" if self.roll_fault(0.1) else ""
        short = 1 if not problem and self.roll_fault(0.05) else 0
        if not problem and not short:
            machine.position = hi
            self.copied(machine, lo, hi)
        if machine.job is not None:
            serial = machine.job.serial
            dirty = self.next_dirty(machine, hi)
            reached = SyncReached(ARRAY, serial, hi, 9, 9 - short, dirty, problem)
            machine.job.on_sync_reached(reached)
        self.collect(machine)

    def is_interrupted(self, machine: Machine) -> bool:
        return any(isinstance(e, StopSync) for e in machine.queue) and self.rng.random() < 0.5

    def count_copies(self, machine: Machine, lo: int, hi: int) -> set[int]:
        """Count a copy of each grain that md copies between `lo` and `hi`, and return them."""
        grains = self.grains_to_copy(machine, lo, hi)
        self.copy_counts.update(grains)
        return grains

    def grains_to_copy(self, machine: Machine, lo: int, hi: int) -> set[int]:
        step = set(range(lo // GRAIN_SECTORS, hi // GRAIN_SECTORS))
        return step if self.kind is SyncKind.RECOVER else step & self.own_bits(machine)

    def copied(self, machine: Machine, lo: int, hi: int) -> None:
        grains = self.count_copies(machine, lo, hi)
        self.missing -= grains
        if self.kind is not SyncKind.RECOVER:
            self.torn -= grains
            self.own_bits(machine).difference_update(grains)

    def roll_fault(self, chance: float) -> bool:
        return not self.faults_off and self.rng.random() < chance

    def tick(self) -> None:
        for machine in list(self.machines.values()):
            machine.env.now_ms = self.now_ms
            for key in machine.env.timers.take_due(self.now_ms):
                if machine.job is not None:
                    machine.job.on_timer(key)
            self.collect(machine)

    # --- invariants and commits ---

    def check(self) -> None:
        for machine in self.machines.values():
            if machine.copying is None:
                continue
            copied = self.grains_to_copy(machine, *machine.copying)
            if not copied:
                continue
            lo, hi = min(copied) * GRAIN_SECTORS, (max(copied) + 1) * GRAIN_SECTORS
            lo, hi = range_to_suspend(self.state, lo, hi)
            for other in self.machines.values():
                if other is machine:
                    continue
                assert other.suspended[0] <= lo and hi <= other.suspended[1], (
                    "copied what is not held"
                )
                assert not any(lo <= s < hi for s in other.blocked_writes), (
                    "copied over a held write"
                )

    def commit(self) -> bool:
        """Commit and apply the next proposal. Return whether all syncs have finished."""
        one = self.proposals.pop(0)
        if isinstance(one, EndSync):
            assert self.kind is not None
            self.expect_few_copied_again()
            del self.highest_limit[self.kind]
            if self.kind is SyncKind.RECOVER:
                assert not self.missing, "a range was skipped"
                whole = (0, array_size_sectors(self.state))
                assert all(m.suspended == whole for m in self.machines.values())
        result = apply_change(self.state, one, others=())
        assert not isinstance(result, Refused), result
        self.set_state(result)
        assert self.writer.job is not None
        self.writer.job.on_state(result)
        for machine in self.machines.values():
            machine.holds.lift_if_sync_ended(result)
            self.collect(machine)
        return isinstance(one, EndSync) and not self.begin_next_sync()

    def begin_next_sync(self) -> bool:
        """Begin the next sync that is due, and return False if there is none."""
        kind = needs_sync(self.state)
        if kind is None:
            assert not self.torn, "a range was skipped"
            return False
        self.proposals.clear()
        self.state = apply_changes(self.state, BeginSync(ARRAY, kind))
        self.takeovers, self.starts = 0, 0
        self.copy_counts.clear()
        self.start_sync_on(self.writer.incarnation, merge_all=False)
        return True

    # --- the main loop ---

    def inject_event(self) -> None:
        """Inject a random event: a write, a write failure or its commit, or a change of nodes."""
        roll = self.rng.random()
        machine = self.rng.choice(list(self.machines.values()))
        if roll < 0.55 and machine is not self.writer:
            sector = self.rng.randrange(array_size_sectors(self.state))
            if not machine.suspended[0] <= sector < machine.suspended[1]:
                machine.blocked_writes.add(sector)
        elif roll < 0.75:
            machine.blocked_writes.clear()
        elif roll < 0.90:
            self.write()
        elif roll < 0.93 and self.state.slot_of(N4) is None:
            self.join()
        elif roll < 0.96 and len(self.initial_machines()) > 2:
            self.crash(self.rng.choice((self.writer, machine)))
        elif roll < 0.97 and len(self.initial_machines()) > 2 and machine is not self.writer:
            self.leave(machine)
        elif roll < 0.985:
            self.transfer_writer()

    def step(self) -> bool:
        self.now_ms += self.rng.choice((0, 0, 1, 3, 20))
        self.tick()
        if not self.faults_off and self.rng.random() < 0.05:
            self.inject_event()
        busy = [m for m in self.machines.values() if m.queue or m.copying]
        choices = ["drive"] * bool(busy) + ["deliver"] * bool(self.net)
        choices += ["commit"] * bool(self.proposals)
        if not choices:
            waits = [t for m in self.machines.values() if (t := m.env.timers.next_ms) is not None]
            self.now_ms = max(self.now_ms, min(waits, default=self.now_ms))
            return False
        what = self.rng.choice(choices)
        if what == "drive":
            self.step_md(self.rng.choice(busy))
        elif what == "deliver":
            self.deliver()
        else:
            return self.commit()
        return False

    def run(self) -> None:
        for count in range(20_000):
            self.faults_off = count > 1500
            if self.faults_off:
                for machine in self.machines.values():
                    machine.blocked_writes.clear()
            if self.step():
                break
        else:
            raise AssertionError(f"no end: {self.writer.job and self.writer.job.waiting()}")
        self.faults_off = True
        while any(m.queue for m in self.machines.values()) or self.net:
            self.step()
        assert all(m.suspended == (0, 0) for m in self.machines.values()), "a hold was forgotten"


def initial_state(kind: SyncKind, level: int) -> ArrayState:
    state = running_array(level=level, spares=1, clean=kind is not SyncKind.RESYNC)
    if kind is SyncKind.RECOVER:
        state = apply_changes(state, FailMember(ARRAY, A, ""))
    if kind is SyncKind.BITMAP:
        gone = Incarnation(N4.node, "an earlier boot")
        state = apply_changes(state, AddRunningNode(ARRAY, gone), EndIncarnation(ARRAY, gone))
    assert state.running == (N1, N2, N3)
    return begin_sync(state, kind)


@pytest.mark.parametrize("level", [1, 10])
@pytest.mark.parametrize("kind", [SyncKind.RESYNC, SyncKind.RECOVER, SyncKind.BITMAP])
@settings(max_examples=40, deadline=None)
@given(
    seed=st.integers(0, 1 << 32),
    speed_kib=st.sampled_from([0, 0, 40_000]),
    chunk=st.sampled_from([MIB_SECTORS, 16 * MIB_SECTORS]),
)
@pytest.mark.extended
def test_random_faults_never_break_a_sync(
    kind: SyncKind, level: int, seed: int, speed_kib: int, chunk: int
) -> None:
    """`chunk` is the bitmap chunk size, which is either smaller or larger than every window."""
    limits = SyncLimits(2 * MIB_SECTORS, 8 * MIB_SECTORS, 4 * MIB_SECTORS, speed_kib)
    World(seed, replace(initial_state(kind, level), bitmap_chunk_sectors=chunk), limits).run()


@pytest.mark.extended
@settings(max_examples=40, deadline=None)
@given(seed=st.integers(0, 1 << 32), speed_kib=st.sampled_from([0, 40_000]))
def test_random_faults_never_break_a_replacement(seed: int, speed_kib: int) -> None:
    state = apply_changes(running_array(spares=1), ReplaceMember(ARRAY, A))
    limits = SyncLimits(2 * MIB_SECTORS, 8 * MIB_SECTORS, 4 * MIB_SECTORS, speed_kib)
    World(seed, begin_sync(state, SyncKind.RECOVER), limits).run()
