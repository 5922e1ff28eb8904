"""Which syncs without a job make the writer give up its role."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from mdcluster.core.model.array import MemberState
from mdcluster.core.writer.sync.stuck import HELD_MAX_MS, StuckSyncs
from mdcluster.core.writer.sync.writer_choice import due_sync
from tests.support.largest_array import array, members

IDLE = replace(
    array(0),
    members=members(MemberState.IN_SYNC),
    resync_sectors=None,
    slots=(),
    suspect_ranges=(),
)


@pytest.mark.parametrize(("due", "is_stuck"), [("resync_sectors", True), ("repair_sectors", False)])
def test_a_sync_that_does_not_start_is_stuck_unless_it_awaits_its_turn(due, is_stuck):
    state = replace(IDLE, **{due: 0})
    assert due_sync(state)
    env = SimpleNamespace(me=state.running[0], now_ms=0)
    syncs, found = StuckSyncs(env), []
    for now_ms in (0, HELD_MAX_MS - 1, HELD_MAX_MS):
        env.now_ms = now_ms
        found.append(state.uuid in syncs.find([state], {}))
    assert found == [False, False, is_stuck]
