"""One node of a walk in a guest, with the interface of the cluster tests' `Daemon`."""

import os
import signal
import threading
import time
import traceback
from contextlib import suppress

from mdcluster.control.protocol import SOCKET_PATH
from tests.cluster.support.harness import WaitTimeoutError
from tests.timings import TIMEOUT_S
from tests.vm.lab import GuestDeadError, LabError
from tests.vm.lab.kernel_log import MD_STATE
from tests.walk.guests import inside

POLL_S = 0.5
STATE_DIR = "/var/lib/mdcluster"


class Host:
    """A thread boots the guest and starts its daemon, also after a fence, and copies its log."""

    def __init__(self, name, base, guest, report, prepare, is_kept_off):
        """`prepare` sets up a host that has just booted. It boots only once not `is_kept_off`."""
        self.name, self.base, self.guest = name, base, guest
        self.state_dir = base / "state"  # It holds copies of the guest's `overwritten/` files.
        self.socket = guest.tunnel(SOCKET_PATH)
        self.command = []
        self.is_listening = False
        self.erases_state = False
        self._report, self._prepare, self._is_kept_off = report, prepare, is_kept_off
        self._lock = threading.RLock()
        self._wake = threading.Event()
        self._is_wanted = self._is_frozen = self._is_closed = False
        self.process = self._exit_code = None
        self._log = base.with_suffix(".log")
        self._log_offset = 0
        (self.state_dir / "overwritten").mkdir(parents=True)
        self._log.touch()
        threading.Thread(target=self._supervise, name=name, daemon=True).start()

    def _supervise(self):
        while not self._is_closed:
            try:
                with self._lock, suppress(GuestDeadError):
                    self._keep_running()
            except Exception:  # noqa: BLE001 - a dead supervisor must not go unnoticed
                time.sleep(POLL_S)  # A fence may be cutting the power.
                if self.guest.alive:
                    self._report.violation(f"the guest of {self.name}: {traceback.format_exc()}")
                    return
            self._wake.wait(POLL_S)
            self._wake.clear()

    def _keep_running(self):
        if not self.guest.alive:
            self.process, self.is_listening = None, False
        if self.process:
            self._observe()
        elif self._is_wanted and not self._is_frozen and self._exit_code is None:
            if not self.guest.alive:
                if self._is_kept_off(self.guest):
                    return
                self._report.log(f"{self.name} boots")
                self._log_offset = 0
                self.guest.boot()
                self._prepare(self)
            if self.erases_state:
                self.guest.run(f"find {STATE_DIR} -mindepth 1 ! -name self-test.json -delete; sync")
                self.erases_state = False
            self.process = self.guest.spawn("mdclusterd", self.command)

    def _observe(self):
        code = self.process.poll()
        text = inside.unpack(self.guest.call(inside.read_log, self.process.log, self._log_offset))
        self._log_offset += len(text)
        with self._log.open("ab") as file:
            file.write(text)
        if b"Traceback" in text:
            self._report.violation(f"a traceback in the log of {self.name}")
        if code is not None:
            self.process, self._exit_code, self.is_listening = None, code, False
        elif not self.is_listening:
            self.is_listening = SOCKET_PATH in self.guest.read_text("/proc/net/unix")

    @property
    def alive(self):
        return self._is_wanted and self._exit_code is None

    def log(self, lines_max=40):
        return "\n".join(self._log.read_text().splitlines()[-lines_max:])

    def start(self):
        with self._lock:
            self._is_wanted, self._is_frozen, self._exit_code = True, False, None
        self._wake.set()

    def signal(self, number):
        with self._lock, suppress(GuestDeadError):
            if self.process:
                self.process.signal(number, group=False)

    def wait_exit(self):
        """Return the daemon's exit code. A fence in the meantime counts as a clean exit."""
        self._is_wanted, end_s = False, time.monotonic() + TIMEOUT_S
        while self.process:
            if time.monotonic() > end_s:
                raise WaitTimeoutError(f"{self.name} has not ended\n{self.log()}")
            self._wake.set()
            time.sleep(0.1)
        return self._exit_code or 0

    def end(self, number):
        with self._lock:
            self._is_wanted = False
            self.signal(number)

    def kill(self):
        """Cut the power, as an array of the embedded driver also ends with its daemon."""
        with self._lock:
            self._is_wanted = False
            with suppress(LabError):
                self._keep_running()
            self.fetch_saved_files()
            self.guest.power_cut()
            self._keep_running()

    def kill_if_alive(self):
        self._is_closed = True
        self.kill()

    def freeze(self):
        self._is_frozen = True
        self.signal(signal.SIGSTOP)

    def thaw(self):
        self.signal(signal.SIGCONT)
        self._is_frozen = False

    def stat(self):
        """Return the daemon's line in /proc, or "" if it does not run."""
        with suppress(LabError):
            if process := self.process:
                return self.guest.read_text(f"/proc/{process.pid}/stat")
        return ""

    def call(self, function, *arguments):
        """Call a function of `inside.py`, unless the guest is off."""
        with self._lock, suppress(GuestDeadError):
            return self.guest.call(function, *arguments)
        return None

    def fetch_saved_files(self):
        folder = self.state_dir / "overwritten"
        files = self.call(inside.read_files, f"{STATE_DIR}/overwritten", os.listdir(folder))
        for name, data in (files or {}).items():
            (folder / name).write_bytes(inside.unpack(data))

    def save_evidence(self):
        """Keep the stacks of the daemon and the kernel, md's state, and the kernel's log."""
        self.base.with_suffix(".console").write_text(self.guest.tail(2000))
        with suppress(LabError):
            if self.is_listening:
                self.signal(signal.SIGUSR2)
            script = f"dmesg; cat /proc/uptime /proc/mdstat; dmsetup status --noflush; {MD_STATE}"
            self.base.with_suffix(".kernel").write_text(self.guest.run(script, check=False).out)
