"""`mdclusterd --guard-shutdown`: lets a host shut down although its arrays hold I/O.

systemd starts it when a shutdown begins. It does nothing while the arrays work, or return in time.
Otherwise it ends all programs, and then fails the I/O of all arrays.
"""

import logging
import os
import signal
import subprocess
import threading
import time
from collections.abc import Collection, Hashable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from mdcluster.blockdev import SYS, attribute
from mdcluster.errors import MdclusterError
from mdcluster.fence.watchdog import WatchdogDevice
from mdcluster.md.driver import DriverError
from mdcluster.md.kernel._abandon import Abandonment, gates_of, holds_io
from mdcluster.md.kernel.array import KIND
from mdcluster.md.kernel.sysfs import ArrayDir, external_arrays

log = logging.getLogger("mdcluster.daemon")

PATIENCE_S: Final = 30.0
"""For so long, a shutdown waits for the storage or the quorum to return."""
STUCK_S: Final = 10.0
TERMINATE_S: Final = 15.0
"""From SIGTERM to SIGKILL."""
LOOK_S: Final = 1.0
KERNEL_SERVERS: Final = ("nfsd", "ksmbd", "target_core_mod", "nvmet")
"""These modules answer clients without a process that could be ended."""
_PROC: Final = Path("/proc")
_PF_KTHREAD: Final = 0x00200000
_IFF_UP: Final = 1


class Durations:
    """For how long things have been seen in every look."""

    def __init__(self) -> None:
        self._since_s: dict[Hashable, float] = {}

    def longest_s(self, seen: Collection[Hashable], now_s: float) -> float:
        self._since_s = {one: self._since_s.get(one, now_s) for one in seen}
        return now_s - min(self._since_s.values(), default=now_s)


def guard_shutdown(watchdog: Path | None) -> None:
    """Returns when no array is left, or after SIGTERM."""
    if _system_state() != "stopping":
        raise MdclusterError(
            "this host is not shutting down; mdcluster-shutdown.service runs --guard-shutdown"
        )
    last_call = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: last_call.set())
    if _is_stuck(last_call):
        _end_programs()
        _abandon_arrays(watchdog, last_call)
    for array in external_arrays(KIND):
        with suppress(DriverError):
            for gate in gates_of(array):
                gate.end_standby()  # systemd would flush its suspended device, and hang


def _system_state() -> str:
    try:
        command = ["systemctl", "is-system-running"]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()
    except OSError:
        return ""


def _is_stuck(last_call: threading.Event) -> bool:
    """An array that holds I/O delays nobody unless some task sleeps on it. At the very end the
    kernel itself would."""
    held, sleeping = Durations(), Durations()
    while arrays := [array for array in external_arrays(KIND) if _runs(array)]:
        is_last = last_call.wait(LOOK_S)
        names = [array.name for array in arrays if _holds_io(array)]
        held_s = held.longest_s(names, time.monotonic())
        sleeping_s = sleeping.longest_s([*_sleepers()] if names else (), time.monotonic())
        if names and (is_last or (held_s >= PATIENCE_S and sleeping_s >= STUCK_S)):
            log.error(
                "the shutdown is waiting for I/O of %s; ending all programs, and failing the I/O "
                "of all cluster arrays",
                ", ".join(names),
            )
            return True
        if is_last:
            break
    return False


def _runs(array: ArrayDir) -> bool:
    return attribute(array.path, "array_state") not in ("", "clear", "inactive")


def _holds_io(array: ArrayDir) -> bool:
    try:
        return holds_io(array)
    except DriverError:  # it is being stopped
        return False


def _stat(task: Path) -> list[str]:
    """The fields of proc_pid_stat(5) from the state on; none if the task has ended."""
    return attribute(task, "stat").rpartition(")")[2].split()


def _sleepers() -> Iterator[Path]:
    for process in _PROC.glob("[0-9]*"):
        with suppress(OSError):
            yield from (task for task in (process / "task").iterdir() if _stat(task)[:1] == ["D"])


def _programs() -> Iterator[Path]:
    """Not the daemon: it has to feed the watchdog until the others have ended."""
    for process in _PROC.glob("[0-9]*"):
        fields = _stat(process)
        is_ours = "/mdclusterd.service" in attribute(process, "cgroup")
        is_spared = is_ours or int(process.name) in (1, os.getpid())
        if fields and not is_spared and not int(fields[6]) & _PF_KTHREAD:
            yield process


def _end_programs() -> None:
    """A killed task that sleeps on an array never returns to its program."""
    programs, end_s = [*_programs()], time.monotonic() + TERMINATE_S
    for process in programs:
        with suppress(ProcessLookupError):
            os.kill(int(process.name), signal.SIGTERM)
    while time.monotonic() < end_s:
        time.sleep(LOOK_S)
        stuck = {task.parent.parent for task in _sleepers()}
        if all(one in stuck or _stat(one)[:1] in ([], ["Z"]) for one in programs):
            break
    with suppress(ProcessLookupError):
        os.kill(-1, signal.SIGKILL)
    if any((SYS / "module" / name).exists() for name in KERNEL_SERVERS):
        for link in SYS.glob("class/net/*/flags"):
            with suppress(OSError):
                link.write_text(hex(int(link.read_text(), 16) & ~_IFF_UP))


def _abandon_arrays(watchdog: Path | None, last_call: threading.Event) -> None:
    """Later writes, such as those of an unmount, can make md wait again."""
    abandonment, looks_left = Abandonment(external_arrays(KIND)), 3
    while looks_left:
        if abandonment.advance() and watchdog is not None:
            # The host can do no more harm, and a reset would turn a power-off into a reboot.
            with suppress(MdclusterError, OSError):  # the daemon has not closed it yet
                WatchdogDevice(watchdog, 0).close(stop=True)
                watchdog = None
        looks_left -= last_call.is_set()
        time.sleep(LOOK_S / 2)
