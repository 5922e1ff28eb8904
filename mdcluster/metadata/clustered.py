"""The per-node bitmaps of the kernel's md-cluster (`mdadm --bitmap=clustered`), read only.

They follow each other, each with its own head and padded to 4 KiB. Their event counts lag behind
the superblock's, and md ignores them too (drivers/md/md-bitmap.c, md_bitmap_read_sb).
"""

from dataclasses import replace
from typing import Final

from mdcluster.metadata import bitmap
from mdcluster.metadata.bitmap import HEAD_BYTES
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.layout import covered_sectors
from mdcluster.metadata.native import (
    BITMAP_CLUSTERED,
    FEATURE_CLUSTERED,
    NEAR_BYTES,
    decode_bitmap_head,
)
from mdcluster.metadata.superblock import (
    BLOCK,
    FEATURE_BITMAP,
    SECTOR,
    SUPER_OFFSET_BYTES,
    Superblock,
)

_NODES_MAX: Final = 256


def is_clustered(superblock: Superblock) -> bool:
    both = FEATURE_CLUSTERED | FEATURE_BITMAP
    return superblock.feature_map & both == both


def dirty_extents(device: DeviceReader, superblock: Superblock) -> list[tuple[int, int]] | None:
    """The sectors [lo, hi) that any node has marked; None if everything has to be resynced."""
    start = SUPER_OFFSET_BYTES + superblock.bitmap_offset * SECTOR
    if not SUPER_OFFSET_BYTES < start < NEAR_BYTES:
        return None
    first = decode_bitmap_head(device.read(start, HEAD_BYTES))
    covered = covered_sectors(superblock)
    stride = -(-(8 * HEAD_BYTES + first.chunks) // (8 * BLOCK)) * BLOCK
    end = start + first.nodes * stride
    if not (
        first.plausible
        and (first.version, first.state) == (BITMAP_CLUSTERED, 0)
        and first.uuid == superblock.set_uuid.bytes
        and first.sync_size_sectors >= covered
        and 0 < first.nodes <= _NODES_MAX
        and stride <= NEAR_BYTES
        and end <= superblock.data_offset_sectors * SECTOR
    ):
        return None
    bits = b""
    for at in range(start, end, stride):
        raw = device.read(at, stride)
        head = decode_bitmap_head(raw)
        if replace(head, events=first.events, events_cleared=first.events_cleared) != first:
            return None
        bits = bitmap.union((bits, raw[HEAD_BYTES:]))
    extents = list(bitmap.sector_extents(bits, covered, first.chunk_bytes // SECTOR))
    # Adoption overwrites everything from NEAR_BYTES on before it copies the bits.
    return None if extents and end > NEAR_BYTES else extents


def as_slot(
    extents: list[tuple[int, int]] | None, size_sectors: int, chunk_sectors: int, slot_bytes: int
) -> bytes:
    """A bitmap slot of ours in which these extents (None: all sectors) are dirty."""
    bits = bytearray(slot_bytes)
    for lo, hi in [(0, size_sectors)] if extents is None else extents:
        chunks = bitmap.chunks_of(lo, min(hi, size_sectors), chunk_sectors)
        bitmap.set_range(bits, chunks.start, chunks.stop)
    return bytes(bits)
