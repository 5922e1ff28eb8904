"""What an inherited steady array does when its prepared stop is abandoned."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from mdcluster.core.model.array import MemberState
from mdcluster.core.model.cluster import Entry
from mdcluster.core.model.ids import CommitVersion
from mdcluster.md.results import MemberStatus
from mdcluster.runtime.effects.array_records import ArrayRecords
from tests.unit.md.driver_suite import ARRAY, array, device, member

STOP_ROUND = 1 << 32


@pytest.mark.parametrize("second", [MemberState.IN_SYNC, MemberState.FAULTY])
async def test_it_writes_again_unless_its_first_commit_failed_a_member(second):
    running, queued = {ARRAY}, []
    members = [MemberStatus(device(n), n, True, False, False, 0) for n in (0, 1)]
    driver = AsyncMock(
        arrays=lambda: running,
        was_inherited_steady=lambda _: True,
        pass_over=Mock(),
        status=lambda _: SimpleNamespace(read_only=False, members=members),
        stop=AsyncMock(side_effect=lambda _: running.clear() or True),
    )
    local = Mock(apply=AsyncMock(side_effect=lambda *_: running.add(ARRAY)))
    records = ArrayRecords(driver, local, lambda _, work: queued.append(work))
    records.inherit(ARRAY)
    state = replace(array(), members=(member(0), member(1, second)))
    await records.apply(Entry(ARRAY, CommitVersion(1, 2), state))

    records.register_stop_round(STOP_ROUND, ARRAY)
    await records.prepare_stop(STOP_ROUND, ARRAY)
    driver.activate.reset_mock()
    records.abandon_stop(STOP_ROUND)
    await queued[0]()

    assert running == {ARRAY}
    assert driver.activate.called == (second is MemberState.IN_SYNC)
