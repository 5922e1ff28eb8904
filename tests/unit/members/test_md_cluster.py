"""Tests of how much of an md-cluster array must be resynced when it is adopted."""

import pytest

from mdcluster.core.model.features import required_level
from mdcluster.core.rules.adoption import ADOPTED_BITMAP_SLOT, adoption_problem
from mdcluster.members.adoption import plan_adoption, read_plain_member
from tests import plain_images
from tests.md_cluster_images import members, set_bits

NOTHING, DIRTY_CHUNKS, EVERYTHING = (None, ()), (None, (ADOPTED_BITMAP_SLOT,)), (0, ())


def resync_needed(paths):
    change = plan_adoption([read_plain_member(path, force=False) for path in paths], None)
    assert adoption_problem(change, ()) is None and required_level(change) == 3
    return change.state.resync_sectors, change.state.slots


@pytest.mark.parametrize(
    ("kind", "expected"),
    [
        ("clean", NOTHING),
        ("crash", DIRTY_CHUNKS),
        ("ten", DIRTY_CHUNKS),
        ("big", EVERYTHING),
        ("sync", EVERYTHING),
    ],
)
def test_resync_follows_the_bitmaps_of_md_cluster(tmp_path, kind, expected):
    assert resync_needed(members(tmp_path, kind)) == expected


def test_the_last_bit_of_the_last_node_on_one_member_counts(tmp_path):
    paths = members(tmp_path, "clean")
    set_bits(paths[1], 3, 30)
    assert resync_needed(paths) == DIRTY_CHUNKS


@pytest.mark.parametrize("node", [0, 3])
@pytest.mark.parametrize(
    "field", [0, 8, 48, 52, 68], ids=["magic", "uuid", "state", "chunk", "nodes"]
)
def test_a_damaged_bitmap_is_not_trusted(tmp_path, node, field):
    paths = members(tmp_path, "clean")
    plain_images.patch(paths[1], 8192 + node * 4096 + field, b"\x02\0\0\0")
    assert resync_needed(paths) == EVERYTHING
