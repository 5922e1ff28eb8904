"""Tests of the kernel driver's helper process. A FIFO imitates an array that blocks its callers."""

import errno
import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from mdcluster.md.kernel.linux import helper as helper_module
from mdcluster.md.kernel.linux import syscalls
from tests.unit.limits import LIMIT_S


@pytest.fixture
def helper(monkeypatch):
    monkeypatch.setattr(helper_module, "_helpers", [])
    with helper_module.helper_process():
        yield helper_module._helpers[0]


def test_results_and_errors_come_back_while_another_call_sleeps(helper, tmp_path):
    os.mkfifo(fifo := tmp_path / "fifo")
    (file := tmp_path / "attribute").touch()
    with ThreadPoolExecutor() as pool:
        sleeping = pool.submit(helper_module.call, syscalls.write, str(fifo), b"late")
        helper_module.call(syscalls.write, str(file), b"idle")
        with pytest.raises(FileNotFoundError):
            helper_module.call(syscalls.probe_exclusive, str(tmp_path / "absent"))
        assert (file.read_bytes(), sleeping.done()) == (b"idle", False)
        assert fifo.read_bytes() == b"late"


def test_only_the_helper_has_the_device_open_and_handles_are_not_reused(helper, tmp_path):
    def openers():
        links = (
            (pid, x)
            for pid in helper_module.daemon_and_helper_pids()
            for x in os.scandir(f"/proc/{pid}/fd")
        )
        return [pid for pid, link in links if os.path.realpath(link) == str(file)]

    (file := tmp_path / "device").touch()
    first = helper_module.call(syscalls.open_device, str(file))
    assert openers() == [helper.process.pid]
    helper_module.call(syscalls.close_device, first)
    assert openers() == []
    helper_module.call(syscalls.open_device, str(file))
    with pytest.raises(OSError, match=os.strerror(errno.EBADF)):
        helper_module.call(syscalls.drop_page_cache, first)


def test_a_lost_helper_ends_the_daemon_and_is_no_error_of_a_device(helper, monkeypatch):
    ended = threading.Event()
    monkeypatch.setattr(threading, "excepthook", lambda _: ended.set())
    helper.process.kill()
    assert ended.wait(LIMIT_S)
    with pytest.raises(helper_module.HelperLostError):
        helper_module.call(syscalls.probe_exclusive, "/dev/null")


def test_the_helper_dies_with_its_daemon():
    """The helper inherits the output pipes, so `subprocess.run` returns only once it has exited."""
    script = (
        "import os; from mdcluster.md.kernel.linux import helper\n"
        "with helper.helper_process(): os.kill(os.getpid(), 9)"
    )
    ran = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, timeout=LIMIT_S, check=False
    )
    assert (ran.returncode, ran.stderr) == (-9, b"")
