"""Fencing by watchdog: a host is reset when its daemon is frozen or cut off."""

import pytest

from tests.vm.cluster.proof import Proof
from tests.vm.lab import Disk

LAB = {"nodes": 3, "disks": tuple(Disk(f"d{number}", 24) for number in range(1, 3))}
CLUSTER = {"watchdog_ms": 12_000}
RESET_S = 60.0
"""This covers `io_lease_ms + grace_ms + watchdog_ms`, the kernel's last feed, and slow guests."""

pytestmark = pytest.mark.kernel("6.12")


def fence_methods(proof: Proof, names: list[str]) -> list[str]:
    """Return the fencing methods in the `node_fenced` events that these nodes have logged."""
    return [event["how"] for name in names for event in proof.cluster.events(name, "node_fenced")]


def test_frozen_daemon_is_reset_with_its_host(proof: Proof) -> None:
    """The kernel keeps copying and writing until the reset, so the takeover must wait for it."""
    cluster = proof.cluster
    proof.recreate_array(paused=True)
    with proof.load() as load:
        load.progress()
        proof.resume_to_mid_sync()
        frozen = cluster.writer()
        left = proof.others(frozen)
        load.forget_node(frozen)
        cluster.freeze(frozen)
        proof.lab[frozen].wait_dead(RESET_S)
        cluster.forget_node(frozen)
        assert not fence_methods(proof, left), "others went on before it was reset"
        cluster.writer(left)
        cluster.until_running("data", *left)
        assert ["its watchdog has reset it" in how for how in fence_methods(proof, left)] == [True]
        load.progress(*left)
        proof.reboot_and_rejoin(frozen, load=load)
        load.progress()
        cluster.until_in_sync()
    assert proof.verify(load)


@pytest.mark.long
def test_host_that_is_cut_off_is_reset(proof: Proof) -> None:
    """Without a lease, the host stops feeding its watchdog. It counts as fenced after the reset."""
    cluster = proof.cluster
    proof.until_in_sync()
    with proof.load() as load:
        load.progress()
        before = fence_methods(proof, proof.names)
        cut = proof.rng.choice(proof.names)
        left = proof.others(cut)
        load.forget_node(cut)
        proof.lab.network.isolate(cut)
        proof.lab[cut].wait_dead(RESET_S)
        cluster.forget_node(cut)
        assert not set(fence_methods(proof, left)) - set(before), (
            "others went on before it was reset"
        )
        cluster.until_running("data", *left)
        load.progress(*left)
        proof.lab.network.heal()
        proof.reboot_and_rejoin(cut, load=load)
        load.progress()
        cluster.until_in_sync()
    assert proof.verify(load)
