"""Execution of an external program with limits on its run time and its output."""

import asyncio
import contextlib
import os
import signal
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from mdcluster.host.programs import normal_priority_prefix

INPUT_MAX_BYTES = 4096
"""The limit for standard input. PIPE_BUF bytes fit into a pipe before the program reads them."""
OUTPUT_MAX_BYTES = 64 * 1024
QUOTED_CHARS_MAX = 300
KILL_WAIT_S = 1.0
"""The wait after SIGTERM, and again after SIGKILL. A process stuck in the kernel is left behind."""
ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C"}


@dataclass(frozen=True, slots=True)
class RunResult:
    code: int | None  # the program's exit code, or None if it was killed
    summary: str  # how the program ended, for the log
    output: bytes = b""


async def run_bounded(
    command: Path, stdin: bytes, deadline_s: float, redact: Callable[[str], str] = str
) -> RunResult:
    """Run a program with `stdin` (at most `INPUT_MAX_BYTES` bytes) on its standard input.

    The program's process group is killed if the output exceeds `OUTPUT_MAX_BYTES`, the deadline
    passes or the caller is cancelled. `redact` filters the output quoted in `RunResult.summary`.
    Raise `OSError` if the program cannot be started.
    """
    source, (output, sink) = _pipe_containing(stdin), os.pipe()
    try:
        process = await asyncio.create_subprocess_exec(
            *normal_priority_prefix(str(command), ENVIRONMENT["PATH"]),
            command,
            stdin=source,
            stdout=sink,
            stderr=sink,
            start_new_session=True,
            cwd="/",
            env=ENVIRONMENT,
        )
    except BaseException:
        os.close(output)
        raise
    finally:
        os.close(source)
        os.close(sink)
    # With asyncio's own pipes, `wait()` would also wait for any child process that inherited them.
    reader = _OutputReader(output, lambda: _signal_group(process.pid, signal.SIGKILL))
    try:
        async with asyncio.timeout(deadline_s):
            await process.wait()
    except TimeoutError:
        return RunResult(
            None, f"timed out after {deadline_s:g} s, killed{reader.last_line(redact)}"
        )
    finally:
        await _terminate(process)
        reader.close()
    if reader.overflowed:
        return RunResult(None, f"more than {OUTPUT_MAX_BYTES} bytes of output, killed")
    code = process.returncode
    if code is None or code < 0:
        return RunResult(None, f"killed by signal {-(code or 0)}{reader.last_line(redact)}")
    return RunResult(code, f"exit code {code}{reader.last_line(redact)}", reader.data)


def _pipe_containing(data: bytes) -> int:
    if len(data) > INPUT_MAX_BYTES:
        raise ValueError(f"{len(data)} bytes of options, more than {INPUT_MAX_BYTES}")
    source, sink = os.pipe()
    os.write(sink, data)
    os.close(sink)
    return source


async def _terminate(process: asyncio.subprocess.Process) -> None:
    """Unless the process has exited, send SIGTERM and then SIGKILL to its whole process group."""
    if process.returncode is not None:
        return
    for number in (signal.SIGTERM, signal.SIGKILL):
        _signal_group(process.pid, number)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(KILL_WAIT_S):
                await process.wait()


def _signal_group(group: int, number: signal.Signals) -> None:
    with contextlib.suppress(ProcessLookupError):  # All processes of the group have exited.
        os.killpg(group, number)


class _OutputReader:
    def __init__(self, fd: int, kill: Callable[[], None]) -> None:
        self._fd = fd
        self._kill = kill
        self.data = b""
        self.overflowed = False
        self._loop = asyncio.get_running_loop()
        os.set_blocking(fd, False)
        self._loop.add_reader(fd, self._on_readable)

    def _on_readable(self) -> None:
        try:
            data = os.read(self._fd, OUTPUT_MAX_BYTES)
        except BlockingIOError:
            return
        self.data += data
        self.overflowed = len(self.data) > OUTPUT_MAX_BYTES
        if self.overflowed:
            self._kill()
        if self.overflowed or not data:
            self._loop.remove_reader(self._fd)

    def close(self) -> None:
        if not self.overflowed:
            self._on_readable()
        self._loop.remove_reader(self._fd)
        os.close(self._fd)

    def last_line(self, redact: Callable[[str], str]) -> str:
        lines = self.data.decode("utf-8", "replace").split("\n")
        text = next((line.strip() for line in reversed(lines) if line.strip()), "")
        shown = "".join(c if c.isprintable() else "?" for c in redact(text)[:QUOTED_CHARS_MAX])
        return f" ({shown})" if shown else ""
