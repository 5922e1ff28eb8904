"""Members with a volatile write cache: a box that loses power, Linux's targets, and multipath."""

from pathlib import Path

import pytest

from tests.vm.cluster import iscsi, nvme
from tests.vm.cluster.caches import set_cache
from tests.vm.cluster.gates import gate_name
from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.lab import Disk
from tests.vm.lab.accelerator import uses_uml

LAB = {"nodes": 1, "disks": (Disk("d1", 16), Disk("d2", 16))}
pytestmark = pytest.mark.kernel("6.12")

BOX = Path(__file__).parent / "standalone/cache_box.py"
LOG_IN = f"""
modprobe -a iscsi_tcp sd_mod
until test -e /run/box/ready; do sleep 0.2; done
iscsistart -i {iscsi.IQN}:node1 -t {iscsi.IQN}:box -g 1 -a 127.0.0.1
for lun in 0 1; do
    until name=$(ls /sys/class/scsi_disk/*:$lun/device/block) && test -b /dev/$name; do
        sleep 0.2
    done
    ln -s /dev/$name /dev/mapper/lun$lun
done
"""
LUNS = "/dev/mapper/lun0", "/dev/mapper/lun1"
CREATE = "mdcadm --create data --run --level=1 --raid-devices=2 --assume-clean"
WRITE_THROUGH_A_POWER_CUT = """
import mmap, os, sys, threading
fd, block = os.open("/dev/md/data", os.O_RDWR | os.O_DIRECT), mmap.mmap(-1, 4096)
block[:] = wanted = sys.argv[1].encode() * 4096
for n in range(16):
    os.pwrite(fd, block, n * 4096)
open("/run/box/off", "w").close()
threading.Timer(3, os.unlink, ["/run/box/off"]).start()
os.pwrite(fd, block, 16 * 4096)
os.fsync(fd)
print(sum(os.preadv(fd, [block], n * 4096) and block[:] != wanted for n in range(17)))
"""
MULTIPATH = """
modprobe -a sd_mod dm_service_time dm_multipath
modprobe scsi_debug dev_size_mb=16 vpd_use_hostno=0 add_host=2
until ls /sys/bus/pseudo/devices/adapter1/host*/*/*/block; do sleep 0.2; done
paths=$(sed 's/$/ 1/' /sys/bus/pseudo/devices/adapter*/host*/*/*/block/*/dev | xargs)
echo "0 32768 multipath 0 0 1 1 service-time 0 2 1 $paths" | dmsetup create lun0 -u mpath-lun0
dmsetup mknodes
"""
ASK_DISK = """
from pathlib import Path
from mdcluster.host.caches.disks import switch_off
print(switch_off(Path("/sys/block/sda").resolve(), trial=True).name)
"""


@pytest.fixture
def cluster(lab):
    if lab["node1"].run("test -e /etc/mdcluster.toml", check=False).ok:
        lab.reset()
    made = VmCluster(lab, "", driver='members = ["/dev/mapper/lun?"]\n')
    made.start_all()
    yield made
    print(made.logs(40))


@pytest.fixture
def node(lab, cluster):
    return lab["node1"]


@pytest.fixture
def box(node):
    node.spawn("box", f"exec python -IS {BOX} /dev/mapper/d1 /dev/mapper/d2")
    script(node, LOG_IN)


def script(node, text, *arguments):
    return node.run(["sh", "-ec", text, *arguments], timeout_s=TIMEOUT_S).out


def mdcadm(node, command):
    done = node.run(f"{command} 2>&1", check=False, timeout_s=TIMEOUT_S)
    print(done.out)
    return done.ok, " ".join(done.out.split())


def modes(node):
    return node.run("grep -h . /run/box/mode0 /run/box/mode1").lines


def is_off(node):
    return node.run(["python", "-c", ASK_DISK], timeout_s=TIMEOUT_S).lines == ["OFF"]


def lost_blocks(node, letter):
    command = ["python", "-IS", "-c", WRITE_THROUGH_A_POWER_CUT, letter]
    return int(node.run(command, timeout_s=TIMEOUT_S).out)


@pytest.mark.usefixtures("box")
def test_a_power_cut_of_the_box_loses_no_write(cluster, node):
    create = f"{CREATE} {' '.join(LUNS)}"
    assert "switches off the write cache" in mdcadm(node, f"{create} --dry-run")[1]
    assert modes(node) == ["on", "on"]
    ok, text = mdcadm(node, create)
    assert ok and "switched off the write cache" in text and modes(node) == ["off", "off"]
    node.run("echo 1 | tee /sys/block/sd?/device/rescan")
    flushed = "cat /sys/block/sd?/queue/write_cache /sys/block/md_data/queue/write_cache"
    assert node.run(flushed).lines == ["write back"] * 3

    # Each power cut switches the caches on again, so the gates must not just reopen.
    assert [lost_blocks(node, letter) for letter in "AB"] == [0, 0]
    assert not node.run("ls /run/box/cached?", check=False).out
    assert set(cluster.members().values()) == {"in_sync"}

    # The control: with a false declaration, the same power cut does lose writes.
    assert mdcadm(node, f"mdcadm data --protected-cache={LUNS[0]} --protected-cache={LUNS[1]}")[0]
    assert mdcadm(node, "mdcadm --detail data")[1].count("declared protected") == 2
    assert any(lost_blocks(node, letter) for letter in "CDE") and modes(node) == ["on", "on"]

    assert mdcadm(node, "mdcadm --stop data && mdcadm --assemble data")[0]
    assert modes(node) == ["on", "on"]
    assert mdcadm(node, f"mdcadm data --volatile-cache={LUNS[0]}")[0]
    cluster.until(lambda: modes(node) == ["off", "on"], "the daemon switches it off", 30)
    assert mdcadm(node, f"mdcadm --stop data && mdcadm data --volatile-cache={LUNS[1]}")[0]
    assert mdcadm(node, "mdcadm --assemble data")[0] and modes(node) == ["off", "off"]


@pytest.mark.usefixtures("box")
def test_a_fixed_cache_needs_a_declaration_but_never_prevents_a_start(node):
    node.run("touch /run/box/fixed")
    ok, text = mdcadm(node, f"{CREATE} --force {LUNS[0]} missing")
    assert not ok and f"--protected-cache={LUNS[0]}" in text
    assert mdcadm(node, f"{CREATE} --protected-cache={LUNS[0]} {LUNS[0]} missing")[0]
    assert "cannot be switched off" in mdcadm(node, f"mdcadm data --add {LUNS[1]}")[1]

    # An override in this host's kernel counts too, even if the cache could be switched off.
    node.run("rm /run/box/fixed")
    node.run("echo temporary write through | tee /sys/class/scsi_disk/*:1/cache_type")
    assert mdcadm(node, f"mdcadm data --add {LUNS[1]}")[0] and modes(node) == ["on", "on"]
    assert "write cache" not in mdcadm(node, "mdclusterd --check")[1]

    node.run("touch /run/box/fixed")
    assert mdcadm(node, f"mdcadm data --volatile-cache={LUNS[0]}")[0]
    for command in ("mdclusterd --check", "mdcadm --doctor"):
        ok, text = mdcadm(node, command)
        assert not ok and f"the write cache of {LUNS[0]} cannot be switched off" in text
    assert mdcadm(node, "mdcadm --stop data && mdcadm --assemble data")[0]


def test_the_scsi_target_is_refused_until_its_cure_is_applied(node):
    script(node, iscsi.EXPORT, "node1", "d1", "d2")
    set_cache(node, "write back", "d1")
    script(node, iscsi.LOG_IN, "127.0.0.1", "lun0", "lun1")
    ok, text = mdcadm(node, f"{CREATE} {' '.join(LUNS)}")
    assert not ok and "Linux's SCSI target" in text and LUNS[1] not in text
    set_cache(node, "write through", "d1")
    assert mdcadm(node, f"{CREATE} {' '.join(LUNS)}")[0]


def test_a_multipath_map_is_switched_off_through_its_paths(cluster, node):
    script(node, MULTIPATH)
    assert not is_off(node)
    assert "switched off the write cache" in mdcadm(node, f"{CREATE} {LUNS[0]} missing")[1]
    assert is_off(node)
    gate = f"/sys/block/$(dmsetup info -c --noheadings -o blkdevname {gate_name(node, 'lun0')})"
    flushed = f"cat /sys/block/sd?/queue/write_cache {gate}/queue/write_cache"
    assert node.run(flushed).lines == ["write back"] * 3

    # One path is gone, and the disk is reset without an I/O error.
    node.run("echo offline >/sys/block/sdb/device/state")
    node.run("echo write back | tee /sys/block/sda/device/scsi_disk/*/cache_type")
    cluster.until(lambda: is_off(node), "it is off again", 30)


@pytest.mark.skipif(uses_uml(), reason="User-Mode Linux has neither NVMe nor virtio disks")
def test_the_nvme_target_needs_a_declaration_and_virtio_is_switched_off(node):
    export = "\n".join(line for line in nvme.EXPORT.splitlines() if "resv_enable" not in line)
    script(node, export, "127.0.0.1", "d1")
    script(node, nvme.CONNECT.replace("/dev/mapper/$disk", LUNS[0]), "127.0.0.1", "d1")
    node.run(f"echo write back >/sys/block/nvme0n1/queue/write_cache; ln -s d2 {LUNS[1]}")
    ok, text = mdcadm(node, f"{CREATE} {' '.join(LUNS)}")
    assert not ok and "Linux's NVMe target" in text
    assert mdcadm(node, f"{CREATE} --protected-cache={LUNS[0]} {' '.join(LUNS)}")[0]
    mode = "cat /sys/block/$(basename $(realpath /dev/disk/lab/d2))/cache_type"
    assert node.run(mode).lines == ["write through"]
