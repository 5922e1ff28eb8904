"""Tests of `SlotBitmap` on a fake disk whose writes the test can delay or fail."""

import asyncio
import errno
import time

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mdcluster.md.embedded.bitmap import PAGE_BYTES, SlotBitmap
from mdcluster.metadata import bitmap as raw

CHUNK = 128
ARRAY_SECTORS = 300 * CHUNK - 5


class Disk:
    """The on-disk bitmap slot. Writes wait for `may_write`, and fail while `error` is set."""

    def __init__(self) -> None:
        self.bits = bytearray(4096)
        self.entered = asyncio.Event()
        self.may_write = asyncio.Event()
        self.may_write.set()
        self.error = False
        self.clearing = True

    async def write(self, offset_bytes: int, content: bytes) -> None:
        self.entered.set()
        await self.may_write.wait()
        if self.error:
            raise OSError(errno.EIO, "no good member took the bitmap")
        self.bits[offset_bytes : offset_bytes + len(content)] = content

    async def may_clear(self) -> bool:
        return self.clearing

    def bitmap(self) -> SlotBitmap:
        return SlotBitmap(ARRAY_SECTORS, CHUNK, PAGE_BYTES, self.write, self.may_clear, 60)

    @property
    def set_chunks(self) -> list[int]:
        return [chunk for chunk in range(300) if raw.all_set(self.bits, chunk, chunk + 1)]


async def test_a_bit_that_is_being_cleared_is_set_again_before_a_write() -> None:
    disk = Disk()
    bitmap = disk.bitmap()
    bitmap.end_write(await bitmap.begin_write(0, 8), everywhere=True)
    disk.may_write.clear()
    disk.entered.clear()
    clearing = asyncio.create_task(bitmap.clear_idle(all_idle=True))
    await disk.entered.wait()
    begun = asyncio.create_task(bitmap.begin_write(0, 8))
    await asyncio.sleep(0)
    assert not begun.done()
    disk.may_write.set()
    await clearing
    await begun
    assert disk.set_chunks == [0]
    await bitmap.close()


async def test_a_bit_whose_clearing_waits_for_its_turn_is_set_again_too() -> None:
    disk = Disk()
    bitmap = disk.bitmap()
    bitmap.end_write(await bitmap.begin_write(0, 8), everywhere=True)
    disk.may_write.clear()
    other = asyncio.create_task(bitmap.begin_write(9 * CHUNK, 10 * CHUNK))
    await asyncio.sleep(0)
    clearing = asyncio.create_task(bitmap.clear_idle(all_idle=True))
    await asyncio.sleep(0)
    begun = asyncio.create_task(bitmap.begin_write(0, 8))
    await asyncio.sleep(0)
    disk.may_write.set()
    await asyncio.gather(other, clearing, begun)
    assert disk.set_chunks == [0, 9]
    await bitmap.close()


async def test_a_failed_bitmap_write_is_retried_by_the_next() -> None:
    disk = Disk()
    bitmap = disk.bitmap()
    disk.error = True
    with pytest.raises(OSError, match="no good member"):
        await bitmap.begin_write(0, 8)
    disk.error = False
    await bitmap.begin_write(0, 8)
    assert disk.set_chunks == [0]
    await bitmap.close()


async def test_an_incomplete_write_needs_a_sync_until_copied() -> None:
    disk = Disk()
    bitmap = disk.bitmap()
    bitmap.end_write(await bitmap.begin_write(2 * CHUNK, 4 * CHUNK), everywhere=False)
    await bitmap.clear_idle(all_idle=True)
    assert disk.set_chunks == [2, 3]
    assert list(bitmap.extents_to_sync(0, ARRAY_SECTORS)) == [(2 * CHUNK, 4 * CHUNK)]
    assert list(bitmap.extents_to_sync(3 * CHUNK + 1, ARRAY_SECTORS)) == [
        (3 * CHUNK + 1, 4 * CHUNK)
    ]
    bitmap.mark_synced(0, 3 * CHUNK + 64)  # This covers only part of the fourth chunk.
    assert list(bitmap.extents_to_sync(0, ARRAY_SECTORS)) == [(3 * CHUNK, 4 * CHUNK)]
    bitmap.mark_synced(3 * CHUNK + 64, 4 * CHUNK)
    await bitmap.clear_idle(all_idle=True)
    assert disk.set_chunks == []
    await bitmap.close()


async def test_a_failure_makes_all_dirty_chunks_needed() -> None:
    disk = Disk()
    bitmap = disk.bitmap()
    bitmap.end_write(await bitmap.begin_write(0, 8), everywhere=True)
    bitmap.mark_all_dirty_chunks_for_sync()
    await bitmap.clear_idle(all_idle=True)
    assert disk.set_chunks == [0]
    await bitmap.close()


async def test_the_last_chunk_is_cut_at_the_end() -> None:
    disk = Disk()
    bitmap = disk.bitmap()
    await bitmap.mark_for_sync(ARRAY_SECTORS - 1, ARRAY_SECTORS)
    assert list(bitmap.extents_to_sync(0, ARRAY_SECTORS)) == [(299 * CHUNK, ARRAY_SECTORS)]
    bitmap.mark_synced(299 * CHUNK, ARRAY_SECTORS)
    assert not bitmap.needs_sync()
    await bitmap.merge(b"\xff" * 4096)  # Bits beyond the last chunk must be ignored.
    assert disk.set_chunks == list(range(300))
    assert not raw.all_set(disk.bits, 300, 301)
    await bitmap.close()


actions = st.lists(
    st.tuples(
        st.sampled_from(["begin", "end", "copy", "clear", "need", "fail"]), st.integers(0, 299)
    ),
    max_size=40,
)


@settings(max_examples=60, deadline=None)
@given(actions)
async def test_chunks_being_written_or_awaiting_sync_keep_their_bits(
    steps: list[tuple[str, int]],
) -> None:
    disk = Disk()
    bitmap = disk.bitmap()
    writing: list[range] = []
    needed: set[int] = set()
    for action, chunk in steps:
        at = chunk * CHUNK
        if action == "begin":
            writing.append(await bitmap.begin_write(at, min(at + 3 * CHUNK, ARRAY_SECTORS)))
        elif action in ("end", "fail") and writing:
            chunks = writing.pop(chunk % len(writing))
            bitmap.end_write(chunks, everywhere=action == "end")
            needed |= set(chunks) if action == "fail" else set()
        elif action == "need":
            await bitmap.mark_for_sync(at, at + 1)
            needed.add(chunk)
        elif action == "copy":
            bitmap.mark_synced(0, at)
            needed = {one for one in needed if one >= chunk}
        elif action == "clear":
            await bitmap.clear_idle(all_idle=True)
        under_way = {one for chunks in writing for one in chunks}
        assert under_way | needed <= set(disk.set_chunks)
    for chunks in writing:
        bitmap.end_write(chunks, everywhere=True)
    await bitmap.clear_idle(all_idle=True)
    assert set(disk.set_chunks) == needed
    await bitmap.close()


async def test_what_a_sync_copied_is_cleared_at_once_but_not_what_was_written_lately() -> None:
    disk = Disk()
    bitmap = disk.bitmap()
    await bitmap.mark_for_sync(0, 10 * CHUNK)
    bitmap.end_write(await bitmap.begin_write(3 * CHUNK, 4 * CHUNK), everywhere=True)
    bitmap.mark_synced(0, 8 * CHUNK)
    await bitmap.clear_idle()
    assert disk.set_chunks == [3, 8, 9]
    await bitmap.close()


async def test_what_is_written_while_the_members_flush_keeps_its_bit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """However long the flush takes, the new write may still be in a member's volatile cache."""
    disk, loop = Disk(), asyncio.get_running_loop()

    def leap() -> None:
        now_s = loop.time
        monkeypatch.setattr(loop, "time", lambda: now_s() + 61)

    async def flush() -> bool:
        bitmap.end_write(await bitmap.begin_write(0, 8), everywhere=True)
        leap()
        return True

    bitmap = SlotBitmap(ARRAY_SECTORS, CHUNK, PAGE_BYTES, disk.write, flush, 60)
    bitmap.end_write(await bitmap.begin_write(0, 2 * CHUNK), everywhere=True)
    leap()
    await bitmap.clear_idle()
    assert disk.set_chunks == [0]
    await bitmap.close()


async def test_what_is_written_while_one_clearing_flushes_is_left_to_the_next() -> None:
    disk, flushes = Disk(), 0
    others: list[asyncio.Task[None]] = []

    async def flush() -> bool:
        nonlocal flushes
        flushes += 1
        if flushes == 1:
            bitmap.end_write(await bitmap.begin_write(0, 8), everywhere=True)
            others.append(asyncio.create_task(bitmap.clear_idle(all_idle=True)))
            await asyncio.sleep(0)
        else:
            assert disk.set_chunks == [0]
        return True

    bitmap = SlotBitmap(ARRAY_SECTORS, CHUNK, PAGE_BYTES, disk.write, flush, 60)
    bitmap.end_write(await bitmap.begin_write(0, 2 * CHUNK), everywhere=True)
    await bitmap.clear_idle(all_idle=True)
    await asyncio.gather(*others)
    assert disk.set_chunks == [] and flushes == 2
    await bitmap.close()


async def test_bits_of_a_large_array_are_cleared_in_no_time() -> None:
    """Clearing the bits of 8 TiB must not stall the event loop, as leases expire in 500 ms."""
    disk, count = Disk(), 4 * 1024 * 1024
    disk.bits, disk.clearing = bytearray(count // 8), False
    bitmap = SlotBitmap(count * CHUNK, CHUNK, count // 8, disk.write, disk.may_clear, 60)
    await bitmap.mark_for_sync(0, count * CHUNK)
    begun_s = time.thread_time()
    bitmap.mark_synced(0, count * CHUNK)
    await bitmap.clear_idle()
    disk.clearing = True
    await bitmap.clear_idle()
    assert not any(disk.bits)
    assert time.thread_time() - begun_s < 1
    await bitmap.close()


async def test_space_dropped_by_a_shrink_needs_no_sync() -> None:
    disk = Disk()
    bitmap = disk.bitmap()
    for first in (0, 200):
        await bitmap.mark_for_sync(first * CHUNK, (first + 3) * CHUNK)
    bitmap.resize(100 * CHUNK)
    bitmap.resize(ARRAY_SECTORS)
    assert list(bitmap.extents_to_sync(0, ARRAY_SECTORS)) == [(0, 3 * CHUNK)]
    await bitmap.clear_idle()
    assert disk.set_chunks == [0, 1, 2]
    await bitmap.close()
