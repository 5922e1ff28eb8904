"""The error gates of an array, as a guest's kernel shows them."""

import re

GATE_PREFIX = "mdcluster-gate-"
UNGATED_DAEMON = ("python", "-m", "tests.vm.cluster.ungated_daemon")
"""The `command` of a cluster without error gates."""


def md_devices(guest, array="data"):
    """Return the device-mapper names of the devices that md uses as members."""
    names = f"cat /sys/block/md_{array}/md/dev-*/block/dm/name"
    return sorted(guest.run(names, check=False).lines)  # `cat` fails if a member disappears.


def gate_names(guest):
    return [name for name in guest.run("dmsetup ls").out.split() if name.startswith(GATE_PREFIX)]


def gate_name(guest, disk):
    return GATE_PREFIX + guest.run(f"stat -L -c %Hr_%Lr /dev/mapper/{disk}").out.strip()


def is_gated(guest, disks, array="data"):
    """Whether md uses exactly these disks, each through its error gate."""
    return md_devices(guest, array) == sorted(gate_name(guest, disk) for disk in disks)


def is_closed(guest, disk):
    """Whether the disk's error gate has failed its path, and therefore queues all I/O."""
    status = guest.run(["dmsetup", "status", "--noflush", gate_name(guest, disk)]).out
    return re.search(r"\d+:\d+ ([AF]) ", status)[1] == "F"
