"""The roster's rules for admitting peers by their identity, tested without sockets."""

import time

import pytest

from mdcluster.mesh import roster
from mdcluster.mesh.hello import Greeting
from mdcluster.mesh.refusals import MeshRefusal, RefusalReason
from mdcluster.mesh.roster import Link, Peer, PeerSpec, Roster
from tests.unit.mesh.kit import hello, uuid_of


def test_a_copy_of_a_voter_is_not_let_in_under_another_name() -> None:
    """Only the name reveals a clone of an absent node. A rename drops the old name and passes."""
    owners = {uuid_of(2): "n2"}
    known = Roster(Greeting(hello(1), 1), lambda node: owners.get(node, ""), lambda _peer: None)
    copy = Greeting(hello(2, name="n3"), 7)
    for name in ("n2", "n3"):
        known.peers[name] = Peer(PeerSpec(name, (("127.0.0.1", 1),)), 1)
    refused = known.admit(copy, 0, host="127.0.0.1")
    assert isinstance(refused, MeshRefusal) and refused.reason is RefusalReason.DUPLICATE
    assert "'n3' has the identity of 'n2'" in refused.text
    assert isinstance(known.admit(Greeting(hello(2), 7), 0, host="127.0.0.1"), Link)
    del known.peers["n2"]
    assert isinstance(known.admit(copy, 0, host="127.0.0.1"), Link)


def test_a_peer_whose_clusterips_entry_has_changed_is_dialled_anew() -> None:
    """A connection dialled before a reload of clusterips belongs to a peer record that is gone."""
    known = Roster(Greeting(hello(1), 1), lambda _node: "", lambda _peer: None)
    before, now = (Peer(PeerSpec("n2", (("127.0.0.1", port),)), 1) for port in (1, 2))
    known.peers["n2"] = now
    answer = Greeting(hello(2), 7)
    assert isinstance(known.admit(answer, 0, dialled=before.links[0]), MeshRefusal)
    assert known.admit(answer, 0, dialled=now.links[0]) is now.links[0]


def test_a_refusal_is_shown_only_while_it_recurs(monkeypatch: pytest.MonkeyPatch) -> None:
    """The status must stop showing the refusal of a host that has since been switched off."""
    now_s = [1000.0]
    monkeypatch.setattr(time, "monotonic", lambda: now_s[0])
    (link,) = Peer(PeerSpec("b", (("10.0.0.2", 1),)), 1).links
    assert link.status().refusal is None
    refusal = MeshRefusal(RefusalReason.NAME, "node 'b' is not in clusterips")
    for _ in range(3):
        link.record_refusal(refusal)
        now_s[0] += roster.REFUSAL_EXPIRY_S - 1
        assert link.status().refusal is refusal
    now_s[0] += 1
    assert link.status().refusal is None


def test_a_link_local_peer_comes_without_its_zone() -> None:
    peer = Peer(PeerSpec("b", (("fe80::2%eth0", 1), ("10.0.0.2", 1))), 2)
    assert peer.has_address("fe80::2")
    assert peer.has_address("10.0.0.2")
    assert not peer.has_address("fe80::3")
