"""Device scans, which read and check each device and group the members into arrays.

A bad device raises no exception, so that it cannot hide the other devices. Its errors go into
`ScannedDevice.problems`. As in mdadm (Assemble.c), the member with the highest `events` is the
freshest, and a member that is one event behind counts as current.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from types import MappingProxyType
from typing import Final
from uuid import UUID

from mdcluster.host.blockdev import duplicate_device_advice
from mdcluster.metadata import errors, layout
from mdcluster.metadata import superblock as sb
from mdcluster.metadata.cluster_area import AreaHeader, newest_header
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.rings import Lane, Ring, RingRecord, decode_ring

MAX_DEVICES: Final = 16_384
EVENT_MARGIN: Final = 1  # mdadm treats a member that is one event behind as current (Assemble.c).
SUPERBLOCK_READ: Final = sb.SUPER_OFFSET_BYTES, sb.SUPER_BYTES
HEADERS_READ: Final = layout.AREA_OFFSET_BYTES, layout.HEADER_COPIES * layout.HEADER_BYTES
MEMBER_READS: Final = (SUPERBLOCK_READ, HEADERS_READ) * 2
"""What `read_open_member` reads of a sound member, without the rings."""
# These superblock fields must be equal on all members (mdadm's super1.c, `compare_super1`).
_ARRAY_WIDE_FIELDS: Final = (
    "ctime",
    "level",
    "layout",
    "size_sectors",
    "chunksize_sectors",
    "raid_disks",
)


@dataclass(frozen=True, slots=True)
class ScannedDevice:
    """The metadata read from one device. Without a usable `superblock`, `problems` says why.

    If the device is shorter than its superblock says, the superblock is in `truncated_superblock`
    instead, and may be used only to identify the device in reports.
    """

    path: str
    size_bytes: int = 0
    superblock: sb.Superblock | None = None
    header: AreaHeader | None = None
    rings: tuple[Ring, ...] = ()
    problems: tuple[errors.MetadataError, ...] = ()
    truncated_superblock: sb.Superblock | None = None

    @property
    def display_superblock(self) -> sb.Superblock | None:
        return self.superblock or self.truncated_superblock

    @property
    def array_uuid(self) -> UUID | None:
        if self.display_superblock is not None:
            return self.display_superblock.set_uuid
        return self.header.array_uuid if self.header is not None else None

    @property
    def device_uuid(self) -> UUID | None:
        known = self.display_superblock or self.header
        return known.device_uuid if known is not None else None

    @property
    def newest_version(self) -> tuple[int, int]:
        """The newest commit version (term, seq) of the array on this device, or (0, 0).

        The commit rings count too, because a former writer's late write can replace a newer
        superblock, but cannot touch another voter's ring.
        """
        found = [record.version for ring in self.rings for record in ring.records_of("array")]
        if self.superblock is not None:
            found.append((self.superblock.term, self.superblock.seq))
        return max(found, default=(0, 0))

    @property
    def all_problems(self) -> tuple[errors.MetadataError, ...]:
        return self.problems + tuple(exc for ring in self.rings for exc in ring.problems)


@dataclass(frozen=True, slots=True)
class ArrayMembers:
    """The scanned members of one array. `usable` judges by events and roles, not by commits."""

    set_uuid: UUID
    members: tuple[ScannedDevice, ...]  # the devices with a valid superblock
    freshest: ScannedDevice
    usable: tuple[ScannedDevice, ...]  # the members that mdadm would assemble
    outdated_errors: tuple[errors.MetadataError, ...]  # why each unusable member is left out
    problems: tuple[errors.MetadataError, ...]  # duplicate devices, or members of two clusters
    required_version: tuple[int, int]  # A member below this commit version is out of date.
    damaged: tuple[ScannedDevice, ...] = ()  # truncated members, or those with only a cluster area

    @property
    def all_members(self) -> tuple[ScannedDevice, ...]:
        return self.members + self.damaged

    @property
    def newest_version(self) -> tuple[int, int]:
        return max(device.newest_version for device in self.all_members)


@dataclass(frozen=True, slots=True)
class ScanResult:
    arrays: tuple[ArrayMembers, ...]  # sorted by array UUID
    ungrouped: tuple[ScannedDevice, ...]  # devices in no array that has a readable superblock

    @property
    def problems(self) -> tuple[errors.MetadataError, ...]:
        """The errors of all devices and arrays, except those in `ArrayMembers.outdated_errors`."""
        found = [exc for device in self.ungrouped for exc in device.all_problems]
        for array in self.arrays:
            found += [exc for device in array.all_members for exc in device.all_problems]
            found += array.problems
        return tuple(found)

    @property
    def newest_versions(self) -> dict[UUID, tuple[int, int]]:
        return {array.set_uuid: array.newest_version for array in self.arrays}

    @property
    def all_devices(self) -> tuple[ScannedDevice, ...]:
        return (*(device for array in self.arrays for device in array.all_members), *self.ungrouped)


def scan(
    paths: Iterable[str],
    with_rings: bool = True,
    known_versions: Mapping[UUID, tuple[int, int]] = MappingProxyType({}),
) -> ScanResult:
    """Read up to `MAX_DEVICES` devices (commit rings too if `with_rings`) and group them by array.

    `known_versions` is `ScanResult.newest_versions` of an earlier scan. A commit can happen between
    the reads of two members, so only a commit known from that scan makes a member out of date.
    """
    names = list(dict.fromkeys(paths))
    if len(names) > MAX_DEVICES:
        raise ValueError(f"{len(names)} devices at once, at most {MAX_DEVICES}")
    members = [read_member(path, with_rings) for path in names]
    groups: dict[UUID, list[ScannedDevice]] = {}
    for device in members:
        if device.superblock is not None:
            groups.setdefault(device.superblock.set_uuid, []).append(device)
    damaged: dict[UUID, list[ScannedDevice]] = {}
    others = []
    for device in members:
        if device.superblock is not None:
            continue
        if device.array_uuid is not None and device.array_uuid in groups:
            damaged.setdefault(device.array_uuid, []).append(device)
        else:
            others.append(device)
    arrays = (
        group_members(groups[key], damaged.get(key, ()), known_versions.get(key))
        for key in sorted(groups, key=str)
    )
    return ScanResult(tuple(arrays), tuple(others))


def read_member(path: str, with_rings: bool = True) -> ScannedDevice:
    """Read the superblock, cluster area header and commit rings of one device.

    The reads are repeated until two runs agree, so that the result shows one point in time. If no
    two runs agree, the member's `problems` include an `UnstableReadError`.
    """
    try:
        with DeviceReader(path) as device:
            return read_open_member(device, with_rings=with_rings)
    except errors.MetadataError as exc:
        return ScannedDevice(path, problems=(exc,))


def read_open_member(device: DeviceReader, *, with_rings: bool) -> ScannedDevice:
    """Like `read_member`, for a caller that reads more of the device."""
    try:
        scanned_device, unstable = device.try_read_stable(
            lambda: _read_metadata(device, with_rings)
        )
    except errors.MetadataError as exc:
        return ScannedDevice(device.path, problems=(exc,))
    if unstable is None:
        return scanned_device
    return replace(scanned_device, problems=(*scanned_device.problems, unstable))


def _read_metadata(device: DeviceReader, with_rings: bool) -> ScannedDevice:
    """Read a member's metadata. The superblock comes first, so the commit rings are no older."""
    problems: list[errors.MetadataError] = []
    found = _try_read_superblock(device, problems)
    short = _truncation_error(device, found) if found is not None else None
    if short is not None:
        problems.append(short)
    superblock = found if short is None else None
    header = _member_header(device, superblock, problems)
    rings = _read_rings(device, header, problems) if header and with_rings else ()
    return ScannedDevice(
        device.path,
        device.size_bytes,
        superblock,
        header,
        rings,
        tuple(problems),
        truncated_superblock=found if superblock is None else None,
    )


def _read_superblock(device: DeviceReader) -> sb.Superblock:
    """Read the 1.2 superblock. If the device has 0.90, 1.0 or 1.1 instead, the error says so."""
    raw = device.read(*SUPERBLOCK_READ)
    try:
        return sb.decode(raw, errors.DeviceLocation(device.path, sb.SUPER_OFFSET_BYTES))
    except errors.NoSuperblockError as exc:
        raise _other_superblock_version_error(device) or exc from exc


def _truncation_error(
    device: DeviceReader, superblock: sb.Superblock
) -> errors.TooSmallError | None:
    """Detect a device shorter than its superblock says. A write journal may have any size."""
    end = (superblock.data_offset_sectors + superblock.size_sectors) * sb.SECTOR
    whole = superblock.level <= 0 or superblock.role == sb.ROLE_JOURNAL
    if whole or end <= device.size_bytes:
        return None
    return errors.TooSmallError(
        errors.DeviceLocation(device.path, sb.SUPER_OFFSET_BYTES),
        f"device has {device.size_bytes} bytes, its superblock needs {end}",
        "the device was truncated, or the superblock was copied from a larger one",
    )


def _other_superblock_version_error(device: DeviceReader) -> errors.UnsupportedError | None:
    for version, offset in other_version_superblocks(device):
        location = errors.DeviceLocation(device.path, offset)
        return errors.UnsupportedError(location, f"md metadata {version}", "only 1.2 is supported")
    return None


def other_version_superblocks(device: DeviceReader) -> Iterator[tuple[str, int]]:
    """Yield (version, offset) where 0.90, 1.0 or 1.1 has md's magic (mdadm: super0.c, super1.c)."""
    sectors = device.size_bytes // sb.SECTOR
    offsets = (
        ("1.1", 0),
        ("1.0", (sectors - 16 & ~7) * sb.SECTOR),
        ("0.90", (sectors & ~127) * sb.SECTOR - 65536),
    )
    for version, offset in offsets:
        if offset < 0 or offset + 4 > device.size_bytes:
            continue
        if int.from_bytes(device.read(offset, 4), "little") == sb.MAGIC:
            yield version, offset


def _try_read_superblock(
    device: DeviceReader, problems: list[errors.MetadataError]
) -> sb.Superblock | None:
    try:
        return _read_superblock(device)
    except errors.MetadataError as exc:
        problems.append(exc)
        return None


def _member_header(
    device: DeviceReader, superblock: sb.Superblock | None, problems: list[errors.MetadataError]
) -> AreaHeader | None:
    """Return the newest cluster area header if it belongs to this member, or else None.

    A member with the guard bit must have a header, so errors go into `problems`. Other members may
    have anything in its place, such as an earlier array's header, so their errors are dropped.
    """
    found: list[errors.MetadataError] = []
    header = _read_checked_header(device, superblock, found)
    if superblock is not None and superblock.has_guard_bit:
        problems += found
    elif superblock is None:  # The cluster area may still identify the device.
        problems += [
            exc for exc in found if not isinstance(exc, (errors.NoAreaError, errors.TooSmallError))
        ]
    return header


def _read_checked_header(
    device: DeviceReader, superblock: sb.Superblock | None, problems: list[errors.MetadataError]
) -> AreaHeader | None:
    data_start = superblock.data_offset_sectors * sb.SECTOR if superblock else device.size_bytes
    try:
        header, bad = newest_header(read_header_copies(device, problems), device.path)
        problems += bad
        if header is not None:
            check_header(header, superblock, data_start, device.path)
    except errors.MetadataError as exc:
        problems.append(exc)
        return None
    return header


def read_header_copies(device: DeviceReader, problems: list[errors.MetadataError]) -> list[bytes]:
    """Read both headers of the cluster area. A failed read gives b"" and adds to `problems`."""
    size = layout.HEADER_BYTES
    with suppress(errors.DeviceError):  # After an error, each copy is read alone.
        both = device.read(*HEADERS_READ)
        return [both[at : at + size] for at in range(0, len(both), size)]
    return [_read_header_copy(device, number, problems) for number in range(layout.HEADER_COPIES)]


def _read_header_copy(
    device: DeviceReader, number: int, problems: list[errors.MetadataError]
) -> bytes:
    try:
        at = layout.AREA_OFFSET_BYTES + number * layout.HEADER_BYTES
        return device.read(at, layout.HEADER_BYTES)
    except errors.DeviceError as exc:
        problems.append(exc)
        return b""


def check_header(
    header: AreaHeader, superblock: sb.Superblock | None, data_start_bytes: int, path: str
) -> None:
    """Raise `ForeignError` if the cluster area belongs to another array or device, and
    `DamagedError` if the area overlaps the data."""
    location = errors.DeviceLocation(path, header.area.header_offset_bytes(header.copy_index))
    if header.area.end_bytes > data_start_bytes:
        raise errors.DamagedError(
            location,
            f"cluster area ends at byte {header.area.end_bytes}, data start at {data_start_bytes}",
            "do not write to this member; its superblock or header is from another device",
        )
    if superblock is None:
        return
    if header.array_uuid != superblock.set_uuid:
        raise errors.ForeignError(
            location,
            f"cluster area of array {sb.md_uuid(header.array_uuid)}, but superblock of "
            f"{sb.md_uuid(superblock.set_uuid)}",
            "left over from an earlier array; it is ignored",
        )
    if header.device_uuid != superblock.device_uuid:
        raise errors.ForeignError(
            location,
            f"cluster area of device {sb.md_uuid(header.device_uuid)}, but superblock of "
            f"{sb.md_uuid(superblock.device_uuid)}",
            "one of them was copied from another device",
        )


def _read_rings(
    device: DeviceReader, header: AreaHeader, problems: list[errors.MetadataError]
) -> tuple[Ring, ...]:
    rings = []
    for voter_index in range(header.area.ring_count):
        raw = read_ring(device, header.area.ring_offset_bytes(voter_index), problems)
        ring = decode_ring(raw, voter_index, header, device.path)
        if ring.records or ring.problems:
            rings.append(ring)
    return tuple(rings)


def read_ring(
    device: DeviceReader, offset_bytes: int, problems: list[errors.MetadataError]
) -> bytes:
    """Read a commit ring. After an error, read record by record, with zeros for unreadable ones."""
    try:
        return device.read(offset_bytes, layout.RING_BYTES)
    except errors.MetadataError:
        pieces = []
    for at in range(offset_bytes, offset_bytes + layout.RING_BYTES, layout.RECORD_BYTES):
        try:
            pieces.append(device.read(at, layout.RECORD_BYTES))
        except errors.MetadataError as exc:
            problems.append(exc)
            pieces.append(bytes(layout.RECORD_BYTES))
    return b"".join(pieces)


def group_members(
    members: Sequence[ScannedDevice],
    damaged: Sequence[ScannedDevice] = (),
    known_version: tuple[int, int] | None = None,
) -> ArrayMembers:
    """Compare the members of one array to find out which are up to date.

    `known_version` is the newest commit version that existed before the members were read.
    """
    pairs = [(device, device.superblock) for device in members if device.superblock is not None]
    freshest, newest = max(pairs, key=lambda pair: pair[1].events)
    newest_version = max(device.newest_version for device in (*members, *damaged))
    required_version = (
        newest_version if known_version is None else min(newest_version, known_version)
    )
    problems = (*_duplicate_device_errors(pairs), *_mixed_cluster_errors((*members, *damaged)))
    usable, outdated = [], []
    for device, superblock in pairs:
        problem = _why_unusable(device, superblock, freshest, newest, required_version)
        if problem is None:
            usable.append(device)
        else:
            outdated.append(problem)
    return ArrayMembers(
        newest.set_uuid,
        tuple(members),
        freshest,
        tuple(usable),
        tuple(outdated),
        problems,
        required_version,
        tuple(damaged),
    )


def _duplicate_device_errors(
    pairs: Sequence[tuple[ScannedDevice, sb.Superblock]],
) -> list[errors.MetadataError]:
    """Report paths that share a device UUID. They are clones or two paths to the same disk."""
    first: dict[UUID, str] = {}
    problems: list[errors.MetadataError] = []
    for device, superblock in pairs:
        other = first.setdefault(superblock.device_uuid, device.path)
        if other != device.path:
            problems.append(
                errors.ForeignError(
                    errors.DeviceLocation(device.path, sb.SUPER_OFFSET_BYTES),
                    f"same device UUID {sb.md_uuid(superblock.device_uuid)} as {other}",
                    duplicate_device_advice(other, device.path),
                )
            )
    return problems


def _mixed_cluster_errors(members: Sequence[ScannedDevice]) -> list[errors.MetadataError]:
    """Report members of another cluster, such as those that were absent during an adoption."""
    headers = [(device, device.header) for device in members if device.header is not None]
    return [
        errors.ForeignError(
            errors.DeviceLocation(device.path, header.area.header_offset_bytes(header.copy_index)),
            f"cluster area of {cluster_label(header)}, {headers[0][0].path} has one of "
            f"{cluster_label(headers[0][1])}",
            "find out which cluster owns the array before either writes to it",
        )
        for device, header in headers
        if header.cluster_uuid != headers[0][1].cluster_uuid
    ]


def cluster_label(header: AreaHeader) -> str:
    return f"cluster {header.cluster_name!r} ({header.cluster_uuid})"


def newest_record(array: ArrayMembers, lane: Lane) -> RingRecord | None:
    """Return the newest cluster commit or array commit (see `lane`) in any member's commit rings.

    The result is only a hint, since a quorum may never have stored that commit.
    """
    rings = (ring for device in array.all_members for ring in device.rings)
    newest = (record for ring in rings if (record := ring.newest(lane)) is not None)
    return max(newest, key=lambda record: record.version, default=None)


def _why_unusable(
    device: ScannedDevice,
    superblock: sb.Superblock,
    freshest: ScannedDevice,
    newest: sb.Superblock,
    required_version: tuple[int, int],
) -> errors.MetadataError | None:
    """Return why `device` cannot be assembled with `freshest`, the most recent member, or None."""
    location = errors.DeviceLocation(device.path, sb.SUPER_OFFSET_BYTES)
    if marks_as_failed(newest, superblock) and marks_as_failed(superblock, newest):
        return errors.ForkedError(
            location,
            f"this member and {freshest.path} mark each other as failed",
            "each may hold writes that the other lacks: keep both, and copy what you need from one "
            "before it is re-added",
        )
    if superblock.events + EVENT_MARGIN < min(
        newest.events, required_version[0] << 32 | required_version[1]
    ):
        return errors.StaleError(
            location,
            f"events {_format_events(superblock)} are behind {_format_events(newest)} "
            f"on {freshest.path}",
            "its data is out of date; re-add it to recover it",
        )
    if marks_as_failed(newest, superblock):
        return errors.StaleError(
            location,
            f"{freshest.path} says this member (number {superblock.dev_number}) has failed",
            "re-add it to recover it",
        )
    differing = [
        name for name in _ARRAY_WIDE_FIELDS if getattr(superblock, name) != getattr(newest, name)
    ]
    if differing:
        return errors.ForeignError(
            location,
            f"same array UUID as {freshest.path}, but a different {', '.join(differing)}",
            "one of them belongs to another array or was altered; mdadm would not assemble them",
        )
    return None


def marks_as_failed(reporter: sb.Superblock, subject: sb.Superblock) -> bool:
    """Return whether `subject` claims an active role, but has none in `reporter.dev_roles`.

    md records an absent member as a spare, or as faulty before Linux 4.13 (md.c, `super_1_sync`).
    So any value other than an active role counts as failed, as in mdadm (Assemble.c, `devmap`).
    """
    number = subject.dev_number
    known = reporter.dev_roles[number] if number < len(reporter.dev_roles) else sb.ROLE_FAULTY
    return known > sb.ROLE_MAX >= subject.role


def _format_events(superblock: sb.Superblock) -> str:
    if superblock.has_guard_bit:
        return f"{superblock.events} (term {superblock.term}, seq {superblock.seq})"
    return str(superblock.events)
