"""One virtual machine of the lab: power control, commands and file access."""

import shlex
import signal
import socket
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from tests.vm.lab import uml
from tests.vm.lab.channel import Channel
from tests.vm.lab.errors import CommandError, GuestDeadError, LabError, LabTimeoutError
from tests.vm.lab.faulty import FaultyDisks
from tests.vm.lab.network import Network
from tests.vm.lab.qemu import Machine, Process
from tests.vm.lab.result import Result
from tests.vm.lab.tunnel import Tunnel
from tests.vm.standalone.frames import CHUNK_MAX_BYTES, Message, from_base64, to_base64

BOOT_LIMIT_S = 180.0
"""About twenty times the boot time of an emulated guest on an idle host."""
RUN_LIMIT_S = 30.0
RECOVER_TIMEOUT_S = 5.0
ANSWER_MARGIN_S = 20.0
"""How long the agent's answer may take beyond the timeout of the request itself."""
CONNECT_LIMIT_S = 10.0
TAIL_LINES = 30
Command = str | Sequence[str]
"""A shell command line, or a program with its arguments."""


class Guest:
    """A virtual machine that can be booted repeatedly. Every method is thread-safe."""

    def __init__(
        self,
        machine: Machine,
        address: str,
        network: Network,
        on_fence: Callable[[str, socket.socket], None],
        root: Path | None = None,
    ) -> None:
        self.name = machine.name
        self.address = address
        self.machine = machine
        self.root = root
        """The host's folder with the guest's system, or None if the guest has the host's own."""
        self.boot_s = 0.0
        """The duration of the last boot, until the agent was ready."""
        self.disks = FaultyDisks()
        """This guest's view of the shared disks, keyed by their names in the lab."""
        self._network = network
        self._on_fence = on_fence
        self._power_lock = threading.RLock()
        self._process: Process | None = None
        self._channel: Channel | None = None
        self._started_s = 0.0
        self._tunnels: dict[str, Tunnel] = {}

    # --- power control -----------------------------------------------------------------------

    @property
    def alive(self) -> bool:
        """True while the guest's QEMU process exists, even if it is frozen."""
        process = self._process
        return process is not None and process.alive

    @property
    def pid(self) -> int:
        """The process ID of the guest's QEMU."""
        if self._process is None:
            raise LabError(f"{self.name} was never started")
        return self._process.pid

    def start(self) -> None:
        """Power the guest on. `wait_ready` waits until it has booted."""
        with self._power_lock:
            if self.alive:
                raise LabError(f"{self.name} runs already")
            if self._process is not None:
                self._process.kill()  # User-Mode Linux may leave processes behind when it exits.
            self._started_s = time.monotonic()
            self.boot_s = 0.0
            for disk in self.disks.values():
                disk.forget_faults()
            with self._listener("agent") as agent, self._listener("fence") as fence:
                ends = (self.machine.socket("net-switch"), self.machine.socket("net-guest"))
                self._network.plug(self.name, *ends)
                kind = uml.Process if self.machine.accelerator == "uml" else Process
                self._process = kind(self.machine)
                self._channel = Channel(self.name, self._accept(agent))
                self._on_fence(self.name, self._accept(fence))

    def _listener(self, port: str) -> socket.socket:
        path = self.machine.socket(port)
        path.unlink(missing_ok=True)
        listener = socket.socket(socket.AF_UNIX)
        listener.bind(str(path))
        listener.listen(1)
        return listener

    def _accept(self, listener: socket.socket) -> socket.socket:
        assert self._process is not None
        end_s = time.monotonic() + CONNECT_LIMIT_S
        listener.settimeout(0.1)
        while time.monotonic() < end_s and self._process.alive:
            with suppress(TimeoutError):
                return listener.accept()[0]
        complaint = self._process.error_output()
        self._process.kill()
        raise LabError(f"{self.name}: QEMU does not start: {complaint}")

    def wait_ready(self, timeout_s: float = BOOT_LIMIT_S) -> None:
        """Wait until the agent in the guest is ready."""
        channel = self._open_channel()
        ready = channel.wait_hello(timeout_s)
        if not ready or channel.close_reason:
            what = channel.close_reason or f"not ready after {timeout_s:.0f} s"
            raise LabTimeoutError(f"{self.name}: {what}\n{self.tail()}")
        self.boot_s = self.boot_s or time.monotonic() - self._started_s

    def boot(self, timeout_s: float = BOOT_LIMIT_S) -> None:
        """Power the guest on and wait until it has booted."""
        self.start()
        self.wait_ready(timeout_s)

    def power_cut(self) -> None:
        """Kill the guest without a shutdown. Its QEMU has been reaped when this returns."""
        with self._power_lock:
            if self._process is not None:
                self._process.kill()
            if self._channel is not None:
                self._channel.close("its power was cut")

    def restart(self, timeout_s: float = BOOT_LIMIT_S) -> None:
        """Cut the guest's power and boot it again."""
        self.power_cut()
        self.boot(timeout_s)

    def freeze(self) -> None:
        """Pause the guest with SIGSTOP. The guest is not told about the pause."""
        with self._power_lock:
            self._running_process().stop()

    def thaw(self) -> None:
        with self._power_lock:
            self._running_process().resume()

    def wait_dead(self, timeout_s: float) -> None:
        """Wait until QEMU exits, which a watchdog, panic, reboot or power cut causes."""
        process = self._process
        if process is not None and not process.wait(timeout_s):
            raise LabTimeoutError(f"{self.name} still runs after {timeout_s:.0f} s\n{self.tail()}")

    def _running_process(self) -> Process:
        if self._process is None or not self._process.alive:
            raise GuestDeadError(f"{self.name} does not run\n{self.tail()}")
        return self._process

    def recover(self) -> None:
        """Thaw or reboot the guest as needed to make it respond, and heal its disks."""
        if self.alive:
            self.thaw()
            try:
                self.wait_ready()
                self.run("true", timeout_s=RECOVER_TIMEOUT_S)
            except LabError:
                self.power_cut()
        if not self.alive:
            self.boot()
        for disk in self.disks.values():
            if disk.faults.any:
                disk.heal()

    def drop_caches(self) -> None:
        """Drop the guest's caches, so that it sees files that have changed on the host."""
        self.run("echo 3 > /proc/sys/vm/drop_caches")

    def tail(self, lines: int = TAIL_LINES) -> str:
        """Return the last lines of the guest's console, and QEMU's own messages."""
        console = self.machine.console
        text = console.read_text(errors="replace") if console.exists() else ""
        shown = [f"  {self.name}| {line}" for line in text.splitlines()[-lines:]]
        if self._process is not None and (complaint := self._process.error_output()):
            shown.append(f"  {self.name}| QEMU: {complaint}")
        return "\n".join(shown)

    # --- commands and files ------------------------------------------------------------------

    def run(
        self,
        command: Command,
        *,
        timeout_s: float = RUN_LIMIT_S,
        stdin: bytes = b"",
        check: bool = True,
        env: Mapping[str, str] | None = None,
        cwd: str | None = None,
    ) -> Result:
        """Run a command in the checkout's folder, with the virtual environment in its PATH.

        With `check`, a non-zero exit code or a timeout raises `CommandError`. The result has the
        last MiB of stdout and of stderr.
        """
        message: Message = {"do": "run", "argv": _argv(command), "timeout_s": timeout_s}
        message |= {"stdin": to_base64(stdin), "env": dict(env or {}), "cwd": cwd}
        answer = self.call_agent(message, timeout_s)
        result = Result(
            command=command if isinstance(command, str) else shlex.join(command),
            rc=answer["rc"],
            out=from_base64(answer["out"]).decode(errors="replace"),
            err=from_base64(answer["err"]).decode(errors="replace"),
            took_s=answer["took_s"],
            kernel_stack=answer["stuck"],
        )
        if check and not result.ok:
            raise CommandError(self.name, result)
        return result

    def spawn(
        self, name: str, command: Command, *, log: str = "", env: Mapping[str, str] | None = None
    ) -> GuestProcess:
        """Start a background process. Its output is appended to the file `log` in the guest."""
        log = log or f"/run/lab/{name}.log"
        message: Message = {"do": "spawn", "name": name, "argv": _argv(command), "log": log}
        pid = self.call_agent({**message, "env": dict(env or {})})["pid"]
        return GuestProcess(self, name, int(pid), log)

    def call(self, function, *arguments, takes_s=RUN_LIMIT_S):
        """Call a function in the agent, with JSON values. It may use only the standard library."""
        if not self.boot_s:
            raise GuestDeadError(f"{self.name} has not booted")
        message = {"do": "call", "module": function.__module__, "function": function.__name__}
        return self.call_agent({**message, "arguments": arguments}, takes_s)["result"]

    def clock_ns(self) -> int:
        """Return the guest's CLOCK_MONOTONIC."""
        return int(self.call_agent({"do": "clock"})["monotonic_ns"])

    def read_bytes(self, path: str, *, size_max: int = 64 << 20) -> bytes:
        """Return the first `size_max` bytes of a file in the guest."""
        data = bytearray()
        while len(data) < size_max:
            size = min(CHUNK_MAX_BYTES, size_max - len(data))
            piece = self._read_piece(path, len(data), size)
            data += piece
            if len(piece) < size:
                break
        return bytes(data)

    def read_text(self, path: str) -> str:
        return self.read_bytes(path).decode(errors="replace")

    def read_direct(self, path: str, offset: int, size: int) -> bytes:
        """Read with O_DIRECT. Offset and size are multiples of 4096; the limit is 1 MiB."""
        message: Message = {"do": "read", "direct": True, "path": path}
        return from_base64(self.call_agent({**message, "offset": offset, "size": size})["data"])

    def write_direct(self, path: str, offset: int, data: bytes) -> None:
        """Write with O_DIRECT and flush. Offset and size are as for `read_direct`."""
        message: Message = {"do": "write", "direct": True, "path": path}
        self.call_agent({**message, "offset": offset, "data": to_base64(data)})

    def _read_piece(self, path: str, offset: int, size: int) -> bytes:
        return from_base64(
            self.call_agent({"do": "read", "path": path, "offset": offset, "size": size})["data"]
        )

    def write_bytes(self, path: str, data: bytes) -> None:
        """Create or overwrite a file in the guest."""
        for offset in range(0, max(len(data), 1), CHUNK_MAX_BYTES):
            piece = to_base64(data[offset : offset + CHUNK_MAX_BYTES])
            self.call_agent({"do": "write", "path": path, "data": piece, "append": offset > 0})

    def write_text(self, path: str, text: str) -> None:
        self.write_bytes(path, text.encode())

    def tunnel(self, path: str) -> Path:
        """Return a host socket that forwards to the guest's Unix socket `path`, across reboots."""
        with self._power_lock:
            if path not in self._tunnels:
                near = self.machine.socket(f"tunnel{len(self._tunnels)}")
                self._tunnels[path] = Tunnel(near, path, self.call_agent)
            return self._tunnels[path].path

    def close(self) -> None:
        """Cut the guest's power and close its tunnels."""
        self.power_cut()
        for tunnel in self._tunnels.values():
            tunnel.close()
        self._tunnels.clear()

    def call_agent(self, message: Message, takes_s: float = 0.0) -> Message:
        """Send a request to the agent, and wait `takes_s` plus a margin for the answer."""
        return self._open_channel().call(message, takes_s + ANSWER_MARGIN_S)

    def _open_channel(self) -> Channel:
        if self._channel is None:
            raise GuestDeadError(f"{self.name} was never started")
        return self._channel


class GuestProcess:
    """A background process in a guest."""

    def __init__(self, guest: Guest, name: str, pid: int, log: str) -> None:
        self.guest = guest
        self.name = name
        self.pid = pid
        self.log = log

    def signal(self, number: signal.Signals, *, group: bool = True) -> None:
        """Signal the process, and by default its group. Do nothing if it has exited."""
        self.guest.call_agent(
            {"do": "signal", "name": self.name, "signal": int(number), "group": group}
        )

    def kill(self, timeout_s: float = RUN_LIMIT_S) -> None:
        """Send SIGKILL and wait for the process to exit."""
        self.signal(signal.SIGKILL)
        self.wait(timeout_s)

    def wait(self, timeout_s: float = RUN_LIMIT_S) -> int:
        """Wait for the exit code. A negative code -N means that signal N killed the process."""
        rc = self.poll(timeout_s)
        if rc is None:
            raise LabTimeoutError(
                f"{self.guest.name}: {self.name} still runs after {timeout_s:.0f} s\n{self.tail()}"
            )
        return rc

    def poll(self, timeout_s: float = 0.0) -> int | None:
        """Return the exit code, or None if the process is still running after the timeout."""
        message = {"do": "wait", "name": self.name, "timeout_s": timeout_s}
        rc = self.guest.call_agent(message, timeout_s)["rc"]
        return None if rc is None else int(rc)

    def output(self) -> str:
        """Return everything that the process has printed so far."""
        return self.guest.read_text(self.log)

    def tail(self, lines: int = TAIL_LINES) -> str:
        return "\n".join(self.output().splitlines()[-lines:])


def _argv(command: Command) -> list[str]:
    return ["sh", "-c", command] if isinstance(command, str) else list(command)
