"""A dying disk that hangs beyond every deadline, until the kernel times its commands out.
Writes to the array must wait for the disk, as on a single host, and no node may be fenced.
"""

import pytest

from mdcluster.control.client import RefusedError
from mdcluster.control.verbs import Verb
from tests.vm.cluster.proof import ARRAY, Proof
from tests.vm.lab import Disk, Guest

LAB = {"nodes": 3, "disks": tuple(Disk(f"d{number}", 24) for number in range(1, 4))}
HANG_S = 15.0
"""This exceeds the time that the core waits for an unresponsive node whose disks work."""
only = pytest.mark.kernel


def time_out_in_turn(proof: Proof, disk: str, names: list[str]) -> None:
    """Fail the hung writes on one guest at a time, because each kernel has its own timeouts."""
    for name in names:
        proof.sleep_random(HANG_S, HANG_S)
        proof.lab[name].disks[disk].fail_hung_writes()


def is_faulty(guest: Guest) -> bool:
    """Whether md on this guest has marked a member faulty."""
    return "faulty" in guest.run(f"cat /sys/block/md_{ARRAY}/md/dev-*/state").out


def assert_all_live(proof: Proof) -> None:
    asked = [one for one in proof.lab.fence.requests if one.action != "status"]
    assert not asked, "a node was fenced for a disk"
    assert len(proof.cluster.detail().running) == len(proof.names)


@pytest.mark.parametrize(
    "when",
    [
        pytest.param("in sync", marks=only("6.12")),
        pytest.param("in a resync", marks=only("6.12")),
        pytest.param("in a resync of a raid10", marks=only("6.1")),
    ],
)
def test_a_hung_disk_finally_fails_without_fencing(proof: Proof, when: str) -> None:
    """The hung writes fail on one node first. Each other node waits for its own writes.

    The load does not read, because reads could briefly be stale (`RISKS.md`). That time
    is short: all nodes drop the disk as soon as one node does, even where it still hangs.
    """
    cluster = proof.cluster
    if when == "in sync":
        proof.until_in_sync()
    else:
        proof.recreate_array(paused=True, level=10 if "raid10" in when else 1)
    names = proof.rng.sample(proof.names, len(proof.names))
    with proof.load(write_only=True) as load:
        load.progress()
        if when != "in sync":
            proof.resume_to_mid_sync()
        for guest in proof.lab.guests:
            guest.disks["d2"].hang_writes()
        if when == "in sync" and "6.1" not in [kernel.series for kernel in proof.lab.kernels]:
            with pytest.raises(RefusedError, match=r"d2 does not answer"):
                cluster.change(Verb.ADD, "d3")
        time_out_in_turn(proof, "d2", names[:1])
        if when == "in sync":
            guests = [proof.lab[name] for name in names]
            cluster.until(lambda: all(map(is_faulty, guests)), "all have ended its use")
        time_out_in_turn(proof, "d2", names[1:])
        cluster.until(lambda: cluster.members().get("d2") == "faulty", "d2 is failed")
        load.progress()
        assert_all_live(proof)
        for guest in proof.lab.guests:
            guest.disks["d2"].heal()
        cluster.change(Verb.REMOVE, "d2")
        cluster.change(Verb.ADD, "d2")
        cluster.until_in_sync()
        load.progress()
    assert_all_live(proof)
    assert proof.verify(load)
