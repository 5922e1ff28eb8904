"""Last copies that wear out, and snapshots whose disk is overwritten."""

import pytest

from mdcluster.control.verbs import Verb
from mdcluster.metadata.superblock import SUPER_OFFSET_BYTES
from tests.walk.copies.rules import evidence, wear
from tests.walk.copies.rules.clones import sound_members

pytestmark = pytest.mark.cluster


def test_a_last_copy_without_a_superblock_that_refuses_writes_is_rescued(mirror):
    mirror.rig.until("the array is healthy", lambda: sound_members(mirror))
    assert wear.worn_last_copy(mirror, (SUPER_OFFSET_BYTES,))


@pytest.mark.soak
def test_a_member_is_re_added_from_a_last_copy_that_refuses_writes(mirror):
    rig, (d0, d1, *_) = mirror.rig, mirror.rig.disks
    mirror.must_succeed(Verb.FAIL, d1)
    for number, node in enumerate(rig.nodes.awake):
        assert rig.write(node, [8 * number])
    rig.nodes.write_error_mark(d0.path, medium=False).touch()
    mirror.must_succeed(Verb.READD, d1)
    rig.until("it is in sync", lambda: d1 in mirror.intact())
    assert d1.blocks() == d0.blocks()


@pytest.mark.soak
def test_an_overwritten_snapshot_is_unreadable_reported_and_cured(mirror):
    mirror.rig.until("the array is healthy", lambda: sound_members(mirror))
    assert evidence.overwrite_snapshot(mirror)
