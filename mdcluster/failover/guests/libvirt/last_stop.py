"""Reads from a guest's log why the guest last stopped.

A restarted libvirtd has forgotten that. And libvirt reports a shutdown for a QEMU that has ended on
a signal, such as the SIGTERM of earlyoom. libvirt sends that signal too, after each real shutdown,
so only the sender tells the two apart. These functions block, and may raise OSError.
"""

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from mdcluster.failover.guests.libvirt.libvirt_files import LibvirtFiles

_TAIL_BYTES: Final = 4096
_EVENT: Final = re.compile(r"^[-+:. \d]+: (?:starting up|shutting down, reason=(\w+))", re.M)
_SIGNAL: Final = re.compile(
    r": terminating on signal (\d+)(?: from pid (\d+)(?: \((.*)\))?)?$", re.M
)
_UNKNOWN_PROGRAM: Final = "<unknown process>"
_DAEMONS: Final = ("libvirtd", "virtqemud")
_INTENDED: Final = ("shutdown", "destroyed", "saved")


class LastStop(NamedTuple):
    reason: str = ""  # libvirt's word; '' if the log does not end with a stop
    kill: str = ""  # the signal and its sender, if that was not libvirt

    @property
    def is_intended(self) -> bool:
        """Whether it was a shutdown, a destroy or a save."""
        return self.reason in _INTENDED and not self.kill


def read(files: LibvirtFiles, guest: str) -> LastStop:
    log = files.log_file(guest)
    reason, output = _last_event(log)
    if reason == "destroyed" or (found := _SIGNAL.search(output)) is None:
        return LastStop(reason)
    signal, pid, program = found.groups("")
    program = "" if program == _UNKNOWN_PROGRAM else Path(program).name
    is_libvirt = program in _DAEMONS if program else pid and _may_be_libvirt(files, pid, log)
    sender = f" from {program or f'process {pid}'}" if pid else ""
    return LastStop(reason, "" if is_libvirt else f"signal {signal}{sender}")


def was_migration(log: Path) -> bool:
    return _last_event(log)[0] == "migrated"


def _last_event(log: Path) -> tuple[str, str]:
    """Return the reason of the stop with which the log ends, and the text since the start before
    it. QEMU's last words can come after libvirt's."""
    with log.open("rb") as file:
        file.seek(max(os.fstat(file.fileno()).st_size - _TAIL_BYTES, 0))
        text = file.read(_TAIL_BYTES).decode(errors="replace")
    events = [*_EVENT.finditer(text)]
    if not (events and events[-1][1]):
        return "", ""
    return events[-1][1], text[events[-2].end() if len(events) > 1 else 0 :]


def _may_be_libvirt(files: LibvirtFiles, pid: str, log: Path) -> bool:
    """Judge a sender that QEMU could not name, as under AppArmor or SELinux.

    In doubt it was libvirt, so that a guest which was shut down stays off.
    """
    daemons = set()
    for name in _DAEMONS:
        with suppress(FileNotFoundError):
            if (path := files.path(f"/run/{name}.pid")).stat().st_mtime_ns > log.stat().st_mtime_ns:
                return True  # libvirt has restarted since.
            daemons.add(path.read_text().strip())
    return not daemons or pid in daemons
