"""The trials of a takeover's accesses on a real kernel: its modules, devices and network card."""

import pytest

from tests.vm.lab import Disk

pytestmark = pytest.mark.kernel("6.12")

LAB = {"nodes": 1, "disks": (Disk("d1", 32),), "udev": True}
DISK = "/dev/mapper/d1"
DRIVER = """
from pathlib import Path
from mdcluster.md.kernel.selftest.start_trial import KernelStartTrial
print(KernelStartTrial(Path("/run/mdcluster")).problem([1, 10]) or "", end="")
"""
MEMBER = f"""
from mdcluster.members.write_trial import try_writing
try_writing("{DISK}")
"""
CABLE = """
from mdcluster.core.model.failover import Services
from mdcluster.failover.host.network import Network
from mdcluster.daemon.trials.cable import find_cabling
print(*find_cabling(["10.77.0.1"], [("r", Services((), "10.77.0.99/24"))], Network()), end="")
"""


def test_the_trials_find_defects_and_disturb_nothing(lab):
    (guest,) = lab.guests

    def python(program, **options):
        return guest.run("python -", stdin=program.encode(), **options)

    def traces():
        """Return the number of udev's events and of the writes to the disk."""
        writes = f"awk '{{print $5}}' /sys/block/$(basename $(realpath {DISK}))/stat"
        return guest.run(f"udevadm settle; cat /sys/kernel/uevent_seqnum; {writes}").out

    assert python(CABLE).out == "True ('r',)"

    assert python(DRIVER).out == ""
    assert "[raid10]" in guest.run("cat /proc/mdstat").out
    assert not guest.run("ls -A /dev/md; ls /sys/block | grep md", check=False).out
    guest.run("mount -t tmpfs -o ro none /dev/md")
    assert "Read-only file system" in python(DRIVER).out
    guest.run("umount /dev/md && modprobe -r raid10")
    guest.run("mkdir -p /etc/modprobe.d")
    guest.write_text("/etc/modprobe.d/trial.conf", "install raid10 /bin/false\n")
    assert "raid10 cannot be loaded" in python(DRIVER).out

    before = traces()
    python(MEMBER)
    assert traces() == before
    guest.run(f": >>{DISK}")
    assert traces() != before, "udev does not watch this disk, so the test shows nothing"
    guest.run(f"blockdev --setro {DISK}")
    assert "blockdev --getro" in python(MEMBER, check=False).err
