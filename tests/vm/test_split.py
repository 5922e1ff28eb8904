"""A backup of a busy OCFS2, taken by a spectator from a snapshot, as `BACKUP.md` describes."""

import json
import re

import pytest

from tests.cluster.support.images import assert_identical
from tests.vm.cluster.harness import VmCluster
from tests.vm.cluster.ocfs2 import LIMIT_S, MOUNT, Ocfs2
from tests.vm.cluster.raw_disks import write_counts
from tests.vm.lab import Disk

LAB = {"nodes": 3, "disks": (Disk("d1", 160), Disk("d2", 160))}
pytestmark = pytest.mark.kernel("6.12")

BUSY = f"""
while [ ! -e /tmp/stop ]; do
    n=$((n + 1))
    echo $n | dd of={MOUNT}/count-$0 oflag=append conv=notrunc,fsync status=none
    sleep 0.1
done
"""
OVERLAY = """
modprobe -a loop dm-snapshot ocfs2
truncate -s 32M /tmp/cow
cow=$(losetup --find --show /tmp/cow)
dmsetup create replay --table "0 $(blockdev --getsz /dev/md/snap) snapshot /dev/md/snap $cow N 8"
echo y | fsck.ocfs2 -F -y /dev/mapper/replay 2>&1 || true  # 1.8.7 ignores -F after a replay
echo y | fsck.ocfs2 -F -y /dev/mapper/replay 2>&1
blockdev --setro /dev/mapper/replay
mkdir -p /mnt/snap /tmp/backup
mount -i -t ocfs2 -o ro,heartbeat=none /dev/mapper/replay /mnt/snap
"""


@pytest.fixture
def cluster(lab):
    made = VmCluster(lab, "", spectators=["node3"])
    yield made
    print(made.logs(25))


def sectors_written(guests):
    stat = "cat /sys/dev/block/$(stat -L -c %Hr:%Lr /dev/mapper/d2)/stat"
    return sum(int(guest.run(stat).out.split()[6]) for guest in guests)


def split(guest):
    out = guest.run("mdcadm --split data --name=snap --force --json", timeout_s=LIMIT_S).out
    print("paused for", json.loads(out)["results"][0]["snapshot"]["pause_ms"], "ms")


def test_a_spectator_backs_up_ocfs2(lab, cluster):  # noqa: PLR0915
    *users, spectator = lab.guests
    ocfs2 = Ocfs2(lab)
    cluster.start_all()
    cluster.create("data", "d1", "d2", options="--assume-clean --bitmap-chunk=1M")
    for guest in users:
        ocfs2.register(guest)
    ocfs2.mkfs(users[0])
    for guest in users:
        ocfs2.mount(guest)
        ocfs2.write(guest, "before")
    loads = [guest.spawn("busy", ["sh", "-ec", BUSY, guest.name]) for guest in users]
    for guest in users:
        guest.run(f"until test -s {MOUNT}/count-{guest.name}; do sleep 0.2; done; sync")
    before = "\n".join(ocfs2.checksums).encode()

    split(spectator)
    frozen, sectors = lab.image("d2").read_bytes(), sectors_written(users)
    for guest in users:
        ocfs2.write(guest, "after")
    spectator.run("mdcadm --assemble snap", timeout_s=LIMIT_S)
    overwrite = "dd if=/dev/zero of=/dev/md/snap bs=4K count=1 oflag=direct"
    assert not spectator.run(overwrite, check=False).ok
    replay = spectator.run(["sh", "-ec", OVERLAY], timeout_s=LIMIT_S).out
    print(replay)
    spectator.run("tar -C /mnt/snap -c . | tar -C /tmp/backup -x", timeout_s=LIMIT_S)
    spectator.run("cd /tmp/backup && sha256sum --check --strict --quiet", stdin=before)
    assert "after" not in spectator.run("ls /tmp/backup").out
    for guest in users:
        counts = spectator.read_text(f"/tmp/backup/count-{guest.name}").split()
        assert counts and counts == [str(n + 1) for n in range(len(counts))]
    assert "ocfs2_dlm" not in spectator.read_text("/proc/modules")  # The mount took no DLM lock.

    cluster.kill(spectator.name)  # The next daemon must take over the mounted snapshot.
    cluster.start(spectator.name)
    cluster.writer()
    assert not spectator.run("mdcadm --stop snap", check=False).ok
    assert "in use on node3" in users[0].run("mdcadm --rejoin snap 2>&1", check=False).out
    spectator.run("umount /mnt/snap")
    report = spectator.run("echo y | fsck.ocfs2 -Ffn /dev/mapper/replay", timeout_s=LIMIT_S).out
    spectator.run("dmsetup remove replay && mdcadm --stop snap")
    unchanged = lab.image("d2").read_bytes() == frozen
    assert unchanged and sectors_written(users) == sectors

    spectator.run("mdcadm --rejoin snap", timeout_s=LIMIT_S)
    cluster.until_in_sync(limit_s=60)
    copied, size = sectors_written(users) - sectors, cluster.detail().size_sectors
    print(f"the rejoin wrote {copied} of {size} sectors")

    split(users[0])  # A second snapshot is also read on a node that writes to the array.
    for guest in (users[1], spectator):
        guest.run("mdcadm -A snap && head -c 1M /dev/md/snap | grep -c OCFSV2 && mdcadm -S snap")
    users[0].run("mdcadm --rejoin snap", timeout_s=LIMIT_S)
    cluster.until_in_sync(limit_s=60)
    for guest, load in zip(users, loads, strict=True):
        guest.run("touch /tmp/stop")
        assert load.wait(LIMIT_S) == 0
        ocfs2.verify(guest)
        ocfs2.unmount(guest)
    ocfs2.fsck(users[0])
    assert cluster.members() == {"d1": "in_sync", "d2": "in_sync"}
    assert_identical(map(lab.image, ("d1", "d2")))
    assert write_counts(spectator) == {"d1": 0, "d2": 0}
    assert 0 < copied < size // 2
    assert "journal replayed successfully" in replay
    assert "All passes succeeded" in report, report
    assert not re.search(r"^\[[A-Z_]+\]", replay + report, re.MULTILINE), replay + report
