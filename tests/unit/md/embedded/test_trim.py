"""Tests of trim, which must free space, keep the copies equal and follow the rules for writes."""

import asyncio
import errno
import os

import pytest

from mdcluster.core.model.array import SyncKind
from mdcluster.md.embedded import array as embedded_array
from mdcluster.md.io import member
from mdcluster.md.io.faults import Direction, IoPurpose
from tests.support.embedded_clients import abort_client, connect
from tests.unit.md.driver_suite import ARRAY, BLOCK, SECTOR, SIZE_SECTORS, array, device, wait_until

MIB = 1 << 20


@pytest.mark.parametrize(("level", "disks"), [(1, 2), (10, 3), (10, 4)])
async def test_trim_frees_exactly_its_range_on_every_copy(lab, monkeypatch, level, disks):
    def used_bytes():
        return sum(lab.image(device(n)).stat().st_blocks for n in range(disks)) * SECTOR

    monkeypatch.setattr(embedded_array, "_TRIM_STEP_SECTORS", 512)
    await lab.start(array(level, disks))
    await lab.write(0, b"x" * 2 * MIB)
    before = used_bytes()
    async with await connect(lab) as client:
        await client.trim(SECTOR, MIB)
    assert before - used_bytes() > 1.9 * MIB
    assert await lab.read(0, 2 * MIB) == b"x" * SECTOR + bytes(MIB) + b"x" * (MIB - SECTOR)
    await lab.start_sync(SyncKind.CHECK, 0)
    assert (await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)).mismatched_sectors == 0


async def test_a_member_without_holes_stays_equal_and_ends_trimming(lab, monkeypatch):
    punch, inode = member._punch_hole, lab.image(device(1)).stat().st_ino
    monkeypatch.setattr(
        member,
        "_punch_hole",
        lambda fd, *span: errno.EOPNOTSUPP if os.fstat(fd).st_ino == inode else punch(fd, *span),
    )
    await lab.start(array())
    await lab.write(0, b"x" * 2 * MIB)
    await lab.driver.backend(ARRAY).trim(0, MIB + BLOCK)
    await lab.driver.backend(ARRAY).trim(0, 2 * MIB)
    for number in (0, 1):
        assert lab.data_of(device(number))[: 2 * MIB] == bytes(MIB + BLOCK) + b"x" * (MIB - BLOCK)
    assert lab.failures() == []


async def test_bits_are_on_disk_before_the_hole(lab):
    await lab.start(array())
    bits = []
    lab.add_hook(
        device(0), lambda _: bits.append(lab.slot_of(device(1))[0]), Direction.WRITE, IoPurpose.DATA
    )
    await lab.driver.backend(ARRAY).trim(0, BLOCK)
    assert bits == [1]


async def test_a_failed_trim_waits_until_the_member_is_faulty(lab):
    await lab.start(array())
    lab.break_writes(device(1))
    trim = asyncio.create_task(lab.driver.backend(ARRAY).trim(0, BLOCK))
    await lab.wait_for_failure(device(1))
    await lab.driver.suspend_range(
        ARRAY, 0, 8
    )  # `suspend_range` returns once the trim is blocked or finished.
    assert not trim.done()
    await lab.fail_and_unblock(device(1))
    await trim
    assert lab.driver.next_dirty(ARRAY, 0) == 0


async def test_a_suspended_trim_ends_with_its_client(lab):
    await lab.start(array())
    await lab.write(0, b"x" * BLOCK)
    await lab.driver.suspend_range(ARRAY, 0, 8)
    client = await connect(lab)
    trim = asyncio.create_task(client.trim(0, BLOCK))
    await client.read(0, BLOCK)
    await abort_client(client, trim)
    await lab.driver.suspend_range(ARRAY, 0, 0)
    await wait_until(lambda: lab.driver.status(ARRAY).openers == 0)
    assert await lab.read(0, BLOCK) == b"x" * BLOCK
