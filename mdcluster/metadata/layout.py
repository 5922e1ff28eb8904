"""Offsets and sizes of the cluster area and the data on a member.

The sizes match those of `mdadm --create` (`validate_geometry1` and `choose_bm_space` in super1.c;
Create.c), except that the data starts after the cluster area and there is no bad block log.
docs/internals/FORMAT.md has a table of examples.
"""

from dataclasses import dataclass
from typing import Final

from mdcluster.metadata import bitmap
from mdcluster.metadata.errors import DeviceLocation, TooSmallError, UnsupportedError
from mdcluster.metadata.superblock import BLOCK, SECTOR, Superblock

AREA_OFFSET_BYTES: Final = 256 * 1024
"""The cluster area has a fixed offset, so that it can be found without a superblock. The space
before the area holds mdadm's internal bitmap (up to 128 KiB) and bad block log."""

HEADER_BYTES: Final = BLOCK
HEADER_COPIES: Final = 2
RECORD_BYTES: Final = 16 * 1024
LANES_PER_RING: Final = 2
RECORDS_PER_LANE: Final = 4
RING_BYTES: Final = RECORD_BYTES * LANES_PER_RING * RECORDS_PER_LANE
MAX_NODES: Final = 32

RING_AND_SLOT_COUNTS: Final = ((32, 64), (16, 32), (8, 16), (4, 8))
"""The possible (commit rings, bitmap slots) of a cluster area. A new array gets the first pair, and
an adopted array the first that fits. Each node needs a slot for its old and its new incarnation."""

MIB_SECTORS: Final = 2048
RAID1_SIZE_ALIGN_SECTORS: Final = 128  # mdadm Create.c rounds the size of a raid1 to 64 KiB
DEFAULT_CHUNK_SECTORS: Final = 1024
RAID10_NEAR2: Final = 0x102
SUPPORTED_LEVELS: Final = (1, 10)


@dataclass(frozen=True, slots=True)
class AreaLayout:
    """The layout of a member's cluster area. Offsets count from the start of the device."""

    offset_bytes: int
    ring_count: int
    slot_count: int
    slot_bytes: int

    @property
    def size_bytes(self) -> int:
        slots_bytes = self.slot_count * self.slot_bytes
        return HEADER_COPIES * HEADER_BYTES + self.ring_count * RING_BYTES + slots_bytes

    @property
    def end_bytes(self) -> int:
        return self.offset_bytes + self.size_bytes

    @property
    def data_start_sectors(self) -> int:
        """A new array's lowest data offset: the end of the cluster area, rounded up to 1 MiB."""
        return -(-self.end_bytes // (MIB_SECTORS * SECTOR)) * MIB_SECTORS

    def header_offset_bytes(self, copy: int) -> int:
        return self.offset_bytes + HEADER_BYTES * _checked_index(copy, HEADER_COPIES, "header copy")

    def ring_offset_bytes(self, voter_index: int) -> int:
        """Return the offset of a voter's commit ring, or raise `IndexError` if it has none."""
        index = _checked_index(voter_index, self.ring_count, "ring")
        return self.offset_bytes + HEADER_COPIES * HEADER_BYTES + index * RING_BYTES

    def slot_offset_bytes(self, slot: int) -> int:
        index = _checked_index(slot, self.slot_count, "bitmap slot")
        rings_end = self.offset_bytes + HEADER_COPIES * HEADER_BYTES + self.ring_count * RING_BYTES
        return rings_end + index * self.slot_bytes


@dataclass(frozen=True, slots=True)
class MemberLayout:
    area: AreaLayout
    data_offset_sectors: int
    component_size_sectors: int
    bitmap_chunk_sectors: int


def _checked_index(index: int, bound: int, what: str) -> int:
    if not 0 <= index < bound:
        raise IndexError(f"{what} {index} does not exist, there are {bound}")
    return index


def array_size_sectors(level: int, layout: int, raid_disks: int, size_sectors: int) -> int:
    """Return the size of a raid1 or raid10 array that uses `size_sectors` of each member."""
    if level == 1:
        return size_sectors
    copies = (layout & 255) * (layout >> 8 & 255)
    return size_sectors * raid_disks // max(copies, 1)


def component_sectors(room_sectors: int, chunk_sectors: int) -> int:
    """Round the available space down to a component size, as mdadm does. The result may be 0."""
    rounding = chunk_sectors or RAID1_SIZE_ALIGN_SECTORS
    return max(room_sectors, 0) // rounding * rounding


def bitmap_covered_sectors(superblock: Superblock) -> int:
    """Return the number of sectors that the array's bitmaps cover, which is md's resync size.

    For raid1 this is the component size. For raid10 it is the array size in whole chunks.
    """
    size = superblock.size_sectors
    if superblock.level != 10:
        return size
    size = array_size_sectors(10, superblock.layout, superblock.raid_disks, size)
    return size - size % max(superblock.chunksize_sectors, 1)


def area_for_slots(slot_count: int, slot_bytes: int) -> AreaLayout:
    """Return the layout with `slot_count` bitmap slots. Raise `UnsupportedError` if none has."""
    for rings, slots in RING_AND_SLOT_COUNTS:
        if slots == slot_count:
            return AreaLayout(AREA_OFFSET_BYTES, rings, slots, slot_bytes)
    raise UnsupportedError(DeviceLocation("array"), f"a cluster area of {slot_count} bitmap slots")


def plan_adoption_area(
    data_start_bytes: int, covered_sectors: int, location: DeviceLocation
) -> tuple[AreaLayout, int]:
    """Return the cluster area and the bitmap chunk size (in sectors) for an array to be adopted.

    Choose the area with the most commit rings that fits before the data. If necessary, enlarge the
    chunks until a bitmap slot takes only 4 KiB. Raise `TooSmallError` if no area fits.
    """
    least = AreaLayout(AREA_OFFSET_BYTES, *RING_AND_SLOT_COUNTS[-1], BLOCK)
    for _, slots in RING_AND_SLOT_COUNTS:
        chunk = bitmap.choose_chunk_sectors(covered_sectors)
        while True:
            area = area_for_slots(slots, bitmap.slot_bytes(covered_sectors, chunk))
            if area.end_bytes <= data_start_bytes:
                return area, chunk
            if area.slot_bytes <= BLOCK:
                break
            chunk *= 2
    raise TooSmallError(
        location,
        f"its data begins {data_start_bytes // 1024} KiB from the start of the device",
        f"the cluster area needs {least.end_bytes // 1024} KiB before the data: the array cannot "
        "be adopted without moving its data",
    )


def mdadm_data_offset_sectors(device_sectors: int, chunk_sectors: int) -> int:
    """Return the data offset that `mdadm --create` would choose (mdadm 4.2, metadata 1.2).

    The offset is the sum of 12 KiB, the bitmap space and 0.1 % of headroom (at least two chunks,
    at most 128 MiB), rounded up to 1 MiB.
    """
    headroom = 128 * 1024 * 2
    while headroom << 10 > device_sectors and (
        chunk_sectors == 0 or headroom // 2 >= chunk_sectors * 2
    ):
        headroom >>= 1
    total = 24 + _bitmap_space_sectors(device_sectors) + headroom
    return -(-total // MIB_SECTORS) * MIB_SECTORS


def _bitmap_space_sectors(device_sectors: int) -> int:
    if device_sectors < 128:
        return 0
    if device_sectors - 128 >= 200 * 1024 * 1024 * 2:
        return 256
    return 128 if device_sectors - 8 > 8 * 1024 * 1024 * 2 else 8


def plan_layout(
    device_size_bytes: int,
    level: int,
    raid_disks: int = 2,
    layout: int = RAID10_NEAR2,
    chunk_sectors: int = DEFAULT_CHUNK_SECTORS,
    name: str = "member",
    bitmap_chunk_sectors: int | None = None,
) -> MemberLayout:
    """Lay out a new array's members. Raise `TooSmallError` if the smallest has no room for data."""
    chunk = chunk_sectors if level == 10 else 0
    device_sectors = device_size_bytes // SECTOR
    upper = array_size_sectors(level, layout, raid_disks, device_sectors)
    bits = bitmap_chunk_sectors or bitmap.choose_chunk_sectors(upper)
    area = AreaLayout(AREA_OFFSET_BYTES, *RING_AND_SLOT_COUNTS[0], bitmap.slot_bytes(upper, bits))
    data_offset = max(mdadm_data_offset_sectors(device_sectors, chunk), area.data_start_sectors)
    component = component_sectors(device_sectors - data_offset, chunk)
    if not component:
        least = data_offset + (chunk or RAID1_SIZE_ALIGN_SECTORS)
        raise TooSmallError(
            DeviceLocation(name),
            f"{device_size_bytes} bytes are too few for a member",
            f"at least {least * SECTOR} bytes are needed",
        )
    return MemberLayout(area, data_offset, component, bits)
