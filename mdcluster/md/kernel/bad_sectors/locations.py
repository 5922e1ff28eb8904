"""Translation of the sectors that the kernel names into sectors of an array."""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from mdcluster.core.model import ranges
from mdcluster.core.model.ranges import Ranges
from mdcluster.host.blockdev import read_attribute
from mdcluster.md.kernel.device.attached_member import AttachedMember
from mdcluster.md.kernel.linux.dm import DmDevice, DmError
from mdcluster.md.raid import Geometry, Piece
from mdcluster.md.salvage import PAGE_SECTORS


def array_ranges(
    geometry: Geometry, member: AttachedMember, extents: Iterable[tuple[int, int]]
) -> Ranges:
    """Return the array sectors that the member holds at these (first, length) of its disk."""
    found = []
    for first, length in extents:
        lo = first - member.entry.data_offset_sectors
        for piece in geometry.pieces(*geometry.range_to_suspend(lo, lo + length)):
            for copy in (copy for copy in piece.copies if copy.role == member.entry.role):
                at = lo + piece.lo_sectors - copy.offset_sectors
                found.append((max(at, piece.lo_sectors), min(at + length, piece.hi_sectors)))
    return ranges.union(span for span in found if span[0] < span[1])


def pages(geometry: Geometry, spans: Ranges) -> Iterator[Piece]:
    for lo, hi in spans:
        for at in range(lo, hi, PAGE_SECTORS):
            yield from geometry.pieces(at, min(at + PAGE_SECTORS, hi))


def devices_below(block: Path, start_sectors: int = 0) -> Iterator[tuple[str, int]]:
    """Yield the kernel name of each device that holds this sysfs block device, with the sector at
    which it begins there. Of a device-mapper table, only the first target counts."""
    block = block.resolve()
    yield block.name, start_sectors
    if start := read_attribute(block, "start"):
        yield from devices_below(block.parent, start_sectors + int(start))
    if name := read_attribute(block, "dm/name"):
        with suppress(DmError):
            table = DmDevice(name).status(table=True)
            start_sectors += int(table.fields[1]) if table.target == "linear" else 0
    for below in block.glob("slaves/*"):
        yield from devices_below(below, start_sectors)
