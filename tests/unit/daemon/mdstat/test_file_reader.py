"""The child process that reads `/proc/mdstat` for a daemon with error gates."""

import os
import signal
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from mdcluster.daemon.mdstat.publisher import _KernelFile


def children():
    tasks = Path("/proc/self/task").glob("*/children")
    return {int(pid) for task in tasks for pid in task.read_text().split()}


@pytest.fixture(autouse=True)
def reap_children(monkeypatch):
    """The reader never waits for a child that it has killed, nor closes its output."""
    with ExitStack() as stack:
        start = subprocess.Popen
        monkeypatch.setattr(
            subprocess, "Popen", lambda *a, **k: stack.enter_context(start(*a, **k))
        )
        yield


def test_the_child_rereads_the_file_and_is_replaced_if_killed(tmp_path):
    path, before = tmp_path / "mdstat", children()
    path.write_text("one\n" * 50_000)
    file = _KernelFile(path, None, reads_in_child=True)
    try:
        assert file.read() == "one\n" * 50_000
        (child,) = children() - before
        os.kill(child, signal.SIGKILL)
        path.write_text("two\n")
        assert file.read() == "two\n"
    finally:
        file.close()
