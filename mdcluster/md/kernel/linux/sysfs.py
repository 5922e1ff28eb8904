"""Access to md's sysfs attributes, with readable error messages.

Each array has a directory /sys/block/NAME/md (Documentation/admin-guide/md.rst; md_default_attrs
and rdev_default_attrs in md.c). Sizes are in sectors of 512 bytes, except for KiB in
`component_size` and `dev-*/size`, and bytes in `chunk_size` and `bitmap/chunksize`.

Reads take no md lock. Most writes take `reconfig_mutex`, and may wait for its holder or for the I/O
that they drain. Write only from a worker thread that can be abandoned.
"""

import errno
import os
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Final

from mdcluster.host import earlier_writes, helper, nvme, syscalls
from mdcluster.md.results import DriverError

SYS: Final = Path("/sys")
READ_BYTES_MAX: Final = 1 << 16
"""A read size above any kernel's page size. sysfs returns at most one page."""

_UNREACHABLE_STATES: Final = frozenset(
    ("blocked", "created-blocked", "offline", "transport-offline", "resetting", "connecting")
)
"""The states in which a SCSI disk (scsi_sysfs.c) or an NVMe controller cannot be reached."""

_ADVICE: Final = {
    errno.EBUSY: "it is in use, or an operation is in progress",
    errno.EINVAL: "the kernel rejected the value",
    errno.ENOENT: "it does not exist: the array was stopped, or this kernel's md lacks it",
    errno.EACCES: "run as root",
    errno.EPERM: "run as root",
    errno.ENODEV: "the array is being stopped",
    errno.EEXIST: "it already exists",
    errno.ENOSPC: "no space left",
}


class SysfsError(DriverError):
    def __init__(self, path: Path, value: str | None, error: OSError) -> None:
        self.errno = error.errno or 0
        self.attribute = path.name
        action = "read" if value is None else f"set to {value!r}"
        why = error.strerror or str(error)
        code = errno.errorcode.get(self.errno, str(self.errno))
        advice = _ADVICE.get(self.errno)
        super().__init__(
            f"{path} cannot be {action}: {why} ({code})" + (f"; {advice}" if advice else "")
        )


@lru_cache(maxsize=4096)
def _cached_join(folder: Path, name: str) -> Path:
    """Join a path. The result is cached, because joining takes longer than reading an attribute."""
    return folder / name


def read_attribute(path: Path) -> str:
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            return os.read(fd, READ_BYTES_MAX).decode("ascii", "replace").strip()
        finally:
            os.close(fd)
    except OSError as error:
        raise SysfsError(path, None, error) from None


def set_writable(path: Path, on: bool) -> None:
    """Allow or forbid writes to an attribute. sysfs enforces this for root (kernfs_fop_open)."""
    try:
        path.chmod(0o644 if on else 0o444)
    except OSError as error:
        raise SysfsError(path, "writable" if on else "read-only", error) from None


def write_attribute(path: Path, value: str | int) -> None:
    """Write `value` in a single write(2), as sysfs requires, or raise SysfsError."""
    text = str(value)
    try:
        helper.call(syscalls.write, str(path), text.encode("ascii"), writes_to=[str(path)])
    except OSError as error:
        raise SysfsError(path, text, error) from None


@dataclass(frozen=True, slots=True)
class MemberDir:
    """One member's sysfs directory, `md/dev-NAME`."""

    path: Path

    @property
    def name(self) -> str:
        return self.path.name.removeprefix("dev-")

    def read(self, attribute: str) -> str:
        return read_attribute(_cached_join(self.path, attribute))

    def write(self, attribute: str, value: str | int) -> None:
        write_attribute(_cached_join(self.path, attribute), value)

    @property
    def flags(self) -> frozenset[str]:
        return frozenset(self.read("state").split(",")) - {""}

    @property
    def slot(self) -> int:
        """The member's role, or -1 if it has none."""
        text = self.read("slot")
        return int(text) if text.isdecimal() else -1

    @property
    def unacknowledged_bad_blocks(self) -> tuple[tuple[int, int], ...]:
        """The (first sector, length) of each error for which md still blocks writes."""
        return _parse_extents(self.read("unacknowledged_bad_blocks"))

    @property
    def bad_blocks(self) -> tuple[tuple[int, int], ...]:
        """The (first sector, length) of each range that md avoids, acknowledged or not."""
        return _parse_extents(self.read("bad_blocks"))

    @property
    def errors(self) -> int:
        """The number of read errors that md has corrected by rewriting the block from a mirror."""
        return _parse_number(self.read("errors"))

    @property
    def recovery_start_sectors(self) -> int | None:
        """The sector below which the member's data is valid, or None if all of it is valid."""
        text = self.read("recovery_start")
        return None if text == "none" else _parse_number(text)

    @property
    def block_dir(self) -> Path:
        """The member's sysfs directory as a block device, which has `stat` and `inflight`."""
        return _cached_join(self.path, "block")

    @property
    def is_gone(self) -> bool:
        """Whether the disk was pulled or unmapped. md still lists such a disk as a member."""
        return not self.block_dir.exists()

    @property
    def has_no_path(self) -> bool:
        """Whether the disk's transport is blocked on all paths. Its requests then wait in a queue,
        and do not count as in flight (block/blk-mq.c, blk_mq_check_inflight)."""
        return _has_no_path(self.block_dir)

    def enable_iostats(self) -> None:
        """Turn on `queue/iostats`. The driver needs it to see I/O in flight and sync progress."""
        for directory in (self.block_dir, self.block_dir / ".."):
            with suppress(SysfsError):
                if read_attribute(directory / "queue/iostats") == "0":
                    write_attribute(directory / "queue/iostats", 1)
                return

    @property
    def in_flight(self) -> tuple[int, int]:
        """The device's outstanding reads and writes, from all users on this host."""
        reads, writes, *_ = (*self._read_counters("inflight"), 0, 0)
        return reads, writes

    @property
    def writes_in_flight(self) -> int:
        return self.in_flight[1]

    @property
    def completed_requests(self) -> int:
        counted = self._read_counters("stat")
        return sum(counted[n] for n in (0, 4, 11, 15) if n < len(counted))

    @property
    def sectors_transferred(self) -> int:
        """The sectors read and written since boot, by all users on this host."""
        counted = self._read_counters("stat")
        return counted[2] + counted[6] if len(counted) > 6 else 0

    @property
    def sectors_written(self) -> int:
        counted = self._read_counters("stat")
        return counted[6] if len(counted) > 6 else 0

    @property
    def has_iostats(self) -> bool:
        """Whether the kernel keeps I/O statistics for the device. Multipath NVMe disks have none on
        Linux 6.1, and their partitions never do. Every disk is read before it is attached, so a
        count of 0 means no statistics. Error gates start at 0, but always have statistics."""
        return self.sectors_transferred > 0 or (self.block_dir / "dm").exists()

    def _read_counters(self, attribute: str) -> list[int]:
        return _read_numbers(_cached_join(self.block_dir, attribute))


@dataclass(frozen=True, slots=True)
class ArrayDir:
    """One array's sysfs directory, `/sys/block/NAME/md`."""

    name: str
    root: Path = SYS

    @property
    def path(self) -> Path:
        return _cached_join(self.root, f"block/{self.name}/md")

    def exists(self) -> bool:
        return self.path.is_dir()

    def read(self, attribute: str) -> str:
        return read_attribute(_cached_join(self.path, attribute))

    def write(self, attribute: str, value: str | int) -> None:
        write_attribute(_cached_join(self.path, attribute), value)

    @property
    def state(self) -> str:
        return self.read("array_state")

    @property
    def has_earlier_move(self) -> bool:
        """Whether an earlier daemon's move of the suspended range has yet to take effect. Linux 6.1
        shows the new range only once the I/O has drained, and a kill does not end that wait."""
        bounds = (str(self.path / name) for name in ("suspend_lo", "suspend_hi"))
        return any(map(earlier_writes.is_pending, bounds))

    @property
    def suspended_sectors(self) -> tuple[int, int]:
        return _parse_number(self.read("suspend_lo")), _parse_number(self.read("suspend_hi"))

    @property
    def resync_start_sectors(self) -> int | None:
        """The sector below which all members are equal, or None if they are equal everywhere."""
        text = self.read("resync_start")
        return None if text == "none" else _parse_number(text)

    @property
    def sync_completed_sectors(self) -> int | None:
        """The position up to which the sync is complete, or None if no sync is running."""
        word = self.read("sync_completed").split("/")[0].strip()
        return int(word) if word.isdecimal() else None

    @property
    def has_io_in_flight(self) -> bool:
        return any(_read_numbers(self.path.parent / "inflight"))

    @property
    def writes_in_flight(self) -> int:
        return sum(_read_numbers(self.path.parent / "inflight")[1:])

    @property
    def request_counts(self) -> tuple[list[int], list[int]]:
        """The applications' completed [reads, writes], and their [reads, writes] in flight."""
        stat = [*_read_numbers(_cached_join(self.path, "../stat")), *[0] * 9]
        in_flight = [*_read_numbers(self.path.parent / "inflight"), 0, 0] if stat[8] else [0, 0]
        return [stat[0], stat[4]], in_flight[:2]

    @property
    def write_count(self) -> int | None:
        """The number of writes that md has completed, or None if statistics are switched off."""
        counted = _read_numbers(_cached_join(self.path, "../stat"))
        if counted and any(_read_numbers(_cached_join(self.path, "../queue/iostats"))):
            return counted[4]
        return None

    def member(self, name: str) -> MemberDir:
        return MemberDir(self.path / f"dev-{name}")

    def members(self) -> Iterator[MemberDir]:
        try:
            names = sorted(n for n in os.listdir(self.path) if n.startswith("dev-"))
        except OSError as error:
            raise SysfsError(self.path, None, error) from None
        for name in names:
            yield MemberDir(self.path / name)


def block_name(number: tuple[int, int], root: Path = SYS) -> str:
    link = root / "dev" / "block" / f"{number[0]}:{number[1]}"
    try:
        return os.path.basename(os.readlink(link))
    except OSError as error:
        raise SysfsError(link, None, error) from None


def external_arrays(kind: str, root: Path = SYS) -> tuple[ArrayDir, ...]:
    """Return all arrays whose metadata type is "external:" plus `kind`, in any state."""
    found = []
    try:
        names = sorted(os.listdir(root / "block"))
    except OSError:
        return ()
    for name in names:
        array = ArrayDir(name, root)
        try:
            if array.exists() and array.read("metadata_version") == f"external:{kind}":
                found.append(array)
        except SysfsError:
            continue  # The array has just been removed.
    return tuple(found)


def _has_no_path(block: Path) -> bool:
    """Return whether a SCSI or NVMe disk, or every disk below a mapped device, is unreachable."""
    try:
        below = list((block / "slaves").iterdir())
    except OSError:
        below = []  # A partition has no `slaves` directory.
    if below or (block / "dm").exists():
        return all(map(_has_no_path, below))
    for directory in (block, block / ".."):
        with suppress(SysfsError):
            return read_attribute(directory / "device/state") in _UNREACHABLE_STATES
        with suppress(SysfsError):  # For multipath NVMe, `device` is the subsystem.
            if (directory / "device/subsysnqn").exists():
                return not any(
                    read_attribute(state) == "live" and nvme.is_accessible(state.parent, directory)
                    for state in directory.glob("device/nvme*/state")
                )
    return False


def _read_numbers(path: Path) -> list[int]:
    """Return the numbers in an attribute, or an empty list if the device is gone."""
    try:
        return [_parse_number(word) for word in read_attribute(path).split()]
    except SysfsError as error:
        if error.errno != errno.ENOENT:
            raise
        return []


def _parse_number(text: str) -> int:
    return int(text) if text.strip().isdecimal() else 0


def _parse_extents(text: str) -> tuple[tuple[int, int], ...]:
    words = (line.split() for line in text.splitlines())
    return tuple((int(w[0]), int(w[1])) for w in words if len(w) == 2 and "".join(w).isdecimal())
