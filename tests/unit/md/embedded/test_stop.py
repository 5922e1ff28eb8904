"""Tests that an embedded array writes nothing before its activation or after its stop."""

import asyncio
from contextlib import suppress

import pytest

from mdcluster.core.model.ids import ArrayId, Incarnation, NodeId
from mdcluster.md.embedded.nbd.protocol import NbdError
from mdcluster.md.io.faults import Direction, IoPurpose
from mdcluster.md.plan import Start, Stop, no_hook, run_steps
from mdcluster.md.results import ArrayBusyError, DriverError
from tests.nbd_client import NbdClient, NbdConnectError, NbdDisconnectedError
from tests.unit.md.driver_suite import (
    ARRAY,
    BLOCK,
    CHUNK_SECTORS,
    SECTOR,
    SLOT_SECTORS,
    TIMEOUT_S,
    array,
    device,
    wait_until,
)
from tests.unit.md.embedded_lab import EmbeddedLab, wait_until_frozen

ME = Incarnation(NodeId("me"), "boot")


def start_step(lab: EmbeddedLab) -> Start:
    state = array()
    paths = tuple((m.device, lab.path(m.device)) for m in state.members)
    return Start(state, paths, SLOT_SECTORS[0], read_only=False)


# --- Starting an array --------------------------------------------------------------------------


async def test_no_write_before_the_first_activate(lab: EmbeddedLab) -> None:
    await lab.assemble(array())
    await lab.driver.run(ARRAY)
    write = asyncio.create_task(lab.write(0, b"x" * BLOCK))
    assert await lab.read(0, BLOCK) == bytes(BLOCK)
    assert not write.done()
    assert lab.driver.status(ARRAY).clean  # A write that waits for `activate` is not a failure.
    await lab.driver.suspend_range(ARRAY, 0, 8)
    await lab.driver.activate(ARRAY)
    assert await lab.read(8 * SECTOR, BLOCK) == bytes(BLOCK)
    assert not write.done()
    await lab.driver.suspend_range(ARRAY, 0, 0)
    await asyncio.wait_for(write, TIMEOUT_S)


@pytest.mark.parametrize("kind", ["all", "range"])
async def test_a_suspension_before_run_applies_to_the_first_write(
    lab: EmbeddedLab, kind: str
) -> None:
    """A suspension that is set before `run` applies to the very first write."""
    socket = lab.folder / "data.sock"
    writes: list[asyncio.Task[None]] = []

    async def first_comer() -> None:
        while True:
            with suppress(NbdConnectError):
                client = await NbdClient.connect(socket)
                break
            await asyncio.sleep(0)
        await client.write(0, b"x" * BLOCK)
        await client.close()

    async def before_run(made: ArrayId) -> None:
        assert not socket.exists()
        writes.append(asyncio.create_task(first_comer()))
        if kind == "all":
            await lab.driver.suspend_all(made, True)
        else:
            await lab.driver.suspend_range(made, 0, 8)

    await run_steps(lab.driver, (start_step(lab),), before_run)
    await lab.driver.activate(ARRAY)
    await wait_until(lambda: lab.driver.status(ARRAY).openers == 1)
    backend = lab.driver.backend(ARRAY)
    for _ in range(20):
        await backend.read(16 * BLOCK, BLOCK)
    assert not writes[0].done() and lab.data_of(device(0))[:1] == b"\0"
    await lab.driver.suspend_range(ARRAY, 0, 0)
    await lab.driver.suspend_all(ARRAY, False)
    await asyncio.wait_for(writes[0], TIMEOUT_S)
    assert lab.data_of(device(0))[:1] == lab.data_of(device(1))[:1] == b"x"


async def test_an_array_is_not_run_if_its_setup_fails(lab: EmbeddedLab) -> None:
    async def before_run(_: ArrayId) -> None:
        raise DriverError("no hold")

    with pytest.raises(DriverError, match="no hold"):
        await run_steps(lab.driver, (start_step(lab),), before_run)
    assert lab.driver.arrays() == ()
    assert not (lab.folder / "data.sock").exists()


# --- Stopping an array --------------------------------------------------------------------------


async def test_a_stop_while_a_failure_is_pending_is_refused(lab: EmbeddedLab) -> None:
    await lab.start(array())
    await lab.driver.fail(ARRAY, device(1))
    with pytest.raises(ArrayBusyError, match="failure"):
        await lab.driver.stop(ARRAY)
    await lab.fail_and_unblock(device(1))
    await lab.write(0, b"x" * BLOCK)
    assert await lab.driver.stop(ARRAY)


async def test_force_cuts_clients_off_and_finishes_what_was_admitted(lab: EmbeddedLab) -> None:
    await lab.start(array())
    await lab.driver.suspend_range(ARRAY, 1024, 2048)
    client = await NbdClient.connect(lab.folder / "data.sock")
    freeze = lab.freeze()
    lab.add_hook(device(1), freeze, Direction.WRITE, IoPurpose.DATA, times=1)
    admitted = asyncio.create_task(client.write(0, b"a" * BLOCK))
    await wait_until_frozen(freeze)
    held = asyncio.create_task(client.write(1024 * SECTOR, b"h" * BLOCK))
    assert bytes(await client.read(0, BLOCK))[1:2] in (b"\0", b"a")
    stop = asyncio.create_task(lab.driver.stop(ARRAY, force=True))
    done, _ = await asyncio.wait([held, stop], timeout=0.1)
    assert not done
    freeze.thaw()
    assert await asyncio.wait_for(stop, TIMEOUT_S) is True
    await asyncio.wait_for(admitted, TIMEOUT_S)
    with pytest.raises(NbdDisconnectedError):
        await asyncio.wait_for(held, TIMEOUT_S)
    with pytest.raises(NbdError):
        await client.read(0, BLOCK)
    await client.close()
    for number in (0, 1):
        assert lab.data_of(device(number))[:1] == b"a"
        assert lab.data_of(device(number))[1024 * SECTOR] == 0
        assert lab.slot_of(device(number)) == bytes(4096)
    assert lab.driver.arrays() == ()


async def test_a_forced_stop_with_a_blocked_write_is_not_clean(lab: EmbeddedLab) -> None:
    await lab.start(array())
    lab.break_writes(device(1))
    held = asyncio.create_task(lab.write(3 * CHUNK_SECTORS * SECTOR, b"x" * BLOCK))
    await lab.wait_for_failure(device(1))
    assert await lab.driver.stop(ARRAY, force=True) is False
    with pytest.raises(OSError, match="closed"):
        await held
    assert lab.slot_of(device(0))[:1] == b"\x08"  # The bit stays, so that other nodes resync it.


async def test_a_stop_after_a_cancelled_write_is_not_clean(lab: EmbeddedLab) -> None:
    await lab.start(array())
    freeze = lab.freeze()
    lab.add_hook(device(1), freeze, Direction.WRITE, IoPurpose.DATA, times=1)
    write = asyncio.create_task(lab.write(0, b"x" * BLOCK))
    await wait_until_frozen(freeze)
    write.cancel()
    await asyncio.wait([write])
    stop = asyncio.create_task(lab.driver.stop(ARRAY, force=True))
    freeze.thaw()
    assert await asyncio.wait_for(stop, TIMEOUT_S) is False


@pytest.mark.parametrize("removed", [False, True])
async def test_a_stop_waits_for_a_late_write(
    lab: EmbeddedLab,
    removed: bool,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The stop waits even if the application has its reply and the member has been removed."""
    monkeypatch.setattr("mdcluster.md.embedded.driver.SLOW_STOP_WARNING_S", 0.0)
    await lab.start(array())
    freeze = lab.freeze()
    lab.add_hook(device(1), freeze, Direction.WRITE, IoPurpose.DATA, times=1)
    write = asyncio.create_task(lab.write(0, b"x" * BLOCK))
    await lab.time_out(freeze)
    await lab.wait_for_failure(device(1))
    if removed:
        await lab.fail_and_unblock(device(1))
        await lab.driver.remove(ARRAY, device(1))
        await asyncio.wait_for(write, TIMEOUT_S)
    stop = asyncio.create_task(run_steps(lab.driver, (Stop(ARRAY),), no_hook))
    await wait_until(lambda: "not stopped yet" in caplog.text)
    done, _ = await asyncio.wait({stop}, timeout=0.3)
    assert not done and lab.driver.arrays() == (ARRAY,)
    assert caplog.text.count("not stopped yet") == 1
    with pytest.raises(OSError, match="closed"):
        await lab.read(0, BLOCK)
    freeze.thaw()
    await asyncio.wait_for(stop, TIMEOUT_S)
    assert lab.data_of(device(1))[:1] == b"x"
    assert lab.driver.arrays() == ()
    await asyncio.gather(write, return_exceptions=True)


async def test_close_finishes_a_cancelled_stop(lab: EmbeddedLab) -> None:
    await lab.start(array())
    freeze = lab.freeze()
    lab.add_hook(device(1), freeze, Direction.WRITE, IoPurpose.DATA, times=1)
    write = asyncio.create_task(lab.write(0, b"x" * BLOCK))
    await lab.time_out(freeze)
    await lab.wait_for_failure(device(1))
    stop = asyncio.create_task(lab.driver.stop(ARRAY, force=True))
    await asyncio.wait({stop, write}, timeout=0.2)
    stop.cancel()
    await asyncio.wait({stop})
    close = asyncio.create_task(lab.driver.close())
    await asyncio.wait({close}, timeout=0.1)
    assert not close.done()
    freeze.thaw()
    await asyncio.wait_for(close, TIMEOUT_S)
    assert lab.driver.arrays() == ()
    await asyncio.gather(write, return_exceptions=True)
