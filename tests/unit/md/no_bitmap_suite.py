"""Driver tests for arrays without a bitmap. They use the `lab` fixture of `driver_suite.py`."""

import asyncio
import os
from dataclasses import replace

import pytest

from mdcluster.core.model.array import BitmapMode, MemberState, SyncKind
from mdcluster.md.results import DriverError
from mdcluster.runtime.effects.commits import why_writes_stay_blocked
from tests.unit.md.driver_suite import (
    ARRAY,
    BLOCK,
    CHUNK_SECTORS,
    SECTOR,
    SIZE_SECTORS,
    SLOT_SECTORS,
    array,
    device,
    fail_and_remove,
    member,
    wait_until,
)

HALF = SIZE_SECTORS // 2
LEVELS = pytest.mark.parametrize("level", [1, 10])


def no_bitmap(level=1):
    return replace(array(level), bitmap=BitmapMode.NONE)


async def write_sets_bit(lab, chunk):
    await lab.write(chunk * CHUNK_SECTORS * SECTOR, os.urandom(BLOCK))
    return bool(lab.slot_of(device(0))[0] >> chunk & 1)


async def start_failing_write(lab, broken):
    """Start a write that fails on member `broken`. Return its task once the driver reports that."""
    reports = lab.failures().count(broken)
    lab.break_writes(broken)
    write = asyncio.create_task(lab.write(0, b"w" * BLOCK))
    await wait_until(lambda: lab.failures().count(broken) > reports)
    return write


async def assert_failed_write_ends_recovery(lab):
    last, fresh = device(0), device(2)
    await lab.driver.add(ARRAY, member(2, MemberState.RECOVERING, role=1), lab.path(fresh))
    await lab.start_sync(SyncKind.RECOVER, 0)
    await lab.driver.limit_sync(ARRAY, HALF)
    await lab.write(BLOCK, os.urandom(BLOCK))  # This sets the chunk's bit while the disk works.
    write = await start_failing_write(lab, last)
    await lab.driver.unblock(ARRAY, last)
    await lab.driver.activate(ARRAY)
    await lab.wait_for_failure(fresh)
    await lab.driver.fail(ARRAY, fresh)
    await lab.driver.unblock(ARRAY, fresh)
    for _ in range(2):  # The core takes these samples too, as md may still be retrying the write.
        await wait_until(lambda: not why_writes_stay_blocked(lab.driver.status(ARRAY)))
    await lab.driver.activate(ARRAY)
    with pytest.raises(OSError):
        await write


class NoBitmapSuite:
    @LEVELS
    async def test_no_bitmap_resync_copies_exactly_its_windows(self, lab, level):
        data, quarter = os.urandom(SIZE_SECTORS * SECTOR), HALF // 2
        await lab.start(no_bitmap(level))
        lab.put(device(0), 0, data)
        await lab.start_sync(SyncKind.RESYNC, quarter)
        for lo, hi in ((quarter, HALF), (HALF, SIZE_SECTORS)):
            step = await lab.driver.limit_sync(ARRAY, hi)
            assert step.planned_sectors == step.copied_sectors == hi - lo
            expected = bytes(quarter * SECTOR) + data[quarter * SECTOR : hi * SECTOR]
            assert lab.data_of(device(1)) == expected.ljust(len(data), b"\0")
        await lab.driver.stop_sync(ARRAY)
        assert not any(lab.slot_of(device(0)))

    @LEVELS
    @pytest.mark.parametrize("shape", [no_bitmap, array])
    async def test_a_recovery_ends_if_it_took_a_failed_write(self, lab, level, shape):
        """A bitmap bit would not help, because a clean stop on this node clears it."""
        await lab.start(shape(level))
        await fail_and_remove(lab, device(1))
        await assert_failed_write_ends_recovery(lab)

    @LEVELS
    async def test_a_mirror_that_refuses_the_rewrite_of_a_lost_sector_fails(self, lab, level):
        await lab.start(no_bitmap(level))
        await lab.driver.set_unreadable(ARRAY, ((0, BLOCK // SECTOR),))
        write = await start_failing_write(lab, device(1))
        assert not write.done()
        await lab.driver.fail(ARRAY, device(1))
        await lab.driver.unblock(ARRAY, device(1))
        await lab.driver.activate(ARRAY)
        await write
        assert await lab.read(0, BLOCK) == b"w" * BLOCK

    @LEVELS
    async def test_no_bitmap_recovery(self, lab, level):
        data = os.urandom(SIZE_SECTORS * SECTOR)
        await lab.start(no_bitmap(level))
        await lab.write(0, data)
        await fail_and_remove(lab, device(1))
        await lab.driver.add(ARRAY, member(2, MemberState.RECOVERING, role=1), lab.path(device(2)))
        await lab.start_sync(SyncKind.RECOVER, 0)
        await lab.driver.limit_sync(ARRAY, HALF)
        await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        await lab.driver.stop_sync(ARRAY)
        await lab.driver.mark_in_sync(ARRAY, [device(2)])
        assert lab.data_of(device(2)) == data

    @LEVELS
    async def test_bitmap_can_be_added_and_removed(self, lab, level):
        await lab.start(no_bitmap(level))
        lab.put(device(0), HALF, b"x" * BLOCK)
        assert not await write_sets_bit(lab, 0)
        for chunk, on in enumerate((True, False, True), 1):
            await lab.driver.set_bitmap(ARRAY, SLOT_SECTORS[0] if on else -1)
            assert lab.driver.status(ARRAY).has_bitmap == on
            assert await write_sets_bit(lab, chunk) == on
        await lab.start_sync(SyncKind.BITMAP, 0)
        await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        await lab.driver.stop_sync(ARRAY)
        assert not any(lab.data_of(device(1))[HALF * SECTOR :]), "a clean chunk was copied"

    async def test_no_bitmap_is_added_that_omits_a_failed_write(self, lab):
        await lab.start(no_bitmap())
        lab.break_writes(device(1))
        write = asyncio.create_task(lab.write(0, os.urandom(BLOCK)))
        await lab.wait_for_failure(device(1))
        try:
            await lab.driver.set_bitmap(ARRAY, SLOT_SECTORS[0])
        except DriverError:
            assert not lab.driver.status(ARRAY).has_bitmap
        else:
            assert lab.slot_of(device(0))[0] & 1
        await fail_and_remove(lab, device(1))
        await write
        await lab.driver.set_bitmap(ARRAY, SLOT_SECTORS[0])
        assert await write_sets_bit(lab, 1)

    async def test_no_bitmap_then_larger_chunks(self, lab):
        await lab.start(array())
        assert await write_sets_bit(lab, 0)
        await lab.driver.set_bitmap(ARRAY, -1)
        await lab.driver.set_bitmap(ARRAY, SLOT_SECTORS[0], 4 * CHUNK_SECTORS)
        before = lab.driver.write_count(ARRAY)
        await lab.write(5 * CHUNK_SECTORS * SECTOR, os.urandom(BLOCK))
        assert lab.slot_of(device(0))[0] == lab.slot_of(device(1))[0] == 0b10
        assert lab.driver.write_count(ARRAY) > before
