"""`mdclusterd --guard-shutdown`, which systemd starts when a shutdown begins.

* The guard does nothing while the arrays' I/O moves (`stalls.py`).
* It ends only the daemon, the arrays' users (`users.py`), and programs that are stuck themselves.
  A stuck program may wait for an array without an open file, as in sync(2).
* It lets the rest of the shutdown go first. Failing I/O needs the daemon to be dead, or the members
  would fail for the whole cluster. Without a daemon no array may run, and the host can be fenced.
* No client learns of a write that only one member took, although md reports it as a success. The
  users are killed after the error gates have closed, and before any held request completes.
* Once the guard has acted, the host goes down whatever else hangs (`deadline.py`).
"""

import logging
import os
import signal
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from mdcluster.daemon.shutdown_guard.deadline import start_deadline
from mdcluster.daemon.shutdown_guard.stalls import Stalls, StallWatch
from mdcluster.errors import MdclusterError
from mdcluster.fence.watchdog.device import WatchdogDevice
from mdcluster.host.access import HostAccess
from mdcluster.host.blockdev import read_attribute
from mdcluster.host.processes import Process, ProcessRole, processes, stat_fields
from mdcluster.md.kernel.abandon import ForcedIoFailure, gates_of
from mdcluster.md.kernel.array import METADATA_TYPE
from mdcluster.md.kernel.linux.sysfs import ArrayDir, external_arrays
from mdcluster.md.kernel.users import Stack
from mdcluster.md.results import DriverError

log = logging.getLogger("mdcluster.daemon")

BYSTANDER_WAIT_S: Final = 300.0
"""How long other programs may take to stop. They may be waiting for a stuck one."""
KILL_DELAY_S: Final = 15.0
"""The delay between SIGTERM and SIGKILL."""
POLL_S: Final = 1.0
_IFF_UP: Final = 1


def guard_shutdown(watchdog: Path | None) -> None:
    host = HostAccess.real(Path("/"), os.kill)
    sigterm = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: sigterm.set())
    if not host.is_shutting_down():
        raise MdclusterError(
            "this host is not shutting down; mdcluster-shutdown.service runs --guard-shutdown"
        )
    set_deadline = partial(start_deadline, host, reboot=host.will_reboot())
    started_s = int(stat_fields(host.proc / "self")[19]) / os.sysconf("SC_CLK_TCK")
    start_up_s = time.clock_gettime(time.CLOCK_BOOTTIME) - started_s
    Guard(host, sigterm, start_up_s).run(set_deadline, watchdog)


class Guard:
    """systemd sends `sigterm` to all processes, after it has stopped or given up all units."""

    def __init__(self, host: HostAccess, sigterm: threading.Event, start_up_s: float) -> None:
        self._host, self._sigterm = host, sigterm
        self._watch = StallWatch(host, start_up_s)

    def run(self, set_deadline: Callable[[], None], watchdog: Path | None) -> None:
        stuck = self._wait_for_stuck_arrays()
        if stuck or self._running_arrays():  # An array without a daemon can still block later.
            set_deadline()
        if stuck:
            log.error("giving up on the I/O of %s; unsynced data is lost", _names(stuck))
            self._terminate_users()
            working = Stack(self._host, set(self._running_arrays()) - stuck)
            if working.mount_points:
                self._host.run("sync", "--file-system", *map(str, working.mount_points))
            self._fail_io(self._cut_off_users(), watchdog)
        for array in self._arrays():
            with suppress(DriverError):
                for gate in gates_of(array):
                    gate.disable_auto_park()  # systemd would hang flushing a suspended dm device.

    def _arrays(self) -> tuple[ArrayDir, ...]:
        return external_arrays(METADATA_TYPE, self._host.sys)

    def _running_arrays(self) -> list[ArrayDir]:
        stopped = "", "clear", "inactive"
        return [a for a in self._arrays() if read_attribute(a.path, "array_state") not in stopped]

    def _wait_for_stuck_arrays(self) -> frozenset[ArrayDir]:
        """Return the arrays to give up, or none if the shutdown needs no help."""
        moved_s, announced = self._host.now_s(), set[str]()
        while arrays := self._running_arrays():
            stalls = self._watch.sample(arrays)
            if self._sigterm.is_set():  # No daemon is left to release held I/O.
                return stalls.held
            if not stalls.stuck:
                moved_s = self._host.now_s()
            else:
                others = self._bystanders(arrays, stalls)
                if not others or self._host.now_s() - moved_s >= BYSTANDER_WAIT_S:
                    return stalls.stuck
                for name in sorted(others - announced):
                    log.warning("%s: I/O is stuck; %s may stop first", _names(stalls.stuck), name)
                announced |= others
            self._host.sleep(POLL_S)
        return frozenset()

    def _bystanders(self, arrays: list[ArrayDir], stalls: Stalls) -> set[str]:
        """Name the stopping units, and the users of working arrays, that are not stuck."""
        programs = {*processes(self._host, ProcessRole.PROGRAM)}
        lost = self._users(programs, stalls.stuck, stalls)
        units = {unit for one in programs for unit in one.units} & self._host.stopping_units()
        units -= {unit for one in lost for unit in one.units}
        others = self._users(programs - lost, set(arrays) - stalls.stuck, stalls)
        return units | {one.name for one in others}

    def _users(
        self, programs: Iterable[Process], arrays: Iterable[ArrayDir], stalls: Stalls
    ) -> set[Process]:
        stack = Stack(self._host, arrays)
        return {one for one in programs if one.pid in stalls.stuck_pids or stack.is_used_by(one)}

    def _all_users(self) -> set[Process]:
        arrays = self._running_arrays()
        return self._users(
            processes(self._host, ProcessRole.PROGRAM), arrays, self._watch.sample(arrays)
        )

    def _signal(self, targets: Iterable[Process], number: signal.Signals) -> None:
        for process in targets:
            with suppress(ProcessLookupError):
                self._host.kill(process.pid, number)

    def _terminate_users(self) -> None:
        users, end_s = self._all_users(), self._host.now_s() + KILL_DELAY_S
        if users:
            log.error("ending the programs that use cluster arrays: %s", _names(users))
        self._signal(users, signal.SIGTERM)
        while users and self._host.now_s() < end_s:
            self._host.sleep(POLL_S)
            stuck_pids = self._watch.sample(self._running_arrays()).stuck_pids
            users = {one for one in users if not one.has_ended and one.pid not in stuck_pids}

    def _cut_off_users(self) -> ForcedIoFailure:
        is_exported = Stack(self._host, self._running_arrays()).is_exported()
        # The daemon goes as late as possible, because it feeds the watchdog.
        self._signal([*processes(self._host, ProcessRole.DAEMON)], signal.SIGKILL)
        failure = ForcedIoFailure(self._arrays())
        self._signal(self._all_users(), signal.SIGKILL)
        if is_exported:
            log.error("taking the network down, because the kernel exports a cluster array")
            for link in self._host.sys.glob("class/net/*/flags"):
                with suppress(OSError):
                    link.write_text(hex(int(link.read_text(), 16) & ~_IFF_UP))
        return failure

    def _fail_io(self, failure: ForcedIoFailure, watchdog: Path | None) -> None:
        """Fail I/O repeatedly, since a later write, as by an unmount, can block md again."""
        failure.fail_gates()
        rounds_left = 3
        while rounds_left:
            if is_cut_off := failure.advance():
                failure.stop_unused_arrays()
            if is_cut_off and watchdog is not None:
                # No write can land now, and the watchdog would turn a power-off into a reboot.
                with suppress(MdclusterError, OSError):  # The daemon may still have it open.
                    WatchdogDevice(watchdog, 0).close(stop=True)
                    watchdog = None
            if self._sigterm.is_set():
                rounds_left -= 1
            self._host.sleep(POLL_S / 2)


def _names(named: Iterable[ArrayDir | Process]) -> str:
    return ", ".join(sorted({one.name for one in named}))
