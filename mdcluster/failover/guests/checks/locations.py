"""Whether a path in a guest's XML leads to a failover's arrays.

Where the arrays are active, device numbers and the mount table decide. A standby has none of the
devices, and neither has the embedded driver, so names decide there.

A lookup in one of the failover's file systems can wait for held I/O. Only a start may do that.
"""

import os
import re
import stat
from collections.abc import Collection, Iterator
from contextlib import suppress
from enum import Enum, auto
from functools import cached_property
from pathlib import Path, PurePosixPath
from typing import Final

from mdcluster.core.model.failover import LayerKind
from mdcluster.failover.host.host import array_device
from mdcluster.failover.host.stack import Devices
from mdcluster.failover.model.records import MAPPER, Spec
from mdcluster.failover.model.restarts import is_within
from mdcluster.host.blockdev import read_attribute
from mdcluster.host.mounts import Mount, mounts_of

_LINKS_MAX: Final = 40  # as in the kernel
_BY_MAPPED_NAME: Final = "/dev/disk/by-id/dm-name-"
_BY_CONTENT: Final = re.compile(r"/dev/disk/(by-id/(md|dm|lvm)-|by-(part)?(uuid|label)/)[^/]+")
"""udev's links that follow from a device's contents, and so are the same on every host."""
_SHARED_FILE_SYSTEMS: Final = frozenset(
    ("nfs", "nfs4", "cifs", "smb3", "ceph", "fuse.glusterfs", "gfs2", "ocfs2")
)


class Location(Enum):
    ON_ARRAYS = auto()
    # It is on the arrays, but another host would not find it by this path. /dev/dm-3 is an example.
    ON_ARRAYS_HERE = auto()
    OUTSIDE = auto()


class Locator:
    """One look at a host. It remembers the devices and mounts, and so must not be kept."""

    def __init__(
        self, root: Path, spec: Spec, array_names: Collection[str] = (), *, may_wait: bool = False
    ) -> None:
        """`array_names` are those of the cluster's arrays. Without the devices, only they tell the
        array data2 from partition 2 of data. `may_wait` allows lookups on the arrays."""
        self._root, self._spec, self._may_wait = root, spec, may_wait
        self._other_arrays = {*array_names} - {*spec.arrays}

    def locate(self, path: str) -> Location:
        *links, last = self._aliases(path)
        # A link in a file system says nothing about its target, but one in /dev names its device.
        names = [*(one for one in links if one.startswith("/dev/")), last]
        is_portable = any(self._is_named(x) or _BY_CONTENT.fullmatch(x) for x in names)
        may_look = self._may_look_into(os.path.dirname(last))
        if may_look and (number := device_number(self._root, last)):
            is_ours = number in self._devices
        elif mount := self._mount_of(last):
            is_ours, is_portable = self._is_ours(mount), self._is_named(last)
        else:
            is_ours = any(map(self._is_expected, names))
        if not is_ours:
            return Location.OUTSIDE
        return Location.ON_ARRAYS if is_portable else Location.ON_ARRAYS_HERE

    def exists(self, path: str) -> bool:
        """Return whether the guest will find the path. One on the arrays comes with them."""
        is_outside = self.locate(path) is Location.OUTSIDE
        return not is_outside or os.path.exists(self._root / self._aliases(path)[-1].lstrip("/"))

    def is_shared(self, path: str) -> bool:
        """Return whether the path is on a file system that several hosts can mount."""
        mount = self._innermost(self._aliases(path)[-1])
        return mount is not None and mount.kind in _SHARED_FILE_SYSTEMS

    def logical_volume(self, path: str) -> tuple[str, str] | None:
        """Return the failover's volume group and the volume in it that the path names, or None."""
        groups = [one.name for one in self._spec.layers if one.kind is LayerKind.LVM]
        for name in self._aliases(path):
            for group in groups:
                if found := re.fullmatch(f"/dev/{re.escape(group)}/([^/]+)", name):
                    return group, found[1]
                mapped = re.escape(MAPPER + group.replace("-", "--"))
                if found := re.fullmatch(f"{mapped}-([^-/][^/]*)", name):
                    return group, found[1].replace("--", "-")
        return None

    # --- by name ---------------------------------------------------------------------------------

    def _is_named(self, path: str) -> bool:
        """Return whether the failover gives this name to a device or file on each of its owners."""
        spec = self._spec
        return (
            self._is_array(path)
            or any(is_within(path, one.mount_point) for one in spec.mounts)
            or any(path == MAPPER + x.name for x in spec.layers if x.kind is LayerKind.LUKS)
            or (path.startswith("/dev/") and self.logical_volume(path) is not None)
        )

    def _is_array(self, path: str) -> bool:
        return array_of(path, {*self._spec.arrays, *self._other_arrays}) in self._spec.arrays

    def _is_expected(self, path: str) -> bool:
        """Return whether a path that leads to none of this host's devices would be on the arrays.

        An active array has all its partitions, and an open layer its links. A logical volume may
        be inactive.
        """
        is_active = all(map(self._stack.exists, self._stack.arrays))
        if self._is_array(path):
            return not is_active
        if _BY_CONTENT.fullmatch(path):
            return not (is_active and self._stack.open_layers() >= {*self._spec.layers})
        return self._is_named(path)

    def _aliases(self, path: str) -> list[str]:
        """Return the path, and what it becomes after each of its symbolic links in turn."""
        names = [os.path.normpath(path)]
        while len(names) <= _LINKS_MAX and (target := self._follow(names[-1])):
            names.append(target)
        return names

    def _follow(self, path: str) -> str | None:
        if path.startswith(_BY_MAPPED_NAME):
            return MAPPER + path.removeprefix(_BY_MAPPED_NAME)
        whole = PurePosixPath(path)
        for part in (*reversed(whole.parents), whole)[1:]:
            if not self._may_look_into(str(part.parent)):
                break
            with suppress(OSError):
                target = os.readlink(self._root / str(part).lstrip("/"))
                return os.path.normpath(part.parent / target / whole.relative_to(part))
        return None

    def _may_look_into(self, directory: str) -> bool:
        points = [one.mount_point for one in self._spec.mounts]
        points += [str(one.point) for one in self._own_mounts]
        return self._may_wait or not any(is_within(directory, point) for point in points)

    # --- by number -------------------------------------------------------------------------------

    @cached_property
    def _stack(self) -> Devices:
        return Devices(self._root, (array_device(self._root, one) for one in self._spec.arrays))

    @cached_property
    def _devices(self) -> dict[str, str]:
        """The path of each array and of each device above one, by its number.

        A standby has an array without a size while it runs that array's sync.
        """
        devices = self._stack
        block = self._root / "sys/class/block"
        found = ((read_attribute(block / x, "dev"), x) for x in (*devices.arrays, *devices.above()))
        return {number: devices.path(one) for number, one in found if number}

    @cached_property
    def _mounts(self) -> list[Mount]:
        # The daemon has a mount namespace of its own.
        return [*mounts_of(self._root / "proc/1").values()]

    @cached_property
    def _own_mounts(self) -> list[Mount]:
        return [*filter(self._is_ours, self._mounts)]

    def _is_ours(self, mount: Mount) -> bool:
        return mount.number in self._devices or mount.source in self._devices.values()

    def _mount_of(self, path: str) -> Mount | None:
        """Return the innermost mount with the path, if one of the arrays' mounts is around it."""
        if not any(is_within(path, str(one.point)) for one in self._own_mounts):
            return None
        return self._innermost(path)

    def _innermost(self, path: str) -> Mount | None:
        around = (one for one in reversed(self._mounts) if Path(path).is_relative_to(one.point))
        return max(around, key=lambda one: len(one.point.parts), default=None)


def device_number(root: Path, path: str) -> str:
    """Return MAJOR:MINOR of a block device, or '' for any other path."""
    with suppress(OSError):
        status = os.stat(root / path.lstrip("/"))
        if stat.S_ISBLK(status.st_mode):
            return f"{os.major(status.st_rdev)}:{os.minor(status.st_rdev)}"
    return ""


def array_of(path: str, names: Collection[str]) -> str | None:
    """Return the array among `names` that the path names, as a whole or by a partition.

    An array's own name goes before a partition's, as in libvirt's hook.
    """
    return next((name for name in _readings(path) if name in names), None)


def _readings(path: str) -> Iterator[str]:
    for pattern in (r"(.+)", r"(.*\d)p\d+", r"(.*\D)\d+"):
        if found := re.fullmatch(rf"/dev/md(?:[/_]|(?=\d)){pattern}", path):
            yield found[1]
