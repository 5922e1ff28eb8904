"""With the shipped timings, load causes no election and a short network cut causes no fencing."""

import time

import pytest

from mdcluster.control.verbs import Verb
from tests.vm.lab import Disk

LAB = {"nodes": 3, "disks": tuple(Disk(f"d{number}", 13) for number in range(1, 4))}
CUT_S = 5


@pytest.mark.kernel("6.1")
def test_load_causes_no_election_and_a_short_cut_no_fence(proof):
    cluster = proof.cluster
    writer = cluster.writer()
    term = cluster.status(writer).term
    print(f"array created in term {term}")
    with proof.load() as load:
        load.progress()
        cluster.until_in_sync()
        cluster.change(Verb.FAIL, "d2")
        cluster.change(Verb.REMOVE, "d2")
        proof.write_noise("d3")
        cluster.change(Verb.ADD, "d3")
        cluster.until_in_sync()
        load.progress()
        assert cluster.status(writer).term == term
        print("recovered under load in the same term")

        for names in (proof.others(writer)[:1], [writer], proof.names):
            end_s = time.monotonic() + CUT_S
            for name in names:
                proof.lab.network.isolate(name)
            time.sleep(max(end_s - time.monotonic(), 0))
            proof.lab.network.heal()
            heir = cluster.writer(limit_s=30)
            load.progress()
            print(f"{names} cut off; now term {cluster.status(heir).term}")
        assert not [event for name in proof.names for event in cluster.events(name, "node_fenced")]
    assert proof.verify(load)
