"""The agent's child processes. A cancelled one is killed, but not awaited, since it may hang."""

import asyncio
import os
import signal
import subprocess
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import IO, Final, NamedTuple

from mdcluster.daemon._shutdown_guard.processes import stat_fields

_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


class Outcome(NamedTuple):
    code: int
    output: str

    @property
    def summary(self) -> str:
        return " ".join(self.output.split())[:200] or f"exit code {self.code}"


class Commands:
    """A marker file names each running child, so that the next agent can find it."""

    def __init__(self, directory: Path, owner: str) -> None:
        self._directory, self._owner = directory, owner

    async def run(self, *argv: str) -> Outcome:
        with open(os.memfd_create("output"), errors="replace") as output:
            code = await self._run(argv, {}, output)
            output.seek(0)
            return Outcome(code, output.read())

    async def run_program(self, path: str, env: Mapping[str, str]) -> int:
        """Run a program whose output, and that of its children, goes to the agent's log."""
        return await self._run((path,), env, None)

    async def _run(self, argv: tuple[str, ...], env: Mapping[str, str], out: IO[str] | None) -> int:
        process = subprocess.Popen(  # noqa: ASYNC220 - asyncio's would delay the marker
            argv,
            stdin=subprocess.DEVNULL,
            stdout=out,
            stderr=out,
            env={"PATH": _PATH, **env},
            cwd="/",
            start_new_session=True,
        )
        marker = self._directory / f"{self._owner}.{process.pid}.child"
        with suppress(OSError):  # A full run directory must not prevent a stop.
            marker.write_text(_start_time(process.pid))
        loop, ended, pidfd = asyncio.get_running_loop(), asyncio.Event(), os.pidfd_open(process.pid)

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
            if not ended.is_set():
                _kill_group(process.pid)
        return process.returncode

    def kill_leftovers(self) -> list[int]:
        """Kill the children of cancelled calls and earlier agents. Return those that still live."""
        alive = []
        for marker in self._directory.glob(f"{self._owner}.*.child"):
            pid = int(marker.name.split(".")[-2])
            if (started := _start_time(pid)) and started == marker.read_text():
                _kill_group(pid)
                alive.append(pid)
            else:
                marker.unlink()
        return alive


def _start_time(pid: int) -> str:
    fields = stat_fields(Path(f"/proc/{pid}"))
    return fields[19] if fields and fields[0] != "Z" else ""


def _kill_group(pid: int) -> None:
    with suppress(ProcessLookupError):
        os.killpg(pid, signal.SIGKILL)
