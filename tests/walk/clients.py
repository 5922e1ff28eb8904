"""The walk's applications: one NBD client per node and array. The model checks every read."""

import asyncio
import errno
import random
import threading
import time
import traceback

from tests.nbd_client import NbdConnectError, NbdDisconnectedError, NbdRequestError
from tests.timings import TIMEOUT_S
from tests.walk.model import CELL_BYTES

PAUSE_S = 0.05
SPECTATOR_LAG_S = 10.0
"""How far a spectator's reads may be out of date (docs/reference/SPECTATORS.md)."""
REJECTED = (errno.EPERM, errno.ESHUTDOWN)
"""The errors of a read-only or stopping array. Unlike an I/O error, they leave the copies equal."""


class Clients:
    """A context manager that runs all NBD clients in one background thread."""

    def __init__(self, nodes, arrays, report, seed):
        self._nodes, self._arrays, self._report, self._seed = nodes, arrays, report, seed
        self._burst = None
        self._burst_end_s = 0.0
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._tasks = []
        self.writing = {}  # a token for each write in flight, by node and array

    def __enter__(self):
        self._thread.start()
        self.run(self._start())
        return self

    def __exit__(self, *_):
        self.run(self._stop())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def run(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()

    def burst(self, array, seconds):
        """Keep writes to this array in flight for a while, so that they race a fault or split."""
        self._burst, self._burst_end_s = array, time.monotonic() + seconds
        time.sleep(2 * PAUSE_S)

    def _bursting(self, array):
        return array is self._burst and time.monotonic() < self._burst_end_s

    async def _start(self):
        self._tasks = [
            asyncio.create_task(self._work(node, array))
            for node in self._nodes.daemons
            for array in self._arrays
        ]

    async def _stop(self):
        for task in self._tasks:
            task.cancel()
        await asyncio.wait(self._tasks)

    async def _work(self, node, array):
        rng = random.Random(f"{self._seed} {node} {array.name}")
        try:
            while True:
                await asyncio.sleep(PAUSE_S)
                if not array.quiet and (
                    self._bursting(array) or rng.random() < 0.08 / self._nodes.slowdown
                ):
                    array.connections += 1
                    await self._session(node, array, rng)
                    array.connections -= 1
        except Exception:  # noqa: BLE001 - a dead client must not go unnoticed
            self._report.violation(
                f"the client of {array.name} on {node}: {traceback.format_exc()}"
            )

    async def _session(self, node, array, rng):
        try:
            client = await self._nodes.connect(node, array.name)
        except NbdConnectError:
            return
        try:
            left = rng.randrange(2, 8)
            while not array.quiet and ((burst := self._bursting(array)) or left > 0):
                left -= 1
                if not client.read_only and (burst or rng.random() < 0.5):
                    self.writing[node, array] = object()
                    await self._write(client, rng.choice(array.hot), rng.random())
                    del self.writing[node, array]
                else:
                    cell = rng.choice(array.hot if rng.random() < 0.5 else array.cells)
                    lag_s = SPECTATOR_LAG_S * (node in self._nodes.topology.spectators)
                    await self._read(client, cell, f"{node} reads {array.name}", lag_s)
                await asyncio.sleep(0.002 if burst else PAUSE_S)
        except NbdDisconnectedError, NbdRequestError:
            self._report.count("I/O interrupted")
            self.writing.pop((node, array), None)
        finally:
            await client.abort()

    async def _write(self, client, cell, dice=1.0):
        if cell.busy:
            return
        cell.busy = True
        write = cell.begin(zeros=dice < 0.2)
        try:
            if dice < 0.1:
                await client.trim(cell.offset, CELL_BYTES)
            elif dice < 0.2:
                await client.write_zeroes(cell.offset, CELL_BYTES)
            else:
                await client.write(cell.offset, cell.content(write.value))
            write.acknowledged_s = time.monotonic()
            self._report.count("writes")
        except NbdRequestError as error:
            write.failed = error.errno not in REJECTED
            raise
        finally:
            cell.busy = False

    async def _read(self, client, cell, who, lag_s=0.0):
        begun_s = time.monotonic()
        found = cell.values_in(await client.read(cell.offset, CELL_BYTES))
        self._report.count("reads")
        if problem := cell.problem(found, begun_s - lag_s):
            self._report.violation(f"{who}: {problem}")

    async def verify(self, node, array):
        """Read every cell, and on a voter write one. Raise `NbdError` or `TimeoutError`."""
        client = await self._nodes.connect(node, array.name)
        try:
            async with asyncio.timeout(TIMEOUT_S):
                for cell in array.cells:
                    await self._read(client, cell, f"{node} reads {array.name} at rest")
                if node in self._nodes.topology.voters:
                    await self._write(client, array.hot[0])
        finally:
            await client.abort()

    async def sample(self, node, export, cells):
        """Return the values of these cells in an export, or None if the node does not serve it."""
        try:
            client = await self._nodes.connect(node, export, timeout_s=1)
        except NbdConnectError:
            return None
        try:
            async with asyncio.timeout(self._nodes.slowdown):
                return [c.values_in(await client.read(c.offset, CELL_BYTES)) for c in cells]
        except NbdDisconnectedError, NbdRequestError, TimeoutError:
            return None
        finally:
            await client.abort()
