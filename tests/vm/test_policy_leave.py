"""With `local_fault = "leave"`, a node that alone cannot write a member leaves the array."""

import pytest

from tests.vm.cluster.proof import Proof
from tests.vm.lab import Disk

LAB = {"nodes": 3, "disks": tuple(Disk(f"d{number}", 24) for number in range(1, 3))}
CLUSTER = {"policy": "leave"}
SIZE_SECTORS = 24 * 2048
DATA_START_SECTOR = SIZE_SECTORS - 38912
"""The first sector of a member's data area, which extends to the end of the disk."""

pytestmark = pytest.mark.kernel("6.1")


def test_node_that_cannot_write_a_member_leaves(proof: Proof) -> None:
    """The error gate queues the failed write, so the node's clients wait until the power cut."""
    cluster = proof.cluster
    proof.until_in_sync()
    name = proof.rng.choice(proof.names)
    left = proof.others(name)
    with proof.load() as load:
        load.progress()
        disk = proof.lab[name].disks[proof.rng.choice(proof.in_sync_members())]
        disk.fail_range(DATA_START_SECTOR, SIZE_SECTORS, reads=False)  # Bitmap writes still work.
        cluster.until(lambda: bool(cluster.events(name, "array_left")), f"{name} leaves")
        load.progress(*left)
        assert proof.in_sync_members() == ["d1", "d2"], "the member went"
        load.forget_node(name)
        cluster.power_cut(name)
        cluster.until_running("data", *left)
        load.progress(*left)
        assert proof.in_sync_members() == ["d1", "d2"], "the member went"
        proof.reboot_and_rejoin(name, load=load)
        cluster.until_in_sync()
        load.progress()
    assert proof.verify(load)
