"""The lab's agent in a guest, which serves concurrent requests from a virtio-serial port.

The guest's init runs it as `python -I -S agent.py`, so it may import only the standard library,
this package and `linux_calls`. Its hello message tells the lab that the guest is ready.
A command that times out is killed with its process group. If it survives SIGKILL, the agent
replies with the command's kernel stack, so no command can block the agent forever.
"""

import importlib
import itertools
import mmap
import os
import select
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import IO

sys.path.insert(0, str(Path(__file__).resolve().parents[3]))

from mdcluster.host.linux_calls import pidfd_open
from tests.vm.standalone.frames import (
    CHUNK_MAX_BYTES,
    Message,
    Reader,
    from_base64,
    pack,
    to_base64,
)
from tests.vm.standalone.ports import open_port

PORT = "lab.agent"
OUTPUT_MAX_BYTES = 1 << 20
"""Only this many final bytes of a command's stdout, and of its stderr, are kept."""
KILL_LIMIT_S = 2.0
"""How long a killed process may take to end before it counts as stuck."""
DRAIN_LIMIT_S = 0.3
"""How long to keep reading after a process exits. Its children may hold the pipe open forever."""
CONCURRENT_MAX = 64
CONNECT_LIMIT_S = 2.0


class Output:
    """Collector that reads a pipe in a thread and keeps the last `OUTPUT_MAX_BYTES`."""

    def __init__(self, pipe: IO[bytes]) -> None:
        self._pipe = pipe
        self._kept = bytearray()
        self._thread = threading.Thread(target=self._read, daemon=True)
        self._thread.start()

    def _read(self) -> None:
        while data := os.read(self._pipe.fileno(), 1 << 16):
            self._kept += data
            if len(self._kept) > 2 * OUTPUT_MAX_BYTES:
                del self._kept[:-OUTPUT_MAX_BYTES]

    def finish(self) -> bytes:
        # A real-time daemon can starve the thread, so the limit is only for a pipe that stays open.
        hung_up = select.poll()
        hung_up.register(self._pipe, 0)
        self._thread.join(None if hung_up.poll(0) else DRAIN_LIMIT_S)
        if not self._thread.is_alive():
            self._pipe.close()
        return bytes(self._kept[-OUTPUT_MAX_BYTES:])


class Agent:
    """Server that answers every request exactly once, each in its own thread."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._sending = threading.Lock()
        self._threads = ThreadPoolExecutor(CONCURRENT_MAX)
        self._spawned: dict[str, subprocess.Popen[bytes]] = {}
        self._actions: dict[str, Callable[[Message], Message]] = {
            "run": self._run,
            "spawn": self._spawn,
            "signal": self._signal,
            "wait": self._wait,
            "read": self._read,
            "write": self._write,
            "clock": self._clock,
            "connect": self._connect,
            "send": self._send_to_stream,
            "receive": self._receive,
            "hang_up": self._hang_up,
            "call": self._call,
            "part": self._take_part,
        }
        self._parts = Reader()
        self._streams: dict[int, socket.socket] = {}
        self._numbers = itertools.count(1)

    def serve(self) -> None:
        reader = Reader()
        self._send({"hello": os.getpid()})
        while True:
            data = os.read(self._port, 1 << 16)
            if not data:
                time.sleep(0.05)  # The host is not connected to the port at the moment.
            for message in reader.feed(data):
                self._start_answer(message)

    def _take_part(self, part: Message) -> Message:
        for message in self._parts.feed(from_base64(part["data"])):
            self._start_answer(message)
        return {}

    def _start_answer(self, message: Message) -> None:
        self._threads.submit(self._answer, message)

    def _answer(self, message: Message) -> None:
        try:
            answer = self._actions[message["do"]](message)
        except Exception as error:  # noqa: BLE001  # The lab needs a reply for every error.
            answer = {"error": f"{type(error).__name__}: {error}"}
        self._send({"id": message.get("id"), **answer})

    def _send(self, message: Message) -> None:
        data = memoryview(pack(message))
        with self._sending:
            while data:
                data = data[os.write(self._port, data) :]

    # --- commands ----------------------------------------------------------------------------

    def _run(self, message: Message) -> Message:
        began_s = time.monotonic()
        process = subprocess.Popen(
            message["argv"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,
            cwd=message.get("cwd"),
            env={**os.environ, **message.get("env", {})},
        )
        assert process.stdin and process.stdout and process.stderr
        out, err = Output(process.stdout), Output(process.stderr)
        feeder = threading.Thread(
            target=_feed, args=(process.stdin, from_base64(message.get("stdin", ""))), daemon=True
        )
        feeder.start()
        rc, stuck = _wait_or_kill(process, message["timeout_s"])
        return {
            "rc": rc,
            "out": to_base64(out.finish()),
            "err": to_base64(err.finish()),
            "took_s": time.monotonic() - began_s,
            "stuck": stuck,
        }

    def _spawn(self, message: Message) -> Message:
        name = message["name"]
        old = self._spawned.get(name)
        if old is not None and old.poll() is None:
            raise ValueError(f"{name} runs already, as {old.pid}")
        with Path(message["log"]).open("ab") as log:
            process = subprocess.Popen(
                message["argv"],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
                cwd=message.get("cwd"),
                env={**os.environ, **message.get("env", {})},
            )
        self._spawned[name] = process
        return {"pid": process.pid}

    def _signal(self, message: Message) -> Message:
        process = self._spawned[message["name"]]
        if process.poll() is None:
            send = os.killpg if message["group"] else os.kill
            send(process.pid, message["signal"])
        return {}

    def _wait(self, message: Message) -> Message:
        try:
            return {"rc": self._spawned[message["name"]].wait(message["timeout_s"])}
        except subprocess.TimeoutExpired:
            return {"rc": None}

    def _call(self, message: Message) -> Message:
        function = getattr(importlib.import_module(message["module"]), message["function"])
        return {"result": function(*message["arguments"])}

    def _clock(self, _: Message) -> Message:
        return {"monotonic_ns": time.monotonic_ns()}

    # --- unix sockets ------------------------------------------------------------------------

    def _connect(self, message: Message) -> Message:
        stream = socket.socket(socket.AF_UNIX)
        stream.settimeout(CONNECT_LIMIT_S)
        stream.connect(message["path"])
        number = next(self._numbers)
        self._streams[number] = stream
        return {"stream": number}

    def _send_to_stream(self, message: Message) -> Message:
        self._streams[message["stream"]].sendall(from_base64(message["data"]))
        return {}

    def _receive(self, message: Message) -> Message:
        """Reply with the received data. It is empty at end of stream, and None after a timeout."""
        stream = self._streams[message["stream"]]
        if not select.select([stream], [], [], message["timeout_s"])[0]:
            return {"data": None}
        return {"data": to_base64(stream.recv(1 << 16))}

    def _hang_up(self, message: Message) -> Message:
        stream = self._streams.pop(message["stream"])
        with suppress(OSError):
            stream.shutdown(socket.SHUT_RDWR)
        stream.close()
        return {}

    # --- files -------------------------------------------------------------------------------

    def _read(self, message: Message) -> Message:
        if message.get("direct"):
            return {"data": to_base64(_read_direct(message))}
        with Path(message["path"]).open("rb") as file:
            if message["offset"]:
                file.seek(message["offset"])
            return {"data": to_base64(file.read(min(message["size"], CHUNK_MAX_BYTES)))}

    def _write(self, message: Message) -> Message:
        if message.get("direct"):
            _write_direct(message)
            return {}
        with Path(message["path"]).open("ab" if message["append"] else "wb") as file:
            file.write(from_base64(message["data"]))
        return {}


def _read_direct(message: Message) -> bytes:
    size = min(message["size"], CHUNK_MAX_BYTES)
    file = os.open(message["path"], os.O_RDONLY | os.O_DIRECT)
    try:
        with mmap.mmap(-1, size) as buffer:  # O_DIRECT needs an aligned buffer.
            return buffer[: os.preadv(file, [buffer], message["offset"])]
    finally:
        os.close(file)


def _write_direct(message: Message) -> None:
    data = from_base64(message["data"])
    file = os.open(message["path"], os.O_WRONLY | os.O_DIRECT | os.O_DSYNC)
    try:
        with mmap.mmap(-1, len(data)) as buffer:
            buffer[:] = data
            written = os.pwritev(file, [buffer], message["offset"])
    finally:
        os.close(file)
    if written != len(data):
        raise OSError(f"{written} of {len(data)} bytes written")


def _feed(pipe: IO[bytes], data: bytes) -> None:
    try:
        pipe.write(data)
        pipe.close()
    except BrokenPipeError:
        pass  # The command has exited or closed its stdin.


def _wait_or_kill(process: subprocess.Popen[bytes], timeout_s: float) -> tuple[int | None, str]:
    """Return (exit code, ""), or kill on timeout and return (None, the kernel stack if stuck)."""
    try:
        # `Popen.wait` polls, which would take a few percent of an emulated CPU.
        with open(pidfd_open(process.pid), "rb", buffering=0) as exited:
            select.select([exited], [], [], timeout_s)
        return process.wait(0), ""
    except subprocess.TimeoutExpired:
        os.killpg(process.pid, signal.SIGKILL)
    try:
        process.wait(KILL_LIMIT_S)
    except subprocess.TimeoutExpired:
        return None, _kernel_stack(process.pid)
    return None, ""


def _kernel_stack(pid: int) -> str:
    try:
        return Path(f"/proc/{pid}/stack").read_text()
    except OSError as error:
        return f"unknown: {error}"


if __name__ == "__main__":
    Agent(open_port(PORT)).serve()
