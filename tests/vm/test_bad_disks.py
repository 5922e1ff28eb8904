"""Two hosts with the kernel driver: a bad sector on the last copy, and disks that are enlarged."""

import pytest

from tests.cluster.support.images import superblock
from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.conftest import MD_STATE
from tests.vm.lab import Disk

LAB = {
    "nodes": 2,
    "disks": (*(Disk(f"d{n}", 24) for n in range(1, 4)), Disk("e1", 48), Disk("e2", 48)),
}
MIB = 1 << 20
BAD_SECTOR = 6 * 2048
D1, D2, D3 = (f"/dev/mapper/d{number}" for number in range(1, 4))
OLD, NEW = b"o" * 4096, b"n" * 4096


@pytest.fixture(scope="module")
def started(booted_lab):
    made = VmCluster(booted_lab, "")
    made.start_all()
    return made


@pytest.fixture
def cluster(started, lab):
    yield started
    print(started.logs(50), *(guest.run(MD_STATE).out for guest in lab.guests))


def mdcadm(guest, words, **options):
    return guest.run(f"mdcadm {words}", timeout_s=TIMEOUT_S, **options)


def read(guest, sector, array="data"):
    """Return the 4 KiB at `sector`, or None if the read fails."""
    dd = f"dd if=/dev/md/{array} bs=4k skip={sector // 8} count=1 iflag=direct status=none"
    done = guest.run(dd, check=False, timeout_s=TIMEOUT_S)
    return done.out.encode() if done.ok else None


def assert_only_that_sector_fails(cluster):
    for guest in cluster.lab.guests:
        assert [read(guest, BAD_SECTOR + n) for n in (-8, 0, 8)] == [OLD, None, OLD]
    assert len(cluster.detail().running) == 2


def test_a_recovery_continues_past_a_bad_sector_of_the_last_copy(lab, cluster):
    node1, node2 = lab.guests
    cluster.create("data", "d1", "d2", options="--assume-clean")
    node1.write_direct("/dev/md/data", (BAD_SECTOR - 8) * 512, 3 * OLD)
    mdcadm(node1, f"data --fail {D2} --remove {D2}")
    first = superblock(lab.image("d1")).data_offset_sectors + BAD_SECTOR
    lab.each(lambda guest: guest.disks["d1"].fail_range(first, first + 8, writes=False))
    assert read(node2, BAD_SECTOR) is None

    mdcadm(node2, f"data --add {D3}")
    cluster.until_in_sync()
    assert cluster.members() == {"d1": "in_sync", "d3": "in_sync"}
    assert cluster.detail().unreadable == ((BAD_SECTOR, 8),)
    assert_only_that_sector_fails(cluster)

    # Remove d1, which leaves only d3's poison marker. Copy it to d2 across a writer restart.
    mdcadm(node1, f"data --fail {D1} --remove {D1}")
    mdcadm(node1, f"--zero-superblock {D2}")
    mdcadm(node1, f"data --add {D2}")
    writer = cluster.writer()
    cluster.kill(writer)
    assert read(lab[writer], BAD_SECTOR) is None
    cluster.start(writer)
    cluster.until_in_sync()
    assert cluster.members() == {"d2": "in_sync", "d3": "in_sync"}
    assert_only_that_sector_fails(cluster)

    node2.write_direct("/dev/md/data", BAD_SECTOR * 512, NEW)
    assert read(node2, BAD_SECTOR) == NEW
    cluster.until(lambda: not cluster.detail().unreadable, "the range is off the list")
    cluster.until(lambda: read(node1, BAD_SECTOR) == NEW, "the other host reads it too")
    cluster.until(lambda: mdcadm(node1, "--detail --test data", check=False).ok, "it is healthy")


def set_size(guest, mib):
    for name in ("e1", "e2"):
        guest.run(f"dmsetup remove broken-{name}", check=False)  # This device has the old size.
        guest.disks[name].sectors = mib * 2048
        guest.disks[name].heal()


def test_the_array_grows_into_enlarged_disks(lab, cluster):
    node1, node2 = lab.guests
    lab.each(lambda guest: set_size(guest, 16))
    cluster.create("big", "e1", "e2", options="--assume-clean")
    node1.write_direct("/dev/md/big", 0, OLD)
    set_size(node1, 48)
    refusal = mdcadm(node1, "--grow big --size=max", check=False)
    assert not refusal.ok and "node node2" in refusal.err and "rescan" in refusal.err
    assert "unchanged" in mdcadm(node2, "--grow big --size=max").err

    set_size(node2, 48)
    writing = node2.spawn(
        "writing",
        "while dd if=/dev/zero of=/dev/md/big bs=4k seek=1 count=64 oflag=direct; do :; done",
    )
    mdcadm(node1, "--grow big --size=max")
    cluster.until_in_sync("big")
    assert writing.poll() is None
    writing.kill()
    size = f"test $(blockdev --getsz /dev/md/big) -gt {40 * 2048}"
    cluster.until(lambda: all(g.run(size, check=False).ok for g in lab.guests), "both see it")
    node2.write_direct("/dev/md/big", 40 * MIB, NEW)
    assert [read(node1, sector, "big") for sector in (0, 40 * 2048)] == [OLD, NEW]
    assert cluster.members("big") == {"e1": "in_sync", "e2": "in_sync"}

    # The error gates must also cover the added space.
    node2.disks["e2"].fail_writes(30 * 2048)
    node2.write_direct("/dev/md/big", 40 * MIB, OLD)
    assert cluster.members("big")["e2"] == "faulty" and read(node1, 40 * 2048, "big") == OLD
