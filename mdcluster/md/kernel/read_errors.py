"""The sectors at which md failed a member for an application's read. Blocking.

md names them only in the kernel log (raid1.c, raid1_end_read_request; raid10.c likewise). They are
a hint where to repair: without it the member stays faulty, and a wrong one costs a short repair.
"""

import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

from mdcluster.core import ranges
from mdcluster.core.ranges import Ranges

KMSG: Final = "/dev/kmsg"
RECENT_US: Final = 60_000_000
"""Before the newest record, which is md's report of the failure or later."""
REQUEST_SECTORS: Final = 8 * 2048
"""md logs where the request began, but not its length."""
_RECORD: Final = re.compile(r"[0-7],\d+,(\d+),[^;]*;(.*)")  # facility 0: written by the kernel


def failed_reads(records: Iterable[str], array: str, member: str) -> Ranges:
    """In sectors of the array. array, member: the kernel's names for them."""
    report = re.compile(rf"md/raid10?:{re.escape(array)}: {member}: rescheduling sector (\d+)")
    lines = [(int(found[1]), found[2]) for found in map(_RECORD.match, records) if found]
    recent = (text for at_us, text in lines if lines[-1][0] - at_us <= RECENT_US)
    starts = (int(found[1]) for found in map(report.match, recent) if found)
    return ranges.union((start, start + REQUEST_SECTORS) for start in starts)


def kernel_log() -> Iterator[str]:
    """All records, oldest first; none if the log cannot be read."""
    with suppress(OSError):  # EAGAIN after the last one
        fd = os.open(KMSG, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        try:
            while True:
                with suppress(BrokenPipeError):  # the next record was overwritten
                    if not (record := os.read(fd, 8192)):
                        return
                    yield record.decode(errors="replace")
        finally:
            os.close(fd)
