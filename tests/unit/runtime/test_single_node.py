"""A single node without a mesh: the real core drives the embedded driver on image files."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from mdcluster.core.effects import ForgetPrepared, PrepareDevices, SetSuspendedRange
from mdcluster.core.events import ChangeRequested, NodeSpec, ShutdownRequested
from mdcluster.core.model.array import ArrayState, MemberState, SyncKind
from mdcluster.core.model.changes import BeginSync, Change, FailMember, StartArray, StopArray
from mdcluster.core.model.ids import CLUSTER_KEY, ArrayId, Incarnation, NodeId
from mdcluster.core.node import Node
from mdcluster.fence.chain import FenceChain
from mdcluster.md.embedded.driver import EmbeddedDriver
from mdcluster.md.faults import Direction, FaultInjector, Purpose
from mdcluster.md.nbd.protocol import NbdError
from mdcluster.members import MemberDisks
from mdcluster.runtime.effects.executor import Executor
from mdcluster.runtime.effects.local_arrays import LocalArrays
from mdcluster.runtime.loop import Runtime
from mdcluster.runtime.store import Store
from mdcluster.write_gate import WriteGate, boottime_ms
from tests.nbd_client import NbdClient
from tests.timings import short_timing
from tests.unit.md.driver_suite import wait_until
from tests.unit.members.kit import ARRAY, create_request, device, image

NODE = NodeId("00000000-0000-0000-0000-00000000000a")
ME = Incarnation(NODE, "00000000-0000-0000-0000-00000000000b")
LINES = (NodeSpec("alone", False, 1),)
TIMEOUT_S = 60
BLOCK = 4096
TIMING = short_timing(
    heartbeat_ms=40,
    lease_ms=400,
    election_min_ms=440,
    election_max_ms=500,
    io_lease_ms=500,
    retry_min_ms=10,
    retry_max_ms=100,
)


class NoMesh:
    def send(self, node: str, payload: bytes) -> bool:
        return False

    def refuse_payload(self, node: str, why: str) -> None:
        raise AssertionError(why)


class SingleNode:
    """A cluster of one voter, with everything but a network."""

    def __init__(
        self,
        folder: Path,
        driver: EmbeddedDriver | None = None,
        inherited: tuple[ArrayId, ...] = (),
        state: str = "state",
    ) -> None:
        """`driver` and its running arrays, `inherited`, come from an earlier daemon of the boot."""
        self.folder = folder
        paths = [folder / f"disk{n}.img" for n in range(3)]
        self.images = [str(p) if p.exists() else image(folder, p.name) for p in paths]
        self.faults = FaultInjector()
        self.gate = WriteGate()
        self.driver = driver or EmbeddedDriver(
            folder,
            self.gate.check,
            write_deadline_ms=TIMING.write_deadline_ms,
            injector=self.faults,
        )
        self.store = Store.open(folder / state, fresh=not any((folder / state).iterdir()))
        memory = self.store.contents
        known = [r.entry.state for r in memory.entries.values()]
        self.node = Node(
            ME,
            "alone",
            TIMING,
            LINES,
            "digest",
            1,
            spectator=False,
            hard_state=memory.hard_state,
            entries=[record.entry for record in memory.entries.values()],
            on_members=memory.on_members,
            cluster_name="lab",
            now_ms=boottime_ms(),
            start_number=boottime_ms(),
            inherited=inherited,
            arrays_outlive_daemon=self.driver.outlives_daemon,
        )
        self.members = MemberDisks(
            NODE, self.gate, (f"{folder}/*.img",), TIMING, lambda: self.node.stable_state.entries
        )
        self.runtime = Runtime(ME, self.node, self.gate, self.store, retry_min_ms=1)
        self.executor = Executor(
            self.driver,
            self.members,
            LocalArrays(
                ME,
                self.driver,
                self.members,
                known=[state for state in known if isinstance(state, ArrayState)],
            ),
            FenceChain([]),
            self.runtime.feed,
            self.runtime.broken,
            inherited=inherited,
        )
        self.runtime.attach(NoMesh(), self.executor)
        self._proposal_count = 0

    async def __aenter__(self) -> "SingleNode":
        self.runtime.start()
        await wait_until(lambda: self.node.election.ready)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.runtime.close()
        await self.driver.close()
        await self.members.workers.idle()
        self.store.close()
        assert self.runtime.fault is None

    async def propose(self, change: Change) -> tuple[str, str]:
        """Propose `change`, and return the final state ("done" or "refused") and its text."""
        self._proposal_count += 1
        answer: asyncio.Future[tuple[str, str]] = asyncio.get_running_loop().create_future()
        proposal = f"proposal {self._proposal_count}"
        forget = self.runtime.submit(
            ChangeRequested(proposal, change),
            lambda a: None if a.state == "waiting" else answer.set_result((a.state, a.text)),
        )
        try:
            return await asyncio.wait_for(answer, TIMEOUT_S)
        finally:
            forget()

    async def create(self) -> None:
        change = create_request(*self.images[:2], clean=True)
        assert await self.propose(change) == ("done", "")
        await self.wait_unblocked()

    async def wait_unblocked(self) -> None:
        """Wait until writes are unblocked for every applied commit, and md accepts writes."""
        await wait_until(lambda: self.node.replica.unblocked == self.node.replica.applied)
        await wait_until(lambda: self.driver.status(ARRAY).clean)

    @property
    def state(self) -> ArrayState:
        state = self.node.replica.states[ARRAY]
        assert isinstance(state, ArrayState)
        return state

    def state_of(self, number: int) -> MemberState:
        member = self.state.member(device(number))
        assert member is not None
        return member.state

    async def client(self) -> NbdClient:
        return await NbdClient.connect(self.folder / "data.sock")

    def on_disk(self, number: int, block: int) -> bytes:
        member = self.state.member(device(number))
        assert member is not None
        with open(self.images[number], "rb") as file:
            file.seek(member.data_offset_sectors * 512 + block * BLOCK)
            return file.read(BLOCK)


@pytest.fixture
async def single_node(tmp_path: Path) -> AsyncIterator[SingleNode]:
    (tmp_path / "state").mkdir()
    async with SingleNode(tmp_path) as lab:
        yield lab


async def write(client: NbdClient, block: int, letter: bytes) -> None:
    await asyncio.wait_for(client.write(block * BLOCK, letter * BLOCK), TIMEOUT_S)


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
    single_node.faults.fail(single_node.images[1], Direction.WRITE, purpose=Purpose.DATA)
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
