"""Conformance tests that every md driver must pass.

A driver's test module subclasses `DriverSuite` and provides a `lab` fixture that implements `Lab`.
Members are numbered from 0, and `device(n)` returns the UUID of member n.
"""

import asyncio
import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Protocol

import pytest

from mdcluster.core.model.array import (
    ArrayState,
    Member,
    MemberState,
    Mismatch,
    RepairPolicy,
    SyncKind,
)
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.model.syncs import Scrub
from mdcluster.md.driver import Driver
from mdcluster.md.raid import Geometry, geometry_of
from mdcluster.md.results import DriverError
from mdcluster.write_gate import WriteGateClosedError
from tests.unit.limits import LIMIT_S, until
from tests.unit.variants import extended_except

ARRAY = ArrayId("0f4c1c63-2a1e-4e0e-9d0a-6b1c7e5a1d20")
SECTOR = 512
BLOCK = 4096
CHUNK_SECTORS = 128  # the size of a bitmap chunk
DATA_OFFSET_SECTORS = 2048
SIZE_SECTORS = 4096  # the size of each member's data area
SLOT_SECTORS = (1024, 1032, 1040)
TIMEOUT_S = LIMIT_S


class Lab(Protocol):
    """A driver under test, with the means to do I/O, inject faults and inspect the members."""

    @property
    def driver(self) -> Driver: ...

    async def start(self, state: ArrayState, slot: int = 0) -> None:
        """Assemble, run and activate the array. `slot` is this node's bitmap slot."""

    async def start_sync(self, kind, position_sectors, policy=None):
        """Start a sync as the daemon does. The list `saved` gets the data that it saves."""

    async def write(self, offset_bytes: int, data: bytes) -> None: ...

    async def read(self, offset_bytes: int, length_bytes: int) -> bytes: ...

    def path(self, device: DeviceId) -> str: ...

    def data_of(self, device: DeviceId) -> bytes:
        """Return a member's data area, read directly from the disk."""

    def put(self, device: DeviceId, lo_sectors: int, data: bytes) -> None:
        """Write directly to a member's data area, bypassing the driver."""

    def slot_of(self, device: DeviceId, slot: int = 0) -> bytes: ...

    def put_slot(self, device: DeviceId, slot: int, bits: bytes) -> None: ...

    def break_writes(self, device: DeviceId) -> None: ...

    def break_reads(self, device: DeviceId) -> None: ...

    def heal(self, device: DeviceId) -> None: ...

    def shut_gate(self) -> None: ...

    async def wait_for_failure(self, device: DeviceId) -> str:
        """Wait until the driver reports this member as failed, and return the reason."""

    def failures(self) -> list[DeviceId]:
        """Return the members that the driver has reported as failed, in order."""

    has_error_gates: bool
    """Whether members have error gates, which also block reads and end the wait at `unblock`."""

    @property
    def suspend_waits_for_failures(self) -> bool:
        """Whether `suspend_range` of a range with a failed write waits until that write is
        unblocked."""


class SectorLab(Lab, Protocol):
    """A `Lab` whose members have real sectors, unlike the simulator's."""

    def break_slot(self, device: DeviceId) -> None:
        """Make the member's second bitmap slot unreadable."""


def device(number: int) -> DeviceId:
    return DeviceId(f"00000000-0000-0000-0000-{number:012d}")


def member(number: int, state: MemberState = MemberState.IN_SYNC, role: int = -2) -> Member:
    """Return a `Member`. Its role defaults to its number."""
    return Member(
        device(number),
        number,
        number if role == -2 else role,
        state,
        DATA_OFFSET_SECTORS,
        SIZE_SECTORS,
    )


def unfinished_repair(trusted_number, position_sectors=0, **fields):
    return Scrub(True, position_sectors, 0, 2, trusted_number, **fields)


THREE_COPIES = 103
"""A value for the `level` argument that selects raid10 with three near copies."""


def array(level: int = 1, disks: int = 2, chunk_sectors: int = 128) -> ArrayState:
    """Return a clean array with `disks` in-sync members. `level` is 1, 10 or `THREE_COPIES`."""
    copies = {10: 2, THREE_COPIES: 3}.get(level, 0)
    return ArrayState(
        uuid=ARRAY,
        name="data",
        level=10 if copies else 1,
        layout=0x100 + copies if copies else 0,
        chunk_sectors=chunk_sectors if copies else 0,
        raid_disks=disks,
        size_sectors=SIZE_SECTORS,
        bitmap_chunk_sectors=CHUNK_SECTORS,
        members=tuple(member(number) for number in range(disks)),
        resync_sectors=None,
        sync=None,
        last_sync_serial=0,
        slots=(),
        running=(),
        active=True,
        created_s=0,
        updated_s=0,
        next_dev_number=disks,
    )


async def wait_until(condition: Callable[[], bool]) -> None:
    """Poll until `condition` is true. Raise TimeoutError after `TIMEOUT_S`."""
    await until(condition)


async def fail_and_remove(lab: Lab, member: DeviceId) -> None:
    """Fail a member as a commit would, unblock writes, and remove the member."""
    await lab.driver.fail(ARRAY, member)
    await lab.driver.unblock(ARRAY, member)
    await lab.driver.activate(ARRAY)
    await lab.driver.remove(ARRAY, member)


def assemble_image(geometry: Geometry, members: dict[int, bytes], copy: int) -> bytes:
    """Return the array's contents from the first (`copy` 0) or last (-1) copy of each piece."""
    image = bytearray()
    for piece in geometry.pieces(0, geometry.array_sectors):
        place = piece.copies[copy]
        at = place.offset_sectors * SECTOR
        image += members[place.role][at : at + piece.length_sectors * SECTOR]
    return bytes(image)


def first_and_last_copies(lab: Lab, state: ArrayState) -> tuple[bytes, bytes]:
    """Return the array's contents twice: from the first copies, and from the last copies."""
    members = {m.role: lab.data_of(m.device) for m in state.members if m.role >= 0}
    geometry = geometry_of(state)
    return assemble_image(geometry, members, 0), assemble_image(geometry, members, -1)


SHAPES = [(1, 2), (1, 3), (10, 2), (10, 3), (10, 4), (10, 5), (THREE_COPIES, 4)]


SHAPE_CASES = extended_except(SHAPES, (1, 2), (10, 3))
STRADDLING_SHAPES = [(10, 3), (10, 5), (THREE_COPIES, 4)]
"""The (level, disks) pairs in which the copies of a chunk can straddle the end of the last row."""


class DriverSuite:
    """Tests of the guarantees that `mdcluster/md/results.py` documents."""

    @pytest.mark.parametrize(("level", "disks"), SHAPE_CASES)
    async def test_writes_are_mirrored_and_read_back(
        self, lab: Lab, level: int, disks: int
    ) -> None:
        state = array(level, disks)
        await lab.start(state)
        length = geometry_of(state).array_sectors * SECTOR
        data = os.urandom(length)
        await lab.write(0, data)
        assert await lab.read(0, length) == data
        assert first_and_last_copies(lab, state) == (data, data)
        patch = os.urandom(3 * BLOCK)
        await lab.write(60 * 1024, patch)  # This write crosses a chunk boundary.
        assert await lab.read(60 * 1024, len(patch)) == patch
        await lab.driver.stop(ARRAY)
        assert lab.driver.arrays() == ()

    async def test_a_stop_is_no_failure_of_members(self, lab: Lab) -> None:
        for _ in range(5):
            await lab.start(array())
            await lab.write(0, os.urandom(BLOCK))
            await lab.driver.stop(ARRAY)
        assert lab.failures() == []

    @pytest.mark.parametrize(("level", "disks"), [(1, 2), (1, 3), (10, 4), (10, 3)])
    async def test_failed_write_blocks_until_fail_unblock_activate(
        self, lab: Lab, level: int, disks: int
    ) -> None:
        state = array(level, disks)
        await lab.start(state)
        await lab.write(0, b"a" * BLOCK)
        lab.break_writes(device(1))
        held = asyncio.create_task(lab.write(0, b"b" * BLOCK))
        await lab.wait_for_failure(device(1))
        await wait_until(lambda: lab.data_of(device(0))[:1] == b"b")
        late = asyncio.create_task(lab.write(8 * BLOCK, b"c" * BLOCK))
        assert await lab.read(0, BLOCK) == b"b" * BLOCK
        status = lab.driver.status(ARRAY)
        assert status.write_pending and not status.clean
        assert [m.device for m in status.members if m.blocked] == [device(1)]
        assert lab.has_error_gates or await lab.read(8 * BLOCK, BLOCK) == bytes(BLOCK)
        await lab.driver.fail(ARRAY, device(1))
        lab.heal(device(1))
        assert await lab.read(0, BLOCK) == b"b" * BLOCK
        assert not held.done() and not late.done()
        await lab.driver.unblock(ARRAY, device(1))
        assert await lab.read(0, BLOCK) == b"b" * BLOCK
        assert lab.has_error_gates or not (held.done() or late.done())
        await lab.driver.activate(ARRAY)
        await asyncio.wait_for(asyncio.gather(held, late), TIMEOUT_S)
        assert lab.driver.status(ARRAY).clean
        assert lab.failures() == [device(1)]
        assert lab.data_of(device(1))[:BLOCK] == b"a" * BLOCK
        for _ in range(4):
            assert await lab.read(0, BLOCK) == b"b" * BLOCK

    async def test_no_write_in_flight_slips_through_a_failure(self, lab: Lab) -> None:
        await lab.start(array())
        lab.break_writes(device(1))
        writes = [
            asyncio.create_task(lab.write(i * BLOCK, bytes([i + 1]) * BLOCK)) for i in range(16)
        ]
        await lab.wait_for_failure(device(1))
        for i in range(16):
            await lab.read(i * BLOCK, BLOCK)
        await wait_until(lambda: lab.driver.status(ARRAY).writes_in_flight == 0)
        await lab.driver.fail(ARRAY, device(1))
        assert not any(write.done() for write in writes)
        await lab.driver.unblock(ARRAY, device(1))
        await lab.driver.activate(ARRAY)
        await asyncio.wait_for(asyncio.gather(*writes), TIMEOUT_S)
        assert lab.failures() == [device(1)]

    async def test_fail_by_commit_blocks_writes_too(self, lab: Lab) -> None:
        """After another node reports a failure, no write completes here until it is unblocked."""
        await lab.start(array())
        await lab.driver.fail(ARRAY, device(0))
        assert list(lab.driver.in_use) == [device(1)]
        write = asyncio.create_task(lab.write(0, b"x" * BLOCK))
        if lab.has_error_gates:
            await asyncio.wait([write], timeout=0.5)
        else:
            assert await lab.read(0, BLOCK) == bytes(BLOCK)
        assert not write.done()
        await lab.driver.unblock(ARRAY, device(0))
        await lab.driver.activate(ARRAY)
        await asyncio.wait_for(write, TIMEOUT_S)
        assert lab.data_of(device(0))[:BLOCK] == bytes(BLOCK)
        assert lab.data_of(device(1))[:BLOCK] == b"x" * BLOCK

    async def test_last_good_member_stays(self, lab: Lab) -> None:
        await lab.start(array())
        await lab.write(0, b"a" * BLOCK)
        await lab.driver.fail(ARRAY, device(0))
        await lab.driver.unblock(ARRAY, device(0))
        await lab.driver.activate(ARRAY)
        with pytest.raises(DriverError, match="last good"):
            await lab.driver.fail(ARRAY, device(1))
        lab.break_writes(device(1))
        write = asyncio.create_task(lab.write(8 * BLOCK * 16, b"b" * BLOCK))
        await lab.wait_for_failure(device(1))
        await lab.driver.unblock(ARRAY, device(1))  # The core does this when it drops the failure.
        await lab.driver.activate(ARRAY)
        with pytest.raises(OSError, match=r"(no|every) good member|Input/output"):
            await asyncio.wait_for(write, TIMEOUT_S)
        assert await lab.read(0, BLOCK) == b"a" * BLOCK
        assert not lab.driver.status(ARRAY).write_pending

    async def test_a_write_refused_by_a_member_that_has_the_last_copy_of_other_data(
        self, lab: Lab
    ) -> None:
        """In a three-disk raid10, the member that refuses the write cannot be failed, and other
        nodes still read it. So the write must fail, or wait until that member has the data."""
        await lab.start(array(10, 3))
        await fail_and_remove(lab, device(0))
        chunk_bytes = array(10).chunk_sectors * SECTOR
        await lab.write(2 * chunk_bytes, b"a" * BLOCK)
        lab.break_writes(device(1))
        write = asyncio.create_task(lab.write(2 * chunk_bytes, b"b" * BLOCK))
        await lab.wait_for_failure(device(1))
        with suppress(DriverError):
            await lab.driver.unblock(ARRAY, device(1))
        await lab.driver.activate(ARRAY)
        lab.heal(device(1))
        await lab.driver.unblock(ARRAY, device(1))
        await lab.driver.activate(ARRAY)
        with suppress(OSError):
            await asyncio.wait_for(write, TIMEOUT_S)
            for one in (device(1), device(2)):
                assert lab.data_of(one)[chunk_bytes : chunk_bytes + BLOCK] == b"b" * BLOCK

    async def test_read_error_is_answered_by_another_member(self, lab: Lab) -> None:
        await lab.start(array())
        await lab.write(0, b"a" * BLOCK)
        lab.break_reads(device(0))
        if lab.has_error_gates:
            read = asyncio.create_task(lab.read(0, BLOCK))
            await lab.wait_for_failure(device(0))
            await lab.driver.fail(ARRAY, device(0))
            await lab.driver.unblock(ARRAY, device(0))
            assert await read == b"a" * BLOCK
        for _ in range(4):
            assert await lab.read(0, BLOCK) == b"a" * BLOCK
        assert lab.failures() == [device(0)]
        assert lab.driver.status(ARRAY).write_pending

    async def test_writes_are_suspended_in_exactly_the_range(self, lab: Lab) -> None:
        await lab.start(array())
        await lab.driver.suspend_range(ARRAY, 64, 128)
        assert lab.driver.status(ARRAY).clean
        inside = asyncio.create_task(lab.write(64 * SECTOR, b"i" * BLOCK))
        across = asyncio.create_task(lab.write(120 * SECTOR, b"x" * 2 * BLOCK))
        await lab.write(48 * SECTOR, b"b" * BLOCK)  # md also suspends a write that ends at `lo`.
        await lab.write(136 * SECTOR, b"f" * BLOCK)
        assert await lab.read(64 * SECTOR, BLOCK) == bytes(BLOCK)
        assert not inside.done() and not across.done()
        await lab.driver.suspend_range(ARRAY, 128, 192)
        await asyncio.wait_for(inside, TIMEOUT_S)
        assert not across.done()
        await lab.driver.suspend_range(ARRAY, 128, 128)
        await asyncio.wait_for(across, TIMEOUT_S)
        assert await lab.read(120 * SECTOR, 2 * BLOCK) == b"x" * 2 * BLOCK

    async def test_suspending_all_writes_is_independent_of_the_range(self, lab: Lab) -> None:
        await lab.start(array())
        await lab.driver.suspend_range(ARRAY, 0, 8)
        await lab.driver.suspend_all(ARRAY, True)
        write = asyncio.create_task(lab.write(64 * SECTOR, b"i" * BLOCK))
        held = asyncio.create_task(lab.write(0, b"h" * BLOCK))
        if lab.has_error_gates:
            await asyncio.wait([write], timeout=0.5)
        else:
            assert await lab.read(64 * SECTOR, BLOCK) == bytes(BLOCK)
        assert not write.done()
        await lab.driver.suspend_all(ARRAY, False)
        await asyncio.wait_for(write, TIMEOUT_S)
        assert not held.done()
        await lab.driver.suspend_range(ARRAY, 0, 0)
        await asyncio.wait_for(held, TIMEOUT_S)

    async def test_suspending_a_failed_write_returns_but_is_not_clean(self, lab: Lab) -> None:
        """A blocked, failed write may count as drained, so callers of `suspend_range` must check
        `clean`."""
        await lab.start(array())
        lab.break_writes(device(1))
        held = asyncio.create_task(lab.write(0, b"b" * BLOCK))
        await lab.wait_for_failure(device(1))
        hold = asyncio.create_task(lab.driver.suspend_range(ARRAY, 0, SIZE_SECTORS))
        if not lab.suspend_waits_for_failures:
            await asyncio.wait_for(asyncio.shield(hold), TIMEOUT_S)
        assert not lab.driver.status(ARRAY).clean
        assert not held.done()
        with pytest.raises(DriverError, match="pending"):  # Either of the two calls may raise.
            await lab.start_sync(SyncKind.REPAIR, 0)
            await lab.driver.limit_sync(ARRAY, 1024)
        await lab.driver.stop_sync(ARRAY)
        await lab.driver.fail(ARRAY, device(1))
        await lab.driver.unblock(ARRAY, device(1))
        await lab.driver.activate(ARRAY)
        await asyncio.wait_for(asyncio.gather(held, hold), TIMEOUT_S)

    async def test_resync_copies_only_dirty_chunks(self, lab: Lab) -> None:
        """A resync copies only dirty chunks, so the core sets bits before it copies windows."""
        state = array()
        await lab.start(state)
        lab.put(device(1), 0, os.urandom(SIZE_SECTORS * SECTOR))
        before = lab.data_of(device(1))
        await lab.start_sync(SyncKind.RESYNC, 0)
        step = await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        await lab.driver.stop_sync(ARRAY)
        assert (step.planned_sectors, step.copied_sectors) == (0, 0)
        assert lab.data_of(device(1)) == before
        await lab.driver.set_bits(ARRAY, 1024, SIZE_SECTORS)
        assert lab.driver.next_dirty(ARRAY, 0) == 1024
        await lab.start_sync(SyncKind.RESYNC, 1024)
        for hi in (2048, 2080, SIZE_SECTORS):
            step = await lab.driver.limit_sync(ARRAY, hi)
            assert step.position_sectors == step.next_dirty_sectors == hi
            assert step.planned_sectors == step.copied_sectors
            now = lab.data_of(device(1))
            assert now[1024 * SECTOR : hi * SECTOR] == bytes((hi - 1024) * SECTOR)
            assert now[: 1024 * SECTOR] == before[: 1024 * SECTOR]
            assert now[hi * SECTOR :] == before[hi * SECTOR :]
        await lab.driver.stop_sync(ARRAY)

    async def test_a_sync_stopped_at_once_copies_nothing(self, lab: Lab) -> None:
        """Linux 6.1 misses a request to freeze that arrives while the sync thread is starting."""
        await lab.start(array())
        lab.put(device(1), 0, os.urandom(SIZE_SECTORS * SECTOR))
        before = lab.data_of(device(1))
        await lab.driver.set_bits(ARRAY, 0, SIZE_SECTORS)
        for _ in range(12):
            await lab.start_sync(SyncKind.RESYNC, 0)
            await lab.driver.stop_sync(ARRAY)
        assert lab.data_of(device(1)) == before

    async def test_no_sync_starts_above_a_dirty_chunk(self, lab: Lab) -> None:
        """md would start at the first dirty chunk, where other nodes have not suspended writes."""
        await lab.start(array())
        await lab.driver.set_bits(ARRAY, 1024, SIZE_SECTORS)
        for kind in (SyncKind.RESYNC, SyncKind.BITMAP):
            with pytest.raises(DriverError, match="has dirty chunks below"):
                await lab.start_sync(kind, 2048)
            await lab.start_sync(kind, 1024)
            await lab.driver.stop_sync(ARRAY)

    @pytest.mark.parametrize("what", ["add", "fail"])
    @pytest.mark.parametrize(("level", "disks"), [(1, 3), (10, 4)])
    async def test_members_that_come_or_go_interrupt_a_sync(
        self, lab: Lab, level: int, disks: int, what: str
    ) -> None:
        await lab.start(array(level, disks))
        await self._fail_and_unblock(lab, 1)
        await lab.driver.remove(ARRAY, device(1))
        await lab.driver.set_bits(ARRAY, 0, SIZE_SECTORS)
        await lab.start_sync(SyncKind.RESYNC, 0)
        await lab.driver.limit_sync(ARRAY, 1024)
        if what == "add":
            fresh = member(disks, MemberState.RECOVERING, role=1)
            await lab.driver.add(ARRAY, fresh, lab.path(fresh.device))
        else:
            await self._fail_and_unblock(lab, 2)
        with pytest.raises(DriverError):
            await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        await lab.driver.stop_sync(ARRAY)

    async def _fail_and_unblock(self, lab: Lab, number: int) -> None:
        await lab.driver.fail(ARRAY, device(number))
        await lab.driver.unblock(ARRAY, device(number))
        await lab.driver.activate(ARRAY)

    async def test_a_chunk_that_was_interrupted_is_copied_whole_again(self, lab: Lab) -> None:
        """The core resumes at the start of the chunk, below the position that the sync reached."""
        await lab.start(array())
        lab.put(device(1), 0, os.urandom(SIZE_SECTORS * SECTOR))
        await lab.driver.set_bits(ARRAY, 0, SIZE_SECTORS)
        await lab.start_sync(SyncKind.RESYNC, 0)
        middle = 2 * CHUNK_SECTORS + 64
        step = await lab.driver.limit_sync(ARRAY, middle)
        assert step.position_sectors == step.next_dirty_sectors == middle
        await lab.driver.stop_sync(ARRAY)
        start = 2 * CHUNK_SECTORS
        assert lab.driver.next_dirty(ARRAY, start) == start
        lab.put(device(1), start, os.urandom(BLOCK))
        await lab.start_sync(SyncKind.RESYNC, start)
        step = await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        assert step.planned_sectors == step.copied_sectors
        await lab.driver.stop_sync(ARRAY)
        assert lab.data_of(device(1)) == lab.data_of(device(0))

    @pytest.mark.parametrize(("level", "disks"), [(1, 3), (10, 4)])
    async def test_a_resync_without_a_member_leaves_nothing_out(
        self, lab: Lab, level: int, disks: int
    ) -> None:
        """The resync must continue past the raid10 chunks that have only one copy left."""
        state = array(level, disks)
        await lab.start(state)
        await self._fail_and_unblock(lab, 1)
        left = [device(number) for number in range(disks) if number != 1]
        for one in left:
            lab.put(one, 0, os.urandom(SIZE_SECTORS * SECTOR))
        geometry = geometry_of(state)
        await lab.driver.set_bits(ARRAY, 0, geometry.array_sectors)
        await lab.start_sync(SyncKind.RESYNC, 0)
        for hi in (SIZE_SECTORS // 2, SIZE_SECTORS):
            step = await lab.driver.limit_sync(ARRAY, hi)
            assert step.position_sectors == hi and step.planned_sectors == step.copied_sectors
        await lab.driver.stop_sync(ARRAY)
        assert await self._count_mismatches(lab, SyncKind.CHECK) == 0
        lab.put(left[-1], SIZE_SECTORS // 2, b"z" * (SIZE_SECTORS // 2) * SECTOR)
        assert await self._count_mismatches(lab, SyncKind.CHECK) > 0
        assert await self._count_mismatches(lab, SyncKind.REPAIR) > 0
        data = {int(one[-2:]): lab.data_of(one) for one in left}
        for piece in geometry.pieces(0, geometry.array_sectors):
            places = [(data[c.role], c.offset_sectors) for c in piece.copies if c.role in data]
            found = {d[at * SECTOR : (at + piece.length_sectors) * SECTOR] for d, at in places}
            assert len(found) == 1, piece
        await lab.write(0, b"a" * BLOCK)

    async def test_a_bitmap_sync_does_not_activate_a_spare(self, lab: Lab) -> None:
        """md would recover the spare during a bitmap sync (`remove_and_add_spares`)."""
        await lab.start(array(1, 3))
        spare = member(3, MemberState.SPARE, role=-1)
        await lab.driver.add(ARRAY, spare, lab.path(spare.device))
        await self._fail_and_unblock(lab, 1)
        lab.put(device(2), 0, os.urandom(SIZE_SECTORS * SECTOR))
        await lab.driver.set_bits(ARRAY, 0, SIZE_SECTORS)
        await lab.start_sync(SyncKind.BITMAP, 0)
        for hi in (SIZE_SECTORS // 2, SIZE_SECTORS):
            await lab.driver.limit_sync(ARRAY, hi)
        await lab.driver.stop_sync(ARRAY)
        assert lab.data_of(device(2)) == lab.data_of(device(0))
        assert await self._count_mismatches(lab, SyncKind.CHECK) == 0
        await lab.driver.add(
            ARRAY, member(3, MemberState.RECOVERING, role=1), lab.path(spare.device)
        )

    @pytest.mark.parametrize(("level", "disks"), SHAPE_CASES)
    async def test_repair_makes_members_equal(self, lab: Lab, level: int, disks: int) -> None:
        state = array(level, disks)
        await lab.start(state)
        for number in range(disks):
            lab.put(device(number), 0, os.urandom(SIZE_SECTORS * SECTOR))
        first, last = first_and_last_copies(lab, state)
        assert first != last
        await lab.start_sync(SyncKind.REPAIR, 0)
        copied = 0
        for hi in range(512, SIZE_SECTORS + 1, 512):
            step = await lab.driver.limit_sync(ARRAY, hi)
            assert step.planned_sectors == step.copied_sectors
            copied += step.copied_sectors
        await lab.driver.stop_sync(ARRAY)
        assert copied == geometry_of(state).array_sectors
        assert first_and_last_copies(lab, state) == (first, first)

    @pytest.mark.parametrize(("level", "disks"), SHAPE_CASES)
    async def test_bits_of_a_dead_node_are_copied_exactly(
        self, lab: Lab, level: int, disks: int
    ) -> None:
        state = array(level, disks)
        dirty = (2, 3, 9, 14)
        bits = bytearray(4096)
        for chunk in dirty:
            bits[chunk // 8] |= 1 << chunk % 8
        await lab.start(state)
        for number in range(disks):
            lab.put(device(number), 0, os.urandom(SIZE_SECTORS * SECTOR))
        lab.put_slot(device(0), 1, bytes(bits))  # Bits on a single member must count too.
        first, last = first_and_last_copies(lab, state)
        await lab.driver.merge_bits(ARRAY, (SLOT_SECTORS[1], SLOT_SECTORS[2]))
        assert lab.slot_of(device(1)) == bytes(bits)
        await lab.start_sync(SyncKind.BITMAP, 0)
        step = await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        await lab.driver.stop_sync(ARRAY)
        assert step.planned_sectors == step.copied_sectors == len(dirty) * CHUNK_SECTORS
        wanted = bytearray(last)
        for chunk in dirty:
            where = slice(chunk * CHUNK_SECTORS * SECTOR, (chunk + 1) * CHUNK_SECTORS * SECTOR)
            wanted[where] = first[where]
        assert first_and_last_copies(lab, state) == (first, bytes(wanted))
        # The driver may clear the copied chunks' bits after a delay.
        await wait_until(lambda: lab.driver.next_dirty(ARRAY, 0) == SIZE_SECTORS)

    async def test_an_unreadable_slot_of_the_last_good_member_has_all_bits(
        self, lab: SectorLab
    ) -> None:
        """That member cannot be failed, and recovery must wait for the dead node's bitmap sync."""
        fresh = member(2, MemberState.RECOVERING, 1)
        await lab.start(array())
        await fail_and_remove(lab, device(1))
        await lab.driver.add(ARRAY, fresh, lab.path(fresh.device))
        data = os.urandom(SIZE_SECTORS * SECTOR)
        lab.put(device(0), 0, data)
        lab.break_slot(device(0))
        await lab.driver.merge_bits(ARRAY, (SLOT_SECTORS[1],))
        await lab.start_sync(SyncKind.BITMAP, 0)
        await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        await lab.driver.stop_sync(ARRAY)
        assert lab.data_of(fresh.device) == data

    async def test_own_restart_finds_its_dirty_bits(self, lab: Lab) -> None:
        state = array()
        lab.put_slot(device(1), 0, b"\x05")
        lab.put(device(1), 0, b"z" * 3 * CHUNK_SECTORS * SECTOR)
        await lab.start(state)
        assert await lab.read(0, BLOCK) == bytes(BLOCK)
        assert lab.driver.next_dirty(ARRAY, 1) == 1
        assert lab.driver.next_dirty(ARRAY, CHUNK_SECTORS) == 2 * CHUNK_SECTORS
        await lab.start_sync(SyncKind.BITMAP, 0)
        step = await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        await lab.driver.stop_sync(ARRAY)
        assert step.copied_sectors == 2 * CHUNK_SECTORS
        chunk = CHUNK_SECTORS * SECTOR
        assert lab.data_of(device(1))[: 3 * chunk] == bytes(chunk) + b"z" * chunk + bytes(chunk)

    @pytest.mark.parametrize(("level", "disks"), SHAPE_CASES)
    async def test_check_counts_what_repair_makes_equal(
        self, lab: Lab, level: int, disks: int
    ) -> None:
        """Both must ignore the bitmap, and read the disks instead of cached, equal data."""
        state = array(level, disks)
        await lab.start(state)
        data = os.urandom(geometry_of(state).array_sectors * SECTOR)
        await lab.write(0, data)
        lab.put(device(disks - 1), 2048, b"z" * 2 * CHUNK_SECTORS * SECTOR)
        spoiled = lab.data_of(device(disks - 1))
        assert await self._count_mismatches(lab, SyncKind.CHECK) > 0
        assert lab.data_of(device(disks - 1)) == spoiled
        assert await self._count_mismatches(lab, SyncKind.REPAIR) > 0
        first, last = first_and_last_copies(lab, state)
        assert first == last
        assert await self._count_mismatches(lab, SyncKind.CHECK) == 0
        if level == 1:
            assert first == data

    @pytest.mark.parametrize(("level", "disks"), SHAPE_CASES)
    async def test_a_check_locates_damage_that_a_repair_takes_from_the_trusted_member(
        self, lab, level, disks
    ):
        state = array(level, disks)
        await lab.start(state)
        data = os.urandom(geometry_of(state).array_sectors * SECTOR)
        await lab.write(0, data)
        lab.put(device(0), 0, b"z" * SECTOR + data[SECTOR:BLOCK])
        await lab.start_sync(SyncKind.CHECK, 0)
        (found,) = (await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)).mismatches
        await lab.driver.stop_sync(ARRAY)
        assert (found.lo_sectors, found.hi_sectors) == (0, 1) and (0,) in found.groups
        await lab.start_sync(SyncKind.REPAIR, 0, RepairPolicy(trusted=device(1), saves=True))
        for hi in (1024, SIZE_SECTORS):
            await lab.driver.limit_sync(ARRAY, hi)
        await lab.driver.stop_sync(ARRAY)
        assert first_and_last_copies(lab, state) == (data, data)
        assert [(who, at, old[:SECTOR]) for who, at, old in lab.saved] == [
            (device(0), 0, b"z" * SECTOR)
        ]

    async def test_the_members_that_are_left_are_compared(self, lab: Lab) -> None:
        await lab.start(array(disks=3))
        lab.put(device(2), 0, b"z" * BLOCK)
        await fail_and_remove(lab, device(1))
        assert await self._count_mismatches(lab, SyncKind.CHECK) > 0

    async def _count_mismatches(self, lab: Lab, kind: SyncKind) -> int:
        """Run a whole check or repair in windows, and return the number of mismatched sectors."""
        found = 0
        await lab.start_sync(kind, 0)
        for hi in range(1024, SIZE_SECTORS + 1, 1024):
            step = await lab.driver.limit_sync(ARRAY, hi)
            assert step.planned_sectors == step.copied_sectors > 0
            found += step.mismatched_sectors
        await lab.driver.stop_sync(ARRAY)
        return found

    async def test_shut_gate_stops_the_copying(self, lab: Lab) -> None:
        await lab.start(array())
        lab.put(device(1), 0, b"z" * BLOCK)
        await lab.start_sync(SyncKind.REPAIR, 0)
        lab.shut_gate()
        with pytest.raises(WriteGateClosedError):
            await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        await lab.driver.stop_sync(ARRAY)
        assert lab.data_of(device(1))[:BLOCK] == b"z" * BLOCK
        assert lab.failures() == []

    @pytest.mark.parametrize(("level", "disks"), SHAPE_CASES)
    async def test_hot_add_recover_and_mark_in_sync(self, lab: Lab, level: int, disks: int) -> None:
        state = array(level, disks)
        await lab.start(state)
        length = geometry_of(state).array_sectors * SECTOR
        data = bytearray(os.urandom(length))
        await lab.write(0, bytes(data))
        await fail_and_remove(lab, device(1))
        fresh = member(disks, MemberState.RECOVERING, role=1)
        await lab.driver.add(ARRAY, fresh, lab.path(fresh.device))
        state = replace(state, members=(*state.members[:1], *state.members[2:], fresh))
        data[: 4 * BLOCK] = b"n" * 4 * BLOCK
        await lab.write(0, b"n" * 4 * BLOCK)
        assert b"n" * BLOCK in lab.data_of(fresh.device)[: 8 * BLOCK]  # The new member gets writes.
        for _ in range(4):
            # Reads must avoid the new member, which is still empty at this offset.
            assert await lab.read(length // 2, BLOCK) == data[length // 2 :][:BLOCK]
        await lab.start_sync(SyncKind.RECOVER, 0)
        for hi in range(1024, SIZE_SECTORS + 1, 1024):
            step = await lab.driver.limit_sync(ARRAY, hi)
            assert step.planned_sectors == step.copied_sectors > 0
        await lab.driver.stop_sync(ARRAY)
        await lab.driver.mark_in_sync(ARRAY, [fresh.device])
        assert all(m.in_sync for m in lab.driver.status(ARRAY).members)
        assert first_and_last_copies(lab, state) == (bytes(data), bytes(data))

    @pytest.mark.parametrize(("level", "disks"), [(1, 2), (10, 4)])
    async def test_a_spare_takes_the_role_of_a_member_that_is_faulty_still(
        self, lab: Lab, level: int, disks: int
    ) -> None:
        """One commit fails the member and activates the spare, while the write is still blocked."""
        await lab.start(array(level, disks))
        spare = member(disks, MemberState.SPARE, role=-1)
        await lab.driver.add(ARRAY, spare, lab.path(spare.device))
        lab.break_writes(device(1))
        held = asyncio.create_task(lab.write(0, b"a" * BLOCK))
        await lab.wait_for_failure(device(1))
        await lab.driver.fail(ARRAY, device(1))
        fresh = member(disks, MemberState.RECOVERING, role=1)
        await lab.driver.add(ARRAY, fresh, lab.path(fresh.device))
        assert not held.done()
        await lab.driver.unblock(ARRAY, device(1))
        await lab.driver.activate(ARRAY)
        await asyncio.wait_for(held, TIMEOUT_S)
        lab.heal(device(1))
        await lab.start_sync(SyncKind.RECOVER, 0)
        await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        await lab.driver.stop_sync(ARRAY)
        await lab.driver.mark_in_sync(ARRAY, [fresh.device])
        await lab.driver.remove(ARRAY, device(1))
        assert lab.data_of(fresh.device) == lab.data_of(device(0))
        assert lab.data_of(fresh.device)[:BLOCK] == b"a" * BLOCK
        assert lab.failures() == [device(1)]

    async def test_recovery_copies_from_the_first_member_to_the_new_one_only(
        self, lab: Lab
    ) -> None:
        """In-sync members can differ after a crash. A recovery copies from the first member."""
        await lab.start(array(disks=3))
        other = os.urandom(SIZE_SECTORS * SECTOR)
        lab.put(device(1), 0, other)
        await fail_and_remove(lab, device(2))
        fresh = member(3, MemberState.RECOVERING, role=2)
        lab.put(fresh.device, 0, os.urandom(SIZE_SECTORS * SECTOR))
        await lab.driver.add(ARRAY, fresh, lab.path(fresh.device))
        for kind in (SyncKind.RESYNC, SyncKind.CHECK):
            with pytest.raises(DriverError, match="recover"):
                await lab.start_sync(kind, 0)
        await lab.start_sync(SyncKind.RECOVER, 0)
        await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        await lab.driver.stop_sync(ARRAY)
        await lab.driver.mark_in_sync(ARRAY, [fresh.device])
        assert lab.data_of(fresh.device) == lab.data_of(device(0)) == bytes(len(other))
        assert lab.data_of(device(1)) == other

    @pytest.mark.parametrize(("level", "disks"), SHAPE_CASES)
    async def test_a_bitmap_sync_also_updates_a_recovering_member(
        self, lab: Lab, level: int, disks: int
    ) -> None:
        """The dead node's last writes reached one member, which is not pinned after recovery."""
        state = array(level, disks)
        await lab.start(state)
        geometry = geometry_of(state)
        data = bytearray(os.urandom(geometry.array_sectors * SECTOR))
        await lab.write(0, bytes(data))
        await fail_and_remove(lab, device(0))
        fresh = member(disks, MemberState.RECOVERING, role=0)
        await lab.driver.add(ARRAY, fresh, lab.path(fresh.device))
        await lab.start_sync(SyncKind.RECOVER, 0)
        await lab.driver.limit_sync(ARRAY, SIZE_SECTORS // 2)
        await lab.driver.stop_sync(ARRAY)
        dirty = (1, 2, geometry.array_sectors // CHUNK_SECTORS - 2)
        for chunk in dirty:
            for piece in geometry.pieces(chunk * CHUNK_SECTORS, (chunk + 1) * CHUNK_SECTORS):
                new = os.urandom(piece.length_sectors * SECTOR)
                data[piece.lo_sectors * SECTOR : piece.hi_sectors * SECTOR] = new
                place = next(copy for copy in piece.copies if copy.role)
                lab.put(device(place.role), place.offset_sectors, new)
        for chunk, noted_by in zip(dirty, (fresh.device, device(1), device(1)), strict=True):
            # The first chunk's bit has reached only the recovering member.
            bits = bytearray(lab.slot_of(noted_by, 1))
            bits[chunk // 8] |= 1 << chunk % 8
            lab.put_slot(noted_by, 1, bytes(bits))
        await lab.driver.merge_bits(ARRAY, (SLOT_SECTORS[1],))
        await lab.start_sync(SyncKind.BITMAP, 0)
        step = await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        assert step.planned_sectors == step.copied_sectors >= len(dirty) * CHUNK_SECTORS
        await lab.driver.stop_sync(ARRAY)
        await lab.start_sync(SyncKind.RECOVER, SIZE_SECTORS // 2)
        await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        await lab.driver.stop_sync(ARRAY)
        await lab.driver.mark_in_sync(ARRAY, [fresh.device])
        state = replace(state, members=(fresh, *state.members[1:]))
        assert first_and_last_copies(lab, state) == (bytes(data), bytes(data))
        assert await lab.read(0, len(data)) == bytes(data)
        assert lab.failures() == []

    @pytest.mark.parametrize(("level", "disks"), SHAPE_CASES)
    async def test_a_replacement_recovers_while_the_old_member_stays_in_sync(
        self, lab: Lab, level: int, disks: int
    ) -> None:
        """Both members get writes, and the old member stays in sync until `mark_in_sync` of the
        new."""
        state = array(level, disks)
        await lab.start(state)
        length = geometry_of(state).array_sectors * SECTOR
        data = bytearray(os.urandom(length))
        await lab.write(0, bytes(data))
        new = replace(member(disks, MemberState.RECOVERING, role=0), replacement=True)
        await lab.driver.add(ARRAY, new, lab.path(new.device))
        with pytest.raises(DriverError):  # A role can have only one replacement.
            other = replace(member(disks + 1, MemberState.RECOVERING, role=0), replacement=True)
            await lab.driver.add(ARRAY, other, lab.path(other.device))
        data[: 4 * BLOCK] = b"n" * 4 * BLOCK
        await lab.write(0, b"n" * 4 * BLOCK)
        for number in (0, disks):
            assert lab.data_of(device(number))[:BLOCK] == b"n" * BLOCK
        await lab.start_sync(SyncKind.RECOVER, 0)
        for hi in range(1024, SIZE_SECTORS + 1, 1024):
            step = await lab.driver.limit_sync(ARRAY, hi)
            assert step.planned_sectors == step.copied_sectors > 0
        await lab.driver.stop_sync(ARRAY)
        data[-BLOCK:] = b"l" * BLOCK
        await lab.write(length - BLOCK, b"l" * BLOCK)  # Other nodes still read the old member.
        assert lab.data_of(device(0)) == lab.data_of(new.device)
        old = next(m for m in lab.driver.status(ARRAY).members if m.device == device(0))
        assert old.in_sync and not old.faulty
        await lab.driver.mark_in_sync(ARRAY, [new.device])
        await fail_and_remove(lab, device(0))
        before = lab.data_of(device(0))
        data[:BLOCK] = b"m" * BLOCK
        await lab.write(0, b"m" * BLOCK)
        assert await lab.read(0, length) == bytes(data)
        assert lab.data_of(device(0)) == before
        replaced = replace(state, members=(replace(new, number=disks), *state.members[1:]))
        assert first_and_last_copies(lab, replaced) == (bytes(data), bytes(data))

    async def test_a_replacement_and_a_spare_are_marked_in_sync_together(self, lab: Lab) -> None:
        await lab.start(array())
        data = bytearray(os.urandom(SIZE_SECTORS * SECTOR))
        await lab.write(0, bytes(data))
        await fail_and_remove(lab, device(1))
        spare = member(2, MemberState.RECOVERING, role=1)
        new = replace(member(3, MemberState.RECOVERING, role=0), replacement=True)
        for entry in (spare, new):
            await lab.driver.add(ARRAY, entry, lab.path(entry.device))
        await lab.start_sync(SyncKind.RECOVER, 0)
        await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        await lab.driver.stop_sync(ARRAY)
        data[-BLOCK:] = b"l" * BLOCK
        await lab.write(len(data) - BLOCK, b"l" * BLOCK)
        await lab.driver.mark_in_sync(ARRAY, [spare.device, new.device])
        await fail_and_remove(lab, device(0))
        assert lab.data_of(spare.device) == lab.data_of(new.device) == bytes(data)
        assert all(m.in_sync for m in lab.driver.status(ARRAY).members)
        assert lab.failures() == []  # The driver's own state changes must not count as failures.

    async def test_a_replacement_goes_on_when_the_old_one_fails(self, lab: Lab) -> None:
        await lab.start(array())
        await lab.write(0, b"a" * BLOCK)
        new = replace(member(2, MemberState.RECOVERING, role=0), replacement=True)
        await lab.driver.add(ARRAY, new, lab.path(new.device))
        await fail_and_remove(lab, device(0))
        await lab.write(BLOCK, b"b" * BLOCK)
        assert await lab.read(0, BLOCK) == b"a" * BLOCK
        await lab.start_sync(SyncKind.RECOVER, 0)
        await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        await lab.driver.stop_sync(ARRAY)
        await lab.driver.mark_in_sync(ARRAY, [new.device])
        assert lab.data_of(new.device) == lab.data_of(device(1))
        assert all(m.in_sync for m in lab.driver.status(ARRAY).members)

    @pytest.mark.parametrize(("level", "disks"), SHAPE_CASES)
    async def test_a_repair_beside_a_recovery_leaves_its_bits(self, lab, level, disks):
        state = array(level, disks)
        await lab.start(state)
        await fail_and_remove(lab, device(1))
        data = os.urandom(geometry_of(state).array_sectors * SECTOR)
        await lab.write(0, data)
        back = replace(member(1, MemberState.RECOVERING), bitmap_covered=True)
        await lab.driver.add(ARRAY, back, lab.path(back.device))
        for kind, start in ((SyncKind.REPAIR, SIZE_SECTORS // 2), (SyncKind.RECOVER, 0)):
            assert await lab.read(0, len(data)) == data
            await lab.start_sync(kind, start)
            await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
            await lab.driver.stop_sync(ARRAY)
        await lab.driver.mark_in_sync(ARRAY, [back.device])
        assert first_and_last_copies(lab, state) == (data, data)

    async def test_re_add_copies_only_what_was_missed(self, lab: Lab) -> None:
        state = array()
        await lab.start(state)
        await lab.driver.fail(ARRAY, device(1))
        await lab.driver.unblock(ARRAY, device(1))
        await lab.driver.activate(ARRAY)
        await lab.write(5 * CHUNK_SECTORS * SECTOR, b"m" * BLOCK)
        await lab.driver.remove(ARRAY, device(1))
        back = replace(member(1, MemberState.RECOVERING), bitmap_covered=True)
        await lab.driver.add(ARRAY, back, lab.path(back.device))
        await lab.start_sync(SyncKind.RECOVER, 0)
        assert lab.driver.next_dirty(ARRAY, 0) == 5 * CHUNK_SECTORS
        step = await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        await lab.driver.stop_sync(ARRAY)
        assert step.copied_sectors == CHUNK_SECTORS
        await lab.driver.mark_in_sync(ARRAY, [device(1)])
        assert lab.data_of(device(0)) == lab.data_of(device(1))

    @pytest.mark.parametrize(("level", "disks"), SHAPE_CASES)
    async def test_re_add_in_windows_that_end_where_nothing_is_dirty(
        self, lab: Lab, level: int, disks: int
    ) -> None:
        """Linux 6.1 would hang in such a window of a raid10."""
        state = array(level, disks)
        length = geometry_of(state).array_sectors * SECTOR
        missed = os.urandom(disks * CHUNK_SECTORS * SECTOR)
        await lab.start(state)
        await fail_and_remove(lab, device(0))
        for at in (0, length // 2, length - len(missed)):
            await lab.write(at, missed)
        data = await lab.read(0, length)
        back = replace(member(0, MemberState.RECOVERING), bitmap_covered=True)
        await lab.driver.add(ARRAY, back, lab.path(back.device))
        await lab.start_sync(SyncKind.RECOVER, 0)
        for eighth in range(1, 9):
            step = await lab.driver.limit_sync(ARRAY, eighth * SIZE_SECTORS // 8)
            assert step.copied_sectors == step.planned_sectors
        await lab.driver.stop_sync(ARRAY)
        await lab.driver.mark_in_sync(ARRAY, [back.device])
        assert first_and_last_copies(lab, state) == (data, data)
        assert all(m.in_sync for m in lab.driver.status(ARRAY).members)

    @pytest.mark.parametrize("level", [1, 10])
    @pytest.mark.parametrize("kind", [SyncKind.BITMAP, SyncKind.RECOVER])
    async def test_windows_that_are_smaller_than_the_chunks_of_the_bitmap(
        self, lab: Lab, level: int, kind: SyncKind
    ) -> None:
        """Large disks have such chunks. md skips a clean chunk even if that passes the limit."""
        chunk_sectors, window_sectors = SIZE_SECTORS // 4, 3 * CHUNK_SECTORS
        await lab.start(replace(array(level), bitmap_chunk_sectors=chunk_sectors))
        if kind is SyncKind.RECOVER:
            await fail_and_remove(lab, device(1))
            back = replace(member(1, MemberState.RECOVERING), bitmap_covered=True)
            await lab.driver.add(ARRAY, back, lab.path(back.device))
        for chunk in (0, 2):
            lab.put(device(0), chunk * chunk_sectors, os.urandom(chunk_sectors * SECTOR))
        lab.put_slot(device(0), 1, bytes([0b0101]))
        data = lab.data_of(device(0))
        await lab.driver.merge_bits(ARRAY, (SLOT_SECTORS[1],))
        await lab.start_sync(kind, 0)
        for hi in (*range(window_sectors, SIZE_SECTORS, window_sectors), SIZE_SECTORS):
            step = await lab.driver.limit_sync(ARRAY, hi)
            assert (step.position_sectors, step.copied_sectors) == (hi, step.planned_sectors)
        await lab.driver.stop_sync(ARRAY)
        if kind is SyncKind.RECOVER:
            await lab.driver.mark_in_sync(ARRAY, [device(1)])
        assert lab.data_of(device(1)) == data

    async def test_raid_disks_grows_and_shrinks(self, lab: Lab) -> None:
        """A raid1 compacts its roles without losing data (`core/rules/reshape.py`)."""
        await lab.start(array())
        await lab.write(0, b"a" * BLOCK)
        await lab.driver.set_raid_disks(ARRAY, 3)
        assert lab.driver.status(ARRAY).raid_disks == 3
        await lab.write(BLOCK, b"b" * BLOCK)
        fresh = member(5, MemberState.RECOVERING, role=2)
        await lab.driver.add(ARRAY, fresh, lab.path(fresh.device))
        await lab.start_sync(SyncKind.RECOVER, 0)
        await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        with pytest.raises(DriverError):
            await lab.driver.set_raid_disks(ARRAY, 4)  # A sync is running.
        await lab.driver.stop_sync(ARRAY)
        await lab.driver.mark_in_sync(ARRAY, [fresh.device])
        with pytest.raises(DriverError):
            await lab.driver.set_raid_disks(ARRAY, 2)  # Three members are in use.
        await fail_and_remove(lab, device(0))
        await lab.driver.set_raid_disks(ARRAY, 2)
        status = lab.driver.status(ARRAY)
        assert [(m.device, m.role) for m in status.members] == [(device(1), 0), (device(5), 1)]
        await lab.write(2 * BLOCK, b"c" * BLOCK)
        for number in (1, 5):
            data = lab.data_of(device(number))
            assert data[: 3 * BLOCK] == b"a" * BLOCK + b"b" * BLOCK + b"c" * BLOCK
        assert await lab.read(0, 2 * BLOCK) == b"a" * BLOCK + b"b" * BLOCK

    @pytest.mark.parametrize("vacant", ["new", "left"])
    async def test_a_spare_leaves_while_a_role_is_vacant(self, lab: Lab, vacant: str) -> None:
        """md must not give the vacant role to the spare by itself. Only `add` assigns a role."""
        await lab.start(array())
        spare = member(2, MemberState.SPARE, role=-1)
        await lab.driver.add(ARRAY, spare, lab.path(spare.device))
        if vacant == "new":
            await lab.driver.set_raid_disks(ARRAY, 3)
        else:
            await fail_and_remove(lab, device(1))
        await lab.driver.remove(ARRAY, spare.device)
        fresh = member(2, MemberState.RECOVERING, role=2 if vacant == "new" else 1)
        await lab.driver.add(ARRAY, fresh, lab.path(fresh.device))
        await lab.start_sync(SyncKind.RECOVER, 0)
        await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        await lab.driver.stop_sync(ARRAY)
        await lab.driver.mark_in_sync(ARRAY, [fresh.device])
        await lab.write(0, b"a" * BLOCK)
        assert lab.data_of(fresh.device) == lab.data_of(device(0))
        assert lab.failures() == []

    async def test_raid_disks_of_a_raid10_cannot_change(self, lab: Lab) -> None:
        await lab.start(array(10, 4))
        with pytest.raises(DriverError):
            await lab.driver.set_raid_disks(ARRAY, 6)
        assert lab.driver.status(ARRAY).raid_disks == 4

    @pytest.mark.parametrize(("level", "disks"), SHAPE_CASES)
    async def test_grown_space_is_used_before_it_is_exposed(
        self, lab: Lab, level: int, disks: int
    ) -> None:
        half = SIZE_SECTORS // 2
        small = replace(array(level, disks), size_sectors=half)
        large = replace(small, size_sectors=SIZE_SECTORS)
        await lab.start(small)
        end = geometry_of(small).array_sectors * SECTOR
        data = os.urandom(end)
        await lab.write(0, data)
        for number in range(disks):
            lab.put(device(number), half, bytes([number]) * half * SECTOR)
        await lab.driver.set_size(ARRAY, SIZE_SECTORS, half)
        status = lab.driver.status(ARRAY)
        assert (status.size_sectors, status.visible_sectors) == (SIZE_SECTORS, half)
        with pytest.raises(OSError):
            await lab.write(end, b"x" * BLOCK)
        await self._resync(
            lab, half - (CHUNK_SECTORS if (level, disks) in STRADDLING_SHAPES else 0)
        )
        first, last = first_and_last_copies(lab, large)
        assert first == last and first[:end] == data
        await lab.driver.set_size(ARRAY, SIZE_SECTORS, SIZE_SECTORS)
        assert lab.driver.status(ARRAY).visible_sectors == SIZE_SECTORS
        at = geometry_of(large).array_sectors * SECTOR - BLOCK
        await lab.write(at, b"x" * BLOCK)
        assert await lab.read(at, BLOCK) == b"x" * BLOCK
        assert first_and_last_copies(lab, large)[0] == first_and_last_copies(lab, large)[1]

    @pytest.mark.parametrize(("level", "disks"), SHAPE_CASES)
    async def test_a_shrink_hides_space_before_dropping_it(
        self, lab: Lab, level: int, disks: int
    ) -> None:
        """A missing member's bits must survive the shrink, and growing again must lose no data."""
        half, large = SIZE_SECTORS // 2, array(level, disks)
        small = replace(large, size_sectors=half)
        end = geometry_of(small).array_sectors * SECTOR
        await lab.start(large)
        data = os.urandom(geometry_of(large).array_sectors * SECTOR)
        await lab.write(0, data)
        await lab.driver.set_size(ARRAY, SIZE_SECTORS, half)
        status = lab.driver.status(ARRAY)
        assert (status.size_sectors, status.visible_sectors) == (SIZE_SECTORS, half)
        with pytest.raises(OSError):
            await lab.write(end, b"x" * BLOCK)
        await self._fail_and_unblock(lab, 0)
        await lab.write(end - BLOCK, b"y" * BLOCK)
        await lab.driver.set_size(ARRAY, half, half)
        assert lab.driver.status(ARRAY).size_sectors == half
        assert await lab.read(end - BLOCK, BLOCK) == b"y" * BLOCK
        with pytest.raises(OSError):
            await lab.write(end, b"x" * BLOCK)
        await self._re_add_first_member(lab, half)
        first, last = first_and_last_copies(lab, small)
        assert first == last == data[: end - BLOCK] + b"y" * BLOCK
        await lab.driver.set_size(ARRAY, SIZE_SECTORS, SIZE_SECTORS)
        assert await lab.read(end, len(data) - end) == data[end:]

    async def _re_add_first_member(self, lab: Lab, size_sectors: int) -> None:
        """Re-add member 0 and recover it from the bitmap."""
        await lab.driver.remove(ARRAY, device(0))
        back = replace(member(0, MemberState.RECOVERING), bitmap_covered=True)
        await lab.driver.add(ARRAY, back, lab.path(back.device))
        await lab.start_sync(SyncKind.RECOVER, 0)
        await lab.driver.limit_sync(ARRAY, size_sectors)
        await lab.driver.stop_sync(ARRAY)
        await lab.driver.mark_in_sync(ARRAY, [device(0)])

    async def _resync(self, lab: Lab, lo_sectors: int) -> None:
        """Resync from `lo_sectors` to the end. Set the bits first, as the core does."""
        await lab.driver.set_bits(ARRAY, lo_sectors, SIZE_SECTORS)
        await lab.start_sync(SyncKind.RESYNC, lo_sectors)
        step = await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        assert step.planned_sectors == step.copied_sectors > 0
        await lab.driver.stop_sync(ARRAY)

    async def test_a_size_larger_than_the_members_is_refused(self, lab: Lab) -> None:
        await lab.start(array())
        before = lab.driver.status(ARRAY)
        with pytest.raises(DriverError):
            await lab.driver.set_size(ARRAY, 2 * SIZE_SECTORS, SIZE_SECTORS)
        assert lab.driver.status(ARRAY) == before

    async def test_a_start_during_a_resize_exposes_the_old_size(self, lab: Lab) -> None:
        """An array that starts during a resize exposes only the size that all nodes have."""
        half = SIZE_SECTORS // 2
        await lab.start(replace(array(), old_size_sectors=half))
        with pytest.raises(OSError):
            await lab.write(half * SECTOR, b"x" * BLOCK)
        await lab.driver.set_size(ARRAY, SIZE_SECTORS, SIZE_SECTORS)
        await lab.write(half * SECTOR, b"x" * BLOCK)

    async def test_read_only_for_a_while(self, lab: Lab) -> None:
        await lab.start(array())
        await lab.write(0, b"a" * BLOCK)
        for _ in range(2):  # The call is idempotent.
            await lab.driver.set_read_only(ARRAY, True)
        assert lab.driver.status(ARRAY).read_only
        with pytest.raises(OSError):
            await lab.write(0, b"b" * BLOCK)
        with pytest.raises(DriverError):
            await lab.start_sync(SyncKind.REPAIR, 0)
        assert await lab.read(0, BLOCK) == b"a" * BLOCK
        await lab.driver.set_read_only(ARRAY, False)
        assert not lab.driver.status(ARRAY).read_only
        await lab.write(0, b"c" * BLOCK)
        assert [lab.data_of(device(n))[:BLOCK] for n in (0, 1)] == [b"c" * BLOCK] * 2
        assert lab.failures() == []

    @pytest.mark.parametrize("level", [1, THREE_COPIES])
    @pytest.mark.parametrize("kind", [SyncKind.BITMAP, SyncKind.REPAIR])
    async def test_a_sync_saves_and_replaces_an_outvoted_first_copy(self, lab, level, kind):
        damage, good = b"x" * BLOCK, b"g" * BLOCK
        for number, data in enumerate((damage, good, good)):
            lab.put(device(number), 0, data)
        await lab.start(replace(array(level, 3), mismatches=(Mismatch(0, 8, ((1, 2), (0,))),)))
        if kind is SyncKind.BITMAP:
            await lab.driver.set_bits(ARRAY, 0, 8)
        await lab.start_sync(kind, 0, RepairPolicy(saves=kind is SyncKind.REPAIR))
        await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        await lab.driver.stop_sync(ARRAY)
        assert [lab.data_of(device(n))[:BLOCK] for n in range(3)] == [good] * 3
        assert lab.saved == [(device(0), 0, damage)]

    @pytest.mark.parametrize("level", [1, 10])
    @pytest.mark.parametrize("kind", [SyncKind.BITMAP, SyncKind.RECOVER])
    async def test_another_sync_keeps_the_trust_of_an_unfinished_repair(self, lab, level, kind):
        """The repair has passed the first of two blocks, in which a dead node's write was torn."""
        damage, good, later = b"x" * BLOCK, b"g" * BLOCK, 1024
        for sector in (0, later):
            lab.put(device(0), sector, damage)
            lab.put(device(1), sector, good)
        await lab.start(replace(array(level), scrub=unfinished_repair(1, later)))
        if kind is SyncKind.BITMAP:
            target = device(0)
            await lab.driver.set_bits(ARRAY, 0, SIZE_SECTORS)
        else:
            target, new = device(2), member(2, MemberState.RECOVERING, role=1)
            await lab.driver.add(ARRAY, replace(new, replacement=True), lab.path(target))
        await lab.start_sync(kind, 0)
        for hi in (later, SIZE_SECTORS):
            await lab.driver.limit_sync(ARRAY, hi)
        await lab.driver.stop_sync(ARRAY)
        assert lab.data_of(target) == lab.data_of(device(1))
        assert lab.data_of(target).count(good) == 2
        assert lab.saved == [(target, later, damage)] * (kind is SyncKind.BITMAP)

    async def test_refusals_change_nothing(self, lab: Lab) -> None:
        await lab.start(array())
        before = lab.driver.status(ARRAY)
        with pytest.raises(DriverError):
            await lab.driver.remove(ARRAY, device(0))
        with pytest.raises(DriverError):
            await lab.driver.mark_in_sync(ARRAY, [device(7)])
        with pytest.raises(DriverError):
            await lab.driver.fail(ARRAY, device(7))
        with pytest.raises(DriverError):
            await lab.driver.add(ARRAY, member(5, role=1), lab.path(device(5)))
        with pytest.raises(DriverError):
            await lab.driver.limit_sync(ARRAY, 8)
        with pytest.raises(DriverError):
            lab.driver.status(ArrayId("unknown"))
        assert lab.driver.status(ARRAY) == before
