"""Syncs on real thin SCSI LUNs of 10 TiB, which tgt exports over iSCSI.

A sync that read 10 TiB would outlast the harness's time limit by hours.
"""

import pytest

from mdcluster.control.verbs import Verb
from tests.vm.cluster.adoption import ignore_array
from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.cluster.iscsi import IQN

LAB = {"nodes": 3, "disks": ()}
GIB, TIB = 1 << 30, 1 << 40
ARRAY = "/dev/md/data"
DATA_OFFSET_BYTES = 64 << 20
START_BYTES = {"d1": 0, "d2": 7 << 20, "d3": 3 << 20}
EXPORT = f"""
admin() {{ tgtadm --lld iscsi --tid 1 "$@"; }}
until admin --mode target --op new --targetname {IQN}:disks; do sleep 0.2; done
for n in 1 2 3; do
    truncate -s 10T /tmp/d$n
    admin --mode logicalunit --op new --lun $n --backing-store /tmp/d$n
    admin --mode logicalunit --op update --lun $n --params thin_provisioning=1
done
admin --mode target --op bind --initiator-address ALL
"""
LOG_IN = f"""
modprobe -a iscsi_tcp sd_mod dm_multipath dm_round_robin
iscsistart -i {IQN}:$LAB_GUEST -t {IQN}:disks -g 1 -a $0
lun() {{
    until [ -b /dev/$(ls /sys/class/scsi_disk/*:$1/device/block) ]; do sleep 0.2; done
    echo /dev/$(ls /sys/class/scsi_disk/*:$1/device/block)
}}
mkdir -p /dev/mapper
dmsetup create paths --table "0 {10 * TIB // 512} multipath 0 0 1 1 round-robin 0 1 1 $(lun 2) 1"
dmsetup mknodes
size={(10 * TIB - GIB) // 512}
dmsetup create d2 --table "0 $size linear /dev/mapper/paths {START_BYTES["d2"] // 512}"
dmsetup mknodes
head -c1 $(lun 3)
addpart $(lun 3) 1 {START_BYTES["d3"] // 512} $size
ln -s $(lun 1) /dev/mapper/d1
ln -s $(lun 3)1 /dev/mapper/d3
"""
"""d1 is a whole disk, d2 a part of a multipath map, and d3 a partition."""
CONTENT = """
import hashlib, os, sys
fd, start = os.open(sys.argv[1], os.O_RDONLY), int(sys.argv[2])
at, pages, digest = start, 0, hashlib.md5()
try:
    while True:
        at = os.lseek(fd, at, os.SEEK_DATA)
        if any(page := os.pread(fd, 4096, at)):
            digest.update(b"%d " % (at - start) + page)
        at, pages = at + 4096, pages + 1
except OSError:
    print(pages, digest.hexdigest())
"""
PLACES = [n * TIB + gap for n in range(6) for gap in (4096, 3 << 20)]


@pytest.fixture(scope="module")
def started(booted_lab):
    *nodes, box = booted_lab.guests
    box.spawn("tgtd", "mkdir -p /run/tgtd; exec tgtd --foreground --nr_iothreads 2")
    box.run(["sh", "-ec", EXPORT], timeout_s=30)
    for guest in nodes:
        guest.run(["sh", "-ec", LOG_IN, box.address], timeout_s=30)
    settings = "[resync]\nskip_crash_repair = ['data']\n"  # A repair reads everything.
    members = 'members = ["/dev/mapper/d?"]\n'
    made = VmCluster(booted_lab.without(box.name), settings, driver=members)
    made.start_all()
    return made


@pytest.fixture
def cluster(started, lab):
    yield started
    print(started.logs(25))
    ignore_array(started)
    run(started, "mdcadm --sync-speed=max; mdcadm --release --force --accept-risk=data data")
    lab.guests[-1].run("for n in 1 2 3; do fallocate --punch-hole --length 10T /tmp/d$n; done")


def run(cluster, line):
    return cluster.lab[cluster.writer()].run(line, timeout_s=TIMEOUT_S).out


def create(cluster, level, size):
    options = f"--size={size} --data-offset={DATA_OFFSET_BYTES >> 20}M"
    cluster.create("data", "d1", "d2", level=level, options=options)
    print("in sync after", cluster.until_in_sync(limit_s=40))


def write(guest, places, text, path=ARRAY):
    for at in places:
        guest.write_direct(path, at, (b"%d %s" % (at, text)).ljust(4096))


def follower(cluster):
    return next(guest for guest in cluster.lab.guests if guest.name != cluster.writer())


def assert_equal_and_thin(lab, disks, pages):
    found = set()
    for disk in disks:
        start = str(START_BYTES[disk] + DATA_OFFSET_BYTES)
        allocated, digest = (
            lab.guests[-1].run(["python", "-c", CONTENT, f"/tmp/{disk}", start]).out.split()
        )
        assert pages <= int(allocated) <= 1.1 * pages, disk
        found.add(digest)
    assert len(found) == 1


@pytest.mark.parametrize("level", [1, 10])
def test_create_and_replace_with_a_killed_daemon(cluster, lab, level):
    create(cluster, level, "10238G")
    assert_equal_and_thin(lab, ("d1", "d2"), 0)
    assert "Thin Members : 0, 1" in run(cluster, "mdcadm --detail data")
    write(follower(cluster), PLACES, b"data")
    write(follower(cluster), [7 * TIB], b"garbage", "/dev/mapper/d3")

    run(cluster, "mdcadm --sync-speed=10M")
    run(cluster, "mdcadm data --add /dev/mapper/d3 --replace /dev/mapper/d1")
    cluster.until(lambda: cluster.detail().sync, "the recovery begins")
    assert cluster.until_synced_to(TIB // 512, limit_s=30) < 9 * TIB // 512
    for n, guest in enumerate(cluster.lab.guests, 1):
        write(guest, [n * GIB, 8 * TIB + n * GIB], b"meanwhile")
    cluster.kill(writer := cluster.writer())
    cluster.start(writer)
    run(cluster, "mdcadm --sync-speed=max")
    cluster.until_in_sync(limit_s=40)
    assert cluster.members() == {"d1": "faulty", "d2": "in_sync", "d3": "in_sync"}
    assert_equal_and_thin(lab, ("d1", "d2", "d3"), len(PLACES) + 4)


def re_add(cluster, missed):
    cluster.change(Verb.FAIL, "d2")
    write(follower(cluster), missed, b"missed")
    cluster.change(Verb.READD, "d2")
    cluster.until_in_sync(limit_s=40)


def test_new_space_is_synced_and_covered_by_every_bitmap(cluster, lab):
    write(follower(cluster), [DATA_OFFSET_BYTES + 300 * GIB], b"old", "/dev/mapper/d1")
    create(cluster, 1, "100G")
    run(cluster, "mdcadm --grow data --size=1T")
    cluster.until(lambda: cluster.detail().array_sectors == TIB // 512, "the array grows")
    cluster.until_in_sync(limit_s=40)
    assert_equal_and_thin(lab, ("d1", "d2"), 1)

    # The writer's own bits would cover the new space, and hide a gap in the follower's.
    writer = lab[cluster.writer()]
    writer.run(f"mdcadm --stop --local {ARRAY} && mdcadm --assemble --local {ARRAY}", timeout_s=40)
    if cluster.writer() != writer.name:
        run(cluster, f"mdcadm --transfer {writer.name}")
    re_add(cluster, [500 * GIB])
    assert_equal_and_thin(lab, ("d1", "d2"), 2)


def test_create_over_data_then_re_add_and_crash(cluster, lab):
    other = follower(cluster)
    write(other, [DATA_OFFSET_BYTES + at for at in PLACES], b"old", "/dev/mapper/d1")
    create(cluster, 1, "6T")
    assert b"old" in other.read_direct(ARRAY, PLACES[-1], 4096)
    re_add(cluster, [GIB, 5 * TIB + GIB])
    assert_equal_and_thin(lab, ("d1", "d2"), len(PLACES) + 2)

    other.write_text("/sys/block/md_data/md/bitmap/time_base", "600")
    write(other, [2 * GIB], b"torn")
    write(other, [DATA_OFFSET_BYTES + 2 * GIB], b"before", "/dev/mapper/d2")
    cluster.power_cut(other.name)
    other.boot()
    other.run(["sh", "-ec", LOG_IN, lab.guests[-1].address], timeout_s=30)
    cluster.start(other.name)
    cluster.until_running("data", *cluster.daemons)
    cluster.until_in_sync(limit_s=40)
    assert_equal_and_thin(lab, ("d1", "d2"), len(PLACES) + 3)
