"""The random walk's harness: its coverage of the verbs, its data model and its activity quota."""

import random
import time
import uuid
from collections import Counter
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from mdcluster.control.arrays import ArrayDetail, MemberInfo, MemberStateName, SnapshotInfo
from mdcluster.control.verbs import ARGS, ChangeArgs, Verb
from tests.walk import disasters, model, quota
from tests.walk.arrays import MIB, Array
from tests.walk.checks import unequal_chunks
from tests.walk.copies.results import POSTCONDITIONS, UNCHECKED
from tests.walk.moves import EXCLUDED, ArrayView, moves, restore_move
from tests.walk.nodes import TOPOLOGIES, Nodes, Topology
from tests.walk.oracle import DIFFERENCES


@pytest.fixture
def array(tmp_path):
    made = Array(Nodes(tmp_path, Topology(""), None), "r", 1, 2, random.Random(0))
    with closing(made):
        yield made


def stopped_mirror(array):
    for image in array.images[:2]:
        with image.path.open("r+b") as file:
            file.seek(4096 + 168)
            file.write(uuid.uuid4().bytes)
    members = tuple(
        MemberInfo(n, n, MemberStateName.IN_SYNC, array.images[n].device) for n in (0, 1)
    )
    return ArrayDetail("r", "", 1, 0, 0, 2, 16384, 16384, "inactive", members, 0, 0, 0)


def acknowledged(cell):
    write = cell.begin()
    write.acknowledged_s = time.monotonic()
    return write.value


def test_every_change_is_a_move_or_excluded_with_a_reason(array):
    """The state below enables every move. Extend the state if a new verb needs something more."""
    nodes = SimpleNamespace(
        topology=TOPOLOGIES["pair"],
        daemons="ab",
        started="a",
        awake="a",
        listening="a",
        awake_voters="a",
        reinstalled="b",
    )
    snapshot = SnapshotInfo("snap", "", "r", "", 0, True, 0, True, ())
    detail = stopped_mirror(array)._replace(snapshot=snapshot)
    offered = moves(ArrayView(nodes, array, detail, random.Random(0)))
    array.last_handover, array.released_images = SimpleNamespace(verb=Verb.RELEASE), list
    offered.append(restore_move(array, "a"))
    for move in offered:
        ARGS[move.verb](proposal="id", **move.args)
    changes = {verb for verb, args in ARGS.items() if issubclass(args, ChangeArgs)}
    assert changes - {move.verb for move in offered} - disasters.VERBS == set(EXCLUDED)
    assert all(EXCLUDED.values())


def test_every_change_has_a_check_of_its_result_or_a_reason():
    changes = {verb for verb, args in ARGS.items() if issubclass(args, ChangeArgs)}
    assert changes - POSTCONDITIONS.keys() == UNCHECKED.keys()


def test_a_read_must_find_the_last_acknowledged_write_or_a_later_one():
    cell = model.Cell(0, 4096)
    old, earlier_s = acknowledged(cell), time.monotonic()
    new, unanswered = acknowledged(cell), cell.begin().value

    def allowed(data, begun_s=None):
        return not cell.problem(cell.values_in(data), begun_s or time.monotonic())

    assert allowed(cell.content(new)[:512] + cell.content(unanswered)[512:])
    assert allowed(cell.content(old), earlier_s)
    assert not allowed(cell.content(new)[:-512] + cell.content(old)[-512:])
    assert not allowed(cell.content(model.ZEROS))
    assert not allowed(model.Cell(1, 8192).content(new))


def test_a_snapshot_with_a_write_must_hold_all_earlier_ones():
    cells, requested_s = [model.Cell(0, 0), model.Cell(1, 16384)], time.monotonic()
    first, second = map(acknowledged, cells)
    assert not model.snapshot_problem(cells, [{first}, {model.ZEROS}], requested_s)
    assert model.snapshot_problem(cells, [{model.ZEROS}, {second}], requested_s)
    assert model.snapshot_problem(cells, [{first}, {model.ZEROS}], time.monotonic())


def test_a_growth_without_a_resync_leaves_unequal_copies(array):
    detail = stopped_mirror(array)
    assert unequal_chunks(array, detail) == []
    assert unequal_chunks(array, detail._replace(array_sectors=9 * MIB // 512)) == [136]


def test_a_walk_with_too_little_activity_fails_its_quota():
    plenty = Counter(dict.fromkeys([*quota.PER_MINUTE, "fail done"], 10**6))
    assert quota.shortfall(plenty, 60) == []
    assert quota.shortfall(Counter({**plenty, "kill": 0}), 60) == ["kill: 0 of 2"]
    assert "rejoin done: 0 of 1" in quota.shortfall(plenty, 1200)


def test_the_manual_gives_a_reason_for_each_difference_from_plain_md():
    text = (Path(__file__).parents[3] / "docs/reference/KERNEL.md").read_text()
    table = text.partition("## Differences from plain md")[2].partition("\n## ")[0]
    rows = [line.strip("| ").split(" | ") for line in table.strip().splitlines()[2:]]
    assert {event: (plain, ours) for event, plain, ours, _reason in rows} == DIFFERENCES
