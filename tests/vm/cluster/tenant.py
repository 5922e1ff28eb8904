"""Two installed hosts, of which node2 runs a service that writes files to a mounted array."""

import time
from contextlib import contextmanager

from tests.vm.cluster import gates, iscsi
from tests.vm.cluster.installed import InstalledCluster, installed_lab_args
from tests.vm.cluster.recipes import LIMIT_S, shell
from tests.vm.lab import Disk

LAB = installed_lab_args(48) | {"append": "systemd.journald.forward_to_console=1"}
LAB["disks"] += (Disk("d3", 1024), Disk("d4", 1024))
LUNS = tuple(f"d{n}" for n in range(1, 9))
ISCSI_LAB = LAB | {
    "nodes": 3,
    "disks": (*(Disk(name, 48) for name in LUNS), Disk("quorum", 256)),
    "attach": {"node1": ("quorum",), "node2": ("quorum",), "node3": LUNS},
}
GAVE_UP = "giving up on the I/O"
MEMBERS = ("d1", "d2")
RAW_MEMBERS = ("d3", "d4")
SHUTDOWN_S = 90
SLOW_START_S = 38
"""This is midway between the limits for an unannounced restart (15 s) and an announced one."""
WRITER = """#!/bin/sh -e
cd /srv/data
n=$(date +%s)000
while n=$((n + 1)); do
    seq $n $((n + 999)) >$n; sync $n .
    echo $n >>/persist/acknowledged; sync /persist/acknowledged
    sleep 0.3
done
"""
UNIT = """[Unit]
RequiresMountsFor=/srv/data
[Service]
ExecStart=/usr/local/bin/write-files
[Install]
WantedBy=multi-user.target
"""
SET_UP = """
mdcadm --create /dev/md/data -R -l1 -n2 --assume-clean /dev/mapper/d1 /dev/mapper/d2
mkfs.ext4 -q /dev/md/data
o=_netdev,nofail,x-systemd.requires=mdcluster-wait@data.service,x-systemd.device-timeout=infinity
echo "/dev/md/data /srv/data ext4 $o 0 0" >>/etc/fstab
chmod +x /usr/local/bin/write-files; touch /persist/acknowledged
systemctl enable --now write-files
"""
VERIFY = """
import pathlib
numbers = [int(n) for n in open("/persist/acknowledged").read().replace("\\0", "").split()]
wanted = lambda n: "".join(f"{n + i}\\n" for i in range(1000))
assert numbers and all(pathlib.Path(f"/srv/data/{n}").read_text() == wanted(n) for n in numbers)
"""
LOG_IN_UNIT = """[Unit]
Before=mdclusterd.service
[Service]
Type=oneshot
RemainAfterExit=yes
Environment=LAB_GUEST={guest}
ExecStart=sh -ec '. /etc/log-in' {words}
[Install]
WantedBy=mdclusterd.service
"""


class Tenant(InstalledCluster):
    def _install_cluster(self):
        super().install()

    def install(self):
        self._install_cluster()
        self.peer, self.host = self.lab.guests
        self._created = set()
        self.host.write_text("/usr/local/bin/write-files", WRITER)
        self.host.write_text("/etc/systemd/system/write-files.service", UNIT)
        shell(self.host, SET_UP)
        self.each("sync")
        self.progress()

    def ensure_array(self, array, *disks):
        """Run a further array on both hosts. An earlier round may have created it."""
        if array not in self._created:
            self.create(array, *disks, options="--assume-clean")
            self._created.add(array)
        for guest in self.lab.guests:
            if guest.name not in self.detail(array).running:
                shell(guest, f"mdcadm --assemble /dev/md/{array}")
        self.until_in_sync(array, LIMIT_S)

    def acknowledged(self):
        return int(self.host.run("wc -l </persist/acknowledged").out)

    def progress(self):
        before = self.acknowledged()
        self.until(lambda: self.acknowledged() >= before + 3, "more files are written", LIMIT_S)

    def verify(self):
        """The writes go on, none is lost, and no member has failed."""
        self.progress()
        self.host.run(["python", "-I", "-S", "-c", VERIFY], timeout_s=LIMIT_S)
        self.until_in_sync()
        assert [*self.members().values()] == ["in_sync", "in_sync"]

    def lose_storage(self, disks=MEMBERS):
        self.host.run(f"dmsetup suspend --nolockfs {' '.join(disks)}")  # both fail at once
        for disk in disks:
            self.host.disks[disk].fail()

    def restore_storage(self, disks=MEMBERS):
        """Heal the disks at once. A member that returns 5 s after its mirror is rightly failed."""
        script = ""
        for disk in (self.host.disks[name] for name in disks):
            script += f"echo 0 {disk.sectors} linear /dev/disk/lab/{disk.name} 0"
            script += f" | dmsetup load {disk.name}\n"
            disk.forget_faults()
        script += "".join(f"dmsetup resume --noflush --nolockfs {name} &\n" for name in disks)
        self.host.run(["sh", "-ec", f"{script}wait"], timeout_s=LIMIT_S)

    def until_writes_wait(self):
        def waits():
            before = self.acknowledged()
            time.sleep(3)
            return self.acknowledged() == before

        self.until(waits, "the writes wait")

    def power_off(self, meanwhile=lambda: None, limit_s=SHUTDOWN_S):
        """Returns what the console has shown since."""
        mark = self.host.machine.console.stat().st_size
        self.host.run("systemd-run --no-block systemctl poweroff")
        began_s = time.monotonic()
        meanwhile()
        try:
            self.host.wait_dead(began_s + limit_s - time.monotonic())
        finally:
            console = self.host.machine.console.read_bytes()[mark:].decode(errors="replace")
            print(console)
        print(f"node2 is off after {time.monotonic() - began_s:.0f} s")
        assert "reboot: Power down" in console
        return console

    def restart_slowly(self, role):
        """Delay the new daemon so that its start takes `SLOW_START_S`, however fast the guest."""
        self.make_writer(self.host if role == "writer" else self.peer)
        fences = self.fence_count()
        drop_in = "/run/systemd/system/mdclusterd.service.d"
        self.host.run(f"mkdir -p {drop_in}")
        delay_s = max(0, SLOW_START_S - self.seconds_to_ready("ExecMainStart"))
        self.host.write_text(f"{drop_in}/slow.conf", f"[Service]\nExecStartPre=sleep {delay_s}\n")
        shell(self.host, "systemctl daemon-reload; systemctl restart mdclusterd")
        took_s = self.seconds_to_ready("ActiveExit")
        print(f"the restart took {took_s} s, with a delay of {delay_s} s")
        assert took_s > 20, "an unannounced restart could have been in time too"
        shell(self.host, f"rm {drop_in}/slow.conf; systemctl daemon-reload")
        self.until_all_vote()
        self.verify()
        assert self.fence_count() == fences

    def replace_daemon_while_sync_waits(self):
        """`sync` holds the lock that every open and close of the array needs."""
        host = self.host
        self.make_writer(self.peer)
        self.ensure_array("raw", "d3", "d4")
        shell(host, "udevadm settle")  # A held read of udev's would block the write below.
        self.lose_storage(RAW_MEMBERS)
        syncing = host.spawn("sync", "exec 3>/dev/md/raw; head -c4096 /bin/sh >&3; exec sync")
        waits = f"grep -q sync_bdevs /proc/{syncing.pid}/stack"
        self.until(lambda: host.run(waits, check=False).ok, "sync waits for the array", 30)
        # The sleeping process cannot be killed, so the daemon's cgroup outlives the daemon.
        host.run(f"echo {syncing.pid} >/sys/fs/cgroup/system.slice/mdclusterd.service/cgroup.procs")
        before = self.daemon_property("MainPID")
        host.run(f"kill -KILL {before}")
        self.until(lambda: self.daemon_property("MainPID") not in ("0", before), "it starts", 30)
        self.until_all_vote()
        assert syncing.poll() is None
        self.restore_storage(RAW_MEMBERS)
        assert syncing.wait(SHUTDOWN_S) == -9
        self.peer.run("dd if=/dev/md/raw bs=4096 count=1 iflag=direct | cmp -n4096 /bin/sh")
        shell(host, "mdcadm --stop --all-nodes /dev/md/raw")
        self.verify()

    def seconds_to_ready(self, since):
        """Return the time from one of the unit's timestamps until the daemon was ready."""
        began_us, ready_us = (
            int(self.daemon_property(f"{name}TimestampMonotonic"))
            for name in (since, "ActiveEnter")
        )
        return (ready_us - began_us) // 1_000_000

    def fence_count(self):
        return self.peer.run("journalctl -u mdclusterd -o cat").out.count('"node_fenced"')

    def announce_and_stay_away(self):
        shell(self.host, "systemctl kill --kill-whom=main --signal=INT mdclusterd")
        self.until(lambda: self.daemon_property("MainPID") == "0", "the daemon has stopped")

    def until_fenced(self):
        def is_fenced():
            return self.detail(via="node1").running == ("node1",)

        return self.until(is_fenced, "node2 is fenced", LIMIT_S)

    @contextmanager
    def raw_array(self):
        """Run the array `raw`, which has no file system."""
        self.ensure_array("raw", *RAW_MEMBERS)
        yield
        shell(self.host, "mdcadm --stop --all-nodes /dev/md/raw")

    @contextmanager
    def repairing_raw(self):
        shell(self.host, "mdcadm --action=repair /dev/md/raw")
        yield
        shell(self.host, "mdcadm --action=idle /dev/md/raw")

    @contextmanager
    def outage_of_raw(self):
        """Fail both members under a write and a read, which must succeed after the outage."""
        host = self.host
        self.lose_storage(RAW_MEMBERS)
        writing = host.spawn("write", "dd if=/bin/sh of=/dev/md/raw bs=4096 count=1 oflag=direct")
        reading = host.spawn("read", "dd if=/dev/md/raw of=/dev/null bs=1M skip=99 count=1")
        self.until(lambda: gates.is_closed(host, "d3"), "the gate holds the write")
        yield
        self.restore_storage(RAW_MEMBERS)
        assert writing.wait(SHUTDOWN_S) == reading.wait(SHUTDOWN_S) == 0

    def keep_cpu_busy(self):
        """Run a busy loop for longer than the watchdog's timeout and every periodic check."""
        shell(self.host, "timeout 34 sh -c 'while :; do :; done' || test $? = 124")

    def daemon_property(self, name):
        return self.host.run(f"systemctl show --value -p {name} mdclusterd").out.strip()


class IscsiTenant(Tenant):
    """The hosts fence by reservations, on the LUNs of a third guest."""

    def __init__(self, lab):
        super().__init__(lab.without("node3"))
        self.target = lab["node3"]

    def _fencing(self):
        return '[fence]\nreservations = ["/dev/mapper/d?"]\n'

    def install(self):
        self.target.run(["sh", "-ec", iscsi.EXPORT, "node1 node2", *LUNS], timeout_s=LIMIT_S)
        for guest in self.lab.guests:
            unit = LOG_IN_UNIT.format(
                guest=guest.name, words=" ".join([self.target.address, *LUNS])
            )
            guest.write_text("/etc/log-in", iscsi.LOG_IN)
            guest.write_text("/etc/systemd/system/log-in.service", unit)
        self.each("systemctl enable --now log-in")
        super().install()

    def use_all_luns(self):
        for first, second in zip(LUNS[2::2], LUNS[3::2], strict=True):
            self.ensure_array(f"on-{first}", first, second)


def tenants(lab, request, kind=Tenant, **options):
    """The fixture's body. A test that has passed leaves its cluster to the next."""
    tenant = getattr(lab, "tenant", None)
    if tenant is None:
        if lab["node1"].run("test -e /etc/mdcluster.toml", check=False).ok:
            lab.reset()
        tenant = kind(lab, **options)
        tenant.install()
    lab.tenant, failures = None, request.session.testsfailed
    yield tenant
    if request.session.testsfailed == failures:
        lab.tenant = tenant
    else:
        print(tenant.host.tail(150))
