"""Debian's PostgreSQL as a failover of two installed hosts, each at a site of its own.

The third guest has the client and both sites' iSCSI boxes. Each box has its own address, so a host
can be lost with or without its box.
"""

from contextlib import contextmanager, suppress
from itertools import groupby, pairwise, permutations
from pathlib import Path

from mdcluster.config import short_timings
from tests.vm.cluster import sites
from tests.vm.cluster.installed import SOFTDOG, InstalledCluster
from tests.vm.cluster.recipes import LIMIT_S, shell
from tests.vm.lab import Disk, LabError

NEEDLESS_UNITS = (
    "ldconfig.service systemd-hwdb-update.service systemd-journal-catalog-update.service "
    "systemd-sysusers.service systemd-timesyncd.service getty.target "
    "multipathd.service multipathd.socket open-iscsi.service iscsid.service iscsid.socket"
)
LAB = {
    "nodes": 3,
    "disks": (Disk("d1", 80), Disk("d2", 80), Disk("quorum", 256)),
    "attach": {"node1": ("quorum",), "node2": ("quorum",), "node3": ("d1", "d2")},
    "memory_mib": 640,
    "installed": True,
    "append": "systemd.journald.forward_to_console=1 systemd.show_status=0"
    + "".join(f" systemd.mask={unit}" for unit in NEEDLESS_UNITS.split()),
}
ADDRESS = "10.77.0.200"
BOX_OF = {"node1": "10.77.0.101", "node2": "10.77.0.102"}
CONNECTION = f"host={ADDRESS} port=5440 user=postgres sslmode=disable gssencmode=disable"
IMPATIENT = "connect_timeout=3 tcp_user_timeout=3000 keepalives_idle=1 keepalives_interval=1"
COMMITTER = Path(__file__).parents[1] / "standalone/committer.py"

EXPORT = sites.EXPORT.replace("/dev/mapper/box", "/dev/mapper/$0").replace(
    "none /sys/kernel/config",
    "none /sys/kernel/config || test -d /sys/kernel/config/target",  # systemd mounts it too.
)
# User-Mode Linux has a /dev/watchdog of its own.
PREPARE = f"""
modprobe -a iscsi_tcp sd_mod raid1 softdog
ln -sf $(ls /dev/watchdog? | tail -1) /dev/softdog
rm -rf /etc/iscsi/nodes; mkdir -p /run/lock/iscsi /dev/mapper
iscsid --foreground &
sh -ec '. /etc/log-in' d1 {BOX_OF["node1"]}
sh -ec '. /etc/log-in' d2 {BOX_OF["node2"]}
"""
SHORT_COMMAND_TIMEOUT = "echo 8000 | tee /sys/block/sd*/queue/io_timeout\n"
WATCHDOGS_MS = {"watchdog": 10_000, "short watchdog": short_timings.WATCHDOG_MS}
PREPARE_UNIT = """[Unit]
Before=mdclusterd.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=sh -e /etc/prepare
KillSignal=SIGKILL
[Install]
WantedBy=mdclusterd.service
"""
MAKE_FILE_SYSTEM = """
mdcadm --create /dev/md/data -R -l1 -n2 --assume-clean --exclusive --bitmap-chunk=1M /dev/mapper/d?
udevadm settle; mkfs.ext4 -q -b4096 -m0 -N4096 -E nodiscard /dev/md_data
mkdir -p /srv/data; mount /dev/md_data /srv/data
"""
CREATE = """
pg_createcluster -d /srv/data/pg -p 5440 --locale=C {version} lab -- --wal-segsize=1 --no-sync
cd /etc/postgresql/{version}/lab
echo host all all 10.77.0.0/24 trust >>pg_hba.conf
cat >>postgresql.conf <<END
listen_addresses = '*'
ssl = off
autovacuum = off
shared_buffers = 8MB
min_wal_size = 2MB
max_wal_size = 8MB
recovery_init_sync_method = syncfs
END
tar cPf /tmp/settings.tar $PWD /var/log/postgresql/*-lab.log
"""


class DatabaseCluster(InstalledCluster):
    prepare_script = PREPARE
    make_file_system = MAKE_FILE_SYSTEM

    def __init__(self, lab, fencing):
        super().__init__(lab.without("node3"), watchdog_ms=WATCHDOGS_MS.get(fencing, 0))
        if fencing == "short watchdog":
            self.timing = short_timings.STORAGE_TIMINGS
            self.prepare_script += SHORT_COMMAND_TIMEOUT
        self._settings += sites.SITES
        self.fencing, self.outside = fencing, lab["node3"]
        root = self.outside.root or Path("/")
        servers = sorted(root.glob("usr/lib/postgresql/*/bin/postgres"))
        assert servers, "PostgreSQL is missing: `make test SUITE=vm` installs it"
        self._programs = "/" / servers[-1].parent.relative_to(root)
        self._version = self._programs.parent.name
        self.unit = f"postgresql@{self._version}-lab.service"

    def _options(self, name):
        return f" site={sites.SITE_OF[name]}"

    def _fencing(self):
        if self.fencing in WATCHDOGS_MS:
            return '[fence]\nwatchdog = "/dev/softdog"\n'
        return '[fence]\nreservations = ["/dev/mapper/d?"]\n'

    def install(self):
        self.export()
        for guest in self.lab.guests:
            for path, text in {
                "/etc/iscsi/iscsid.conf": sites.ISCSID_CONF,
                "/etc/iscsi/initiatorname.iscsi": f"InitiatorName={sites.IQN}:{guest.name}\n",
                "/etc/modprobe.d/softdog.conf": "options softdog nowayout=0\n",
                "/etc/log-in": sites.LOG_IN,
                "/etc/prepare": self.prepare_script,
                "/etc/systemd/system/prepare.service": PREPARE_UNIT,
            }.items():
                guest.write_text(path, text)
        self.each(SOFTDOG + "systemctl enable --now prepare")
        super().install()
        self.create_failover()

    def create_failover(self):
        first, second = self.lab.guests
        shell(first, self.make_file_system + CREATE.format(version=self._version))
        second.run("tar xPf -", stdin=first.read_bytes("/tmp/settings.tar"))
        self.each("sync")
        self.outside.run("sync")
        services = f"--mount=/srv/data --unit={self.unit} --address={ADDRESS}/24"
        shell(second, f"mdcadm --failover /dev/md/data {services} --reboot")
        self.sql("create table rows (n bigint)")

    def export(self):
        for name, box in BOX_OF.items():
            self.outside.run(["sh", "-ec", EXPORT, sites.DISK_AT[name], box], timeout_s=LIMIT_S)

    def sql(self, query):
        command = [str(self._programs / "psql"), "-XAtc", query, CONNECTION]
        return self.outside.run(command, timeout_s=LIMIT_S).lines

    def logs(self, lines_max=80):
        """The consoles have the journals, also those of earlier boots and of dead hosts."""
        found = [guest.tail(2 * lines_max) for guest in self.lab.guests]
        script = """journalctl -b -n40 --no-pager -u mdcluster-failover -u 'postgresql*' -u 'srv-*'
            tail /var/log/postgresql/*-lab.log; systemctl list-jobs; mdcadm --why"""
        for guest in self.lab.guests:
            with suppress(LabError):
                found.append(f"--- {guest.name}\n{guest.run(script, check=False).out}")
        return "\n".join([*found, self.outside.tail()])

    def roles(self):
        """Return the owner and the other host."""
        owner = self.lab[self.detail().failover.owner]
        return owner, self.other(owner)

    def has_address(self, guest):
        return f" {ADDRESS}/" in guest.run("ip address").out

    def until_paused(self, guest):
        """Wait until the address is gone and the server is frozen."""
        frozen = f"grep -q 1 /sys/fs/cgroup/*/*/{self.unit}/cgroup.freeze"
        self.until(lambda: guest.run(frozen, check=False).ok, "the server is frozen")
        assert not self.has_address(guest)

    @contextmanager
    def rebooting_itself(self, guest):
        """The host must kill its services and go down in order, without the last deadline."""
        mark = guest.machine.console.stat().st_size
        yield
        guest.wait_dead(LIMIT_S)
        console = guest.machine.console.read_bytes()[mark:].decode(errors="replace")
        assert "stopping by force" in console and "sysrq: Resetting" not in console

    def fences_by(self, guest):
        return guest.run("journalctl -b -u mdclusterd -o cat").out.count('"node_fenced"')

    def main_pid(self, guest, unit):
        return int(guest.run(f"systemctl show --value -p MainPID {unit}").out)

    def switch_box(self, host, *, on):
        self.outside.run(f"ip address {'add' if on else 'del'} {BOX_OF[host.name]}/24 dev eth0")

    def switch_paths(self, host, *boxes, on):
        lines = "".join(f"route {'del' if on else 'add'} blackhole {box}\n" for box in boxes)
        with suppress(*[LabError] * on):  # A host that has rebooted has lost the routes anyway.
            host.run("ip -batch -", stdin=lines.encode())

    def switch_link(self, *, on):
        if on:
            self.lab.network.heal()
        else:
            self.lab.network.split(["node1"], ["node2"])
        for name, other in permutations(BOX_OF):
            self.switch_paths(self.lab[name], BOX_OF[other], on=on)

    def until_healthy(self):
        """Wait without a command. A guest that reboots ends instead, so it is powered on again."""

        def is_healthy():
            self.lab.start()
            if not all(self.status(name).quorum.alive == 3 for name in self.daemons):
                return False
            found = self.detail()
            states = [member.state for member in found.members]
            return states == ["in_sync"] * 2 and found.failover.state == "running"

        self.until(is_healthy, "both hosts and both copies are back", LIMIT_S)
        self.until_in_sync(limit_s=LIMIT_S)
        for guest in self.lab.guests:
            self.wait_for(guest, "test -S /run/mdcluster/agent.sock")
        owner, other = self.roles()
        assert self.has_address(owner) and not self.has_address(other)
        assert "/srv/data" not in other.read_text("/proc/mounts")
        assert not self.main_pid(other, self.unit)


class Committer:
    """The client, and its record of acknowledged commits."""

    def __init__(self, hosts):
        self._hosts, self._earlier, self._process = hosts, [], None

    def start(self):
        guest = self._hosts.outside
        guest.run("rm -f /run/lab/committer.log")
        command = ["python", "-I", "-S", str(COMMITTER), f"{CONNECTION} {IMPATIENT}"]
        self._process = guest.spawn("committer", command)

    def stop(self):
        self._process.kill()
        self._earlier, self._process = self._commits(), None

    def _commits(self):
        lines = self._process.output().split("\n")[:-1] if self._process else []
        return self._earlier + [line.split() for line in lines if line[:1].isdecimal()]

    def until_served(self, by=None):
        before = len(self._commits())

        def is_served():
            assert self._process.poll() is None, self._process.tail()
            return sum(by is None or host == by.name for _, host, _ in self._commits()[before:]) > 3

        return self._hosts.until(is_served, "commits are acknowledged")

    def longest_pause_s(self):
        return max(float(b[2]) - float(a[2]) for a, b in pairwise(self._commits()))

    def verify(self):
        self.until_served()
        self.stop()
        rows, servers, _ = zip(*self._commits(), strict=True)
        assert not {*rows} - {*self._hosts.sql("select n from rows")}, "commits are lost"
        assert len([*groupby(servers)]) <= 2, "the service has moved more than once"
