"""The daemon's side of a worker process."""

import asyncio
import json
import os
import sys
from contextlib import suppress
from typing import Any

from mdcluster.control.json_records import to_json
from mdcluster.control.protocol import LINE_MAX_BYTES
from mdcluster.control.storage_test import StorageTestError, StorageTestStep
from mdcluster.daemon.storage_test.context import WorkerContext


class WorkerProcess:
    """A worker, which the first step starts."""

    def __init__(self, context: WorkerContext) -> None:
        self._context = context
        self._process: asyncio.subprocess.Process | None = None
        self._lock = asyncio.Lock()
        self._is_ending = False

    async def ask(self, step: StorageTestStep) -> Any:
        # The reply to a cancelled step must still be read, or the next step would get it.
        reply = await asyncio.shield(self._exchange(step))
        if "error" in reply:
            raise StorageTestError(reply["error"])
        return reply["result"]

    async def _exchange(self, step: StorageTestStep) -> Any:
        async with self._lock:
            if self._is_ending:
                return {"error": "the test has ended"}
            try:
                process = self._process = self._process or await self._start()
            except OSError as error:
                return {"error": f"cannot start the test's process: {error.strerror}"}
            assert process.stdin and process.stdout
            process.stdin.write(f"{step.encode()}\n".encode())
            try:
                return json.loads(await process.stdout.readline())
            except ValueError:
                return {"error": "the test's process has ended; see the daemon's log"}

    async def _start(self) -> asyncio.subprocess.Process:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-P", "-m", f"{__package__}.worker"),
            json.dumps(to_json(self._context)),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            limit=LINE_MAX_BYTES,
            process_group=0,  # Ctrl-C on the daemon's terminal is only for the daemon.
        )
        with suppress(OSError):  # At the daemon's real-time priority, it would delay heartbeats.
            os.sched_setscheduler(process.pid, os.SCHED_OTHER, os.sched_param(0))
        return process

    def kill(self) -> None:
        if self._process is not None:
            with suppress(ProcessLookupError):
                self._process.kill()

    async def end(self) -> None:
        """Wait for the current step and the exit, after which no write of the worker can land."""
        self._is_ending = True
        async with self._lock:
            self.kill()
        if self._process is not None:
            await self._process.wait()
