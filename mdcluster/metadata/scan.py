"""What is on a set of devices: each member read and checked, members grouped into arrays.

Nothing is raised for a bad device: it is explained in its member's problems, so that one bad disk
never hides the others. Who is the freshest follows mdadm (Assemble.c): highest `events` wins, one
apart is as good as equal.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from types import MappingProxyType
from typing import Final
from uuid import UUID

from mdcluster.blockdev import duplicate_advice
from mdcluster.metadata import layout
from mdcluster.metadata.cluster_area import Header, newest_header
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import (
    DamagedError,
    DeviceError,
    ForeignError,
    ForkedError,
    MetadataError,
    NoAreaError,
    NoSuperblockError,
    StaleError,
    TooSmallError,
    UnsupportedError,
    Where,
)
from mdcluster.metadata.rings import Lane, Record, Ring, decode_ring
from mdcluster.metadata.superblock import (
    MAGIC,
    ROLE_FAULTY,
    ROLE_JOURNAL,
    ROLE_MAX,
    SECTOR,
    SUPER_BYTES,
    SUPER_OFFSET_BYTES,
    Superblock,
    decode,
    md_uuid,
)

MAX_DEVICES: Final = 16_384
EVENT_MARGIN: Final = 1  # mdadm Assemble.c: a member one event behind is as good as the newest
# mdadm super1.c compare_super1: what all members of one array have in common
_CONSTANTS: Final = (
    "ctime",
    "level",
    "layout",
    "size_sectors",
    "chunksize_sectors",
    "raid_disks",
)


@dataclass(frozen=True, slots=True)
class Member:
    """One device as it was read. `superblock` None: it is not a member (see the problems).

    cut_short: what the superblock says of a device that is shorter than that. It tells people whose
    it was; nothing may be built on it.
    """

    path: str
    size_bytes: int = 0
    superblock: Superblock | None = None
    header: Header | None = None
    rings: tuple[Ring, ...] = ()
    problems: tuple[MetadataError, ...] = ()
    cut_short: Superblock | None = None

    @property
    def shown(self) -> Superblock | None:
        """For people: the superblock, also that of a device that was cut short."""
        return self.superblock or self.cut_short

    @property
    def array_uuid(self) -> UUID | None:
        """By the superblock; by the cluster area if that cannot be read."""
        if self.shown is not None:
            return self.shown.set_uuid
        return self.header.array_uuid if self.header is not None else None

    @property
    def device_uuid(self) -> UUID | None:
        """By the superblock; by the cluster area if that cannot be read."""
        known = self.shown or self.header
        return known.device_uuid if known is not None else None

    @property
    def newest_at(self) -> tuple[int, int]:
        """(term, seq) of the newest commit of the array that stands here; (0, 0) for none.

        In the superblock or in any ring: a late writer may have put an older superblock over a
        newer one, but nobody's ring is written by another.
        """
        found = [record.at for ring in self.rings for record in ring.records_of("array")]
        if self.superblock is not None:
            found.append((self.superblock.term, self.superblock.seq))
        return max(found, default=(0, 0))

    @property
    def all_problems(self) -> tuple[MetadataError, ...]:
        """Those of the device and of each of its rings."""
        return self.problems + tuple(exc for ring in self.rings for exc in ring.problems)


@dataclass(frozen=True, slots=True)
class ArrayMembers:
    """The members of one array.

    damaged: those that were cut short, or that only their cluster area tells of; `members` have a
    superblock.
    usable, outdated: by events and roles alone, as mdadm judges; and why the others are not. What
    the commits of a cluster say goes before that.
    problems: what only comparing members shows, whichever is the newest: copies, two clusters.
    least_at: (term, seq) of the commit that a member has to show lest it is out of date.
    """

    set_uuid: UUID
    members: tuple[Member, ...]
    freshest: Member
    usable: tuple[Member, ...]
    outdated: tuple[MetadataError, ...]
    problems: tuple[MetadataError, ...]
    least_at: tuple[int, int]
    damaged: tuple[Member, ...] = ()

    @property
    def all_members(self) -> tuple[Member, ...]:
        return self.members + self.damaged

    @property
    def newest_at(self) -> tuple[int, int]:
        """Of the newest commit that any member shows."""
        return max(member.newest_at for member in self.all_members)


@dataclass(frozen=True, slots=True)
class Scan:
    """All that was found: arrays in order of their UUID, and devices that are in none.

    An array of which no superblock can be read is none; its devices may have a cluster area.
    """

    arrays: tuple[ArrayMembers, ...]
    others: tuple[Member, ...]

    @property
    def problems(self) -> tuple[MetadataError, ...]:
        """Every problem of every device and array, but for who is out of date."""
        found = [exc for member in self.others for exc in member.all_problems]
        for array in self.arrays:
            found += [exc for member in array.all_members for exc in member.all_problems]
            found += array.problems
        return tuple(found)

    @property
    def newest_at(self) -> dict[UUID, tuple[int, int]]:
        """Of each array the newest commit that any member shows."""
        return {array.set_uuid: array.newest_at for array in self.arrays}

    @property
    def all_members(self) -> tuple[Member, ...]:
        """Every device, those of arrays first."""
        return (*(member for array in self.arrays for member in array.all_members), *self.others)


def scan(
    paths: Iterable[str],
    with_rings: bool = True,
    known_at: Mapping[UUID, tuple[int, int]] = MappingProxyType({}),
) -> Scan:
    """Read the devices (the rings only if asked: 4 MiB each) and group them.

    known_at: `newest_at` of a moment ago. An array that is in use may get commits while its members
    are read, one after the other: only who lacks one of before is out of date.
    Raises ValueError for more than MAX_DEVICES.
    """
    names = list(dict.fromkeys(paths))
    if len(names) > MAX_DEVICES:
        raise ValueError(f"{len(names)} devices at once, at most {MAX_DEVICES}")
    members = [read_member(path, with_rings) for path in names]
    groups: dict[UUID, list[Member]] = {}
    for member in members:
        if member.superblock is not None:
            groups.setdefault(member.superblock.set_uuid, []).append(member)
    damaged: dict[UUID, list[Member]] = {}
    others = []
    for member in members:
        if member.superblock is not None:
            continue
        if member.array_uuid is not None and member.array_uuid in groups:
            damaged.setdefault(member.array_uuid, []).append(member)
        else:
            others.append(member)
    arrays = (
        group_members(groups[key], damaged.get(key, ()), known_at.get(key))
        for key in sorted(groups, key=str)
    )
    return Scan(tuple(arrays), tuple(others))


def read_member(path: str, with_rings: bool = True) -> Member:
    """Read superblock, header and rings of one device, opened read-only.

    All of it is of one moment: it is read until two readings agree; if none do, because the
    array is written all the time, that is a problem of the member.
    """
    try:
        with DeviceReader(path) as device:
            member, unsteady = device.steadily(lambda: _read_all(device, with_rings))
    except MetadataError as exc:
        return Member(path, problems=(exc,))
    if unsteady is None:
        return member
    return replace(member, problems=(*member.problems, unsteady))


def _read_all(device: DeviceReader, with_rings: bool) -> Member:
    """The superblock before the rings: whoever writes it has written its commit there before."""
    problems: list[MetadataError] = []
    found = _superblock(device, problems)
    short = _cut_short(device, found) if found is not None else None
    if short is not None:
        problems.append(short)
    superblock = found if short is None else None
    header = _header(device, superblock, problems)
    rings = _rings(device, header, problems) if header and with_rings else ()
    return Member(
        device.path,
        device.size_bytes,
        superblock,
        header,
        rings,
        tuple(problems),
        cut_short=found if superblock is None else None,
    )


def _read_superblock(device: DeviceReader) -> Superblock:
    """Raises MetadataError, explained as far as can be."""
    raw = device.read(SUPER_OFFSET_BYTES, SUPER_BYTES)
    try:
        return decode(raw, Where(device.path, SUPER_OFFSET_BYTES))
    except NoSuperblockError as exc:
        raise _other_superblock(device) or exc from exc


def _cut_short(device: DeviceReader, superblock: Superblock) -> TooSmallError | None:
    """(A write journal is as large as it happens to be; its superblock has the array's numbers.)"""
    end = (superblock.data_offset_sectors + superblock.size_sectors) * SECTOR
    whole = superblock.level <= 0 or superblock.role == ROLE_JOURNAL
    if whole or end <= device.size_bytes:
        return None
    return TooSmallError(
        Where(device.path, SUPER_OFFSET_BYTES),
        f"device has {device.size_bytes} bytes, its superblock needs {end}",
        "the device was truncated, or the superblock was copied from a larger one",
    )


def _other_superblock(device: DeviceReader) -> UnsupportedError | None:
    """Metadata of another version in its place (mdadm super1.c load_super1, super0.c)."""
    for version, offset in other_superblocks(device):
        where = Where(device.path, offset)
        return UnsupportedError(where, f"md metadata {version}", "only 1.2 is supported")
    return None


def other_superblocks(device: DeviceReader) -> Iterator[tuple[str, int]]:
    """Version and byte offset of what looks like md's metadata, other than 1.2."""
    sectors = device.size_bytes // SECTOR
    places = (
        ("1.1", 0),
        ("1.0", (sectors - 16 & ~7) * SECTOR),
        ("0.90", (sectors & ~127) * SECTOR - 65536),
    )
    for version, offset in places:
        if offset < 0 or offset + 4 > device.size_bytes:
            continue
        if int.from_bytes(device.read(offset, 4), "little") == MAGIC:
            yield version, offset


def _superblock(device: DeviceReader, problems: list[MetadataError]) -> Superblock | None:
    try:
        return _read_superblock(device)
    except MetadataError as exc:
        problems.append(exc)
        return None


def _header(
    device: DeviceReader, superblock: Superblock | None, problems: list[MetadataError]
) -> Header | None:
    """The newest header copy that belongs here.

    A guarded array must have one. In a plain array what stands there may be anything, an older
    array's area for one, so it is shown if it is right and is no problem if it is not.
    """
    found: list[MetadataError] = []
    header = _header_read(device, superblock, found)
    if superblock is not None and superblock.guarded:
        problems += found
    elif superblock is None:  # the area may tell whose device this was
        problems += [exc for exc in found if not isinstance(exc, (NoAreaError, TooSmallError))]
    return header


def _header_read(
    device: DeviceReader, superblock: Superblock | None, problems: list[MetadataError]
) -> Header | None:
    data_start = superblock.data_offset_sectors * SECTOR if superblock else device.size_bytes
    try:
        header, bad = newest_header(header_copies(device, problems), device.path)
        problems += bad
        if header is not None:
            check_header(header, superblock, data_start, device.path)
    except MetadataError as exc:
        problems.append(exc)
        return None
    return header


def header_copies(device: DeviceReader, problems: list[MetadataError]) -> list[bytes]:
    """Both; one that cannot be read is empty."""
    return [_header_copy(device, number, problems) for number in range(layout.HEADER_COPIES)]


def _header_copy(device: DeviceReader, number: int, problems: list[MetadataError]) -> bytes:
    try:
        at = layout.AREA_OFFSET_BYTES + number * layout.HEADER_BYTES
        return device.read(at, layout.HEADER_BYTES)
    except DeviceError as exc:
        problems.append(exc)
        return b""


def check_header(
    header: Header, superblock: Superblock | None, data_start_bytes: int, path: str
) -> None:
    """Does the area belong to this array and device, and end before the data?

    Raises ForeignError or DamagedError.
    """
    where = Where(path, header.area.header_offset_bytes(header.copy))
    if header.area.end_bytes > data_start_bytes:
        raise DamagedError(
            where,
            f"cluster area ends at byte {header.area.end_bytes}, data start at {data_start_bytes}",
            "do not write to this member; its superblock or header is from another device",
        )
    if superblock is None:
        return
    if header.array_uuid != superblock.set_uuid:
        raise ForeignError(
            where,
            f"cluster area of array {md_uuid(header.array_uuid)}, but superblock of "
            f"{md_uuid(superblock.set_uuid)}",
            "left over from an earlier array; it is ignored",
        )
    if header.device_uuid != superblock.device_uuid:
        raise ForeignError(
            where,
            f"cluster area of device {md_uuid(header.device_uuid)}, but superblock of "
            f"{md_uuid(superblock.device_uuid)}",
            "one of them was copied from another device",
        )


def _rings(device: DeviceReader, header: Header, problems: list[MetadataError]) -> tuple[Ring, ...]:
    rings = []
    for voter_index in range(header.area.ring_count):
        raw = read_ring(device, header.area.ring_offset_bytes(voter_index), problems)
        ring = decode_ring(raw, voter_index, header, device.path)
        if ring.records or ring.problems:
            rings.append(ring)
    return tuple(rings)


def read_ring(device: DeviceReader, offset_bytes: int, problems: list[MetadataError]) -> bytes:
    """Record by record where a part of it cannot be read, that part as if it was never written."""
    try:
        return device.read(offset_bytes, layout.RING_BYTES)
    except MetadataError:
        pieces = []
    for at in range(offset_bytes, offset_bytes + layout.RING_BYTES, layout.RECORD_BYTES):
        try:
            pieces.append(device.read(at, layout.RECORD_BYTES))
        except MetadataError as exc:
            problems.append(exc)
            pieces.append(bytes(layout.RECORD_BYTES))
    return b"".join(pieces)


def group_members(
    members: Sequence[Member],
    damaged: Sequence[Member] = (),
    known_at: tuple[int, int] | None = None,
) -> ArrayMembers:
    """Compare the members of one array (each with a superblock, all of one set UUID).

    known_at: (term, seq) of the newest commit there was before they were read.
    """
    pairs = [(member, member.superblock) for member in members if member.superblock is not None]
    freshest, newest = max(pairs, key=lambda pair: pair[1].events)
    newest_at = max(member.newest_at for member in (*members, *damaged))
    least_at = newest_at if known_at is None else min(newest_at, known_at)
    problems = (*_copies(pairs), *_clusters((*members, *damaged)))
    usable, outdated = [], []
    for member, superblock in pairs:
        problem = _unusable(member, superblock, freshest, newest, least_at)
        if problem is None:
            usable.append(member)
        else:
            outdated.append(problem)
    return ArrayMembers(
        newest.set_uuid,
        tuple(members),
        freshest,
        tuple(usable),
        tuple(outdated),
        problems,
        least_at,
        tuple(damaged),
    )


def _copies(pairs: Sequence[tuple[Member, Superblock]]) -> list[MetadataError]:
    """Two paths with one device UUID: two ways to one disk, or a clone. Never use both."""
    first: dict[UUID, str] = {}
    problems: list[MetadataError] = []
    for member, superblock in pairs:
        other = first.setdefault(superblock.device_uuid, member.path)
        if other != member.path:
            problems.append(
                ForeignError(
                    Where(member.path, SUPER_OFFSET_BYTES),
                    f"same device UUID {md_uuid(superblock.device_uuid)} as {other}",
                    duplicate_advice(other, member.path),
                )
            )
    return problems


def _clusters(members: Sequence[Member]) -> list[MetadataError]:
    """Areas of two clusters in one array: one of them was taken over while parts were away."""
    headers = [(member, member.header) for member in members if member.header is not None]
    return [
        ForeignError(
            Where(member.path, header.area.header_offset_bytes(header.copy)),
            f"cluster area of {cluster_label(header)}, {headers[0][0].path} has one of "
            f"{cluster_label(headers[0][1])}",
            "find out which cluster owns the array before either writes to it",
        )
        for member, header in headers
        if header.cluster_uuid != headers[0][1].cluster_uuid
    ]


def cluster_label(header: Header) -> str:
    """`cluster NAME (UUID)`, for messages."""
    return f"cluster {header.cluster_name!r} ({header.cluster_uuid})"


def newest_record(array: ArrayMembers, lane: Lane) -> Record | None:
    """The commit with the highest (term, seq) in any ring of any member, good ones only.

    It shows a cold start what somebody committed; whether it counts a quorum decides.
    """
    rings = (ring for member in array.all_members for ring in member.rings)
    newest = (record for ring in rings if (record := ring.newest(lane)) is not None)
    return max(newest, key=lambda record: record.at, default=None)


def _unusable(
    member: Member,
    superblock: Superblock,
    freshest: Member,
    newest: Superblock,
    least_at: tuple[int, int],
) -> MetadataError | None:
    """Why this member may not be used as it is, seen from the freshest; None if it may."""
    where = Where(member.path, SUPER_OFFSET_BYTES)
    if has_failed(newest, superblock) and has_failed(superblock, newest):
        return ForkedError(
            where,
            f"this member and {freshest.path} mark each other as failed",
            "each may hold writes that the other lacks: keep both, and copy what you need from one "
            "before it is re-added",
        )
    if superblock.events + EVENT_MARGIN < min(newest.events, least_at[0] << 32 | least_at[1]):
        return StaleError(
            where,
            f"events {_events(superblock)} are behind {_events(newest)} on {freshest.path}",
            "its data is out of date; re-add it to recover it",
        )
    if has_failed(newest, superblock):
        return StaleError(
            where,
            f"{freshest.path} says this member (number {superblock.dev_number}) has failed",
            "re-add it to recover it",
        )
    differing = [name for name in _CONSTANTS if getattr(superblock, name) != getattr(newest, name)]
    if differing:
        return ForeignError(
            where,
            f"same array UUID as {freshest.path}, but a different {', '.join(differing)}",
            "one of them belongs to another array or was altered; mdadm would not assemble them",
        )
    return None


def has_failed(told: Superblock, of: Superblock) -> bool:
    """What one superblock says of the member of another one that has a role by its own word.

    Who is away while md runs the array has the role of a spare there (md.c, super_1_sync; that of
    a faulty one before Linux 4.13): any but a role of the array, as for mdadm (Assemble.c, devmap).
    """
    number = of.dev_number
    known = told.dev_roles[number] if number < len(told.dev_roles) else ROLE_FAULTY
    return known > ROLE_MAX >= of.role


def _events(superblock: Superblock) -> str:
    if superblock.guarded:
        return f"{superblock.events} (term {superblock.term}, seq {superblock.seq})"
    return str(superblock.events)
