"""A mirror across two sites under FUA writers: the link is cut, and the boxes have outages."""

import random

import pytest

from tests.vm.cluster.site_loss import HEALTHY, LAB, SitesProof  # noqa: F401 - LAB is for conftest
from tests.vm.cluster.sites import DISK_AT, TwoSiteCluster
from tests.vm.conftest import ROUNDS
from tests.vm.lab import FenceMode

CUTS = 2 if ROUNDS else 20
"""The number of link cuts. All but the first two are marked `long`. A soak repeats only two."""
pytestmark = pytest.mark.kernel("6.12")


@pytest.fixture(scope="module")
def proofs(booted_lab):
    # `proof` seeds it per test.
    return SitesProof(booted_lab, TwoSiteCluster(booted_lab), random.Random())


@pytest.mark.parametrize(
    ("sites", "seconds"),
    [pytest.param(["node2"], 3, id="one-3s"), pytest.param(list(DISK_AT), 60, id="both-60s")],
)
def test_an_outage_fails_no_member(proof, sites, seconds):
    cluster = proof.cluster
    paths = [(host, site) for host in proof.names for site in sites]
    with proof.load() as load:
        load.progress()
        before = {path: cluster.errors(*path) for path in paths}
        proof.lab.each(lambda guest: guest.name in sites and cluster.outage(guest, seconds))
        unaffected = [path for path in paths if cluster.errors(*path) == before[path]]
        assert not unaffected, "the outage did not reach every host"
        load.progress(writes=60)  # These writes take longer than `path_retry_ms`.
    assert [cluster.members(via=name) for name in proof.names] == [HEALTHY] * 2
    assert not any("(F)" in cluster.mdstat(name) for name in proof.names)
    assert proof.verify(load)


@pytest.mark.parametrize(
    "cut", [pytest.param(n, marks=[pytest.mark.long] * (n > 2)) for n in range(1, CUTS + 1)]
)
def test_a_cut_of_the_link_loses_nothing(proof, cut):
    cluster, lab = proof.cluster, proof.lab
    winner, loser = proof.names if cut % 2 else reversed(proof.names)
    proof.make_writer(winner)  # The writer keeps the quorum disk's vote during a split.

    with proof.load() as load:
        load.progress()
        proof.sleep_random(0, 3)
        # The losing host could wrongly acknowledge writes once its requests fail. Keep it powered
        # on until then, as a watchdog or a slow fence agent would.
        lab.fence.mode = FenceMode.FAILS
        lab.network.split([winner], [loser])
        cluster.until(lambda: not cluster.reaches(loser, winner), "iSCSI gives up")
        proof.sleep_random(2, 4)
        load.status(loser)  # This raises if the loser has seen an error or stale data.
        lab.fence.mode = FenceMode.WORKS
        cluster.until(lambda: not lab[loser].alive, f"{loser} is fenced")
        cluster.forget_node(loser)
        load.forget_node(loser)
        cluster.until(
            lambda: proof.in_sync_members() == [DISK_AT[winner]], "the far member is failed"
        )
        load.progress()

    lab.network.heal()
    cluster.boot_and_start(loser)
    load.verify([lab.image(DISK_AT[winner])])
    proof.until_recovered()
    assert proof.verify(load)
