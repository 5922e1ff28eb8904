"""One of two sites is lost under FUA writes, and recovers with no manual step except a reboot."""

import random

import pytest

from tests.vm.cluster.site_loss import LAB, SitesProof  # noqa: F401 - LAB is for conftest
from tests.vm.cluster.sites import TwoSiteCluster

pytestmark = pytest.mark.kernel("6.12")
ROUNDS = [pytest.param(n, marks=[pytest.mark.long] * (n > 2)) for n in range(1, 6)]


@pytest.fixture(scope="module", params=["reservations", "watchdog"])
def proofs(booted_lab, request):
    """One cluster per fencing method. The watchdog cluster has no sites in its settings."""
    cluster = TwoSiteCluster(booted_lab, request.param, named=request.param == "reservations")
    yield SitesProof(booted_lab, cluster, random.Random())
    booted_lab.reset()


def sites_in_turn(proof, number):
    return proof.names if number % 2 else proof.names[::-1]


def check(outcome):
    print(outcome)
    assert outcome.written_fraction < 0.7, "the member has had a full recovery"


@pytest.mark.parametrize("number", ROUNDS)
def test_a_site_loses_power(proof, number):
    winner, loser = sites_in_turn(proof, number)
    proof.make_writer(winner if number in (2, 3) else loser)
    check(proof.lose_site(winner, power=True))


@pytest.mark.parametrize("number", ROUNDS)
def test_the_link_is_cut(proof, number):
    winner, _ = sites_in_turn(proof, number)
    proof.make_writer(winner)
    check(proof.lose_site(winner, power=False))


@pytest.mark.parametrize("number", ROUNDS)
def test_the_storage_link_is_cut(proof, number):
    winner, _ = sites_in_turn(proof, number)
    proof.make_writer(winner)
    check(proof.cut_storage_link(winner))


def test_a_path_failover_on_the_witness_costs_no_election(proof):
    proof.make_writer("node1")
    proof.stall_the_witness("node1", 10)


WITH_NAMES = pytest.mark.parametrize("proofs", ["reservations"], indirect=True)


@WITH_NAMES
def test_reads_use_the_local_site(proof):
    proof.until_recovered()
    proof.cluster.until(
        lambda: [*map(proof.write_mostly_disks, proof.names)] == [["d2"], ["d1"]], "at home"
    )


@WITH_NAMES
def test_the_daemon_is_killed_during_a_site_loss(proof):
    proof.make_writer("node1")
    proof.lose_site_and_daemon("node2")


@WITH_NAMES
def test_a_raid10_loses_its_first_copies(proof):
    proof.recreate_array(level=10)
    proof.make_writer("node1")
    proof.lose_site("node2", power=True)
    proof.recreate_array(level=1)
