"""The failures that `--detail` derives from the history."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest

from mdcluster.control.history import HistoryEntry
from mdcluster.core.model.array import MemberState, Snapshot
from mdcluster.core.model.ids import CommitVersion
from mdcluster.formatting import format_utc
from mdcluster.handlers import member_failures
from mdcluster.handlers.member_failures import (
    RECENT_S,
    FailureHistory,
    recorded_failures,
    summarize,
)
from mdcluster.runtime import observe
from mdcluster.runtime.change_events import Requesters
from tests.support.largest_array import array
from tests.unit.requests import kit

GOOD = kit.mirror()
DISK = GOOD.members[1]


def test_old_failures_show_only_for_a_member_that_is_still_faulty():
    state = array(0)
    plain = replace(state.members[0], io_error=True, site_loss=False, bad_sectors=())
    states = (MemberState.IN_SYNC, MemberState.IN_SYNC, MemberState.FAULTY, MemberState.FAULTY)
    members = tuple(replace(plain, number=n, state=one) for n, one in enumerate(states))
    state = replace(state, members=members, snapshot=None)

    def entry(time_s, text, uuid=state.uuid):
        return HistoryEntry(1, format_utc(time_s), "a", "member_faulty", 1, "", uuid, text=text)

    history = [
        *(entry(5, f"member {number}: old") for number in range(3)),
        entry(20, "member 0: earlier"),
        entry(30, "member 0: latest"),
        entry(40, "member 0: of another array", "other"),
        entry(40, "damaged"),
        entry(40, "member 0 (planned): replaced by member 5"),
        entry(40, "member 0: damaged")._replace(time="?"),
    ]
    assert list(summarize(state, recorded_failures(history), RECENT_S + 10)) == [
        (0, "replaced by member 5", 40, 2),
        (2, "old", 5, 0),
        (3, "an I/O error", 0, 0),
    ]


def failed(io_error=True, seq=1):
    fields = {"io_error": io_error, "version_at_failure": CommitVersion(1, seq)}
    return GOOD.with_member(replace(DISK, state=MemberState.FAULTY, role=-1, **fields))


class Node:
    """One node's record of failures, with a fake clock and fake peers."""

    def __init__(self):
        self.now_s, self.peer_answer = 1, None
        self.failures = FailureHistory(self, kit.view, ())

    def serve(self, _call, handler):
        self.answer = handler

    async def call_each(self, *_):
        return [self.peer_answer]

    def see(self, why, after_s=0):
        self.now_s += after_s
        observe.notify("member_failed", {"device": DISK.device, "why": why})

    def apply(self, before, after, by="n1"):
        self.failures.on_change(before, after, Requesters(tuple(by.split(", "))))
        return [(one.cause, one.recent) for one in self.failures.of_array(after)]


@pytest.fixture
def node(monkeypatch):
    made = Node()
    clock = SimpleNamespace(time=lambda: made.now_s, monotonic=lambda: made.now_s)
    monkeypatch.setattr(member_failures, "time", clock)
    return made


async def test_the_first_error_of_the_last_incident_is_kept_until_the_member_returns(node):
    node.see("survived")
    node.see(f"{DISK.device} is gone", after_s=300)
    node.see("a consequence", after_s=1)
    cause, ask = "seen by n0: the disk is gone", node.answer
    assert node.apply(GOOD, failed()) == [(cause, 1)]
    node.see("a failed re-add", after_s=86_400)
    assert await ask("n1", DISK.device) == cause
    assert node.apply(failed(), GOOD) == [(cause, 1)]
    assert await ask("n1", DISK.device) is None


async def test_a_second_failure_counts_even_if_this_node_missed_the_re_add(node):
    node.see("first")
    node.apply(GOOD, failed())
    assert node.apply(failed(), failed(io_error=False)) == [("seen by n0: first", 1)]
    node.peer_answer = "second"
    assert node.apply(failed(), failed(seq=9)) == [("an I/O error", 2)]
    await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})
    assert node.failures.of_array(failed())[0].cause == "second"


def test_an_intended_failure_is_not_blamed_on_an_error(node):
    node.see("survived")
    after = failed(io_error=False)
    new = replace(DISK, device="new", number=2, state=MemberState.RECOVERING, replacement=True)
    replacing = replace(GOOD, members=(*GOOD.members, new))
    split = replace(after, snapshot=Snapshot("u", "s", DISK.device, 1, 0))
    assert node.apply(GOOD, split, "root@b") == []
    assert node.apply(split, after, "root@b") == [("its snapshot has ended", 0)]
    assert node.apply(GOOD, after, "n1, root@b") == [("requested by root@b", 1)]
    assert node.apply(replacing, after) == [("replaced by member 2", 1)]
