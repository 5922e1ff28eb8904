"""The error gates of an array, as a guest's kernel shows them."""

GATE_PREFIX = "mdcluster-gate-"
NO_GATES = "error_gate = false\n"
"""A line for the table [driver]."""


def md_devices(guest, array="data"):
    """The device-mapper names of the devices that md uses as members."""
    names = f"cat /sys/block/md_{array}/md/dev-*/block/dm/name"
    return sorted(guest.run(names, check=False).lines)  # a member may go meanwhile


def existing(guest):
    return [name for name in guest.run("dmsetup ls").out.split() if name.startswith(GATE_PREFIX)]


def gate_name(guest, disk):
    return GATE_PREFIX + guest.run(f"stat -L -c %Hr_%Lr /dev/mapper/{disk}").out.strip()


def is_gated(guest, disks, array="data"):
    """Whether md uses exactly these disks, each through its gate."""
    return md_devices(guest, array) == sorted(gate_name(guest, disk) for disk in disks)


def is_closed(guest, disk):
    """Whether the disk's gate has failed the path to the disk, and so queues all I/O."""
    name = gate_name(guest, disk)
    number = name.removeprefix(GATE_PREFIX).replace("_", ":")
    return f" {number} F " in guest.run(["dmsetup", "status", "--noflush", name]).out
