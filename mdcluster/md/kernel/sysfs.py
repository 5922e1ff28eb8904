"""md's sysfs attributes, read and written with errors in words. Blocking; no decisions.

Below ``/sys/block/<md name>/md`` the kernel shows one directory for each array
(Documentation/admin-guide/md.rst; drivers/md/md.c, ``md_default_attrs``, ``rdev_default_attrs``).
Sizes are as md takes them: sectors of 512 bytes, but KiB in ``component_size`` and ``dev-*/size``,
bytes in ``chunk_size`` and ``bitmap/chunksize``.

Reads take no lock of md. Writes of most attributes take its ``reconfig_mutex``, and may wait for
whoever has it, or for the I/O that they drain: call them in threads that may be lost.
"""

import errno
import os
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Final

from mdcluster.md.driver import DriverError
from mdcluster.md.kernel import _helper, _syscalls

SYS: Final = Path("/sys")
READ_BYTES_MAX: Final = 1 << 16
"""sysfs gives at most a page; this is more than any kernel's page."""

_UNREACHABLE: Final = frozenset(
    ("blocked", "created-blocked", "offline", "transport-offline", "resetting", "connecting")
)
"""States of SCSI disks (drivers/scsi/scsi_sysfs.c) and of controllers (drivers/nvme/host)."""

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


class AttributeFault(DriverError):
    """An attribute could not be read or written: which, of what, with which value, and why."""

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
def _below(folder: Path, name: str) -> Path:
    """Joining a path takes longer than reading the attribute."""
    return folder / name


def read_attribute(path: Path) -> str:
    """Its text, without the line's end. Raises AttributeFault."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            return os.read(fd, READ_BYTES_MAX).decode("ascii", "replace").strip()
        finally:
            os.close(fd)
    except OSError as error:
        raise AttributeFault(path, None, error) from None


def set_writable(path: Path, on: bool) -> None:
    """sysfs refuses even root to open a file for writing that has no write bit (fs/kernfs/file.c,
    kernfs_fop_open). Raises AttributeFault."""
    try:
        path.chmod(0o644 if on else 0o444)
    except OSError as error:
        raise AttributeFault(path, "writable" if on else "read-only", error) from None


def write_attribute(path: Path, value: str | int) -> None:
    """One write(2) of the whole text, as sysfs wants it. Raises AttributeFault."""
    text = str(value)
    try:
        _helper.call(_syscalls.write, str(path), text.encode("ascii"))
    except OSError as error:
        raise AttributeFault(path, text, error) from None


@dataclass(frozen=True, slots=True)
class MemberDir:
    """One member's directory ``md/dev-<name>``. path: that directory."""

    path: Path

    @property
    def name(self) -> str:
        """The block device's name in the kernel."""
        return self.path.name.removeprefix("dev-")

    def read(self, attribute: str) -> str:
        return read_attribute(_below(self.path, attribute))

    def write(self, attribute: str, value: str | int) -> None:
        write_attribute(_below(self.path, attribute), value)

    @property
    def flags(self) -> frozenset[str]:
        """The words of `state`: in_sync, faulty, blocked, spare, external_bbl, write_error ..."""
        return frozenset(self.read("state").split(",")) - {""}

    @property
    def slot(self) -> int:
        """The role, -1 for none."""
        text = self.read("slot")
        return int(text) if text.isdecimal() else -1

    @property
    def unacknowledged(self) -> tuple[tuple[int, int], ...]:
        """(first sector, length) of errors that md holds writes for."""
        return _extents(self.read("unacknowledged_bad_blocks"))

    @property
    def bad_blocks(self) -> tuple[tuple[int, int], ...]:
        """(first sector, length) that md does not read, acknowledged or not."""
        return _extents(self.read("bad_blocks"))

    @property
    def errors(self) -> int:
        """Read errors that md has corrected, by writing to the member what another one had."""
        return _number(self.read("errors"))

    @property
    def recovery_start_sectors(self) -> int | None:
        """Valid below this; None: everywhere."""
        text = self.read("recovery_start")
        return None if text == "none" else _number(text)

    @property
    def block(self) -> Path:
        """Its directory as a block device, with `stat` and `inflight`."""
        return _below(self.path, "block")

    @property
    def is_gone(self) -> bool:
        """Whether the host has lost the device (pulled, unmapped), which md keeps all the same."""
        return not self.block.exists()

    @property
    def has_no_path(self) -> bool:
        """Whether its transport is blocked, or all its paths are: what is sent to it waits in a
        queue, and none of that counts as in flight (block/blk-mq.c, blk_mq_check_inflight)."""
        return _has_no_path(self.block)

    def count_accesses(self) -> None:
        """Have the kernel do so, which can be switched off for speed: else none seems to be in
        flight, and nothing to be copied."""
        for place in (self.block, self.block / ".."):
            with suppress(AttributeFault):
                if read_attribute(place / "queue/iostats") == "0":
                    write_attribute(place / "queue/iostats", 1)
                return

    @property
    def in_flight(self) -> tuple[int, int]:
        """Reads and writes outstanding on the device, whoever sent them
        (Documentation/block/stat.rst)."""
        reads, writes, *_ = (*self._counted("inflight"), 0, 0)
        return reads, writes

    @property
    def writes_in_flight(self) -> int:
        return self.in_flight[1]

    @property
    def answered(self) -> int:
        """Requests that have returned since the host was started."""
        counted = self._counted("stat")
        return sum(counted[n] for n in (0, 4, 11, 15) if n < len(counted))

    @property
    def sectors_moved(self) -> int:
        """Read and written since the host was started, whoever did."""
        counted = self._counted("stat")
        return counted[2] + counted[6] if len(counted) > 6 else 0

    @property
    def sectors_written(self) -> int:
        """Since boot, by any program on this host."""
        counted = self._counted("stat")
        return counted[6] if len(counted) > 6 else 0

    @property
    def is_counted(self) -> bool:
        """False where the kernel keeps no statistics: multipath NVMe on Linux 6.1, and its
        partitions on any. A member has been read before it is attached, unless it is a gate."""
        return self.sectors_moved > 0 or (self.block / "dm").exists()

    def _counted(self, attribute: str) -> list[int]:
        return _numbers(_below(self.block, attribute))


@dataclass(frozen=True, slots=True)
class ArrayDir:
    """One array's directory ``/sys/block/<name>/md``."""

    name: str
    root: Path = SYS

    @property
    def path(self) -> Path:
        return _below(self.root, f"block/{self.name}/md")

    def exists(self) -> bool:
        return self.path.is_dir()

    def read(self, attribute: str) -> str:
        return read_attribute(_below(self.path, attribute))

    def write(self, attribute: str, value: str | int) -> None:
        write_attribute(_below(self.path, attribute), value)

    @property
    def state(self) -> str:
        """clear, inactive, readonly, read-auto, clean, active, write-pending, active-idle ..."""
        return self.read("array_state")

    @property
    def suspended_sectors(self) -> tuple[int, int]:
        """[lo, hi) in which writes wait, in sectors of the array."""
        return _number(self.read("suspend_lo")), _number(self.read("suspend_hi"))

    @property
    def resync_start_sectors(self) -> int | None:
        """Equal below this; None: everywhere."""
        text = self.read("resync_start")
        return None if text == "none" else _number(text)

    @property
    def sync_completed_sectors(self) -> int | None:
        """How far the running sync is, complete; None if none runs or it waits to begin."""
        word = self.read("sync_completed").split("/")[0].strip()
        return int(word) if word.isdecimal() else None

    @property
    def is_accessed(self) -> bool:
        """Whether md has what a program has read or written, and did not answer yet."""
        return any(_numbers(self.path.parent / "inflight"))

    @property
    def writes_in_flight(self) -> int:
        """Those of programs, which md has admitted and not answered yet."""
        return sum(_numbers(self.path.parent / "inflight")[1:])

    @property
    def request_counts(self) -> tuple[list[int], list[int]]:
        """Reads and writes of programs: completed, and in flight."""
        stat = [*_numbers(_below(self.path, "../stat")), *[0] * 9]
        in_flight = [*_numbers(self.path.parent / "inflight"), 0, 0] if stat[8] else [0, 0]
        return [stat[0], stat[4]], in_flight[:2]

    @property
    def write_count(self) -> int | None:
        """Writes that md has completed; None if the statistics are switched off."""
        counted = _numbers(_below(self.path, "../stat"))
        return (
            counted[4] if counted and any(_numbers(_below(self.path, "../queue/iostats"))) else None
        )

    def member(self, name: str) -> MemberDir:
        return MemberDir(self.path / f"dev-{name}")

    def members(self) -> Iterator[MemberDir]:
        """All that are attached now, in the order of their names."""
        try:
            names = sorted(n for n in os.listdir(self.path) if n.startswith("dev-"))
        except OSError as error:
            raise AttributeFault(self.path, None, error) from None
        for name in names:
            yield MemberDir(self.path / name)


def block_name(number: tuple[int, int], root: Path = SYS) -> str:
    """The kernel's name of the block device with this major and minor. Raises AttributeFault."""
    link = root / "dev" / "block" / f"{number[0]}:{number[1]}"
    try:
        return os.path.basename(os.readlink(link))
    except OSError as error:
        raise AttributeFault(link, None, error) from None


def external_arrays(kind: str, root: Path = SYS) -> tuple[ArrayDir, ...]:
    """The arrays whose metadata is managed externally by `kind`, whatever their state."""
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
        except AttributeFault:
            continue  # it went away under our eyes
    return tuple(found)


def _has_no_path(block: Path) -> bool:
    """Of a SCSI disk or a controller of NVMe, or of all that a device of device-mapper has."""
    try:
        below = list((block / "slaves").iterdir())
    except OSError:
        below = []  # a partition has none
    if below or (block / "dm").exists():
        return all(map(_has_no_path, below))
    for place in (block, block / ".."):
        with suppress(AttributeFault):
            return read_attribute(place / "device/state") in _UNREACHABLE
        with suppress(AttributeFault):  # multipath NVMe: the device is the subsystem
            if (place / "device/subsysnqn").exists():
                return "live" not in map(read_attribute, place.glob("device/nvme*/state"))
    return False


def _numbers(path: Path) -> list[int]:
    """Nothing of a device that is gone."""
    try:
        return [_number(word) for word in read_attribute(path).split()]
    except AttributeFault as error:
        if error.errno != errno.ENOENT:
            raise
        return []


def _number(text: str) -> int:
    return int(text) if text.strip().isdecimal() else 0


def _extents(text: str) -> tuple[tuple[int, int], ...]:
    words = (line.split() for line in text.splitlines())
    return tuple((int(w[0]), int(w[1])) for w in words if len(w) == 2 and "".join(w).isdecimal())
