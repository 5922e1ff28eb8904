"""The daemon's only way to claim or erase a disk, as a test checks. All calls block."""

from collections.abc import Iterator
from dataclasses import replace
from uuid import uuid4

from mdcluster.core.model.changes import NewMember
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.rules.copies.permits import Permit
from mdcluster.core.rules.copies.twins import Clone
from mdcluster.members.claims import ClaimedDisk, claim_disk, undo_claim
from mdcluster.members.discovery.device_scan import DeviceScan, lock_exclusive, scan_device
from mdcluster.members.errors import MembersError
from mdcluster.members.guest_area import erase_guest_area
from mdcluster.members.nonce_format import NONCE_OFFSET_BYTES
from mdcluster.metadata.device import DeviceReader, DeviceWriter
from mdcluster.metadata.guest_area import GuestRegion
from mdcluster.metadata.layout import AREA_OFFSET_BYTES, HEADER_BYTES, HEADER_COPIES
from mdcluster.metadata.scan import other_version_superblocks
from mdcluster.metadata.superblock import BLOCK, SECTOR, SUPER_OFFSET_BYTES
from mdcluster.write_gate import GateCheck


def claim(
    permit: Permit,
    seen: DeviceScan,
    array: ArrayId,
    member: NewMember,
    check: GateCheck,
    *,
    exclusive: bool = True,
) -> ClaimedDisk:
    """Write a nonce. Raise MembersError if a supposed clone may be a second path to its member."""
    assert str(permit) == seen.path
    claimed = claim_disk(seen, array, member, check, exclusive=exclusive)
    if isinstance(seen.twin, Clone):
        original = scan_device(seen.twin.original, probe=False)
        if original.problem or original.nonce == claimed.nonce:
            undo_claim(claimed, check)
            raise MembersError(
                original.problem or f"{seen.path} is another path to member {original.path}"
            )
    return claimed


def erase_metadata(permit: Permit, seen: DeviceScan, check: GateCheck) -> None:
    assert str(permit) == seen.path and seen.member_ids is not None
    if isinstance(seen.twin, Clone):  # A claim proves that the clone is a disk of its own.
        nobody = NewMember(DeviceId(str(uuid4())), seen.path, 0, 0)
        claimed = claim(permit, seen, seen.member_ids[0], nobody, check)
        claimed.lock.release()
        seen = replace(seen, nonce=claimed.nonce)
    _erase(seen, check)


def _erase(seen: DeviceScan, check: GateCheck) -> None:
    """Durably erase a disk's metadata, provided that the disk still matches the scan `seen`.

    Like mdadm (Kill.c), erase the superblocks of all versions and leave the data. The superblock
    is erased last, so that the disk can still be identified after an interruption. Raise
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
