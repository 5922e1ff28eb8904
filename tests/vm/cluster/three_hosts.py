"""Three installed hosts with libvirt, for up to four nested guests of `machines.py` on one array.

Each host also runs such a guest on the shared array plain, without libvirt or a failover. Its
pauses are the other guests' reference.
Both arrays have one member in each of two boxes.
"""

import time

from tests.vm.cluster import counter, machines
from tests.vm.cluster.installed import installed_lab_args
from tests.vm.cluster.machines import Hypervisors
from tests.vm.cluster.recipes import LIMIT_S, shell

LAB = installed_lab_args(48, count=4, nodes=3)
SECOND_BOX = {"pool": "d2", "plain": "d4"}
PLAIN = "mdcadm --create /dev/md/plain -R -l1 -n2 --assume-clean /dev/mapper/d[34]"
# User-Mode Linux logs a kernel warning when systemd opens its watchdog for a reboot.
NO_REBOOT_WATCHDOG = """
mkdir -p /etc/systemd/system.conf.d
printf '[Manager]\\nRebootWatchdogSec=off\\n' >/etc/systemd/system.conf.d/watchdog.conf
"""
PLAIN_PORT = 7000
WRITER = """
cat >/etc/systemd/system/plain.service <<END
[Unit]
Requires=mdcluster-wait@plain.service counter-plain_{name}.socket
After=mdcluster-wait@plain.service counter-plain_{name}.socket
[Service]
Slice=machine.slice
ExecStart=qemu-system-x86_64 -m 32 -nodefaults -display none -serial udp:127.0.0.1:{port} \
    -drive format=raw,cache=none,offset={offset},size=1048576,file=/dev/md/plain
[Install]
WantedBy=multi-user.target
END
systemctl -q enable --now plain
"""


def plain_offset(host):
    return int(host.name.removeprefix("node")) << 20


def start_plain_guest(host):
    offset = plain_offset(host)
    shell(host, "mdcadm --wait-ready plain")
    host.write_direct("/dev/md/plain", offset, counter.boot_sector().ljust(4096, b"\0"))
    relay = machines.RELAY.format(name=f"plain_{host.name}", port=PLAIN_PORT)
    shell(host, relay + WRITER.format(name=host.name, port=PLAIN_PORT, offset=offset))


class ThreeHosts(Hypervisors):
    """After `install`, node1 has the array pool, and runs web, db and mail without a failover."""

    has_quorum_disk = False

    def install(self):
        self.each(NO_REBOOT_WATCHDOG)
        self.install_hosts()
        first, names = self.lab["node1"], ("web", "db", "mail")
        shell(first, f"{machines.POOL}lvcreate -q -n mail -L4M guests\n{PLAIN}")
        self.lab.each(start_plain_guest)
        for name in names:
            machines.define_on_volume(first, name)
            shell(first, f"virsh start {name}")
        self.verify_places(dict.fromkeys(names, first))
        self.each("sync -f /")

    def hosts_up(self):
        return [host for host in self.lab.guests if host.alive]

    def until_placed(self, names):
        """Wait until each guest counts on a host that is up. Return those hosts by guest."""
        since_s, places = time.monotonic(), {}

        def all_count():
            up = {host.name: host for host in self.hosts_up()}
            for name in names:
                lines = self.lines_since(name, since_s)
                if lines and lines[-1].host in up:
                    places[name] = up[lines[-1].host]
            return len(places) == len(names)

        self.until(all_count, f"{names} count", LIMIT_S)
        return places

    def verify_places(self, places):
        """Each guest counts on its host only. No write is lost, and no guest has ever run twice."""
        for host in self.hosts_up():
            names = [name for name, place in places.items() if place is host]
            self.until_counting(host, [*names, f"plain_{host.name}"])
            assert sorted(host.run("virsh list --name").out.split()) == sorted(names), host.name
            for name in names:
                assert not self.violations(host, name), name
            lines = self.recorder.lines(f"plain_{host.name}")
            block = host.read_direct("/dev/md/plain", plain_offset(host), 4096)
            assert not counter.violations(lines, counter.stored_number(block)), host.name

    def plain_pause_s(self, since_s, hosts):
        """Return the longest pause of these hosts' guests on the shared array."""
        return self.longest_pause_s(since_s, [f"plain_{host.name}" for host in hosts])

    def states(self, array):
        """Unlike `members`, this includes a member that has no path any more."""
        return {member.state for member in self.detail(array).members}

    def lose_box(self):
        for host in self.lab.guests:
            for disk in SECOND_BOX.values():
                host.disks[disk].fail()
        for array, disk in SECOND_BOX.items():
            self.until(lambda x=array: "faulty" in self.states(x), f"{disk} has failed")

    def repair_box(self):
        self.lab.each(lambda host: [host.disks[disk].heal() for disk in SECOND_BOX.values()])
        for array, disk in SECOND_BOX.items():
            shell(self.lab["node1"], f"mdcadm /dev/md/{array} --re-add /dev/mapper/{disk}")
        self.until_mirrored()

    def until_mirrored(self):
        for array in SECOND_BOX:
            self.until(lambda x=array: self.states(x) == {"in_sync"}, "re-adds")
            self.until_in_sync(array)
