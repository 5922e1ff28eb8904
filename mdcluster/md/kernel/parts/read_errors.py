"""The sectors at which an application's read has made md fail a member.

md names them only in the kernel log (raid1.c, raid1_end_read_request; likewise raid10.c). They are
only a hint for the repair. Without a hint the member stays faulty, and a wrong hint costs little.
"""

import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

from mdcluster.core.model import ranges
from mdcluster.core.model.ranges import Ranges

KMSG: Final = "/dev/kmsg"
RECORD_AGE_MAX_US: Final = 60_000_000
"""Kernel log records that are this much older than the newest record are ignored."""
ASSUMED_READ_SECTORS: Final = 8 * 2048
"""The assumed length of a failed read, since md logs only its first sector."""
_KMSG_RECORD: Final = re.compile(r"[0-7],\d+,(\d+),[^;]*;(.*)")  # 0 to 7: the kernel's own messages


def failed_reads(records: Iterable[str], array: str, member: str) -> Ranges:
    """Return the array sectors of recent failed reads. `array` and `member` are kernel names."""
    report = re.compile(rf"md/raid10?:{re.escape(array)}: {member}: rescheduling sector (\d+)")
    lines = [(int(found[1]), found[2]) for found in map(_KMSG_RECORD.match, records) if found]
    recent = (text for at_us, text in lines if lines[-1][0] - at_us <= RECORD_AGE_MAX_US)
    starts = (int(found[1]) for found in map(report.match, recent) if found)
    return ranges.union((start, start + ASSUMED_READ_SECTORS) for start in starts)


def kernel_log() -> Iterator[str]:
    """Yield the kernel log's records, oldest first, or nothing if the log cannot be read."""
    with suppress(OSError):  # A read after the last record raises EAGAIN.
        fd = os.open(KMSG, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        try:
            while True:
                with suppress(BrokenPipeError):  # The log has wrapped past the read position.
                    if not (record := os.read(fd, 8192)):
                        return
                    yield record.decode(errors="replace")
        finally:
            os.close(fd)
