"""The two on-disk forms of a bitmap slot: raw bits, or md's bitmap header followed by the bits.

The embedded driver and older kernels write raw bits (external bitmap metadata). Linux 6.18 and
newer require the header (drivers/md/md-bitmap.c: `location_store`, `md_bitmap_read_sb`). Readers
must accept both forms. A node converts its own slot to the form that its md needs.
"""

from typing import Final

from mdcluster.metadata.bitmap import BITMAP_HEADER_BYTES, union
from mdcluster.metadata.plain_md import (
    BITMAP_MAGIC,
    BitmapHeader,
    decode_bitmap_header,
    encode_bitmap_header,
)
from mdcluster.metadata.superblock import SECTOR

HEADER_MARKER: Final = b"mdcluster's slot"
"""Marks a bitmap header as mdcluster's. It fills the header's UUID field, which md ignores here."""


def encode_slot_header(
    covered_sectors: int, chunk_sectors: int, slot_bytes: int, clear_after_s: int
) -> bytes:
    return encode_bitmap_header(
        BitmapHeader(
            magic=BITMAP_MAGIC,
            version=4,
            uuid=HEADER_MARKER,
            events=0,
            events_cleared=0,
            sync_size_sectors=covered_sectors,
            state=0,
            chunk_bytes=chunk_sectors * SECTOR,
            daemon_sleep_s=clear_after_s,
            write_behind=0,
            sectors_reserved=slot_bytes // SECTOR,
            nodes=0,
            cluster_name=b"",
        )
    )


def has_header(raw: bytes) -> bool:
    found = decode_bitmap_header(raw)
    return found.magic == BITMAP_MAGIC and found.uuid == HEADER_MARKER


def strip_header(raw: bytes) -> bytes:
    return raw[BITMAP_HEADER_BYTES:] if has_header(raw) else raw


def conversion_writes(raw: bytes, wanted_header: bytes) -> tuple[bytes, ...]:
    """Return the successive contents to write so that a bitmap slot begins with `wanted_header`.

    b"" means no header. A crash loses no bit: the first write adds the bits at their new position,
    and the second changes only the header, which lies within one sector. Some bits stay set at both
    positions. The result is empty if the slot already has the wanted form.
    """
    if raw.startswith(wanted_header) and has_header(raw) == bool(wanted_header):
        return ()
    wanted = (wanted_header + strip_header(raw)).ljust(len(raw), b"\0")[: len(raw)]
    rest = union((raw[BITMAP_HEADER_BYTES:], wanted[BITMAP_HEADER_BYTES:]))
    return raw[:BITMAP_HEADER_BYTES] + rest, wanted[:BITMAP_HEADER_BYTES] + rest
