"""The record of an array's last complete check."""

import pytest

from mdcluster.core.model.array import CheckResult, SyncKind
from mdcluster.core.model.changes import BeginSync, CancelScrub, EndSync
from tests.unit.core.samples import ARRAY, apply_changes, running_array


@pytest.mark.parametrize("kind", [SyncKind.CHECK, SyncKind.REPAIR])
def test_only_a_complete_check_is_recorded(kind):
    state = apply_changes(running_array(), BeginSync(ARRAY, kind, 1000))
    assert state.last_check is None
    state = apply_changes(state, EndSync(ARRAY, 1, (), 8))
    assert state.last_check == CheckResult(kind, 1000, 8)
    state = apply_changes(apply_changes(state, BeginSync(ARRAY, kind, 2000)), CancelScrub(ARRAY))
    assert apply_changes(state, EndSync(ARRAY, 2)).last_check == CheckResult(kind, 1000, 8)


def test_a_check_that_release_0_2_began_without_a_time_leaves_no_result():
    state = apply_changes(running_array(), BeginSync(ARRAY, SyncKind.CHECK))
    assert apply_changes(state, EndSync(ARRAY, 1, (), 8)).last_check is None
