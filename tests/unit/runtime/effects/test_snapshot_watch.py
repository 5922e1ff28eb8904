"""The events of a snapshot, which the core does not know as an array."""

from dataclasses import replace
from unittest.mock import AsyncMock, Mock

from mdcluster.core import events
from mdcluster.core.model.array import Snapshot
from mdcluster.runtime.effects.snapshot_watch import SnapshotWatch
from mdcluster.runtime.effects.work_queues import WorkQueues
from tests.unit.requests import kit


def test_only_the_errors_of_arrays_reach_the_core():
    fed = []
    watch = SnapshotWatch(None, None, {"array": kit.mirror()}.get, fed.append, None)
    for array in ("snapshot", "array"):
        watch.feed(events.MemberFailed(array, "d1", "an outage"))
        watch.feed(events.BadSectors(array, ((0, 8),), None))
    assert [event.array for event in fed] == ["array", "array"]


async def test_a_snapshot_is_polled_and_its_reads_fail_once_it_is_overwritten():
    state = kit.mirror()
    device = state.members[1].device
    state = replace(state, snapshot=Snapshot("snap", "snap", device, 1, 0, ready=True))
    driver, queues = Mock(in_use_by=lambda _: {device: (0, 1)}, fail=AsyncMock()), WorkQueues(None)
    watch = SnapshotWatch(driver, Mock(access=Mock(arrays=lambda: [state])), {}.get, None, queues)
    assert [*watch.arrays_and_snapshots()] == [state.uuid, "snap"]
    assert watch.expected_metadata("snap")[device][:2] == (state.uuid, device)
    watch.feed(events.MembersOverwritten("snap", ((device, "formatted"),)))
    await queues.wait_idle("snap")
    driver.fail.assert_awaited_once_with("snap", device)
