"""A driver's report on blank space, which is unmapped on all members and needs no copying."""

from typing import NamedTuple


class BlankSpace(NamedTuple):
    skipped_sectors: int = 0  # the part of the window's copied sectors that was skipped unread
    end_sectors: int = 0  # the sync position up to which the next space seems blank, or 0
