"""The shutdown guard on a fake host. Its signals, commands and clock are only recorded."""

import os
import shutil
import threading
from signal import SIGKILL, SIGTERM
from types import SimpleNamespace

import pytest

from mdcluster.daemon.shutdown_guard import guard
from mdcluster.daemon.shutdown_guard.deadline import count_down, start_deadline
from mdcluster.host import access as host_module
from mdcluster.host.access import HostAccess
from mdcluster.md.kernel.abandon import ForcedIoFailure

MOUNTS = r"""1 0 8:1 / / rw shared:1 - ext4 /dev/sda1 rw
2 1 254:17 / /srv/my\040data rw - xfs /dev/mapper/volume rw
3 2 0:30 / /srv/my\040data/tmp rw - tmpfs tmpfs rw
4 1 0:40 / /mnt/image rw - btrfs /dev/loop0 rw
5 1 0:50 / /mnt/merged rw - overlay overlay rw,lowerdir=/usr,upperdir=/mnt/image/up,workdir=/w
6 1 9:2 / /srv/other rw - ext4 /dev/md_b rw
"""
DAEMON, USER, OTHER = 10, 20, 30
ON_ARRAY = "/srv/my data/file", 2


class FakeHost:
    """md_a carries LUKS, LVM, a loop device and an overlay. md_b has a plain file system."""

    def __init__(self, root):
        self.root, self.now_s, self.deadline_set_s = root, 0, None
        self.signals, self.commands, self.outputs = [], [], {}
        self.sigterm = threading.Event()
        self.host = HostAccess(root, self._kill, self._run, lambda: self.now_s, self._sleep)
        self._each_poll, self._end_s = lambda: None, 0
        devices = {"md_a": "9:1", "md_b": "9:2", "dm-16": "254:16", "dm-17": "254:17"}
        for name, number in (devices | {"loop0": "7:0"}).items():
            self.write(f"sys/block/{name}", dev=number, inflight="0 0")
        for name in ("md_a", "md_b"):
            self.write(f"sys/block/{name}/md", metadata_version="external:mdcluster")
            self.write(f"sys/block/{name}/md", array_state="active", suspend_lo=0, suspend_hi=0)
        self.write("sys/block/md_a/holders/dm-16/holders/dm-17")
        self.write("sys/block/loop0/loop", backing_file="/srv/my data/image")
        self.write("sys/class/net/eth0", flags="0x1003")
        self.link("sys/class/block", "../block")
        self.link("dev/mapper/volume", "../dm-17")
        self.link("proc/self", "9")
        self.process(9, "mdclusterd")
        self.process(DAEMON, "python3", unit="mdclusterd")

    def write(self, directory, **files):
        (self.root / directory).mkdir(parents=True, exist_ok=True)
        for name, text in files.items():
            (self.root / directory / name).write_text(f"{text}\n")

    def link(self, path, target):
        self.write(os.path.dirname(path))
        (self.root / path).symlink_to(target)

    def process(self, pid, name="program", *, unit="", state="S", file=None, cwd="/", **files):
        stat = f"{pid} ({name}) {state} 1 1 1 0 0 {files.pop('flags', 0)}"
        cgroup = f"0::/system.slice/{unit or pid}.service"
        files = {"cmdline": name, "status": "Name:\tx\nUid:\t0\t0", "mountinfo": MOUNTS} | files
        self.write(f"proc/{pid}", stat=stat, comm=name, cgroup=cgroup, **files)
        self.write(f"proc/{pid}/task/{pid}", stat=stat)
        self.link(f"proc/{pid}/cwd", cwd)
        if file:
            self.link(f"proc/{pid}/fd/3", file[0])
            self.write(f"proc/{pid}/fdinfo", **{"3": f"pos:\t0\nmnt_id:\t{file[1]}\nino:\t7"})

    def end(self, pid):
        shutil.rmtree(self.root / f"proc/{pid}", ignore_errors=True)

    def suspend(self, sectors):
        self.write("sys/block/md_a/md", suspend_hi=sectors)

    def count(self, reads=0, writes=0, writing=0):
        stat = f"{reads} 0 0 0 {writes} 0 0 0 {writing}"
        self.write("sys/block/md_a", stat=stat, inflight=f"0 {writing}")

    def wake(self, pid=USER, **files):
        status = f"voluntary_ctxt_switches:\t{self.now_s}"
        self.write(f"proc/{pid}/task/{pid}", status=status, **files)

    def shut_down(self, each_poll=lambda: None, end_s=70, start_up_s=0):
        """Run the guard until the arrays stop at `end_s`. Return when it first sent a signal."""
        self._each_poll, self._end_s = each_poll, end_s
        each_poll()
        guard.Guard(self.host, self.sigterm, start_up_s).run(self._set_deadline, None)
        return self.signals[0][0] if self.signals else None

    def got(self, pid):
        return [number for _, target, number in self.signals if target == pid]

    def _set_deadline(self):
        self.deadline_set_s = self.now_s

    def _kill(self, pid, number):
        self.signals.append((self.now_s, pid, number))
        if number == SIGKILL:
            self.sigterm.set()

    def _run(self, *command):
        self.commands.append(command)
        return self.outputs.get(command[1], "")

    def _sleep(self, duration_s):
        self.now_s += int(duration_s)
        self._each_poll()
        if self.now_s >= self._end_s:
            for name in ("md_a", "md_b"):
                self.write(f"sys/block/{name}/md", array_state="clear")


@pytest.fixture
def fake(tmp_path, monkeypatch):
    """A host on which one program waits for a suspended range."""
    monkeypatch.setattr(guard, "POLL_S", 10)
    fake = FakeHost(tmp_path)
    fake.process(USER, state="D", file=ON_ARRAY)
    fake.suspend(8)
    return fake


@pytest.mark.parametrize(
    ("each_poll", "gives_up_s"),
    [
        pytest.param(lambda f: None, 30, id="nothing moves"),
        pytest.param(lambda f: f.count(reads=f.now_s), 30, id="only reads complete"),
        pytest.param(lambda f: f.wake(), 30, id="md wakes the task in vain"),
        pytest.param(lambda f: f.now_s == 20 and f.wake(stat="(x) R"), 30, id="seen while awake"),
        pytest.param(lambda f: (f.end(USER), f.count(writing=1)), 30, id="asynchronous write"),
        pytest.param(lambda f: f.suspend(0 if f.now_s == 20 else 8), 60, id="a second outage"),
        pytest.param(lambda f: f.suspend(8 + f.now_s), None, id="the window moves"),
        pytest.param(lambda f: f.count(writes=f.now_s, writing=1), None, id="writes complete"),
        pytest.param(lambda f: f.wake(io=f.now_s), None, id="the task is busy"),
        pytest.param(lambda f: f.end(USER), None, id="nobody waits"),
        pytest.param(lambda f: f.suspend(0), None, id="the task waits for something else"),
    ],
)
def test_it_acts_only_on_io_that_has_not_moved(fake, each_poll, gives_up_s):
    assert fake.shut_down(lambda: each_poll(fake)) == fake.deadline_set_s == gives_up_s


def test_a_disk_that_hangs_gets_longer(fake):
    fake.suspend(0)
    fake.count(writing=1)
    assert fake.shut_down(end_s=400) == 300


@pytest.mark.parametrize(("start_up_s", "gives_up_s"), [(10, 20), (40, 10)])
def test_its_own_start_counts_towards_the_timeout(fake, start_up_s, gives_up_s):
    assert fake.shut_down(start_up_s=start_up_s) == gives_up_s


@pytest.mark.parametrize(("suspended", "gives_up_s"), [(8, 0), (0, None)])
def test_an_array_that_outlasts_all_units_gets_a_deadline(fake, suspended, gives_up_s):
    fake.suspend(suspended)
    fake.sigterm.set()
    assert (fake.shut_down(), fake.deadline_set_s) == (gives_up_s, 0)


def test_it_ends_the_users_and_nobody_else(fake):
    container = "77 70 254:17 /db /data rw - xfs /dev/mapper/volume rw"
    users = {
        40: {"file": ON_ARRAY},
        41: {"cwd": "/srv/my data/deep"},
        42: {"maps": "7f00-7f10 rw-s 00000000 fe:11 12 /srv/my data/file"},
        43: {"file": ("/mnt/image/file", 4)},
        44: {"file": ("/mnt/merged/file", 5)},
        45: {"file": ("/data/file", 77), "mountinfo": container},
        46: {"name": "sync", "state": "D"},
        47: {"name": "@mine", "file": ON_ARRAY, "status": "Name:\tx\nUid:\t1000\t1000"},
    }
    spared = {
        1: {"file": ON_ARRAY},
        50: {"file": ("/var/log/file", 1), "maps": "7f00-7f10 r-xp 00000000 08:01 12 /bin/sh"},
        51: {"cwd": "/srv/my data/tmp"},
        52: {"cwd": "/srv/my database", "file": ("socket:[7]", 9)},
        53: {"name": "@dmon", "state": "D"},
        54: {"unit": "systemd-udevd", "state": "D", "file": ON_ARRAY},
        55: {"name": "jbd2", "state": "D", "flags": 0x200000},
    }
    for pid, traits in (users | spared).items():
        fake.process(pid, **traits)
    fake.shut_down()
    assert {pid for _, pid, _ in fake.signals} == {DAEMON, USER, *users}
    assert all(fake.got(pid) == [SIGTERM, SIGKILL] for pid in users)
    assert ("sync", "--file-system", "/srv/other") in fake.commands


@pytest.mark.parametrize(
    ("wchan", "signals"), [("md_handle_request", [SIGTERM, SIGKILL]), ("folio_wait_bit", [])]
)
def test_a_program_that_keeps_waking_is_stuck_only_inside_md(fake, wchan, signals):
    fake.process(OTHER, "sync", state="D")
    assert fake.shut_down(lambda: fake.wake(OTHER, wchan=wchan)) == 30
    assert fake.got(OTHER) == signals


def test_a_user_that_starts_while_the_gates_close_dies_before_io_completes(fake, monkeypatch):
    seen = []

    class Observed(ForcedIoFailure):
        def __init__(self, arrays):
            seen.append(fake.got(DAEMON))
            fake.process(OTHER, file=ON_ARRAY)
            super().__init__(arrays)

        def fail_gates(self):
            seen.append(fake.got(OTHER))

    monkeypatch.setattr(guard, "ForcedIoFailure", Observed)
    fake.shut_down()
    assert seen == [[SIGKILL], [SIGKILL]]


@pytest.mark.parametrize(
    ("traits", "ends_s", "gives_up_s", "signals"),
    [
        ({"unit": "database"}, 60, 60, []),
        ({"unit": "database"}, 999, 320, []),
        ({"file": ("/srv/other/file", 6)}, 60, 60, []),
        ({"file": ("/srv/other/file", 6)}, 999, 320, [SIGTERM, SIGKILL]),
        ({"unit": USER}, 999, 30, []),
    ],
)
def test_programs_that_are_not_stuck_may_stop_first(fake, traits, ends_s, gives_up_s, signals):
    fake.process(OTHER, **traits)
    fake.outputs["list-units"] = f"database.service loaded\n{USER}.service loaded\n"
    assert fake.shut_down(lambda: fake.now_s >= ends_s and fake.end(OTHER), 400) == gives_up_s
    assert fake.got(OTHER) == signals


LIO = "sys/kernel/config/target/core/fileio_0/lun"
NVMET = "sys/kernel/config/nvmet/subsystems/box/namespaces/1"


@pytest.mark.parametrize(
    ("thread", "directory", "files", "link_flags"),
    [
        ("kworker", "sys/module/nfsd", {}, "0x1003"),
        ("nfsd", "var/lib/nfs", {"etab": "/home\t*(rw)"}, "0x1003"),
        ("nfsd", "var/lib/nfs", {"etab": "/srv/my\\040data/x\t*(rw)"}, "0x1002"),
        ("nfsd", "var/lib/nfs", {"etab": "/srv\t*(rw,crossmnt)"}, "0x1002"),
        ("ksmbd:445", "sys/module/ksmbd", {}, "0x1002"),
        ("kworker", LIO, {"udev_path": "/dev/sda2"}, "0x1003"),
        ("kworker", LIO, {"info": "ID: 0   File: /srv/my data/lun  Size: 8"}, "0x1002"),
        ("kworker", NVMET, {"device_path": "/dev/mapper/volume"}, "0x1002"),
    ],
)
def test_links_go_down_only_if_an_array_is_exported(fake, thread, directory, files, link_flags):
    fake.process(OTHER, thread, flags=0x200000)
    fake.write(directory, **files)
    fake.shut_down()
    assert (fake.root / "sys/class/net/eth0/flags").read_text().strip() == link_flags


@pytest.mark.parametrize(
    ("jobs", "init", "keys"),
    [
        ("7 reboot.target start waiting", "/sbin/init", [(600, b"s"), (605, b"b")]),
        ("7 poweroff.target start waiting", "", [(600, b"s"), (605, b"o"), (665, b"b")]),
        ("", "/lib/systemd/systemd-shutdown\0halt\0", [(600, b"s"), (605, b"o"), (665, b"b")]),
    ],
)
def test_the_deadline_does_what_the_shutdown_would_have_done(fake, jobs, init, keys):
    fake.outputs["list-jobs"], pressed = jobs, []
    fake.process(1, cmdline=init)
    sysrq = SimpleNamespace(write=lambda key: pressed.append((fake.now_s, key)))
    count_down(fake.host, sysrq, reboot=fake.host.will_reboot())
    assert pressed == keys


def test_a_kernel_without_sysrq_is_reported(fake, caplog):
    fake.write("proc/sysrq-trigger")
    start_deadline(fake.host, reboot=True)
    assert "no deadline" in caplog.text


@pytest.mark.parametrize("state", ["stopping", "running", ""])
def test_only_a_stopping_host_is_shutting_down(fake, state):
    fake.outputs["is-system-running"] = f"{state}\n"
    assert fake.host.is_shutting_down() == (state == "stopping")


def test_a_read_that_hangs_is_left_behind_and_not_repeated(fake, monkeypatch):
    monkeypatch.setattr(host_module, "READ_WAIT_S", 0.01)
    released = threading.Event()
    assert fake.host.try_read(fake.root, lambda _: released.wait()) is None
    assert fake.host.try_read(fake.root, str) is None
    released.set()
