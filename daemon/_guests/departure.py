"""The earliest sign that a guest's QEMU has ended with its migration.

`virsh migrate` tells that only after libvirt has stopped the TPM, removed the cgroup and called the
hooks, and the guest is paused all that time. But libvirt writes the same reason to the guest's log
before it ends QEMU. If that line does not come, the sender simply waits for virsh.
"""

import asyncio
import os
import re
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

POLL_S: Final = 0.02
_TAIL_BYTES: Final = 4096
_MIGRATED: Final = re.compile(rb"^[-+:. \d]+: shutting down, reason=migrated$", re.MULTILINE)


class Departure:
    """Create this before the migration begins. Earlier lines of the log do not count."""

    def __init__(self, log: Path, is_running: Callable[[], bool]) -> None:
        self._log, self._is_running = log, is_running
        self._before: os.stat_result | None = None
        with suppress(OSError):
            self._before = log.stat()

    async def wait(self) -> None:
        while not self._is_logged() or self._is_running():  # noqa: ASYNC110 - these are files
            await asyncio.sleep(POLL_S)

    def _is_logged(self) -> bool:
        if (before := self._before) is None:
            return False
        with suppress(OSError):
            if (now := self._log.stat()).st_size > before.st_size and os.path.samestat(before, now):
                with self._log.open("rb") as file:
                    file.seek(max(before.st_size, now.st_size - _TAIL_BYTES))
                    return bool(_MIGRATED.search(file.read(_TAIL_BYTES)))
        return False
