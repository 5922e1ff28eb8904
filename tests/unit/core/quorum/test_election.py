"""A candidate that becomes ineligible. `tests/scenarios` and `tests/sim` test other elections."""

from collections.abc import Callable

import pytest

from mdcluster.core.config import NodeConfig, StoredState
from mdcluster.core.effects import Effect, Send
from mdcluster.core.events import (
    Event,
    NodeSpec,
    PeerUp,
    PersistFailed,
    RangeSuspended,
    Received,
    Tick,
)
from mdcluster.core.messages import PreVoteReply, Vote
from mdcluster.core.model.cluster import ClusterState, Entry, HardState, Voter
from mdcluster.core.model.ids import CLUSTER_KEY, ArrayId, CommitVersion, Incarnation, NodeId
from mdcluster.core.node import Node
from tests.timings import short_timing
from tests.unit.mesh.kit import uuid_of

A, B, C = (Incarnation(NodeId(uuid_of(number)), "boot") for number in (1, 2, 3))
NAMES = {"a": A, "b": B, "c": C}
VOTERS = tuple(Voter(name, incarnation.node, 100) for name, incarnation in NAMES.items())
CLUSTER = Entry(CLUSTER_KEY, CommitVersion(5, 2), ClusterState(uuid_of(90), "test", VOTERS), ())


class Candidate:
    """Node a of a three-node cluster, as a pre-candidate in term 5."""

    def __init__(self) -> None:
        self.now_ms = 1000
        lines = tuple(NodeSpec(name, False, 100) for name in NAMES)
        config = NodeConfig(
            A,
            "a",
            short_timing(),
            seed=7,
            node_specs=lines,
            clusterips_digest="file",
            cluster_name="test",
        )
        stored = StoredState(HardState(5, None), (CLUSTER,))
        self.node = Node(config, stored, self.now_ms)
        self.node.start()
        for name in "bc":
            self.step(PeerUp(NAMES[name], name, 1))
        while self.node.role != "pre-candidate":
            self.now_ms += 10
            self.step(Tick())

    def step(self, event: Event) -> list[Effect]:
        return self.node.step(event, self.now_ms)


def hung_event() -> Event:
    return RangeSuspended(ArrayId(uuid_of(80)), 0, 1, False, "no answer", True)


@pytest.mark.parametrize("broken", [hung_event, lambda: PersistFailed("no space")])
def test_a_candidate_that_becomes_ineligible_does_not_win(
    broken: Callable[[], Event],
) -> None:
    """The candidate breaks after a peer's vote has arrived, but before its own vote is stored."""
    for late in (False, True):
        candidate = Candidate()
        effects = candidate.step(Received(B, PreVoteReply(5, True, "")))
        (own,) = (e.message for e in effects if isinstance(e, Send) and e.to == A.node)
        candidate.step(Received(B, Vote(6, True, "", (CLUSTER,), ())))
        assert candidate.node.role == "candidate"
        if late:
            candidate.step(broken())
        candidate.step(Received(A, own))
        assert (candidate.node.role == "writer") is not late
