"""Whether this host's kernel may start a writable array.

It may if error gates work, preempted writes can be found, and it has passed the self-test. The
answer only decides on new starts, so it never stops an array. The self-test runs in another process
while the daemon does its usual work. A test that could not finish is repeated, however often.
The devices of a killed test are removed, also if the kernel needs no further test.
"""

import asyncio
import logging
import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from mdcluster.config.settings import Paths
from mdcluster.core.backoff import doubled
from mdcluster.daemon.checks.kernel import ROOT, failed_self_test
from mdcluster.host.blockdev import read_attribute
from mdcluster.host.programs import normal_priority_prefix
from mdcluster.md.kernel.linux.preemption import require_visible_tasks
from mdcluster.md.kernel.selftest.leftovers import has_leftovers
from mdcluster.md.kernel.selftest.record import SelfTestRecord, read_record
from mdcluster.md.kernel.selftest.start_trial import KernelStartTrial
from mdcluster.md.results import DriverError
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.scheduling.tasks import every
from mdcluster.scheduling.workers import IoTimeoutError, Workers

log = logging.getLogger("mdcluster.daemon")

PERIOD_S: Final = 10.0
UNFIT_PERIOD_S: Final = 2.0
LOOK_DEADLINE_MS: Final = 10_000
TEST_LIMIT_S: Final = 600.0
STOP_WAIT_S: Final = 10.0
"""How long a stopping daemon lets the running check end. A restart must not take much longer."""
RETRY_MIN_MS: Final = 2000
RETRY_MAX_MS: Final = 300_000
WORKER: Final = (sys.executable, "-P", "-m", "mdcluster.md.kernel.selftest.worker")
TESTING: Final = "the self-test of this kernel is still running; try again in a minute"
_QUEUE_TIMEOUT: Final = "sys/module/dm_multipath/parameters/queue_if_no_path_timeout_secs"


class KernelFitness:
    def __init__(self, paths: Paths, *, is_needed: bool) -> None:
        """The embedded driver and a spectator start no writable md array, and need no `watch`."""
        self._state_dir, self._trial = paths.state_dir, KernelStartTrial(paths.run_dir)
        self._workers = Workers()
        self.problem: str | None = None
        self.looked, self.settled = asyncio.Event(), asyncio.Event()
        self._has_passed = False  # The pass counts even if the state directory cannot store it.
        self._untested_because = TESTING
        self._next_test_ms, self._retry_ms = 0, RETRY_MIN_MS
        self._may_have_leftovers = True
        if not is_needed:
            self.looked.set()
            self.settled.set()

    async def start_problem(self) -> str | None:
        await self.looked.wait()
        return self.problem

    async def watch(self) -> None:
        async for _ in every(lambda: UNFIT_PERIOD_S if self.problem else PERIOD_S, at_once=True):
            needs_test = await self._look()
            if needs_test and boottime_ms() >= self._next_test_ms:
                await self._test()
                await self._look()
            self.settled.set()
            if self._may_have_leftovers and not needs_test and boottime_ms() >= self._next_test_ms:
                await self._remove_leftovers()

    async def _remove_leftovers(self) -> None:
        with suppress(IoTimeoutError):
            found = await self._workers.run("the kernel", LOOK_DEADLINE_MS, has_leftovers)
            self._may_have_leftovers = found
            if found:
                log.info("removing the devices of a killed self-test")
                await _run_worker()
                self._back_off()

    async def _look(self) -> bool:
        """Update `problem`, and return whether only a self-test is missing."""
        problem, needs_test = self.problem, False
        try:
            record = await self._workers.run("the kernel", LOOK_DEADLINE_MS, self._examine)
        except IoTimeoutError as error:
            if not self.looked.is_set():  # Later on, a slow host keeps its last verdict.
                problem = str(error)
        except DriverError as error:
            problem = str(error)
        else:
            needs_test = record is None and not self._has_passed
            problem = self._untested_because if needs_test else failed_self_test(record)
        if problem and problem not in (self.problem, TESTING):
            log.error("no array can start on this host: %s", problem)
        self.problem = problem
        self.looked.set()
        return needs_test

    def _examine(self) -> SelfTestRecord | None:
        self._trial.load_gates()
        _clear_queue_timeout(ROOT)
        require_visible_tasks(ROOT)
        return read_record(self._state_dir)

    async def _test(self) -> None:
        log.info("running the self-test on Linux %s", os.uname().release)
        why = await _run_worker(str(self._state_dir))
        self._has_passed = why is None
        if why is None:
            log.info("this kernel has passed the self-test")
            return
        self._untested_because = (
            f"the kernel's self-test did not finish ({why}); the daemon will repeat it, or run "
            "mdclusterd --self-test"
        )
        self._back_off()

    def _back_off(self) -> None:
        self._next_test_ms = boottime_ms() + self._retry_ms
        self._retry_ms = doubled(self._retry_ms, RETRY_MAX_MS)


def _clear_queue_timeout(root: Path) -> None:
    """With this timeout, a gate would pass its errors on to md while the daemon is down."""
    name = "dm_multipath.queue_if_no_path_timeout_secs"
    if (value := read_attribute(root, _QUEUE_TIMEOUT)) not in ("", "0"):
        try:
            (root / _QUEUE_TIMEOUT).write_text("0")
        except OSError as error:
            raise DriverError(
                f"{name} is {value}, so error gates could lose writes, and it cannot be changed "
                f"({error.strerror}); set it to 0"
            ) from None
        log.warning("%s: changed from %s to 0, which error gates need", name, value)


async def _run_worker(*arguments: str) -> str | None:
    """Return why the test did not pass, or None if it did."""
    prefix = normal_priority_prefix(sys.executable, os.environ.get("PATH", os.defpath))
    try:
        process = await asyncio.create_subprocess_exec(
            *(*prefix, *WORKER, *arguments),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            process_group=0,  # Ctrl-C on the daemon's terminal is only for the daemon.
        )
    except OSError as error:
        return f"its process cannot start: {error.strerror}"
    assert process.stdout
    try:
        async with asyncio.timeout(TEST_LIMIT_S):
            # After a failure, a thread may hang in md and keep the process from ending.
            if line := await process.stdout.readline():
                return line.decode(errors="replace").strip()
            code = await process.wait()
    except asyncio.CancelledError:
        with suppress(ProcessLookupError, TimeoutError):
            process.terminate()
            await asyncio.wait_for(process.wait(), STOP_WAIT_S)
        raise
    except TimeoutError:
        with suppress(ProcessLookupError):
            process.kill()
        return f"it took over {TEST_LIMIT_S:g} s"
    return f"its process ended with code {code}" if code else None
