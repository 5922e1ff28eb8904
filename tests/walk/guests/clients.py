"""I/O on a guest's md device, with the interface and the errors of `NbdClient`."""

import asyncio
import errno
import os
import random
import threading
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

from tests.nbd_client import NbdConnectError, NbdDisconnectedError, NbdRequestError
from tests.vm.lab import GuestDeadError
from tests.walk.guests import inside

MODES = ("direct",) * 5 + ("buffered", "mmap", "partition")
FOREVER_S = 86400


class Devices:
    """The requests of all clients. A guest has one at a time per device, so that each ends with a
    last close. A write that its caller has given up may still land, so later ones wait for it."""

    def __init__(self, report, seed):
        self._report, self._rng = report, random.Random(seed)
        self._queues = defaultdict(lambda: ThreadPoolExecutor(1))
        self._writing = defaultdict(threading.Lock)

    def close(self):
        for queue in self._queues.values():
            queue.shutdown(wait=False, cancel_futures=True)

    async def connect(self, guest, path):
        try:
            size_bytes, read_only = await asyncio.to_thread(guest.call, inside.describe, path)
        except GuestDeadError as error:
            raise NbdConnectError(str(error)) from None
        if not size_bytes:
            raise NbdConnectError(f"{guest.name} has no {path}")
        return Client(lambda *what: self._request(guest, path, *what), size_bytes, read_only)

    async def _request(self, guest, path, action, offset, size, data=b""):
        mode = self._rng.choice(MODES)
        arguments = path, mode, action, offset, size, inside.pack(data)

        def work():
            with nullcontext() if action == "read" else self._writing[path, offset]:
                return guest.call(inside.request, *arguments, takes_s=FOREVER_S)

        try:
            number, found = await asyncio.wrap_future(self._queues[guest, path].submit(work))
        except GuestDeadError as error:
            raise NbdDisconnectedError(str(error)) from None
        if number == errno.ESHUTDOWN:
            raise NbdDisconnectedError(f"{guest.name} has stopped {path}")
        if number:
            self._report.log(f"{guest.name}: {mode} {action} of {path} at {offset}: errno {number}")
            raise NbdRequestError(number, os.strerror(number))
        self._report.count(f"I/O {mode if action in ('read', 'write') else action}")
        return found and inside.unpack(found)


class Client:
    def __init__(self, request, size_bytes, read_only):
        self._request, self.size_bytes, self.read_only = request, size_bytes, read_only

    async def read(self, offset, size):
        return await self._request("read", offset, size)

    async def write(self, offset, data):
        await self._request("write", offset, len(data), data)

    async def trim(self, offset, size):
        await self._request("trim", offset, size)

    async def write_zeroes(self, offset, size):
        await self._request("zeroes", offset, size)

    async def abort(self):
        """Do nothing, as the device is open only during a request."""
