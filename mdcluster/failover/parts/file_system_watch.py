"""The detection of a mounted file system that no longer works.

The mount table is not enough: it shows `rw` for an XFS that has shut down, and on many kernels for
an ext4 that has turned read-only. Both then refuse calls on an extended attribute that does not
exist. `Prober` makes those calls.
"""

import asyncio
import errno
from typing import Final

from mdcluster.failover.host.host import Host
from mdcluster.failover.parts.part import PartError
from mdcluster.host.blockdev import read_attribute

PROBE_INTERVAL_MS: Final = 1000
PROBE_WAIT_S: Final = 1.0


class FileSystemWatch:
    def __init__(self, host: Host, device: str, point: str) -> None:
        self._host, self._device, self._point = host, device, point
        self._task: asyncio.Task[None] | None = None
        self._next_probe_ms = 0
        self._errno = 0

    def postpone(self) -> None:
        self._next_probe_ms = self._host.now_ms() + PROBE_INTERVAL_MS

    def stop(self) -> None:
        """End any probe of this file system that still waits.

        Such a probe would keep the mount busy.
        """
        self._host.prober.abandon(self._point)

    async def check(self, *, is_writable: bool) -> None:
        """Raise `PartError` if the file system has failed. A probe that waits is no failure.

        `is_writable` says that the mount table shows `rw`. Only then may the probe try a write, to
        find out whether an ext4 has turned read-only.
        """
        if (not self._task or self._task.done()) and self._host.now_ms() >= self._next_probe_ms:
            self.postpone()
            self._task = asyncio.create_task(self._probe(is_writable))
            await asyncio.wait([self._task], timeout=PROBE_WAIT_S)
        if self._errno in (errno.EROFS, errno.EIO):
            what = "turned read-only" if self._errno == errno.EROFS else "shut down"
            raise PartError(f"the file system on {self._point} has {what}; see journalctl -k")

    async def _probe(self, is_writable: bool) -> None:
        # A removal opens a transaction, so it is tried only after ext4 has counted an error.
        ext4 = self._host.root / "sys/fs/ext4" / self._host.block_dir(self._device).name
        has_errors = read_attribute(ext4, "errors_count") not in ("", "0")
        call = "removexattr" if is_writable and has_errors else "getxattr"
        awaited_until_ms = self._host.now_ms() + PROBE_WAIT_S * 1000
        code = await self._host.prober.probe(call, self._point)
        # The stop of another mount may have ended the call. The next check repeats an older one.
        if code is None and self._host.now_ms() < awaited_until_ms:
            code = await self._host.prober.probe(call, self._point)
        if code is not None:
            self._errno = code
