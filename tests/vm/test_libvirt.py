"""The recipes of `docs/recipes/LIBVIRT.md`, with a nested guest that has no operating system."""

import struct

import pytest

from tests.vm.cluster.installed import installed_lab_args
from tests.vm.cluster.machines import install_libvirt
from tests.vm.cluster.recipes import SUBSTITUTIONS, run_recipe, shell

LAB = installed_lab_args(48)
DOMAIN = """<domain type='qemu'>
<name>vm1</name><memory unit='MiB'>16</memory><os><type machine='pc'>hvm</type></os>
<devices><controller type='usb' model='none'/><memballoon model='none'/></devices>
</domain>"""
MBR = struct.pack("<446x4xB3xII48xH3584x", 0x8E, 2048, 32768, 0xAA55)  # one 16 MiB LVM partition
GUEST_INSTALLS_LVM = """
partx -u /dev/md/vm1; udevadm settle
vgcreate -q guest /dev/md_vm1p1; lvcreate -q -n root -L 8M guest; vgchange -an guest
"""
REACTIVATE = "udevadm settle; mdcadm --deactivate /dev/md/vm1; mdcadm --activate /dev/md/vm1"
RULE = "/etc/udev/rules.d/63-mdcluster-guests.rules"
DISK = "-d /machine/peripheral/virtio-disk0/virtio-backend"
pytestmark = pytest.mark.kernel("6.12")


def guest_io(host, verb, number):
    """Make the nested guest's QEMU write or read a MiB, with offset and pattern from `number`."""
    request = f"{verb} -P {number} {20 + number}M 1M"
    for command in (request, "flush"):
        shell(host, f"""virsh qemu-monitor-command --hmp vm1 'qemu-io {DISK} "{command}"'""")


def assert_written(host, count):
    for number in range(1, count + 1):
        found = host.read_direct("/dev/md/vm1", (20 + number) << 20, 1 << 20)
        assert found == bytes([number]) * (1 << 20)


def until_only_on(hosts, host):
    hosts.until(lambda: hosts.detail("vm1").running == (host.name,), f"{host.name} has vm1")
    assert "running" in shell(host, "virsh domstate vm1")


def check_the_udev_rule(hosts, host):
    shell(host, "mdcadm --activate /dev/md/vm1")
    host.write_direct("/dev/md/vm1", 0, MBR)
    shell(host, GUEST_INSTALLS_LVM)
    shell(host, f"mv {RULE} /root; udevadm control --reload; {REACTIVATE}")
    hosts.wait_for(host, "test -e /dev/guest/root")
    shell(host, "mdcadm --deactivate /dev/md/vm1", 1)
    shell(host, f"vgchange -an guest; mv /root/*.rules {RULE}; udevadm control --reload")
    shell(host, f"{REACTIVATE}; udevadm settle; sleep 5; test -e /dev/md_vm1p1 -a ! -e /dev/guest")
    shell(host, "mdcadm --deactivate /dev/md/vm1; virsh start vm1")


def check_the_migration(lab, source):
    plain = "virsh migrate --live --suspend vm1 qemu+ssh://node2/system"
    assert "run mdcadm --migrate-guest vm1 node2" in shell(source, plain, 1)
    run_recipe(lab, "LIBVIRT.md", "Migrate")


def test_recipe(lab, hosts):
    node1, node2 = lab.guests
    install_libvirt(lab)
    unpacked = {**SUBSTITUTIONS, "apt install": "true"}  # Only the lab's hosts have the packages.
    run_recipe(lab, "LIBVIRT.md", "Set up", unpacked)
    node1.write_text("/root/vm1.xml", DOMAIN)
    shell(node1, "virsh define /root/vm1.xml")
    run_recipe(lab, "LIBVIRT.md", "Add a disk")
    hosts.until_in_sync("vm1")
    shell(node1, "virsh destroy vm1")
    check_the_udev_rule(hosts, node1)
    guest_io(node1, "write", 1)

    check_the_migration(lab, node1)
    until_only_on(hosts, node2)
    guest_io(node2, "write", 2)
    assert "active on node2" in shell(node1, "virsh start vm1", 1)

    # The ticket that the guest has arrived with is used up.
    shell(node2, "virsh migrate --live --suspend vm1 qemu+ssh://node1/system", 1)
    until_only_on(hosts, node2)

    shell(node2, "systemctl restart libvirtd")
    hosts.restart_daemons()
    until_only_on(hosts, node2)
    guest_io(node2, "write", 3)

    hosts.make_writer(node2)
    hosts.lab.each(lambda guest: guest.disks["d2"].fail())
    guest_io(node2, "write", 4)
    hosts.lab.each(lambda guest: guest.disks["d2"].heal())
    hosts.power_cut_writer()
    shell(node1, "virsh start vm1; virsh autostart vm1; sync -f /")
    assert hosts.fenced() == {"node2"}
    guest_io(node1, "write", 5)

    node1.power_cut()
    hosts.power_on()
    hosts.wait_for(node1, "virsh domstate vm1 | grep running")
    assert_written(node1, 5)
    hosts.repair("vm1")
    shell(node1, "virsh destroy vm1")
    assert hosts.detail("vm1").running == ()
    hosts.shut_down()
