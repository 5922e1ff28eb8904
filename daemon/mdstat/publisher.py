"""A cluster-wide version of /proc/mdstat, for programs that are not cluster-aware.

`RUN_DIR/mdstat` is replaced atomically when its text changes. It is refreshed every `REFRESH_S` and
after every commit, so that a script sees the change that it has just made.

Optionally, a second copy is bind-mounted over the kernel's file. A mount pins one inode, so this
copy is rewritten in place with one `pwrite`. A concurrent reader gets the old or the new text, or
a mix if it needs several reads. The kernel's file can give the same mix.

The kernel's file is opened before the mount hides it, and is read through that descriptor.
"""

import asyncio
import contextlib
import logging
import os
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from mdcluster.control.arrays import MdstatData
from mdcluster.control.mdstat_text import MdstatRenderer
from mdcluster.core.model.array import ArrayState
from mdcluster.daemon.mdstat.bind_mount import TemporaryBindMount
from mdcluster.daemon.mdstat.file_reader import ChildReader, read_all
from mdcluster.host.files import Sync, replace_file
from mdcluster.runtime import observe
from mdcluster.scheduling.scheduler import Urgency
from mdcluster.scheduling.workers import Workers

log = logging.getLogger("mdcluster.daemon")

KERNEL_FILE: Final = Path("/proc/mdstat")
REFRESH_S: Final = 1.0
MAX_EVENT_LOOP_SHARE: Final = 0.01
"""The largest share of the event loop's time that rewriting the mdstat file may take."""
REFRESH_TIMEOUT_MS: Final = 15_000
_KERNEL_WAIT_S: Final = 0.5
_FIRST_KERNEL_WAIT_S: Final = 5.0  # This includes the start of the child process.


class MdstatCopy:
    """Maintains the daemon's version of /proc/mdstat. Call `run`, and `close` after cancelling it.

    `get_arrays` returns the cluster's arrays. `bind` is the kernel's file to mount over, if any.
    With `has_error_gates`, a child process reads the kernel's file, since the read can hang."""

    def __init__(
        self,
        run_dir: Path,
        get_arrays: Callable[[], MdstatData],
        bind: Path | None,
        *,
        has_error_gates: bool,
    ) -> None:
        self._file = run_dir / "mdstat"
        self._get_arrays = get_arrays
        self._mount = None if bind is None else TemporaryBindMount(run_dir / "mdstat.bound", bind)
        own = None if self._mount is None else self._mount.file
        self._kernel_mdstat = _KernelFile(bind or KERNEL_FILE, own, reads_in_child=has_error_gates)
        self._workers = Workers(urgency=Urgency.BACKGROUND)  # A read of the kernel's file can hang.
        self._text = ""
        self._renderer = MdstatRenderer()
        self._refresh_cpu_time_s = 0.0
        self._last_error = ""
        self._changed = asyncio.Event()
        self._lock = asyncio.Lock()
        self._closed = False
        self._commits_applied = self._commits_published = 0  # Both count commits.
        self._refresh_timed_out = False
        self.unreported_states: list[ArrayState] = []  # applied to md, not yet reported to the core
        observe.notifications.connect(self._on_change_event, sender="changed")

    def _on_change_event(self, kind: str, facts: observe.EventFields) -> None:
        self._changed.set()

    async def run(self) -> None:
        while True:
            self._changed.clear()
            await self._refresh()
            await asyncio.sleep(min(self._refresh_cpu_time_s / MAX_EVENT_LOOP_SHARE, REFRESH_S))
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._changed.wait(), REFRESH_S)

    async def on_applied(self, state: ArrayState) -> None:
        """Update a bind-mounted mdstat before this node acknowledges a commit, so that the file is
        current when `mdcadm` returns on any node. Writes may await the acknowledgement, so wait at
        most `REFRESH_S`, and not at all if the last update timed out."""
        if self._mount is None or self._refresh_timed_out:
            self._changed.set()
            return
        self.unreported_states.append(state)
        self._commits_applied += 1
        try:
            await asyncio.wait_for(asyncio.shield(self._refresh(self._commits_applied)), REFRESH_S)
        except TimeoutError:
            self._refresh_timed_out = True
        finally:
            self.unreported_states.remove(state)

    async def show(self) -> None:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(asyncio.shield(self._refresh()), REFRESH_S)

    async def _refresh(self, commit: int = 0) -> None:
        """Rewrite the mdstat files. Log errors instead of raising, since commands wait on this."""
        async with self._lock:
            if self._closed or 0 < commit <= self._commits_published:
                return
            self._commits_published = self._commits_applied
            began_s = time.thread_time()
            call = partial(self._publish, self._get_arrays())
            self._refresh_cpu_time_s = time.thread_time() - began_s
            try:
                await self._workers.run(str(self._file), REFRESH_TIMEOUT_MS, call)
                self._last_error, self._refresh_timed_out = "", False
            except Exception as error:  # noqa: BLE001 - a failed refresh must not fail a command
                if str(error) != self._last_error:
                    log.error("%s is not up to date: %s", self._file, error)
                self._last_error = str(error)

    def _publish(self, data: MdstatData) -> None:
        if self._mount is not None and not self._text:
            self._mount.start_child()
        text = self._renderer.render(data.arrays, self._kernel_mdstat.read())
        if text != self._text:
            replace_file(self._file, text.encode(), Sync.NOTHING, mode=0o644)
            if self._mount is not None:
                rewrite_in_place(self._mount.file, text.encode())
            self._text = text
        # The bind mount hides the kernel's mdstat, so that file must be open first.
        if self._mount is not None and self._kernel_mdstat.opened:
            self._mount.keep_mounted()

    async def close(self) -> None:
        """Unmount and delete the daemon's mdstat files, so that nobody reads stale status."""
        self._closed = True
        with contextlib.suppress(TimeoutError):  # A running refresh would recreate the files.
            await asyncio.wait_for(self._workers.wait_idle(), REFRESH_S)
        await asyncio.to_thread(self._remove_files)

    def _remove_files(self) -> None:
        if self._mount is not None:
            self._mount.close()
            self._mount.file.unlink(missing_ok=True)
        self._kernel_mdstat.close()
        with contextlib.suppress(OSError):
            self._file.unlink()


class _KernelFile:
    """The kernel's mdstat, which exists while md is loaded. `bind_mounted_copy` covers it."""

    def __init__(self, path: Path, bind_mounted_copy: Path | None, *, reads_in_child: bool) -> None:
        self._reads_in_child = reads_in_child
        self._child: ChildReader | None = None
        self._path = path
        self._bind_mounted_copy = bind_mounted_copy
        self._fd = -1
        self._text = ""

    @property
    def opened(self) -> bool:
        return self._fd >= 0

    def read(self) -> str:
        """Return the text, or '' without md. Raise OSError if a stale bind mount hides the file."""
        if self._fd < 0:
            try:
                self._fd = os.open(self._path, os.O_RDONLY | os.O_CLOEXEC)
            except OSError:
                return ""
            self._check_no_stale_mount()
        for _ in range(2):  # Retry once, in case the child process was killed.
            try:
                return self._read()
            except OSError:
                self._end_child()
        self.close()  # The md module was unloaded.
        return ""

    def _end_child(self) -> None:
        if self._child is not None:
            self._child.close()
            self._child = None

    def _check_no_stale_mount(self) -> None:
        found = os.fstat(self._fd)
        own = self._bind_mounted_copy
        if own is not None and own.exists() and os.path.samestat(found, own.stat()):
            self.close()
            raise OSError(f"{own} is still bound over {self._path}: umount {self._path}")

    def _read(self) -> str:
        if self._reads_in_child and self._child is None:
            self._child = ChildReader(self._fd)
        if self._child is None:
            return read_all(self._fd).decode(errors="replace")
        wait_s = _KERNEL_WAIT_S if self._text else _FIRST_KERNEL_WAIT_S
        # md blocks the read during an outage. Only the host's own arrays are then out of date.
        if self._child.has_answer(0 if self._child.is_reading else wait_s):
            self._text = self._child.read().decode(errors="replace")
        return self._text

    def close(self) -> None:
        self._end_child()
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1


def rewrite_in_place(path: Path, content: bytes) -> None:
    """Overwrite a file in place, padded with newlines so that no reader sees the old tail."""
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o644)
    try:
        os.pwrite(fd, content.ljust(os.fstat(fd).st_size, b"\n"), 0)
        os.ftruncate(fd, len(content))
    finally:
        os.close(fd)
