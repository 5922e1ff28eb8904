"""Fencing by reservations over NVMe/TCP. Linux's target supports reservations since 6.13."""

import pytest

from tests.vm.cluster import reserved
from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.cluster.nvme import CONNECT, EXPORT
from tests.vm.lab.kernels import NEWEST

LAB = reserved.LAB
pytestmark = pytest.mark.long


class Cluster(VmCluster):
    def _fencing(self):
        return reserved.FENCING


@pytest.fixture(scope="module")
def kernel():
    return NEWEST


@pytest.fixture
def cluster(lab):
    target = lab.guests[-1]
    made = Cluster(lab.without(target.name), reserved.SETTINGS)
    words = target.address, *reserved.MEMBERS
    target.run(["sh", "-ec", EXPORT, *words], timeout_s=TIMEOUT_S)
    made.lab.each(lambda guest: guest.run(["sh", "-ec", CONNECT, *words], timeout_s=TIMEOUT_S))
    yield made
    print(made.logs(60), target.run("dmesg | tail -n 30").out)


def test_forgotten_keys_and_a_frozen_writer(cluster):
    proof = reserved.ReservationProof(cluster)
    proof.start()
    with proof.load(pause_ms=100) as load:
        load.progress()
        proof.clear_keys()
        load.progress()
        frozen = proof.freeze_the_writer(load)
    proof.thaw_and_assert_fenced(*frozen)
    assert proof.verify(load)
