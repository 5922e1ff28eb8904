"""Clusters with more than 64 arrays: split votes, an idle writer's load, and capacity limits."""

from dataclasses import replace

import pytest

from mdcluster.core.events import ClusteripsChanged, NodeSpec, Received, Tick, WitnessConfigured
from mdcluster.core.messages import HeartbeatAck, RequestVote, UnblockWrites, Vote
from mdcluster.core.model.changes import (
    AddVoter,
    BumpEventCount,
    ForgetArray,
    SetWitness,
)
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.ids import ARRAYS_MAX, CommitVersion
from mdcluster.core.quorum import vote_parts
from mdcluster.core.rules.cluster import capacity
from mdcluster.core.rules.cluster.voters import forget_array
from mdcluster.core.writer.reconciler import Reconciler
from mdcluster.core.writer.term import SUPERBLOCK_REFRESH_MS
from tests.support.writer_world import (
    CREATE,
    ELECTED_MS,
    INCARNATIONS,
    WITNESS,
    LargeWorld,
    elected,
)


@pytest.mark.parametrize("planted", [False, True])
def test_a_commit_in_the_last_part_of_a_vote_survives(planted, monkeypatch):
    if planted:
        monkeypatch.setattr(vote_parts, "is_complete", lambda _: True)
    world = LargeWorld(150, peers_vote=False)
    world.run(ELECTED_MS)
    world.drain()
    *others, last = world.entries
    newer = replace(last, version=CommitVersion(1, 4), state=replace(last.state, paused_since_s=7))
    term, on_members = world.node.stable_state.term, ((last.key, newer.version),)
    first, second, third = vote_parts.split(Vote(term, True, "", (*others, newer), on_members))
    stale = replace(third, entries=(*third.entries[:-1], last))
    world.step(Received(INCARNATIONS[2], stale))  # another voter's part does not complete this vote
    for part in (second, first, second, third):
        world.step(Received(INCARNATIONS[1], part))
    assert world.node.election.is_writer
    assert world.node.stable_state.array(last.key).paused_since_s == (0 if planted else 7)
    assert planted or world.node.stable_state.version_on_members(last.key) == newer.version


@pytest.mark.parametrize(("arrays", "totals"), [(64, [0]), (150, [151] * 3)])
def test_a_voter_splits_only_a_large_vote(arrays, totals):
    world = LargeWorld(arrays)
    world.drain()
    world.now_ms = ELECTED_MS
    votes = world.messages_sent_on(Vote, Received(INCARNATIONS[1], RequestVote(2, "lines", 0)))
    assert [vote.total_entries for vote in votes if vote.granted] == totals
    assert {entry for vote in votes for entry in vote.entries} == set(world.entries)


def test_an_idle_writer_reconciles_an_array_only_for_its_refresh(monkeypatch):
    world, tended, tend = elected(100), [], Reconciler._reconcile_array
    monkeypatch.setattr(Reconciler, "_reconcile_array", lambda *args: tended.append(tend(*args)))
    world.committed.clear()
    world.run(ELECTED_MS + SUPERBLOCK_REFRESH_MS + 4000)
    assert {key for _, key in world.committed} == {"r000"}
    assert len(tended) <= 2


def test_a_lagging_node_gets_the_latest_unblock_messages_and_then_all():
    world = elected(100)
    world.node.term.commits.propose_internal(BumpEventCount("r007"))
    behind = Received(INCARNATIONS[1], HeartbeatAck(world.node.stable_state.term, 0, 0, 1, "lines"))
    world.step(Tick())
    world.drain()
    assert [msg.key for msg in world.messages_sent_on(UnblockWrites, behind)] == ["r007"]
    world.now_ms += 1000
    assert len(world.messages_sent_on(UnblockWrites, behind)) == 101


def test_array_65_needs_no_stored_level():
    assert not elected(64, level=3).refusal(CREATE)


def test_a_witness_and_array_65_exclude_each_other_below_level_7():
    world = elected(64, level=6)
    world.node.term.commits.propose_internal(SetWitness(WITNESS))  # proposed, but not yet committed
    assert "with a witness can have at most 64 arrays" in str(world.refusal(CREATE))
    world = elected(65, level=6)
    assert "at most 64 arrays" in str(world.refusal(SetWitness(WITNESS)))
    world.step(WitnessConfigured(WITNESS, ""))
    assert "at most 64 arrays" in world.node.view().witness_warning


def test_a_witness_allows_more_arrays_from_level_7():
    world = elected(65, level=7)
    assert not world.refusal(SetWitness(WITNESS))
    world.node.term.commits.propose_internal(SetWitness(WITNESS))
    assert not world.refusal(CREATE)


def test_voters_and_arrays_limit_each_other(monkeypatch):
    assert not capacity.voter_limit_refusal(4, ARRAYS_MAX)
    assert "at most 409 arrays" in str(capacity.voter_limit_refusal(5, 410))
    monkeypatch.setattr(capacity, "ARRAYS_TIMES_VOTERS_MAX", 3 * 70)
    world = elected(70)
    assert "3 voters can have at most 70 arrays" in str(world.refusal(CREATE))
    assert "4 voters" in str(world.refusal(AddVoter("d", 100)))
    assert not world.refusal(AddVoter("b", 200)), "a new priority is no growth"
    world.step(
        ClusteripsChanged((*world.node.config.node_specs, NodeSpec("d", False, 100)), "lines")
    )
    assert len(world.node.stable_state.cluster.voters) == 3
    assert any("cannot add d" in wait.text for wait in world.node.view().waiting)


def test_members_are_limited_over_all_arrays(monkeypatch):
    monkeypatch.setattr(capacity, "CLUSTER_MEMBERS_MAX", 11)
    assert not elected(9).refusal(CREATE)
    assert "at most 11 members together" in str(elected(10).refusal(CREATE))


def test_every_array_of_a_full_cluster_can_keep_its_tombstone():
    cluster = ClusterState("c", "c", ())
    for number in range(ARRAYS_MAX):
        cluster = forget_array(cluster, ForgetArray(str(number), CommitVersion(1, 2)))
    assert len(cluster.tombstones) == ARRAYS_MAX
