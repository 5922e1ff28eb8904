"""Guests under Debian's User-Mode Linux, in which programs run at the host's CPU speed.

A guest has the agent and fence ports that it has under QEMU, as serial lines. It has no shell port.
"""

import os
import signal
import socket
import subprocess
import time
from contextlib import ExitStack, suppress
from functools import cache
from hashlib import sha256
from pathlib import Path

from tests.vm.lab import qemu
from tests.vm.lab.accelerator import uses_uml
from tests.vm.lab.errors import LabError
from tests.vm.lab.kernels import locked_cache
from tests.vm.lab.processes import start
from tests.vm.standalone.ports import UML_LINES

NO_REBOOT = ("bash", "-c", 'LD_PRELOAD="$LD_PRELOAD $UML_PRELOAD" exec -a /no-reboot "$0" "$@"')
"""The kernel reboots by executing its argv[0]. This invalid argv[0] makes it exit instead."""


class Process(qemu.Process):
    """A User-Mode Linux kernel with its process group: the disk thread and the guest's programs."""

    def __init__(self, machine):
        if machine.cpus > 1 or any(drive.throttle for drive in machine.drives):
            raise LabError("User-Mode Linux has one CPU and no throttled disks; use QEMU")
        self._log = machine.console
        with ExitStack() as stack:
            ports = {name: stack.enter_context(socket.socket(socket.AF_UNIX)) for name in UML_LINES}
            for name, port in ports.items():
                port.connect(str(machine.socket(name.removeprefix("lab."))))
            card = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
            card.bind(str(machine.socket("net-guest")))
            card.connect(str(machine.socket("net-switch")))
            lines = {UML_LINES[name]: port.fileno() for name, port in ports.items()}
            command = _command(machine, lines, card.fileno())
            self._popen = start(command, machine.console, [*lines.values(), card.fileno()])
        # Only the kernel's process dies with the lab. At EOF, this shell kills the whole group.
        self._reaper = subprocess.Popen(
            ["sh", "-c", f"read _; kill -KILL -{self.pid}"],
            stdin=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )

    def kill(self):
        """Kill the whole process group. No write of the guest reaches a disk after this returns."""
        if self._reaper.poll() is not None:
            return
        with suppress(ProcessLookupError):
            os.killpg(self.pid, signal.SIGKILL)
        self._reaper.kill()
        self._reaper.communicate()
        self._popen.wait()
        while _group_is_alive(self.pid):
            time.sleep(0.005)

    def error_output(self):
        return ""  # The kernel's own errors are in the console log.


def pinned(number):
    """Return a launcher that keeps this guest on one CPU, where a system call costs far less."""
    cpus = sorted(os.sched_getaffinity(0))
    # The process ID spreads the first guests of several labs.
    return "taskset", "-c", str(cpus[(os.getpid() + number) % len(cpus)])


def fast_clock():
    """Return the prefix of a command that makes reading the clock cheap in User-Mode Linux."""
    return ["env", f"LD_PRELOAD={library_of('uml_vdso.c')}"] if uses_uml() else []


def library_of(name):
    """Return the path of the library that is built from the C file `name` in this folder."""
    source = Path(__file__).with_name(name)
    with locked_cache() as folder:
        library = folder / f"{source.stem}-{sha256(source.read_bytes()).hexdigest()[:16]}.so"
        if not library.exists():
            built = library.with_suffix(".new")
            subprocess.run(
                ["cc", "-O2", "-shared", "-fPIC", "-Wl,-z,now", "-o", built, source], check=True
            )
            built.rename(library)
    return library


@cache
def _without_randomization():
    """The kernel lays out its memory around its heap, so a random heap makes every boot differ."""
    prefix = "setarch", "--addr-no-randomize"
    probe = subprocess.run([*prefix, "true"], capture_output=True, check=False)
    return prefix if probe.returncode == 0 else ()  # Containers may forbid this.


def _command(machine, lines, card):
    return [
        *_without_randomization(),
        *("env", f"UML_PRELOAD={library_of('uml_xstate.c')}"),
        *(*machine.launcher, *NO_REBOOT, str(machine.kernel), f"mem={machine.memory_mib}M"),
        *(f"initrd={machine.initramfs}", f"uml_dir={machine.folder}"),
        *("con=null", "ssl=null", "con0=null,fd:1"),
        *(f"ssl{line}=fd:{fd},fd:{fd}" for line, fd in lines.items()),
        *(f"ubd{n}c={drive.image},,{drive.serial}" for n, drive in enumerate(machine.drives)),
        f"vec0:transport=fd,fd={card},mac={machine.mac}",
        *("loglevel=5", "oops=panic", f"lab.dir={machine.folder}", *machine.append.split()),
    ]


def _group_is_alive(group):
    for path in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            state, _, found = path.read_text().rpartition(")")[2].split()[:3]
            if int(found) == group and state != "Z":
                return True
    return False
