"""The host's processes, from /proc, and which of them the guard may end."""

import os
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path
from typing import Final

from mdcluster.host.access import HostAccess
from mdcluster.host.blockdev import read_attribute

ESSENTIAL_UNITS: Final = frozenset(
    f"{name}.service"
    for name in ("systemd-udevd", "systemd-journald", "multipathd", "iscsid", "dm-event")
)
"""The shutdown needs these to detach devices. They may open an array, but serve no client's I/O."""
_PF_KTHREAD: Final = 0x00200000


class ProcessRole(Enum):
    KERNEL = auto()
    ESSENTIAL = auto()
    DAEMON = auto()  # mdclusterd and its children
    PROGRAM = auto()


@dataclass(frozen=True)
class Process:
    path: Path
    name: str
    units: frozenset[str]  # the names in its cgroup's path

    @property
    def pid(self) -> int:
        return int(self.path.name)

    @property
    def has_ended(self) -> bool:
        return all(stat_fields(task)[:1] in ([], ["Z"]) for task in entries(self.path / "task"))

    @property
    def is_waiting(self) -> bool:
        return any(uninterruptible_tasks(self.path))


def entries(directory: Path) -> list[Path]:
    """List a directory's numbered entries. The directory of a process can vanish at any time."""
    try:
        return [directory / name for name in os.listdir(directory) if name.isdecimal()]
    except OSError:
        return []


def stat_fields(task: Path) -> list[str]:
    """Return the proc_pid_stat(5) fields from the state onwards, or [] if the task has ended."""
    return read_attribute(task, "stat").rpartition(")")[2].split()


def uninterruptible_tasks(process: Path) -> Iterator[Path]:
    return (task for task in entries(process / "task") if stat_fields(task)[:1] == ["D"])


def processes(host: HostAccess, role: ProcessRole) -> Iterator[Process]:
    own = (host.proc / "self").readlink().name
    for path in entries(host.proc):
        fields = stat_fields(path)
        if not fields or path.name in ("1", own):
            continue
        if bool(int(fields[6]) & _PF_KTHREAD) is not (role is ProcessRole.KERNEL):
            continue
        name = read_attribute(path, "comm")
        units = frozenset(read_attribute(path, "cgroup").replace("\n", "/").split("/"))
        if role is ProcessRole.KERNEL or role is _user_space_role(host, path, name, units):
            yield Process(path, name, units)


def _user_space_role(host: HostAccess, path: Path, name: str, units: frozenset[str]) -> ProcessRole:
    command = host.try_read(path / "cmdline", Path.read_bytes) or b""
    # By systemd's convention, "@" marks root's daemons that the root file system needs.
    is_marked = command.startswith(b"@") and "\nUid:\t0\t" in read_attribute(path, "status")
    if is_marked or units & ESSENTIAL_UNITS or "mdcluster-shutdown.service" in units:
        return ProcessRole.ESSENTIAL
    is_daemon = name == "mdclusterd" or b"\0mdcluster.daemon.main\0" in command
    return ProcessRole.DAEMON if is_daemon or "mdclusterd.service" in units else ProcessRole.PROGRAM
