"""Tests of the kernel driver's helper process. A FIFO imitates an array that blocks its callers."""

import errno
import mmap
import os
import signal
import struct
import subprocess
import sys
import termios
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest

from mdcluster.host import disk_io, earlier_writes, syscalls
from mdcluster.host import helper as helper_module
from mdcluster.members.discovery import signatures
from mdcluster.members.discovery.device_scan import scan_device
from mdcluster.members.disks.earlier import UNKNOWN_ARRAY, EarlierArrayWrites
from mdcluster.members.foreign_writes import read_superblock_and_headers
from mdcluster.members.ownership import OwnerCheck
from mdcluster.members.verification import verify_member
from mdcluster.metadata.device import DeviceReader, DeviceWriter
from mdcluster.metadata.errors import DeviceError
from tests.unit.limits import LIMIT_S
from tests.unit.metadata.images import write_images


@pytest.fixture
def helper(monkeypatch, tmp_path):
    monkeypatch.setattr(helper_module, "_helpers", [])
    with helper_module.helper_process(tmp_path / "run"):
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


def test_the_helper_dies_with_its_daemon(tmp_path):
    """The helper inherits the output pipes, so `subprocess.run` returns only once it has exited."""
    script = (
        "import os, pathlib; from mdcluster.host import helper\n"
        "with helper.helper_process(pathlib.Path()): os.kill(os.getpid(), 9)"
    )
    ran = subprocess.run(
        [sys.executable, "-c", script],
        cwd=tmp_path,
        capture_output=True,
        timeout=LIMIT_S,
        check=False,
    )
    assert (ran.returncode, ran.stderr) == (-9, b"")


@pytest.mark.parametrize("length_bytes", [4096, 16_384, 3 << 20])
def test_a_disk_is_read_and_written_only_by_the_helper(helper, tmp_path, monkeypatch, length_bytes):
    (disk := tmp_path / "disk").write_bytes(bytes(4 << 20))
    data = os.urandom(length_bytes)
    with monkeypatch.context() as patch:
        for name in ("open", "preadv", "pwrite", "fsync"):
            patch.delattr(os, name)
        with DeviceWriter(str(disk), lambda: None) as writer, DeviceReader(str(disk)) as reader:
            writer.write(4096, data)
            assert reader.read(4096, length_bytes) == data
    assert disk.read_bytes()[4096 : 4096 + length_bytes] == data
    assert str(disk) not in {name for files in open_files(helper).values() for name in files}


def open_files(helper):
    tasks = Path(f"/proc/{helper.process.pid}/task").iterdir()
    return {task.name: [os.path.realpath(fd) for fd in (task / "fd").iterdir()] for task in tasks}


def test_probes_commands_and_bad_input_work_as_without_a_helper(helper, tmp_path):
    swap = bytes(1024) + struct.pack("=II", 1, 255).ljust(3062, b"\0") + b"SWAPSPACE2"
    (disk := tmp_path / "disk").write_bytes(swap.ljust(1 << 20, b"\0"))
    assert [*signatures.probe(str(disk))] == ["swap"]
    with disk_io.opened(disk, os.O_RDONLY) as fd:
        assert disk_io.command(fd, termios.FIONREAD, bytes(4), {})[1] == struct.pack("=i", 1 << 20)
    with pytest.raises(DeviceError, match="embedded null"):
        DeviceReader("a\0b")
    with mmap.mmap(-1, 512) as buffer, pytest.raises(OSError, match=os.strerror(errno.EBADF)):
        disk_io.pread_into(-1, buffer, 0)


@pytest.fixture
def hung_write(helper, tmp_path):
    """A write for the array "data" that hangs, until the fixture's function is called."""
    os.mkfifo(fifo := tmp_path / "fifo")
    (disk := tmp_path / "disk").touch()
    with disk_io.writing_for("data"), disk.open() as file:
        subjects = disk_io._subjects(file.fileno())
    with ThreadPoolExecutor() as pool:
        writing = pool.submit(
            helper_module.call, syscalls.write, str(fifo), b"late", writes_to=subjects
        )
        end_s = time.monotonic() + LIMIT_S
        while not earlier_writes.is_any_left(tmp_path / "run") and time.monotonic() < end_s:
            time.sleep(0.01)
        yield lambda: (fifo.read_bytes(), writing.result(LIMIT_S))
        helper.stop()
    os.close(earlier_writes.take_over(tmp_path / "run"))


def test_a_hung_call_holds_no_other_device_open(hung_write, helper, tmp_path):
    (array := tmp_path / "array").touch()
    helper_module.call(syscalls.open_device, str(array))
    with disk_io.opened(tmp_path / "disk", os.O_RDONLY):
        holds_array = [str(array) in files for files in open_files(helper).values()]
    assert sorted(holds_array) == [False, False, True, True]  # Only the main and array threads do.


def test_the_next_daemon_knows_of_a_hung_write_and_avoids_only_its_disk(hung_write, tmp_path):
    (other := tmp_path / "other").touch()
    os.close(earlier_writes.take_over(tmp_path / "run"))
    known, unknown = EarlierArrayWrites(["data", "logs"]), EarlierArrayWrites(["logs"])
    with ThreadPoolExecutor() as pool:
        opening = pool.submit(disk_io.open_disk, tmp_path / "disk", os.O_RDONLY)
        disk_io.close(disk_io.open_disk(other, os.O_RDONLY))
        before = known.arrays(), unknown.arrays(), bool(wait([opening], 0.1).done)
        hung_write()
        disk_io.close(opening.result(LIMIT_S))
    assert before == (["data"], [UNKNOWN_ARRAY], False)
    assert known.arrays() == [] and not earlier_writes.is_any_left(tmp_path / "run")


def test_a_stopping_daemon_does_not_wait_for_a_helper_that_cannot_die(helper, monkeypatch):
    monkeypatch.setattr(helper_module, "EXIT_WAIT_S", 0)
    helper_module.call(syscalls.probe_exclusive, "/dev/null")
    helper.process.send_signal(signal.SIGSTOP)
    os.waitid(os.P_PID, helper.process.pid, os.WSTOPPED)
    with ThreadPoolExecutor() as pool, monkeypatch.context() as patch:
        patch.setattr(helper.process, "kill", lambda: None)
        calling = pool.submit(helper_module.call, syscalls.probe_exclusive, "/dev/null")
        wait([calling], 0.1)
        helper.stop()
        assert calling.exception(LIMIT_S).errno == errno.ECANCELED
    helper.process.kill()
    helper.process.wait(LIMIT_S)


def test_the_lock_files_offsets_are_the_same_in_every_release():
    subjects = [earlier_writes.ANY_DISK, earlier_writes.device_subject(os.makedev(8, 16))]
    assert earlier_writes.offsets_of(subjects) == [1647720935, 885062975]


@pytest.fixture
def calls(helper, monkeypatch):
    """The names of the calls that the helper has got."""
    names, call = [], helper.call
    monkeypatch.setattr(helper, "call", lambda name, *more: names.append(name) or call(name, *more))
    return names


def test_expected_reads_take_one_call(calls, tmp_path):
    (disk := tmp_path / "disk").write_bytes(data := os.urandom(1 << 16))
    extents = [(4096, 4096), (16_384, 8192), (4096, 4096)]
    with DeviceReader(str(disk), extents) as reader:
        assert [reader.read(*one) for one in extents] == [data[a : a + n] for a, n in extents]
        assert (reader.size_bytes, reader.block_bytes) == (len(data), 512)
    assert calls == ["read_disk"]


def test_no_read_is_older_than_the_one_before_it(helper, tmp_path):
    (disk := tmp_path / "disk").write_bytes(bytes(1 << 16))
    with DeviceReader(str(disk), [(0, 4096), (4096, 4096)]) as reader:
        disk.write_bytes(b"n" * (1 << 16))
        assert reader.read(0, 4096) == bytes(4096)
        assert {reader.read(at, 4096) for at in (8192, 4096, 0)} == {b"n" * 4096}


def test_a_reader_never_mixes_two_disks(helper, tmp_path):
    for name in ("disk", "other"):
        (tmp_path / name).write_bytes(bytes(1 << 16))
    with DeviceReader(str(tmp_path / "disk"), [(0, 4096)]) as reader:
        (tmp_path / "other").replace(tmp_path / "disk")
        for _ in range(2):
            with pytest.raises(DeviceError, match="another device has its name"):
                reader.read(4096, 4096)


def test_an_expected_read_that_fails_raises_in_its_turn(helper, tmp_path, monkeypatch):
    (disk := tmp_path / "disk").write_bytes(bytes(1 << 16))
    facts, _ = disk_io.read_disk(str(disk), os.O_RDONLY, [])
    monkeypatch.setattr(disk_io, "read_disk", lambda *_: (facts, [b"1" * 4096, errno.EIO]))
    with DeviceReader(str(disk), [(0, 4096), (4096, 4096), (8192, 4096)]) as reader:
        assert reader.read(0, 4096) == b"1" * 4096
        with pytest.raises(DeviceError, match=os.strerror(errno.EIO)):
            reader.read(4096, 4096)
        assert reader.read(8192, 4096) == bytes(4096)


def test_a_members_metadata_is_read_in_one_call(calls, tmp_path):
    path = write_images(tmp_path).paths[0]
    calls.clear()
    seen = scan_device(path, probe=False)
    assert verify_member(path, seen.header.array_uuid, seen.header.device_uuid).is_cluster_member
    assert all(read_superblock_and_headers(path))
    owner = OwnerCheck()
    owner.cluster_uuid = lambda: str(seen.header.cluster_uuid)
    owner.check(path)
    assert calls == 4 * ["read_disk"]
