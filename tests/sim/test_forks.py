"""Fork detection on random array histories: it must find every fork, and flag no stale member."""

from dataclasses import replace
from random import Random

import pytest

from mdcluster.core.model import changes as m
from mdcluster.core.model.array import SyncKind
from mdcluster.core.model.cluster import Entry
from mdcluster.core.model.ids import CommitVersion
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.rules import forks
from mdcluster.core.rules.arrays import apply_change
from mdcluster.core.rules.creation import create
from tests.scenarios.changes import Changes, new_member


class History:
    def __init__(self, rng, entry, name):
        self.rng, self.entries, self.name = rng, [entry], name
        self.term = entry.version.term

    def commit(self, change):
        last = self.entries[-1]
        state = apply_change(last.state, change, others=(), on_members=last.version)
        if not isinstance(state, Refusal):
            recent = (*last.recent_proposals, f"{self.name}{len(self.entries)}")[-4:]
            self.entries.append(Entry("r", last.version.next(self.term), state, recent))

    def commit_random_changes(self, steps):
        for _ in range(steps):
            state = self.entries[-1].state
            device = self.rng.choice((*state.members, *state.removed)).device
            changes = (
                m.FailMember("r", device, "error"),
                m.ReAddMember("r", device, ""),
                m.RemoveMember("r", device),
                m.AddMember("r", new_member(f"{self.name}{len(self.entries)}", -1)),
                m.ReplaceMember("r", device),
                m.BeginSync("r", SyncKind.RECOVER),
                m.EndSync("r", state.last_sync_serial),
            )
            self.commit(self.rng.choices(changes, (3, 6, 1, 1, 1, 6, 6))[0])


def history(seed):
    state = create(Changes().change_create("r", *"xyz"[: 2 + seed % 2], "clean"))
    found = History(Random(seed), Entry("r", CommitVersion(1, 2), replace(state, active=True)), "d")
    found.commit_random_changes(120)
    return found


def count_false_forks():
    return sum(
        forks.is_forked(one, other)
        for entries in (history(seed).entries for seed in range(30))
        for one in entries
        for other in entries
    )


def test_no_two_commits_of_one_history_are_a_fork():
    assert count_false_forks() == 0


def test_planted_mutual_failure_counts_as_a_fork(monkeypatch):
    def lacks_a_member(one, other):
        return not {x.device for x in other.state.in_sync} <= {x.device for x in one.state.in_sync}

    monkeypatch.setattr(forks, "_has_dropped_member_of", lacks_a_member)
    assert count_false_forks()


@pytest.mark.parametrize("terms", [(2, 2), (2, 3), (3, 2)])
def test_halves_are_forked_from_each_other(terms):
    for seed in range(30):
        common = history(seed)
        last = [entry for entry in common.entries if len(entry.state.in_sync) > 1][-1]
        halves = []
        for site, term in enumerate(terms):
            half = History(common.rng, last, "ab"[site])
            half.term = term
            near = last.state.in_sync[site::2]
            for member in (x for x in last.state.writable if x not in near):
                half.commit(m.FailMember("r", member.device, "at the other site"))
            for _ in range(common.rng.randrange(8)):
                half.commit(m.BumpEventCount("r"))
            halves.append(half.entries[-1])
        assert forks.is_forked(*halves) and forks.is_forked(*reversed(halves)), seed
