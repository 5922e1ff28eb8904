"""The writer reads the leave record that another node has written to real members."""

import asyncio

import pytest

from mdcluster.core.effects import ReadLeaveRecords
from mdcluster.core.events import LeaveRecordsRead
from mdcluster.core.model.array import LeaveRecord
from mdcluster.core.model.changes import RemoveRunningNode
from tests.support.member_builders import make_executor
from tests.unit.limits import LIMIT_S
from tests.unit.members import kit


class IdleDriver:
    def __getattr__(self, name):
        return lambda *_: ()


@pytest.mark.parametrize("is_committed", [False, True])
async def test_the_record_is_read_before_and_after_the_departure_commits(tmp_path, is_committed):
    writer, leaver = kit.Host(tmp_path), kit.INCARNATIONS[1]
    create = kit.create_request(*(kit.image(tmp_path, name) for name in "ab"), clean=True)
    await writer.create(create)
    state = kit.state_after(None, create, runners=kit.INCARNATIONS[:2])
    writer.set_entry(entry := kit.entry(state, 3))
    await writer.write_superblocks(entry)
    record = LeaveRecord(kit.ARRAY, leaver, state.slot_of(leaver).join_epoch, clean=True)
    assert await writer.members.leave_records.write(state, record)
    if is_committed:
        departure = RemoveRunningNode(kit.ARRAY, leaver, record.join_epoch)
        writer.set_entry(kit.entry(kit.state_after(state, departure), 4))

    events = asyncio.Queue()
    feed = events.put_nowait
    executor = make_executor(IdleDriver(), writer.members, None, None, feed, feed)
    executor.start(ReadLeaveRecords(leaver, (state,) if is_committed else ()))
    assert await asyncio.wait_for(events.get(), LIMIT_S) == LeaveRecordsRead((record,))
    await executor.close()
