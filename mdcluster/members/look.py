"""What stands on one device: read once, without opening anything for writing."""

import errno
import os
import re
import stat
from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass, field
from glob import iglob
from itertools import islice
from uuid import UUID

from mdcluster.config.settings import PARTITIONS
from mdcluster.core.model import ArrayId, ArrayState, DeviceId, Entry, Stamp
from mdcluster.core.ranges import Ranges
from mdcluster.members.disks import is_covered, is_path_of, listed, multipath_wwids
from mdcluster.members.errors import MembersError
from mdcluster.members.nonceblock import (
    Nonce,
    plain_problem,
    read_nonce,
    was_used_since,
)
from mdcluster.members.proof import is_late_release
from mdcluster.members.signatures import contents, tail_signature_bytes, witness_id
from mdcluster.metadata.cluster_area import Header, has_header_of
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import (
    MetadataError,
    NoAreaError,
    NoSuperblockError,
    UnsupportedError,
)
from mdcluster.metadata.scan import MAX_DEVICES, header_copies, read_member
from mdcluster.metadata.superblock import Superblock

Identity = tuple[int, int]
"""What a path leads to: (device, inode) of a file, (0, device number) of a block device."""

_GLOB = re.compile(r"[*?\[]")
_DAMAGED = "damaged md metadata"


@dataclass(frozen=True, slots=True)
class Look:
    """One device as read now. problem: why it cannot be used at all ('' if it can).

    everywhere: of one that a user named: what leads to it on other hosts, too. used_since: what
    stands before the nonce has changed since that was written. in_md: of a device that is, or was,
    a member of an md array that cannot be read further: what that is. foreign: another use that it
    seems to have ('' if none). block_bytes: the least that can be written at once.
    other_cluster: its owner, if that is a cluster other than the one whose registry has read it.
    """

    path: str
    identity: Identity | None = None
    size_bytes: int = 0
    superblock: Superblock | None = None
    header: Header | None = None
    nonce: Nonce | None = None
    used_since: bool = False
    in_md: str = ""
    foreign: str = ""
    problem: str = ""
    everywhere: str = ""
    block_bytes: int = 512
    other_cluster: str = ""
    witness: str = ""  # its ID, if it is a quorum disk
    late_release: bool = False  # its superblock is plain only because of a late write
    tail_signature_bytes: int | None = None  # where `foreign` has one near the end
    lost_header: bool = False  # it has a cluster's superblock, but something replaced the header
    last_commit: Entry | None = None  # in its rings; read only where the superblock may mislead
    outdated: bool = False  # a member in sync that lacks a commit which was written to it
    device: DeviceId | None = field(init=False, default=None)  # the UUID in the superblock

    def __post_init__(self) -> None:
        if self.superblock is not None:
            object.__setattr__(self, "device", str(self.superblock.device_uuid))

    @property
    def torn(self) -> DeviceId | None:
        """The device whose superblock is damaged, by its cluster area: to be proved."""
        if self.header is None or self.in_md != _DAMAGED:
            return None
        return DeviceId(str(self.header.device_uuid))

    @property
    def overwritten(self) -> tuple[ArrayId, DeviceId] | None:
        """The member that it is, while something else replaced its superblock or its header."""
        if self.superblock is not None and self.lost_header:
            return _ids(self.superblock.set_uuid, self.superblock.device_uuid)
        if self.superblock is not None or self.header is None or self.other_cluster:
            return None
        return _ids(self.header.array_uuid, self.header.device_uuid)

    @property
    def unreadable(self) -> Ranges:
        """The sectors of the array where it may hold filler, by its last commit."""
        state = self.last_commit.state if self.last_commit else None
        return state.unreadable if isinstance(state, ArrayState) else ()

    @property
    def taken_for(self) -> DeviceId | None:
        """The device that it was marked as, where all hosts died before it had its superblock: to
        be proved. Not if anything else was done with it since."""
        if self.nonce is None or self.used_since:
            return None
        return DeviceId(str(self.nonce.device)) if self.in_md in ("", _DAMAGED) else None

    @property
    def is_claimed(self) -> bool:
        """Whether a cluster has marked it for a takeover, and has not written its superblock."""
        return self.nonce is not None and not self.used_since

    @property
    def plain(self) -> str:
        """Why its plain superblock makes it no member of the cluster ('' if it is none)."""
        if self.superblock is None or self.superblock.guarded or self.late_release:
            return ""
        return plain_problem(self.nonce if self._marked_as_itself else None, self.used_since)

    @property
    def written_by_mdadm(self) -> bool:
        """Whether that has used it since a cluster was about to take it in: what was written then
        may be nowhere else."""
        return bool(self.plain) and self._marked_as_itself

    @property
    def _marked_as_itself(self) -> bool:
        of, nonce = self.superblock, self.nonce
        ids = None if of is None else (of.set_uuid, of.device_uuid)
        return nonce is not None and (nonce.array, nonce.device) == ids

    @property
    def array(self) -> ArrayId | None:
        """The array UUID in the superblock."""
        return None if self.superblock is None else ArrayId(str(self.superblock.set_uuid))

    @property
    def left_by(self) -> tuple[ArrayId, DeviceId] | None:
        """The member that it is, or was, by what a cluster has left on it; None for a plain one."""
        found: Header | Nonce | None = self.header or self.nonce
        if self.superblock is not None:
            ids = self.superblock.set_uuid, self.superblock.device_uuid
            return _ids(*ids) if self.superblock.guarded or self.late_release else None
        if isinstance(found, Nonce):
            return _ids(found.array, found.device)
        return _ids(found.array_uuid, found.device_uuid) if found is not None else None

    @property
    def stamp(self) -> Stamp | None:
        """The stamp in the superblock."""
        return None if self.superblock is None else Stamp.of_events(self.superblock.events)


def _ids(array: UUID, device: UUID) -> tuple[ArrayId, DeviceId]:
    return ArrayId(str(array)), DeviceId(str(device))


def identity_of(path: str) -> Identity:
    """MembersError unless it is a block device or a regular file."""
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


def look(path: str, *, probe: bool = True) -> Look:
    """Read a device. Raises nothing: what is wrong is in the result.

    probe: fill in `foreign`, which takes dozens of reads; a scan for members does not need it.
    """
    try:
        identity = identity_of(path)
        member = read_member(path, with_rings=False)
        in_md = "" if member.superblock is not None else _of_md(member.problems)
        with DeviceReader(path) as device:
            nonce = read_nonce(device, member.superblock)
            used_since = was_used_since(device, nonce)
            foreign = contents(device) if probe and not in_md and member.superblock is None else ""
            unknown = probe and member.superblock is None and bool(foreign or in_md)
            tail_bytes = tail_signature_bytes(device) if unknown else None
            block_bytes = device.block_bytes
            lost_header = member.header is None and _lacks_header(device, member.superblock)
            witness = witness_id(device) if not in_md and member.superblock is None else ""
    except MembersError as error:
        return Look(path, problem=str(error))
    except MetadataError as error:
        return Look(path, identity, problem=str(error))
    return Look(
        path,
        identity,
        member.size_bytes,
        member.superblock,
        member.header,
        nonce,
        used_since,
        in_md,
        foreign,
        block_bytes=block_bytes,
        witness=witness,
        late_release=is_late_release(path, member.superblock, member.header, used_since),
        tail_signature_bytes=tail_bytes,
        lost_header=lost_header,
    )


def _lacks_header(device: DeviceReader, superblock: Superblock | None) -> bool:
    if superblock is None or not superblock.guarded:
        return False
    copies = device.read_steady(lambda: header_copies(device, []))
    return not has_header_of(copies, superblock.set_uuid, superblock.device_uuid)


def _of_md(problems: Sequence[MetadataError]) -> str:
    """A superblock that is there but cannot be read: damaged, cut short, of another version."""
    for problem in problems:
        if isinstance(problem, UnsupportedError):
            return problem.what
        if not isinstance(problem, NoSuperblockError | NoAreaError):
            return _DAMAGED
    return ""


class Hold:
    """A block device that stock md, mount and the like cannot take while this is held."""

    def __init__(self, fd: int = -1) -> None:
        self._fd = fd
        self.released = False

    def release(self) -> None:
        """More than once does no harm."""
        self.released = True
        fd, self._fd = self._fd, -1
        if fd >= 0:
            os.close(fd)

    def __del__(self) -> None:
        """One that came too late for whoever wanted it would keep the device for ever."""
        self.release()


def hold(path: str) -> Hold:
    """Keep a block device from others on this host; nothing to hold for a file.

    Each close of a device that was written makes udev look at it, and mdadm take what looks
    like a plain member. MembersError if it is mounted, in an array, or claimed by a daemon.
    """
    try:
        if not stat.S_ISBLK(os.stat(path).st_mode):
            return Hold()
        return Hold(os.open(path, os.O_RDONLY | os.O_EXCL | os.O_CLOEXEC))
    except OSError as error:
        if error.errno == errno.EBUSY:
            text = f"{path}: Device or resource busy (mounted, or in use by an array)"
            if is_path_of(multipath_wwids(), identity_of(path)[1]):
                text = f"{path} is one path of a multipath device; name the map (multipath -ll)"
            raise MembersError(text) from None
        raise MembersError(f"{path}: cannot be opened: {error.strerror}") from None


def candidates(
    patterns: Iterable[str], hints: Iterable[str] = (), skip: Container[Identity] = ()
) -> tuple[str, ...]:
    """Existing devices: the hints, then what globs match and directories hold, or PARTITIONS lists;
    at most MAX_DEVICES, each once however many names it has, and none below another one."""
    found: dict[Identity, str] = {}
    names, wwids = [*hints], multipath_wwids()
    for pattern in patterns:
        names += islice(_expand(pattern), MAX_DEVICES)
    for name in dict.fromkeys(names):
        if len(found) >= MAX_DEVICES:
            break
        try:
            identity = identity_of(name)
        except MembersError:
            continue  # a directory, a socket, a name just removed
        if identity in found or identity in skip:
            continue
        if identity[0] != 0 or not (is_covered(identity[1]) or is_path_of(wwids, identity[1])):
            found[identity] = name
    return tuple(found.values())


def _expand(pattern: str) -> list[str]:
    if pattern == PARTITIONS:
        return list(listed())
    if _GLOB.search(pattern):
        return sorted(islice(iglob(pattern), MAX_DEVICES))
    if os.path.isdir(pattern):
        try:
            return sorted(os.path.join(pattern, name) for name in os.listdir(pattern))
        except OSError:
            return []
    return [pattern]
