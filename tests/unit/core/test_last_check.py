"""The record of an array's last complete check."""

import pytest

from mdcluster.core.features import required_level
from mdcluster.core.model import BeginSync, CheckResult, EndSync, StopLooking, SyncKind
from tests.unit.core.samples import ARRAY, change, mirror


@pytest.mark.parametrize("kind", [SyncKind.CHECK, SyncKind.REPAIR])
def test_only_a_complete_check_is_recorded(kind):
    state = change(mirror(), BeginSync(ARRAY, kind, 1000))
    assert state.last_check is None
    state = change(state, EndSync(ARRAY, 1, (), 8))
    assert state.last_check == CheckResult(kind, 1000, 8)
    state = change(change(state, BeginSync(ARRAY, kind, 2000)), StopLooking(ARRAY))
    assert change(state, EndSync(ARRAY, 2)).last_check == CheckResult(kind, 1000, 8)


def test_a_check_without_a_time_stays_at_level_2():
    state = change(mirror(), BeginSync(ARRAY, SyncKind.CHECK))
    assert required_level(state) == 2
    assert required_level(change(state, EndSync(ARRAY, 1, (), 8))) == 2
