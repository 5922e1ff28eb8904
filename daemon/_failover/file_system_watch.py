"""The detection of a mounted file system that no longer works.

The mount table is not enough: it shows `rw` for an XFS that has shut down, and on many kernels for
an ext4 that has turned read-only. Both then refuse calls on an extended attribute that does not
exist. A child makes those calls, because a thread that waits for held I/O would keep a crashed
agent from being replaced.
"""

import asyncio
import errno
import sys
from typing import Final

from mdcluster.blockdev import read_attribute
from mdcluster.daemon._failover.commands import Commands
from mdcluster.daemon._failover.host import Host
from mdcluster.daemon._failover.part import PartError

PROBE_INTERVAL_MS: Final = 4000
PROBE_WAIT_S: Final = 1.0
_PROBE: Final = """\
import posix, sys
try:
    getattr(posix, sys.argv[1])(sys.argv[2], "trusted.mdcluster.absent")
except OSError as error:
    sys.exit(error.errno)
"""


class FileSystemWatch:
    def __init__(self, host: Host, commands: Commands, device: str, point: str) -> None:
        self._host, self._commands, self._device, self._point = host, commands, device, point
        self._task: asyncio.Task[None] | None = None
        self._next_probe_ms = 0
        self._errno = 0

    def postpone(self) -> None:
        self._next_probe_ms = self._host.now_ms() + PROBE_INTERVAL_MS

    async def check(self, *, is_writable: bool) -> None:
        """Raise `PartError` if the file system has failed. A probe that waits is no failure."""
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
        done = await self._commands.run(sys.executable, "-ISc", _PROBE, call, self._point)
        self._errno = done.code
