"""OCFS2 with its own cluster stack, o2cb, on the array `data` of every guest."""

import re

from tests.vm.lab import Guest, Lab

DEVICE = "/dev/md/data"
MOUNT = "/mnt/data"
THRESHOLD = "/sys/kernel/config/cluster/lab/heartbeat/dead_threshold"
LIMIT_S = 240.0
"""A write may wait for mdcluster's fencing, and then for o2cb to declare the node dead."""
BLOCK_SECTORS = 8
FILES = 6


class Ocfs2:
    """An OCFS2 file system, and the checksum of every file whose fsync has returned."""

    def __init__(self, lab: Lab) -> None:
        self._lab = lab
        self.checksums: list[str] = []

    def register(self, guest: Guest) -> None:
        nodes = "".join(
            f"node:\n\tnumber = {number}\n\tcluster = lab\n\tip_port = 7777\n"
            f"\tip_address = {one.address}\n\tname = {one.name}\n\n"
            for number, one in enumerate(self._lab.guests)
        )
        count = len(self._lab.guests)
        cluster = f"cluster:\n\theartbeat_mode = local\n\tnode_count = {count}\n\tname = lab\n\n"
        guest.run(f"mkdir -p /etc/ocfs2 /dlm {MOUNT}")
        guest.write_text("/etc/ocfs2/cluster.conf", cluster + nodes)
        guest.run(
            "modprobe -a configfs ocfs2_stack_o2cb ocfs2_dlmfs ocfs2"
            " && mount -t configfs none /sys/kernel/config && mount -t ocfs2_dlmfs none /dlm"
            " && o2cb register-cluster lab",
            timeout_s=LIMIT_S,
        )

    def mkfs(self, guest: Guest) -> range:
        """Create the file system, and return the array sectors that hold o2cb's heartbeats."""
        slots = len(self._lab.guests)
        guest.run(f"mkfs.ocfs2 -q -b 4K -C 4K -N {slots} -J size=4M {DEVICE}", timeout_s=LIMIT_S)
        block = guest.run(f"debugfs.ocfs2 -n -R 'bmap //heartbeat 0' {DEVICE}").out
        first = int(re.findall(r"\d+", block)[-1]) * BLOCK_SECTORS
        return range(first, first + slots * BLOCK_SECTORS)

    def mount(self, guest: Guest) -> None:
        guest.run(f"mount -t ocfs2 -o noatime {DEVICE} {MOUNT}", timeout_s=LIMIT_S)

    def write(self, guest: Guest, batch: str) -> None:
        """Write files into a directory that all nodes share, so that they contend for locks."""
        script = (
            f"mkdir /tmp/{batch}; cd /tmp/{batch}; "
            f"head -c {FILES * 200}K /dev/urandom | split -b 200K - {guest.name}-{batch}-; "
            f"cp * {MOUNT}; sync -f {MOUNT}; sha256sum *"
        )
        self.checksums.extend(guest.run(["sh", "-ec", script], timeout_s=LIMIT_S).out.splitlines())

    def verify(self, guest: Guest) -> None:
        guest.run(
            f"echo 1 >/proc/sys/vm/drop_caches; cd {MOUNT} && sha256sum --check --strict --quiet",
            stdin="\n".join(self.checksums).encode(),
            timeout_s=LIMIT_S,
        )

    def unmount(self, guest: Guest) -> None:
        guest.run(f"umount {MOUNT}", timeout_s=LIMIT_S)

    def fsck(self, guest: Guest) -> None:
        report = guest.run(f"fsck.ocfs2 -fn {DEVICE}", timeout_s=LIMIT_S).out
        assert "All passes succeeded" in report, report
        assert not re.search(r"^\[[A-Z_]+\]", report, re.MULTILINE), report
