"""The lifetime of storage tests in a daemon: their workers, their end and their clean-up."""

import asyncio
import logging
import os
import re
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from mdcluster.config.settings import Settings
from mdcluster.control.storage_test import (
    HostInfo,
    StorageTestError,
    StorageTestOp,
    StorageTestStep,
)
from mdcluster.core.model.ids import NodeId
from mdcluster.core.view import NodeView
from mdcluster.daemon.storage_test.context import FILE_PREFIX, WorkerContext
from mdcluster.daemon.storage_test.keys import has_test_key
from mdcluster.daemon.storage_test.process import WorkerProcess
from mdcluster.errors import MdclusterError
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.members.discovery.registry import DeviceRegistry
from mdcluster.runtime.calls import STORAGE_TEST
from mdcluster.runtime.remote import RemoteCalls
from mdcluster.scheduling.tasks import start_job
from mdcluster.scheduling.workers import Workers
from mdcluster.status.views import connected_nodes
from mdcluster.version import VERSION
from mdcluster.wire.schema import STR_MAX_BYTES

log = logging.getLogger("mdcluster.daemon")

STEP_TIMEOUT_S: Final = 120
FINISH_WAIT_S: Final = 60
HOLD_POLL_S: Final = 3
HOLD_MISSES_MAX: Final = 10
RETRY_MAX_S: Final = 300
STOP_WAIT_S: Final = 2
_TIMEOUTS_S: Final = {StorageTestOp.HOLD: 10**7, StorageTestOp.IS_HELD: HOLD_POLL_S}
_ORIGIN_OPS: Final = (
    StorageTestOp.HOLD,
    StorageTestOp.FINISH,
    StorageTestOp.INSPECT,
    StorageTestOp.MARK,
    StorageTestOp.CREATE_ARRAY,
    StorageTestOp.CLEAN_UP,
)
_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


async def send_step(calls: RemoteCalls, node: NodeId, step: StorageTestStep) -> object:
    if len(step.encode()) > STR_MAX_BYTES:
        raise StorageTestError("the device's path is too long; use a shorter name")
    return await calls.call(node, STORAGE_TEST, step, _TIMEOUTS_S.get(step.op, STEP_TIMEOUT_S))


@dataclass
class _Session:
    origin: NodeId
    worker: WorkerProcess
    is_held: bool = False
    ended: asyncio.Event = field(default_factory=asyncio.Event)


class StorageTests:
    def __init__(
        self,
        calls: RemoteCalls,
        view: Callable[[], NodeView],
        settings: Callable[[], Settings],
        socket: Path,
    ) -> None:
        self._calls, self._view, self._settings, self._socket = calls, view, settings, socket
        self._sessions: dict[str, _Session] = {}  # at most one, by the test's UUID
        self._clean_ups: dict[str, asyncio.Task[None]] = {}
        self._problems: dict[str, str] = {}  # why a clean-up is not done yet
        self._tasks: set[asyncio.Task[None]] = set()
        self._threads = Workers()

    def start(self, registry: DeviceRegistry) -> None:
        self._calls.serve(STORAGE_TEST, self._on_step)
        if registry.after_scan is not None:
            registry.after_scan = partial(self._unless_tested, registry.after_scan)
        for record in self._settings().paths.state_dir.glob(f"{FILE_PREFIX}*.json"):
            if _UUID.fullmatch(run := record.stem.removeprefix(FILE_PREFIX)):
                self._start_clean_up(run)

    async def stop(self) -> None:
        """End the worker. A daemon that left the scratch array open could get its host fenced."""
        self._calls.stop_serving(STORAGE_TEST)
        for run, session in [*self._sessions.items()]:
            session.worker.kill()
            with suppress(TimeoutError):
                await asyncio.wait_for(self._end(run), STOP_WAIT_S)
        for task in self._tasks:
            task.cancel()

    async def _unless_tested(
        self, register: Callable[[DeviceScan], Awaitable[DeviceScan | None]], scan: DeviceScan
    ) -> DeviceScan | None:
        """Keep a scan from registering this node's own key on a LUN that the test has reserved."""
        if (self._sessions or self._clean_ups) and scan.superblock is None:
            limit_ms = self._settings().timing.probe_deadline_ms
            with suppress(MdclusterError):
                if await self._threads.run(scan.path, limit_ms, partial(has_test_key, scan.path)):
                    return scan
        return await register(scan)

    def _context(self, run: str) -> WorkerContext:
        settings = self._settings()
        state_dir, members = str(settings.paths.state_dir), tuple(settings.driver.members)
        return WorkerContext(
            run, state_dir, str(self._socket), members, settings.fence.preempt_abort is not False
        )

    def _spawn(self, work: Coroutine[None, None, None]) -> asyncio.Task[None]:
        self._tasks.add(task := start_job("storage test", work))
        task.add_done_callback(self._tasks.discard)
        return task

    async def _on_step(self, caller: NodeId, step: StorageTestStep) -> object:
        if not _UUID.fullmatch(step.run):
            raise StorageTestError("step.run: expected a UUID")
        if step.op in _ORIGIN_OPS and caller != self._view().me.node:
            raise StorageTestError(f"only the node that runs the command may {step.op}")
        session = self._sessions.get(step.run)
        match step.op:
            case StorageTestOp.BEGIN:
                return await self._begin(caller, step)
            case StorageTestOp.IS_HELD:
                return session is not None and session.is_held
            case StorageTestOp.END:
                return await self._has_ended(step.run)
            case StorageTestOp.UNLINK:
                return self._context(step.run).remove_links()
            case StorageTestOp.FINISH:
                await self._finish(step.run)
                return None
        if session is None or session.origin != caller:
            raise StorageTestError("the test has ended here, or the daemon has restarted")
        if step.op is not StorageTestOp.HOLD:
            return await session.worker.ask(step)
        session.is_held = True
        try:
            return await session.ended.wait()
        finally:
            session.is_held = False
            if not session.ended.is_set():
                self._start_clean_up(step.run)

    async def _begin(self, origin: NodeId, step: StorageTestStep) -> HostInfo:
        if self._sessions:
            raise StorageTestError("another storage test is running; wait until it has ended")
        session = _Session(origin, WorkerProcess(self._context(step.run)))
        self._sessions[step.run] = session
        log.info("storage test %s begins", step.run)
        # A session cannot end during a step, so a worker that hangs here would block later tests.
        deadline = asyncio.get_running_loop().call_later(STEP_TIMEOUT_S, session.worker.kill)
        try:
            await session.worker.ask(step)
            deadline.cancel()
        finally:
            # mdcadm sends HOLD only after this step, so the test cannot look abandoned before now.
            self._spawn(self._end_if_abandoned(step.run, session))
        return HostInfo(os.uname().release, VERSION, bool(self._settings().fence.reservations))

    async def _end_if_abandoned(self, run: str, session: _Session) -> None:
        misses = 0
        while misses < HOLD_MISSES_MAX:
            await asyncio.sleep(HOLD_POLL_S)
            if session.ended.is_set():
                return
            misses += 1
            with suppress(MdclusterError):
                if await send_step(
                    self._calls, session.origin, StorageTestStep(run, StorageTestOp.IS_HELD)
                ):
                    misses = 0
        is_origin = session.origin == self._view().me.node
        await (self._start_clean_up(run) if is_origin else self._end(run))

    async def _end(self, run: str) -> None:
        if session := self._sessions.get(run):
            await session.worker.end()
            self._sessions.pop(run, None)
            session.ended.set()

    async def _has_ended(self, run: str) -> bool:
        done, _ = await asyncio.wait([self._spawn(self._end(run))], timeout=FINISH_WAIT_S / 2)
        return bool(done)

    async def _finish(self, run: str) -> None:
        done, _ = await asyncio.wait([self._start_clean_up(run)], timeout=FINISH_WAIT_S)
        if not done:
            raise StorageTestError(self._problems.get(run, "a disk or a node does not answer"))
        done.pop().result()

    def _start_clean_up(self, run: str) -> asyncio.Task[None]:
        if run not in self._clean_ups:
            self._clean_ups[run] = self._spawn(self._clean_up(run))
        return self._clean_ups[run]

    async def _clean_up(self, run: str) -> None:
        context, pause_s = self._context(run), 0.5
        # This node's worker ends first, since it may be creating the array.
        await self._end(run)
        while True:
            try:
                await self._try_clean_up(context)
                break
            except MdclusterError as error:
                if self._problems.get(run) != str(error):
                    text = "cannot clean up after a storage test yet: %s; to give up, delete %s"
                    log.warning(text, error, context.record_path)
                self._problems[run] = str(error)
            await asyncio.sleep(pause_s)
            pause_s = min(pause_s * 1.5, RETRY_MAX_S)
        await self._tell_all(StorageTestStep(run, StorageTestOp.UNLINK))
        del self._clean_ups[run]
        self._problems.pop(run, None)
        log.info("storage test %s has been cleaned up", run)

    async def _tell_all(self, step: StorageTestStep) -> list[object]:
        calls = (send_step(self._calls, node, step) for node in connected_nodes(self._view()))
        return await asyncio.gather(*calls, return_exceptions=True)

    async def _try_clean_up(self, context: WorkerContext) -> None:
        # Right after a restart no peer is connected, so none would end its worker.
        has_writer = self._view().writer is not None
        # The worker of an unreachable node ends by itself, and writes nothing without the mark.
        if False in await self._tell_all(StorageTestStep(context.run, StorageTestOp.END)):
            raise StorageTestError("a node's I/O hangs; reconnect all cables")
        if context.record_path.exists():
            if not has_writer:
                raise StorageTestError("the cluster has no writer")
            worker = WorkerProcess(context)
            try:
                await worker.ask(StorageTestStep(context.run, StorageTestOp.CLEAN_UP))
            finally:
                worker.kill()
