"""PostgreSQL keeps serving while its failover grows, and then loses nothing in a power cut."""

import pytest

from tests.vm.cluster import database
from tests.vm.cluster.recipes import shell
from tests.vm.lab.packages import add_packages

LAB = database.LAB
pytestmark = [pytest.mark.kernel("6.12"), pytest.mark.kernel_logs("blocked for more than")]
SECOND_ADDRESS = "10.77.0.201"
UNITS = {
    "backup.service": "[Service]\nType=oneshot\nExecStart=sh -c 'hostname >>/srv/logs/backups'\n",
    "backup.timer": "[Timer]\nOnCalendar=*:*:0/5\nAccuracySec=1\n",
}
ADD_VOLUME = """
lvcreate -qy -n logs -L8M vg; mkfs.ext4 -q /dev/vg/logs; mount -m -o nodev /dev/vg/logs /srv/logs
echo hello >/srv/logs/file; sync /srv/logs/file /srv/logs
"""


class VolumeCluster(database.DatabaseCluster):
    make_file_system = """
mdcadm --create /dev/md/data -R -l1 -n2 --assume-clean --exclusive --bitmap-chunk=1M /dev/mapper/d?
vgcreate -qy vg /dev/md_data; lvcreate -qy -n pg -L64M vg
mkfs.ext4 -q -b4096 -m0 -N4096 -E nodiscard /dev/vg/pg; mount -m /dev/vg/pg /srv/data
"""

    def create_failover(self):
        for guest in self.lab.guests:
            add_packages(guest, "lvm2")
            for name, text in UNITS.items():
                guest.write_text(f"/etc/systemd/system/{name}", text)
        self.each("systemctl daemon-reload")
        super().create_failover()


def test_a_database_gains_a_volume_a_timer_and_an_address(lab):
    hosts = VolumeCluster(lab, "reservations")
    hosts.install()
    (owner, other), client = hosts.roles(), database.Committer(hosts)
    client.start()
    client.until_served(by=owner)
    server = hosts.main_pid(owner, hosts.unit)

    shell(owner, ADD_VOLUME)
    addresses = f"--address={database.ADDRESS}/24 --address={SECOND_ADDRESS}/24"
    for options in ("--mount=auto", f"--unit={hosts.unit} --unit=backup.timer", addresses):
        shell(other, f"mdcadm --failover data {options}")
        client.until_served(by=owner)
    hosts.wait_for(owner, f"grep {owner.name} /srv/logs/backups")
    assert hosts.main_pid(owner, hosts.unit) == server
    print(f"CHANGES: the longest wait was {client.longest_pause_s():.1f} s")

    owner.power_cut()
    client.until_served(by=other)
    print(f"TAKEOVER after the changes: {client.longest_pause_s():.1f} s")
    client.verify()
    shell(other, "grep hello /srv/logs/file; findmnt /srv/logs | grep nodev")
    hosts.wait_for(other, f"grep {other.name} /srv/logs/backups")
    shell(hosts.outside, f"exec </dev/tcp/{SECOND_ADDRESS}/5440")
