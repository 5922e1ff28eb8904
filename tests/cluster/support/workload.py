"""NBD clients that write on all nodes and verify every read.

`tests/blocks.py` defines the content that a read may return. If a connection breaks during a
write, the write is in doubt: later reads may return either the old or the new version.
"""

import asyncio
import errno
import random
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from tests.blocks import BLOCK_BYTES, Block, ContentError, encode_block, is_torn
from tests.cluster.support.harness import TIMEOUT_S
from tests.nbd_client import (
    NbdClient,
    NbdConnectError,
    NbdDisconnectedError,
    NbdRequestError,
)

RECONNECT_S = 0.2
PAUSE_S = 0.03
"""The pause between two requests of one client, which leaves CPU time for the daemons."""
RACING_PAUSE_S = 0.004
"""The pause in a test whose writes must meet each window of a sync."""


@dataclass(slots=True)
class WorkloadStats:
    """The request counts of a workload, and its slowest request."""

    writes: int = 0
    reads: int = 0
    in_doubt: int = 0
    torn_reads: int = 0
    reconnects: int = 0
    longest_ms: int = 0
    longest_request: str = ""

    def record_latency(self, began_s: float, what: str) -> None:
        ms = int((time.monotonic() - began_s) * 1000)
        if ms > self.longest_ms:
            self.longest_ms, self.longest_request = ms, what


@dataclass(slots=True)
class Workload:
    """Writing and reading clients on each socket. They run in one thread during a `with` block.

    The n-th node in name order writes the `blocks` blocks of owner n. If the array already holds
    versions from an earlier workload, pass the same `blocks` objects again.
    """

    sockets: dict[str, Path]
    blocks: list[Block]
    seed: int = 0
    writers: int = 2
    pause_s: float = PAUSE_S
    stats: WorkloadStats = field(default_factory=WorkloadStats)
    problems: list[str] = field(default_factory=list)
    _thread: threading.Thread | None = None
    _loop: asyncio.AbstractEventLoop | None = None
    _stop: asyncio.Event = field(default_factory=asyncio.Event)
    _changed: threading.Condition = field(default_factory=threading.Condition)
    _writes_by_node: dict[str, int] = field(default_factory=dict)

    # --- called in the test's thread -------------------------------------------------------

    def __enter__(self) -> Self:
        started = threading.Event()
        self._thread = threading.Thread(target=self._main, args=(started,), daemon=True)
        self._thread.start()
        assert started.wait(TIMEOUT_S)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        assert self._loop is not None and self._thread is not None
        self._loop.call_soon_threadsafe(self._stop.set)
        self._thread.join(2 * TIMEOUT_S)
        if kind is None:
            assert not self._thread.is_alive(), "clients do not end"
            self.check()

    def check(self) -> None:
        """Raise ContentError if the clients have found a problem so far."""
        if self.problems:
            raise ContentError("\n".join(self.problems[:10]))

    def await_progress(self, names: Iterable[str], writes: int = 3) -> None:
        """Wait until each node in `names` has acknowledged another `writes` writes."""
        with self._changed:
            wanted = {name: self._writes_by_node.get(name, 0) + writes for name in names}
            done = self._changed.wait_for(
                lambda: (
                    bool(self.problems)
                    or all(self._writes_by_node.get(n, 0) >= w for n, w in wanted.items())
                ),
                TIMEOUT_S,
            )
        self.check()
        behind = {n: w - self._writes_by_node.get(n, 0) for n, w in wanted.items()}
        assert done, f"writes do not go on within {TIMEOUT_S} s, missing {behind}; {self.stats}"

    # --- called in the clients' thread -------------------------------------------------------

    def _main(self, started: threading.Event) -> None:
        async def all_clients() -> None:
            self._loop = asyncio.get_running_loop()
            started.set()
            names = sorted(self.sockets)
            calls: list[Coroutine[Any, Any, None]] = []
            for index, name in enumerate(names):
                mine = [block for block in self.blocks if block.owner == index]
                parts = [mine[part :: self.writers] for part in range(self.writers)]
                works = [*(self._writes(name, part) for part in parts), self._reads(name)]
                calls += [self._client(name, n, work) for n, work in enumerate(works)]
            await asyncio.gather(*calls)

        try:
            asyncio.run(all_clients())
        except Exception as error:  # noqa: BLE001 - `check` reports it in the test's thread
            self._problem(f"the clients broke: {error!r}")

    def _problem(self, text: str) -> None:
        with self._changed:
            self.problems.append(text)
            self._changed.notify_all()

    async def _client(
        self, name: str, number: int, work: Callable[[NbdClient, random.Random], Awaitable[None]]
    ) -> None:
        """Repeat `work` until the workload stops, and reconnect whenever the connection breaks."""
        rng = random.Random(f"{self.seed} {name} {number}")
        while not self._stop.is_set():
            try:
                client = await NbdClient.connect(self.sockets[name])
            except NbdConnectError:
                await asyncio.sleep(RECONNECT_S)
                continue
            try:
                while not self._stop.is_set():
                    await work(client, rng)
                    await asyncio.sleep(self.pause_s)
            except NbdDisconnectedError:
                self.stats.reconnects += 1
            except ContentError as error:
                self._problem(str(error))
                return
            except (TimeoutError, NbdRequestError) as error:
                if isinstance(error, NbdRequestError) and error.errno == errno.ESHUTDOWN:
                    self.stats.reconnects += 1  # The array was stopped while the client used it.
                    continue
                self._problem(f"{name}: {type(error).__name__}: {error}")
                return
            finally:
                await client.close(TIMEOUT_S)

    def _writes(
        self, name: str, mine: list[Block]
    ) -> Callable[[NbdClient, random.Random], Awaitable[None]]:
        async def write(client: NbdClient, rng: random.Random) -> None:
            block = rng.choice(mine)
            block.issued += 1
            version, began_s = block.issued, time.monotonic()
            data = encode_block(block.owner, block.number, version)
            try:
                async with asyncio.timeout(TIMEOUT_S):
                    await client.write(block.number * BLOCK_BYTES, data)
            except BaseException:
                self.stats.in_doubt += 1
                raise
            block.acknowledged = version
            self.stats.writes += 1
            self.stats.record_latency(began_s, f"write of block {block.number} on {name}")
            with self._changed:
                self._writes_by_node[name] = self._writes_by_node.get(name, 0) + 1
                self._changed.notify_all()

        return write

    def _reads(self, name: str) -> Callable[[NbdClient, random.Random], Awaitable[None]]:
        async def read(client: NbdClient, rng: random.Random) -> None:
            await self._read(client, rng.choice(self.blocks), name)

        return read

    async def _read(self, client: NbdClient, block: Block, name: str) -> None:
        """Read and verify a block. Retry a torn read if a concurrent write can explain it."""
        while True:
            at_least, issued, began_s = block.acknowledged, block.issued, time.monotonic()
            async with asyncio.timeout(TIMEOUT_S):
                data = await client.read(block.number * BLOCK_BYTES, BLOCK_BYTES)
            self.stats.record_latency(began_s, f"read of block {block.number} on {name}")
            try:
                block.check(data, at_least, name)
            except ContentError:
                undisturbed = at_least == issued == block.issued
                if undisturbed or not is_torn(data):
                    raise
                self.stats.torn_reads += 1
                continue
            self.stats.reads += 1
            return


def verify_everywhere(sockets: dict[str, Path], known: Iterable[Block]) -> None:
    """Read every block on every node, and check that it has the acknowledged or a newer version."""
    blocks = list(known)

    async def one(name: str) -> None:
        async with await NbdClient.connect(sockets[name]) as client:
            for start in range(0, len(blocks), 16):
                part = blocks[start : start + 16]
                async with asyncio.timeout(TIMEOUT_S):
                    answers = await asyncio.gather(
                        *(client.read(b.number * BLOCK_BYTES, BLOCK_BYTES) for b in part)
                    )
                for block, data in zip(part, answers, strict=True):
                    block.check(data, block.acknowledged, f"at the end, on {name}")

    async def everywhere() -> None:
        for name in sorted(sockets):
            await one(name)

    asyncio.run(everywhere())


def write_now(socket: Path, block: Block) -> None:
    """Write the block's next version, and wait for the acknowledgement."""

    async def write() -> None:
        async with await NbdClient.connect(socket) as client, asyncio.timeout(TIMEOUT_S):
            block.issued += 1
            data = encode_block(block.owner, block.number, block.issued)
            await client.write(block.number * BLOCK_BYTES, data)
            block.acknowledged = block.issued

    asyncio.run(write())
