"""Notices early that a guest has migrated away, so that it can be resumed on its new host sooner.

`virsh migrate` returns only after libvirt has stopped the TPM, removed the cgroup and called the
hooks, and the guest is paused all that time. But before libvirt ends the QEMU on this host, it
writes "shutting down, reason=migrated" to the guest's log. If that line does not come, the sender
simply waits for virsh.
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
    """Watches one guest's log and QEMU process, to tell when the guest has migrated away.

    Create it before the migration begins, because it ignores the lines that the log already has.
    """

    def __init__(self, log: Path, can_execute: Callable[[], bool]) -> None:
        """`log` is libvirt's log of the guest. `can_execute` concerns its QEMU on this host."""
        self._log, self._can_execute = log, can_execute
        self._before: os.stat_result | None = None
        with suppress(OSError):
            self._before = log.stat()

    async def wait(self) -> None:
        """Return once the log says that the guest has migrated, and its QEMU here is exiting.

        This never returns if the migration fails, or if the log is missing or has been replaced.
        """
        while not self._is_logged() or self._can_execute():  # noqa: ASYNC110 - these are files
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
