"""Detection of writes to a member from outside the cluster. Calls block, and are thread-safe.

Only the cluster writes a member's superblock and cluster area header. If either is missing, foreign
or outdated, another program has written to the disk and may have damaged the data too. A torn or
unreadable block is not evidence, because a power cut can cause it. If the superblock has a bad
sector, the cluster area's headers decide alone.
"""

from contextlib import suppress
from typing import Literal, NamedTuple
from uuid import UUID

from mdcluster.core.model.array import ArrayState, Member
from mdcluster.core.model.foreign_writes import ForeignWrite, ForeignWriteKind
from mdcluster.core.model.ids import CommitVersion
from mdcluster.core.rules.copies.records import DiskFinding
from mdcluster.core.rules.old_copies import min_current_version
from mdcluster.host.blockdev import DiskIdentity
from mdcluster.members.discovery.device_scan import DeviceScan, scan_device
from mdcluster.metadata.cluster_area import may_belong_to_member
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import DeviceError, DeviceLocation, MetadataError
from mdcluster.metadata.scan import HEADERS_READ, SUPERBLOCK_READ, read_header_copies, read_member
from mdcluster.metadata.superblock import BLOCK, MAGIC, SUPER_OFFSET_BYTES, decode

_MAGIC_BYTES = MAGIC.to_bytes(4, "little")


class ExpectedMetadata(NamedTuple):
    """The UUIDs that an undamaged member's superblock has, and its lowest valid commit version."""

    array: str
    device: str
    min_version: CommitVersion
    identity: DiskIdentity | None  # the disk that md has open; another disk at its path is ignored


def expected_metadata(
    state: ArrayState, member: Member, on_members: CommitVersion, identity: DiskIdentity | None
) -> ExpectedMetadata:
    return ExpectedMetadata(
        state.uuid, member.device, min_current_version(state, member, on_members), identity
    )


def read_superblock_and_headers(path: str) -> tuple[bytes, list[bytes]]:
    """A block with a bad sector reads as b"". Raise MetadataError if the disk is unreachable."""
    with DeviceReader(path, (SUPERBLOCK_READ, HEADERS_READ)) as reader:
        with suppress(DeviceError):
            return reader.read(*SUPERBLOCK_READ), read_header_copies(reader, [])
        # Only a read that fails between two good ones shows a bad sector, and not an outage.
        _require_answer(reader)
        superblock, headers = b"", read_header_copies(reader, [])
        with suppress(DeviceError):
            superblock = reader.read(*SUPERBLOCK_READ)
        _require_answer(reader)
        return superblock, headers


def _require_answer(reader: DeviceReader) -> None:
    try:
        reader.read(0, BLOCK)
    except DeviceError:  # The damage may cover the whole start of the disk.
        reader.read(reader.size_bytes // 2 // BLOCK * BLOCK, BLOCK)


def judge_metadata(
    path: str, expected: ExpectedMetadata, metadata: tuple[bytes, list[bytes]] | None = None
) -> ForeignWrite | Literal[DiskFinding.INTACT] | None:
    """Look for a write from outside the cluster. Return None if the disk gives no evidence either
    way. `metadata` is read unless it is given."""
    try:
        raw, headers = metadata or read_superblock_and_headers(path)
    except MetadataError:
        return None
    if _metadata_is_intact(raw, headers, path, expected):
        return DiskFinding.INTACT
    # Read again, because the first read may have raced with a write by the cluster.
    seen = scan_device(path, probe=False)
    if seen.problem or seen.is_claimed or expected.identity not in (None, seen.identity):
        return None
    if what := _describe_overwrite(seen, expected, has_magic=raw.startswith(_MAGIC_BYTES)):
        is_named = (seen.ids_if_overwritten or (seen.array, seen.device)) == expected[:2]
        kind = ForeignWriteKind.CHANGED if is_named else ForeignWriteKind.WIPED
    elif what := _describe_old_copy(seen, expected):
        kind = ForeignWriteKind.OLD_COPY
    else:
        return DiskFinding.INTACT
    return ForeignWrite(kind, f"{path} was overwritten outside the cluster: {what}")


def _metadata_is_intact(
    raw: bytes, headers: list[bytes], path: str, expected: ExpectedMetadata
) -> bool:
    if not raw:
        return may_belong_to_member(headers, UUID(expected.array), UUID(expected.device))
    try:
        found = decode(raw, DeviceLocation(path, SUPER_OFFSET_BYTES))
    except MetadataError:
        return False
    is_own = (str(found.set_uuid), str(found.device_uuid)) == expected[:2] and found.has_guard_bit
    is_new = found.events >= expected.min_version.events
    return is_own and is_new and may_belong_to_member(headers, found.set_uuid, found.device_uuid)


def _describe_overwrite(
    seen: DeviceScan, expected: ExpectedMetadata, *, has_magic: bool
) -> str | None:
    if seen.version is None:
        return None if has_magic else "its superblock is gone"
    if (seen.array, seen.device) != expected[:2]:
        return "it has the superblock of another device"
    if seen.plain_md_problem:
        return seen.plain_md_problem
    return "its cluster metadata is gone" if seen.lost_header else None


def _describe_old_copy(seen: DeviceScan, expected: ExpectedMetadata) -> str | None:
    if seen.version is None or seen.version >= expected.min_version:
        return None
    # A deposed writer's delayed write may have reverted the superblock, so check the commit rings.
    device = read_member(seen.path)
    newest = CommitVersion(*device.newest_version)
    if newest >= expected.min_version or device.superblock is None:
        return None
    return (
        f"it is an old copy, with events {newest.events} instead of {expected.min_version.events}"
    )
