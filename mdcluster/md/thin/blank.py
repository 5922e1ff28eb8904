"""Finds blank space, which is unmapped on every member with a role, so that a sync can skip it.

A sync skips space only inside its current window, and only if the members were surveyed after all
nodes had drained their writes there. The maps are also read beyond the current window. That part
only decides the size of the next window, which is then surveyed again.
"""

import logging
from collections.abc import Collection, Sequence
from typing import Final

from mdcluster.core.events import BlankSpace
from mdcluster.core.model import ranges
from mdcluster.core.model.ranges import Range, Ranges
from mdcluster.md.raid import Geometry
from mdcluster.md.results import DriverError
from mdcluster.md.thin.map_policy import MapPolicy
from mdcluster.md.thin.survey import MapSurvey, Query

log = logging.getLogger(__name__)

LEAP_MIN_SECTORS: Final = 256 * 2048
"""The least blank space ahead that is reported to the core, which then leaps over it with one large
window. A few ordinary windows cover anything less."""
LEAP_DATA_MAX_SECTORS: Final = 256 * 2048
"""The most data that a window may hold in space that was reported as blank. With more, the window
is abandoned, because writes would wait too long for the copying."""


class BlankFinder:
    """Finds the array ranges that one sync has to copy, by leaving out the space that is
    unallocated on all members."""

    def __init__(self, name: str, geometry: Geometry, maps: MapPolicy) -> None:
        self._name, self._geometry, self._maps = name, geometry, maps
        self._announced_sectors = 0

    def query(self, extents: Sequence[Range], hi_sectors: int) -> Query | None:
        """Return the query that asks the members about `extents`, which are ranges of the array,
        and about the space after the window's end at the sync position `hi_sectors`.

        Return None if the sync should read the whole window without asking for maps.
        """
        position, size = self._geometry.sync_position, self._geometry.size_sectors
        reach = 2 * self._geometry.chunk_sectors or 1  # A raid10's copies wrap into the next row.
        spans = ((position(lo), min(position(hi - 1) + reach, size)) for lo, hi in extents)
        query = Query(ranges.union(spans), (hi_sectors, size))
        is_leap = ranges.overlaps(query.spans, 0, self._announced_sectors)
        return query if self._maps.is_trusted and (is_leap or self._maps.is_worth_asking) else None

    def narrow(
        self, extents: Sequence[Range], hi_sectors: int, surveys: Collection[MapSurvey]
    ) -> tuple[Ranges, BlankSpace]:
        """Return `extents` without the blank space, which the members' `surveys` show as
        unallocated on all of them, and a report of that space. The sync's window ends at
        `hi_sectors`.

        The writer makes a window large if its space was reported as blank. Raise DriverError if
        much of that space now holds data, so that the writer retries with a window of ordinary
        size.
        """
        geometry = self._geometry
        if any(one.is_wrong for one in surveys):
            self._maps.distrust()
            log.error(
                "array %s: a member's storage reports data as blank space, so syncs may have "
                "skipped data; set [resync] skip_blank = false on all nodes, and run a check",
                self._name,
            )
        whole = needed = ranges.union(extents)
        maps = [one.mapped for one in surveys if one.mapped is not None]
        if maps and len(maps) == len(surveys):
            mapped = (geometry.range_to_suspend(*span) for span in ranges.union(*maps))
            needed = ranges.intersection(mapped, whole)
        surprise = ranges.intersection(
            needed, (geometry.range_to_copy(0, self._announced_sectors),)
        )
        cost_s = sum(one.cost_s for one in surveys)
        if ranges.total_sectors(surprise) > LEAP_DATA_MAX_SECTORS:
            self._maps.charge(cost_s, 0)
            raise DriverError(f"array {self._name}: space that was blank may now hold data")
        end = min((one.unmapped_to_sectors for one in surveys), default=0)
        end = end if end - hi_sectors >= LEAP_MIN_SECTORS else 0
        self._announced_sectors = max(self._announced_sectors, end)
        skipped = ranges.total_sectors(whole) - ranges.total_sectors(needed)
        self._maps.charge(cost_s, skipped)
        return needed, BlankSpace(skipped, end)
