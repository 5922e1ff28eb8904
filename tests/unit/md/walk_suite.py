"""A random walk of administrative changes on one driver, with writes in between.

Each committed state is applied through `plan`. After each step, a new plan must be empty, and
every in-sync member must hold every write.
"""

import os
import random
from collections.abc import Callable
from dataclasses import replace

import pytest

from mdcluster.core.model.array import ArrayState, BitmapSlot, MemberState, SyncKind
from mdcluster.core.model.changes import (
    AddMember,
    ArrayChange,
    BeginSync,
    Checkpoint,
    EndSync,
    FailMember,
    NewMember,
    ReAddMember,
    RemoveMember,
    ReplaceMember,
    SetPaused,
    SetRaidDisks,
    SetReadonly,
    StartArray,
    StopArray,
)
from mdcluster.core.model.ids import DeviceId, Incarnation, NodeId
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.rules.arrays import apply_change
from mdcluster.core.rules.geometry import has_redundancy, needs_sync
from mdcluster.md.plan import Step, no_hook, plan, run_steps
from mdcluster.md.raid import geometry_of
from mdcluster.md.results import DriverError
from tests.unit.md.driver_suite import (
    ARRAY,
    BLOCK,
    DATA_OFFSET_SECTORS,
    SECTOR,
    SIZE_SECTORS,
    SLOT_SECTORS,
    Lab,
    array,
    device,
)
from tests.unit.variants import extended_except

ME = Incarnation(NodeId("00000000-0000-0000-0000-00000000000a"), "boot")
DISKS = 7
WINDOWS_SECTORS = (384, 1024, 1408)
STEPS = 40
SEEDS = int(os.environ.get("MDCLUSTER_WALKS", "2"))


class Walk:
    """A walk on one array. After `begin`, each `step` makes a change or runs a pending sync."""

    def __init__(self, lab: Lab, level: int, disks: int, seed: int) -> None:
        self.random = random.Random(seed)
        self.history: list[str] = []
        self._lab = lab
        # The seed picks bitmap chunks smaller than a window or, as on large disks, larger.
        state = replace(array(level, disks), bitmap_chunk_sectors=(128, 1024)[seed % 2])
        self._state = replace(
            state, running=(ME,), slots=(BitmapSlot(0, ME, join_epoch=1),), last_join_epoch=1
        )
        self._data = bytearray(geometry_of(state).array_sectors * SECTOR)
        self._paths = {device(n): lab.path(device(n)) for n in range(DISKS)}

    async def begin(self) -> None:
        await self._apply(self._state)

    async def step(self) -> None:
        due = self._state.sync or needs_sync(self._state)
        if (
            due
            and self._state.active
            and not self._state.sync_blocked
            and self.random.random() < 0.4
        ):
            await self._run_sync()
        elif self.random.random() < 0.1:
            await self._fail_remove_re_add()
        else:
            change = self.random.choice(self._changes())(self.random.choice(self._devices()))
            await self._commit(change)
        await self._write_and_verify()

    # --- Committing and applying changes -------------------------------------------------------

    def _devices(self) -> list[DeviceId]:
        return list(self._paths)

    def _changes(self) -> list[Callable[[DeviceId], ArrayChange]]:
        flip = self.random.random() < 0.5
        new = (DATA_OFFSET_SECTORS, SIZE_SECTORS)
        return [
            lambda one: AddMember(ARRAY, NewMember(one, self._paths[one], *new)),
            lambda one: FailMember(ARRAY, one, "asked for"),
            lambda one: RemoveMember(ARRAY, one),
            lambda one: ReAddMember(ARRAY, one, self._paths[one]),
            lambda one: ReplaceMember(ARRAY, one),
            lambda _: SetRaidDisks(ARRAY, self.random.randint(2, 4)),
            lambda _: SetPaused(ARRAY, flip, 1),
            lambda _: SetReadonly(ARRAY, flip),
            lambda _: StartArray(ARRAY) if not self._state.active else StopArray(ARRAY),
        ]

    async def _fail_remove_re_add(self) -> None:
        """Fail, remove and re-add one member. Random choice would rarely give this sequence."""
        one = self.random.choice(self._state.in_sync).device
        await self._commit(FailMember(ARRAY, one, "asked for"))
        await self._commit(RemoveMember(ARRAY, one))
        await self._write_and_verify()
        await self._commit(ReAddMember(ARRAY, one, self._paths[one]))

    async def _commit(self, change: ArrayChange) -> bool:
        state = apply_change(self._state, change, others=(), prepared=(ME,))
        if isinstance(state, Refusal) or state is self._state:
            return False
        self.history.append(str(change))
        await self._apply(state)
        return True

    async def _apply(self, state: ArrayState) -> None:
        driver = self._lab.driver
        self._state = state
        if ARRAY not in driver.arrays():
            self._zero_slot(
                state.slot_of(ME)
            )  # A node starts with an empty slot each time it joins.
        await run_steps(driver, self._plan(), no_hook)
        assert self._plan() == ()
        if ARRAY in driver.arrays():
            for member in driver.status(ARRAY).members:
                if member.faulty:
                    await driver.unblock(ARRAY, member.device)
            await driver.activate(ARRAY)

    def _plan(self) -> tuple[Step, ...]:
        driver = self._lab.driver
        status = driver.status(ARRAY) if ARRAY in driver.arrays() else None
        slot = self._state.slot_of(ME)
        at = -1 if slot is None else _offset_sectors(slot)
        return plan(status, self._state, ME, self._paths, slot_offset_sectors=at)

    def _zero_slot(self, slot: BitmapSlot | None) -> None:
        if slot is not None:
            at = _offset_sectors(slot) - DATA_OFFSET_SECTORS
            for member in self._state.writable:
                self._lab.put(member.device, at, bytes(BLOCK))

    # --- Syncs and application I/O -------------------------------------------------------------

    async def _run_sync(self) -> None:
        """Run the pending sync to its end or to a random checkpoint."""
        driver = self._lab.driver
        if (kind := needs_sync(self._state)) is not None:
            await self._commit(BeginSync(ARRAY, kind))
        sync = self._state.sync
        assert sync is not None
        recovering = [m for m in self._state.members if m.state is MemberState.RECOVERING]
        by_bitmap = all(m.bitmap_covered for m in recovering)
        dirty = [slot for slot in self._state.slots if slot.dirty]
        if by_bitmap:
            await driver.merge_bits(ARRAY, tuple(map(_offset_sectors, dirty)))
        at = 0 if by_bitmap else sync.position_sectors
        if sync.kind is SyncKind.BITMAP and not has_redundancy(self._state):
            at = SIZE_SECTORS  # No member has a second copy to update.
        else:
            self._lab.state = self._state
            await self._lab.start_sync(sync.kind, at)
        while at < SIZE_SECTORS and self.random.random() < 0.9:
            at = min(at + self.random.choice(WINDOWS_SECTORS), SIZE_SECTORS)
            step = await driver.limit_sync(ARRAY, at)
            assert (step.position_sectors, step.copied_sectors) == (at, step.planned_sectors)
            await self._write_and_verify()
        await driver.stop_sync(ARRAY)
        if at == SIZE_SECTORS:
            ended = (
                () if sync.kind is SyncKind.RECOVER else tuple(slot.incarnation for slot in dirty)
            )
            await self._commit(EndSync(ARRAY, sync.serial, ended))
        elif not by_bitmap:
            await self._commit(Checkpoint(ARRAY, sync.serial, at))

    async def _write_and_verify(self) -> None:
        """Write at a random offset, then verify the whole array and every in-sync copy."""
        if not self._state.active:
            return
        if not self._state.readonly:
            data = self.random.randbytes(BLOCK * self.random.randint(1, 4))
            at = self.random.randrange(0, len(self._data) - len(data) + 1, BLOCK)
            self._data[at : at + len(data)] = data
            await self._lab.write(at, data)
        assert await self._lab.read(0, len(self._data)) == self._data
        geometry = geometry_of(self._state)
        found = {m.role: self._lab.data_of(m.device) for m in self._state.in_sync}
        for piece in geometry.pieces(0, geometry.array_sectors):
            wanted = self._data[piece.lo_sectors * SECTOR : piece.hi_sectors * SECTOR]
            for copy in piece.copies:
                if copy.role in found:
                    assert found[copy.role].startswith(wanted, copy.offset_sectors * SECTOR), copy


def _offset_sectors(slot: BitmapSlot) -> int:
    return SLOT_SECTORS[0] + slot.index * BLOCK // SECTOR


class WalkSuite:
    """Random walks on a driver's `lab` fixture. `MDCLUSTER_WALKS` sets the number of seeds."""

    @pytest.mark.parametrize("seed", extended_except(range(SEEDS), 0))
    @pytest.mark.parametrize(("level", "disks"), [(1, 2), (10, 3), (10, 4)])
    async def test_random_sequences_of_changes(
        self, lab: Lab, level: int, disks: int, seed: int
    ) -> None:
        walk = Walk(lab, level, disks, seed)
        await walk.begin()
        try:
            for _ in range(STEPS):
                await walk.step()
        except (AssertionError, DriverError) as error:
            error.add_note("\n".join(walk.history))
            raise
