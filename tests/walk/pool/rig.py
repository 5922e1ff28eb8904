"""Three hosts with real daemons and a mock of libvirt, which can lose their power."""

import json
import os
import shlex
import shutil
import signal
import time
from contextlib import suppress
from pathlib import Path

from mdcluster.control.errors import ControlError
from mdcluster.failover.model.records import Mailbox
from tests.cluster.support.commands import create, mdcadm
from tests.cluster.support.guests import Hypervisors
from tests.cluster.support.harness import Cluster
from tests.walk.pool.model import Files, Model, normalized
from tests.walk.report import Violation

ARRAY = "r"
IMAGE_MIB = 16
SETTLE_S = 120
"""The limit of a takeover, or of a command's refusals."""


class Rig(Hypervisors):
    def __init__(self, base, report, candidates):
        super().__init__(base)
        self.report, self.candidates, self.model = report, candidates, Model()
        self.owner, self.absent = "a", []  # The host that has been away longest comes first.
        self.members, self.failed_member = [self.image(x, IMAGE_MIB) for x in "xy"], None

    def __exit__(self, kind, *error):
        try:
            if kind is Violation:
                self.report.log(self._reports())
        finally:
            for node in self.present:
                self.cut_power(node)
        if not kind:
            self.check_logs()

    def _reports(self):
        asked = (["--cluster"], ["--why"], ["--detail", ARRAY], ["--history", ARRAY])
        return "\n".join(self.mdcadm(*x).stdout for x in asked) if self.live_daemons else ""

    def start_all(self):
        Cluster.start_all(self)
        create(self, "a", ARRAY, self.members, "--assume-clean", "--exclusive")

    # --- hosts -------------------------------------------------------------------------------

    @property
    def present(self):
        return [node for node in self.daemons if node not in self.absent]

    @property
    def holders(self):
        return sorted({self.owner, *(guest.node for guest in self.model.guests)})

    def candidates_but(self, *nodes):
        return [x for x in self.candidates if x not in (*nodes, *self.absent)]

    def agent_pid(self, node):
        with suppress(FileNotFoundError, ValueError):
            return int((Mailbox(self[node].socket.parent).directory / "pid").read_text())
        return 0

    def _processes(self, node):
        """Return the daemon, agent, guests and virsh calls of the host, which name its folders."""
        daemon = self[node]
        marks = {bytes(x) for x in (daemon.config, daemon.socket.parent, self.libvirt[node].root)}

        def is_ours(process):
            with suppress(OSError):
                return marks & {*(process / "cmdline").read_bytes().split(b"\0")}
            return False

        found = {int(one.name) for one in Path("/proc").glob("[0-9]*") if is_ours(one)}
        return found | ({daemon.pid} if daemon.alive else set())

    def cut_power(self, node):
        """All processes stop before the first one ends, so none sees the end of another."""
        self.report.log(f"{node} loses its power")
        libvirt, run_dir, stopped = self.libvirt[node], self[node].socket.parent, set()
        while new := self._processes(node) - stopped:
            _signal(new, signal.SIGSTOP)
            stopped |= new
        libvirt.switch("stopped")
        _signal(stopped, signal.SIGKILL)
        self.until(lambda: not self._processes(node), f"the processes of {node} end")
        self.save_daemon_log(node)
        with suppress(FileNotFoundError), (self.base / f"{node}.agent.log").open("a") as file:
            file.write((run_dir / "failover.log").read_text())
        for run in Mailbox(run_dir).report().runs:  # The hosts share the directory of these locks.
            Path(run.job.lock).unlink(missing_ok=True)
        for directory in (run_dir, libvirt.root / "run"):
            shutil.rmtree(directory, ignore_errors=True)
        for pattern in ("*.state", "*.job", "*.memory", "*.held-*", "*.writes-at-shutdown"):
            for file in libvirt.root.glob(f"mock/{pattern}"):
                file.unlink()
        self.absent.append(node)

    def boot(self, node):
        self.report.log(f"{node} boots")
        self.absent.remove(node)
        self.libvirt[node].switch("stopped", False)
        self[node].start()

    def save_daemon_log(self, node):
        """The daemon must have ended."""
        if self[node].process:
            self[node].wait_exit()
        with (self.base / f"{node}.log").open("a") as file:
            file.writelines(f"{json.dumps(line)}\n" for line in self[node].log_lines)
        self[node].log_lines.clear()

    def check_logs(self):
        for file in self.base.glob("?.*log"):
            if "Traceback" in (text := file.read_text()):
                raise Violation(f"{file.name} has a {text[text.index('Traceback') :][:2000]}")

    # --- commands ----------------------------------------------------------------------------

    def mdcadm(self, *words):
        return mdcadm(self, self.live_daemons[-1].name, *map(str, words))

    def insist(self, *words):
        """Repeat a command while it is refused, as it may be just after a fault."""

        def refusal():
            done = self.mdcadm(*words)
            self.report.log(f"{command}: {done.returncode} {done.stderr.strip()}")
            outputs.append(done.stdout)
            return done.returncode and (time.sleep(0.5) or done.stderr)

        command, outputs = shlex.join(["mdcadm", *map(str, words)]), []
        self.wait(refusal, f"{command} is refused")
        return outputs[-1]

    def virsh(self, node, *words):
        """The cluster has no reason to obstruct anything that the walk's administrator does."""
        self.report.log(command := f"{node}# {shlex.join(['virsh', *map(str, words)])}")
        done = self.libvirt[node].virsh(*words, check=False)
        if done.returncode:
            raise Violation(f"{command} fails: {done.stderr}")
        return done.stdout

    def wait(self, obstacle, what, limit_s=SETTLE_S):
        """Poll until `obstacle` returns nothing."""
        end_s = time.monotonic() + limit_s
        while True:
            try:
                found = obstacle()
            except ControlError as error:
                found = str(error)
            if not found:
                return
            if time.monotonic() > end_s:
                raise Violation(f"{what} after {limit_s} s: {found}")
            time.sleep(0.2)

    # --- libvirt's files ---------------------------------------------------------------------

    def read(self, node, path):
        with suppress(FileNotFoundError):
            return (self.libvirt[node].root / path.lstrip("/")).read_text()
        return ""

    def write(self, node, path, text):
        return self.libvirt[node].write(path.lstrip("/"), text)

    def defined(self, node):
        return {one.stem for one in (self.libvirt[node].root / "etc/libvirt/qemu").glob("*.xml")}

    def files(self, node, guest):
        definition = normalized(self.read(node, f"/etc/libvirt/qemu/{guest.name}.xml"))
        states = (self.read(node, path) for path in (guest.variables_path, guest.tpm_path))
        return Files(definition, *states)


def _signal(pids, number):
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)
