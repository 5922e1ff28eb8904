"""A reader for the per-node bitmaps of the kernel's md-cluster (`mdadm --bitmap=clustered`).

The bitmaps are consecutive, each with its own header and padded to 4 KiB. Their event counts lag
behind the superblock's, so the reader ignores them, as md does (md-bitmap.c, `md_bitmap_read_sb`).
"""

from dataclasses import replace
from typing import Final

from mdcluster.metadata import bitmap, plain_md
from mdcluster.metadata import superblock as sb
from mdcluster.metadata.bitmap import BITMAP_HEADER_BYTES
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.layout import bitmap_covered_sectors

_NODES_MAX: Final = 256


def is_clustered(superblock: sb.Superblock) -> bool:
    both = plain_md.FEATURE_CLUSTERED | sb.FEATURE_BITMAP
    return superblock.feature_map & both == both


def dirty_extents(device: DeviceReader, superblock: sb.Superblock) -> list[tuple[int, int]] | None:
    """Return the sector ranges [lo, hi) that any node marked dirty, or None for a full resync."""
    start = sb.SUPER_OFFSET_BYTES + superblock.bitmap_offset * sb.SECTOR
    if not sb.SUPER_OFFSET_BYTES < start < plain_md.PLAIN_METADATA_END_BYTES:
        return None
    first = plain_md.decode_bitmap_header(device.read(start, BITMAP_HEADER_BYTES))
    covered = bitmap_covered_sectors(superblock)
    stride = -(-(8 * BITMAP_HEADER_BYTES + first.chunks) // (8 * sb.BLOCK)) * sb.BLOCK
    end = start + first.nodes * stride
    if not (
        first.looks_valid
        and (first.version, first.state) == (plain_md.BITMAP_VERSION_CLUSTERED, 0)
        and first.uuid == superblock.set_uuid.bytes
        and first.sync_size_sectors >= covered
        and 0 < first.nodes <= _NODES_MAX
        and stride <= plain_md.PLAIN_METADATA_END_BYTES
        and end <= superblock.data_offset_sectors * sb.SECTOR
    ):
        return None
    bits = b""
    for at in range(start, end, stride):
        raw = device.read(at, stride)
        head = plain_md.decode_bitmap_header(raw)
        if replace(head, events=first.events, events_cleared=first.events_cleared) != first:
            return None
        bits = bitmap.union((bits, raw[BITMAP_HEADER_BYTES:]))
    extents = list(bitmap.sector_extents(bits, covered, first.chunk_bytes // sb.SECTOR))
    # Adoption overwrites the metadata beyond `PLAIN_METADATA_END_BYTES` before it imports these
    # bitmaps, so dirty bitmaps that reach that far need a full resync.
    return None if extents and end > plain_md.PLAIN_METADATA_END_BYTES else extents


def bitmap_from_extents(
    extents: list[tuple[int, int]] | None, size_sectors: int, chunk_sectors: int, slot_bytes: int
) -> bytes:
    """Return an mdcluster bitmap slot with `extents` marked dirty. None marks all sectors."""
    bits = bytearray(slot_bytes)
    for lo, hi in [(0, size_sectors)] if extents is None else extents:
        chunks = bitmap.chunks_covering(lo, min(hi, size_sectors), chunk_sectors)
        bitmap.set_range(bits, chunks.start, chunks.stop)
    return bytes(bits)
