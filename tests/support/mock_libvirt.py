"""One host's libvirt for tests: the files and the switches of `mock_virsh.py`."""

import atexit
import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import uuid
from contextlib import suppress
from functools import cache
from itertools import pairwise
from pathlib import Path

import mdcluster
from tests.support import mock_libvirtd, mock_virsh
from tests.timings import TIMEOUT_S

HOOK = Path(mdcluster.__file__).parent / "share/examples/libvirt-qemu-hook"
RULE = Path(mdcluster.__file__).parent / "share/udev/63-mdcluster-guests.rules"
MACHINE = "pc-q35-7.2"


def guest_uuid(name):
    return str(uuid.uuid5(uuid.NAMESPACE_DNS, name))


def disk_xml(source, target="vda", cache="none", extra=""):
    return (
        f"<disk type='block' device='disk'><driver name='qemu' cache='{cache}'/>"
        f"<source dev='{source}'/><target dev='{target}'/>{extra}</disk>"
    )


def guest_xml(name, disk, *, mib=64, cache="none", devices="", extra="", machine=MACHINE):
    """Return the definition of a guest with UEFI variables, a TPM and a bridge."""
    return f"""<domain type='kvm'>
  <name>{name}</name>
  <uuid>{guest_uuid(name)}</uuid>
  <memory unit='KiB'>{mib * 1024}</memory>{extra}
  <os>
    <type arch='x86_64' machine='{machine}'>hvm</type>
    <loader readonly='yes' type='pflash'>/usr/share/OVMF/OVMF_CODE_4M.fd</loader>
    <nvram>/var/lib/libvirt/qemu/nvram/{name}_VARS.fd</nvram>
  </os>
  <devices>
    <emulator>/usr/bin/qemu-system-x86_64</emulator>
    {disk_xml(disk, cache=cache)}
    <interface type='bridge'><source bridge='br0'/></interface>
    <tpm model='tpm-crb'><backend type='emulator' version='2.0'/></tpm>{devices}
  </devices>
</domain>
"""


@cache
def _virsh_script():
    """Start the server that all hosts of this process share, and return its client."""
    directory = tempfile.mkdtemp(prefix="mock-libvirtd-")
    os.mkfifo(path := f"{directory}/requests")
    with open(path, "r+b", buffering=0) as requests:
        words = mock_libvirtd.__name__, str(requests.fileno()), HOOK, mock_libvirtd.TITLE_ROOM
        server = subprocess.Popen(
            [sys.executable, "-ESm", *words],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            pass_fds=[requests.fileno()],
            cwd=Path(__file__).parents[2],
            start_new_session=True,
        )
    atexit.register(server.communicate, b"end")
    atexit.register(shutil.rmtree, directory)
    return mock_libvirtd.CLIENT.format(requests=shlex.quote(path))


class MockLibvirt:
    """`logs` is a directory that all hosts share. `run_dir` is that of the host's daemon."""

    def __init__(self, root, node, run_dir, logs):
        self.root, self.program, self.logs = root, root / "virsh", logs
        self._run_dir = run_dir
        logs.mkdir(exist_ok=True)
        (logs / f".{node}").symlink_to(root)
        (root / "etc/libvirt/qemu").mkdir(parents=True)
        self.write(
            "mock/host", json.dumps({"node": node, "run_dir": f"{run_dir}", "logs": f"{logs}"})
        )
        self.write("mock/machines", MACHINE)
        self.write("usr/share/OVMF/OVMF_CODE_4M.fd")
        self.write("sys/class/net/br0/ifindex")
        self.set_memory(mib=4096)
        self.write("virsh", _virsh_script()).chmod(0o755)

    @property
    def settings(self):
        """The lines for the section [failover]."""
        return f"virsh_program = '{self.program}'\nlibvirt_root = '{self.root}'\n"

    def write(self, path, text=""):
        (file := self.root / path).parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        return file

    def switch(self, name, is_on=True):
        """libvirtd can be `stopped` or `hung`. A guest can be `GUEST.unstartable`, `GUEST.deaf` to
        its power button, or have a `GUEST.io-error`. With `GUEST.writes-at-shutdown`, it changes
        its UEFI variables and TPM state as it shuts down. Its migration can be `GUEST.held-STEP`,
        or `GUEST.loses-reply`, and it can have a `GUEST.backup` job. The host can have `no-ssh`,
        or a `bad-certificate`.
        With `mdcadm`, its hook reaches the daemon, as it must for guests without a failover."""
        if is_on:
            self.write(f"mock/{name}")
        else:
            (self.root / "mock" / name).unlink(missing_ok=True)

    def migration_step(self, guest):
        """Return copying, arrived, gone, or '' if the guest is not migrating from this host."""
        with suppress(FileNotFoundError):
            return (self.root / f"mock/{guest}.job").read_text()
        return ""

    def boots(self, guest):
        """Return how often the guest was started on this host. An arrival does not count."""
        file = self.root / f"mock/{guest}.boots"
        return int(file.read_text()) if file.exists() else 0

    def set_cpu(self, model_number, *features):
        self.write("mock/cpu", " ".join((str(model_number), *features)))

    def set_hardware(self, *, cpus, link_mbit):
        for number in range(cpus):
            self.write(f"sys/devices/system/cpu/cpu{number}/topology/core_id")
        self.write("sys/class/net/eth0/device/vendor")
        self.write("sys/class/net/eth0/speed", f"{link_mbit}\n")

    def set_pace(self, pace):
        """Make the mock sleep as long as libvirt would work. See `tests/bench/guests.py`."""
        self.write("mock/pace", json.dumps(pace))

    def migration_options(self, guest):
        """Return the names of the options of the guest's last migration from this host."""
        return {*(self.root / f"mock/{guest}.options").read_text().split()}

    def set_memory(self, mib):
        self.write("proc/meminfo", f"MemTotal:       {mib * 1024} kB\n")

    def install_hook(self):
        """Also install the udev rule."""
        (self.root / "etc/libvirt/hooks/qemu.d").mkdir(parents=True)
        shutil.copy(HOOK, self.root / "etc/libvirt/hooks/qemu.d/mdcluster")
        self.write(f"usr/lib/udev/rules.d/{RULE.name}", RULE.read_text())

    def hook(self, guest, operation):
        env = {"MDCLUSTER_HOOK_RUN_DIR": str(self._run_dir), "PATH": ""}
        command = [sys.executable, HOOK, guest, operation, "begin", "-"]
        return subprocess.run(
            command, input="<domain/>", env=env, capture_output=True, text=True, check=False
        )

    def share_disk(self, device, file):
        """Let a plain file stand for the device, instead of an embedded array."""
        file.touch()
        (link := self.root / device.lstrip("/")).parent.mkdir(parents=True, exist_ok=True)
        link.unlink(missing_ok=True)
        link.symlink_to(file)

    def virsh(self, *words, check=True):
        command = [self.program, *words]
        done = subprocess.run(
            command, input="", capture_output=True, text=True, timeout=TIMEOUT_S, check=False
        )
        assert not (check and done.returncode), done.stderr
        return done

    def define(self, xml):
        self.virsh("define", self.write("mock/new.xml", xml))

    def definition(self, guest):
        file = self.root / f"etc/libvirt/qemu/{guest}.xml"
        return file.read_text() if file.exists() else ""

    def live_definition(self, guest):
        """Return the guest's status file, or '' if it has none."""
        with suppress(FileNotFoundError):
            return (self.root / f"run/libvirt/qemu/{guest}.xml").read_text()
        return ""

    def live_disks(self, guest):
        """Return the source of each writable disk of the running guest, by target."""
        status = self.live_definition(guest)
        return mock_virsh.writable_disks(status[status.index("<domain ") : status.rindex("</")])

    def variables(self, guest):
        return self.root / f"var/lib/libvirt/qemu/nvram/{guest}_VARS.fd"

    def tpm(self, guest):
        return self.root / f"var/lib/libvirt/swtpm/{guest_uuid(guest)}/tpm2/tpm2-00.permall"

    def set_state(self, guest, text):
        """Do what the guest's firmware and TPM do."""
        for file in (self.variables(guest), self.tpm(guest)):
            self.write(file, text)

    def state(self, guest):
        return self.variables(guest).read_text(), self.tpm(guest).read_text()

    def pid(self, guest):
        return mock_virsh.pid_of(self.root, guest)

    def is_paused(self, guest):
        return (self.root / f"mock/{guest}.state").read_text().split()[0] == str(mock_virsh.PAUSED)

    def running(self):
        files = (self.root / "run/libvirt/qemu").glob("*.pid")
        return sorted(file.stem for file in files if self.pid(file.stem))

    def crash(self, guest):
        with suppress(ProcessLookupError):
            if pid := self.pid(guest):
                os.kill(pid, signal.SIGKILL)

    def close(self):
        self.switch("hung", False)
        for held in self.root.glob("mock/*.held-*"):
            held.unlink()
        for guest in self.running():
            self.crash(guest)


def writes(logs, guest):
    """Return the guest's acknowledged writes as (counter, node, PID)."""
    file = logs / guest
    lines = file.read_text().splitlines() if file.exists() else []
    return [(int(counter), node, int(pid)) for counter, node, pid in map(str.split, lines)]


def disk_log(logs, identity):
    """Return the records of the guest with that UUID. Each has `node`, `pid` and `disks`. It
    also has the counter that the guest `wrote`, or those that it `found` on its disks at a boot, or
    how its process `began`, with its `xml` and the `state` of its UEFI variables and TPM."""
    file = logs / identity
    return [json.loads(line) for line in file.read_text().split("\n")[:-1]] if file.exists() else []


def write_violation(logs, guest):
    """Describe a lost write or a second writer, or return ''. A write may land unacknowledged."""
    for earlier, later in pairwise(writes(logs, guest)):
        if later[0] <= earlier[0]:
            return f"{guest} wrote {later} after {earlier}"
    return ""
