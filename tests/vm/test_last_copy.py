"""The kernel driver with an overwritten member, and with a writer that does not run the array."""

import pytest

from mdcluster.control.arrays import Health
from tests.cluster.support.images import assert_identical, superblock
from tests.vm.cluster.commands import D1, D3, PATH, mdcadm, run, until_all_show
from tests.vm.lab import Disk

pytestmark = pytest.mark.kernel("6.12")

LAB = {"nodes": 3, "disks": tuple(Disk(f"d{number}", 24) for number in range(1, 4))}
CLUSTER = {"settings": ""}
SUM = f"dd if={PATH} bs=1M iflag=direct status=none | md5sum"


def test_an_overwritten_member_is_failed_and_never_copied(proof):
    cluster, lab = proof.cluster, proof.lab
    proof.until_in_sync()
    writer = cluster.writer()
    culprit = proof.others(writer)[0]
    before = lab[writer].run(SUM).out
    run(proof, culprit, f"dd if=/dev/zero of={D1} bs=1M count=12 oflag=direct")
    took_s = cluster.until(lambda: proof.in_sync_members() == ["d2"], "d1 is failed")
    print(f"failed after {took_s:.1f} s")
    until_all_show(proof, "[2/1] [_U]")
    assert [guest.run(SUM).out for guest in lab.guests] == [before] * 3
    assert cluster.detail().health is Health.DEGRADED
    told = [one["why"] for name in proof.names for one in cluster.events(name, "member_failed")]
    assert any("overwritten outside the cluster" in why for why in told), told
    assert not any(cluster.image("d1").read_bytes()[: 12 << 20]), "it has a new superblock"

    run(proof, culprit, f"mdcadm {PATH} --add {D1} 2>&1 | grep 'is a member of array'")
    mdcadm(proof, f"{PATH} --remove {D1}")
    run(proof, culprit, f"mdcadm {PATH} --re-add {D1}", 1)
    mdcadm(proof, f"{PATH} --add {D1}")
    assert_identical([cluster.image("d1"), cluster.image("d2")])
    assert lab[culprit].run(SUM).out == before


def test_a_writer_without_the_array_still_needs_paths_and_fencing(proof):
    cluster, lab = proof.cluster, proof.lab
    proof.until_in_sync()
    writer = cluster.writer()
    owner, idle = proof.others(writer)
    run(proof, owner, f"mdcadm --exclusive {PATH}")

    # The writer cannot record the failure of d1, because it has no path to d2.
    lab[writer].disks["d2"].fail()
    run(proof, owner, f"mdcadm {PATH} --fail {D1}")
    run(proof, owner, f"printf later | dd of={PATH} conv=fsync")
    assert superblock(cluster.image("d2")).events > superblock(cluster.image("d1")).events
    lab[writer].disks["d2"].heal()

    # A stalled writer could still write to d3, so it is fenced before d3 gets data.
    if cluster.writer() != idle:
        run(proof, owner, f"mdcadm --transfer {idle}")
    assert cluster.writer() == idle
    cluster.freeze(idle)
    cluster.writer(among=[owner, writer], other_than=idle)
    assert lab[idle].alive
    run(proof, owner, f"mdcadm {PATH} --add {D3}")
    assert not lab[idle].alive
    cluster.forget_node(idle)
    cluster.until_in_sync()
    assert proof.in_sync_members() == ["d2", "d3"]
    assert_identical([cluster.image("d2"), cluster.image("d3")])
