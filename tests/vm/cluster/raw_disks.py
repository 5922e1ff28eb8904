"""Helpers that count the writes to a guest's disks, or unplug a disk."""

from tests.vm.lab import Guest

WRITE = "dd if=/dev/urandom of=/dev/md/data bs=64k count=16 oflag=direct"


def unmap_disk(guest: Guest, name: str) -> str:
    """Remove the disk's dm device, so that the disk can be unplugged. Return the raw path."""
    found = guest.run(f"dmsetup deps -o blkdevname {name}").out
    guest.run(f"dmsetup remove {name}")
    return "/dev/" + found.split("(")[1].split(")")[0]


def pull(guest: Guest, path: str) -> None:
    device = path.replace("/dev/", "/sys/block/")
    guest.run(f"basename $(readlink -f {device}/device) >/sys/bus/virtio/drivers/virtio_blk/unbind")


def write_counts(guest: Guest) -> dict[str, int]:
    """Return the number of write requests so far, by disk (Documentation/admin-guide/iostats)."""
    found = {}
    for name, disk in guest.disks.items():
        stat = guest.run(f"cat /sys/dev/block/$(stat -c %Hr:%Lr {disk.path})/stat").out
        found[name] = int(stat.split()[4])
    return found
