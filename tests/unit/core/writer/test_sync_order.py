"""Moving the writer role to the node with the most urgent sync, without oscillation."""

from random import Random
from types import SimpleNamespace

from mdcluster.core.model.array import ActiveSync, SyncKind
from mdcluster.core.model.ids import Incarnation
from mdcluster.core.writer.sync.writer_choice import writers_for_urgent_sync


def syncing(kind, nodes):
    return SimpleNamespace(
        uuid="array", sync=ActiveSync(1, kind, 0), running=[Incarnation(n, "") for n in nodes]
    )


def next_writers(states, writer, turn_over=False):
    return "".join(
        sorted(writers_for_urgent_sync(states, writer, set("abcd"), time_slice_over=turn_over))
    )


def test_a_recovery_goes_before_a_check():
    states = [syncing(SyncKind.CHECK, "a"), syncing(SyncKind.RECOVER, "b")]
    assert [next_writers(states, writer, True) for writer in "abc"] == ["b", "", "b"]


def test_a_shared_array_does_not_keep_the_role():
    assert (
        next_writers([syncing(SyncKind.RECOVER, "abc"), syncing(SyncKind.CHECK, "b")], "a") == "b"
    )


def test_equal_syncs_take_turns():
    states = [syncing(SyncKind.RECOVER, node) for node in "abc"]
    assert [next_writers(states, writer) for writer in "abc"] == ["", "", ""]
    assert [next_writers(states, writer, True) for writer in "abc"] == ["b", "c", "a"]


def test_the_role_settles_on_a_node_with_work():
    rng = Random(1)
    for _ in range(500):
        places = [rng.sample("abcd", rng.randint(1, 3)) for _ in range(rng.randint(1, 5))]
        states = [syncing(rng.choice(list(SyncKind)), nodes) for nodes in places]
        visited = ["a"]
        while targets := next_writers(states, visited[-1]):
            assert not set(targets) & set(visited)
            visited.append(rng.choice(targets))
        assert any(visited[-1] in nodes for nodes in places)
