"""The system calls that some builds of Python lack."""

import errno
import mmap
import os
import select
import signal
import subprocess

import pytest

from mdcluster.host import linux_calls
from tests.unit.limits import LIMIT_S


def test_a_pidfd_signals_its_process_and_reports_its_end():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        pidfd = linux_calls.pidfd_open(process.pid)
        assert not os.get_inheritable(pidfd) and not select.select([pidfd], [], [], 0)[0]
        linux_calls.pidfd_send_signal(pidfd, signal.SIGKILL)
        assert select.select([pidfd], [], [], LIMIT_S)[0]
    assert process.returncode == -signal.SIGKILL
    with pytest.raises(ProcessLookupError):
        linux_calls.pidfd_send_signal(pidfd, signal.SIGKILL)
    os.close(pidfd)


def test_a_write_passes_its_flags_and_an_offset_beyond_32_bits():
    with open(linux_calls.memfd_create("disk")) as file, mmap.mmap(-1, 4) as buffer:
        fd, buffer[:] = file.fileno(), b"data"
        assert not os.get_inheritable(fd)
        assert linux_calls.pwrite_with_flags(fd, buffer, 1 << 33, linux_calls.RWF_DSYNC) == 4
        assert os.pread(fd, 9, 1 << 33) == b"data"
        with pytest.raises(OSError) as unknown_flag:
            linux_calls.pwrite_with_flags(fd, buffer, 0, 1 << 30)
        assert unknown_flag.value.errno == errno.EOPNOTSUPP
