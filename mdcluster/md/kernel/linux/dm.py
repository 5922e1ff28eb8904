"""Device-mapper devices, through the ioctls of include/uapi/linux/dm-ioctl.h."""

import errno
import fcntl
import os
import struct
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from mdcluster.md.results import DriverError

CONTROL_PATH: Final = "/dev/mapper/control"

_BUFFER_BYTES: Final = 1024
"""`fcntl.ioctl` releases Python's global interpreter lock only for buffers up to this size."""
_HEADER: Final = struct.Struct("=3IIIIiIIIQ128s129s7x")
_TARGET_SPEC: Final = struct.Struct("=QQiI16s")
_IOCTL_BASE: Final = 3 << 30 | _HEADER.size << 16 | 0xFD << 8
_CREATE, _REMOVE, _SUSPEND, _LOAD, _STATUS, _MESSAGE, _ARM_POLL = 3, 4, 6, 9, 12, 14, 16
_CLEAR: Final = 10
_SUSPENDED, _TABLE, _SKIP_LOCKFS, _NOFLUSH, _DEFERRED = 1 << 1, 1 << 4, 1 << 10, 1 << 11, 1 << 17
_UDEV_COOKIE: Final = 0x4F << 16
"""libdevmapper's flags that turn off udev's dm, subsystem, disk and other rules for a device."""


class DmError(DriverError):
    def __init__(self, name: str, error: OSError) -> None:
        super().__init__(f"device-mapper: {name}: {error.strerror}; see the kernel log")
        self.errno = error.errno


class DmStatus(NamedTuple):
    """The status of a device with one target. `target` is empty while the device has no table."""

    number: tuple[int, int]  # major and minor
    suspended: bool
    target: str
    fields: list[str]  # the words of the target's status or table line


@dataclass(frozen=True, slots=True)
class DmDevice:
    name: str

    def create(self, uuid: str) -> None:
        _call(_CREATE, self.name, uuid=uuid)

    def set_table(self, sectors: int, target: str, arguments: str = "") -> None:
        """Replace the table and resume. Waits for the I/O that is in flight below the device."""
        self.set_targets([(sectors, target, arguments)])

    def set_targets(
        self, targets: Sequence[tuple[int, str, str]], *, may_requeue: bool = True
    ) -> None:
        """Unless `may_requeue`, the old targets fail the requests that they hold."""
        table, start = b"", 0
        for sectors, target, arguments in targets:
            text = arguments.encode() + bytes(8 - len(arguments) % 8)
            length = _TARGET_SPEC.size + len(text)
            table += _TARGET_SPEC.pack(start, sectors, 0, length, target.encode()) + text
            start += sectors
        _call(_LOAD, self.name, table, targets=len(targets))
        self.resume(may_requeue=may_requeue)

    def clear_inactive_table(self) -> None:
        """Drop the table of an interrupted `set_table`, which `resume` would activate."""
        _call(_CLEAR, self.name)

    def suspend(self) -> None:
        """Make new I/O wait, and return when the I/O in flight has ended."""
        _call(_SUSPEND, self.name, flags=_SUSPENDED | _SKIP_LOCKFS)

    def resume(self, *, may_requeue: bool = True) -> None:
        flags = _SKIP_LOCKFS | (_NOFLUSH if may_requeue else 0)
        _call(_SUSPEND, self.name, flags=flags, cookie=_UDEV_COOKIE)

    def message(self, text: str) -> None:
        _call(_MESSAGE, self.name, bytes(8) + text.encode() + b"\0")

    def status(self, *, table: bool = False) -> DmStatus:
        reply = _call(_STATUS, self.name, flags=_NOFLUSH | (_TABLE if table else 0))
        *_, start, targets, _, flags, _, _, number, _, _ = _HEADER.unpack_from(reply)
        target, text = b"", b""
        if targets:
            target = _TARGET_SPEC.unpack_from(reply, start)[4].rstrip(b"\0")
            text = reply[start + _TARGET_SPEC.size :].partition(b"\0")[0]
        device = (os.major(number), os.minor(number))
        return DmStatus(device, bool(flags & _SUSPENDED), target.decode(), text.decode().split())

    def only_target(self) -> list[str]:
        """Return the target's type and arguments, or nothing unless the table has one line."""
        reply = _call(_STATUS, self.name, flags=_NOFLUSH | _TABLE)
        start, targets = _HEADER.unpack_from(reply)[4:6]
        if targets != 1:
            return []
        texts = _TARGET_SPEC.unpack_from(reply, start)[4], reply[start + _TARGET_SPEC.size :]
        return [word for text in texts for word in text.partition(b"\0")[0].decode().split()]

    def targets(self) -> list[tuple[int, str, str]]:
        """Return a short table, as `set_targets` takes it."""
        reply = _call(_STATUS, self.name, flags=_NOFLUSH | _TABLE)
        first, count = _HEADER.unpack_from(reply)[4:6]
        targets, at = [], first
        for _ in range(count):
            _, sectors, _, next_bytes, kind = _TARGET_SPEC.unpack_from(reply, at)
            texts = kind, reply[at + _TARGET_SPEC.size :]
            target, arguments = (text.partition(b"\0")[0].decode() for text in texts)
            targets.append((sectors, target, arguments))
            at = first + next_bytes
        return targets

    def exists(self) -> bool:
        try:
            self.status()
        except DmError as error:
            if error.errno != errno.ENXIO:
                raise
            return False
        return True

    def remove(self, *, deferred: bool = False) -> None:
        """Remove the device. If it is open, raise EBUSY, or with `deferred` remove it on close."""
        try:
            _call(_REMOVE, self.name, flags=_DEFERRED if deferred else 0, cookie=_UDEV_COOKIE)
        except DmError as error:
            if error.errno != errno.ENXIO:
                raise


def open_control() -> int:
    try:
        return os.open(CONTROL_PATH, os.O_RDWR | os.O_CLOEXEC)
    except OSError as error:
        raise DmError(CONTROL_PATH, error) from None


def arm_poll(fd: int) -> None:
    """Make this descriptor of the control device readable at the next event of any device."""
    fcntl.ioctl(fd, _IOCTL_BASE | _ARM_POLL, _request(""))


def _request(
    name: str, data: bytes = b"", flags: int = 0, targets: int = 0, cookie: int = 0, uuid: str = ""
) -> bytearray:
    sizes = (_BUFFER_BYTES, _HEADER.size, targets)
    header = _HEADER.pack(4, 0, 0, *sizes, 0, flags, cookie, 0, 0, name.encode(), uuid.encode())
    return bytearray((header + data).ljust(_BUFFER_BYTES, b"\0"))


def _call(
    command: int,
    name: str,
    data: bytes = b"",
    *,
    flags: int = 0,
    targets: int = 0,
    cookie: int = 0,
    uuid: str = "",
) -> bytes:
    buffer, fd = _request(name, data, flags, targets, cookie, uuid), open_control()
    try:
        fcntl.ioctl(fd, _IOCTL_BASE | command, buffer)
    except OSError as error:
        raise DmError(name, error) from None
    finally:
        os.close(fd)
    return bytes(buffer)
