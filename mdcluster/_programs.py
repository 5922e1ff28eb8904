"""Blocking calls of the host's programs."""

import subprocess
from collections.abc import Mapping, Sequence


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
