"""Installed hosts with a fence agent, on the shipped units and timings.

They have three votes: two hosts and a quorum disk, or three hosts.
"""

import hashlib
import itertools
from types import MappingProxyType

from mdcluster.control.verbs import Verb
from mdcluster.witness.initialize import initialize
from tests.cluster.support.images import assert_identical
from tests.vm.cluster.harness import FENCE_AGENT, VmCluster
from tests.vm.cluster.recipes import LIMIT_S, shell
from tests.vm.lab import Disk, LabError
from tests.vm.lab.boot import CHECKOUT

HOST_FILES = """
python -m mdcluster.hostfiles install >/dev/null
ln -s /usr/local/share/mdcluster /usr/share/
"""
INSTALL = f"""
ln -s {FENCE_AGENT} /usr/sbin/
cd /etc/systemd/system; mkdir mdclusterd.service.d
printf '[Service]\\nBindReadOnlyPaths={CHECKOUT}\\n' >mdclusterd.service.d/lab.conf
sed -i --follow-symlinks /settle_ms/d /etc/mdcluster.toml
udevadm control --reload
systemctl enable remote-fs.target  # a preset of every installation
systemctl enable --now mdclusterd
"""
SOFTDOG = """
mkdir -p /etc/systemd/system.conf.d
echo softdog >/etc/modules-load.d/softdog.conf; modprobe softdog
printf '[Manager]\\nRebootWatchdogSec=off\\n' >/etc/systemd/system.conf.d/watchdog.conf
systemctl mask sleep.target  # This also makes systemd read the file.
"""
WRITE_FILES = """
set -e; cd $0
for n in $(seq 2000); do seq $n $((n + 999)) >$1-$n; sync $1-$n .; echo $n; sleep 0.3; done
"""


def installed_lab_args(size_mib, count=2, nodes=2):
    disks = tuple(Disk(f"d{n}", size_mib) for n in range(1, count + 1))
    return {
        "nodes": nodes,
        "disks": (*disks, Disk("quorum", 256)) if nodes == 2 else disks,
        "memory_mib": 1024,
        "installed": True,
    }


class InstalledCluster(VmCluster):
    """A cluster whose daemons are run by systemd."""

    timing = MappingProxyType({"device_timeout_ms": 30_000})
    has_quorum_disk = True

    def __init__(self, lab, watchdog_ms=0, members="/dev/mapper/d?"):
        super().__init__(
            lab,
            '[quorum]\ndisk = "/dev/mapper/quorum"\n' if self.has_quorum_disk else "",
            driver=f'members = ["{members}"]\n',
            watchdog_ms=watchdog_ms,
        )
        self.daemons = dict.fromkeys(guest.name for guest in lab.guests)

    def install(self, host_files=HOST_FILES):
        """Configure and start the daemons. `host_files` is the script that installs the units."""
        if self.has_quorum_disk:
            initialize(str(self.image("quorum")))
        for guest in self.lab.guests:
            self.configure(guest, timing=self.timing)
        self.each(SOFTDOG * bool(self._watchdog_ms) + host_files + INSTALL)
        self.until_all_vote()

    def each(self, command):
        return self.lab.each(lambda guest: shell(guest, command))

    def other(self, guest):
        return next(one for one in self.lab.guests if one is not guest)

    def logs(self, lines_max=40):
        found = []
        for guest in self.lab.guests:
            try:
                found.append(guest.run(f"journalctl -n {lines_max} --no-pager", check=False).out)
            except LabError as error:
                found.append(str(error))
        return "\n".join(found)

    def until_all_vote(self):
        self.until(lambda: all(self.status(n).quorum.alive == 3 for n in self.daemons), "3 votes")

    def wait_for(self, guest, test):
        shell(guest, f"until {{ {test}; }} >/dev/null 2>&1; do sleep 2; done")

    def make_writer(self, guest):
        if self.writer() != guest.name:
            shell(guest, f"mdcadm --transfer {guest.name}")
        assert self.writer() == guest.name

    def restart_daemons(self, *loads):
        """Restart the daemons in turn, as in an upgrade. Loads must continue, without fencing."""
        for guest in self.lab.guests:
            shell(guest, "systemctl restart mdclusterd")
            self.until_all_vote()
            for load in loads:
                load.progress()
        assert not self.fenced()

    def lose_member(self, array, *loads, disk="d2"):
        """Break the disk until its member is faulty, then heal the disk. Loads must continue."""
        for load in loads:
            load.progress()
        self.lab.each(lambda guest: guest.disks[disk].fail())
        self.until(lambda: "faulty" in [m.state for m in self.detail(array).members], "it fails")
        for load in loads:
            load.progress()
        self.lab.each(lambda guest: guest.disks[disk].heal())

    def power_cut_writer(self, *loads):
        """Cut the writer's power, and return the surviving guest."""
        writer = self.lab[self.writer()]
        self.each("sync -f /")
        for load in loads:
            load.progress()
        writer.power_cut()
        return self.other(writer)

    def power_on(self):
        """Power on the guests that are off. Another stack's fencing may have rebooted some."""
        self.lab.start()
        self.until_all_vote()

    def repair(self, array, disk="d2"):
        self.change(Verb.READD, disk, array)
        self.until_in_sync(array, LIMIT_S)
        assert list(self.members(array).values()) == ["in_sync", "in_sync"]

    def shut_down(self):
        """Shut all hosts down at once. No host may be fenced, and the mirrors must be equal."""
        self.lab.fence.reset()
        self.each("systemd-run sh -c 'sleep 1; systemctl poweroff'")
        self.lab.each(lambda guest: guest.wait_dead(LIMIT_S))
        assert not self.fenced()
        self.assert_mirrors_equal()

    def assert_mirrors_equal(self):
        """Compare the disks in pairs: d1 with d2, d3 with d4, and so on."""
        images = [self.image(name) for name in self.lab.guests[0].disks if name != "quorum"]
        for pair in zip(images[::2], images[1::2], strict=True):
            assert_identical(pair)

    def fenced(self):
        return {one.target for one in self.lab.fence.requests if one.action in ("off", "reboot")}


class FileLoad:
    """A load that writes numbered files on a guest, and reports each file after its fsync."""

    _serial = itertools.count()

    def __init__(self, hosts, guest, directory="/srv/data"):
        self._hosts, self._directory = hosts, directory
        self._name = f"files{next(self._serial)}"
        self._process = guest.spawn(self._name, ["sh", "-c", WRITE_FILES, directory, self._name])
        self.acknowledged = 0

    def progress(self):
        before = self._process.output().count("\n")

        def grown():
            assert self._process.poll() is None, self._process.tail()
            self.acknowledged = self._process.output().count("\n")
            return self.acknowledged >= before + 3

        self._hosts.until(grown, "more files are written", LIMIT_S)

    def stop(self):
        self.progress()
        self._process.kill()

    def verify(self, guest, directory=None):
        numbers = range(1, self.acknowledged + 1)
        names = " ".join(f"{self._name}-{n}" for n in numbers)
        directory = directory or self._directory
        found = guest.run(f"cd {directory} && cat {names} | md5sum", timeout_s=LIMIT_S)
        expected = "".join(f"{n + i}\n" for n in numbers for i in range(1000))
        assert found.out.split()[0] == hashlib.md5(expected.encode()).hexdigest(), found.err
