"""The key of sealed bundles with real LUKS and LVM: it is found again, and never lies in clear."""

import re
import sys

import pytest

from tests.vm.cluster.recipes import shell
from tests.vm.lab.packages import add_packages

LAB = {"nodes": 1, "disks": (), "memory_mib": 512, "udev": True}
pytestmark = pytest.mark.kernel("6.12")

CREATE = """
modprobe -a loop dm-crypt xts; echo key >/tmp/key
for n in 0 1; do truncate -s 32M /tmp/$n.img; losetup /dev/loop$n /tmp/$n.img; done
cryptsetup -q luksFormat --type=luks1 --pbkdf-force-iterations=1000 /dev/loop0 /tmp/key
cryptsetup open --key-file=/tmp/key /dev/loop0 secret
vgcreate my-vg /dev/mapper/secret /dev/loop1; lvcreate -n a -L8M my-vg /dev/mapper/secret
mkfs.ext4 -q /dev/mapper/my--vg-a
"""


def test_the_key_lies_only_inside_luks(lab):
    def key(mount):
        command = f"{sys.executable} -m tests.vm.standalone.sealing_key {mount} my-vg"
        return guest.run(command, timeout_s=300).out.strip()

    (guest,) = lab.guests
    add_packages(guest, "lvm2", "cryptsetup-bin", "thin-provisioning-tools")
    shell(guest, CREATE)
    assert "needs a volume group or a mount on LUKS" in key("-")

    shell(guest, "mount -m /dev/mapper/my--vg-a /srv/a")
    first = key("/srv/a")
    assert re.fullmatch("[0-9a-f]{64}", first)
    assert first not in shell(guest, "vgs -o tags my-vg")

    shell(guest, "vgreduce my-vg /dev/loop1")
    assert key("/srv/a") == first
    shell(guest, "umount /srv/a; sync")
    assert key("-") == first
    shell(guest, f"! grep -q {first} /tmp/0.img /tmp/1.img")
