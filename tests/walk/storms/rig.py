"""Hosts with shared and exclusive mirrors on two storage boxes, under the programs of `load.py`.

The arrays r0, r2, ... are shared, and the hosts own r1, r3, ... in turn. The power switch records
each request and refuses it, so no host reboots. Any thread may send commands and restart daemons.
"""

import os
import signal
import threading
import time
import traceback
from contextlib import ExitStack, suppress

from mdcluster.control.arrays import ArrayDetail
from mdcluster.control.client import Client
from mdcluster.control.errors import ControlError
from mdcluster.control.protocol import SOCKET_PATH
from mdcluster.control.status import ClusterStatus
from mdcluster.control.verbs import ARGS, ArrayArgs, NoArgs, Verb
from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.lab import FenceMode, LabError
from tests.vm.lab.kernel_log import KernelLog
from tests.vm.lab.uml import fast_clock
from tests.walk.guests.fences import FenceWatch
from tests.walk.guests.nodes import EMULATION_STRETCH, stretched_timing, walk_lab
from tests.walk.report import Violation
from tests.walk.storms import evidence, forking_daemon, load
from tests.walk.storms.boxes import BOXES, DEVICES, Boxes, device_of

SIZE_MIB = 8
CHUNK_SECTORS = 256
POLL_S = 1.0
"""Every question is work for a guest, so the rig does not ask more often."""
WRITES_PER_S = 8
"""The rate of a host's writes to all its arrays. Reads are as frequent."""
PERIOD_MIN_S = 0.5
RESYNC = "[resync]\nspeed_max_kib = 2048\nwindow_min_kib = 1024\nwindow_max_kib = 1024\n"
"""A sync lasts long enough to meet the next fault."""


class Rig(VmCluster):
    def __init__(
        self, folder, report, kernel, *, hosts=3, arrays=4, level=1, stretch=0, auto_re_add=True
    ):
        """`folder` gets the logs. `stretch` lengthens leases and deadlines; 0 suits the CPUs."""
        lab = walk_lab(hosts, kernel)
        quorum = f'[quorum]\ndisk = "{DEVICES}/quorum"\n' * (hosts == 2)
        super().__init__(lab, RESYNC + quorum, driver=f'members = ["{DEVICES}/d?-*"]\n')
        self.command = [*fast_clock(), "python", "-m", forking_daemon.__name__]
        self.folder, self.report, self.level = folder, report, level
        self.hosts = [guest.name for guest in lab.guests]
        self.arrays = [f"r{number}" for number in range(arrays)]
        self.boxes = Boxes(lab, self.arrays, with_quorum_disk=bool(quorum))
        self.stretch = stretch or (EMULATION_STRETCH if lab.accelerator == "tcg" else 1)
        self._auto_re_add = auto_re_add
        self._fences = FenceWatch(lab.fence, report, self.stretch)
        self._kernel_log = KernelLog(lab)
        self._logs = evidence.DaemonLogs(self)
        self._restarting = set()
        self._is_loaded = False
        self.is_open = True
        lab.fence.mode = FenceMode.FAILS

    def __enter__(self):
        with ExitStack() as on_failure:
            on_failure.push(self)
            self.lab.start()
            self.lab.each(self._prepare)
            self.start()
            self.wait("a writer", self._has_quorum)
            # Separate LUNs would sync in parallel, but slices of one disk do so only when told to.
            self.wait("a budget", lambda: self.ask(self.hosts[0], Verb.SYNC_BUDGET, parallel=True))
            self._create_arrays()
            self.lab.each(self._start_load)
            self._is_loaded = True
            on_failure.pop_all()
        return self

    def __exit__(self, kind, *_):
        self.is_open = False
        try:
            if kind and issubclass(kind, Exception):
                print(evidence.collect(self, self._logs), flush=True)
            with suppress(LabError):
                self._logs.fetch()
        finally:
            self.lab.close()

    def _prepare(self, guest):
        guest.run("chrt -a -R -f -p 20 $PPID")  # The agent must not wait for the daemon's CPU.
        self.boxes.show_to(guest)
        self.configure(guest, timing=stretched_timing(self.stretch))
        if self._auto_re_add:
            guest.run("sed -i '/^.policy.$/a auto_re_add = true' /etc/mdcluster.toml")

    def _has_quorum(self):
        status = self.status(self.writer())
        return len(self.hosts) > 2 or (status.witness and status.witness.votes)

    def _create_arrays(self):
        options = {"assume_clean": True, "run": True, "size_sectors": SIZE_MIB * 2048}
        options["bitmap_chunk_sectors"] = CHUNK_SECTORS
        options["chunk_sectors"] = CHUNK_SECTORS // 2 if self.level == 10 else None

        def create(array):
            devices, users = tuple(device_of(box, array) for box in BOXES), self.users_of(array)
            shape = self.level, len(devices), devices
            return self.ask(
                users[0], Verb.CREATE, array, *shape, exclusive=not users[1:], **options
            )

        for array in self.arrays:
            self.wait(f"{array} is created", lambda array=array: create(array))
        for array in self.arrays:
            self.until_running(array, *self.users_of(array))
        self.boxes.note_layout()

    def _start_load(self, guest):
        arrays = [array for array in self.arrays if guest.name in self.users_of(array)]
        period_s = max(len(arrays) / WRITES_PER_S, PERIOD_MIN_S)
        addresses = [one.address for one in self.lab.guests]
        guest.call(load.start, self.hosts.index(guest.name), addresses, arrays, period_s)

    def users_of(self, array):
        turn, is_exclusive = divmod(self.arrays.index(array), 2)
        return [self.hosts[turn % len(self.hosts)]] if is_exclusive else self.hosts

    # --- waiting, in the main thread ---------------------------------------------------------

    def check(self):
        """Raise `Violation` for a needless fence, a failed request, or a daemon that has ended."""
        self._fences.check()
        self.report.raise_violations()
        if problems := self._kernel_log.new_problems():
            raise Violation(f"kernel: {problems[0]}")
        for host in self.hosts:
            was_restarting, code = host in self._restarting, self._exit_code(host)
            if code is not None and not was_restarting and host not in self._restarting:
                raise Violation(f"the daemon of {host} has ended with {code}")
        if self._is_loaded:
            self.load_reports()

    def check_logs(self):
        if hosts := [host for host, text in self._logs.fetch().items() if "Traceback" in text]:
            raise Violation(f"a traceback in the log of {hosts[0]}")

    def count_events(self, kind):
        return sum(len(self._logs.events(host, {kind})) for host in self.hosts)

    def load_reports(self):
        reports = {host: self.lab[host].call(load.report) for host in self.hosts}
        for host, report in reports.items():
            if report["problems"]:
                raise Violation(f"{host}: {report['problems'][0]}")
        return reports

    def within(self, limit_s, is_reached):
        """Return whether `is_reached` becomes true in time. `check` must pass meanwhile."""
        end_s = time.monotonic() + limit_s
        while time.monotonic() < end_s:
            self.check()
            with suppress(ControlError):
                if is_reached():
                    return True
            time.sleep(POLL_S)
        return False

    def wait(self, what, is_reached, limit_s=TIMEOUT_S):
        if not self.within(limit_s * self.stretch, is_reached):
            raise Violation(f"not within {limit_s * self.stretch:.0f} s: {what}")

    def watch(self, seconds):
        self.within(seconds, lambda: False)

    def in_background(self, work, *arguments):
        """Start a thread, whose failure `check` raises."""

        def run():
            try:
                work(*arguments)
            except Violation as error:
                self.report.violation(str(error))
            except Exception:  # noqa: BLE001 - a dead thread must not go unnoticed
                self.report.violation(traceback.format_exc())

        (thread := threading.Thread(target=run, daemon=True)).start()
        return thread

    # --- commands and restarts, in any thread ------------------------------------------------

    def _connect(self, host):
        socket = self.lab[host].tunnel(SOCKET_PATH)
        return Client(socket, silence_timeout_s=TIMEOUT_S, reconnect_timeout_s=60)

    def newest_detail(self, array):
        with self._connect(self.users_of(array)[0]) as client:
            return client.query(Verb.DETAIL, ArrayArgs(array, newest=True), ArrayDetail)

    def ask(self, host, verb, *arguments, **options):
        """Request a change, and return whether it was made. Faults may get any change refused."""
        began_s, error = time.monotonic(), None
        try:
            with self._connect(host) as client:
                client.call(verb, ARGS[verb](self.new_proposal_id(), *arguments, **options))
        except ControlError as failure:
            error = failure
        took_s = time.monotonic() - began_s
        self.report.log(f"{host}: {verb} {arguments} {options}: {took_s:.1f} s, {error or 'done'}")
        self.report.count(f"command: {verb} {'refused' if error else 'done'}")
        return not error

    def _daemon_state(self, host):
        try:
            state, number = self.lab[host].read_text(forking_daemon.STATE).split()
        except LabError:
            if self.daemons[host].poll() is not None:
                raise Violation(f"{host} starts no daemon\n{self.daemons[host].tail()}") from None
            return "starts", 0
        return state, int(number)

    def _exit_code(self, host):
        state, number = self._daemon_state(host)
        return number if state == "exited" else None

    def signal_daemon(self, host, number):
        state, pid = self._daemon_state(host)
        if state == "runs":
            self.lab[host].call(os.kill, pid, int(number))

    def restart(self, host, how, away_s):
        """End the daemon with the signal `how`, and return when the next one knows a writer."""

        def knows_writer():
            with self._connect(host) as client:
                return client.query(Verb.STATUS, NoArgs(), ClusterStatus).writer

        def wait(what, is_reached):
            self.until(lambda: is_reached() or time.sleep(0.3), f"{host}: {what}", limit_s)

        limit_s = TIMEOUT_S * self.stretch
        self._restarting.add(host)
        self._fences.on_stopped(host)
        self.signal_daemon(host, how)
        wait("the daemon ends", lambda: self._exit_code(host) is not None)
        if (code := self._exit_code(host)) not in (0, -signal.SIGKILL):
            raise Violation(f"the daemon of {host} has ended with {code} on {how.name}")
        time.sleep(away_s)
        ended = self._daemon_state(host)
        self.daemons[host].signal(signal.SIGUSR1, group=False)
        wait("a daemon starts", lambda: self._daemon_state(host) != ended)
        self._restarting.remove(host)
        wait("the new daemon knows a writer", knows_writer)
        self._fences.on_returned(host)
