"""Runner for pytest inside a guest, with live output."""

import shlex
import time

import pytest

from tests.vm.lab import Guest

POLL_S = 2.0


def run_pytest_in_guest(
    guest: Guest, capsys: pytest.CaptureFixture[str], *arguments: str, limit_s: float, env=None
) -> str:
    """Run pytest in the guest, and echo and return its output. Fail if it fails or times out."""
    words = ["python", "-m", "pytest", "-v", "--instafail", "-p", "no:cacheprovider", *arguments]
    # The checkout is read-only for a guest.
    env = {"HYPOTHESIS_STORAGE_DIRECTORY": "/tmp/hypothesis", **(env or {})}
    process = guest.spawn("suite", f"exec {shlex.join(words)}", env=env)
    shown, end_s = 0, time.monotonic() + limit_s
    rc = None
    while rc is None and time.monotonic() < end_s:
        rc = process.poll(POLL_S)
        text = process.output()
        whole = text.rfind("\n") + 1
        if whole > shown:
            with capsys.disabled():
                print(f"\n{text[shown:whole]}", end="", flush=True)
            shown = whole
    output = process.output()
    if rc is None:
        where = guest.run("head -n 5 /proc/[0-9]*/task/*/stack | grep -B1 -A4 md_", check=False)
        guest.power_cut()  # A process that hangs in md cannot be killed.
        pytest.fail(f"not done after {limit_s:.0f} s\n{output}\n{where.out}")
    if rc != 0:
        pytest.fail(f"pytest in {guest.name} ended with {rc}:\n{output}")
    return output
