"""The nodes of a walk as guests with the kernel driver, fenced by the lab's power switch."""

import os
import signal
import subprocess
import sys
import time

from mdcluster.core.timing import Timing
from tests.vm.cluster.harness import FENCE_AGENT, TIMING
from tests.vm.lab import GuestDeadError, Lab
from tests.vm.lab.accelerator import uses_uml
from tests.vm.lab.kernel_log import KernelLog
from tests.vm.lab.uml import fast_clock
from tests.walk import services
from tests.walk.copies import daemon
from tests.walk.guests import inside
from tests.walk.guests.clients import Devices
from tests.walk.guests.fences import FenceWatch
from tests.walk.guests.host import Host
from tests.walk.guests.san import San
from tests.walk.nodes import SETTINGS, Nodes
from tests.walk.report import Violation

KEPT_OFF_S = 30
EMULATION_STRETCH = 4
"""Emulated CPUs outnumber the real ones, so their leases and deadlines are this much longer."""
STRETCHED = (
    *("heartbeat", "lease", "election_min", "election_max", "io_lease", "suspect", "evict"),
    *("fence_delay", "probe_deadline", "hold_deadline", "apply_deadline", "prepare_deadline"),
)
PYTHON = (sys.executable, "-P")


def stretched_timing(factor):
    """Return the lab's `[timing]`, with leases and deadlines that are `factor` times as long."""
    longer = {f"{name}_ms": getattr(Timing(), f"{name}_ms") * factor for name in STRETCHED}
    return TIMING | (longer if factor > 1 else {})


def walk_lab(nodes, kernel):
    """Return a lab that has not booted. `kernel` is "uml" or a series for QEMU."""
    if kernel == "uml":
        os.environ["MDCLUSTER_VM_ACCEL"], kernel = "uml", "6.1"
    return Lab(nodes=nodes, kernel=kernel, cpus=2 - uses_uml())


class GuestNodes(Nodes):
    arrays_outlive_daemon = True

    def __init__(self, base, topology, report, kernel, settings=SETTINGS):
        """`kernel` is "uml" or a series for QEMU."""
        names = topology.voters + topology.spectators
        self.lab = walk_lab(len(names), kernel)
        self._is_emulated = self.lab.accelerator == "tcg"
        self.slowdown = 10 if self._is_emulated else 3
        self._guests = dict(zip(names, self.lab.guests, strict=True))
        self._san, self._devices = San(base / "san"), Devices(report, base.name)
        self._kernel_log = KernelLog(self.lab)
        self._fences = FenceWatch(self.lab.fence, report, self.slowdown)
        self._stalling, self._off_since_s = set(), {}
        for guest in self.lab.guests:
            self._san.connect(guest)
        super().__init__(base, topology, report, settings)
        if topology.witness:
            self._san.add(base / "quorum")

    def __exit__(self, kind, *error):
        try:
            for host in self.daemons.values() if kind or self._report.violations else ():
                host.save_evidence()
            super().__exit__(kind, *error)
        finally:
            self._devices.close()
            self.lab.close()

    def _daemon(self, name, _port):
        hooks = self._prepare, self._is_kept_off
        host = Host(name, self.base / name, self._guests[name], self._report, *hooks)
        host.command = [*fast_clock(), *PYTHON, daemon.__file__, *daemon.planted_arguments()]
        host.command += ["--name", name, "--log-format", "json", "--config", "/etc/mdcluster.toml"]
        return host

    def _is_kept_off(self, guest):
        """A fenced host stays off until the fencing node has seen that, or seems to have died."""
        requests = [one for one in list(self.lab.fence.requests) if one.target == guest.name]
        if not requests or requests[-1].action != "off":
            return False
        since_s = self._off_since_s.setdefault((guest.name, len(requests)), time.monotonic())
        return time.monotonic() < since_s + KEPT_OFF_S

    def _line(self, name):
        role = " spectator" if name in self.topology.spectators else ""
        return f"{self._guests[name].address} {name}{role}\n"

    def _config(self):
        timing = stretched_timing(EMULATION_STRETCH if self._is_emulated else 1)
        lines = [
            f"[network]\nprivate = {[guest.address for guest in self._guests.values()]}",
            f"[driver]\nkind = 'kernel'\nmembers = ['{self.images}/*']\n{self._settings}[timing]",
            *(f"{name} = {value}" for name, value in timing.items()),
            f"[fence.agent]\ncommand = '{FENCE_AGENT}'\nsettle_ms = 0",
            *(f"nodes.{name}.plug = '{guest.name}'" for name, guest in self._guests.items()),
        ]
        return "\n".join(lines)

    def _prepare(self, host):
        host.guest.run(f"mkdir -p {self.base} && mount -t tmpfs walk {self.base}")
        host.call(inside.write_file, f"{self.base}/service", services.PROGRAM)
        host.guest.run(f"chmod +x {self.base}/service")
        host.call(inside.write_file, "/etc/clusterips", self.clusterips.read_text())
        host.call(inside.write_file, "/etc/mdcluster.toml", self._config())
        host.call(inside.write_file, "/etc/mdadm/mdadm.conf", "AUTO -all\n")  # for --release
        host.call(inside.show_disks, self._san.devices())

    # --- disks -------------------------------------------------------------------------------

    def image(self, name, mib=64):
        self._san.add(path := super().image(name, mib))
        return path

    def on_image_moved(self, old, new):
        self._san.move(old, new, visible=new.parent == self.images)
        for host in self.daemons.values():
            host.call(inside.show_disks, self._san.devices())

    def lost_path_mark(self, name, image):
        return self._san.lost_path_mark(self._guests[name], image)

    def write_error_mark(self, image, *, medium):
        return self._san.write_error_mark(image, medium=medium)

    def hold_write(self, name, image, offset):
        self[name].call(inside.delay_writes, *self._san.devices()[str(image)], offset // 512)

    def holds_write(self, name, image):
        return self[name].call(inside.has_delayed_writes, self._san.devices()[str(image)][0])

    def release_write(self, name, image):
        self[name].call(inside.delay_writes, *self._san.devices()[str(image)], None)

    # --- access to a node --------------------------------------------------------------------

    def _listens(self, name):
        return self[name].is_listening

    def lasting_connection_key(self, name):
        return self[name].process

    async def connect(self, name, array, timeout_s=None):
        return await self._devices.connect(self._guests[name], f"/dev/md/{array}")

    def run_tool(self, name, words, timeout_s):
        command = [*PYTHON, "-m", f"mdcluster.tools.{words[0]}", *words[1:]]
        try:
            ran = self._guests[name].run(command, timeout_s=timeout_s, check=False)
        except GuestDeadError as error:
            return subprocess.CompletedProcess(command, 1, "{}", str(error))
        if ran.rc is None:
            raise subprocess.TimeoutExpired(command, timeout_s, ran.out, ran.err)
        return subprocess.CompletedProcess(command, ran.rc, ran.out, ran.err)

    def set_countdown(self, name, fault, count):
        if fault == "stall":  # The daemon will freeze itself.
            self._stalling.add(name) if count else self._stalling.discard(name)
            self._excuse(name)
        self[name].call(inside.write_file, f"/etc/{fault}", f"{count:8}")

    def services(self):
        hosts = (host for host in self.daemons.values() if host.guest.alive)
        found = (host.call(inside.read_services, str(self.base)) or {} for host in hosts)
        return {name: text for one in found for name, text in one.items()}

    def _stat(self, name):
        return self[name].stat()

    def saved_files(self):
        for host in self.daemons.values():
            host.fetch_saved_files()
        return super().saved_files()

    # --- faults of nodes ---------------------------------------------------------------------

    def _send_last_signal(self, name, number):
        self[name].end(number)

    def kill_daemon(self, name):
        self._fault("restart", name)
        self[name].end(signal.SIGKILL)
        self[name].wait_exit()
        self._ended(name)

    def power_off(self, name):
        self._excuse(name)
        self[name].kill()

    def erase_state(self, name):
        self[name].erases_state = True

    def check_alive(self):
        super().check_alive()
        if problems := self._kernel_log.new_problems():
            raise Violation(f"kernel: {problems[0]}")
        self._fences.check()
        for name, guest in self._guests.items():
            if name in self.awake and name not in self._stalling and self._listens(name):
                self._fences.on_returned(guest.name)
            else:
                self._excuse(name)

    def _excuse(self, name):
        self._fences.on_stopped(self._guests[name].name)

    def _fault(self, kind, name):
        super()._fault(kind, name)
        self._excuse(name)

    def _save_log(self, name):
        """The log is saved as it is written."""
        self._excuse(name)
