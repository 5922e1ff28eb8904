"""Keeps a path out of its multipath map until it has this host's reservation key.

A reserved disk rejects I/O on such a path, and neither multipath nor the error gate retries that.

* A new path is announced by a udev rule, which holds the event back from multipathd. The rule
  creates a file in `new-paths`, writes to the pipe there, and waits until the file is deleted.
* A path that was down at the registration returns without an event, so multipathd is told to
  leave it failed. A file in `held-paths` records that for the next daemon.
"""

import asyncio
import logging
import os
import shutil
import time
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

from tenacity import AsyncRetrying, retry_if_exception_type, stop_after_delay, wait_random

from mdcluster.errors import MdclusterError
from mdcluster.fence.reservations.registrations import Registrations
from mdcluster.host import multipathd
from mdcluster.scheduling.scheduler import Urgency
from mdcluster.scheduling.tasks import every, start_job, start_monitor
from mdcluster.scheduling.workers import IoTimeoutError, Workers

log = logging.getLogger(__name__)

POLL_S: Final = 1.0
UDEV_WAIT_S: Final = 10.0
REPEAT_S: Final = 10.0
"""multipathd is told again after this long, since it forgets when it is reconfigured."""
DEADLINE_MS: Final = 5000
Members = Callable[[], Collection[str]]


@asynccontextmanager
async def registering_new_paths(
    run_dir: Path, registrations: Registrations, members: Members
) -> AsyncIterator[None]:
    """Answer the udev rule. `members` returns the disks on which this host may register now."""
    folder, loop = run_dir / "new-paths", asyncio.get_running_loop()
    tasks: dict[Path, asyncio.Task[None]] = {}

    async def register(request: Path) -> None:
        try:
            async for attempt in AsyncRetrying(
                retry=retry_if_exception_type(MdclusterError),
                wait=wait_random(0.1, POLL_S),
                stop=stop_after_delay(UDEV_WAIT_S),
                reraise=True,
            ):
                with attempt:
                    await registrations.register_new_path(f"/dev/{request.name}", members())
        except MdclusterError as error:
            log.warning("the new path %s has no reservation key yet: %s", request.name, error)
        finally:
            request.unlink(missing_ok=True)
            del tasks[request]

    def on_announced() -> None:
        with suppress(BlockingIOError):
            os.read(fd, 4096)
        for request in {*folder.glob("sd*")} - tasks.keys():
            tasks[request] = start_job("path registration", register(request))

    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(0o700, parents=True, exist_ok=True)
    os.mkfifo(folder / "pipe", 0o600)
    fd = os.open(folder / "pipe", os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
    loop.add_reader(fd, on_announced)
    try:
        yield
    finally:
        loop.remove_reader(fd)
        os.close(fd)
        for task in tasks.values():
            task.cancel()
        shutil.rmtree(folder, ignore_errors=True)


@asynccontextmanager
async def holding_keyless_paths(
    run_dir: Path, registrations: Registrations, in_use: Members
) -> AsyncIterator[None]:
    """Keep the keyless paths of the members `in_use` failed, and release all others."""
    folder = run_dir / "held-paths"
    folder.mkdir(parents=True, exist_ok=True)
    held = {record.name: record.read_text() for record in folder.iterdir()}
    workers, repeat_at_s = Workers(urgency=Urgency.WRITES), dict[str, float]()

    def update(keyless: dict[str, frozenset[str]], members: Collection[str]) -> None:
        maps = {*map(os.path.realpath, members)}
        # An earlier daemon's verdict stands until this one has looked at the map.
        wanted = {name: one for name, one in held.items() if one in maps and one not in keyless}
        wanted |= {name: one for one in maps for name in keyless.get(one, ())}
        for name in held.keys() - wanted:
            if multipathd.run("reinstate", "path", name) or not _is_in_map(name):
                (folder / name).unlink(missing_ok=True)
                del held[name]
                repeat_at_s.pop(name, None)
        for name in wanted.keys() - held:
            log.warning("the path %s stays failed until it has a reservation key", name)
            (folder / name).write_text(wanted[name])
            held[name] = wanted[name]
        for name in wanted:
            if time.monotonic() >= repeat_at_s.get(name, 0):
                multipathd.run("fail", "path", name)
                repeat_at_s[name] = time.monotonic() + REPEAT_S

    async def poll() -> None:
        keyless = dict(registrations.keyless_paths)
        if held or any(keyless.values()):
            try:
                await workers.run("multipathd", DEADLINE_MS, partial(update, keyless, in_use()))
            except IoTimeoutError:
                pass  # The call goes on, and the next one waits for it.
            except OSError as error:
                log.error("a path without a reservation key may get I/O: %s", error)

    async def run() -> None:
        async for _ in every(POLL_S):
            await poll()

    task = start_monitor("keyless path monitor", run)
    try:
        yield
    finally:
        task.cancel()
        await poll()


def _is_in_map(name: str) -> bool:
    return any(Path("/sys/block", name).glob("holders/*"))
