"""A single node without a mesh: the real core drives the embedded driver on image files."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from mdcluster.core.effects import ForgetPrepared, PrepareDevices, SetSuspendedRange
from mdcluster.core.events import ShutdownRequested
from mdcluster.core.model.array import MemberState, SyncKind
from mdcluster.core.model.changes import BeginSync, FailMember, StartArray, StopArray
from mdcluster.core.model.ids import CLUSTER_KEY, ArrayId
from mdcluster.md.embedded.nbd.protocol import NbdError
from mdcluster.md.io.faults import Direction, IoPurpose
from tests.support.single_node import (
    BLOCK,
    ME,
    TIMEOUT_S,
    SingleNode,
    write,
)
from tests.unit.md.driver_suite import wait_until
from tests.unit.members.kit import ARRAY, device


@pytest.fixture
async def single_node(tmp_path: Path) -> AsyncIterator[SingleNode]:
    (tmp_path / "state").mkdir()
    async with SingleNode(tmp_path) as lab:
        yield lab


async def test_a_started_array_accepts_writes_once_unblocked(single_node: SingleNode) -> None:
    await single_node.create()
    client = await single_node.client()
    await write(client, 0, b"a")
    assert single_node.on_disk(0, 0) == single_node.on_disk(1, 0) == b"a" * BLOCK
    await client.close()


async def test_a_change_of_an_array_by_the_name_of_the_cluster_is_refused(
    single_node: SingleNode,
) -> None:
    change = BeginSync(ArrayId(CLUSTER_KEY), SyncKind.CHECK)
    assert await single_node.propose(change) == ("refused", "cluster is not an array")


async def test_failing_a_good_member_by_command_lets_writes_go_on(single_node: SingleNode) -> None:
    await single_node.create()
    client = await single_node.client()
    ended = asyncio.Event()
    written = 0

    async def keep_writing() -> None:
        nonlocal written
        while not ended.is_set():
            await write(client, written % 64, b"%c" % (ord("a") + written % 26))
            written += 1

    writing = asyncio.create_task(keep_writing())
    await wait_until(lambda: written > 10)
    fail = FailMember(ARRAY, device(1), "asked for", seen_by=None)
    assert await single_node.propose(fail) == ("done", "")
    before = written
    await wait_until(lambda: written > before + 10)
    ended.set()
    await asyncio.wait_for(writing, TIMEOUT_S)
    assert single_node.state_of(1) is MemberState.FAULTY
    for number in range(max(written - 64, 0), written):
        letter = b"%c" % (ord("a") + number % 26)
        assert single_node.on_disk(0, number % 64) == letter * BLOCK
    await client.close()


async def test_a_write_to_a_failing_member_blocks_until_the_failure_is_committed(
    single_node: SingleNode,
) -> None:
    await single_node.create()
    client = await single_node.client()
    await write(client, 0, b"a")
    states: list[MemberState] = []
    single_node.faults.fail(single_node.images[1], Direction.WRITE, purpose=IoPurpose.DATA)
    held = asyncio.create_task(write(client, 0, b"b"))
    held.add_done_callback(lambda _: states.append(single_node.state_of(1)))
    await held
    assert states == [MemberState.FAULTY]  # the failure was applied before the write completed
    assert single_node.on_disk(0, 0) == b"b" * BLOCK
    assert single_node.on_disk(1, 0) == b"a" * BLOCK
    for _ in range(4):
        assert bytes(await client.read(0, BLOCK)) == b"b" * BLOCK
    await write(client, 1, b"c")
    await client.close()


async def test_an_array_in_use_is_not_stopped_and_goes_on(single_node: SingleNode) -> None:
    await single_node.create()
    client = await single_node.client()
    state, text = await single_node.propose(StopArray(ARRAY))
    assert state == "refused" and "1 NBD client" in text
    await write(client, 0, b"a")
    await client.close()
    await wait_until(lambda: single_node.driver.status(ARRAY).openers == 0)
    assert await single_node.propose(StopArray(ARRAY)) == ("done", "")
    assert single_node.driver.arrays() == ()
    assert not (single_node.folder / "data.sock").exists()
    assert await single_node.propose(StartArray(ARRAY)) == ("done", "")
    await wait_until(lambda: single_node.driver.arrays() == (ARRAY,))
    again = await single_node.client()
    assert bytes(await again.read(0, BLOCK)) == b"a" * BLOCK
    await write(again, 0, b"b")
    await again.close()


async def test_a_cancelled_stop_loses_neither_suspended_ranges_nor_writes(
    single_node: SingleNode,
) -> None:
    """The test bypasses the core to play a writer whose stop another node has refused."""
    await single_node.create()
    client = await single_node.client()
    await write(client, 0, b"a")
    await client.close()
    await wait_until(lambda: single_node.driver.status(ARRAY).openers == 0)
    op = (single_node.node.stable_state.term << 32) + 1000
    single_node.executor.start(SetSuspendedRange(ARRAY, 0, 8))
    single_node.executor.start(PrepareDevices(op, ARRAY, (), stopping=True))
    await wait_until(lambda: single_node.driver.arrays() == ())
    assert not (single_node.folder / "data.sock").exists()
    single_node.executor.start(ForgetPrepared(op))
    await wait_until((single_node.folder / "data.sock").exists)
    again = await single_node.client()
    assert bytes(await again.read(0, BLOCK)) == b"a" * BLOCK
    held = asyncio.create_task(write(again, 0, b"b"))
    await write(again, 1, b"c")
    assert not held.done()
    single_node.executor.start(SetSuspendedRange(ARRAY, 0, 0))
    await held
    assert single_node.on_disk(0, 0) == single_node.on_disk(1, 0) == b"b" * BLOCK
    await again.close()


async def test_a_clean_shutdown_disconnects_clients(single_node: SingleNode) -> None:
    await single_node.create()
    client = await single_node.client()
    await write(client, 0, b"a")
    single_node.runtime.feed(ShutdownRequested())
    await asyncio.wait_for(single_node.runtime.ended.wait(), TIMEOUT_S)
    assert single_node.runtime.fault is None and single_node.runtime.stopped_cleanly
    assert single_node.driver.arrays() == ()
    assert ME not in single_node.node.stable_state.entries[ARRAY].state.running  # type: ignore[union-attr]
    with pytest.raises(NbdError):
        await client.read(0, BLOCK)
    await client.close()
    assert CLUSTER_KEY in single_node.node.stable_state.entries
