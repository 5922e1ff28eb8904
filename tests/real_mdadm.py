"""The mdadm that is installed on this machine, for tests that compare mdcadm with it."""

import os
import shutil
import subprocess
from collections.abc import Callable
from functools import cache

import pytest

from mdcluster.tools import mdcadm
from tests.timings import TIMEOUT_S

MDADM = shutil.which("mdadm", path="/usr/sbin:/sbin:/usr/local/sbin:/usr/bin")


def needs_mdadm[Test: Callable[..., object]](test: Test) -> Test:
    """Give a test the `mdadm` marker, and skip the test if mdadm is not installed."""
    installed = pytest.mark.skipif(MDADM is None, reason="mdadm is not installed here")
    marked: Test = pytest.mark.mdadm(installed(test))
    return marked


@cache
def _as_root() -> tuple[str, ...]:
    """Return a command prefix that acts as root, which mdadm needs for all modes but --examine."""
    unshare = ("unshare", "--map-root-user")
    if os.geteuid() == 0:
        return ()
    if subprocess.run([*unshare, "true"], capture_output=True, check=False).returncode:
        pytest.skip("this mode of mdadm needs root, or a user namespace")
    return unshare


def run(*words: str) -> subprocess.CompletedProcess[str]:
    assert MDADM is not None
    command = [*(() if words[0] == "--examine" else _as_root()), MDADM, *words]
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)


def assert_same_output(capsys: pytest.CaptureFixture[str], *words: str) -> str:
    """Assert that mdadm and mdcadm give the same stdout and exit code, and return the stdout."""
    theirs = run(*words)
    capsys.readouterr()
    assert mdcadm.main(list(words)) == theirs.returncode
    ours = capsys.readouterr().out
    assert ours == theirs.stdout
    return ours
