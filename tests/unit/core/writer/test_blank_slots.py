"""The end of a fenced node in a large cluster, when the read of its bitmap slot is late."""

from dataclasses import replace

import pytest

from mdcluster.core.effects import ReadSlot
from mdcluster.core.events import PeerDown, SlotRead, SuperblocksWritten
from mdcluster.core.model.array import Member, MemberState
from mdcluster.core.model.changes import EndIncarnation
from mdcluster.core.writer.commit import blank_slots, superblock_pacer
from tests.support import writer_world
from tests.support.writer_world import INCARNATIONS, array, elected

DEAD = INCARNATIONS[2]


def mirror(uuid):
    entry = array(uuid)
    second = Member(f"mirror of {uuid}", 1, 1, MemberState.IN_SYNC, 2048, 8192)
    members = (*entry.state.members, second)
    state = replace(entry.state, raid_disks=2, members=members, next_dev_number=2)
    return replace(entry, state=state)


@pytest.fixture
def world(monkeypatch):
    monkeypatch.setattr(superblock_pacer, "UNPACED_ARRAYS_MAX", 0)
    monkeypatch.setattr(writer_world, "array", mirror)
    world = elected(blank_slots.READS_MAX + 2)
    world.node.reconfigure(may_lose_bits=lambda _: True)
    world.step(PeerDown(DEAD.node))
    world.run(world.now_ms + 4000)
    assert not reads(world), "a silent node may still set bits"
    world.node.term.detector.confirm_fence(DEAD)
    world.run(world.now_ms + 1)
    return world


def reads(world):
    return [effect for effect in world.effects if isinstance(effect, ReadSlot)]


def test_a_blank_slot_is_freed_and_the_repair_stays_due(world):
    read = reads(world)[0]
    world.step(SlotRead(read, is_blank=True))
    state = world.node.stable_state.array(read.array)
    assert (DEAD in state.running, state.slot_of(DEAD), state.repair_sectors) == (False, None, 0)


def test_a_read_of_another_term_or_state_frees_nothing(world):
    read = reads(world)[0]
    world.step(SlotRead(replace(read, term=read.term - 1), is_blank=True))
    world.step(SlotRead(replace(read, state=replace(read.state, updated_s=1)), is_blank=True))
    assert world.node.stable_state.array(read.array).slot_of(DEAD).dirty


def test_hung_reads_are_limited_and_hold_up_no_array(world):
    world.run(world.now_ms + blank_slots.SLOW_READ_MS + 500)
    assert len(reads(world)) == blank_slots.READS_MAX
    assert all(world.node.stable_state.array(key).slot_of(DEAD).dirty for key in world.arrays)


def test_a_first_commit_is_not_skipped_amid_its_write_once_the_cluster_is_small(monkeypatch):
    monkeypatch.setattr(superblock_pacer, "UNPACED_ARRAYS_MAX", 0)
    world = writer_world.LargeWorld(superblock_pacer.WRITES_MAX + 1)
    step, held = world.step, []
    world.step = lambda ev: held.append(ev) if isinstance(ev, SuperblocksWritten) else step(ev)
    while not held:
        world.run(world.now_ms + 1)
    (waiting,) = set(world.arrays) - {ev.array for ev in held}
    monkeypatch.undo()  # A release has the same effect.
    term = world.node.term
    term.commits.on_gate_opened()
    term.detector.confirm_fence(DEAD)
    term.commits.propose_internal(EndIncarnation(waiting, DEAD))
    del world.step
    world.events.extend(held)
    world.run(world.now_ms + 1000)
    assert DEAD not in world.node.stable_state.array(waiting).running
    assert not term.commits.pipelines[waiting].unapplied


def answer_reads(world, blank, dirty):
    """Answer the reads in no time, and return the superblock writes, whose ends are withheld."""
    step, held = world.step, []
    world.step = lambda ev: held.append(ev) if isinstance(ev, SuperblocksWritten) else step(ev)
    for read in (*blank, dirty):
        world.events.append(SlotRead(read, is_blank=read is not dirty))
        while world.events:
            world.step(world.events.popleft())
    return held


def test_an_array_with_a_dirty_slot_overtakes_the_blank_ones(world, monkeypatch):
    monkeypatch.setattr(superblock_pacer, "WRITES_MAX", 1)
    *blank, dirty = reads(world)[:4]
    held = answer_reads(world, blank, dirty)
    world.run(world.now_ms + 2000)
    assert [ev.array for ev in held[:3]] == [blank[0].array, dirty.array, blank[1].array]


def test_blank_arrays_leave_the_disks_to_the_reads_unless_those_hang(world, monkeypatch):
    monkeypatch.setattr(blank_slots, "READS_MAX", 1)
    *blank, dirty = reads(world)[:7]
    held = answer_reads(world, blank, dirty)
    assert [ev.array for ev in held] == [blank[0].array, dirty.array]
    world.run(world.now_ms + blank_slots.SLOW_READ_MS + 100)
    assert {ev.array for ev in held} >= {read.array for read in blank}
