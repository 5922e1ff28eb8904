"""The devices, file systems, programs and kernel servers on top of some arrays.

A stat(2) of a file can wait for its file system, so open files are identified by their mounts.
"""

import os
import re
import stat
from collections.abc import Container, Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final

from mdcluster.host.access import HostAccess
from mdcluster.host.blockdev import partitions_and_holders, read_attribute
from mdcluster.host.mounts import Mount, mounts_of, unescape
from mdcluster.host.processes import Process, ProcessRole, entries, processes

if TYPE_CHECKING:  # The failover agent imports this module, and needs no md driver.
    from mdcluster.md.kernel.linux.sysfs import ArrayDir

_TARGET_ATTRIBUTES: Final = (
    "target/core/*/*/udev_path",
    "target/core/*/*/info",
    "nvmet/subsystems/*/namespaces/*/device_path",
)
"""The files in configfs that name what the kernel's SCSI and NVMe targets export."""


class Stack:
    """Everything that stores its data on `arrays`, at the time of construction."""

    def __init__(self, host: HostAccess, arrays: Iterable[ArrayDir | Path]) -> None:
        self._host = host
        self._mounts = mounts_of(host.proc / "self")
        self._names = {array.name for array in arrays}
        self._numbers: set[str] = set()
        while self._add_layer():
            pass

    def _add_layer(self) -> bool:
        before = len(self._names), len(self._numbers)
        block = self._host.sys / "class/block"
        for name in [*self._names]:
            self._names |= partitions_and_holders(block / name)
            self._numbers.add(read_attribute(block / name, "dev"))
        self._numbers |= {one.number for one in self._mounts.values() if self._holds(one.source)}
        for loop in block.glob("loop*"):
            if self._holds(read_attribute(loop, "loop/backing_file")):
                self._names.add(loop.name)
        return before != (len(self._names), len(self._numbers))

    def _holds(self, path: str, mounts: dict[str, Mount] | None = None) -> bool:
        if path.startswith("/dev/") and not path.startswith("/dev/shm/"):
            return os.path.basename(os.path.realpath(self._host.root / path[1:])) in self._names
        if not path.startswith("/"):
            return False
        numbers = {mount.point: mount.number for mount in (mounts or self._mounts).values()}
        places = Path(path), *Path(path).parents
        return next((numbers[one] in self._numbers for one in places if one in numbers), False)

    @property
    def mount_points(self) -> list[Path]:
        return [mount.point for mount in self._mounts.values() if mount.number in self._numbers]

    @property
    def loop_devices(self) -> list[str]:
        return sorted(f"/dev/{name}" for name in self._names if re.fullmatch(r"loop\d+", name))

    def visible_mount_points(self, process: Path) -> list[str]:
        """Return the mount points in a process's namespace that no other file system covers."""
        top = {mount.point: mount for mount in mounts_of(process).values()}
        return [
            str(point)
            for point, mount in top.items()
            if mount.number in self._numbers
            or (mount.kind == "btrfs" and self._holds(mount.source))
        ]

    def inner_mounts(self, process: Path, spared: Container[str] = ()) -> dict[str, Mount]:
        """Return the mounts of any kind inside the visible ones, by ID. They prevent an unmount."""
        mounts, visible = mounts_of(process), self.visible_mount_points(process)
        top = {str(mount.point): key for key, mount in mounts.items()}
        parents, found = {top[point] for point in visible if point in top}, set[str]()
        links = {key: one.parent for key, one in mounts.items() if str(one.point) not in spared}
        while parents := {key for key, parent in links.items() if parent in parents} - found:
            found |= parents
        return {key: mount for key, mount in mounts.items() if key in found}

    def uses_mounts(self, process: Process, mounts: dict[str, Mount]) -> bool:
        """Only these very mounts count, since one may be a bind mount of the host's /dev."""
        if not mounts:
            return False
        prefixes = tuple(f"{mount.point}/" for mount in mounts.values())
        for link in (process.path / name for name in ("cwd", "root", "exe")):
            is_inside = f"{_link_target(link)}/".startswith(prefixes)
            if is_inside and self._host.try_read(link, self._mount_id_of) in mounts:
                return True
        return any(_mount_id(process.path, x.name) in mounts for x in entries(process.path / "fd"))

    def is_used_by(self, process: Process) -> bool:
        mounts = mounts_of(process.path)
        if self._holds(_link_target(cwd := process.path / "cwd"), mounts):
            # A directory keeps its path when a mount covers it.
            mount = mounts.get(self._host.try_read(cwd, self._mount_id_of) or "")
            if mount is None or mount.number in self._numbers:
                return True
        return not self._numbers.isdisjoint(self._open_numbers(process, self._mounts | mounts))

    def _mount_id_of(self, link: Path) -> str:
        fd = os.open(link, os.O_PATH)
        try:
            return _mount_id(self._host.proc / "self", str(fd))
        finally:
            os.close(fd)

    def _open_numbers(self, process: Process, mounts: dict[str, Mount]) -> Iterator[str]:
        """Yield the number of each device and file system that a process has open or mapped."""
        for link in entries(process.path / "fd"):
            if not (target := _link_target(link)).startswith("/"):
                continue
            if mount := mounts.get(_mount_id(process.path, link.name)):
                yield mount.number
            # No table lists a mount that was detached lazily.
            if ("/dev/" in target or not mount) and (file := self._host.try_read(link, os.stat)):
                number = file.st_rdev if stat.S_ISBLK(file.st_mode) else file.st_dev
                yield f"{os.major(number)}:{os.minor(number)}"
        maps = self._host.try_read(process.path / "maps", Path.read_bytes) or b""
        for major, minor in set(re.findall(rb"(?m)^\S+ \S+ \S+ (\w+):(\w+) ", maps)):
            yield f"{int(major, 16)}:{int(minor, 16)}"

    def is_exported(self) -> bool:
        """Whether the kernel itself may serve this data to clients on the network."""
        return self._backs_a_target() or any(
            map(self._serves, processes(self._host, ProcessRole.KERNEL))
        )

    def _backs_a_target(self) -> bool:
        configfs = self._host.sys / "kernel/config"
        for file in (file for pattern in _TARGET_ATTRIBUTES for file in configfs.glob(pattern)):
            text = os.fsdecode(self._host.try_read(file, Path.read_bytes) or b"")
            for path in re.findall(r"(?m)(?:^| )/(.*?)(?:  |$)", text):
                real = self._host.try_read(self._host.root / path, Path.resolve)
                if real is None or self._holds(f"/{os.path.relpath(real, self._host.root)}"):
                    return True
        return False

    def _serves(self, thread: Process) -> bool:
        if thread.name.startswith("ksmbd:"):  # A client is connected; the kernel lists no shares.
            return bool(self.mount_points)
        if thread.name != "nfsd":
            return False
        table = self._host.try_read(self._host.root / "var/lib/nfs/etab", Path.read_bytes)
        if table is None or thread.is_waiting:  # A request can outlast its export.
            return True
        return any(
            self._holds(path) or any(point.is_relative_to(path) for point in self.mount_points)
            for path in map(unescape, re.findall(r"(?m)^/\S*", os.fsdecode(table)))
        )


def _mount_id(process: Path, fd: str) -> str:
    info = read_attribute(process, f"fdinfo/{fd}")
    return info.partition("mnt_id:")[2].partition("\n")[0].strip()


def _link_target(link: Path) -> str:
    try:
        return os.readlink(link)
    except OSError:
        return ""
