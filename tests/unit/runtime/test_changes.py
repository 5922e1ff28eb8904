"""The `changed` events that describe each commit and name its proposer."""

from collections.abc import Iterator
from dataclasses import replace

import pytest

from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.cluster import ClusterState, Entry, Tombstone, Voter
from mdcluster.core.model.ids import CommitVersion, NodeId
from mdcluster.runtime import observe
from mdcluster.runtime.attribution import NAME_MAX_CHARS
from mdcluster.runtime.change_events import DESCRIPTION_MAX_CHARS, ChangeReporter
from mdcluster.status.differences import DisplayNames
from tests.unit.core.samples import running_array

NAMES = DisplayNames("a", {NodeId("na"): "a"}, {}, ("a",))
BOOTS = {"boot-a": "a", "boot-b": "b"}
STATE = running_array()
Events = list[tuple[str, observe.EventFields]]


@pytest.fixture
def events() -> Iterator[Events]:
    found: Events = []

    def receive(kind: str, facts: observe.EventFields) -> None:
        found.append((kind, facts))

    observe.notifications.connect(receive)
    yield found
    observe.notifications.disconnect(receive)


def entry(seq: int, state: ArrayState, *proposals: str) -> Entry:
    return Entry(state.uuid, CommitVersion(3, seq), state, tuple(proposals))


def changes(*known: Entry) -> ChangeReporter:
    return ChangeReporter(known, lambda: NAMES, lambda: BOOTS, lambda *_: None)


def test_the_event_names_the_difference_and_the_proposer(events: Events) -> None:
    one = changes(entry(2, STATE, "old"))
    one.on_commit(entry(4, replace(STATE, paused_since_s=9), "old", "root@host/1-2-3/1"))
    one.on_commit(entry(6, replace(STATE, readonly=True), "boot-b:1:7", "boot-a/3/1", "none/1"))
    assert events == [
        (
            "changed",
            {
                "key": STATE.uuid,
                "term": 3,
                "seq": 4,
                "by": "root@host",
                "what": "paused: no -> yes",
            },
        ),
        (
            "changed",
            {
                "key": STATE.uuid,
                "term": 3,
                "seq": 6,
                "by": "b, a",
                "what": "writable: yes -> no; paused: yes -> no",
            },
        ),
    ]


def test_duplicates_older_commits_and_checkpoints_cause_no_event(events: Events) -> None:
    paused = replace(STATE, paused_since_s=9)
    one = changes(entry(4, paused))
    for late in (entry(4, paused), entry(2, STATE), entry(6, paused)):
        one.on_commit(late)
    one.on_commit(entry(8, replace(paused, resync_sectors=2048)))
    assert events == []


def test_a_new_array_is_described_within_the_size_limits(events: Events) -> None:
    one = changes()
    one.on_commit(entry(2, STATE, *(f"{'x' * 60}@{n}/1" for n in range(9))))
    (_, facts) = events[0]
    what, by = str(facts["what"]), str(facts["by"])
    assert what.startswith(f"new array {STATE.name}: raid1") and len(what) <= DESCRIPTION_MAX_CHARS
    assert len(by) == NAME_MAX_CHARS


def test_a_new_array_is_described_without_its_defaults(events: Events) -> None:
    first, second = STATE.members[:2]
    members = replace(first, site="east"), replace(second, state=MemberState.RECOVERING)
    state = replace(STATE, name="r", size_sectors=2048, members=members, running=(), exclusive=True)
    changes().on_commit(entry(2, state))
    assert events[0][1]["what"] == (
        "new array r: raid1, 2 raid devices of 1024K; members: member 0 (site east), "
        "member 1 (recovering); runs on: no node; exclusive"
    )


def test_a_released_array_is_new_when_it_returns(events: Events) -> None:
    one = changes(entry(4, STATE))
    cluster = ClusterState("c", "lab", (Voter("a", NodeId("na")),))
    gone = replace(cluster, tombstones=(Tombstone(STATE.uuid, CommitVersion(3, 4), 0),))
    one.on_commit(Entry("cluster", CommitVersion(3, 6), gone))
    one.on_commit(entry(8, STATE))
    assert str(events[-1][1]["what"]).startswith("new array")


def test_voters(events: Events) -> None:
    voters = (Voter("a", NodeId("na")), Voter("b", None))
    one = changes()
    one.on_commit(Entry("cluster", CommitVersion(1, 2), ClusterState("u", "blue", voters)))
    assert events[0][1]["what"] == "a is a voter; b is listed, but has no vote yet"
