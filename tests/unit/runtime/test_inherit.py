"""Restarting the daemon while its arrays keep running.

An embedded driver plays the kernel. The driver object survives while the core, runtime and store
are replaced, and the next "daemon" inherits its arrays.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable
from pathlib import Path

import pytest

from mdcluster.config.settings import DriverSettings, Paths, Settings
from mdcluster.core.events import ShutdownRequested
from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.changes import FailMember, FailureKind
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.model.waits import WaitCause
from mdcluster.md.embedded.driver import EmbeddedDriver
from mdcluster.md.embedded.nbd.protocol import NbdError
from mdcluster.md.io.faults import Direction, FaultInjector, IoPurpose
from mdcluster.md.open import OpenedDriver, kernel_boot_id, open_driver
from mdcluster.md.results import DriverError
from mdcluster.runtime.effects.local_arrays import LocalArrays
from mdcluster.write_gate import WriteGate
from tests.nbd_client import NbdClient
from tests.support.md_builders import ignore, make_embedded_driver
from tests.support.single_node import BLOCK, TIMEOUT_S, TIMING, SingleNode, write
from tests.unit.md.driver_suite import wait_until
from tests.unit.members.kit import ARRAY, INCARNATIONS, create_request, device, state_after


class PersistentDriver(EmbeddedDriver):
    """An embedded driver whose arrays outlive the daemon, as the kernel driver's arrays do."""

    @property
    def outlives_daemon(self) -> bool:
        return True

    async def inherit(self, states: Iterable[ArrayState]) -> tuple[ArrayId, ...]:
        self._listeners.clear()
        for array in self.arrays():
            writes = self.backend(array).writes
            writes.suspend(0, 1 << 40)
            await self.stop_sync(array)
            await self.pin_reads(array, True)
        return self.arrays()

    def tell_again(self) -> None:
        for array in self.arrays():
            for member in self.status(array).members:
                if member.blocked or member.unacknowledged_errors:
                    for listener in self._listeners:
                        listener.member_failed(array, member.device, "still held", FailureKind.NONE)

    async def close(self) -> None:
        """Leave the arrays running."""


class Boot:
    """One boot of a host, with one md and a succession of daemons."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.faults = FaultInjector()
        self.md = make_embedded_driver(
            folder,
            WriteGate().check,
            write_deadline_ms=TIMING.write_deadline_ms,
            injector=self.faults,
            kind=PersistentDriver,
        )
        self.daemon: SingleNode | None = None
        self.client: NbdClient | None = None

    async def start(self) -> SingleNode:
        inherited = await self.md.inherit(())
        self.daemon = SingleNode(self.folder, self.md, inherited)
        await self.daemon.__aenter__()
        self.md.tell_again()
        return self.daemon

    async def kill_daemon(self) -> None:
        assert self.daemon is not None
        await self.daemon.__aexit__()
        self.daemon = None

    async def start_suspended_write(self, block: int) -> asyncio.Task[None]:
        """Start a write to `block`, assert that md suspends it, and return its task."""
        assert self.client is not None
        task = asyncio.create_task(write(self.client, block, b"h"))
        assert bytes(await self.client.read(block * BLOCK, BLOCK)) != b"h" * BLOCK
        assert not task.done()
        return task

    async def close(self) -> None:
        if self.client is not None:
            await self.client.close()
        if self.daemon is not None:
            await self.kill_daemon()
        await EmbeddedDriver.close(self.md)


@pytest.fixture
async def boot(tmp_path: Path) -> AsyncIterator[Boot]:
    """Yield a host whose first daemon has created an array, with one connected client."""
    (tmp_path / "state").mkdir()
    made = Boot(tmp_path)
    daemon = await made.start()
    await daemon.create()
    made.client = await daemon.client()
    await write(made.client, 0, b"a")
    yield made
    await made.close()


async def test_writes_go_on_while_the_daemon_is_away_and_after_it_is_back(boot: Boot) -> None:
    assert boot.client is not None
    await boot.kill_daemon()
    await write(boot.client, 1, b"b")
    assert await boot.md.inherit(()) == (ARRAY,)
    held = await boot.start_suspended_write(2)
    daemon = await boot.start()
    await asyncio.wait_for(held, TIMEOUT_S)
    await daemon.wait_unblocked()
    assert daemon.on_disk(0, 2) == daemon.on_disk(1, 2) == b"h" * BLOCK
    assert daemon.node.replica.arrays_catching_up == []


async def test_a_failure_while_the_daemon_is_away_is_committed_by_the_next(boot: Boot) -> None:
    daemon = boot.daemon
    assert daemon is not None and boot.client is not None
    await boot.kill_daemon()
    boot.faults.fail(daemon.images[1], Direction.WRITE, purpose=IoPurpose.DATA)
    held = asyncio.create_task(write(boot.client, 3, b"x"))
    await wait_until(lambda: any(m.blocked for m in boot.md.status(ARRAY).members))
    daemon = await boot.start()
    await asyncio.wait_for(held, TIMEOUT_S)
    assert daemon.state_of(1) is MemberState.FAULTY
    assert daemon.on_disk(0, 3) == b"x" * BLOCK


async def test_a_restarted_daemon_uses_new_proposal_ids(boot: Boot) -> None:
    """A restarted daemon has the same incarnation, but must not reuse earlier proposal IDs."""
    for number in range(2):
        await boot.kill_daemon()
        daemon = await boot.start()
        await wait_until(lambda d=daemon: not d.node.replica.arrays_catching_up)  # type: ignore[misc]
        change = FailMember(ARRAY, device(1), f"try {number}")
        daemon.node.departures.propose_failure(ARRAY, device(1), change.why)
        await wait_until(lambda d=daemon: not d.node.proposer.pending)  # type: ignore[misc]
        assert daemon.state_of(1) is MemberState.FAULTY


async def test_a_clean_shutdown_leaves_busy_arrays_running(boot: Boot) -> None:
    daemon = boot.daemon
    assert daemon is not None and boot.client is not None
    daemon.runtime.feed(ShutdownRequested())
    await asyncio.wait_for(daemon.runtime.ended.wait(), TIMEOUT_S)
    assert daemon.runtime.stopped_cleanly and daemon.runtime.arrays_left_running == (ARRAY,)
    assert not daemon.gate.is_open
    await boot.kill_daemon()
    await write(boot.client, 4, b"d")
    assert boot.md.arrays() == (ARRAY,)


async def test_a_clean_shutdown_stops_unused_arrays(boot: Boot) -> None:
    daemon = boot.daemon
    assert daemon is not None and boot.client is not None
    await boot.client.close()
    await wait_until(lambda: boot.md.status(ARRAY).openers == 0)
    daemon.runtime.feed(ShutdownRequested())
    await asyncio.wait_for(daemon.runtime.ended.wait(), TIMEOUT_S)
    assert daemon.runtime.stopped_cleanly and daemon.runtime.arrays_left_running == ()
    assert boot.md.arrays() == ()


async def test_an_unknown_inherited_array_stays_suspended_and_is_reported(
    boot: Boot, tmp_path: Path
) -> None:
    await boot.kill_daemon()
    (tmp_path / "other").mkdir()
    boot.daemon = SingleNode(boot.folder, boot.md, await boot.md.inherit(()), state="other")
    await boot.daemon.__aenter__()
    held = await boot.start_suspended_write(5)
    (told,) = [wait for wait in boot.daemon.node.view().waiting if wait.key == ARRAY]
    assert told.cause is WaitCause.UNKNOWN and "mdadm --stop" in told.ends_when
    await EmbeddedDriver.close(boot.md)
    with pytest.raises(NbdError):  # closing the driver disconnected the client
        await held


class FakeMembers:
    """A fake of the member I/O that records which bitmap slots the node clears."""

    def __init__(self) -> None:
        self.cleared: list[int] = []
        self.membership = self.verifier = self.writer = self

    async def paths_of(self, state: ArrayState, **_) -> dict[DeviceId, str]:
        return {}

    def note_attached(self, array):
        pass

    async def clear_own_slot(self, state: ArrayState, index: int) -> None:
        self.cleared.append(index)


@pytest.mark.parametrize(("known", "cleared"), [(False, [0]), (True, [])])
async def test_a_slot_is_cleared_only_if_it_was_given_to_this_very_process(
    tmp_path: Path, known: bool, cleared: list[int]
) -> None:
    state, slots = state_after(None, create_request("a", "b"), runners=INCARNATIONS), FakeMembers()
    driver = make_embedded_driver(tmp_path, WriteGate().check)
    arrays = LocalArrays(
        INCARNATIONS[0],
        driver,
        slots,  # type: ignore[arg-type]
        spectator=False,
        known=(state,) if known else (),
    )
    with pytest.raises(DriverError, match="not found on this node"):
        await arrays.apply(state, lambda _: asyncio.sleep(0))
    assert slots.cleared == cleared


def opened(folder: Path, kind: str) -> OpenedDriver:
    paths = Paths(run_dir=folder, nbd_dir=folder / "nbd")
    return open_driver(
        Settings(driver=DriverSettings(kind=kind), paths=paths),
        WriteGate().check,
        lambda: True,
        ignore,
    )


def test_each_process_of_the_embedded_driver_is_a_incarnation(tmp_path: Path) -> None:
    assert opened(tmp_path, "embedded").boot_id != opened(tmp_path, "embedded").boot_id
    assert not opened(tmp_path, "embedded").driver.outlives_daemon
    assert (tmp_path / "nbd").stat().st_mode & 0o777 == 0o700


def test_a_incarnation_of_the_kernels_md_is_a_boot(tmp_path: Path) -> None:
    one, two = opened(tmp_path, "kernel"), opened(tmp_path, "kernel")
    assert one.boot_id == two.boot_id == kernel_boot_id()
    assert one.driver.outlives_daemon


def test_a_boot_has_one_id(tmp_path: Path) -> None:
    assert kernel_boot_id() == kernel_boot_id()
    wrong = tmp_path / "boot_id"
    wrong.write_text("not a boot id\n")
    for path in (wrong, tmp_path / "none"):
        with pytest.raises(DriverError, match="cannot be read"):
            kernel_boot_id(path)
