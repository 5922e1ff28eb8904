"""A chain of dependent writes: each starts after the previous write completes on another node."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack

from tests.cluster.support.harness import TIMEOUT_S
from tests.nbd_client import NbdClient

BLOCK_BYTES = 4096
BLOCKS = 61


class WriteChain:
    """Writes number n to block n % `BLOCKS` in a thread, so a snapshot has consecutive numbers."""

    def __init__(self, sockets):
        self._sockets = sockets
        self._stop = False
        self.acknowledged = 0
        self.longest_s = 0.0

    def __enter__(self):
        self._pool = ThreadPoolExecutor(1)
        self._result = self._pool.submit(asyncio.run, self._write())
        return self

    def __exit__(self, *_):
        self._stop = True
        self._result.result(TIMEOUT_S)
        self._pool.shutdown()

    def await_progress(self):
        """Wait until every block has been written again."""
        wanted, end_s = self.acknowledged + BLOCKS, time.monotonic() + TIMEOUT_S
        while self.acknowledged < wanted:
            assert not self._result.done() and time.monotonic() < end_s
            time.sleep(0.02)

    async def _write(self):
        async with AsyncExitStack() as stack:
            clients = [
                await stack.enter_async_context(await NbdClient.connect(path))
                for path in self._sockets
            ]
            while not self._stop:
                n, began_s = self.acknowledged + 1, time.monotonic()
                data = n.to_bytes(BLOCK_BYTES, "little")
                await clients[n % len(clients)].write(n % BLOCKS * BLOCK_BYTES, data)
                self.acknowledged = n
                self.longest_s = max(self.longest_s, time.monotonic() - began_s)


async def newest_write(socket):
    """Return the number of the newest write on an export. Assert that the chain has no gap."""
    async with await NbdClient.connect(socket) as client:
        blocks = [await client.read(n * BLOCK_BYTES, BLOCK_BYTES) for n in range(BLOCKS)]
    numbers = sorted(int.from_bytes(block, "little") for block in blocks)
    assert numbers == list(range(numbers[0], numbers[0] + BLOCKS))
    return numbers[-1]
