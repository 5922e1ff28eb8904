"""Waiting for udev after an array has started.

A busy udev can handle an array's stop after its next start. It then deletes /dev/md/NAME, and
creates the link again only when it reaches the events of that start.
"""

import asyncio
import logging
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Final

from mdcluster.host.blockdev import SYS, read_attribute
from mdcluster.host.devnames import kernel_names
from mdcluster.md.kernel.array import METADATA_TYPE

log = logging.getLogger(__name__)

SETTLE_TIMEOUT_S: Final = 30.0
QUEUE_FLAG: Final = Path("/run/udev/queue")
"""This file exists while udev has events to handle."""


async def settle(array_name: str) -> None:
    """Wait until udev has handled this array's events. The array runs even if that fails."""
    if not QUEUE_FLAG.exists():
        return
    for name in kernel_names(array_name):
        device = SYS / "block" / name
        if read_attribute(device, "md/metadata_version") != f"external:{METADATA_TYPE}":
            continue
        if problem := await _settle_device(device):
            log.warning("/dev/md/%s may briefly disappear: %s", array_name, problem)


async def _settle_device(device: Path) -> str | None:
    """Queue one more event and wait for it. `udevadm settle` would also wait for dead disks."""
    try:
        process = await asyncio.create_subprocess_exec(
            *("udevadm", "trigger", "--settle", "--action=change", device), stdin=subprocess.DEVNULL
        )
    except OSError as error:
        return f"cannot run udevadm ({error.strerror})"
    try:
        code = await asyncio.wait_for(process.wait(), SETTLE_TIMEOUT_S)
    except TimeoutError:
        return f"udev has not handled the array within {SETTLE_TIMEOUT_S:g} s"
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()
    return f"udevadm exited with code {code}" if code else None
