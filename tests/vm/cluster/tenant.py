"""Two installed hosts, of which node2 runs a service that writes files to a mounted array."""

import time

from tests.vm.cluster.installed import Hosts, lab_with
from tests.vm.cluster.recipes import LIMIT_S, shell

LAB = lab_with(48, count=4) | {"append": "systemd.journald.forward_to_console=1"}
MEMBERS = ("d1", "d2")
SHUTDOWN_S = 90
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


class Tenant(Hosts):
    def install(self):
        super().install()
        self.peer, self.host = self.lab.guests
        self.host.write_text("/usr/local/bin/write-files", WRITER)
        self.host.write_text("/etc/systemd/system/write-files.service", UNIT)
        shell(self.host, SET_UP)
        self.each("sync")
        self.progress()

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
        assert self.members() == dict.fromkeys(MEMBERS, "in_sync")

    def lose_storage(self, disks=MEMBERS):
        self.host.run(f"dmsetup suspend --nolockfs {' '.join(disks)}")  # both fail at once
        for disk in disks:
            self.host.disks[disk].fail()

    def restore_storage(self, disks=MEMBERS):
        for disk in disks:
            self.host.disks[disk].heal()

    def until_writes_wait(self):
        def waits():
            before = self.acknowledged()
            time.sleep(3)
            return self.acknowledged() == before

        self.until(waits, "the writes wait")

    def power_off(self, meanwhile=lambda: None):
        """Returns what the console has shown since."""
        mark = self.host.machine.console.stat().st_size
        self.host.run("systemd-run --no-block systemctl poweroff")
        began_s = time.monotonic()
        meanwhile()
        self.host.wait_dead(began_s + SHUTDOWN_S - time.monotonic())
        print(f"node2 is off after {time.monotonic() - began_s:.0f} s")
        console = self.host.machine.console.read_bytes()[mark:].decode(errors="replace")
        assert "reboot: Power down" in console
        return console

    def restart_slowly(self):
        """The new daemon starts 20 s late, which is beyond every usual limit."""
        drop_in = "/run/systemd/system/mdclusterd.service.d"
        self.host.run(f"mkdir -p {drop_in}")
        self.host.write_text(f"{drop_in}/slow.conf", "[Service]\nExecStartPre=sleep 20\n")
        shell(self.host, "systemctl daemon-reload; systemctl restart mdclusterd")
        shell(self.host, f"rm {drop_in}/slow.conf; systemctl daemon-reload")
        self.until_all_vote()

    def daemon_property(self, name):
        return self.host.run(f"systemctl show --value -p {name} mdclusterd").out.strip()


def tenants(lab, request, **options):
    """The fixture's body. A test that has passed leaves its cluster to the next."""
    tenant = getattr(lab, "tenant", None)
    if tenant is None:
        if lab["node1"].run("test -e /etc/mdcluster.toml", check=False).ok:
            lab.reset()
        tenant = Tenant(lab, **options)
        tenant.install()
    lab.tenant, failures = None, request.session.testsfailed
    yield tenant
    if request.session.testsfailed == failures:
        lab.tenant = tenant
    else:
        print(tenant.host.tail(150))
