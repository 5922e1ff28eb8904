"""Mismatches and the sync budget with the kernel driver."""

import json
import time

import pytest

from tests.cluster.support.images import superblock
from tests.vm.cluster.adoption import ignore_array
from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.lab import Disk

LAB = {
    "nodes": 2,
    "disks": (*(Disk(f"d{n}", 24) for n in (1, 2, 3)), Disk("d8", 48), Disk("d9", 48)),
}
HALF_SECTORS = 24 * 2048
SPLIT_DISKS = f"""
for half in 0 1; do for disk in 0 1; do
    echo 0 {HALF_SECTORS} linear /dev/mapper/d$((8 + disk)) $((half * {HALF_SECTORS})) |
        dmsetup create d$((4 + 2 * half + disk))
done; done
dmsetup mknodes
"""
"""d4 and d6 are the halves of d8, and d5 and d7 those of d9."""
SUM = "dd if=/dev/md/data bs=1M iflag=direct status=none | md5sum"


@pytest.fixture(scope="module")
def cluster(booted_lab):
    for guest in booted_lab.guests:
        guest.run(SPLIT_DISKS)
    made = VmCluster(booted_lab, "")
    made.start_all()
    yield made
    print(made.logs(50))


def run(cluster, line, name="node2"):
    return cluster.lab[name].run(line, timeout_s=TIMEOUT_S).out


def scrub(cluster, options):
    """Run a check or repair, which changes its writer on the way, and return the listed ranges."""
    other = next(name for name in cluster.daemons if name != cluster.writer())
    run(cluster, f"mdcadm {options} data && mdcadm --transfer {other}")
    cluster.until_in_sync()
    return [tuple(one) for one in cluster.detail().mismatches]


@pytest.mark.parametrize(
    ("options", "disks", "trust"),
    [("-l1", 3, ""), ("-l10 -pn3", 3, ""), ("-l1", 2, "--trust=/dev/mapper/d2 --listed-only")],
    ids=["raid1", "raid10", "trusted"],
)
def test_a_repair_undoes_the_damage_on_the_first_member(cluster, options, disks, trust):
    paths = " ".join(f"/dev/mapper/d{n + 1}" for n in range(disks))
    run(
        cluster,
        f"mdcadm --sync-speed=8M; mdcadm -CR data --assume-clean {options} -n{disks} {paths}",
    )
    cluster.until_running("data", *cluster.daemons)
    run(cluster, "dd if=/dev/urandom of=/dev/md/data bs=1M iflag=fullblock oflag=direct || true")
    before, start = run(cluster, SUM), superblock(cluster.image("d1")).data_offset_sectors
    for sector in (8, 20_000):
        run(cluster, f"printf oops | dd of=/dev/mapper/d1 seek={start + sector} conv=fsync")

    groups = ((1, 2), (0,)) if disks == 3 else ((0,), (1,))
    assert scrub(cluster, "--action=check") == [(8, 1, groups), (20_000, 1, groups)]
    assert scrub(cluster, f"--action=repair {trust}") == []
    assert scrub(cluster, "--action=check") == [] and not cluster.detail().mismatched_sectors
    assert {run(cluster, SUM, name) for name in cluster.daemons} == {before}
    saved = "find /var/lib/mdcluster/ -path '*/overwritten/*'"
    take = f"for f in $({saved}); do grep -ao oops $f; rm $f; done"
    assert "".join(run(cluster, take, name) for name in cluster.daemons).count("oops") >= 2
    ignore_array(cluster)
    run(cluster, f"mdcadm --release data && for d in {paths}; do mdcadm --zero-superblock $d; done")


def test_a_check_and_a_repair_continue_after_a_pause_a_recovery_and_a_stop(cluster):
    paths = "/dev/mapper/d1 /dev/mapper/d2"
    run(cluster, f"mdcadm --sync-speed=max; mdcadm -CR data -l1 -n2 --bitmap-chunk=1M {paths}")
    cluster.until_running("data", *cluster.daemons)
    cluster.until_in_sync()
    # A stop clears the bits of the resync, so that a re-add leaves the damage alone.
    run(cluster, "mdcadm --stop data && mdcadm --assemble data")
    before, start = run(cluster, SUM), superblock(cluster.image("d1")).data_offset_sectors
    for sector in (8, 36_000):
        run(cluster, f"printf oops | dd of=/dev/mapper/d1 seek={start + sector} conv=fsync")

    for action, listed in (("check", [8, 36_000]), ("repair --trust=/dev/mapper/d2", [])):
        run(cluster, f"mdcadm --sync-speed=1K && mdcadm --action={action} data")
        run(cluster, "until mdcadm --why | grep -q pausing; do sleep 0.2; done", cluster.writer())
        run(cluster, "mdcadm --pause data && mdcadm data --fail /dev/mapper/d1")
        run(cluster, "mdcadm --stop data && mdcadm --assemble --run data && mdcadm --resume data")
        assert 8 < cluster.detail().unfinished.position_sectors < 36_000
        run(cluster, "mdcadm --sync-speed=max && mdcadm data --re-add /dev/mapper/d1")
        run(cluster, "mdcadm --wait data || test $? = 1")
        cluster.until_in_sync()
        detail = cluster.detail()
        assert action.startswith(detail.last_check.kind) and detail.mismatched_sectors
        assert [one.start_sectors for one in detail.mismatches] == listed
    assert scrub(cluster, "--action=check") == [] and run(cluster, SUM) == before
    ignore_array(cluster)
    run(cluster, f"mdcadm --release data && for d in {paths}; do mdcadm --zero-superblock $d; done")


def test_arrays_on_one_disk_take_turns_and_all_share_the_total_speed(cluster):
    def syncs():
        arrays = json.loads(run(cluster, "mdcadm --mdstat --json"))["arrays"]
        return {array["name"]: array["sync"] for array in arrays if array["sync"]}

    run(cluster, "mdcadm --sync-speed=max && mdcadm --sync-budget --total-speed=64K")
    cluster.create("one", "d4", "d5")
    cluster.create("two", "d6", "d7")
    cluster.until(lambda: [x["delayed"] for x in syncs().values()] == [False, True], "two waits")
    assert "resync=DELAYED" in run(cluster, "mdcadm --mdstat", "node1")
    run(cluster, "dd if=/dev/urandom of=/dev/md/two bs=1M count=1 oflag=direct")
    run(cluster, "mdcadm --sync-budget --same-disk=parallel")
    cluster.until(lambda: [x["delayed"] for x in syncs().values()] == [False] * 2, "both run")

    left_mib = sum(x["end_sectors"] - x["position_sectors"] for x in syncs().values()) / 2048
    began_s = time.monotonic()
    run(cluster, "mdcadm --sync-budget --total-speed=2M")
    cluster.until(lambda: not syncs(), "both are done")
    print(f"{left_mib / (time.monotonic() - began_s):.2f} MiB/s in all")
    # Each array may be a window or two ahead of its reported position.
    assert time.monotonic() - began_s >= (left_mib - 6) / 2
