"""Compatibility with the etcd keys and --continue-without marks that earlier releases stored.

`tests/fixtures/record_two_nodes.py` describes how the fixtures were recorded.
"""

import json
import shutil
import subprocess
from base64 import b64decode
from dataclasses import replace
from pathlib import Path

import pytest

from mdcluster.core.model.cluster import Entry
from mdcluster.core.model.ids import CLUSTER_KEY, CommitVersion
from mdcluster.members.records import ENTRY_CODEC
from mdcluster.members.survivor import has_newer_commit
from mdcluster.metadata.scan import read_member
from mdcluster.runtime.journal.store import Store
from mdcluster.witness.client import CODEC
from tests.cluster.support.two_nodes import TwoNodeCluster, mdcadm
from tests.etcd import Etcd
from tests.support.etcd_witness import connect
from tests.unit.witness import kit

pytestmark = pytest.mark.cluster

FIXTURES = Path(__file__).parents[1] / "fixtures"


@pytest.fixture(
    params=[
        "227e223",
        *(pytest.param(x, marks=pytest.mark.soak) for x in ("fc30869", "aeb0b32d", "a8d0b702")),
        "4af4c283",
        "f248598c",
        "4fb6613c",
    ]
)
def recorded(request, tmp_path):
    archive = FIXTURES / request.param / "two-nodes.tar.xz"
    subprocess.run(["tar", "-xof", archive, "-C", tmp_path], check=True)
    for state in tmp_path.glob("*/*/state"):
        state.chmod(0o700)
    return tmp_path


def journal(node):
    """Return the term and the entries, by key, from the journal of a recorded node."""
    store = Store.open(node / "state", fresh=False)
    store.close()
    return store.contents.hard_state.term, {
        key: r.entry for key, r in store.contents.entries.items()
    }


def test_the_keys_in_etcd_are_the_same_witness_with_all_commits(recorded, monkeypatch):
    dump = json.loads((recorded / "etcd/keys.json").read_text())
    (term_a, _), (term_b, entries) = (journal(recorded / "etcd" / name) for name in "ab")
    cluster = entries[CLUSTER_KEY].state
    a, b = (cluster.voter_named(name).node for name in "ab")
    with Etcd(recorded / "server") as etcd:
        client = connect(etcd.url, cluster=cluster.uuid)
        post = client.backend._post
        for item in dump["kvs"]:
            post("kv/put", {"key": item["key"], "value": item["value"]})

        def from_the_recorded_server(*args, **options):
            """Fake the recorded etcd cluster ID, which is port-dependent and in the witness ID."""
            return post(*args, **options) | {"header": dump["header"]}

        monkeypatch.setattr(client.backend, "_post", from_the_recorded_server)
        contents, accessed = client.read(), kit.read(client)
        assert contents.id == cluster.witness.id
        assert kit.terms(accessed) == {a: term_a, b: term_b}
        assert accessed.snapshot.term == term_b > term_a
        assert {entry.key: entry for entry in accessed.snapshot.entries} == entries
        values = {b64decode(item["value"]) for item in dump["kvs"]}
        assert {CODEC.encode(register) for register in contents.registers.values()} <= values

        after = kit.write(client, a, term_b + 1)
        assert kit.terms(after) == {a: term_b + 1, b: term_b}
        assert after.snapshot == accessed.snapshot


def test_the_marks_of_continue_without_hold_back_only_the_other_node(recorded):
    (term_a, _), (term_b, entries) = (journal(recorded / "marks" / name) for name in "ab")
    cluster = entries[CLUSTER_KEY]
    a, b = (cluster.state.voter_named(name).node for name in "ab")
    for image, terms in (("m0", [term_a + 1]), ("m1", [term_a + 1, term_b + 1])):
        member = read_member(str(recorded / "marks/images" / image))
        assert not member.all_problems
        marks = [record for ring in member.rings for record in ring.records_of("cluster")]
        assert sorted((str(m.node_uuid), m.term, m.seq) for m in marks) == [
            (b, t, 0) for t in terms
        ]
        for mark in marks:
            entry = ENTRY_CODEC.decode_as(Entry, mark.payload)
            state = replace(entry.state, writers=cluster.state.writers)  # Each term changes these.
            assert (entry.version, state) == (CommitVersion(mark.term, 0), cluster.state)
    # When both nodes know every commit, only b's last mark stops a from continuing.
    path = str(recorded / "marks/images/m1")
    assert (has_newer_commit(path, entries, a), has_newer_commit(path, entries, b)) == (True, False)


def test_upgraded_daemons_let_only_the_marked_node_continue(recorded):
    base = recorded / "upgraded"
    base.mkdir()
    with TwoNodeCluster(base, 2) as cluster:
        shutil.copytree(recorded / "marks", base, dirs_exist_ok=True)
        for name, other, outcome in (("a", "b", "conflict"), ("b", "a", "done")):
            daemon = cluster[name]
            daemon.start()
            cluster.until_no_writer(daemon, f"--continue-without {other}")
            (result,) = mdcadm(daemon, "--continue-without", other)["results"]
            assert (result.get("code") or result["state"]) == outcome
            if outcome != "done":
                daemon.kill()
        cluster.rejoin(cluster["a"])
        address = f"nbd+unix:///?socket={cluster['a'].nbd_socket('r')}"
        subprocess.run(["qemu-io", "-fraw", "-cread -P 0x5a 0 64k", address], check=True)
