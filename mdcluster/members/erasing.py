"""Erasure of a disk's md and cluster metadata, with blocking I/O.

The superblock is erased last, so that the disk can still be identified after an interruption.
"""

from collections.abc import Callable, Iterator

from mdcluster.members.discovery.device_scan import DeviceScan, lock_exclusive, scan_device
from mdcluster.members.errors import MembersError
from mdcluster.members.guest_area import erase_guest_area
from mdcluster.members.nonce_format import NONCE_OFFSET_BYTES
from mdcluster.metadata.device import DeviceReader, DeviceWriter
from mdcluster.metadata.guest_area import GuestRegion
from mdcluster.metadata.layout import AREA_OFFSET_BYTES, HEADER_BYTES, HEADER_COPIES
from mdcluster.metadata.scan import other_version_superblocks
from mdcluster.metadata.superblock import BLOCK, SECTOR, SUPER_OFFSET_BYTES


def erase(seen: DeviceScan, check: Callable[[], None]) -> None:
    """Durably erase a disk's metadata, provided that the disk still matches the scan `seen`.

    Like mdadm (Kill.c), erase the superblocks of all versions and leave the data. Raise
    MembersError if the disk is in use here or has changed, and MetadataError for an I/O error.
    """
    path, lock = seen.path, lock_exclusive(seen.path)
    try:
        now = scan_device(path)
        if now.problem or (now.member_ids, now.nonce) != (seen.member_ids, seen.nonce):
            raise MembersError(f"{path}: {now.problem or 'it has changed just now; look again'}")
        blocks = list(_blocks_to_erase(now))
        with DeviceWriter(path, check) as gated:
            if now.header is not None and now.superblock is not None:
                data_bytes = now.superblock.data_offset_sectors * SECTOR
                erase_guest_area(gated, GuestRegion(now.header.area.end_bytes, data_bytes))
            for offset, length in blocks:
                gated.write(offset, bytes(length))
    finally:
        lock.release()


def _blocks_to_erase(seen: DeviceScan) -> Iterator[tuple[int, int]]:
    """Yield (offset, length) in bytes of each block to erase, in the order of erasure."""
    if seen.nonce is not None:
        yield NONCE_OFFSET_BYTES, BLOCK
    if seen.superblock is None and seen.header is None:
        return  # The disk never became a member, so only the nonce is ours to erase.
    for copy in range(HEADER_COPIES):
        yield AREA_OFFSET_BYTES + copy * HEADER_BYTES, HEADER_BYTES
    with DeviceReader(seen.path) as device:
        yield from ((offset, BLOCK) for _, offset in list(other_version_superblocks(device)))
    yield SUPER_OFFSET_BYTES, BLOCK
