"""The search for unmapped space on one member. In any doubt, space counts as mapped."""

import errno
import os
import stat
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from mdcluster import _passthrough
from mdcluster.core.model.ranges import Range, Ranges, union
from mdcluster.files import open_fd
from mdcluster.md._thin import luns
from mdcluster.metadata.superblock import BLOCK, SECTOR

GRAIN_SECTORS: Final = 2048
"""Mapped space is rounded outward to this, since reading a small gap costs less than asking."""
SEARCH_S: Final = 2.0
LOOK_AHEAD_S: Final = 0.05

_ExtentAt = Callable[[int], tuple[int, bool]]
"""Returns the end of the extent at a sector of the data area, and whether it is unmapped."""


class Query(NamedTuple):
    """The sectors of each member's data area that a window covers, and those that follow it."""

    spans: Ranges
    ahead: Range


class Survey(NamedTuple):
    unit_bytes: int = 0  # the amount that the storage allocates at a time; 0 if it is not thin
    mapped: Ranges | None = None  # None if the storage cannot tell
    unmapped_to_sectors: int = 0  # the end of the unmapped space at the start of `Query.ahead`


def survey_member(fd: int, data_offset_sectors: int, query: Query) -> Survey:
    """Ask the storage of an open member. This blocks."""
    found = Survey()
    with suppress(OSError):
        status = os.fstat(fd)
        if stat.S_ISREG(status.st_mode):
            if status.st_blocks * SECTOR < status.st_size:
                found = Survey(BLOCK)
                return _search(fd, BLOCK, partial(_file_extent, fd, data_offset_sectors), query)
        elif lun := luns.find_thin_lun(os.major(status.st_rdev), os.minor(status.st_rdev)):
            found = Survey(lun.unit_bytes)
            if lun.scsi_path:
                with open_fd(lun.scsi_path, os.O_RDONLY) as whole:
                    start = lun.start_sectors + data_offset_sectors
                    extent_at = partial(_scsi_extent, whole, start, lun.block_sectors)
                    return _search(fd, lun.unit_bytes, extent_at, query)
    return found


def _search(fd: int, unit_bytes: int, extent_at: _ExtentAt, query: Query) -> Survey:
    os.fdatasync(fd)  # The storage may map a cached write only when it stores it.
    end_s = time.monotonic() + SEARCH_S
    mapped = union(*(_mapped(extent_at, span, end_s) for span in query.spans))
    ahead = _mapped(extent_at, query.ahead, time.monotonic() + LOOK_AHEAD_S)
    return Survey(unit_bytes, mapped, next((lo for lo, _ in ahead), query.ahead[1]))


def _mapped(extent_at: _ExtentAt, span: Range, end_s: float) -> Iterator[Range]:
    at, hi = span
    while at < hi:
        is_late = at > span[0] and time.monotonic() > end_s
        end, is_unmapped = (hi, False) if is_late else extent_at(at)
        if not is_unmapped:
            end += -end % GRAIN_SECTORS
            yield at - at % GRAIN_SECTORS, end
        at = end


def _file_extent(fd: int, start: int, at: int) -> tuple[int, bool]:
    try:
        data_bytes = os.lseek(fd, (start + at) * SECTOR, os.SEEK_DATA)
    except OSError as error:
        if error.errno != errno.ENXIO:
            raise
        data_bytes = os.fstat(fd).st_size  # The missing part of a truncated file is not a hole.
    end = data_bytes // SECTOR - start
    return max(end, at + 1), end > at


def _scsi_extent(fd: int, start: int, block_sectors: int, at: int) -> tuple[int, bool]:
    end, is_unmapped = _passthrough.lba_status(fd, (start + at) // block_sectors)
    return end * block_sectors - start, is_unmapped
