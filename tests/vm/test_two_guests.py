"""Faults under verified I/O on two guests with a quorum disk. The random sample has one of them."""

import random

import pytest

from mdcluster.control.verbs import Verb
from tests.vm.cluster import quorum_disk
from tests.vm.cluster.proof import Proof

LAB = quorum_disk.LAB


@pytest.fixture(scope="module")
def proofs(booted_lab):
    cluster = quorum_disk.WithQuorumDisk(booted_lab)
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
