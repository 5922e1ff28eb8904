"""Freezing and killing of units without systemd's help. Nothing here waits for a process."""

import os
import re
import signal
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from mdcluster.blockdev import read_attribute
from mdcluster.daemon._failover.host import Host
from mdcluster.daemon._failover.names import template_of


def unified_hierarchy(host: Host) -> Path | None:
    places = host.root / "sys/fs/cgroup", host.root / "sys/fs/cgroup/unified"
    return next((one for one in places if (one / "cgroup.controllers").exists()), None)


class Cgroups:
    def __init__(self, host: Host, units: Sequence[str]) -> None:
        self._host = host
        # systemd escapes a name that could be one of the kernel's files.
        self._names = {*units, *(f"_{unit}" for unit in units)}

    def set_frozen(self, frozen: bool) -> None:
        for group in self._groups(unified_hierarchy(self._host)):
            with suppress(OSError):  # The unit has just ended.
                (group / "cgroup.freeze").write_text(str(int(frozen)))

    def kill(self) -> None:
        """Avoid cgroup.kill, after which some kernels also kill the unit's next process."""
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


def _children(group: Path) -> list[Path]:
    try:
        return [Path(entry) for entry in os.scandir(group) if entry.is_dir()]
    except OSError:
        return []
