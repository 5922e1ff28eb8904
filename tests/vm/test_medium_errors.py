"""A mirror whose members each have a SCSI medium error that no write repairs."""

import pytest

from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.conftest import MD_STATE
from tests.vm.lab import Disk

LAB = {"nodes": 1, "disks": (Disk("d3", 24),)}
SECTORS = 24 * 2048
BAD_LBA = 16 * 2048
SCSI = "/sys/bus/pseudo/drivers/scsi_debug"
SET_UP = f"""
modprobe sd_mod
modprobe scsi_debug dev_size_mb=32 add_host=2 per_host_store=1 \\
    medium_error_start={BAD_LBA} medium_error_count=8
until [ $(ls -d {SCSI}/adapter*/host*/*/*/block/* | wc -l) = 2 ]; do sleep 0.2; done
n=0
for disk in {SCSI}/adapter*/host*/*/*/block/*; do
    until [ -b /dev/${{disk##*/}} ]; do sleep 0.2; done
    echo 0 {SECTORS} linear /dev/${{disk##*/}} $((n * 8192)) | dmsetup create d$((n + 1))
    n=$((n + 1))
done
dmsetup mknodes
"""
"""Both LUNs fail at the same block. d2 starts 4 MiB into its LUN, so the members' errors differ."""
SUM = "dd if=/dev/md/data bs=1M iflag=direct status=none | md5sum"


@pytest.fixture(scope="module")
def started(booted_lab):
    booted_lab.guests[0].run(SET_UP, timeout_s=TIMEOUT_S)
    made = VmCluster(booted_lab, "")
    made.start_all()
    return made


@pytest.fixture
def cluster(started, lab):
    guest = started.lab.guests[0]
    yield started
    print(started.logs(50), guest.run(MD_STATE).out)
    release = "mdcadm --release --force --accept-risk=data data"
    guest.run(f"echo 0 > {SCSI}/opts; {release}", timeout_s=TIMEOUT_S)
    guest.run("rm -rf /var/lib/mdcluster/overwritten")
    guest.run(
        "for n in 1 2 3; do dd if=/dev/zero of=/dev/mapper/d$n bs=1M count=1 conv=fsync; done"
    )


def filled(cluster, level):
    guest = cluster.lab.guests[0]
    cluster.create("data", "d1", "d2", level=level, options="--assume-clean")
    guest.run("dd if=/dev/urandom of=/dev/md/data bs=1M count=16 oflag=direct", timeout_s=TIMEOUT_S)
    before = guest.run(SUM, timeout_s=TIMEOUT_S).out
    guest.run(f"echo 2 > {SCSI}/opts")
    return guest, before


@pytest.mark.parametrize("level", [1, 10])
def test_a_repair_and_a_replacement_lose_neither_sector(cluster, level):
    guest, before = filled(cluster, level)
    guest.run("mdcadm --action=repair data", timeout_s=TIMEOUT_S)
    cluster.until_in_sync()
    assert cluster.members() == {"d1": "in_sync", "d2": "in_sync"}

    guest.run("mdcadm data --add /dev/mapper/d3 --replace /dev/mapper/d1", timeout_s=TIMEOUT_S)
    cluster.until_in_sync()
    assert cluster.members() == {"d1": "faulty", "d2": "in_sync", "d3": "in_sync"}
    assert not cluster.events("node1", "member_failed") and not cluster.detail().unreadable
    guest.run("mdcadm data --fail /dev/mapper/d2", timeout_s=TIMEOUT_S)
    assert guest.run(SUM, timeout_s=TIMEOUT_S).out == before, guest.run(
        f"dmesg | tail -n 30; {MD_STATE}"
    ).out
    guest.run("dd if=/dev/zero of=/dev/md/data bs=4k count=1 oflag=direct", timeout_s=TIMEOUT_S)


@pytest.mark.parametrize("level", [1, 10])
def test_a_failed_read_costs_no_member(cluster, level):
    """A spare could not replace the member, because the mirror has a bad sector too."""
    guest, before = filled(cluster, level)
    guest.run("mdcadm data --add /dev/mapper/d3", timeout_s=TIMEOUT_S)
    # A clean stop clears the bitmap, whose one chunk covers both bad sectors.
    guest.run("mdcadm --stop data && mdcadm --assemble data", timeout_s=TIMEOUT_S)
    seen = len(cluster.events("node1", "sync_finished"))
    read = "dd if=/dev/md/data of=/dev/null bs=1M iflag=direct conv=noerror"
    guest.run(read, timeout_s=TIMEOUT_S)

    def repairs():
        finished = cluster.events("node1", "sync_finished")[seen:]
        return [one for one in finished if one["sync"] == "repair"]

    cluster.until(repairs, "a range is repaired")
    assert cluster.members() == {"d1": "in_sync", "d2": "in_sync", "d3": "spare"}
    guest.run(f"echo 0 > {SCSI}/opts")
    assert not cluster.detail().unreadable
    assert guest.run(SUM, timeout_s=TIMEOUT_S).out == before


def test_a_check_costs_no_member(cluster):
    guest, before = filled(cluster, 1)
    guest.run("mdcadm --stop data && mdcadm --assemble data", timeout_s=TIMEOUT_S)
    seen = len(cluster.events("node1", "sync_finished"))
    guest.run("mdcadm --action=check data", timeout_s=TIMEOUT_S)

    def ended():
        finished = cluster.events("node1", "sync_finished")[seen:]
        return any(one["sync"] in ("check", "repair") for one in finished)

    cluster.until(ended, "the check, or the repair of its window, has ended")
    assert cluster.members() == {"d1": "in_sync", "d2": "in_sync"}
    guest.run(f"echo 0 > {SCSI}/opts")
    assert guest.run(SUM, timeout_s=TIMEOUT_S).out == before


def test_a_returning_member_s_copy_of_an_unreadable_sector_is_saved(cluster):
    """Under writes, the bitmap cannot prove that the returning member's copy is current. After
    `--fail`, the mirror's bad sector is also unknown until the recovery reads it."""
    guest, _ = filled(cluster, 1)
    guest.run(f"echo 0 > {SCSI}/opts; dd if=/dev/md/data of=/tmp/all bs=1M iflag=direct")
    rewrite = "dd if=/tmp/all of=/dev/md/data bs=4k count=1 oflag=direct"
    writing = guest.spawn("writing", f"while {rewrite}; do sleep 0.5; done")
    guest.run("mdcadm data --fail /dev/mapper/d1 --remove /dev/mapper/d1", timeout_s=TIMEOUT_S)
    guest.run(f"{rewrite}; echo 2 > {SCSI}/opts", timeout_s=TIMEOUT_S)
    guest.run("mdcadm data --re-add /dev/mapper/d1", timeout_s=TIMEOUT_S)
    cluster.until(lambda: bool(cluster.detail().unreadable), "the mirror's sector is listed")
    cluster.until_in_sync()
    writing.kill()
    ((first, count),) = cluster.detail().unreadable
    saved = f"/var/lib/mdcluster/overwritten/data.{first}.*"
    guest.run(f"dd if=/tmp/all skip={first} count={count} | cmp - {saved}")
    guest.run(f"echo 0 > {SCSI}/opts")
    guest.run(f"dd if=$(ls {saved}) of=/dev/md/data oflag=direct bs=512 seek={first} count={count}")
    cluster.until(lambda: not cluster.detail().unreadable, "the range is off the list")
    guest.run("dd if=/dev/md/data bs=1M iflag=direct | cmp - /tmp/all", timeout_s=TIMEOUT_S)


@pytest.mark.parametrize("level", [1, 10])
def test_a_recovery_ends_past_a_bad_sector_of_the_last_copy_and_invents_no_data(cluster, level):
    """The sector is near the end, so md calls the new member in sync before the daemon reacts."""
    guest, sector = cluster.lab.guests[0], BAD_LBA - 5 * 2048
    options = f"-l{level} -n2 --size={sector // 2 + 64}K" + " --chunk=64" * (level == 10)
    guest.run(f"mdcadm -CR /dev/md/data {options} /dev/mapper/d1 missing", timeout_s=TIMEOUT_S)
    guest.write_direct("/dev/md/data", sector * 512, b"p" * 4096)
    guest.run(f"echo 2 > {SCSI}/opts; mdcadm data --add /dev/mapper/d3", timeout_s=TIMEOUT_S)
    cluster.until_in_sync()
    assert cluster.members() == {"d1": "in_sync", "d3": "in_sync"}
    assert cluster.detail().unreadable == ((sector, 8),)
    assert "thin pool" not in cluster.why()
    guest.run(f"! dd if=/dev/md/data of=/dev/null skip={sector} count=8 iflag=direct")
    guest.run(f"echo 0 > {SCSI}/opts")
    on_disk = guest.run(f"dd if=/dev/mapper/d1 skip={BAD_LBA} count=8 iflag=direct").out
    assert on_disk == "p" * 4096
