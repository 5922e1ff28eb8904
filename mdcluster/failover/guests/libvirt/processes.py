"""Finds, freezes and kills guests without libvirtd. Nothing here waits for a process.

A guest is its QEMU process and, under systemd, the scope that also holds helpers such as swtpm.
Both are remembered, because libvirt removes the PID file even of a QEMU that cannot end.
"""

import os
import re
import signal
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from mdcluster.failover.guests.libvirt import last_stop
from mdcluster.failover.guests.libvirt.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.moves.departure import Departure
from mdcluster.failover.host.cgroups import Cgroups
from mdcluster.failover.host.host import Host
from mdcluster.host.blockdev import read_attribute
from mdcluster.host.processes import entries, stat_fields

_PROC: Final = Path("/proc")
_FLAGS_FIELD: Final = 6
_START_TIME_FIELD: Final = 19
_PF_EXITING: Final = 0x4


class Qemu(NamedTuple):
    pid: int
    start_time: str  # which tells it from a later process with the same PID
    scope: str  # '' if libvirt has given it none

    @property
    def is_alive(self) -> bool:
        """Whether any thread of this QEMU process still lives.

        The first thread of a killed QEMU can end while another still waits for its I/O.
        """
        return bool(self._living_threads())

    @property
    def can_execute(self) -> bool:
        """Whether any thread has not begun to exit. Freeing a large guest's memory takes seconds
        after that, in which the process still lives."""
        return any(not int(one[_FLAGS_FIELD]) & _PF_EXITING for one in self._living_threads())

    def _living_threads(self) -> list[list[str]]:
        """Return the fields of each one's `stat` file."""
        process = _PROC / str(self.pid)
        threads = [stat_fields(task) for task in entries(process / "task")]
        is_same = _start_time(process) == self.start_time
        return [one for one in threads if is_same and one[:1] not in ([], ["Z"], ["X"])]


def find_qemu(files: LibvirtFiles, guest: str) -> Qemu | None:
    """Return the guest's QEMU process, or None if there is none.

    The process in the PID file must name the guest in its command line, because the file outlasts a
    QEMU that ends while libvirtd is stopped.
    """
    pid_file = files.pid_file(guest)
    if not (pid := read_attribute(pid_file.parent, pid_file.name)).isdecimal():
        return None
    process, name = _PROC / pid, os.fsencode(f"guest={guest.replace(',', ',,')}")
    start_time = _start_time(process)
    try:
        words = (process / "cmdline").read_bytes().split(b"\0")
    except OSError:
        return None
    # A single comma ends the name, and a double one is part of it.
    if not any(re.match(re.escape(name) + rb"($|,(?!,))", word) for word in words):
        return None
    groups = read_attribute(process, "cgroup").replace("\n", "/").split("/")
    scopes = (one for one in groups if one.startswith("machine-qemu") and one.endswith(".scope"))
    return Qemu(int(pid), start_time, next(scopes, ""))


def _start_time(process: Path) -> str:
    return "".join(stat_fields(process)[_START_TIME_FIELD : _START_TIME_FIELD + 1])


class QemuWatch:
    """Tells which guests have a QEMU process on this host."""

    def __init__(self, files: LibvirtFiles) -> None:
        self.files = files
        self._known: dict[str, Qemu] = {}

    def is_running(self, guest: str) -> bool:
        return (qemu := self._qemu(guest)) is not None and qemu.is_alive

    def has_push_backup(self, guest: str) -> bool:
        with suppress(OSError):
            return self.files.has_push_backup(guest) and self.is_running(guest)
        return False

    def departure(self, guest: str) -> Departure:
        def can_execute() -> bool:
            return (qemu := self._qemu(guest)) is not None and qemu.can_execute

        return Departure(self.files.log_file(guest), can_execute)

    def has_migrated(self, guest: str) -> bool:
        """Return whether the guest's log ends with its migration to another host."""
        with suppress(OSError):
            return last_stop.was_migration(self.files.log_file(guest))
        return False

    def _qemu(self, guest: str) -> Qemu | None:
        known = self._known.get(guest)
        if not (known and known.is_alive) and (found := find_qemu(self.files, guest)):
            self._known[guest] = found
        return self._known.get(guest)


class GuestProcesses(QemuWatch):
    def __init__(self, host: Host, files: LibvirtFiles) -> None:
        super().__init__(files)
        self._host = host

    def pids(self, guests: Iterable[str]) -> set[int]:
        """Return the PIDs of the guests' QEMU and helper processes. The guests are down only when
        the result is empty."""
        found = self._qemus(guests)
        return {one.pid for one in found if one.is_alive} | self._scopes(found).pids()

    def set_frozen(self, guests: Iterable[str], frozen: bool) -> None:
        found = self._qemus(guests)
        self._signal(found, signal.SIGSTOP if frozen else signal.SIGCONT)
        self._scopes(found).set_frozen(frozen)

    def kill(self, guests: Iterable[str]) -> None:
        found = self._qemus(guests)
        self._signal(found, signal.SIGKILL)
        self._scopes(found).kill()

    def _qemus(self, guests: Iterable[str]) -> list[Qemu]:
        return [qemu for guest in guests if (qemu := self._qemu(guest))]

    def _scopes(self, qemus: Iterable[Qemu]) -> Cgroups:
        return Cgroups(self._host, [one.scope for one in qemus if one.scope])

    def _signal(self, qemus: Iterable[Qemu], number: signal.Signals) -> None:
        for one in qemus:
            if one.is_alive:
                with suppress(ProcessLookupError):
                    self._host.kill(one.pid, number)
