"""Helpers and the contract test that the witness back ends share."""

import random
from dataclasses import replace

from mdcluster.core.effects import AccessWitness
from mdcluster.core.model.cluster import ClusterState, Entry, Voter
from mdcluster.core.model.ids import ARRAYS_PER_MESSAGE_MAX, CLUSTER_KEY, CommitVersion
from mdcluster.core.model.witness import WitnessRecord, WitnessSnapshot
from tests.support import largest_array
from tests.support.largest_cluster import cluster_entry


def snapshot(term, seq=2):
    cluster = ClusterState("c", "test", (Voter("a", "a"), Voter("b", "b")))
    return WitnessSnapshot(term, (Entry(CLUSTER_KEY, CommitVersion(term, seq), cluster),), ())


def largest_snapshot():
    rng = random.Random(1)
    entries = [
        Entry(
            largest_array.uuid(n),
            largest_array.VERSION,
            largest_array.array(n),
            largest_array.RECENT,
        )
        for n in range(ARRAYS_PER_MESSAGE_MAX)
    ]
    noisy = (
        replace(e, recent_proposals=tuple(rng.randbytes(64).hex() for _ in e.recent_proposals))
        for e in (cluster_entry(), *entries)
    )
    return WitnessSnapshot(1, tuple(noisy), ())


def write(client, node, term, commits=None):
    record = WitnessRecord(node, node, term, 500, 0)
    return client.access(AccessWitness(client.id or client.read().id, record, commits, True))


def read(client):
    return client.access(AccessWitness(client.id or client.read().id, None, None, True))


def terms(accessed):
    return {record.node: record.term for record in accessed.records}


def poke(path, offset, data):
    with open(path, "r+b") as file:
        file.seek(offset)
        file.write(data)


def before_write(client, number, act):
    real, calls = client.backend._write, []

    def intercepted(offset, data):
        calls.append(offset)
        if len(calls) == number:
            act(offset, data)
        real(offset, data)

    client.backend._write = intercepted


def check_witness_contract(connect):
    """Check the contract that the core relies on. Each `connect()` simulates a daemon restart."""
    assert (read(connect()).records, read(connect()).snapshot) == ((), None)
    largest = largest_snapshot()
    assert write(connect(), "a", 1, largest).snapshot == largest
    write(connect(), "b", 3, snapshot(3))
    late = write(connect(), "a", 1, snapshot(1, 8))
    assert (terms(late), late.snapshot) == ({"a": 1, "b": 3}, snapshot(3))
    assert write(connect(), "b", 5).snapshot == snapshot(3), "a promise keeps the commits"
    assert terms(write(connect(), "b", 4)) == {"a": 1, "b": 5}, "a promise never goes back"
