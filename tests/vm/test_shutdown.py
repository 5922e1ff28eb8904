"""The shutdown guard and the daemon's unit, on one host with systemd and a watchdog."""

import re
from contextlib import suppress

import pytest

from tests.vm.cluster import gates, host_files
from tests.vm.cluster.harness import VmCluster
from tests.vm.cluster.recipes import LIMIT_S, shell
from tests.vm.cluster.tenant import GAVE_UP
from tests.vm.lab import Disk, LabError

SLOW_UNITS = "ldconfig", "systemd-hwdb-update", "systemd-journal-catalog-update", "systemd-sysusers"
LAB = host_files.LAB | {
    "disks": tuple(Disk(f"d{n}", 256 if n < 3 else 32) for n in range(1, 7)),
    "append": "systemd.journald.forward_to_console=1 loglevel=7 systemd.show_status=0"
    + "".join(f" systemd.mask={unit}.service" for unit in SLOW_UNITS),
}
pytestmark = pytest.mark.kernel("6.12")

SETTINGS = "[resync]\nspeed_max_kib = 1024\nwindow_min_kib = 1024\nwindow_max_kib = 1024\n"
LUKS = """
head -c32 /dev/urandom >/etc/key
cryptsetup -q luksFormat --type luks1 --pbkdf-force-iterations 1000 /dev/md/vault /etc/key
echo plain /dev/md/vault /etc/key luks,_netdev >/etc/crypttab
systemctl daemon-reload; systemctl start systemd-cryptsetup@plain
"""
LVM = """
vgcreate --setautoactivation n pool /dev/md/pool; lvcreate -n volume -L16M pool
systemctl start blk-availability
systemd-run -u pool -r -p After=mdclusterd.service -p 'ExecStop=/sbin/vgchange -an pool' true
"""
WRITE = "dd if=/dev/zero bs=4k count=4 oflag=direct conv=notrunc,fsync status=none"
START = """
modprobe softdog nowayout=0; ln -sf $(ls /dev/watchdog? | tail -1) /dev/softdog
systemctl start mdclusterd
"""
HASTY_GUARD = """
import os, time
from mdcluster.daemon import main
from mdcluster.daemon.shutdown_guard import deadline, stalls
def once_it_hangs(*args, count_down=deadline.count_down, **options):
    while not os.path.exists("/dev/hanging"):
        time.sleep(1)
    count_down(*args, **options)
deadline.count_down, deadline.DEADLINE_S = once_it_hangs, 0
stalls.HELD_IO_TIMEOUT_S, stalls.STUCK_TASK_TIMEOUT_S = 4, 2
main.main(["--guard-shutdown"])
"""


class Host(VmCluster):
    watchdog_ms = 30_000

    def __init__(self, lab):
        super().__init__(
            lab, SETTINGS, watchdog_ms=self.watchdog_ms, driver='members = ["/dev/mapper/d?"]\n'
        )
        self.node, self.daemons = lab["node1"], {"node1": None}
        self.configure(self.node)
        host_files.install(self.node)
        shell(self.node, START)
        self.writer()

    def _fencing(self):
        return '[fence]\nwatchdog = "/dev/softdog"\n'  # User-Mode Linux has its own /dev/watchdog.

    def logs(self, lines_max=60):
        return self.node.tail(lines_max)

    def mount(self, device, name, after="mdclusterd.service"):
        shell(self.node, f"mkfs.ext4 -q {device}; udevadm trigger --settle {device}")
        shell(
            self.node, f"systemd-mount --fsck=no -o _netdev -p After={after} {device} /srv/{name}"
        )

    def service(self, name, script, after="mdclusterd.service"):
        self.node.write_text(f"/run/{name}.sh", script)
        options = f"-p After={after} -p KillMode=mixed -p TimeoutStopSec=infinity"
        shell(self.node, f"systemd-run -u {name} {options} bash -e /run/{name}.sh")

    def slow_service(self, name, work, stop_s, last=":"):
        """Start a service that goes on working for `stop_s` after SIGTERM."""
        script = f"""trap 'end=$((SECONDS + {stop_s}))' TERM
            until [ "$end" ]; do sleep 1; done
            while ((SECONDS < end)); do {work}; done; {last}; echo {name} has finished"""
        self.service(name, script)

    def stuck_service(self, name, file, **options):
        """Start a service that ignores SIGTERM, and reports if its write ever returns."""
        script = f"trap '' TERM; exec 3<>{file}; {WRITE} >&3 || :; echo the write has returned"
        self.service(name, script, **options)

    def lose(self, *disks):
        self.node.run(f"dmsetup suspend --nolockfs {' '.join(disks)}")
        for disk in disks:
            self.node.disks[disk].fail()

    def power_off(self):
        mark = self.node.machine.console.stat().st_size
        self.node.run("systemd-run --no-block systemctl poweroff")
        try:
            self.node.wait_dead(LIMIT_S)
        finally:
            console = self.node.machine.console.read_bytes()[mark:].decode(errors="replace")
            print(console)
        assert re.search("reboot: (Power down|System halted)", console)
        assert "Traceback" not in console
        assert "the write has returned" not in console
        return console


class UnfencedHost(Host):
    watchdog_ms = 0

    def _fencing(self):
        return ""


@pytest.fixture(autouse=True)
def _empty_disks(booted_lab):
    """Reset a used guest before the fixture `lab` boots it, which saves one boot."""
    node = booted_lab["node1"]
    with suppress(LabError):  # The guest is off, or hangs in its shutdown.
        if not node.run(f"test -e {host_files.DROP_IN}", check=False).ok:
            return
    booted_lab.reset()


@pytest.fixture
def host(lab):
    return Host(lab)


def test_a_dead_daemons_leftovers_are_killed_and_its_successor_runs(host):
    node, main_pid = host.node, "$(systemctl show --value -p MainPID mdclusterd)"
    leftover, other = (node.spawn(name, "exec sleep 999") for name in ("leftover", "other"))
    group = "/sys/fs/cgroup/system.slice/mdclusterd.service"
    shell(node, f"echo {leftover.pid} >{group}/cgroup.procs; kill -KILL {main_pid}")
    assert leftover.wait(LIMIT_S) == -9
    assert host.writer() == "node1"
    assert node.run("systemctl show --value -p NRestarts mdclusterd").out == "1\n"
    assert other.poll() is None


@pytest.mark.parametrize("signal", ["TERM", "KILL"])
def test_held_io_leaves_the_cpu_idle_while_the_daemon_is_down(lab, signal):
    node = lab["node1"]
    drop_in = "/run/systemd/system/mdclusterd.service.d/stay-down.conf"
    node.run(rf"printf '[Service]\nRestart=no\n' | install -D /dev/stdin {drop_in}")
    host = UnfencedHost(lab)
    host.create("data", "d3", "d4", options="--assume-clean")
    node.spawn("user", "exec sleep 999 </dev/md/data")
    shell(node, "head -c4096 /bin/sh | dd of=/dev/md/data conv=fsync; udevadm settle")
    pid = "$(systemctl show --value -p MainPID mdclusterd)"
    shell(node, f"kill -{signal} {pid}; until [ {pid} = 0 ]; do sleep 1; done")
    shell(node, "blockdev --flushbufs /dev/md/data")
    host.lose("d3", "d4")
    reading = node.spawn("read", "exec cmp -n4096 /bin/sh /dev/md/data")
    writing = node.spawn("write", f"exec {WRITE} seek=2000 of=/dev/md/data")
    host.until(lambda: gates.is_closed(node, "d3"), "the gate holds the I/O")
    shell(node, "until systemctl is-active mdcluster-park; do sleep 1; done")

    def idles():
        ticks = "awk '/^cpu / {print $5 + $6}' /proc/stat"
        before, after = map(int, node.run(f"{ticks}; sleep 2; {ticks}").lines)
        return after > before + 20

    host.until(idles, "the CPU idles")
    for disk in ("d3", "d4"):
        node.disks[disk].heal()
    assert reading.poll() is writing.poll() is None
    shell(node, "systemctl start mdclusterd")
    assert reading.wait(LIMIT_S) == writing.wait(LIMIT_S) == 0
    shell(node, "while systemctl is-active mdcluster-park; do sleep 1; done")
    shell(node, "! systemctl is-failed mdcluster-park")
    assert set(host.members().values()) == {"in_sync"}


def test_luks_and_lvm_without_storage_power_off_and_other_services_finish(host):
    host.create("data", "d1", "d2", options="--assume-clean")
    host.create("vault", "d3", "d4", options="--assume-clean")
    host.create("pool", "d5", "d6", options="--assume-clean")
    shell(host.node, LUKS + LVM)
    host.mount("/dev/mapper/plain", "vault")
    host.mount("/dev/pool/volume", "pool", after="pool.service")
    host.slow_service("late", "sleep 1", 2)
    host.slow_service("database", f"{WRITE} of=/dev/md/data; sleep 1", 45)
    host.lose("d3", "d4", "d5", "d6")
    for name in ("vault", "pool"):
        after = f"'srv-{name}.mount late.service'"
        host.stuck_service(f"on-{name}", f"/srv/{name}/file", after=after)
    console = host.power_off()
    steps = "database has finished", f"{GAVE_UP} of md_pool, md_vault;", "late has finished"
    assert sorted(steps, key=console.index) == [*steps]
    assert "systemd-cryptsetup@plain.service: Deactivated successfully" in console
    assert "sysrq" not in console


def test_a_service_takes_a_minute_to_stop_during_a_resync(host):
    """Only followers suspend a sync's window, so the service moves one as their daemons would."""
    for disk in ("d1", "d2"):
        host.node.disks[disk].delay(reads_ms=0, writes_ms=100)
    host.create("data", "d1", "d2")
    host.node.run("echo 8 >/sys/block/md_data/md/suspend_lo")  # Sector 0 would hold all flushes.
    work = f"""cd /sys/block/md_data/md; echo $((16 + SECONDS)) >suspend_hi
        {WRITE} count=120 seek=60000 of=/dev/md/data; echo window $(<suspend_hi) $(<resync_start)"""
    host.slow_service("database", work, 60, last="echo 0 >suspend_hi")
    console = host.power_off()
    assert re.fullmatch(r"[1-9]\d* \d+\s*", re.findall(r": window (.*)", console)[-1])
    assert "database has finished" in console
    assert GAVE_UP not in console


def test_the_deadline_ends_a_shutdown_that_hangs_after_systemds_last_kill(host):
    node, hook = host.node, "/lib/systemd/system-shutdown/hang"
    host.create("data", "d3", "d4", options="--assume-clean")
    node.write_text("/run/guard.py", HASTY_GUARD)
    shell(
        node,
        rf"""printf '#!/bin/sh\n: >/dev/hanging; sleep 999\n' | install -D /dev/stdin {hook}
        sed -i "s|^ExecStart=.*|ExecStart=$(command -v python) /run/guard.py|" \
            /etc/systemd/system/mdcluster-shutdown.service; systemctl daemon-reload""",
    )
    host.lose("d3", "d4")
    host.stuck_service("raw", "/dev/md/data")
    console = host.power_off()
    assert GAVE_UP in console
    assert "sysrq: Power Off" in console
