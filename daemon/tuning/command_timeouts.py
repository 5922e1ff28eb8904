"""Fixes that lower the disks' command timeouts to the `device_timeout_ms` of the short timings."""

import logging
from collections.abc import Iterable, Iterator
from contextlib import suppress

from mdcluster.config.short_timings import has_short_timings
from mdcluster.control.remedies import HostRemedy
from mdcluster.core.timing import Timing
from mdcluster.daemon.tuning.fix import Fix, on_new_disk, udev_fix, udev_pattern
from mdcluster.host import blockdev

log = logging.getLogger("mdcluster.daemon")

_ATTRIBUTE = "queue/io_timeout"


def command_timeout_fixes(member: str, timing: Timing) -> list[Fix]:
    """Return a fix for each of the member's paths that needs one, or none unless all have one.

    Multipath NVMe takes its timeout from a module parameter, which applies to local disks too."""
    fixes = list(_path_fixes(member, timing.device_timeout_ms)) if has_short_timings(timing) else []
    return [] if None in fixes else list(filter(None, fixes))


def lower_command_timeouts(members: Iterable[str], timing: Timing) -> None:
    """Apply the fixes until the next boot, for the disks that have become members since set-up."""
    devices = filter(None, map(blockdev.sysfs_dir, members)) if has_short_timings(timing) else ()
    for disk in (disk for device in devices for disk in blockdev.disks_below(device)):
        timeout_ms = blockdev.read_attribute(disk, _ATTRIBUTE)
        if timeout_ms.isdecimal() and int(timeout_ms) > timing.device_timeout_ms:
            with suppress(OSError):  # The disk is gone. The doctor reports a lasting failure.
                (disk / _ATTRIBUTE).write_text(str(timing.device_timeout_ms))
                log.info("%s: lowered the command timeout from %s ms", disk.name, timeout_ms)


def _path_fixes(member: str, limit_ms: int) -> Iterator[Fix | None]:
    device = blockdev.sysfs_dir(member)
    for disk in blockdev.disks_below(device) if device else ():
        timeout_ms = blockdev.read_attribute(disk, _ATTRIBUTE)
        if timeout_ms.isdecimal() and int(timeout_ms) <= limit_ms:
            continue
        if timeout_ms and (wwid := udev_pattern(disk, "device/wwid")):
            rule = f'{on_new_disk(wwid)}, ATTR{{{_ATTRIBUTE}}}="{limit_ms}"\n'
            yield udev_fix(HostRemedy.COMMAND_TIMEOUT, wwid, rule, disk / _ATTRIBUTE, str(limit_ms))
        else:
            yield None
