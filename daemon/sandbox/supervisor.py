"""`mdclusterd --sandbox`, the supervisor of a local three-node cluster with the embedded driver."""

import ctypes
import shlex
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Final

from mdcluster.config.errors import ConfigError
from mdcluster.control.client import Client
from mdcluster.control.errors import ControlError
from mdcluster.control.status import ClusterStatus
from mdcluster.control.verbs import NoArgs, Verb
from mdcluster.daemon.sandbox.files import NODES, SITES, has_sites, open_sandbox

POLL_S: Final = 0.2
START_TIMEOUT_S: Final = 60
STOP_TIMEOUT_S: Final = 20
RESTART_DELAY_S: Final = 10
STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
PR_SET_PDEATHSIG: Final = 1

INSTRUCTIONS: Final = """\
The sandbox is ready. In another terminal (qemu-io is in the package qemu-utils):

  cd {root} && . ./env
  mdcadm --create /dev/md/data --level=1 --raid-devices=2 --assume-clean disks/a disks/b
  qemu-io -f raw -c 'write -P 42 0 1M' 'nbd+unix:///?socket=alpha/nbd/data.sock'
  mdcadm /dev/md/data --fail disks/a --remove disks/a --add disks/c
  qemu-io -f raw -c 'read -P 42 0 1M' 'nbd+unix:///?socket=beta/nbd/data.sock'
  mdcadm --watch

To crash a node for {delay} s: kill -9 $(cat gamma/pid). Its log is gamma/log.
To keep it down for longer, first touch gamma/down, and remove that file later.
mdcadm talks to alpha; to use another node, add --socket=beta/control.sock.
To rehearse the loss of a host and other faults, follow docs/guide/EVENTS.md.
Ctrl-C stops the sandbox. Arrays are kept for the next run, until you delete the directory."""

TWO_SITE_INSTRUCTIONS: Final = """\
The sandbox is ready. Site east has node alpha and disks a and c, site west has beta, b and d.
gamma votes from a third place. In another terminal (qemu-io is in the package qemu-utils):

  cd {root} && . ./env
  mdcadm --create /dev/md/data --level=1 --raid-devices=2 --assume-clean disks/a disks/b
  touch west.off    # the site loses power
  qemu-io -f raw -c 'write -P 42 0 1M' 'nbd+unix:///?socket=alpha/nbd/data.sock'
  mdcadm --detail /dev/md/data
  rm west.off       # it returns, and gets what it has missed
  mdcadm --watch

Ctrl-C stops the sandbox. Arrays are kept for the next run, until you delete the directory."""


class _SandboxNode:
    def __init__(self, root: Path, name: str) -> None:
        self._name = name
        self._home = root / name
        self._restart_at: float | None = None
        self._process = self._spawn()

    def _spawn(self) -> subprocess.Popen[bytes]:
        command = [
            *(sys.executable, "-P", "-m", "mdcluster.daemon.main"),  # -P: no imports from the cwd
            f"--config={self._home / 'mdcluster.toml'}",
            f"--clusterips={self._home.parent / 'clusterips'}",
            f"--name={self._name}",
        ]
        with (self._home / "log").open("ab") as log:
            process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,  # Only the supervisor should receive Ctrl-C.
                preexec_fn=_prepare_child,  # noqa: PLW1509 (the supervisor has no threads)
            )
        (self._home / "pid").write_text(f"{process.pid}\n")
        return process

    def has_writer(self) -> bool:
        try:
            with Client(
                self._home / "control.sock", silence_timeout_s=2, reconnect_timeout_s=0
            ) as client:
                status = client.query(Verb.STATUS, NoArgs(), ClusterStatus)
        except ControlError:
            return False
        return bool(status.uuid and status.writer)

    def supervise(self) -> None:
        """Restart the daemon if it has ended, but raise ConfigError if it exited with an error."""
        code = self._process.poll()
        if code is None:
            return
        if code > 0:
            log = self._home / "log"
            last = log.read_text(errors="replace").rstrip().rpartition("\n")[2]
            raise ConfigError(f"node {self._name} exited with code {code}; see {log}\n{last}")
        kept_down = (self._home / "down").exists()
        if self._restart_at is None:
            (self._home / "pid").unlink(missing_ok=True)
            self._restart_at = 0 if kept_down else time.monotonic() + RESTART_DELAY_S
            when = f"when you remove {self._name}/down" if kept_down else f"in {RESTART_DELAY_S} s"
            print(f"Node {self._name} is down; restarting it {when}.", flush=True)
        elif not kept_down and time.monotonic() >= self._restart_at:
            self._restart_at = None
            self._process = self._spawn()
            print(f"Node {self._name} restarted.", flush=True)

    def power_off(self) -> None:
        """Kill the daemon to simulate a power cut. The next `supervise` restarts it at once."""
        self._process.kill()
        self.reap()
        self._restart_at = 0

    def terminate(self) -> None:
        self._process.terminate()
        self._process.send_signal(signal.SIGCONT)  # The user may have sent SIGSTOP to the daemon.

    def reap(self) -> None:
        try:
            self._process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        (self._home / "pid").unlink(missing_ok=True)


class _SiteStorage:
    """The simulated storage of a site, which is powered off while the file SITE.off exists."""

    def __init__(self, root: Path, site: str, disks: tuple[str, ...]) -> None:
        self._site = site
        self._power_off_marker = root / f"{site}.off"
        self._disks = [(root / "disks" / name, root / f"{site}-{name}.kept") for name in disks]

    @property
    def is_off(self) -> bool:
        return self._power_off_marker.exists()

    def apply_power_state(self) -> None:
        off = self.is_off
        moved = [(disk, kept) for disk, kept in self._disks if (disk if off else kept).exists()]
        for disk, kept in moved:
            if off:
                _unplug_disk(disk, kept)
            else:
                kept.rename(disk)
        if moved:
            print(f"Site {self._site} is {'off' if off else 'on'}.", flush=True)


def _unplug_disk(disk: Path, kept: Path) -> None:
    """Back up the disk image and delete it. A rename would not make the daemons' I/O fail."""
    with disk.open("rb") as source:
        disk.unlink()
        command = ["cp", "--sparse=always", "/dev/stdin", str(kept)]
        if subprocess.run(command, stdin=source, check=False).returncode:
            raise ConfigError(f"cannot keep a copy of {disk}; free some space in {kept.parent}")


def _prepare_child() -> None:
    signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)  # Never outlive the supervisor.


def run_sandbox(directory: str, *, sites: bool = False) -> None:
    """Run the sandbox until a stop signal arrives. Raise MdclusterError if it fails."""
    try:
        with open_sandbox(directory, sites=sites) as root:
            _run(root)
    except OSError as error:
        raise ConfigError(
            f"cannot use {error.filename or directory} for the sandbox: {error.strerror}; "
            "choose a writable directory"
        ) from error


def _run(root: Path) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
    print(f"Starting nodes {', '.join(NODES)} in {root} ...", flush=True)
    storages = {name: _SiteStorage(root, *site) for name, site in SITES.items() if has_sites(root)}
    nodes = [_SandboxNode(root, name) for name in NODES]
    ready, deadline = False, time.monotonic() + START_TIMEOUT_S
    try:
        while not signal.sigpending() & set(STOP_SIGNALS):
            powered = []
            for name, node in zip(NODES, nodes, strict=True):
                if name in storages and storages[name].is_off:
                    node.power_off()
                else:
                    powered.append(node)
            for storage in storages.values():
                storage.apply_power_state()
            for node in powered:
                node.supervise()
            if not ready and all(node.has_writer() for node in powered):
                ready = True
                steps = TWO_SITE_INSTRUCTIONS if storages else INSTRUCTIONS
                print(steps.format(root=shlex.quote(str(root)), delay=RESTART_DELAY_S), flush=True)
            if not ready and time.monotonic() > deadline:
                raise ConfigError(f"no writer after {START_TIMEOUT_S} s; see {root}/*/log")
            time.sleep(POLL_S)
    finally:
        for node in nodes:
            node.terminate()
        for node in nodes:
            node.reap()
