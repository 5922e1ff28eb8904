"""The copy walk's steps about known damage, once each."""

import pytest

from tests.walk.copies.rules import damage

pytestmark = pytest.mark.cluster


def test_the_only_good_copy_survives_a_repair_and_a_failing_save(mirror):
    rig = mirror.rig
    for step in (damage.bad_sector_beside_damage, damage.failing_save):
        assert rig.until("the step applies", lambda step=step: step(mirror))
        mirror.verify()
    assert list(rig.nodes.saved_files())
