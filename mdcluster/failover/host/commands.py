"""The agent's child processes. A cancelled child is killed, but not awaited, since it may hang."""

import asyncio
import logging
import os
import signal
import socket
import subprocess
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import IO, Any, Final, NamedTuple, Self

from mdcluster.host import linux_calls
from mdcluster.host.processes import stat_fields

log = logging.getLogger("mdcluster.daemon")

PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_POLL_S: Final = 0.1
_SUMMARY_BYTES_MAX: Final = 180
"""The limit on the summary of a command's output. The cluster stores 240 bytes of an error, and the
error must also name the step that has failed."""


class _Kind(StrEnum):
    CHILD = "child"
    LASTING = "lasting"


class ExecError(OSError):
    """The program could not be started, so it has had no effect."""


class CommandOutcome(NamedTuple):
    code: int
    output: str

    @property
    def summary(self) -> str:
        return summarise(self.output) or f"exit code {self.code}"

    def logged_summary(self, command: str) -> str:
        """Return the summary for an error, and keep the whole output in the agent's log."""
        log.warning("%s has exited with code %d:\n%s", command, self.code, self.output.rstrip())
        return self.summary


def summarise(output: str, bytes_max: int = _SUMMARY_BYTES_MAX) -> str:
    """Join as many of the output's first lines as fit into `bytes_max`.

    Warnings are left out, unless the output has nothing else. A first line that is too long is cut
    after a word.
    """
    lines = [" ".join(line.split()) for line in output.splitlines() if line.strip()]
    lines = [line for line in lines if not line.lower().startswith("warning:")] or lines
    if not lines:
        return ""
    if len(lines[0].encode()) <= bytes_max:
        return _leading(lines, bytes_max)
    return _leading(lines[0].split(), bytes_max - len(" ...")) + " ..."


def _leading(pieces: list[str], bytes_max: int) -> str:
    """Join the leading `pieces` with spaces, as many as fit into `bytes_max`.

    The first piece is always included, even if it is too long.
    """
    text = pieces[0]
    for piece in pieces[1:]:
        if len((longer := f"{text} {piece}").encode()) > bytes_max:
            break
        text = longer
    return text


class Dialogue:
    """A program that starts when the `async with` begins, and gets its input later from `finish`.

    If the program still runs at the end of the `async with`, it is killed.
    """

    def __init__(self, run: Callable[[int], Coroutine[Any, Any, CommandOutcome]]) -> None:
        self._run = run

    async def __aenter__(self) -> Self:
        self._near, self._far = socket.socketpair()
        self._task = asyncio.create_task(self._run(self._far.fileno()))
        await asyncio.sleep(0)
        return self

    async def finish(self, text: str) -> CommandOutcome:
        """Give the program all of its input, which must be short, and wait for its end."""
        self._near.sendall(text.encode())
        self._near.close()
        try:
            return await self._task
        except OSError as error:
            return CommandOutcome(1, f"error: {error}")

    async def __aexit__(self, *_: object) -> None:
        if not self._task.cancel() and not self._task.cancelled():
            self._task.exception()  # Nobody has asked for the outcome.
        self._near.close()
        self._far.close()


class Commands:
    """Runs the commands of one failover, or those of the agent itself.

    A marker file names each running child, so that the next agent can find that child.
    """

    def __init__(self, directory: Path, owner: str) -> None:
        self._directory, self._owner = directory, owner

    async def run(self, *argv: str) -> CommandOutcome:
        return await self._capture(argv, _Kind.CHILD)

    def dialogue(self, *argv: str) -> Dialogue:
        return Dialogue(partial(self._capture, argv, _Kind.CHILD))

    async def run_to_end(self, *argv: str) -> CommandOutcome:
        """Run a command that must not be killed halfway, such as fsck.

        The command keeps running if this call is cancelled or the agent ends. It starts only after
        every command that `run_to_end` has started earlier for the same failover has ended.
        """
        while self._living(_Kind.LASTING):  # noqa: ASYNC110 - it may not be our child
            await asyncio.sleep(_POLL_S)
        return await self._capture(argv, _Kind.LASTING)

    async def interrupt(self) -> None:
        """Send SIGTERM to any command that `run_to_end` has started, and wait until it ends."""
        self.signal_lasting(signal.SIGTERM)
        while self._living(_Kind.LASTING):  # noqa: ASYNC110
            await asyncio.sleep(_POLL_S)

    def signal_lasting(self, number: signal.Signals) -> None:
        for pid in self._living(_Kind.LASTING):
            _kill_group(pid, number)

    async def run_program(self, path: str, env: Mapping[str, str]) -> int:
        """Run a program, and return its exit code. Raise `ExecError` if it cannot be started.

        Its output, and that of its children, goes to the agent's log.
        """
        try:
            process = _spawn((path,), env, None)
        except OSError as error:
            raise ExecError(error.errno, error.strerror) from None
        return await self._wait(process, _Kind.CHILD)

    async def _capture(
        self, argv: tuple[str, ...], kind: _Kind, stdin: int = subprocess.DEVNULL
    ) -> CommandOutcome:
        with open(linux_calls.memfd_create("output"), encoding="utf-8", errors="replace") as output:
            code = await self._wait(_spawn(argv, {}, output, stdin), kind)
            output.seek(0)
            return CommandOutcome(code, output.read())

    async def _wait(self, process: subprocess.Popen[bytes], kind: _Kind) -> int:
        marker = self._directory / f"{self._owner}.{process.pid}.{kind}"
        with suppress(OSError):  # A full run directory must not prevent a stop.
            marker.write_text(_start_time(process.pid))
        loop, ended = asyncio.get_running_loop(), asyncio.Event()
        pidfd = linux_calls.pidfd_open(process.pid)

        def reap() -> None:
            loop.remove_reader(pidfd)
            os.close(pidfd)
            process.wait()
            ended.set()
            marker.unlink(missing_ok=True)

        loop.add_reader(pidfd, reap)
        try:
            await ended.wait()
        finally:
            if not ended.is_set() and kind is _Kind.CHILD:
                _kill_group(process.pid)
        return process.returncode

    def kill_leftovers(self) -> list[int]:
        """Send SIGKILL to all running commands of the failover, except those of `run_to_end`.

        That includes the commands that cancelled calls and earlier agents have left behind. Return
        the IDs of the processes that were signalled, without waiting for their end.
        """
        for pid in (alive := self._living(_Kind.CHILD)):
            _kill_group(pid)
        return alive

    def _living(self, kind: _Kind) -> list[int]:
        alive = []
        for marker in self._directory.glob(f"{self._owner}.*.{kind}"):
            pid = int(marker.name.split(".")[-2])
            if (started := _start_time(pid)) and started == marker.read_text():
                alive.append(pid)
            else:
                marker.unlink()
        return alive


def _spawn(
    argv: tuple[str, ...],
    env: Mapping[str, str],
    out: IO[str] | None,
    stdin: int = subprocess.DEVNULL,
) -> subprocess.Popen[bytes]:
    """Start a child without asyncio, so that the caller can write its marker file at once.

    That file names the child's process, so that the next agent can find the child.
    """
    return subprocess.Popen(
        argv,
        stdin=stdin,
        stdout=out,
        stderr=out,
        env={"PATH": PATH, **env},
        cwd="/",
        start_new_session=True,
    )


def _start_time(pid: int) -> str:
    fields = stat_fields(Path(f"/proc/{pid}"))
    return fields[19] if fields and fields[0] != "Z" else ""


def _kill_group(pid: int, number: signal.Signals = signal.SIGKILL) -> None:
    with suppress(ProcessLookupError):
        os.killpg(pid, number)
