"""A mirror across two sites under FUA writers: the link is cut, and the boxes have outages."""

import random

import pytest

from mdcluster.control.client import RefusedError
from mdcluster.control.verbs import NodeArgs, Verb
from tests.blocks import spread
from tests.vm.cluster.load import Load
from tests.vm.cluster.proof import BLOCKS, Proof
from tests.vm.cluster.sites import ATTACH, DISK_AT, Sites
from tests.vm.conftest import ROUNDS
from tests.vm.lab import Disk, Mood

LAB = {
    "nodes": 2,
    "disks": (Disk("d1", 24), Disk("d2", 24), Disk("quorum", 256)),
    "attach": ATTACH,
}
CUTS = 2 if ROUNDS else 20
"""All but the first two are marked `long`. A soak repeats those two."""
HEALTHY = {"d1": "in_sync", "d2": "in_sync"}
pytestmark = pytest.mark.kernel("6.12")


class SitesProof(Proof):
    def _make(self):
        """With small bitmap chunks, many writes are the first to their chunk."""
        self._contents += 1
        self.cluster.create("data", *HEALTHY, options="--assume-clean --bitmap-chunk=64K")
        self.blocks = spread(BLOCKS, self.cluster.detail().array_sectors // 8, 2, seed=1)

    def load(self):
        return Load(self.lab.guests, self.blocks, "/persist/known", pause_ms=150, fua=True)


@pytest.fixture(scope="module")
def proofs(booted_lab):
    return SitesProof(booted_lab, Sites(booted_lab), random.Random())  # `proof` seeds it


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
        load.progress(writes=60)  # for longer than path_retry_ms
    assert [cluster.members(via=name) for name in proof.names] == [HEALTHY] * 2
    assert not any("(F)" in cluster.mdstat(name) for name in proof.names)
    assert proof.verify(load)


@pytest.mark.parametrize(
    "cut", [pytest.param(n, marks=[pytest.mark.long] * (n > 2)) for n in range(1, CUTS + 1)]
)
def test_a_cut_of_the_link_loses_nothing(proof, cut):
    cluster, lab = proof.cluster, proof.lab
    winner, loser = proof.names if cut % 2 else reversed(proof.names)
    if cluster.writer() != winner:  # the writer keeps the quorum disk's vote
        cluster.client(loser).call(Verb.TRANSFER, NodeArgs(cluster.proposal(), winner))
        cluster.writer(not_=loser)
    cluster.until_all_vote()

    with proof.load() as load:
        load.progress()
        proof.a_while(0, 3)
        # The danger is what the losing host acknowledges once its requests fail, so it stays on
        # until then, as it would with a watchdog or a slow agent.
        lab.fence.mood = Mood.FAILS
        lab.network.split([winner], [loser])
        cluster.until(lambda: not cluster.reaches(loser, winner), "iSCSI gives up")
        proof.a_while(2, 4)
        load.status(loser)  # it has seen no error and no stale data
        lab.fence.mood = Mood.WORKS
        cluster.until(lambda: not lab[loser].alive, f"{loser} is fenced")
        cluster.gone(loser)
        load.gone(loser)
        cluster.until(lambda: proof.members() == [DISK_AT[winner]], "the far member is failed")
        load.progress()

    lab.network.heal()
    cluster.come_back(loser)
    load.verify([lab.image(DISK_AT[winner])])
    bring_back(proof, winner, loser)
    assert proof.verify(load)


def bring_back(proof, winner, loser):
    """The administrator's part, once the lost site runs again."""
    cluster, disk = proof.cluster, DISK_AT[loser]
    cluster.until(lambda: cluster.reaches(winner, loser), "iSCSI reconnects")
    cluster.until_running("data", winner, loser)
    cluster.until_in_sync()
    try:
        cluster.change(Verb.READD, disk)
    except RefusedError as refusal:  # the lost host's bitmap may be incomplete
        print(refusal)
        cluster.change(Verb.REMOVE, disk)
        cluster.change(Verb.ADD, disk)
    cluster.until(lambda: cluster.members() == HEALTHY, "the member has recovered")
    cluster.until_in_sync()
