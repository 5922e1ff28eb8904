"""Read-only scans of a device's metadata, exclusive locks, and the list of devices to scan."""

import errno
import os
import re
import stat
from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass
from functools import cache
from glob import iglob
from itertools import islice
from uuid import UUID

from mdcluster.config.settings import PARTITIONS
from mdcluster.core.model.cluster import (
    ArrayEntry,
)
from mdcluster.core.model.ids import ArrayId, CommitVersion, DeviceId
from mdcluster.core.model.ranges import Ranges
from mdcluster.core.rules.copies.twins import Twin
from mdcluster.host import disk_io
from mdcluster.host.blockdev import DiskIdentity
from mdcluster.members.discovery import disks
from mdcluster.members.discovery.signatures import (
    describe_contents,
    tail_signature_offset,
    witness_id,
)
from mdcluster.members.errors import MembersError
from mdcluster.members.nonce_format import (
    NONCE_READ,
    Nonce,
    changed_since_nonce,
    read_nonce,
    why_plain_member_unusable,
)
from mdcluster.members.verification import is_delayed_release
from mdcluster.metadata import errors
from mdcluster.metadata.cluster_area import AreaHeader, may_belong_to_member
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.scan import MAX_DEVICES, MEMBER_READS, read_header_copies, read_open_member
from mdcluster.metadata.superblock import Superblock

_GLOB_CHARACTERS = re.compile(r"[*?\[]")
_DAMAGED_METADATA = "damaged md metadata"


@dataclass(frozen=True, slots=True)
class DeviceScan:
    """The result of scanning one device. Text fields are '' if they do not apply."""

    path: str
    identity: DiskIdentity | None = None
    size_bytes: int = 0
    superblock: Superblock | None = None
    header: AreaHeader | None = None
    nonce: Nonce | None = None
    changed_since_nonce: bool = False  # whether the disk's start changed after it got its nonce
    md_problem: str = ""  # describes md metadata that is damaged or has an unsupported version
    foreign_data: str = ""  # describes other data on the device, such as a file system
    problem: str = ""  # why the device cannot be used at all
    stable_path: str = ""  # a path that is valid on all hosts; set only for devices a user named
    block_bytes: int = 512  # the smallest possible write
    other_cluster: str = ""  # the cluster that owns the device, if that is not this cluster
    witness_id: str = ""  # set if the device is a shared disk that serves as a witness
    has_delayed_release: bool = False  # A deposed writer's delayed --release cleared the guard bit.
    tail_signature_offset: int | None = None  # of a foreign signature in the disk's last MiB
    lost_header: bool = False  # whether the cluster area's header is gone, but not the superblock
    last_commit: ArrayEntry | None = None  # from the rings; set by `MemberDisks.with_history`
    is_old_copy: bool = False  # whether the disk is an old copy of an in-sync member
    device: DeviceId | None = None  # always replaced by the device UUID in the superblock
    twin: Twin | None = None  # set by `MemberDisks.look` if other disks have this device UUID

    def __post_init__(self) -> None:
        device = None if self.superblock is None else str(self.superblock.device_uuid)
        object.__setattr__(self, "device", device)

    @property
    def device_id_if_superblock_torn(self) -> DeviceId | None:
        """The unverified device UUID from the cluster area, if the superblock is damaged."""
        if self.header is None or self.md_problem != _DAMAGED_METADATA:
            return None
        return DeviceId(str(self.header.device_uuid))

    @property
    def ids_if_overwritten(self) -> tuple[ArrayId, DeviceId] | None:
        """The (array, device) IDs of a member whose superblock or cluster area was overwritten."""
        if self.superblock is not None and self.lost_header:
            return _array_and_device_ids(self.superblock.set_uuid, self.superblock.device_uuid)
        if self.superblock is not None or self.header is None or self.other_cluster:
            return None
        return _array_and_device_ids(self.header.array_uuid, self.header.device_uuid)

    @property
    def unreadable(self) -> Ranges:
        """The array sectors that may hold poison on this disk, according to its last commit."""
        return self.last_commit.state.unreadable if self.last_commit else ()

    @property
    def device_id_in_nonce(self) -> DeviceId | None:
        """The device UUID in a valid nonce, which identifies a member without a superblock yet."""
        if self.nonce is None or self.changed_since_nonce:
            return None
        return (
            DeviceId(str(self.nonce.device)) if self.md_problem in ("", _DAMAGED_METADATA) else None
        )

    @property
    def is_claimed(self) -> bool:
        """Whether a cluster has written a nonce to the device, but no superblock yet."""
        return self.nonce is not None and not self.changed_since_nonce

    @property
    def plain_md_problem(self) -> str | None:
        """Why the cluster must not use this disk, if its superblock lacks the guard bit."""
        if self.superblock is None or self.superblock.has_guard_bit or self.has_delayed_release:
            return None
        return why_plain_member_unusable(
            self.nonce if self._nonce_matches_superblock else None, self.changed_since_nonce
        )

    @property
    def written_by_mdadm(self) -> bool:
        """Whether mdadm wrote to the disk during an unfinished adoption, so it may be newer."""
        return bool(self.plain_md_problem) and self._nonce_matches_superblock

    @property
    def _nonce_matches_superblock(self) -> bool:
        superblock, nonce = self.superblock, self.nonce
        ids = None if superblock is None else (superblock.set_uuid, superblock.device_uuid)
        return nonce is not None and (nonce.array, nonce.device) == ids

    @property
    def array(self) -> ArrayId | None:
        return None if self.superblock is None else ArrayId(str(self.superblock.set_uuid))

    @property
    def member_ids(self) -> tuple[ArrayId, DeviceId] | None:
        """The (array, device) IDs in the disk's mdcluster metadata, or None if it has none."""
        found: AreaHeader | Nonce | None = self.header or self.nonce
        if self.superblock is not None:
            ids = self.superblock.set_uuid, self.superblock.device_uuid
            return (
                _array_and_device_ids(*ids)
                if self.superblock.has_guard_bit or self.has_delayed_release
                else None
            )
        if isinstance(found, Nonce):
            return _array_and_device_ids(found.array, found.device)
        return (
            _array_and_device_ids(found.array_uuid, found.device_uuid)
            if found is not None
            else None
        )

    @property
    def version(self) -> CommitVersion | None:
        return (
            None
            if self.superblock is None
            else CommitVersion.from_event_count(self.superblock.events)
        )


def _array_and_device_ids(array: UUID, device: UUID) -> tuple[ArrayId, DeviceId]:
    return ArrayId(str(array)), DeviceId(str(device))


def identity_of(path: str) -> DiskIdentity:
    """Return the disk's identity. Raise MembersError unless it is a block device or a file."""
    try:
        status = os.stat(path)
    except (OSError, ValueError) as error:
        why = error.strerror if isinstance(error, OSError) else str(error)
        raise MembersError(f"{path}: cannot be opened: {why}") from None
    if stat.S_ISBLK(status.st_mode):
        return 0, status.st_rdev
    if stat.S_ISREG(status.st_mode):
        return status.st_dev, status.st_ino
    raise MembersError(f"{path}: is neither a block device nor a regular file")


def scan_device(path: str, *, probe: bool = True) -> DeviceScan:
    """Scan a device, reporting errors in `problem`. `probe` adds a slow search for file systems."""
    try:
        identity = identity_of(path)
        with DeviceReader(path, (*MEMBER_READS, NONCE_READ)) as device:
            scanned_device = read_open_member(device, with_rings=False)
            md_problem = (
                ""
                if scanned_device.superblock is not None
                else _md_problem(scanned_device.problems) or ""
            )
            nonce = read_nonce(device, scanned_device.superblock)
            used_since = changed_since_nonce(device, nonce)
            may_be_foreign = probe and not md_problem and scanned_device.superblock is None
            foreign = describe_contents(device) if may_be_foreign else ""
            unknown = probe and scanned_device.superblock is None and bool(foreign or md_problem)
            tail_bytes = tail_signature_offset(device) if unknown else None
            block_bytes = device.block_bytes
            lost_header = scanned_device.header is None and _lacks_header(
                device, scanned_device.superblock
            )
            witness = (
                witness_id(device) if not md_problem and scanned_device.superblock is None else ""
            )
    except MembersError as error:
        return DeviceScan(path, problem=str(error))
    except errors.MetadataError as error:
        return DeviceScan(path, identity, problem=str(error))
    return DeviceScan(
        path,
        identity,
        scanned_device.size_bytes,
        scanned_device.superblock,
        scanned_device.header,
        nonce,
        used_since,
        md_problem,
        foreign,
        block_bytes=block_bytes,
        witness_id=witness,
        has_delayed_release=is_delayed_release(
            path, scanned_device.superblock, scanned_device.header, used_since
        ),
        tail_signature_offset=tail_bytes,
        lost_header=lost_header,
    )


def _lacks_header(device: DeviceReader, superblock: Superblock | None) -> bool:
    if superblock is None or not superblock.has_guard_bit:
        return False
    copies = device.read_stable(lambda: read_header_copies(device, []))
    return not may_belong_to_member(copies, superblock.set_uuid, superblock.device_uuid)


def _md_problem(problems: Sequence[errors.MetadataError]) -> str | None:
    """Describe a superblock that exists but is damaged or unsupported."""
    for problem in problems:
        if isinstance(problem, errors.UnsupportedError):
            return problem.what
        if not isinstance(problem, errors.NoSuperblockError | errors.NoAreaError):
            return _DAMAGED_METADATA
    return None


class ExclusiveLock:
    """An exclusive (O_EXCL) lock that keeps md, mount and mkfs on this host off a block device."""

    def __init__(self, fd: int = -1) -> None:
        self._fd = fd
        self.released = False

    def release(self) -> None:
        self.released = True
        fd, self._fd = self._fd, -1
        if fd >= 0:
            disk_io.close(fd)

    def __del__(self) -> None:
        """Release an abandoned lock, such as a lock acquired after its caller timed out."""
        self.release()


def lock_exclusive(path: str) -> ExclusiveLock:
    """Lock a block device with O_EXCL on this host. For a regular file, return a dummy lock.

    Without the lock, each close after a write triggers udev, which assembles plain md members.
    Raise MembersError if the device is mounted, in an array, or locked by a daemon.
    """
    try:
        if not stat.S_ISBLK(os.stat(path).st_mode):
            return ExclusiveLock()
        return ExclusiveLock(disk_io.open_disk(path, os.O_RDONLY | os.O_EXCL))
    except OSError as error:
        if error.errno == errno.EBUSY:
            text = f"{path}: Device or resource busy (mounted, or in use by an array)"
            if disks.is_multipath_path(disks.multipath_wwids(), identity_of(path)[1]):
                text = f"{path} is one path of a multipath device; name the map (multipath -ll)"
            raise MembersError(text) from None
        raise MembersError(f"{path}: cannot be opened: {error.strerror}") from None


def candidate_paths(
    patterns: Iterable[str], hints: Iterable[str] = (), skip: Container[DiskIdentity] = ()
) -> tuple[str, ...]:
    """Return up to `MAX_DEVICES` paths to scan: the `hints`, then the matches of `patterns`.

    Each device appears once. Devices that multipath or other device-mapper targets use are omitted.
    """
    found: dict[DiskIdentity, str] = {}
    names, wwids = [*hints], cache(disks.multipath_wwids)
    for pattern in patterns:
        names += islice(_expand_pattern(pattern), MAX_DEVICES)
    for name in dict.fromkeys(names):
        if len(found) >= MAX_DEVICES:
            break
        try:
            identity = identity_of(name)
        except MembersError:
            continue  # The name is a directory or a socket, or was just removed.
        if identity in found or identity in skip:
            continue
        if identity[0] != 0 or not (
            disks.is_hidden_by_device_mapper(identity[1])
            or (not disks.is_mapped(identity[1]) and disks.is_multipath_path(wwids(), identity[1]))
        ):
            found[identity] = name
    return tuple(found.values())


def _expand_pattern(pattern: str) -> list[str]:
    if pattern == PARTITIONS:
        return list(disks.list_partitions())
    if _GLOB_CHARACTERS.search(pattern):
        return sorted(islice(iglob(pattern), MAX_DEVICES))
    if os.path.isdir(pattern):
        try:
            return sorted(os.path.join(pattern, name) for name in os.listdir(pattern))
        except OSError:
            return []
    return [pattern]
