"""Protection against md's syncs, which write their buffer even if no copy could be read into it."""

import random
from collections.abc import Callable
from contextlib import suppress
from functools import reduce
from typing import Final

from mdcluster.core.model import ranges
from mdcluster.core.model.ranges import Ranges
from mdcluster.core.rules.copies.syncs import REPLACES_NO_DATA
from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.bad_sectors.locations import array_ranges
from mdcluster.md.kernel.device.attached_member import AttachedMember
from mdcluster.md.kernel.device.member_table import MemberTable
from mdcluster.md.kernel.parts.userspace_copy import (
    BadSectorError,
    MemberIoError,
    read_member,
    write_member,
)
from mdcluster.md.salvage import PAGE_SECTORS, poison
from mdcluster.md.sector_sync import FOREIGN_PAGES_MIN

SAMPLES: Final = 128


def may_hold_old_copy(table: MemberTable, target: AttachedMember, from_sectors: int) -> bool:
    """Return whether a raid1's recovering member may hold the array's data from this sector on. A
    former member can return under a new identity, so only samples of its data can tell."""
    pages = range(from_sectors, table.geometry.size_sectors - PAGE_SECTORS + 1, PAGE_SECTORS)
    different = 0
    with suppress(MemberIoError):
        for at in sorted(random.Random(0).sample(pages, min(SAMPLES, len(pages)))):
            if any(data := read_member(table.in_sync_members[0], at, PAGE_SECTORS)):
                if data == read_member(target, at, PAGE_SECTORS):
                    return True
                different += 1
        target.held_other_data = different >= FOREIGN_PAGES_MIN
        return not target.held_other_data
    return True


def poison_garbage(array: KernelArray, check_write_gate: Callable[[], None]) -> None:
    """Replace the garbage that md has written to a raid1's in-sync mirrors in its last window
    (raid1.c, sync_request_write). It is readable, so the next sync would take it for the data."""
    window, members = array.bad_blocks.sync_window, array.table.in_sync_members
    if window is None or array.md.geometry.level != 1 or len(members) < 2:
        return

    def lost() -> Ranges:
        listed = [array_ranges(array.md.geometry, m, m.dir.bad_blocks) for m in members]
        return ranges.intersection(reduce(ranges.intersection, listed), (window,))

    if not lost():
        return
    with array.ranges.also_suspended(window):
        for page in ((at, at + PAGE_SECTORS) for x in lost() for at in range(*x, PAGE_SECTORS)):
            readable = [member for member in members if _can_read(member, page[0])]
            # If all can be read, another host has written the page since md listed it.
            for member in readable if readable != members else ():
                member.poisoned = ranges.union(member.poisoned, (page,))
                write_member(member, page[0], poison(*page), check_write_gate, REPLACES_NO_DATA)


def _can_read(member: AttachedMember, sector: int) -> bool:
    try:
        read_member(member, sector, PAGE_SECTORS)
    except BadSectorError:
        return False
    return True
