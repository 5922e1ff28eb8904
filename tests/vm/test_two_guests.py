"""Faults under verified I/O on two guests with a quorum disk. `make vm-smoke` runs one of them."""

import random

import pytest

from mdcluster.control.verbs import Verb
from mdcluster.witness.initialize import initialize
from tests.vm.cluster.harness import VmCluster
from tests.vm.cluster.proof import Proof
from tests.vm.lab import Disk

LAB = {"nodes": 2, "disks": (Disk("d1", 24), Disk("d2", 24), Disk("quorum", 256))}
pytestmark = pytest.mark.fixed


class WithQuorumDisk(VmCluster):
    def start_all(self):
        initialize(str(self.image("quorum")))
        writer = super().start_all()
        self.until(lambda: getattr(self.status(writer).witness, "votes", 0), "the witness votes")
        return writer


@pytest.fixture(scope="module")
def proofs(booted_lab):
    cluster = WithQuorumDisk(booted_lab, '[quorum]\ndisk = "/dev/mapper/quorum"\n')
    return Proof(booted_lab, cluster, random.Random())  # `proof` seeds the generator per test.


def test_a_member_fails_on_one_host(proof):
    cluster = proof.cluster
    proof.until_in_sync()
    disk, name = proof.rng.choice(proof.in_sync_members()), proof.rng.choice(proof.names)
    with proof.load() as load:
        load.progress()
        proof.fail_data_writes(name, disk)
        cluster.until(lambda: cluster.members().get(disk) == "faulty", f"{disk} is failed")
        load.progress()
        proof.lab[name].disks[disk].heal()
        cluster.change(Verb.READD, disk)
        cluster.until_in_sync()
        load.progress()
    assert proof.verify(load)


@pytest.mark.parametrize("role", ["writer", "follower"])
def test_a_host_loses_power(proof, role):
    cluster = proof.cluster
    proof.until_in_sync()
    with proof.load() as load:
        load.progress()
        writer = cluster.writer()
        dead = writer if role == "writer" else proof.others(writer)[0]
        (survivor,) = proof.others(dead)
        proof.sleep_random()
        cluster.power_cut(dead)
        load.forget_node(dead)
        cluster.until_running("data", survivor)
        load.progress(survivor)
        cluster.until_in_sync()
    assert proof.verify(load)
