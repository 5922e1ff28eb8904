"""The search for unmapped space on one member. In any doubt, space counts as mapped.

Writes to the sync's window wait during the search. It therefore ends once it has taken about as
long as reading the window would. Some storage has been known to report data as unmapped, so
the search reads samples of the unmapped space to check that they are zero.
"""

import errno
import os
import random
import stat
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from mdcluster.core.model.ranges import Range, Ranges, difference, total_sectors, union
from mdcluster.host import disk_io, passthrough
from mdcluster.md.io.buffers import aligned_buffer
from mdcluster.md.thin import luns
from mdcluster.md.thin.map_policy import READ_SECTORS_PER_S
from mdcluster.metadata.superblock import BLOCK, SECTOR

GRAIN_SECTORS: Final = 2048
"""Mapped ranges are widened to multiples of this size, because reading a small gap costs less than
asking the storage about it."""
SEARCH_MIN_S: Final = 0.1
SEARCH_MAX_S: Final = 2.0
LOOK_AHEAD_S: Final = 0.05
SAMPLES: Final = 8
SAMPLE_SECTORS: Final = 128

_Extents = list[tuple[int, bool]]
"""Adjacent extents of the data area: the end of each, and whether it is unmapped."""


class MapSurvey(NamedTuple):
    unit_bytes: int = 0  # the amount that the storage allocates at a time; 0 if it is not thin
    mapped: Ranges | None = None  # None if the storage cannot tell, or was not asked
    unmapped_to_sectors: int = 0  # the end of the unmapped space at the start of `Query.ahead`
    cost_s: float = 0.0  # the time that the storage took to answer
    is_wrong: bool = False  # The storage insists that space with data is unmapped.


class Query(NamedTuple):
    """The sectors of a member's data area whose allocation its storage is asked about.

    `spans` are inside the sync's window, and `ahead` follows the window.
    """

    spans: Ranges
    ahead: Range

    def after(self, survey: MapSurvey) -> Query | None:
        """Return the query for the next member, reduced to the space that `survey` found unmapped.

        Return None if none of the queried space can still be unmapped on all members.
        """
        if survey.mapped is None:
            return None
        spans, lo = difference(self.spans, survey.mapped), self.ahead[0]
        hi = survey.unmapped_to_sectors
        return Query(spans, (lo, hi)) if spans or hi > lo else None


def thin_storage(status: os.stat_result) -> luns.ThinLun | None:
    """Describe the sparse file or thin LUN that has this status, or return None if it is not known
    to be thin. This call blocks."""
    if stat.S_ISREG(status.st_mode):
        return luns.ThinLun(BLOCK) if status.st_blocks * SECTOR < status.st_size else None
    return luns.find_thin_lun(os.major(status.st_rdev), os.minor(status.st_rdev))


def survey_member(fd: int, data_offset_sectors: int, query: Query | None) -> MapSurvey:
    """Ask an open member's storage which of the queried space is mapped.
    Without a query, find only its allocation unit. This call blocks."""
    found, lun = MapSurvey(), None
    with suppress(OSError):
        lun = thin_storage(status := os.fstat(fd))
        if lun and query and stat.S_ISREG(status.st_mode):
            ask = partial(_file_extents, fd, data_offset_sectors)
            found = _Search(fd, data_offset_sectors, ask).run(query)
        elif lun and query and lun.scsi_path:
            with disk_io.opened(lun.scsi_path, os.O_RDONLY) as whole:
                start = lun.start_sectors + data_offset_sectors
                ask = partial(_scsi_extents, whole, start, lun.block_sectors)
                found = _Search(fd, data_offset_sectors, ask).run(query)
    return found._replace(unit_bytes=lun.unit_bytes if lun else 0)


class _Search:
    """Finds out which of the queried sectors of one member are allocated, and reads samples of the
    rest to check that it is blank. `ask(sector)` returns the storage's extents from that sector
    on."""

    def __init__(self, fd: int, data_offset_sectors: int, ask: Callable[[int], _Extents]) -> None:
        self._fd, self._data_offset_sectors, self._ask = fd, data_offset_sectors, ask
        self._answer: _Extents = []
        self._asked_at = 0
        self._cost_s = 0.0

    def run(self, query: Query) -> MapSurvey:
        found = MapSurvey()
        with suppress(OSError):
            found = self._search(query)
        return found._replace(cost_s=self._cost_s)

    def _search(self, query: Query) -> MapSurvey:
        disk_io.fdatasync(self._fd)  # The storage may map a cached write only when it stores it.
        reading_s = total_sectors(query.spans) / READ_SECTORS_PER_S
        limit_s = min(max(reading_s, SEARCH_MIN_S), SEARCH_MAX_S)
        mapped = union(one for span in query.spans for one in self._mapped(span, limit_s))
        for at in self._sampled_data(difference(query.spans, mapped)):
            disk_io.fdatasync(
                self._fd
            )  # A write may have come since, so the storage is asked again.
            return MapSurvey(is_wrong=self._ask(at)[0][1])
        ahead = self._mapped(query.ahead, min(self._cost_s, limit_s) + LOOK_AHEAD_S)
        return MapSurvey(0, mapped, next((lo for lo, _ in ahead), query.ahead[1]))

    def _mapped(self, span: Range, limit_s: float) -> Iterator[Range]:
        at, hi = span
        while at < hi:
            end, is_unmapped = self._extent_at(at, limit_s) or (hi, False)
            if not is_unmapped:
                end += -end % GRAIN_SECTORS
                yield at - at % GRAIN_SECTORS, end
            at = end

    def _extent_at(self, at: int, limit_s: float) -> tuple[int, bool] | None:
        if not (self._answer and self._asked_at <= at < self._answer[-1][0]):
            if self._cost_s > limit_s:
                return None
            began_s = time.monotonic()
            try:
                self._asked_at, self._answer = at, self._ask(at)
            finally:
                self._cost_s += time.monotonic() - began_s
        return next(extent for extent in self._answer if extent[0] > at)

    def _sampled_data(self, blank: Ranges) -> Iterator[int]:
        """Read samples of the supposedly blank ranges, and yield the first non-zero sector of each
        sample that has one. The samples are at the starts of some ranges, and at random places."""
        if not blank:
            return
        buffer, page = aligned_buffer(SAMPLE_SECTORS * SECTOR), BLOCK // SECTOR
        chosen = random.choices(blank, [hi - lo for lo, hi in blank], k=SAMPLES)
        for lo, hi in {*chosen, *((random.randrange(lo, hi), hi) for lo, hi in chosen)}:
            at = lo + -(self._data_offset_sectors + lo) % page
            count = disk_io.pread_into(self._fd, buffer, (self._data_offset_sectors + at) * SECTOR)
            data = bytes(buffer[: min(count, max(hi - at, 0) * SECTOR)])
            if data != bytes(len(data)):
                yield at + (len(data) - len(data.lstrip(b"\0"))) // SECTOR


def _file_extents(fd: int, start: int, at: int) -> _Extents:
    try:
        data_bytes = os.lseek(fd, (start + at) * SECTOR, os.SEEK_DATA)
    except OSError as error:
        if error.errno != errno.ENXIO:
            raise
        data_bytes = os.fstat(fd).st_size  # The missing part of a truncated file is not a hole.
    end = data_bytes // SECTOR - start
    return [(max(end, at + 1), end > at)]


def _scsi_extents(fd: int, start: int, block_sectors: int, at: int) -> _Extents:
    extents = passthrough.lba_status(fd, (start + at) // block_sectors)
    return [(end * block_sectors - start, is_unmapped) for end, is_unmapped in extents]
