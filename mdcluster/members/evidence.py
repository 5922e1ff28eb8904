"""Detection of writes to a member from outside the cluster. Calls block, and are thread-safe.

Only the cluster writes a member's superblock and header. If either is missing, foreign or outdated,
another program has written to the disk and may have damaged the data too. A torn or unreadable
block is not evidence, because a power cut can cause it.
"""

from typing import NamedTuple

from mdcluster.core.model import ArrayState, Member, Stamp
from mdcluster.core.rules.old_copies import least_stamp
from mdcluster.members.look import Identity, Look, look
from mdcluster.metadata.cluster_area import has_header_of
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import MetadataError, Where
from mdcluster.metadata.scan import header_copies, read_member
from mdcluster.metadata.superblock import MAGIC, SUPER_BYTES, SUPER_OFFSET_BYTES, decode

_MAGIC_BYTES = MAGIC.to_bytes(4, "little")


class Expected(NamedTuple):
    """The IDs and the oldest commit version that an intact member may show."""

    array: str
    device: str
    least: Stamp
    identity: Identity | None  # the disk that md has open; another disk at its path is ignored


def expected_of(
    state: ArrayState, member: Member, projected: Stamp, identity: Identity | None
) -> Expected:
    return Expected(state.uuid, member.device, least_stamp(state, member, projected), identity)


def read_front(path: str) -> tuple[bytes, list[bytes]]:
    """Return the raw superblock and header copies, or raise MetadataError."""
    with DeviceReader(path) as reader:
        return reader.read(SUPER_OFFSET_BYTES, SUPER_BYTES), header_copies(reader, [])


def foreign_write(
    path: str, expected: Expected, front: tuple[bytes, list[bytes]] | None = None
) -> str:
    """Describe a foreign write, or return ''. `front` reuses a fresh result of `read_front`."""
    try:
        raw, headers = front or read_front(path)
    except MetadataError:
        return ""
    if _is_as_expected(raw, headers, path, expected):
        return ""
    seen = look(path, probe=False)  # The first read may have raced with a write by the cluster.
    if seen.problem or seen.is_claimed or expected.identity not in (None, seen.identity):
        return ""
    what = _evidence(seen, expected, has_magic=raw.startswith(_MAGIC_BYTES))
    return what and f"{path} was overwritten outside the cluster: {what}"


def _is_as_expected(raw: bytes, headers: list[bytes], path: str, expected: Expected) -> bool:
    try:
        found = decode(raw, Where(path, SUPER_OFFSET_BYTES))
    except MetadataError:
        return False
    is_own = (str(found.set_uuid), str(found.device_uuid)) == expected[:2] and found.guarded
    is_new = found.events >= expected.least.events
    return is_own and is_new and has_header_of(headers, found.set_uuid, found.device_uuid)


def _evidence(seen: Look, expected: Expected, *, has_magic: bool) -> str:
    if seen.stamp is None:
        return "" if has_magic else "its superblock is gone"
    if (seen.array, seen.device) != expected[:2]:
        return "it has the superblock of another device"
    if seen.plain:
        return seen.plain
    if seen.lost_header:
        return "its cluster metadata is gone"
    if seen.stamp >= expected.least:
        return ""
    member = read_member(seen.path)  # A late write can revert the superblock, but not the rings.
    newest = Stamp(*member.newest_at)
    if newest >= expected.least or member.superblock is None:
        return ""
    return f"it is an old copy, with events {newest.events} instead of {expected.least.events}"
