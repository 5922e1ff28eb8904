"""Freezing and killing of units without systemd's help. Nothing here waits for a process."""

import os
import re
import signal
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from mdcluster.failover.host.host import Host
from mdcluster.failover.model.names import template_of
from mdcluster.host.blockdev import read_attribute
from mdcluster.host.processes import stat_fields

_PF_FORKNOEXEC: Final = 0x40
"""The kernel's flag for a process that has not called exec since its fork."""


def unified_hierarchy(host: Host) -> Path | None:
    places = host.root / "sys/fs/cgroup", host.root / "sys/fs/cgroup/unified"
    return next((one for one in places if (one / "cgroup.controllers").exists()), None)


class Cgroups:
    def __init__(self, host: Host, units: Sequence[str]) -> None:
        self._host = host
        # systemd escapes a name that could be one of the kernel's files.
        self._names = {*units, *(f"_{unit}" for unit in units)}

    def set_frozen(self, frozen: bool) -> None:
        """Freeze or thaw all processes of the units.

        Repeat the call while the units are frozen. Each call also kills any command that systemd
        has since spawned into them, because systemd would hang on that command.
        """
        for group in self._groups(unified_hierarchy(self._host)):
            with suppress(OSError):  # The unit has just ended.
                (group / "cgroup.freeze").write_text(str(int(frozen)))
        if frozen:
            self._release_systemd()

    def _release_systemd(self) -> None:
        """Kill a command that systemd has spawned into a frozen unit, such as its ExecStop=.

        systemd 257 creates the process inside the cgroup, and does nothing else until the exec.
        The process is born frozen, so systemd would hang for the whole pause. It has run none of
        the unit's code yet, and systemd takes its death for a failure of the command.
        """
        proc = self._host.root / "proc"
        if stat_fields(proc / "1")[:1] != ["D"]:  # The wait for an exec shows as this state.
            return
        for pid in self.pids():
            if _is_copy_of(proc / "1", proc / str(pid)):
                with suppress(ProcessLookupError):
                    self._host.kill(pid, signal.SIGKILL)

    def kill(self) -> None:
        """Send SIGKILL to every process of the units, and leave the units thawed.

        This avoids `cgroup.kill`, after which some kernels also kill the unit's next process.
        """
        self.set_frozen(True)
        killed = set[int]()
        while pids := self.pids() - killed:
            for pid in pids:
                with suppress(ProcessLookupError):
                    self._host.kill(pid, signal.SIGKILL)
            killed |= pids
        self.set_frozen(False)  # ExecStop= must be able to run.

    def pids(self) -> set[int]:
        found, groups = set[int](), [*self._groups(unified_hierarchy(self._host))]
        for group in groups:
            found.update(map(int, read_attribute(group, "cgroup.procs").split()))
            groups += _children(group)
        return found - {0}  # 0 stands for a process of another PID namespace.

    def cpu_ms(self) -> int:
        tables = (
            read_attribute(x, "cpu.stat") for x in self._groups(unified_hierarchy(self._host))
        )
        return sum(map(int, re.findall(r"\busage_usec (\d+)", " ".join(tables)))) // 1000

    def _groups(self, parent: Path | None) -> Iterator[Path]:
        for child in _children(parent) if parent else ():
            if child.name in self._names or template_of(child.name) in self._names:
                yield child
            elif child.suffix == ".slice":
                yield from self._groups(child)


def _is_copy_of(parent: Path, process: Path) -> bool:
    """Return whether the process is a child of `parent` that still runs the parent's program.

    A server that has forked into the background is also a child of PID 1 without an exec.
    But it has a name and a stack of its own.
    """
    # The name comes first, because a read of `stat` can wait for an exec that is stuck on a disk.
    if read_attribute(process, "comm") != read_attribute(parent, "comm"):
        return False
    fields, parents_fields = stat_fields(process), stat_fields(parent)
    if not (fields and parents_fields):
        return False
    parent_pid, flags, stack = fields[1], int(fields[6]), fields[25]
    has_parents_stack = stack == parents_fields[25]
    return parent_pid == parent.name and bool(flags & _PF_FORKNOEXEC) and has_parents_stack


def _children(group: Path) -> list[Path]:
    try:
        return [Path(entry) for entry in os.scandir(group) if entry.is_dir()]
    except OSError:
        return []
