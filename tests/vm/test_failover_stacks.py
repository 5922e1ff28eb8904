"""A failover of a volume group on two arrays, with a thin volume and with LUKS on another."""

import pytest

from tests.vm.cluster import database
from tests.vm.cluster.installed import InstalledCluster, installed_lab_args
from tests.vm.cluster.recipes import LIMIT_S, shell
from tests.vm.lab.packages import add_packages

LAB = installed_lab_args(64, count=4) | {"append": database.LAB["append"]}
# The console also has the warnings of mount(8) about the read-only array, and those of LVM about
# the array that the first command leaves out.
PROVOKED = "source write-protected", "Couldn't find device with uuid", "my-vg is missing PV"
pytestmark = [pytest.mark.kernel("6.12"), pytest.mark.kernel_logs(*PROVOKED)]
CREATE = """
mdcadm --create /dev/md/data -R -l1 -n2 --assume-clean --exclusive /dev/mapper/d[12]
mdcadm --create /dev/md/more -R -l1 -n2 --assume-clean --exclusive /dev/mapper/d[34]
vgcreate my-vg /dev/md_data /dev/md_more
lvcreate -n raw -L20M my-vg /dev/md_data; lvcreate -n thin -V16M -L16M -T my-vg/pool /dev/md_data
cryptsetup -q luksFormat --type=luks1 --pbkdf-force-iterations=1000 /dev/my-vg/raw /etc/key
cryptsetup open --key-file=/etc/key /dev/my-vg/raw my-secret
for name in my-secret my--vg-thin; do mkfs.ext4 -q -E lazy_itable_init=0 /dev/mapper/$name; done
"""
MOUNT = """
mount -m -o noatime /dev/mapper/my-secret /srv/a; mount -m -o noatime /dev/my-vg/thin /srv/b
echo a >/srv/a/file; echo b >/srv/b/file
"""
CRYPTTAB = "echo my-secret /dev/my-vg/raw /etc/key noauto >/etc/crypttab; systemctl daemon-reload"
REPLAY_UEVENTS = """
mdcadm --failover-stop data; mdcadm --activate data; mdcadm --activate more
udevadm trigger --settle --action=add /dev/md_data /dev/md_more; vgchange --activate=ay
"""
IS_IDLE = (
    'io() { awk {print\\$5} /sys/block/md_*/slaves/*/stat; }; test "$(io)" = "$(sleep 15; io)"'
)
"""md clears its bitmap in passes that are 5 s apart."""
DROP_A_MOUNT = """
mdcadm --failover-stop data; mdcadm --activate data; mdcadm --activate more
vgchange -ay my-vg; lvremove -y my-vg/pool
cryptsetup open --key-file=/etc/key /dev/my-vg/raw my-secret; mount /dev/mapper/my-secret /srv/a
mdcadm --failover data --mount=auto --candidates=node1; mdcadm --failover-resume data
"""
START_READ_ONLY = """
mdcadm --failover-stop data; mdcadm --activate data; mdcadm --readonly /dev/md/data
mdcadm --failover-resume data; grep ' /srv/a ext4 ro,' /proc/mounts
"""


def refusal(guest, options):
    return " ".join(shell(guest, f"mdcadm --failover data {options}", code=1).split())


def has_layers(guest):
    return "my-" in guest.run("dmsetup ls").out


def until_served(hosts, guest):
    def runs():
        found = hosts.detail(via=guest.name).failover
        return (found.owner, found.state) == (guest.name, "running")

    hosts.until(runs, f"it runs on {guest.name}")
    assert guest.run("cat /srv/a/file /srv/b/file; sync").lines == ["a", "b"]


def hand_over(hosts, first, second):
    for guest in (first, second):
        add_packages(guest, "lvm2", "cryptsetup-bin", "thin-provisioning-tools")
    hosts.each("echo key >/etc/key; systemctl daemon-reload; systemctl start dm-event.socket")
    shell(first, CREATE)
    assert "data holds LVM" in refusal(second, "--mount=/srv/a")
    assert "--mount=auto" in shell(second, "mdcadm --failover data --dry-run")
    shell(first, MOUNT)
    found = refusal(second, "--mount=auto")
    assert "physical volume outside" in found and "/etc/crypttab lacks" in found
    hosts.each(CRYPTTAB)
    shell(second, "mdcadm --failover data --mount=/srv/a --with-array=more")
    assert "LVM my-vg, LUKS my-secret (on data, more)" in shell(first, "mdcadm --detail data")


def test_the_stack_moves_whole_and_only_with_its_failover(lab):
    hosts, (first, second) = InstalledCluster(lab), lab.guests
    hosts.install()
    hand_over(hosts, first, second)

    shell(first, "lvextend -L+8M my-vg/raw /dev/md_more; mdcadm --failover-move data node2")
    until_served(hosts, second)
    assert not has_layers(first)

    shell(first, REPLAY_UEVENTS)
    assert not has_layers(first) and not has_layers(second)
    shell(first, "mdcadm --failover-resume data")
    until_served(hosts, first)

    hosts.wait_for(first, IS_IDLE)  # With a write in flight, the host would be fenced instead.
    members = [first.disks[f"d{n}"] for n in range(1, 5)]
    for disk in members:
        disk.fail()
    until_served(hosts, second)
    assert not hosts.fenced() and not has_layers(first)
    for disk in members:
        disk.heal()

    second.run("systemd-run sh -c 'sleep 1; systemctl poweroff'")
    until_served(hosts, first)
    second.wait_dead(LIMIT_S)
    assert not hosts.fenced()

    shell(first, DROP_A_MOUNT)
    assert [one.mount_point for one in hosts.detail(via="node1").failover.mapped] == ["/srv/a"]
    shell(first, START_READ_ONLY)
