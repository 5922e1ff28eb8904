"""Tests of NBD clients that die. A request that the array has not yet admitted must be dropped,
because it could overwrite the newer data of another client or node."""

import asyncio

import pytest

from mdcluster.md.embedded import array as embedded_array
from mdcluster.md.io.buffers import as_aligned
from mdcluster.md.io.faults import Direction, IoPurpose
from tests.support.embedded_clients import abort_client, connect
from tests.unit.md.driver_suite import ARRAY, BLOCK, SECTOR, SIZE_SECTORS, array, device, wait_until
from tests.unit.md.embedded_lab import EmbeddedLab, wait_until_frozen


async def test_zeroing_ends_with_its_client(lab: EmbeddedLab) -> None:
    await lab.start(array())
    freeze = lab.freeze()
    lab.add_hook(device(1), freeze, Direction.WRITE, IoPurpose.DATA, times=1)
    client = await connect(lab)
    last = SIZE_SECTORS * SECTOR - BLOCK
    zeroing = asyncio.create_task(client.write_zeroes(0, SIZE_SECTORS * SECTOR))
    await wait_until_frozen(freeze)
    await abort_client(client, zeroing)
    async with await connect(lab) as other:
        await other.write(last, b"y" * BLOCK)
        freeze.thaw()
        await wait_until(lambda: lab.driver.status(ARRAY).openers == 1)
        assert await other.read(last, BLOCK) == b"y" * BLOCK


async def test_a_suspended_write_ends_with_its_client(lab: EmbeddedLab) -> None:
    await lab.start(array())
    await lab.driver.suspend_all(ARRAY, True)
    client = await connect(lab)
    write = asyncio.create_task(client.write(0, b"x" * BLOCK))
    await client.read(0, BLOCK)
    await abort_client(client, write)
    for number in (0, 1):
        lab.put(device(number), 0, b"y" * BLOCK)  # The application continues on another node.
    await lab.driver.suspend_all(ARRAY, False)
    await wait_until(lambda: lab.driver.status(ARRAY).openers == 0)
    assert lab.data_of(device(0))[:BLOCK] == lab.data_of(device(1))[:BLOCK] == b"y" * BLOCK


async def test_an_unread_request_ends_with_its_client(lab: EmbeddedLab) -> None:
    """At its request limit, the server stops reading a connection. The kernel's NBD client resends
    the unread request on another connection."""
    await lab.start(array())
    await lab.driver.suspend_range(ARRAY, 0, 1024)
    free = 1024 * SECTOR
    client = await connect(lab, requests_max=65)
    held = [asyncio.create_task(client.write(n * BLOCK, b"x" * BLOCK)) for n in range(64)]
    unread = asyncio.create_task(client.write(free, b"x" * BLOCK))
    await asyncio.sleep(0.05)
    await abort_client(client, *held, unread)
    async with await connect(lab) as other:
        await other.write(free, b"y" * BLOCK)
        await lab.driver.suspend_range(ARRAY, 0, 0)
        await wait_until(lambda: lab.driver.status(ARRAY).openers == 1)
        assert await other.read(free, BLOCK) == b"y" * BLOCK
    assert not any(lab.data_of(device(0))[:free])


async def test_write_buffers_are_not_copied(
    lab: EmbeddedLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Many suspended writes resume at once. Copying their buffers would stall the event loop."""
    copied: list[bool] = []

    def aligned(data: bytes | memoryview) -> memoryview:
        result = as_aligned(data)
        if isinstance(data, memoryview):
            copied.append(result is not data)
        return result

    monkeypatch.setattr(embedded_array, "as_aligned", aligned)
    await lab.start(array())
    async with await connect(lab) as client:
        await client.write(0, b"x" * BLOCK)
        await client.write(BLOCK, b"y" * 3 * SECTOR)
        await client.write_zeroes(SIZE_SECTORS * SECTOR // 2, SIZE_SECTORS * SECTOR // 2)
    assert copied == [False, False, False]
    assert lab.data_of(device(1))[: BLOCK + 3 * SECTOR] == b"x" * BLOCK + b"y" * 3 * SECTOR
