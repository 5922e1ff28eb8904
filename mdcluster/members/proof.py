"""Is the device at a path the one that is meant? Asked before it is written to. Blocking."""

from collections.abc import Iterable
from dataclasses import dataclass
from uuid import UUID

from mdcluster.members.errors import WrongDeviceError
from mdcluster.members.nonceblock import plain_problem, read_nonce, was_used_since
from mdcluster.metadata import cluster_area, layout
from mdcluster.metadata.cluster_area import Header
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import DeviceError, MetadataError, NewerFormatError
from mdcluster.metadata.scan import header_copies, read_member
from mdcluster.metadata.superblock import MAGIC, SUPER_OFFSET_BYTES, Superblock


@dataclass(frozen=True, slots=True)
class Standing:
    """What stands on a member, as far as it is of this array and device."""

    superblock: Superblock | None
    header: Header | None
    has_nonce: bool
    plain: str = ""
    """Why its plain superblock makes it none of the cluster's ('' if it does not, or is none)."""
    guarded: bool = False
    """The superblock has the guard bit, or has lost it only to a late write."""


def prove(path: str, array: UUID, device: UUID) -> Standing:
    """WrongDeviceError unless it says of itself that it is this device of this array.

    By its superblock; by the header of its area, where a superblock stands that is torn (but
    not where one of another array or something else stands: the device was given away, and the
    header is what is left of us); or by the nonce of an operation that is under way, if all else
    is still what stood there when that was written: it is about to be overwritten.
    """
    superblock = read_member(path, with_rings=False).superblock
    with DeviceReader(path) as reader:
        nonce = read_nonce(reader, superblock)
        if nonce is not None and not _is(nonce.array, nonce.device, array, device):
            nonce = None
        used_since = was_used_since(reader, nonce)
        header, problems = _header(reader)
        torn = superblock is None and _looks_like_md(reader)
    ours = superblock is not None and _is(
        superblock.set_uuid, superblock.device_uuid, array, device
    )
    if ours and nonce is None:
        refuse_newer(problems)
    claimed = nonce is not None and not used_since
    if header is not None and not (
        (ours or torn or claimed) and _is(header.array_uuid, header.device_uuid, array, device)
    ):
        header = None
    if not (ours or header is not None or claimed):
        raise WrongDeviceError(
            f"{path}: this is not device {device} of the array; it was exchanged"
        )
    if superblock is None or not ours:
        return Standing(None, header, nonce is not None)
    guarded = superblock.guarded or is_late_release(path, superblock, header, used_since)
    plain = "" if guarded else plain_problem(nonce, used_since)
    return Standing(superblock, header, nonce is not None, plain, guarded)


def is_late_release(
    path: str, superblock: Superblock | None, header: Header | None, used_since: bool = False
) -> bool:
    """Whether a frozen writer's --release made the superblock plain after a later --adopt.

    An adoption empties the rings, so only then is every commit in them newer than the superblock.
    But an adoption that was interrupted after its first commit leaves the same, and its nonce.
    used_since: the nonce shows that mdadm has written to the device.
    """
    if superblock is None or superblock.guarded or header is None or used_since:
        return False
    if not _is(header.array_uuid, header.device_uuid, superblock.set_uuid, superblock.device_uuid):
        return False
    commits = [one.at for ring in read_member(path).rings for one in ring.records_of("array")]
    return bool(commits) and min(commits) > (superblock.term, superblock.seq)


def refuse_newer(problems: Iterable[MetadataError]) -> None:
    """Raises if a later release wrote the metadata."""
    for problem in problems:
        if isinstance(problem, NewerFormatError):
            raise problem


def _is(found_array: UUID, found_device: UUID, array: UUID, device: UUID) -> bool:
    return (found_array, found_device) == (array, device)


def _looks_like_md(reader: DeviceReader) -> bool:
    """So does what cannot be read: disks leave such a block where the power fails in a write."""
    try:
        return int.from_bytes(reader.read(SUPER_OFFSET_BYTES, 4), "little") == MAGIC
    except DeviceError:
        return True


def _header(reader: DeviceReader) -> tuple[Header | None, tuple[MetadataError, ...]]:
    """The newest header that can be read, whatever the superblock says."""
    if reader.size_bytes < layout.AREA_OFFSET_BYTES + layout.HEADER_BYTES * layout.HEADER_COPIES:
        return None, ()
    copies = reader.read_steady(lambda: header_copies(reader, []))
    return cluster_area.newest_header(copies, reader.path)
