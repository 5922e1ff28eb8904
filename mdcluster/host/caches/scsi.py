"""The write cache of a SCSI disk: the bit WCE of its caching mode page (SBC-3, 6.4.5).

The commands go to the disk itself. sysfs only shows what the disk said at the last scan, and a
switch through `cache_type` would stop Linux's flushes.
"""

import os
import struct
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from mdcluster.host import disk_io, passthrough
from mdcluster.host.blockdev import read_attribute, write_cache_mode
from mdcluster.host.caches.verdict import CacheState
from mdcluster.host.passthrough import SCSI_TIMEOUT_S, UnsupportedCommandError

_CACHING_PAGE: Final = 0x08
_CURRENT, _CHANGEABLE = 0x00, 0x40
_NO_BLOCK_DESCRIPTORS: Final = 0x08
_STANDARD_FORMAT: Final = 0x10
_SAVABLE: Final = 0x80  # in the page's first byte
_CACHE_ENABLED: Final = 0x04  # in the page's third byte
_SUPPORTS_FUA: Final = 0x10  # in the header's device-specific byte
_ANSWER_BYTES: Final = 64
_SYNCHRONIZE_CACHE: Final = b"\x35" + bytes(9)

_declared: set[tuple[Path, int]] = set()
"""The disks whose mode is overridden. A new disk under an old name has a new inode."""


class _Page(NamedTuple):
    data: bytes
    is_long: bool  # The disk supports the commands of 10 bytes, and not only those of 6.
    supports_fua: bool

    @property
    def has_cache_bit(self) -> bool:
        return bool(self.data[2] & _CACHE_ENABLED)


def switch_off(disk: Path, fd: int, *, trial: bool) -> CacheState:
    page, instance = _read_page(fd, _CURRENT), (disk, os.stat(disk).st_ino)
    if page is None:
        return CacheState.KEPT_ON if _gets_flushes(disk) else CacheState.OFF
    if page.has_cache_bit and not _gets_flushes(disk):
        if trial or instance in _declared or _is_queue_overridden(disk):
            return CacheState.DECLARED
        if _is_overridden(disk, fd):
            _declared.add(instance)
            return CacheState.DECLARED
    _declared.discard(instance)
    if not page.has_cache_bit:
        if trial:
            return CacheState.OFF
        _end_unsupported_fua(disk, page)
        # Another host may have switched it off, so the disk can still forget that.
        if not _gets_flushes(disk) and _may_change(fd):
            _keep_flushes(disk)
        return CacheState.OFF
    if not _may_change(fd):
        return CacheState.KEPT_ON
    if trial:
        return CacheState.SWITCHED_OFF
    _write_without_cache(fd, page)
    after = _read_page(fd, _CURRENT)  # Some disks accept the change and ignore it.
    if after is None or after.has_cache_bit:
        return CacheState.KEPT_ON
    with suppress(UnsupportedCommandError):
        passthrough.scsi_write(fd, "SYNCHRONIZE CACHE", _SYNCHRONIZE_CACHE)
    _end_unsupported_fua(disk, after)
    _keep_flushes(disk)
    return CacheState.SWITCHED_OFF


def _gets_flushes(disk: Path) -> bool:
    return write_cache_mode(disk) == "write back"


def _is_queue_overridden(disk: Path) -> bool:
    """Return whether an administrator has written to `queue/write_cache`. On Linux 6.1, a rescan
    undoes that. Call this only for a disk that gets no flushes: its `cache_type` then disagrees."""
    modes = (read_attribute(one, "cache_type") for one in disk.glob("device/scsi_disk/*"))
    return any(mode.startswith("write back") for mode in modes)


def _is_overridden(disk: Path, fd: int) -> bool:
    """Tell an administrator's `temporary write through` from a mode that is only out of date.

    sysfs does not show the override, but a rescan leaves it in place (sd.c, sd_read_cache_type).
    A rescan also finds no cache if the disk is write-protected, or has stopped answering.
    """
    disk_io.write_attribute(disk / "device/rescan", "1")
    if _gets_flushes(disk) or read_attribute(disk, "ro") == "1":
        return False
    page = _read_page(fd, _CURRENT)
    return page is not None and page.has_cache_bit


def _end_unsupported_fua(disk: Path, page: _Page) -> None:
    """Without its cache, Linux's SCSI target rejects FUA writes (target_check_fua). This host goes
    on sending them until a rescan, which reads the disk's mode only if nothing overrides that."""
    if page.supports_fua or read_attribute(disk, "queue/fua") != "1":
        return
    for attribute in disk.glob("device/scsi_disk/*/cache_type"):
        with suppress(OSError):  # The override ends even if the disk refuses the command.
            disk_io.write_attribute(attribute, "write through\n")
    disk_io.write_attribute(disk / "device/rescan", "1")


def _keep_flushes(disk: Path) -> None:
    """A disk without a size is left alone, because only a write-through disk gets its rescan."""
    if read_attribute(disk, "size") != "0":
        for attribute in disk.glob("device/scsi_disk/*/cache_type"):
            disk_io.write_attribute(attribute, "temporary write back\n")


def _may_change(fd: int) -> bool:
    mask = _read_page(fd, _CHANGEABLE)
    return mask is None or mask.has_cache_bit


def _read_page(fd: int, values: int) -> _Page | None:
    """Return the caching page, or None if the disk has none."""
    flags, code = _NO_BLOCK_DESCRIPTORS, values | _CACHING_PAGE
    for request in (
        struct.pack(">BBB4xHx", 0x5A, flags, code, _ANSWER_BYTES),
        struct.pack(">BBBxBx", 0x1A, flags, code, _ANSWER_BYTES),
    ):
        with suppress(UnsupportedCommandError):
            answer = passthrough.scsi_read(fd, "MODE SENSE", request, _ANSWER_BYTES, SCSI_TIMEOUT_S)
            is_long = len(request) == 10
            data = answer[8 + int.from_bytes(answer[6:8]) if is_long else 4 + answer[3] :]
            if len(data) > 2 and data[0] & ~_SAVABLE == _CACHING_PAGE and data[1]:
                has_fua = bool(answer[3 if is_long else 2] & _SUPPORTS_FUA)
                return _Page(data[: 2 + data[1]], is_long, has_fua)
    return None


def _write_without_cache(fd: int, page: _Page) -> None:
    """Also save the mode, if the disk can. It then survives a power cut."""
    changed = bytes([_CACHING_PAGE, page.data[1], page.data[2] & ~_CACHE_ENABLED]) + page.data[3:]
    data = bytes(8 if page.is_long else 4) + changed
    layout, opcode = (">BB5xHx", 0x55) if page.is_long else (">BB2xBx", 0x15)
    for save in (1, 0) if page.data[0] & _SAVABLE else (0,):
        with suppress(UnsupportedCommandError):
            request = struct.pack(layout, opcode, _STANDARD_FORMAT | save, len(data))
            passthrough.scsi_write(fd, "MODE SELECT", request, data)
            return
