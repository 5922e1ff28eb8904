"""Verification, before a write, that a path leads to the intended member. Calls block."""

from collections.abc import Iterable
from dataclasses import dataclass
from uuid import UUID

from mdcluster.members.errors import WrongDeviceError
from mdcluster.members.nonce_format import (
    NONCE_READ,
    changed_since_nonce,
    read_nonce,
    why_plain_member_unusable,
)
from mdcluster.metadata import cluster_area, layout
from mdcluster.metadata.cluster_area import AreaHeader
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import DeviceError, MetadataError, NewerFormatError
from mdcluster.metadata.scan import (
    HEADERS_READ,
    MEMBER_READS,
    read_header_copies,
    read_member,
    read_open_member,
)
from mdcluster.metadata.superblock import MAGIC, SUPER_OFFSET_BYTES, Superblock


@dataclass(frozen=True, slots=True)
class VerifiedMember:
    """The metadata found on a verified member. Metadata of other arrays or devices is omitted."""

    superblock: Superblock | None
    header: AreaHeader | None
    has_nonce: bool
    plain_md_problem: str | None = None
    """Why the cluster must not use this disk, if its superblock lacks the guard bit."""
    is_cluster_member: bool = False
    """Whether the guard bit is set, or was cleared only by a deposed writer's delayed --release."""


def verify_member(path: str, array: UUID, device: UUID) -> VerifiedMember:
    """Raise WrongDeviceError unless the disk identifies itself as this device of this array.

    A matching superblock or a valid nonce is sufficient. The cluster area's header is sufficient
    only if the superblock is torn. If other data has replaced the superblock, the disk has been
    reused and the header is a leftover.
    """
    with DeviceReader(path, (*MEMBER_READS, NONCE_READ, HEADERS_READ, HEADERS_READ)) as reader:
        superblock = read_open_member(reader, with_rings=False).superblock
        nonce = read_nonce(reader, superblock)
        if nonce is not None and not _same_ids(nonce.array, nonce.device, array, device):
            nonce = None
        used_since = changed_since_nonce(reader, nonce)
        header, problems = _read_header(reader)
        torn = superblock is None and _looks_like_md(reader)
    ours = superblock is not None and _same_ids(
        superblock.set_uuid, superblock.device_uuid, array, device
    )
    if ours and nonce is None:
        refuse_newer_format(problems)
    claimed = nonce is not None and not used_since
    if header is not None and not (
        (ours or torn or claimed)
        and _same_ids(header.array_uuid, header.device_uuid, array, device)
    ):
        header = None
    if not (ours or header is not None or claimed):
        raise WrongDeviceError(
            f"{path}: this is not device {device} of the array; it was exchanged"
        )
    if superblock is None or not ours:
        return VerifiedMember(None, header, nonce is not None)
    guarded = superblock.has_guard_bit or is_delayed_release(path, superblock, header, used_since)
    plain = None if guarded else why_plain_member_unusable(nonce, used_since)
    return VerifiedMember(superblock, header, nonce is not None, plain, guarded)


def is_delayed_release(
    path: str, superblock: Superblock | None, header: AreaHeader | None, used_since: bool = False
) -> bool:
    """Whether a deposed writer's delayed --release hit the disk after the array was adopted again.

    The sign is a plain superblock that is older than all commits in the rings, which an adoption
    empties. An interrupted adoption looks the same, but leaves a nonce. If mdadm wrote to the disk
    after that nonce (`used_since`), the result is False.
    """
    if superblock is None or superblock.has_guard_bit or header is None or used_since:
        return False
    if not _same_ids(
        header.array_uuid, header.device_uuid, superblock.set_uuid, superblock.device_uuid
    ):
        return False
    commits = [one.version for ring in read_member(path).rings for one in ring.records_of("array")]
    return bool(commits) and min(commits) > (superblock.term, superblock.seq)


def refuse_newer_format(problems: Iterable[MetadataError]) -> None:
    for problem in problems:
        if isinstance(problem, NewerFormatError):
            raise problem


def _same_ids(found_array: UUID, found_device: UUID, array: UUID, device: UUID) -> bool:
    return (found_array, found_device) == (array, device)


def _looks_like_md(reader: DeviceReader) -> bool:
    """Whether the superblock has md's magic number or, as after a power cut, is unreadable."""
    try:
        return int.from_bytes(reader.read(SUPER_OFFSET_BYTES, 4), "little") == MAGIC
    except DeviceError:
        return True


def _read_header(reader: DeviceReader) -> tuple[AreaHeader | None, tuple[MetadataError, ...]]:
    """Return the cluster area's newest readable header and any errors. No superblock is needed."""
    if reader.size_bytes < layout.AREA_OFFSET_BYTES + layout.HEADER_BYTES * layout.HEADER_COPIES:
        return None, ()
    copies = reader.read_stable(lambda: read_header_copies(reader, []))
    return cluster_area.newest_header(copies, reader.path)
