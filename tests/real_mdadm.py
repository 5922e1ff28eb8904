"""The mdadm of this machine, with which tests compare what ours does."""

import os
import shutil
import subprocess
from collections.abc import Callable
from functools import cache
from typing import TypeVar

import pytest

from mdcluster.tools import mdcadm

MDADM = shutil.which("mdadm", path="/usr/sbin:/sbin:/usr/local/sbin:/usr/bin")

_Test = TypeVar("_Test", bound=Callable[..., object])


def compares(test: _Test) -> _Test:
    """One of `-m mdadm`; left out where that is not installed."""
    installed = pytest.mark.skipif(MDADM is None, reason="mdadm is not installed here")
    marked: _Test = pytest.mark.mdadm(installed(test))
    return marked


@cache
def _as_root() -> tuple[str, ...]:
    """mdadm refuses all modes but --examine to other users, even on their own files."""
    unshare = ("unshare", "--map-root-user")
    if os.geteuid() == 0:
        return ()
    if subprocess.run([*unshare, "true"], capture_output=True, check=False).returncode:
        pytest.skip("this mode of mdadm needs root, or a user namespace")
    return unshare


def run(*words: str) -> subprocess.CompletedProcess[str]:
    assert MDADM is not None
    command = [*(() if words[0] == "--examine" else _as_root()), MDADM, *words]
    return subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)


def same(capsys: pytest.CaptureFixture[str], *words: str) -> str:
    """What both print to stdout, with the same exit code."""
    theirs = run(*words)
    capsys.readouterr()
    assert mdcadm.main(list(words)) == theirs.returncode
    ours = capsys.readouterr().out
    assert ours == theirs.stdout
    return ours
