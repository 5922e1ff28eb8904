"""Reading listed sectors from a member, to learn whether they hold data again."""

import time
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from mdcluster.core.model import ranges
from mdcluster.core.model.ranges import Range, Ranges
from mdcluster.md.kernel.bad_sectors.locations import pages
from mdcluster.md.kernel.device.attached_member import AttachedMember
from mdcluster.md.kernel.parts.userspace_copy import BadSectorError, MemberIoError, read_member
from mdcluster.md.raid import Geometry, Piece
from mdcluster.md.salvage import has_poison
from mdcluster.scheduling.threads import start_call

READ_BACK_MAX_S: Final = 1.0
"""How long a start or a commit waits for these reads, as a disk can take a minute to fail one."""


class PageContent(Enum):
    DATA = auto()
    POISON = auto()
    NOTHING = auto()  # The member cannot read the page, or has no copy of it.


def page_content(member: AttachedMember, page: Piece) -> PageContent:
    for copy in (copy for copy in page.copies if copy.role == member.entry.role):
        with suppress(BadSectorError):
            data = read_member(member, copy.offset_sectors, page.length_sectors)
            return PageContent.POISON if has_poison(page.lo_sectors, data) else PageContent.DATA
    return PageContent.NOTHING


@dataclass
class ReadBack:
    """The reads of one start or commit, which share `READ_BACK_MAX_S`."""

    _left_s: float = field(default_factory=lambda: READ_BACK_MAX_S)

    def sectors_with_data(
        self, geometry: Geometry, member: AttachedMember, spans: Ranges
    ) -> Ranges:
        """Return the parts of `spans` where the member has returned data in time."""
        found, end_s = list[Range](), time.monotonic() + self._left_s

        def read() -> None:
            with suppress(MemberIoError):
                for page in pages(geometry, spans):
                    if time.monotonic() >= end_s:
                        return
                    if page_content(member, page) is PageContent.DATA:
                        found.append((page.lo_sectors, page.hi_sectors))

        if spans and self._left_s > 0:
            start_call(read, name="read back").wait(self._left_s)
            self._left_s = end_s - time.monotonic()
        return ranges.union(list(found))
