"""Tests of the embedded driver with members that fail or hang, and I/O paused at key points."""

import asyncio
import errno
import os
import threading
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from mdcluster.core.model.array import Member, MemberState, Mismatch, SyncKind
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.rules.copies.reads import passed_over
from mdcluster.core.rules.copies.records import Copies
from mdcluster.md.embedded import array as embedded_array
from mdcluster.md.embedded.sync import SyncCopier
from mdcluster.md.io import buffers
from mdcluster.md.io import member as member_io
from mdcluster.md.io.faults import Direction, IoPurpose, PendingIo
from mdcluster.md.results import ArrayBusyError, DriverError, MemberLostError
from tests.unit.md.driver_suite import (
    ARRAY,
    BLOCK,
    CHUNK_SECTORS,
    DATA_OFFSET_SECTORS,
    SECTOR,
    SIZE_SECTORS,
    TIMEOUT_S,
    array,
    device,
    member,
    unfinished_repair,
    wait_until,
)
from tests.unit.md.embedded_lab import DEADLINE_S, EmbeddedLab, wait_until_frozen

# --- The write-intent bitmap --------------------------------------------------------------


async def test_bits_are_on_disk_before_data_is_written(lab: EmbeddedLab) -> None:
    seen: list[tuple[int, bytes, bytes]] = []

    def look(access: PendingIo) -> None:
        seen.append((access.lo_sectors, lab.slot_of(device(0)), lab.slot_of(device(1))))

    for number in (0, 1):
        lab.add_hook(device(number), look, Direction.WRITE, IoPurpose.DATA)
    await lab.start(array())
    for chunk in (0, 9, 31):
        await lab.write(chunk * CHUNK_SECTORS * SECTOR, b"x" * BLOCK)
    assert len(seen) == 6
    for at, *slots in seen:
        chunk = (at - 2048) // CHUNK_SECTORS
        for bits in slots:
            assert bits[chunk // 8] >> chunk % 8 & 1


async def test_writes_that_come_together_share_bitmap_writes(lab: EmbeddedLab) -> None:
    freeze = lab.freeze()
    rule = lab.add_hook(device(0), freeze, Direction.WRITE, IoPurpose.BITMAP)
    await lab.start(array())
    writes = [
        asyncio.create_task(lab.write(i * CHUNK_SECTORS * SECTOR, b"x" * BLOCK)) for i in range(24)
    ]
    await wait_until_frozen(freeze)
    freeze.thaw()
    await asyncio.gather(*writes)
    assert rule.hits <= 3
    assert lab.slot_of(device(0))[:4] == lab.slot_of(device(1))[:4] == b"\xff\xff\xff\x00"


async def test_bits_are_cleared_later_after_a_flush(tmp_path: Path) -> None:
    lab = EmbeddedLab(tmp_path, clear_ms=20)
    order: list[Direction] = []
    cleared = threading.Event()

    def note(access: PendingIo) -> None:
        order.append(access.direction)
        if access.purpose is IoPurpose.BITMAP and order.count(Direction.WRITE) >= 3:
            cleared.set()

    lab.add_hook(device(0), note)
    await lab.start(array())
    order.clear()
    await lab.write(0, b"x" * BLOCK)
    assert await asyncio.to_thread(cleared.wait, TIMEOUT_S)
    await wait_until(lambda: lab.slot_of(device(1)) == bytes(4096) == lab.slot_of(device(0)))
    assert order == [Direction.WRITE, Direction.WRITE, Direction.FLUSH, Direction.WRITE]
    await lab.driver.close()


async def test_bits_stay_while_degraded(tmp_path: Path) -> None:
    lab = EmbeddedLab(tmp_path, clear_ms=5)
    await lab.start(array())
    await lab.fail_and_unblock(device(1))
    await lab.write(0, b"x" * BLOCK)
    await lab.driver.backend(ARRAY).bitmap.clear_idle(all_idle=True)
    await lab.driver.stop(ARRAY)
    assert lab.slot_of(device(0))[:1] == b"\x01"


async def test_a_clean_stop_leaves_no_bits(lab: EmbeddedLab) -> None:
    await lab.start(array())
    await lab.write(0, b"x" * BLOCK)
    assert lab.slot_of(device(0))[:1] == b"\x01"
    await lab.driver.stop(ARRAY)
    assert lab.slot_of(device(0)) == lab.slot_of(device(1)) == bytes(4096)


async def test_a_failing_bitmap_write_fails_the_member_and_blocks_the_write(
    lab: EmbeddedLab,
) -> None:
    await lab.start(array())
    lab.faults.fail(lab.path(device(1)), Direction.WRITE, purpose=IoPurpose.BITMAP)
    write = asyncio.create_task(lab.write(0, b"x" * BLOCK))
    assert "bitmap" in await lab.wait_for_failure(device(1))
    await wait_until(lambda: lab.data_of(device(0))[:1] == b"x")
    await lab.driver.suspend_range(ARRAY, 0, 8)
    assert not write.done()
    await lab.driver.suspend_range(ARRAY, 0, 0)
    await lab.fail_and_unblock(device(1))
    await asyncio.wait_for(write, TIMEOUT_S)


@pytest.mark.parametrize("how", ["cut", "removed"])
async def test_an_image_that_was_cut_or_removed_is_a_disk_that_vanished(
    lab: EmbeddedLab, how: str
) -> None:
    """A write would extend a truncated file again, with zeros in place of the lost data."""
    await lab.start(array())
    path = Path(lab.path(device(1)))
    if how == "cut":
        os.truncate(path, 4096)
    else:
        path.unlink()
    write = asyncio.create_task(lab.write(0, b"x" * BLOCK))
    why = await lab.wait_for_failure(device(1))
    assert ("was truncated" if how == "cut" else "was removed") in why
    await lab.fail_and_unblock(device(1))
    await asyncio.wait_for(write, TIMEOUT_S)
    assert await lab.read(0, BLOCK) == b"x" * BLOCK
    assert not path.exists() if how == "removed" else path.stat().st_size == 4096


async def test_a_new_member_has_the_bits(lab: EmbeddedLab) -> None:
    await lab.start(array())
    await lab.fail_and_unblock(device(1))
    await lab.write(3 * CHUNK_SECTORS * SECTOR, b"x" * BLOCK)
    await lab.driver.remove(ARRAY, device(1))
    await lab.driver.add(ARRAY, member(4, MemberState.RECOVERING, role=1), lab.path(device(4)))
    assert lab.slot_of(device(4)) == lab.slot_of(device(0)) != bytes(4096)


# --- Blocked and suspended writes ---------------------------------------------------------


async def test_activate_unblocks_nothing_while_a_member_is_blocked(lab: EmbeddedLab) -> None:
    await lab.start(array())
    lab.break_writes(device(1))
    write = asyncio.create_task(lab.write(0, b"x" * BLOCK))
    await lab.wait_for_failure(device(1))
    with pytest.raises(DriverError, match="not faulty"):
        await lab.driver.unblock(ARRAY, device(1))
    await lab.driver.activate(ARRAY)
    await lab.driver.fail(ARRAY, device(1))
    await lab.driver.activate(ARRAY)
    await lab.read(0, BLOCK)
    assert not write.done() and lab.driver.status(ARRAY).write_pending
    await lab.driver.unblock(ARRAY, device(1))
    await lab.driver.unblock(ARRAY, DeviceId("never seen"))
    await lab.driver.activate(ARRAY)
    await asyncio.wait_for(write, TIMEOUT_S)


async def test_an_admitted_write_that_misses_a_removed_member_is_blocked(
    lab: EmbeddedLab,
) -> None:
    """The write is admitted before the failure but issued after it, so it misses the member."""
    freeze = lab.freeze()
    lab.add_hook(device(0), freeze, Direction.WRITE, IoPurpose.BITMAP)
    await lab.start(array())
    write = asyncio.create_task(lab.write(0, b"x" * BLOCK))
    await wait_until_frozen(freeze)
    await lab.driver.fail(ARRAY, device(1))
    await lab.driver.remove(ARRAY, device(1))
    freeze.thaw()
    await wait_until(lambda: lab.data_of(device(0))[:1] == b"x")
    await lab.driver.suspend_range(ARRAY, 0, 8)
    assert not write.done()
    await lab.driver.activate(ARRAY)
    await asyncio.wait_for(write, TIMEOUT_S)


async def test_suspending_waits_for_a_write_in_flight(lab: EmbeddedLab) -> None:
    freeze = lab.freeze()
    lab.add_hook(device(1), freeze, Direction.WRITE, IoPurpose.DATA)
    await lab.start(array())
    write = asyncio.create_task(lab.write(0, b"x" * BLOCK))
    await wait_until_frozen(freeze)
    hold = asyncio.create_task(lab.driver.suspend_range(ARRAY, 0, SIZE_SECTORS))
    await lab.read(BLOCK, BLOCK)
    assert not hold.done() and lab.driver.status(ARRAY).suspend_hi_sectors == SIZE_SECTORS
    freeze.thaw()
    await asyncio.wait_for(hold, TIMEOUT_S)
    assert write.done()


async def test_overlapping_writes_leave_equal_members(lab: EmbeddedLab) -> None:
    await lab.start(array())
    await asyncio.gather(*(lab.write(0, bytes([i]) * 2 * BLOCK) for i in range(32)))
    assert lab.data_of(device(0)) == lab.data_of(device(1))


async def test_a_failed_flush_is_blocked(lab: EmbeddedLab) -> None:
    await lab.start(array())
    lab.faults.fail(lab.path(device(1)), Direction.FLUSH)
    flush = asyncio.create_task(lab.driver.backend(ARRAY).flush())
    await lab.wait_for_failure(device(1))
    await lab.read(0, BLOCK)
    assert not flush.done()
    await lab.fail_and_unblock(device(1))
    await asyncio.wait_for(flush, TIMEOUT_S)


# --- I/O deadlines ------------------------------------------------------------------------


async def test_a_hung_member_is_failed_and_not_taken_back_before_its_write_returns(
    lab: EmbeddedLab,
) -> None:
    freeze = lab.freeze()
    rule = lab.add_hook(device(1), freeze, Direction.WRITE, IoPurpose.DATA)
    await lab.start(array())
    write = asyncio.create_task(lab.write(0, b"x" * BLOCK))
    await lab.time_out(freeze)
    assert "600000 ms" in await lab.wait_for_failure(device(1))
    await lab.fail_and_unblock(device(1))
    await asyncio.wait_for(write, TIMEOUT_S)
    await lab.driver.remove(ARRAY, device(1))
    back = member(1, MemberState.RECOVERING)
    with pytest.raises(DriverError, match="are still in flight and may"):
        await lab.driver.add(ARRAY, back, lab.path(device(1)))
    await lab.write(BLOCK, b"y" * BLOCK)
    lab.faults.remove_rule(rule)
    freeze.thaw()
    await wait_until(lambda: lab.data_of(device(1))[:1] == b"x")
    await _add_when_possible(lab, back)
    assert [m.device for m in lab.driver.status(ARRAY).members] == [device(0), device(1)]


async def test_re_add_is_refused_if_an_old_write_times_out_meanwhile(lab: EmbeddedLab) -> None:
    freeze = lab.freeze()
    lab.add_hook(device(1), freeze, Direction.WRITE, IoPurpose.DATA, times=1)
    await lab.start(array())
    old = asyncio.create_task(lab.write(0, b"x" * BLOCK))
    await wait_until_frozen(freeze)
    await lab.fail_and_unblock(device(1))
    await lab.driver.remove(ARRAY, device(1))
    back = member(1, MemberState.RECOVERING)
    bits = lab.add_hook(device(1), lambda _: None, Direction.WRITE, IoPurpose.BITMAP)
    add = asyncio.create_task(lab.driver.add(ARRAY, back, lab.path(device(1))))
    await wait_until(lambda: bits.hits > 0 and not lab.driver.status(ARRAY).writes_in_flight)
    lab.advance_clock(DEADLINE_S)
    with pytest.raises(DriverError, match="are still in flight and may"):
        await asyncio.wait_for(add, TIMEOUT_S)
    await asyncio.wait_for(old, TIMEOUT_S)
    await lab.write(0, b"y" * BLOCK)
    assert [m.device for m in lab.driver.status(ARRAY).members] == [device(0)]
    assert lab.driver.next_dirty(ARRAY, 0) == 0  # The chunk stays dirty until the member returns.
    freeze.thaw()
    await _add_when_possible(lab, back)
    assert lab.failures() == []


async def _add_when_possible(lab: EmbeddedLab, back: Member) -> None:
    async with asyncio.timeout(TIMEOUT_S):
        while True:
            try:
                return await lab.driver.add(ARRAY, back, lab.path(back.device))
            except DriverError:
                await asyncio.sleep(0.001)


async def test_a_hung_member_does_not_delay_others(lab: EmbeddedLab) -> None:
    freeze = lab.freeze()
    await lab.start(array(10, 4))
    other = 128 * SECTOR  # Chunk 1 is on roles 2 and 3.
    await lab.write(other, b"x" * BLOCK)  # Set the bits now, as a bitmap write needs all members.
    await lab.write(0, b"x" * BLOCK)
    lab.add_hook(device(0), freeze, Direction.WRITE, IoPurpose.DATA)
    # These writes to chunk 0, on roles 0 and 1, outnumber member 0's I/O threads.
    writes = [asyncio.create_task(lab.write(i * BLOCK, b"x" * BLOCK)) for i in range(8)]
    await wait_until_frozen(freeze)
    await asyncio.wait_for(lab.write(other, b"y" * BLOCK), TIMEOUT_S)
    assert await asyncio.wait_for(lab.read(other, BLOCK), TIMEOUT_S) == b"y" * BLOCK
    assert not any(write.done() for write in writes)
    freeze.thaw()
    await asyncio.gather(*writes)


async def start_more_writes_than_threads(
    lab: EmbeddedLab, first: Callable[[PendingIo], None], last: Callable[[PendingIo], None]
) -> list[asyncio.Task[None]]:
    """Start five writes. On member 1, four run the hook `first`. The fifth queues for `last`."""
    await lab.write(0, b"a" * BLOCK)  # This sets the chunk's bit in advance.
    queued = 2048 + 4 * BLOCK // SECTOR

    begun = []

    def begin(access: PendingIo) -> None:
        begun.append(access)
        (last if access.lo_sectors == queued else first)(access)

    lab.add_hook(device(1), begin, Direction.WRITE, IoPurpose.DATA)
    writes = [asyncio.create_task(lab.write(n * BLOCK, b"x" * BLOCK)) for n in range(5)]
    await wait_until(lambda: lab.data_of(device(0))[: 5 * BLOCK] == b"x" * 5 * BLOCK)
    await wait_until(lambda: lab.driver.status(ARRAY).writes_in_flight == 5)
    await wait_until(lambda: len(begun) == 4)
    return writes


async def test_time_in_the_queue_fails_no_member(lab: EmbeddedLab) -> None:
    await lab.start(array())
    first, last = lab.freeze(), lab.freeze()
    writes = await start_more_writes_than_threads(lab, first, last)
    lab.advance_clock(DEADLINE_S * 0.6)
    first.thaw()
    await asyncio.wait_for(asyncio.gather(*writes[:4]), TIMEOUT_S)
    await wait_until_frozen(last)
    lab.advance_clock(DEADLINE_S * 0.6)
    await asyncio.wait(writes[4:], timeout=0.1)
    assert lab.failures() == [] and not writes[4].done()
    last.thaw()
    await asyncio.wait_for(asyncio.gather(*writes), TIMEOUT_S)


async def test_queued_writes_are_dropped_when_a_hung_member_fails(lab: EmbeddedLab) -> None:
    await lab.start(array())
    freeze = lab.freeze()
    writes = await start_more_writes_than_threads(lab, freeze, freeze)
    lab.advance_clock(DEADLINE_S)
    await lab.wait_for_failure(device(1))
    await lab.fail_and_unblock(device(1))
    await asyncio.wait_for(asyncio.gather(*writes), TIMEOUT_S)
    await lab.driver.remove(ARRAY, device(1))
    back = member(1, MemberState.RECOVERING)
    with pytest.raises(DriverError, match=r"timed-out writes \(4\) are still in flight"):
        await lab.driver.add(ARRAY, back, lab.path(device(1)))
    freeze.thaw()
    await _add_when_possible(lab, back)
    assert lab.data_of(device(1))[: 5 * BLOCK] == b"x" * 4 * BLOCK + bytes(BLOCK)


async def test_a_member_that_cannot_be_closed_delays_nobody(
    lab: EmbeddedLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """close(2) blocks while the kernel is doing error recovery on the disk."""
    close, recovered = os.close, threading.Event()

    def hang(fd: int) -> None:
        assert threading.current_thread() is not threading.main_thread()
        recovered.wait()
        close(fd)

    await lab.start(array())
    await lab.fail_and_unblock(device(1))
    monkeypatch.setattr(member_io, "CLOSE_TIMEOUT_S", 0.01)
    monkeypatch.setattr(os, "close", hang)
    try:
        await lab.driver.remove(ARRAY, device(1))
        await lab.write(0, b"x" * BLOCK)
    finally:
        recovered.set()


async def test_the_last_good_member_may_take_its_time(lab: EmbeddedLab) -> None:
    """If the driver returned EIO, the timed-out write could still overwrite a later write."""
    await lab.start(array())
    await lab.fail_and_unblock(device(1))
    freeze = lab.freeze()
    lab.add_hook(device(0), freeze, Direction.WRITE, IoPurpose.DATA)
    write = asyncio.create_task(lab.write(0, b"x" * BLOCK))
    await lab.time_out(freeze)
    await lab.wait_for_failure(device(0))
    assert not write.done()
    freeze.thaw()
    await asyncio.wait_for(write, TIMEOUT_S)
    assert not lab.driver.status(ARRAY).write_pending


# --- Resync, recovery, check and repair ---------------------------------------------------


async def test_stop_sync_waits_for_a_write_past_the_write_gate(lab: EmbeddedLab) -> None:
    """`stop_sync` must wait for a sync write that has already passed the write gate."""
    freeze = lab.freeze()
    await lab.start(array())
    lab.put(device(1), 0, b"z" * BLOCK)
    lab.add_hook(device(1), freeze, Direction.WRITE, IoPurpose.COPY)
    await lab.start_sync(SyncKind.REPAIR, 0)
    limit = asyncio.create_task(lab.driver.limit_sync(ARRAY, 1024))
    await wait_until_frozen(freeze)
    lab.shut_gate()
    stop = asyncio.create_task(lab.driver.stop_sync(ARRAY))
    await lab.read(0, BLOCK)
    assert not stop.done() and not limit.done()
    freeze.thaw()
    await asyncio.wait_for(stop, TIMEOUT_S)
    with pytest.raises(DriverError, match="stopped"):
        await limit
    assert lab.data_of(device(1))[:BLOCK] == bytes(BLOCK)


async def test_stop_sync_waits_for_a_late_copying_write(lab: EmbeddedLab) -> None:
    freeze = lab.freeze()
    await lab.start(array())
    lab.put(device(1), 0, b"z" * BLOCK)
    lab.add_hook(device(1), freeze, Direction.WRITE, IoPurpose.COPY, times=1)
    await lab.start_sync(SyncKind.REPAIR, 0)
    limit = asyncio.create_task(lab.driver.limit_sync(ARRAY, 1024))
    await lab.time_out(freeze)
    with pytest.raises(DriverError, match="600000 ms"):
        await limit
    assert lab.failures() == [device(1)]
    stop = asyncio.create_task(lab.driver.stop_sync(ARRAY))
    await lab.read(0, BLOCK)
    assert not stop.done()
    freeze.thaw()
    await asyncio.wait_for(stop, TIMEOUT_S)


async def test_local_writes_stay_out_of_the_stretch_being_copied(lab: EmbeddedLab) -> None:
    freeze = lab.freeze()
    await lab.start(array())
    lab.put(device(1), 0, b"z" * BLOCK)
    lab.add_hook(device(1), freeze, Direction.WRITE, IoPurpose.COPY, times=1)
    await lab.start_sync(SyncKind.REPAIR, 0)
    limit = asyncio.create_task(lab.driver.limit_sync(ARRAY, 1024))
    await wait_until_frozen(freeze)
    inside = asyncio.create_task(lab.write(0, b"n" * BLOCK))
    await lab.write(2048 * SECTOR, b"o" * BLOCK)
    assert not inside.done()
    freeze.thaw()
    step = await limit
    assert step.copied_sectors == 1024
    await asyncio.wait_for(inside, TIMEOUT_S)
    await lab.driver.stop_sync(ARRAY)
    assert lab.data_of(device(0)) == lab.data_of(device(1))


async def test_a_target_that_fails_ends_the_copying(lab: EmbeddedLab) -> None:
    await lab.start(array())
    lab.put(device(1), 0, b"z" * BLOCK)
    lab.faults.fail(lab.path(device(1)), Direction.WRITE, purpose=IoPurpose.COPY)
    await lab.start_sync(SyncKind.REPAIR, 0)
    with pytest.raises(DriverError, match="Input/output"):
        await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
    assert lab.failures() == [device(1)]
    with pytest.raises(DriverError, match="pending"):
        await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
    assert lab.driver.status(ARRAY).sync_completed_sectors == 0


async def test_a_range_marked_unreadable_during_a_step_is_copied_again(lab, monkeypatch):
    """The step skipped the range, because only ranges listed as unreadable may receive poison."""
    lost, salvage = ((0, 1),), SyncCopier._sync_by_sector

    def bad_sector(access):
        if access.lo_sectors == 2048:
            raise OSError(errno.EIO, "bad sector")

    async def listed_afterwards(sync, piece):
        await salvage(sync, piece)
        await lab.driver.set_unreadable(ARRAY, lost)

    await lab.start(array().with_member(member(1, MemberState.RECOVERING)))
    lab.put(device(0), 0, b"data")
    lab.add_hook(device(0), bad_sector, Direction.READ, IoPurpose.COPY)
    monkeypatch.setattr(SyncCopier, "_sync_by_sector", listed_afterwards)
    await lab.start_sync(SyncKind.RECOVER, 0)
    steps = [await lab.driver.limit_sync(ARRAY, 1024) for _ in range(2)]
    assert [(step.position_sectors, step.unreadable) for step in steps] == [(0, lost), (1024, lost)]


async def test_a_step_is_complete_only_when_flushed(lab: EmbeddedLab) -> None:
    await lab.start(array())
    lab.faults.fail(lab.path(device(1)), Direction.FLUSH, purpose=IoPurpose.COPY)
    await lab.start_sync(SyncKind.REPAIR, 0)
    with pytest.raises(DriverError, match="flush"):
        await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
    assert lab.driver.status(ARRAY).sync_completed_sectors == 0


async def test_a_member_added_while_a_step_is_flushed_gets_what_it_missed(lab: EmbeddedLab) -> None:
    """The step did not write to the new member, so it must keep the bits for the recovery."""
    await lab.start(array(disks=3))
    await lab.fail_and_unblock(device(1))
    await lab.write(0, b"x" * BLOCK)
    await lab.driver.remove(ARRAY, device(1))
    freeze = lab.freeze()
    lab.add_hook(device(0), freeze, Direction.FLUSH, IoPurpose.COPY, times=1)
    await lab.start_sync(SyncKind.RESYNC, 0)
    limit = asyncio.create_task(lab.driver.limit_sync(ARRAY, SIZE_SECTORS))
    await wait_until_frozen(freeze)
    back = replace(member(1, MemberState.RECOVERING), bitmap_covered=True)
    await lab.driver.add(ARRAY, back, lab.path(back.device))
    freeze.thaw()
    with pytest.raises(DriverError, match="stopped"):
        await limit
    await lab.driver.stop_sync(ARRAY)
    await lab.start_sync(SyncKind.RECOVER, 0)
    await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
    assert lab.data_of(device(1)) == lab.data_of(device(0))


async def test_sectors_that_differ_are_counted_exactly(lab: EmbeddedLab) -> None:
    await lab.start(array())
    lab.put(device(1), 100, b"z" * 3 * SECTOR)
    for kind, found in ((SyncKind.CHECK, 3), (SyncKind.REPAIR, 3), (SyncKind.CHECK, 0)):
        await lab.start_sync(kind, 0)
        step = await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        assert step.mismatched_sectors == found
        await lab.driver.stop_sync(ARRAY)


async def test_a_repair_writes_nothing_where_members_are_equal(lab: EmbeddedLab) -> None:
    await lab.start(array())
    lab.faults.fail(lab.path(device(1)), Direction.WRITE, purpose=IoPurpose.COPY)
    await lab.start_sync(SyncKind.REPAIR, 0)
    step = await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
    assert step.planned_sectors == step.copied_sectors == SIZE_SECTORS
    assert lab.failures() == []


# --- Pinned reads, spectators and refused operations -----------------------------------------


async def test_pinned_reads_come_from_the_first_member(lab: EmbeddedLab) -> None:
    await lab.start(array())
    lab.put(device(1), 0, b"z" * BLOCK)
    await lab.driver.pin_reads(ARRAY, True)
    assert {await lab.read(0, BLOCK) for _ in range(8)} == {bytes(BLOCK)}
    await lab.driver.pin_reads(ARRAY, False)
    assert {await lab.read(0, BLOCK) for _ in range(8)} == {bytes(BLOCK), b"z" * BLOCK}


async def test_a_member_fails_only_beyond_twenty_bad_places(lab):
    def refuse(access):
        if access.lo_sectors:  # Sector 0 stays readable, so the disk does not look dead.
            raise OSError(errno.ENODATA, "medium error")

    await lab.start(array())
    await lab.driver.pin_reads(ARRAY, True)
    lab.add_hook(device(0), refuse, Direction.READ, IoPurpose.DATA)
    for place in range(21):
        assert lab.failures() == []
        assert await lab.read(2 * place * BLOCK, BLOCK) == bytes(BLOCK)
    assert lab.failures() == [device(0)]


async def test_a_spectator_never_writes(lab: EmbeddedLab) -> None:
    written: list[PendingIo] = []
    for number in range(2):
        for direction in (Direction.WRITE, Direction.FLUSH):
            lab.add_hook(device(number), written.append, direction)
    await lab.start(array(), slot=-1)
    with pytest.raises(OSError, match="read-only"):
        await lab.write(0, b"x" * BLOCK)
    assert await lab.read(0, BLOCK) == bytes(BLOCK)
    await lab.driver.backend(ARRAY).flush()
    with pytest.raises(DriverError, match="read-only"):
        await lab.start_sync(SyncKind.REPAIR, 0)
    with pytest.raises(DriverError, match="read-only"):
        await lab.driver.set_bits(ARRAY, 0, 8)
    lab.break_reads(device(0))
    assert await lab.read(0, BLOCK) == bytes(BLOCK)
    await lab.driver.fail(ARRAY, device(0))
    assert await lab.driver.why_in_use(ARRAY) is None
    await lab.driver.remove(ARRAY, device(0))
    await lab.driver.add(ARRAY, member(4, role=0), lab.path(device(4)))
    await lab.driver.stop(ARRAY)
    assert written == []


async def test_stop_refuses_while_a_client_is_connected(lab: EmbeddedLab) -> None:
    await lab.start(array())
    socket = lab.folder / "data.sock"
    reader, writer = await asyncio.open_unix_connection(str(socket))
    assert (await reader.readexactly(8)) == b"NBDMAGIC"
    assert lab.driver.status(ARRAY).openers == 1
    with pytest.raises(ArrayBusyError):
        await lab.driver.stop(ARRAY)
    writer.close()
    await wait_until(lambda: lab.driver.status(ARRAY).openers == 0)
    await lab.driver.stop(ARRAY)
    assert not socket.exists()


async def test_close_acknowledges_no_blocked_write(lab: EmbeddedLab) -> None:
    await lab.start(array())
    lab.break_writes(device(1))
    held = asyncio.create_task(lab.write(0, b"x" * BLOCK))
    await lab.wait_for_failure(device(1))
    with pytest.raises(ArrayBusyError):
        await lab.driver.stop(ARRAY)
    await lab.driver.close()
    with pytest.raises(OSError, match="closed"):
        await held


@pytest.mark.parametrize(("offset", "length"), [(1, 512), (0, 511), (0, 0), (-512, 512)])
async def test_unaligned_access_is_refused(lab: EmbeddedLab, offset: int, length: int) -> None:
    await lab.start(array())
    with pytest.raises(OSError, match=r"aligned to 512|end of the array"):
        await lab.write(offset, bytes(length))
    with pytest.raises(OSError, match=r"aligned to 512|end of the array"):
        await lab.read(SIZE_SECTORS * SECTOR, 512)


async def test_a_disk_is_not_used_through_the_page_cache(
    lab: EmbeddedLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The cache would go stale when other hosts write to the disk."""
    monkeypatch.setattr(member_io, "_size_and_identity", lambda *_: (2**30, (0, 1)))
    monkeypatch.setattr(member_io, "probe_align", lambda _: 0)
    with pytest.raises(DriverError, match="more than 4096 bytes"):
        await lab.start(array())


async def test_what_cannot_be_assembled_leaves_nothing_behind(lab: EmbeddedLab) -> None:
    state = array()
    bad = {
        "bytes, the array needs": replace(state, size_sectors=SIZE_SECTORS + 8),
        "beyond the data": replace(
            state, members=tuple(replace(m, data_offset_sectors=1030) for m in state.members)
        ),
        "is not a valid socket name": replace(state, name="../data"),
        "no member in sync": replace(state, members=()),
        "not supported": replace(state, level=6),
    }
    for why, broken in bad.items():
        with pytest.raises(DriverError, match=why):
            await lab.assemble(broken)
        assert lab.driver.arrays() == ()
    one = lab.path(device(0))
    with pytest.raises(DriverError, match="already in use"):
        await lab.driver.assemble(state, {device(0): one, device(1): one}, 1024, read_only=False)
    with pytest.raises(DriverError, match="cannot be opened"):
        await lab.driver.assemble(
            state, {device(0): "/nowhere", device(1): one}, 1024, read_only=False
        )
    gone = lab.faults.simulate_removal(one)
    with pytest.raises(DriverError, match="cannot be opened"):
        await lab.assemble(state)
    lab.faults.remove_rule(gone)
    await lab.assemble(state)
    with pytest.raises(DriverError, match="already assembled"):
        await lab.assemble(state)


async def test_a_recovering_member_does_not_keep_what_the_last_good_one_refused(
    lab: EmbeddedLab,
) -> None:
    await lab.start(array())
    await lab.fail_and_unblock(device(1))
    fresh = member(4, MemberState.RECOVERING, role=1)
    await lab.driver.add(ARRAY, fresh, lab.path(device(4)))
    await lab.start_sync(SyncKind.RECOVER, 0)
    await lab.driver.limit_sync(ARRAY, SIZE_SECTORS // 2)
    lab.faults.fail(lab.path(device(0)), Direction.WRITE, purpose=IoPurpose.DATA, times=1)
    with pytest.raises(OSError, match=r"(no|every) good member"):
        await lab.write(0, b"x" * BLOCK)
    assert lab.failures() == [device(0), device(4)]
    with pytest.raises(DriverError, match="pending"):
        await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
    await lab.driver.stop_sync(ARRAY)
    await lab.fail_and_unblock(device(4))
    assert lab.driver.next_dirty(ARRAY, 0) == 0


async def test_a_stop_is_not_clean_if_members_in_use_differ(lab: EmbeddedLab) -> None:
    """In a three-disk raid10, the member that refused a write has the last copy of other data."""
    await lab.start(array(10, 3))
    await lab.fail_and_unblock(device(0))
    lab.break_writes(device(1))
    at = 2 * array(10).chunk_sectors * SECTOR
    with pytest.raises(OSError, match=r"cannot be (failed|set faulty)"):
        await lab.write(at, b"x" * BLOCK)
    assert lab.data_of(device(1)) != lab.data_of(device(2))
    assert len({await lab.read(at, BLOCK) for _ in range(8)}) == 1
    assert await lab.driver.stop(ARRAY) is False


async def test_members_in_use_that_differ_are_made_equal_after_a_recovery(lab: EmbeddedLab) -> None:
    """A recovery writes only the new member, so the bits must stay for a later bitmap sync."""
    await lab.start(array(10, 3))
    await lab.fail_and_unblock(device(0))
    lab.break_writes(device(1))
    with pytest.raises(OSError, match=r"cannot be (failed|set faulty)"):
        await lab.write(2 * array(10).chunk_sectors * SECTOR, b"x" * BLOCK)
    lab.heal(device(1))
    await lab.driver.remove(ARRAY, device(0))
    await lab.driver.add(ARRAY, member(5, MemberState.RECOVERING, role=0), lab.path(device(5)))
    await lab.start_sync(SyncKind.RECOVER, 0)
    await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
    await lab.driver.stop_sync(ARRAY)
    await lab.driver.mark_in_sync(ARRAY, [device(5)])
    assert await lab.driver.stop(ARRAY) is False
    assert lab.slot_of(device(1))[:1] == lab.slot_of(device(5))[:1] == b"\x04"


async def test_reads_of_the_last_good_member_are_waited_for(lab: EmbeddedLab) -> None:
    await lab.start(array())
    await lab.write(0, b"x" * BLOCK)
    await lab.fail_and_unblock(device(1))
    freeze = lab.freeze()
    lab.add_hook(device(0), freeze, Direction.READ, IoPurpose.DATA)
    read = asyncio.create_task(lab.read(0, BLOCK))
    await lab.time_out(freeze)
    await lab.wait_for_failure(device(0))
    assert not read.done()
    freeze.thaw()
    assert await asyncio.wait_for(read, TIMEOUT_S) == b"x" * BLOCK


async def test_a_paused_process_fails_no_member(lab: EmbeddedLab) -> None:
    freeze = lab.freeze()
    lab.add_hook(device(1), freeze, Direction.WRITE, IoPurpose.DATA)
    await lab.start(array())
    write = asyncio.create_task(lab.write(0, b"x" * BLOCK))
    await wait_until_frozen(freeze)
    lab.advance_clock(
        2 * DEADLINE_S
    )  # As after SIGSTOP, the deadline passes while no timer can run.
    await lab.read(8 * BLOCK, BLOCK)
    freeze.thaw()
    await asyncio.wait_for(write, TIMEOUT_S)
    assert lab.failures() == []


async def test_too_little_memory_fails_no_member(
    lab: EmbeddedLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    def none(_: int) -> memoryview:
        raise OSError(errno.ENOMEM, os.strerror(errno.ENOMEM))

    await lab.start(array())
    with monkeypatch.context() as short:
        short.setattr(buffers, "aligned_buffer", none)
        short.setattr(embedded_array, "pooled_buffer", none)
        with pytest.raises(OSError, match="memory"):
            await lab.read(0, BLOCK)
        with pytest.raises(OSError, match="memory"):
            await lab.write(0, b"x" * BLOCK)
    assert lab.failures() == []
    assert await lab.read(0, BLOCK) == bytes(BLOCK)


async def test_a_replaced_faulty_member_does_not_keep_bits(lab: EmbeddedLab) -> None:
    """The faulty member is still attached, but another member has its role."""
    await lab.start(array())
    await lab.fail_and_unblock(device(1))
    await lab.driver.add(ARRAY, member(4, MemberState.RECOVERING, role=1), lab.path(device(4)))
    await lab.start_sync(SyncKind.RECOVER, 0)
    await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
    await lab.driver.stop_sync(ARRAY)
    await lab.driver.mark_in_sync(ARRAY, [device(4)])
    await lab.write(0, b"x" * BLOCK)
    await lab.driver.stop(ARRAY)
    assert lab.slot_of(device(0)) == lab.slot_of(device(4)) == bytes(4096)


async def test_add_waits_for_writes_that_began_without_the_member(lab: EmbeddedLab) -> None:
    await lab.start(array())
    await lab.fail_and_unblock(device(1))
    await lab.driver.remove(ARRAY, device(1))
    freeze = lab.freeze()
    lab.add_hook(device(0), freeze, Direction.WRITE, IoPurpose.DATA, times=1)
    write = asyncio.create_task(lab.write(0, b"x" * BLOCK))
    await wait_until_frozen(freeze)
    add = asyncio.create_task(
        lab.driver.add(ARRAY, member(4, MemberState.RECOVERING, role=1), lab.path(device(4)))
    )
    await wait_until(lambda: len(lab.driver.status(ARRAY).members) == 2)
    await lab.write(8 * BLOCK, b"y" * BLOCK)
    assert lab.data_of(device(4))[8 * BLOCK :][:1] == b"y"
    assert not add.done()
    freeze.thaw()
    await asyncio.wait_for(asyncio.gather(add, write), TIMEOUT_S)


async def test_the_bit_of_a_torn_write_outlasts_a_recovery(lab):
    """The recovery copies only to the new member, so the other two still differ."""
    await lab.start(array(10, 3))
    await lab.fail_and_unblock(device(0))
    await lab.driver.remove(ARRAY, device(0))
    lab.break_writes(device(1))
    with pytest.raises(OSError, match="cannot be set faulty"):
        await lab.write(2 * array(10).chunk_sectors * SECTOR, b"b" * BLOCK)
    lab.heal(device(1))
    fresh = member(3, MemberState.RECOVERING, role=0)
    await lab.driver.add(ARRAY, fresh, lab.path(fresh.device))
    await lab.start_sync(SyncKind.RECOVER, 0)
    await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
    await lab.driver.stop_sync(ARRAY)
    await lab.driver.mark_in_sync(ARRAY, [fresh.device])
    assert not await lab.driver.stop(ARRAY)
    assert any(lab.slot_of(device(2)))


async def test_a_step_that_needs_a_dropped_member_says_so(lab):
    await lab.start(array())
    lab.break_reads(device(0))
    for _ in range(2):
        await lab.read(0, BLOCK)
    with pytest.raises(MemberLostError):
        await lab.driver.fail(ARRAY, device(1))
    with pytest.raises(MemberLostError):
        await lab.driver.mark_in_sync(ARRAY, [device(0)])


@pytest.mark.parametrize("lost", [(), (2,)])
async def test_a_distrusted_member_supplies_only_the_bad_sector_of_a_read(lab, lost):
    def first_sector_is_bad(access):
        if access.lo_sectors <= DATA_OFFSET_SECTORS < access.hi_sectors:
            raise OSError(errno.EIO, "bad sector")

    lab.put(device(0), 0, b"x" * 2 * BLOCK)
    lab.put(device(1), 0, b"g" * 2 * BLOCK)
    await lab.start(array(disks=2 + len(lost)))
    lab.driver.pass_over(ARRAY, dict.fromkeys(map(device, (0, *lost)), 1))
    for number in lost:
        lab.break_reads(device(number))
    lab.add_hook(device(1), first_sector_is_bad, Direction.READ)
    assert (await lab.read(0, 2 * BLOCK))[::BLOCK] == b"xg"


@pytest.mark.parametrize("is_pinned", [False, True])
async def test_an_outvoted_member_is_not_read_where_the_trusted_one_has_no_copy(lab, is_pinned):
    listed = (Mismatch(0, 1, ((1, 2), (0,))),)
    state = replace(array(10, 4), layout=0x103, mismatches=listed, scrub=unfinished_repair(3))
    for number, data in enumerate((b"x", b"g", b"g")):
        lab.put(device(number), 0, data * BLOCK)
    await lab.start(state)
    lab.driver.pass_over(ARRAY, passed_over(Copies(state)))
    await lab.driver.pin_reads(ARRAY, is_pinned)
    assert [(await lab.read(0, BLOCK))[:1] for _ in range(3)] == [b"g"] * 3
