"""Blocking calls of the host's programs."""

import os
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from typing import Final

OUTPUT_WAIT_S: Final = 30.0


def system_program(name: str) -> str:
    """Return the path of a program that may be in /sbin, which the search path can lack."""
    return shutil.which(name) or f"/sbin/{name}"


def normal_priority_prefix(program: str, search_path: str) -> list[str]:
    """Return the words that drop real-time priority, so that the program cannot delay heartbeats.

    SCHED_RESET_ON_FORK is unsuitable, because it would also demote the daemon's own threads.
    A missing program gets no prefix, so that its caller sees the usual error.
    """
    chrt = shutil.which("chrt", path=search_path)
    real_time = os.sched_getscheduler(0) in (os.SCHED_RR, os.SCHED_FIFO)
    if chrt and real_time and shutil.which(program, path=search_path):
        return [chrt, "--other", "0"]
    return []


def run_program(
    command: Sequence[str],
    timeout_s: float,
    *,
    stdin: str | None = None,
    env: Mapping[str, str] | None = None,
) -> subprocess.CompletedProcess[str]:
    """Capture a program's output. If it cannot start or finish, return code 127 and the cause."""
    try:
        return subprocess.run(
            command,
            input=stdin,
            stdin=subprocess.DEVNULL if stdin is None else None,
            capture_output=True,
            errors="replace",
            timeout=timeout_s,
            check=False,
            env=env,
        )
    except (OSError, subprocess.SubprocessError) as error:
        return subprocess.CompletedProcess(command, 127, "", f"{command[0]}: {error}")


def output_of(*command: str) -> str:
    """Return a command's output, or '' if it hangs. `run_program` would wait for its exit."""
    try:
        process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
        return process.communicate(timeout=OUTPUT_WAIT_S)[0].decode(errors="replace")
    except OSError, subprocess.TimeoutExpired:
        return ""
