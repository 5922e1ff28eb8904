"""Outdated copies of a member that a forced start accepts until their superblock is rewritten."""

from mdcluster.core.model.ids import CommitVersion
from mdcluster.core.rules.old_copies import (
    accept_old_copies,
    expire_old_copies,
    min_current_version,
)
from tests.unit.md.driver_suite import array

OLD, BEFORE, FORCED = CommitVersion(1, 2), CommitVersion(1, 8), CommitVersion(1, 10)


def test_only_the_accepted_copy_may_be_old_and_only_until_it_is_written():
    state = array()
    forced = accept_old_copies(state, ((state.members[0].device, OLD),), FORCED)
    assert [min_current_version(forced, member, BEFORE) for member in state.members] == [
        OLD,
        BEFORE,
    ]
    assert [min_current_version(forced, member, FORCED) for member in state.members] == [
        FORCED,
        FORCED,
    ]
    assert expire_old_copies(forced, BEFORE) == forced
    assert expire_old_copies(forced, FORCED) == state
