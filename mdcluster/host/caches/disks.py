"""Switches off the cache of one whole disk, by the means that its driver has. These calls block."""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from mdcluster.host import disk_io
from mdcluster.host.blockdev import read_attribute, write_cache_mode
from mdcluster.host.caches import nvme, scsi
from mdcluster.host.caches.verdict import CacheState

DEV = Path("/dev")
_WORST_FIRST: Final = (
    CacheState.KEPT_ON,
    CacheState.SWITCHED_OFF,
    CacheState.OFF,
    CacheState.NO_ANSWER,
)


def switch_off(disk: Path, *, trial: bool = False) -> CacheState:
    """`disk` is a sysfs directory. A `trial` changes nothing, and predicts the result."""
    try:
        if (disk / "device/scsi_disk").exists():
            return _switch_scsi(disk, trial=trial)
        if not (mode := write_cache_mode(disk)):
            return CacheState.NO_ANSWER
        virtio_mode = read_attribute(disk, "cache_type")
        if mode != "write back":
            return CacheState.DECLARED if virtio_mode == "write back" else CacheState.OFF
        if virtio_mode:
            return _switch_virtio(disk, trial=trial)
        found = {_switch_nvme(one, trial=trial) for one in nvme.controllers_of(disk)}
        return min(found, key=_WORST_FIRST.index, default=CacheState.KEPT_ON)
    except OSError:
        return CacheState.NO_ANSWER


def _switch_scsi(disk: Path, *, trial: bool) -> CacheState:
    if read_attribute(disk, "device/state") != "running":  # A command would wait for the path.
        return CacheState.NO_ANSWER
    with _opened(disk) as fd:
        return scsi.switch_off(disk, fd, trial=trial)


def _switch_nvme(controller: Path, *, trial: bool) -> CacheState:
    if read_attribute(controller, "state") != "live":
        return CacheState.NO_ANSWER
    try:
        with _opened(controller) as fd:
            return nvme.switch_off(controller, fd, trial=trial)
    except OSError:
        return CacheState.NO_ANSWER


def _switch_virtio(disk: Path, *, trial: bool) -> CacheState:
    """The hypervisor then flushes each write itself, so the storage has no mode to forget."""
    attribute = disk / "cache_type"
    if not attribute.stat().st_mode & 0o200:
        return CacheState.KEPT_ON
    if trial:
        return CacheState.SWITCHED_OFF
    with _opened(disk) as fd:
        disk_io.fsync(fd)  # Linux sends no flush after the switch.
    attribute.write_text("write through\n")
    is_off = read_attribute(disk, "cache_type") == "write through"
    return CacheState.SWITCHED_OFF if is_off else CacheState.KEPT_ON


@contextmanager
def _opened(device: Path) -> Iterator[int]:
    """Open it for reading only, because udev probes a disk that a writer has closed."""
    fd = disk_io.open_disk(DEV / device.name, os.O_RDONLY | os.O_NONBLOCK)
    try:
        number = os.fstat(fd).st_rdev
        if f"{os.major(number)}:{os.minor(number)}" != read_attribute(device, "dev"):
            raise OSError(errno.ENODEV, "the name belongs to another device")
        yield fd
    finally:
        disk_io.close(fd)
