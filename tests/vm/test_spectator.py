"""The reads of a spectator's kernel array stop and resume while it is open and mounted."""

import pytest

from mdcluster.control.verbs import Verb
from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.cluster.raw_disks import write_counts
from tests.vm.lab import Disk

LAB = {"nodes": 2, "disks": tuple(Disk(f"d{number}", 24) for number in range(1, 4))}
pytestmark = pytest.mark.kernel("6.12")

BOUND_S = 10
MARK_MIB = 18  # an offset past the end of the file system
READ_MARK = f"dd if=/dev/md/data bs=1M skip={MARK_MIB} count=1 status=none"
READ_FILE = "dd if=/mnt/file of=/dev/null bs=4K iflag=direct"


@pytest.fixture
def cluster(lab):
    made = VmCluster(lab, "", spectators=["node2"])
    yield made
    print(made.logs(40))
    lab.reset()


@pytest.mark.parametrize("level", [1, 10])
def test_reads_stop_and_resume(lab, cluster, level):
    voter, spectator = lab.guests

    def mark(word):
        voter.run(f"echo {word} | dd of=/dev/md/data bs=1M seek={MARK_MIB} conv=sync oflag=direct")

    def reads(word):
        found = spectator.run(f"{READ_MARK} iflag=direct | head -c 5", check=False).out
        return found == word and spectator.run(READ_FILE, check=False).ok

    def assert_blocked():
        for command in (f"{READ_MARK} iflag=direct", READ_MARK, READ_FILE):
            assert "Input/output error" in spectator.run(command, check=False).err, command

    def healthy():
        return not any(wait.cause == "lease" for wait in cluster.status("node2").waiting)

    cluster.start_all()
    cluster.create("data", "d1", "d2", level=level, options="--assume-clean")
    voter.run("mkdir /tmp/files && head -c 64K /dev/urandom > /tmp/files/file")
    voter.run("mkfs.ext4 -q -O ^has_journal -d /tmp/files /dev/md/data 8M", timeout_s=TIMEOUT_S)
    mark("first")
    cluster.until(lambda: spectator.run("test -e /dev/md/data", check=False).ok, "it runs there")
    spectator.run("modprobe ext4; blockdev --flushbufs /dev/md/data; mount -r /dev/md/data /mnt")
    spectator.run(f"{READ_MARK} > /dev/null")  # Load the mark into the page cache.
    assert reads("first")

    lab.network.isolate("node2")
    voter.run("mdcadm /dev/md/data --fail /dev/mapper/d1", timeout_s=TIMEOUT_S)
    mark("newer")
    spectator.run(f"sleep {BOUND_S}", timeout_s=TIMEOUT_S)
    assert_blocked()
    health = spectator.run("mdcadm --cluster --test", check=False, timeout_s=TIMEOUT_S)
    assert health.rc == 2 and "reads fail on spectator node2" in health.err
    lab.network.heal()
    cluster.until(healthy, "the spectator has caught up")
    assert reads("newer")

    # The spectator must switch to a member that was recovered while the array was open.
    cluster.change(Verb.ADD, "d3", via="node1")
    cluster.until_in_sync()
    cluster.change(Verb.FAIL, "d2", via="node1")
    mark("third")
    cluster.until(lambda: reads("third"), "the spectator reads the new member")
    assert len(cluster.events("node2", "reads_blocked")) == 1

    cluster.stop("node2")
    assert_blocked()
    cluster.start("node2")
    cluster.until(lambda: reads("third") and healthy(), "the new daemon has caught up")

    voter.run("mdcadm --exclusive data", timeout_s=TIMEOUT_S)
    cluster.until(lambda: not spectator.run(READ_FILE, check=False).ok, "reads fail", BOUND_S)
    assert_blocked()
    spectator.run("umount /mnt")
    cluster.until(healthy, "the spectator has stopped the array")
    assert "md_data" not in spectator.read_text("/proc/mdstat")
    assert write_counts(spectator) == dict.fromkeys(spectator.disks, 0)
