"""`mdclusterd --guard-shutdown`, which lets a host shut down although its arrays block I/O.

systemd starts the guard when a shutdown begins. The guard does nothing if the arrays work or
recover in time. Otherwise it ends all programs and then fails the I/O of all arrays.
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

from mdcluster.blockdev import SYS, read_attribute
from mdcluster.errors import MdclusterError
from mdcluster.fence.watchdog import WatchdogDevice
from mdcluster.md.driver import DriverError
from mdcluster.md.kernel._abandon import ForcedIoFailure, blocks_io, gates_of
from mdcluster.md.kernel.array import METADATA_TYPE
from mdcluster.md.kernel.linux.sysfs import ArrayDir, external_arrays

log = logging.getLogger("mdcluster.daemon")

BLOCKED_IO_TIMEOUT_S: Final = 30.0
"""How long a shutdown waits for the storage or the quorum to return."""
STUCK_TASK_TIMEOUT_S: Final = 10.0
KILL_DELAY_S: Final = 15.0
"""The delay between SIGTERM and SIGKILL."""
POLL_S: Final = 1.0
KERNEL_SERVER_MODULES: Final = ("nfsd", "ksmbd", "target_core_mod", "nvmet")
"""Kernel modules that serve network clients without a process that the guard could kill."""
_PROC: Final = Path("/proc")
_PF_KTHREAD: Final = 0x00200000
_IFF_UP: Final = 1


class PresenceTimer:
    def __init__(self) -> None:
        self._first_seen_s: dict[Hashable, float] = {}

    def longest_duration_s(self, seen: Collection[Hashable], now_s: float) -> float:
        self._first_seen_s = {one: self._first_seen_s.get(one, now_s) for one in seen}
        return now_s - min(self._first_seen_s.values(), default=now_s)


def guard_shutdown(watchdog: Path | None) -> None:
    if _system_state() != "stopping":
        raise MdclusterError(
            "this host is not shutting down; mdcluster-shutdown.service runs --guard-shutdown"
        )
    sigterm = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: sigterm.set())
    if _is_shutdown_stuck(sigterm):
        _kill_programs()
        _fail_all_io(watchdog, sigterm)
    for array in external_arrays(METADATA_TYPE):
        with suppress(DriverError):
            for gate in gates_of(array):
                gate.disable_auto_park()  # systemd would hang flushing a suspended dm device.


def _system_state() -> str:
    try:
        command = ["systemctl", "is-system-running"]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()
    except OSError:
        return ""


def _is_shutdown_stuck(sigterm: threading.Event) -> bool:
    """Watch the arrays, and return whether their blocked I/O stalls the shutdown. It does if a task
    stays in uninterruptible sleep, or if I/O is still blocked when the guard gets SIGTERM."""
    blocked, sleeping = PresenceTimer(), PresenceTimer()
    # The guard starts slowly on a busy host, and that time must not add to the timeout.
    blocked.longest_duration_s([a.name for a in external_arrays(METADATA_TYPE)], _started_at_s())
    while arrays := [array for array in external_arrays(METADATA_TYPE) if _is_running(array)]:
        is_last = sigterm.wait(POLL_S)
        names = [array.name for array in arrays if _blocks_io(array)]
        blocked_s = blocked.longest_duration_s(names, time.monotonic())
        tasks = [*_uninterruptible_tasks()] if names else []
        sleeping_s = sleeping.longest_duration_s(tasks, time.monotonic())
        is_overdue = blocked_s >= BLOCKED_IO_TIMEOUT_S and sleeping_s >= STUCK_TASK_TIMEOUT_S
        if names and (is_last or is_overdue):
            log.error(
                "the shutdown is waiting for I/O of %s; ending all programs, and failing the I/O "
                "of all cluster arrays",
                ", ".join(names),
            )
            return True
        if is_last:
            break
    return False


def _started_at_s() -> float:
    """Return when this process was created, on the clock of `time.monotonic`."""
    since_boot_s = int(_proc_stat_fields(_PROC / "self")[19]) / os.sysconf("SC_CLK_TCK")
    return time.monotonic() - (time.clock_gettime(time.CLOCK_BOOTTIME) - since_boot_s)


def _is_running(array: ArrayDir) -> bool:
    return read_attribute(array.path, "array_state") not in ("", "clear", "inactive")


def _blocks_io(array: ArrayDir) -> bool:
    try:
        return blocks_io(array)
    except DriverError:  # The array is being stopped.
        return False


def _proc_stat_fields(task: Path) -> list[str]:
    """Return the proc_pid_stat(5) fields from the state onwards, or [] if the task has ended."""
    return read_attribute(task, "stat").rpartition(")")[2].split()


def _uninterruptible_tasks() -> Iterator[Path]:
    for process in _PROC.glob("[0-9]*"):
        with suppress(OSError):
            yield from (
                task
                for task in (process / "task").iterdir()
                if _proc_stat_fields(task)[:1] == ["D"]
            )


def _killable_processes() -> Iterator[Path]:
    """Yield the processes to end. The daemon is spared so that it keeps feeding the watchdog."""
    for process in _PROC.glob("[0-9]*"):
        fields = _proc_stat_fields(process)
        is_ours = "/mdclusterd.service" in read_attribute(process, "cgroup")
        is_spared = is_ours or int(process.name) in (1, os.getpid())
        if fields and not is_spared and not int(fields[6]) & _PF_KTHREAD:
            yield process


def _kill_programs() -> None:
    """Kill all programs, so that none sees I/O errors when the arrays' I/O is failed next."""
    programs, end_s = [*_killable_processes()], time.monotonic() + KILL_DELAY_S
    for process in programs:
        with suppress(ProcessLookupError):
            os.kill(int(process.name), signal.SIGTERM)
    while time.monotonic() < end_s:
        time.sleep(POLL_S)
        stuck = {task.parent.parent for task in _uninterruptible_tasks()}
        if all(one in stuck or _proc_stat_fields(one)[:1] in ([], ["Z"]) for one in programs):
            break
    with suppress(ProcessLookupError):
        os.kill(-1, signal.SIGKILL)
    if any((SYS / "module" / name).exists() for name in KERNEL_SERVER_MODULES):
        for link in SYS.glob("class/net/*/flags"):
            with suppress(OSError):
                link.write_text(hex(int(link.read_text(), 16) & ~_IFF_UP))


def _fail_all_io(watchdog: Path | None, sigterm: threading.Event) -> None:
    """Fail all array I/O repeatedly, since a later write, as by an unmount, can block md again."""
    failure, rounds_left = ForcedIoFailure(external_arrays(METADATA_TYPE)), 3
    while rounds_left:
        if is_cut_off := failure.advance():
            failure.stop_unused_arrays()
        if is_cut_off and watchdog is not None:
            # No write can land now, so disarm the watchdog: it could turn power-off into reboot.
            with suppress(MdclusterError, OSError):  # The daemon may still have the watchdog open.
                WatchdogDevice(watchdog, 0).close(stop=True)
                watchdog = None
        rounds_left -= sigterm.is_set()
        time.sleep(POLL_S / 2)
