"""A single node without a mesh: the real core drives the embedded driver on image files."""

import asyncio
from pathlib import Path

from mdcluster.core.config import NodeConfig, StoredState
from mdcluster.core.events import ChangeRequested, NodeSpec
from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.changes import Change
from mdcluster.core.model.ids import ArrayId, Incarnation, NodeId
from mdcluster.core.node import Node
from mdcluster.fence.chain import FenceChain
from mdcluster.fence.watchdog.device import NoWatchdog
from mdcluster.md.embedded.driver import EmbeddedDriver
from mdcluster.md.io.faults import FaultInjector
from mdcluster.runtime.effects.local_arrays import LocalArrays
from mdcluster.runtime.journal.store import Store
from mdcluster.runtime.loop import Runtime
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.write_gate import WriteGate
from tests.nbd_client import NbdClient
from tests.support.md_builders import make_embedded_driver
from tests.support.member_builders import make_executor, make_member_disks
from tests.timings import TIMEOUT_S, short_timing
from tests.unit.md.driver_suite import wait_until
from tests.unit.members.kit import ARRAY, create_request, device, image

NODE = NodeId("00000000-0000-0000-0000-00000000000a")
ME = Incarnation(NODE, "00000000-0000-0000-0000-00000000000b")
LINES = (NodeSpec("alone", False, 1),)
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
        self.driver = driver or make_embedded_driver(
            folder,
            self.gate.check,
            write_deadline_ms=TIMING.write_deadline_ms,
            injector=self.faults,
        )
        self.store = Store.open(folder / state, fresh=not any((folder / state).iterdir()))
        memory = self.store.contents
        known = [r.entry.state for r in memory.entries.values()]
        config = NodeConfig(
            ME,
            "alone",
            TIMING,
            seed=1,
            node_specs=LINES,
            clusterips_digest="digest",
            cluster_name="lab",
            inherited=inherited,
            arrays_outlive_daemon=self.driver.outlives_daemon,
        )
        stored = StoredState(
            memory.hard_state,
            [record.entry for record in memory.entries.values()],
            on_members=memory.versions_on_members,
            start_number=boottime_ms(),
        )
        self.node = Node(config, stored, boottime_ms())
        self.members = make_member_disks(
            NODE, self.gate, (f"{folder}/*.img",), TIMING, lambda: self.node.stable_state.entries
        )
        self.runtime = Runtime(
            ME, self.node, self.gate, self.store, watchdog=NoWatchdog(), retry_min_ms=1
        )
        self.executor = make_executor(
            self.driver,
            self.members,
            LocalArrays(
                ME,
                self.driver,
                self.members,
                spectator=False,
                known=[state for state in known if isinstance(state, ArrayState)],
            ),
            FenceChain([]),
            self.runtime.feed,
            self.runtime.broken,
            inherited=inherited,
        )
        self.runtime.attach(NoMesh(), self.executor)
        self._proposal_count = 0

    async def __aenter__(self) -> SingleNode:
        self.runtime.start()
        await wait_until(lambda: self.node.election.ready)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.runtime.close()
        await self.driver.close()
        await self.members.workers.wait_idle()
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
        await wait_until(lambda: self.node.replica.unblocked_versions == self.node.replica.applied)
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


async def write(client: NbdClient, block: int, letter: bytes) -> None:
    await asyncio.wait_for(client.write(block * BLOCK, letter * BLOCK), TIMEOUT_S)
