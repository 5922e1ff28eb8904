"""The rules about copies on the kernel driver, where the copy walk does not reach."""

import pytest

from mdcluster.control.verbs import CreateArgs, Verb
from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.lab import Disk

LAB = {"nodes": 1, "disks": (Disk("d1", 24), Disk("d2", 24)), "memory_mib": 768}
AT_MIB = 16
READ = f"dd if=/dev/md/data bs=4k skip={AT_MIB * 256} count=1 iflag=direct status=none"
GOOD, BAD = "g" * 4096, "b" * 4096
SAVED = "/var/lib/mdcluster/overwritten"
DIES_IN_A_SAVE = """
import os, sys
from mdcluster.daemon import main
from mdcluster.host.files import replace_file
from mdcluster.members import sector_backups
def write_half(path, data, sync, **options):
    os.fsync = lambda _: os.kill(os.getpid(), 9)
    replace_file(path, data[: len(data) // 2], sync, **options)
sector_backups.replace_file = write_half
sys.exit(main.main())
"""
pytestmark = pytest.mark.kernel("6.12")


@pytest.fixture
def cluster(lab):
    made = VmCluster(lab)
    yield made
    print(made.logs())
    lab.reset()


def start(cluster, level=1):
    cluster.start_all()
    cluster.create("data", "d1", "d2", level=level, options="--assume-clean")
    cluster.lab["node1"].run(
        f"printf {GOOD} | dd of=/dev/md/data bs=4k seek={AT_MIB * 256} oflag=direct"
    )
    return cluster.lab["node1"]


def test_a_repair_with_trust_hides_the_damage_and_survives_a_kill_in_its_save(cluster):
    cluster.command = ("python", "-c", DIES_IN_A_SAVE)
    node = start(cluster)
    block = cluster.image("d1").read_bytes().index(GOOD.encode()) // 4096
    node.run(f"printf {BAD} | dd of=/dev/mapper/d1 bs=4k seek={block} oflag=direct")
    assert node.run(READ).out == BAD
    node.run("mdcadm --sync-speed=1M && mdcadm --action=repair --trust=/dev/mapper/d2 data")
    reads = f"for n in 1 2 3 4 5 6 7 8; do {READ} & done; wait"
    assert node.run(reads).out == 8 * GOOD
    cluster.until(lambda: cluster.has_exited("node1"), "the daemon dies")
    assert BAD.encode() in cluster.image("d1").read_bytes()
    assert node.run(reads).out == 8 * GOOD

    cluster.command = VmCluster.command
    cluster.start()
    while BAD.encode() in cluster.image("d1").read_bytes():
        assert node.run(READ, timeout_s=TIMEOUT_S).out == GOOD
    cluster.until_in_sync()
    assert all(GOOD.encode() in cluster.image(disk).read_bytes() for disk in ("d1", "d2"))
    assert node.run(f"cd {SAVED}; cat $(ls -A)").out == BAD
    cluster.until(lambda: "(W)" not in cluster.mdstat("node1"), "both members are read again")


@pytest.mark.parametrize("level", [1, 10])
def test_trust_outlasts_a_power_cut(cluster, level):
    node = start(cluster, level)
    block = cluster.image("d1").read_bytes().index(GOOD.encode()) // 4096
    node.run(f"printf {BAD} | dd of=/dev/mapper/d1 bs=4k seek={block} oflag=direct")
    node.run("mdcadm --sync-speed=100K && mdcadm --action=repair --trust=/dev/mapper/d2 data")
    node.run("mdcadm --pause data")
    node.run(f"dd if=/dev/zero of=/dev/md/data bs=4k seek={AT_MIB * 256 + 1} count=1 oflag=direct")
    cluster.power_cut("node1")
    cluster.boot_and_start("node1")
    cluster.until_running("data", "node1")
    assert BAD.encode() in cluster.image("d1").read_bytes()
    if level == 1:  # md's raid10 cannot avoid its first copy.
        assert node.run(READ, timeout_s=TIMEOUT_S).out == GOOD
    node.run("mdcadm --sync-speed=max && mdcadm --resume data", timeout_s=TIMEOUT_S)
    cluster.until(lambda: cluster.detail().last_check, "the repair is complete")
    assert all(GOOD.encode() in cluster.image(disk).read_bytes() for disk in ("d1", "d2"))
    assert node.run(f"cd {SAVED}; cat $(ls -A)").out == BAD


def test_a_disk_with_4_kib_sectors_joins_and_becomes_the_last_copy(cluster):
    node = start(cluster)
    (disk,) = node.run(
        "modprobe loop; truncate -s 24M /run/4k; losetup -fb 4096 --show /run/4k"
    ).lines
    node.run(f"echo write through >/sys/block/{disk.removeprefix('/dev/')}/queue/write_cache")
    node.run("mdcadm /dev/md/data --fail /dev/mapper/d2 --remove /dev/mapper/d2")
    assert "--force" in node.run(f"mdcadm /dev/md/data --add {disk}", check=False).err
    node.run(f"mdcadm /dev/md/data --add --force --accept-risk=data {disk}", timeout_s=TIMEOUT_S)
    cluster.until(lambda: [*cluster.members().values()] == ["in_sync"] * 2, "it is in sync")
    node.run("mdcadm /dev/md/data --fail /dev/mapper/d1")
    node.run("dd if=/dev/urandom of=/dev/md/data bs=4k count=1 oflag=direct")
    assert node.run(READ).out == GOOD


def test_the_mdstat_file_stays_current_while_gates_hold_io(cluster, kernel):
    node = start(cluster)
    for disk in node.disks.values():
        disk.fail()
    node.spawn("write", "dd if=/dev/zero of=/dev/md/data bs=4k count=1 oflag=direct")
    node.spawn("read", "while cat /proc/mdstat >/dev/null; do sleep 0.5; done")
    is_blocked = "ps -C cat -o stat= | grep -q D"
    if kernel != "6.1":  # Its file takes no lock of the bitmap.
        cluster.until(lambda: node.run(is_blocked, check=False).ok, "md blocks its own file", 40)
    node.run("sleep 2; modprobe loop; truncate -s 24M /run/new; losetup /dev/loop0 /run/new")
    node.spawn("create", "mdcadm -CR new -l1 -n2 --protected-cache=/dev/loop0 /dev/loop0 missing")
    cluster.until(lambda: "md_new" in node.read_text("/run/mdcluster/mdstat"), "it is listed")


def test_an_overwritten_member_of_a_busy_array_among_many_is_failed(cluster):
    node = start(cluster)
    node.run(
        "modprobe loop; for n in $(seq 48); do truncate -s 8M /run/$n; losetup -f /run/$n; done"
    )
    for n in range(24):
        disks = f"/dev/loop{2 * n}", f"/dev/loop{2 * n + 1}"
        args = CreateArgs(
            cluster.new_proposal_id(),
            name=f"a{n}",
            level=1,
            raid_disks=2,
            devices=disks,
            protected_cache=disks,
            assume_clean=True,
            run=True,
        )
        cluster.client("node1").call(Verb.CREATE, args)
    node.spawn("reader", f"while sleep 0.2; do {READ} >/dev/null; done")
    node.run("sleep 3; dd if=/dev/zero of=/dev/mapper/d1 bs=1M count=24 oflag=direct")
    took_s = cluster.until(lambda: node.run(READ).out == GOOD, "reads are right again")
    print(f"figure: wrong reads for {took_s:.1f} s")
    assert [str(member.state) for member in cluster.detail().members].count("faulty") == 1


def test_a_last_copy_that_once_refused_a_bitmap_write_is_reported_and_cured(cluster):
    """md then rejects every write, but calls an array that has had writes active."""
    node = start(cluster)
    node.run("modprobe sd_mod; modprobe scsi_debug dev_size_mb=24")
    cluster.until(lambda: node.run("test -b /dev/sda", check=False).ok, "the disk appears")
    node.run("mdcadm -CR /dev/md/worn -l1 -n2 --bitmap-chunk=1M /dev/sda missing")
    node.run("mdcadm /dev/md/data --fail /dev/mapper/d2")
    write = "dd if=/dev/zero of=/dev/md/{} bs=4k count=1 seek={} oflag=direct".format
    protect = "echo {} >/sys/module/scsi_debug/parameters/wp".format
    node.run(f"{write('worn', 0)} && {protect(1)}")
    assert not node.run(write("worn", 2048), check=False, timeout_s=TIMEOUT_S).ok
    node.run(protect(0))
    assert not node.run(write("worn", 0), check=False).ok
    cluster.until(lambda: "md has given up" in cluster.why(), "it is reported", 40)
    assert cluster.why().count("md has given up") == 1
    node.run(write("data", 0))
    (problem,) = (one for one in cluster.status("node1").problems if one.cause == "requests")
    for command in problem.cures[0].commands:
        node.run([*command], timeout_s=TIMEOUT_S)
    node.run(write("worn", 0))
