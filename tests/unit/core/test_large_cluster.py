"""Clusters with more than 64 arrays: split votes, an idle writer's load, and capacity limits."""

from dataclasses import replace

import pytest

from mdcluster.core import vote_parts
from mdcluster.core.events import Line, LinesChanged, Received, Tick, WitnessConfigured
from mdcluster.core.leader.keeper import Keeper
from mdcluster.core.leader.tracks import Ask, Track
from mdcluster.core.messages import BeatAck, Release, RequestVote, Vote
from mdcluster.core.model import (
    ARRAYS_MAX,
    CLUSTER_KEY,
    AddVoter,
    ClusterState,
    CreateArray,
    ForgetArray,
    MarkMembers,
    NewMember,
    SetWitness,
    Stamp,
    Witness,
)
from mdcluster.core.reasons import Code
from mdcluster.core.rules import capacity
from mdcluster.core.rules.voters import forget_array
from mdcluster.core.writer import PATROL_MS
from tests.unit.core.test_many_arrays import LIVES, World

ELECTED_MS = 3500
WITNESS = Witness("w", "disk", 0, False)
DISKS = tuple(NewMember(f"new {n}", f"/dev/new{n}", 32768, 8192, n) for n in range(2))
CREATE = CreateArray("new", "new", 1, 0, 0, 2, 8192, 128, DISKS, True, 0)


class Large(World):
    def __init__(self, arrays, level=4, *, votes=True):
        super().__init__(tuple(f"r{n:03}" for n in range(arrays)), level=level)
        self.votes = votes
        self.events = type(self.events)(replace(up, level=level) for up in self.events)

    def answer(self, msg):
        answer = super().answer(msg)
        if isinstance(answer, BeatAck):
            return replace(answer, digest=self.node.replica.digest)
        return answer if self.votes or not isinstance(answer, Vote) else None

    def drain(self):
        while self.events:
            self.step(self.events.popleft())

    def sent(self, kind, event):
        self.effects.clear()
        self.step(event)
        return [e.message for e in self.effects if isinstance(getattr(e, "message", None), kind)]

    def refusal(self, change):
        commits = self.node.commits
        track = Track("new") if change is CREATE else commits.tracks[CLUSTER_KEY]
        why = commits.evaluation.refusal(track, Ask("p", change, False, None))
        assert not why or why.code == Code.LIMIT, why
        return why


def elected(arrays, level=4):
    world = Large(arrays, level)
    world.run(ELECTED_MS)
    world.drain()
    assert world.node.election.ready
    return world


@pytest.mark.parametrize("planted", [False, True])
def test_a_commit_in_the_last_part_of_a_vote_survives(planted, monkeypatch):
    if planted:
        monkeypatch.setattr(vote_parts, "is_complete", lambda _: True)
    world = Large(150, votes=False)
    world.run(ELECTED_MS)
    world.drain()
    *others, last = world.entries
    newer = replace(last, stamp=Stamp(1, 4), state=replace(last.state, paused_s=7))
    term, projected = world.node.ledger.term, ((last.key, newer.stamp),)
    first, second, third = vote_parts.split(Vote(term, True, "", (*others, newer), projected))
    stale = replace(third, vector=(*third.vector[:-1], last))
    world.step(Received(LIVES[2], stale))  # another voter's part does not complete this vote
    for part in (second, first, second, third):
        world.step(Received(LIVES[1], part))
    assert world.node.election.is_writer
    assert world.node.ledger.array(last.key).paused_s == (0 if planted else 7)
    assert planted or world.node.ledger.projected_at(last.key) == newer.stamp


@pytest.mark.parametrize(("arrays", "totals"), [(64, [0]), (150, [151] * 3)])
def test_a_voter_splits_only_a_large_vote(arrays, totals):
    world = Large(arrays)
    world.drain()
    world.now_ms = ELECTED_MS
    votes = world.sent(Vote, Received(LIVES[1], RequestVote(2, "lines", 0)))
    assert [vote.total for vote in votes if vote.granted] == totals
    assert {entry for vote in votes for entry in vote.vector} == set(world.entries)


def test_an_idle_writer_tends_an_array_only_for_its_refresh(monkeypatch):
    world, tended, tend = elected(100), [], Keeper._tend_array
    monkeypatch.setattr(Keeper, "_tend_array", lambda *args: tended.append(tend(*args)))
    world.committed.clear()
    world.run(ELECTED_MS + PATROL_MS + 4000)
    assert {key for _, key in world.committed} == set(world.arrays)
    assert len(tended) < 2 * len(world.arrays)


def test_a_node_that_lags_gets_the_latest_releases_and_then_all():
    world = elected(100)
    world.node.commits.own(MarkMembers("r007"))
    behind = Received(LIVES[1], BeatAck(world.node.ledger.term, 0, 0, 1, "lines"))
    world.step(Tick())
    world.drain()
    assert [msg.key for msg in world.sent(Release, behind)] == ["r007"]
    world.now_ms += 1000
    assert len(world.sent(Release, behind)) == 101


def test_array_65_needs_level_4():
    assert not elected(63, level=3).refusal(CREATE)
    assert "need feature level 4" in elected(64, level=3).refusal(CREATE)
    assert not elected(64).refusal(CREATE)


def test_a_witness_and_array_65_exclude_each_other():
    world = elected(64)
    world.node.commits.own(SetWitness(WITNESS))  # proposed, but not yet committed
    assert "with a witness can have at most 64 arrays" in world.refusal(CREATE)
    world = elected(65)
    assert "at most 64 arrays" in world.refusal(SetWitness(WITNESS))
    world.step(WitnessConfigured(WITNESS, ""))
    assert "at most 64 arrays" in world.node.view().witness_warning


def test_voters_and_arrays_limit_each_other(monkeypatch):
    assert not capacity.voter_problem(4, ARRAYS_MAX)
    assert "at most 409 arrays" in capacity.voter_problem(5, 410)
    monkeypatch.setattr(capacity, "REPLICAS_MAX", 3 * 70)
    world = elected(70)
    assert "3 voters can have at most 70 arrays" in world.refusal(CREATE)
    assert "4 voters" in world.refusal(AddVoter("d", 100))
    assert not world.refusal(AddVoter("b", 200)), "a new priority is no growth"
    world.step(LinesChanged((*world.node.lines, Line("d", False, 100)), "lines"))
    assert len(world.node.ledger.cluster.voters) == 3
    assert any("cannot add d" in wait.text for wait in world.node.view().waiting)


def test_members_are_limited_over_all_arrays(monkeypatch):
    monkeypatch.setattr(capacity, "CLUSTER_MEMBERS_MAX", 11)
    assert not elected(9).refusal(CREATE)
    assert "at most 11 members together" in elected(10).refusal(CREATE)


def test_every_array_of_a_full_cluster_can_keep_its_tombstone():
    cluster = ClusterState("c", "c", (), level=4)
    for number in range(ARRAYS_MAX):
        cluster = forget_array(cluster, ForgetArray(str(number), Stamp(1, 2)))
    assert len(cluster.gone) == ARRAYS_MAX
