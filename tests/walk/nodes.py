"""The daemons of a walk: their topology, their faults and their logs."""

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

from mdcluster.config.keystore import KEYS_DIR
from mdcluster.witness.initialize import initialize
from tests.cluster.support import fork_server
from tests.cluster.support.guests import install_libvirt
from tests.cluster.support.harness import Cluster
from tests.nbd_client import NbdClient
from tests.timings import TIMEOUT_S
from tests.walk.copies import daemon
from tests.walk.guests import inside
from tests.walk.report import Violation

SETTINGS = """
[policy]
auto_re_add = true
re_add_delay_ms = 1500
[resync]
speed_max_kib = 8192
window_max_kib = 1024
"""
"""The low speed limit makes syncs last long enough to overlap with commands and faults."""


class Topology(NamedTuple):
    voters: str
    spectators: str = ""
    witness: bool = False


TOPOLOGIES = {
    "three": Topology("abc", spectators="d"),
    "witness": Topology("ab", spectators="c", witness=True),
    "pair": Topology("ab"),
}


BUSY_CPU_SHARE = 0.4
BUSY_MAX_S = 20


class Nodes(Cluster):
    """Daemons with the embedded driver. `guests/nodes.py` has the same interface."""

    slowdown = 1  # the factor for the walks' short waits
    arrays_outlive_daemon = False
    has_faulty_daemons = False

    def __init__(self, base, topology, report, settings=SETTINGS):
        self.topology, self._report = topology, report
        self.started = set()
        self.frozen = set()
        self.libvirt = {}
        self.reinstalled = ""  # the voter that lost its state directory, until it is admitted
        if topology.witness:
            disk = base / "quorum"
            with disk.open("xb") as file:
                file.truncate(256 << 20)
            initialize(str(disk))
            settings += f"[quorum]\ndisk = '{disk}'\n"
        count = len(topology.voters + topology.spectators)
        super().__init__(base, count, settings=settings)

    def use_libvirt(self):
        """Give the failovers guests. Their bundles need keys."""
        self.use_keys()
        self.libvirt = install_libvirt(self)

    def _line(self, name):
        line = super()._line(name)
        return line.replace("\n", " spectator\n") if name in self.topology.spectators else line

    def __exit__(self, *error):
        super().__exit__(*error)
        for libvirt in self.libvirt.values():
            libvirt.close()
        for name in sorted(self.started):
            self._ended(name)

    @property
    def awake(self):
        return sorted(self.started - self.frozen)

    @property
    def awake_voters(self):
        return [name for name in self.awake if name in self.topology.voters]

    @property
    def listening(self):
        """The awake nodes whose control socket is up, or all awake nodes if there are none."""
        return [name for name in self.awake if self._listens(name)] or self.awake

    def _listens(self, name):
        with socket.socket(socket.AF_UNIX) as probe:
            probe.setblocking(False)
            return probe.connect_ex(str(self[name].socket)) == 0

    def lasting_connection_key(self, name):
        """Return the identity of the node's daemon if connections should be kept, or else None."""

    def use_faulty_daemons(self):
        """Run `copies/daemon.py` instead of the plain daemon."""
        program = [sys.executable, "-m", daemon.__name__, *daemon.planted_arguments()]
        self.has_faulty_daemons = True
        for one in self.daemons.values():
            one.launch = lambda command: fork_server.start([*program, *command[3:]])

    async def connect(self, name, array, timeout_s=TIMEOUT_S):
        path = self[name].base / "run" / "nbd" / f"{array}.sock"
        return await NbdClient.connect(path, timeout_s=timeout_s)

    def run_tool(self, name, words, timeout_s):
        command = [sys.executable, "-m", f"mdcluster.tools.{words[0]}", *words[1:]]
        command.append(f"--socket={self[name].socket}")
        if timeout_s == TIMEOUT_S:
            return fork_server.run(command)
        return subprocess.run(
            command, capture_output=True, text=True, timeout=timeout_s, check=False
        )

    def on_image_moved(self, old, new):
        """Do nothing, as the daemons see the images themselves."""

    def lost_path_mark(self, name, image):
        return self[name].base / f"lost-{image.name}"

    def write_error_mark(self, image, *, medium):
        return self.base / f"rejects-{image.name}"

    def reject_writes(self, image, offset_bytes, *, medium):
        """Make an image reject writes from this offset on, until the returned file is deleted."""
        (mark := self.base / "mark").touch()
        os.truncate(mark, offset_bytes)
        return mark.rename(self.write_error_mark(image, medium=medium))

    def set_countdown(self, name, fault, count):
        """Make a fault of `copies/daemon.py` strike at its Nth chance, or never with 0."""
        (new := self[name].base / "countdown").write_text(f"{count:8}")
        new.rename(self[name].base / fault)

    def hold_write(self, name, image, offset):
        """Keep the node's next write to this block of the image in flight."""
        self.set_countdown(name, f"hold-{image.name}", offset)

    def holds_write(self, name, image):
        return (self[name].base / f"held-{image.name}").exists()

    def release_write(self, name, image):
        for mark in ("hold", "held"):
            (self[name].base / f"{mark}-{image.name}").unlink(missing_ok=True)

    def saved_files(self):
        folders = (one.state_dir for one in self.daemons.values())
        return [path for folder in folders for path in folder.glob("overwritten/[!.]*")]

    def services(self):
        return inside.read_services(self.base)

    def _stat(self, name):
        return Path(f"/proc/{self[name].pid}/stat").read_text()

    def is_stopped(self, name):
        return ") T " in self._stat(name)

    def check_idle(self):
        """Raise `Violation` if a daemon stays busy, although the walk sends it nothing."""

        def cpu_s(name):
            ticks = self._stat(name).rpartition(")")[2].split()[11:13]
            return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")

        busy = self.awake
        for _ in range(BUSY_MAX_S * self.slowdown):
            before = {name: cpu_s(name) for name in busy}
            time.sleep(1)
            if not (busy := [x for x in busy if cpu_s(x) - before[x] > BUSY_CPU_SHARE]):
                return self._report.count("checks of idleness")
        raise Violation(f"no progress: the daemons of {busy} stay busy")

    def start(self, name):
        self._report.log(f"start {name}")
        self[name].start()
        self.started.add(name)

    def kill(self, name):
        self._fault("kill", name)
        self[name].kill()
        self._ended(name)

    def restart(self, name):
        """Kill only the daemon, and start it again at once, as its unit would."""
        self.kill_daemon(name)
        self.start(name)

    def kill_daemon(self, name):
        self.kill(name)

    def power_off(self, name):
        """End the arrays that have outlived their daemon. The embedded driver has none."""

    def erase_state(self, name):
        """Keep the node's keys, which clusterips lists."""
        for path in (one for one in self[name].state_dir.iterdir() if one.name != KEYS_DIR):
            shutil.rmtree(path) if path.is_dir() else path.unlink()

    def _send_last_signal(self, name, number):
        self[name].signal(number)

    def terminate(self, name):
        self._fault("terminate", name)
        self.thaw(name)
        self._send_last_signal(name, signal.SIGTERM)
        self.await_exit(name)

    def await_exit(self, name):
        code = self[name].wait_exit()
        self._ended(name)
        if code not in (0, -signal.SIGTERM):  # SIGTERM kills a daemon that has no handler yet.
            raise Violation(f"{name} exited with {code} when asked to stop")

    def freeze(self, name):
        self._fault("freeze", name)
        self[name].freeze()
        self.frozen.add(name)

    def thaw(self, name):
        if name in self.frozen:
            self._report.log(f"thaw {name}")
            self[name].thaw()
            self.frozen.remove(name)

    def check_alive(self):
        for name in sorted(self.started):
            if not self[name].alive:
                raise Violation(f"{name} exited with {self[name].wait_exit()}\n{self[name].log(5)}")

    def check_logs(self):
        for name in self.started:
            if "Traceback" in self[name].log(sys.maxsize):
                raise Violation(f"a traceback in the log of {name}")

    def _fault(self, kind, name):
        self.check_alive()
        self._report.log(f"{kind} {name}")
        self._report.count(kind)

    def _ended(self, name):
        """Record that the daemon has exited, and save its log before the next start drops it."""
        self.started.remove(name)
        self.frozen.discard(name)
        self._save_log(name)

    def _save_log(self, name):
        text = "".join(f"{json.dumps(line)}\n" for line in self[name].log_lines)
        with (self.base / f"{name}.log").open("a") as file:
            file.write(text)
        if "Traceback" in text:
            self._report.violation(f"a traceback in the log of {name}")
