"""The write cache of an NVMe controller: its feature Volatile Write Cache.

The feature applies to all namespaces of the controller. Linux sends flushes to every controller
that has such a cache, even while the cache is off.
"""

import errno
from pathlib import Path
from typing import Final

from mdcluster.host import passthrough
from mdcluster.host.blockdev import read_attribute
from mdcluster.host.caches.verdict import CacheState

_WRITE_CACHE: Final = 0x06
_CAPABILITIES: Final = 3 << 8
_CHANGEABLE: Final = 0x04
_SAVE: Final = 1 << 31


def controllers_of(disk: Path) -> list[Path]:
    """The device of a namespace is its subsystem with native multipath, and else its controller."""
    device = (disk / "device").resolve()
    paths = sorted(one.parent.resolve() for one in device.glob("nvme*/cntlid"))
    return paths or ([device] if (device / "cntlid").exists() else [])


def is_linux_target(controller: Path) -> bool:
    """That target always reports a cache, and logs each attempt to switch it off as an error."""
    return read_attribute(controller, "model") == "Linux"


def switch_off(controller: Path, fd: int, *, trial: bool) -> CacheState:
    if not _is_on(fd):
        return CacheState.OFF
    if is_linux_target(controller):
        return CacheState.KEPT_ON
    if trial:
        abilities = passthrough.get_feature(fd, _CAPABILITIES | _WRITE_CACHE)
        is_local = read_attribute(controller, "transport") == "pcie"
        may_change = is_local or abilities is None or abilities & _CHANGEABLE
        return CacheState.SWITCHED_OFF if may_change else CacheState.KEPT_ON
    if not passthrough.set_feature(fd, _SAVE | _WRITE_CACHE, 0):
        passthrough.set_feature(fd, _WRITE_CACHE, 0)
    return CacheState.KEPT_ON if _is_on(fd) else CacheState.SWITCHED_OFF


def _is_on(fd: int) -> bool:
    value = passthrough.get_feature(fd, _WRITE_CACHE)
    if value is None:
        raise OSError(errno.EIO, "Get Features has failed")
    return bool(value & 1)
