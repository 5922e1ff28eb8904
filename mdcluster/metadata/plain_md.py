"""Readers for plain md's internal bitmap and bad block log, used to adopt or inspect an array.

The references are mdadm's bitmap.h and, in Linux's drivers/md, md-bitmap.h (`bitmap_super_s`),
md-bitmap.c (`md_bitmap_read_sb`, `md_bitmap_init_from_disk`) and md.c (`super_1_load`).
"""

import struct
from dataclasses import astuple, dataclass
from typing import Final

from mdcluster.metadata import layout
from mdcluster.metadata.bitmap import BITMAP_HEADER_BYTES
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import DeviceLocation, UnsupportedError
from mdcluster.metadata.superblock import (
    FEATURE_BAD_BLOCKS,
    FEATURE_BITMAP,
    FEATURE_RECOVERY,
    FEATURE_REPLACEMENT,
    GUARD_BIT,
    SECTOR,
    SUPER_OFFSET_BYTES,
    Superblock,
)

PLAIN_METADATA_END_BYTES: Final = layout.AREA_OFFSET_BYTES - 4096
"""md's internal bitmap and bad block log must end before this offset, where the nonce is stored."""

FEATURE_CLUSTERED: Final = 0x100
BITMAP_MAGIC: Final = 0x6D746962
BITMAP_VERSIONS: Final = (3, 4)
BITMAP_VERSION_CLUSTERED: Final = 5
_BITMAP_HEADER: Final = struct.Struct("<II16sQQQIIIIII64s")
_BITMAP_UNTRUSTED_FLAGS: Final = 2 | 4  # md's state flags BITMAP_STALE and BITMAP_WRITE_ERROR
_BITMAP_BYTES_MAX: Final = PLAIN_METADATA_END_BYTES

_BBLOG_SECTORS_MAX: Final = 100
"""The size limit of a bad block log. mdadm ignores a larger log, and md refuses the array."""
_BBLOG_END_MARKER: Final = (1 << 64) - 1
_BBLOG_LENGTH_MASK: Final = 0x3FF

_UNSUPPORTED_FEATURES: Final = (
    (2, "a recovery in progress: let it finish under mdadm first"),
    (4, "a reshape in progress: let it finish under mdadm first"),
    (16, "a replacement in progress: let it finish under mdadm first"),
    (32, "a reshape in progress: let it finish under mdadm first"),
    (64, "a reshape in progress: let it finish under mdadm first"),
    (256, "the md-cluster flag without a bitmap"),
    (512, "a write journal"),
    (1024, "a partial parity log"),
    (2048, "partial parity logs"),
    (GUARD_BIT, "the guard bit of a cluster"),
)


@dataclass(frozen=True, slots=True)
class BitmapHeader:
    """The header of an md bitmap (`bitmap_super_s`), with its fields in on-disk order.

    `nodes` is the number of consecutive per-node bitmaps under md-cluster, and 0 otherwise.
    """

    magic: int
    version: int
    uuid: bytes
    events: int
    events_cleared: int
    sync_size_sectors: int
    state: int
    chunk_bytes: int
    daemon_sleep_s: int
    write_behind: int
    sectors_reserved: int
    nodes: int
    cluster_name: bytes

    @property
    def looks_valid(self) -> bool:
        """Whether the magic number, version and chunk size are valid. The UUID is not checked."""
        power = self.chunk_bytes >= SECTOR and not self.chunk_bytes & (self.chunk_bytes - 1)
        known = (*BITMAP_VERSIONS, BITMAP_VERSION_CLUSTERED)
        return self.magic == BITMAP_MAGIC and self.version in known and power

    @property
    def chunks(self) -> int:
        """The number of bits in the bitmap, or 0 if `chunk_bytes` is 0."""
        return -(-(self.sync_size_sectors << 9) // self.chunk_bytes) if self.chunk_bytes else 0


def decode_bitmap_header(raw: bytes) -> BitmapHeader:
    return BitmapHeader(*_BITMAP_HEADER.unpack_from(raw))


def encode_bitmap_header(head: BitmapHeader) -> bytes:
    return _BITMAP_HEADER.pack(*astuple(head)).ljust(BITMAP_HEADER_BYTES, b"\0")


@dataclass(frozen=True, slots=True)
class BitmapAndBadBlocks:
    bitmap_dirty: bool = False  # whether md's bitmap asks for a resync
    bad_blocks: int = 0  # the number of entries in the bad block log


def check_features(superblock: Superblock, path: str, *, allow_guard_bit: bool = False) -> None:
    """Raise `UnsupportedError` if the array has a feature that prevents its adoption."""
    # The kernel also refuses non-zero padding (md.c, `super_1_load`).
    if superblock.pad0 or any(superblock.pad3[4:]):
        raise UnsupportedError(DeviceLocation(path), "the array uses a feature of a newer md")
    known = FEATURE_BITMAP | FEATURE_BAD_BLOCKS
    if superblock.feature_map & FEATURE_BITMAP:
        known |= FEATURE_CLUSTERED
    # Accept an unfinished recovery if the guard bit is set, since mdadm can then never finish it.
    if allow_guard_bit and superblock.has_guard_bit:
        known |= GUARD_BIT | FEATURE_RECOVERY | FEATURE_REPLACEMENT
    rest = superblock.feature_map & ~known
    if not rest:
        return
    names = [name for bit, name in _UNSUPPORTED_FEATURES if rest & bit] or [
        f"unknown features {rest:#x}"
    ]
    raise UnsupportedError(DeviceLocation(path), f"it has {names[0]}")


def read_bitmap_and_bad_blocks(device: DeviceReader, superblock: Superblock) -> BitmapAndBadBlocks:
    """Read the internal bitmap and bad block log of a member that is to be adopted.

    Raise `UnsupportedError` if either lies where the cluster area will be, or if the array's block
    size exceeds the member's. Adoption would lower that size, and so break a partition table.
    """
    if superblock.block_bytes > device.block_bytes:
        raise UnsupportedError(
            DeviceLocation(device.path),
            f"the array has blocks of {superblock.block_bytes} bytes, the device of "
            f"{device.block_bytes}",
            "the cluster cannot preserve that block size",
        )
    dirty, bad = False, 0
    if superblock.feature_map & FEATURE_BITMAP:
        dirty = _bitmap_dirty(device, superblock)
    if superblock.feature_map & FEATURE_BAD_BLOCKS:
        bad = _count_bad_extents(device, superblock)
    return BitmapAndBadBlocks(dirty, bad)


def _checked_offset_bytes(
    device: DeviceReader, at_sectors: int, length_bytes: int, what: str
) -> int:
    at_bytes = SUPER_OFFSET_BYTES + at_sectors * SECTOR
    if (
        at_sectors >= SUPER_OFFSET_BYTES // SECTOR
        and at_bytes + length_bytes <= PLAIN_METADATA_END_BYTES
    ):
        return at_bytes
    raise UnsupportedError(
        DeviceLocation(device.path, at_bytes),
        f"{what} where the cluster area would be",
        "remove it with mdadm first",
    )


def _bitmap_dirty(device: DeviceReader, superblock: Superblock) -> bool:
    what = "an internal bitmap"
    at = _checked_offset_bytes(device, superblock.bitmap_offset, BITMAP_HEADER_BYTES, what)
    head = decode_bitmap_header(device.read(at, BITMAP_HEADER_BYTES))
    if not head.looks_valid or head.version not in BITMAP_VERSIONS:
        return True
    if head.uuid != superblock.set_uuid.bytes or head.events < superblock.events:
        return True  # md also distrusts a foreign or outdated bitmap, and resyncs everything.
    bits, length = head.chunks, -(-head.chunks // 8)
    if head.state & _BITMAP_UNTRUSTED_FLAGS or length > _BITMAP_BYTES_MAX:
        return True
    at = _checked_offset_bytes(device, superblock.bitmap_offset, BITMAP_HEADER_BYTES + length, what)
    body = device.read(at + BITMAP_HEADER_BYTES, length)
    last = body[-1] & ((1 << (bits % 8 or 8)) - 1) if body else 0
    return any(body[:-1]) or last != 0


def _count_bad_extents(device: DeviceReader, superblock: Superblock) -> int:
    length = superblock.bblog_size_sectors * SECTOR
    _checked_offset_bytes(device, superblock.bblog_offset_sectors, length, "a bad block log")
    return sum(sectors > 0 for _, sectors in bad_extents(device, superblock) or ())


def bad_extents(device: DeviceReader, superblock: Superblock) -> list[tuple[int, int]] | None:
    """Return (first sector, length) of each bad block log entry, or None if there is no log."""
    sectors = superblock.bblog_size_sectors
    if not 0 < sectors <= _BBLOG_SECTORS_MAX or not superblock.bblog_offset_sectors:
        return None
    if not superblock.feature_map & FEATURE_BAD_BLOCKS:
        return []
    at = SUPER_OFFSET_BYTES + superblock.bblog_offset_sectors * SECTOR
    found: list[tuple[int, int]] = []
    for (entry,) in struct.iter_unpack("<Q", device.read(max(at, 0), sectors * SECTOR)):
        if entry == _BBLOG_END_MARKER:
            break
        shift = superblock.bblog_shift
        found.append((entry >> 10 << shift, (entry & _BBLOG_LENGTH_MASK) << shift))
    return found
