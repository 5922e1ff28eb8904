"""This node's write-intent bitmap for one array of the embedded driver.

A bit is durable on every member before a write to its chunk is issued. Concurrent writes share one
bitmap write. A bit is cleared a few seconds after the last write to its chunk, unless the array is
degraded or the chunk is *needed*, which means that a sync still has to copy it (NEEDED_MASK in
drivers/md/md-bitmap.c). `mdcluster.metadata.bitmap` defines the on-disk format.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager
from typing import Final

from mdcluster.metadata import bitmap as raw
from mdcluster.scheduling.tasks import start_monitor

PAGE_BYTES: Final = 4096

SlotWriter = Callable[[int, bytes], Awaitable[None]]
"""A function that durably writes part of a bitmap slot, or raises OSError if no member can."""


class SlotBitmap:
    """The in-memory state of a bitmap slot. Changes go to the members through `write`."""

    def __init__(
        self,
        covered_sectors: int,
        chunk_sectors: int,
        size_bytes: int,
        write: SlotWriter,
        flush_before_clear: Callable[[], Awaitable[bool]],
        clear_after_s: float,
    ) -> None:
        self.covered_sectors = covered_sectors
        self.chunk_sectors = chunk_sectors
        self.size_bytes = size_bytes
        self._chunk_count = raw.chunk_count(covered_sectors, chunk_sectors)
        self._bits = bytearray(self.size_bytes)  # the bitmap as it should be on disk
        self._durable_bits = bytearray(self.size_bytes)  # the bits known to be set on all members
        self._needs_sync = bytearray(self.size_bytes)
        self._writes_by_chunk: Counter[int] = Counter()
        self._last_write_s: dict[int, float] = {}  # by chunk, for recently written chunks
        self._idle_bits = bytearray(self.size_bytes)  # dirty chunks with no current or recent write
        self._dirty_pages: set[int] = set()
        self._change_count = 0
        self._flushed_change_count = 0
        self._lock = asyncio.Lock()
        self._clear_lock = asyncio.Lock()
        self._write = write
        self._flush_before_clear = flush_before_clear
        self._clear_after_s = clear_after_s
        self._clear_task: asyncio.Task[None] | None = None

    async def begin_write(self, lo_sectors: int, hi_sectors: int) -> range:
        """Durably mark a write's chunks dirty, and return them for the later `end_write` call."""
        chunks = raw.chunks_covering(lo_sectors, hi_sectors, self.chunk_sectors)
        for chunk in chunks:
            self._writes_by_chunk[chunk] += 1
            self._last_write_s.pop(chunk, None)
        raw.clear_range(self._idle_bits, chunks.start, chunks.stop)
        try:
            await self._set_durably(chunks)
        except BaseException:
            self.end_write(chunks, everywhere=True)
            raise
        return chunks

    def end_write(self, chunks: range, *, everywhere: bool) -> None:
        """Finish a write. If some member missed it, mark its chunks for the next sync."""
        now_s = asyncio.get_running_loop().time()
        for chunk in chunks:
            self._writes_by_chunk[chunk] -= 1
            if not self._writes_by_chunk[chunk]:
                del self._writes_by_chunk[chunk]
                self._last_write_s[chunk] = now_s
        if not everywhere:
            raw.set_range(self._needs_sync, chunks.start, chunks.stop)
        self._schedule_clear()

    async def mark_for_sync(self, lo_sectors: int, hi_sectors: int) -> None:
        """Durably set the bits of [lo, hi), and mark these chunks for the next sync."""
        chunks = raw.chunks_covering(lo_sectors, hi_sectors, self.chunk_sectors)
        raw.set_range(self._needs_sync, chunks.start, chunks.stop)
        await self._set_durably(chunks)

    async def merge(self, bits: bytes) -> None:
        self._mark_bits_for_sync(bits)
        for first, end in raw.extents(bits, self._chunk_count):
            self._set_in_memory(range(first, end))
        await self._flush()

    def mark_all_dirty_chunks_for_sync(self) -> None:
        """Mark all dirty chunks for a sync, since a failed member may have lost cached writes."""
        self._mark_bits_for_sync(bytes(self._bits))

    async def rewrite(self) -> None:
        self._mark_pages_dirty(0, 8 * self.size_bytes)
        await self._flush()

    @asynccontextmanager
    async def frozen(self) -> AsyncIterator[bytes]:
        """Yield every bit that is set or counts as durable, and delay bitmap writes meanwhile."""
        async with self._lock:
            yield raw.union((bytes(self._bits), bytes(self._durable_bits)))

    async def with_chunk_size(self, chunk_sectors: int) -> SlotBitmap:
        async with self._clear_lock, self._lock:  # Let bitmap writes end; `close` cannot stop them.
            await self.close()
        return SlotBitmap(
            self.covered_sectors,
            chunk_sectors,
            self.size_bytes,
            self._write,
            self._flush_before_clear,
            self._clear_after_s,
        )

    def can_cover(self, covered_sectors: int) -> bool:
        return raw.slot_bytes(covered_sectors, self.chunk_sectors) <= self.size_bytes

    def resize(self, covered_sectors: int) -> None:
        count = raw.chunk_count(covered_sectors, self.chunk_sectors)
        if count < self._chunk_count:
            self.mark_synced(count * self.chunk_sectors, self.covered_sectors)
        self.covered_sectors, self._chunk_count = covered_sectors, count

    def needs_sync(self) -> bool:
        return any(self._needs_sync)

    def load(self, bits: bytes) -> None:
        """Load the bits found on disk at assembly, and mark their chunks for the next sync."""
        self._mark_bits_for_sync(bits)
        self._bits[:] = self._needs_sync
        # A loaded bit may be set on only some members.
        self._durable_bits[:] = bytes(self.size_bytes)

    def mark_synced(self, lo_sectors: int, hi_sectors: int) -> None:
        """Record that all members are equal in [lo, hi), so the chunks that end there are synced.

        This includes a chunk that starts before `lo`, since earlier windows covered its first part.
        Chunks without recent writes may be cleared at once, so that no crash resyncs them again.
        """
        first = lo_sectors // self.chunk_sectors
        at_end = hi_sectors >= self.covered_sectors
        end = self._chunk_count if at_end else hi_sectors // self.chunk_sectors
        if first >= end:
            return
        for one, after in raw.extents(self._needs_sync, end, start=first):
            raw.set_range(self._idle_bits, one, after)
        for chunk in (*self._writes_by_chunk, *self._last_write_s):
            if first <= chunk < end:
                raw.clear_range(self._idle_bits, chunk, chunk + 1)
        raw.clear_range(self._needs_sync, first, end)
        self._schedule_clear()

    def extents_to_sync(self, lo_sectors: int, hi_sectors: int) -> Iterator[tuple[int, int]]:
        bits = bytes(self._needs_sync)
        return raw.sector_extents(bits, hi_sectors, self.chunk_sectors, lo_sectors=lo_sectors)

    async def clear_idle(self, *, all_idle: bool = False) -> None:
        """Clear the bits of idle, synced chunks. `all_idle` includes recently written chunks."""
        async with self._clear_lock:  # No other call may add to `_idle_bits` while this flushes.
            self._mark_idle_chunks(all_idle)
            due = self._clearable_bits()
            if not raw.count_set_bits(due) or not await self._flush_before_clear():
                return
            # Chunks written during `_flush_before_clear` may not be durable, so they stay dirty.
            for first, end in raw.extents(_bitwise_and(due, self._clearable_bits())):
                raw.clear_range(self._idle_bits, first, end)
                raw.clear_range(self._bits, first, end)
                self._mark_pages_dirty(first, end)
            await self._flush()

    def _mark_idle_chunks(self, all_idle: bool) -> None:
        latest_s = asyncio.get_running_loop().time() - (0 if all_idle else self._clear_after_s)
        for chunk in [chunk for chunk, at_s in self._last_write_s.items() if at_s <= latest_s]:
            del self._last_write_s[chunk]
            raw.set_range(self._idle_bits, chunk, chunk + 1)

    def _clearable_bits(self) -> bytes:
        word = int.from_bytes(self._idle_bits, "little") & ~int.from_bytes(
            self._needs_sync, "little"
        )
        return word.to_bytes(self.size_bytes, "little")

    def _schedule_clear(self) -> None:
        if self._clear_task is None or self._clear_task.done():
            self._clear_task = start_monitor("bitmap clearing", self._clear_periodically)

    async def _clear_periodically(self) -> None:
        while self._last_write_s or raw.count_set_bits(self._clearable_bits()):
            await asyncio.sleep(self._clear_after_s)
            try:
                await self.clear_idle()
            except OSError:
                return  # The member's error is already reported, and extra dirty bits are harmless.

    async def close(self) -> None:
        if self._clear_task is not None:
            self._clear_task.cancel()
            await asyncio.wait([self._clear_task])

    def _mark_bits_for_sync(self, bits: bytes) -> None:
        for first, end in raw.extents(bits, self._chunk_count):
            raw.set_range(self._needs_sync, first, end)

    async def _set_durably(self, chunks: range) -> None:
        first, end = chunks.start, chunks.stop
        if raw.all_set(self._durable_bits, first, end) and raw.all_set(self._bits, first, end):
            return
        self._set_in_memory(chunks)
        await self._flush()

    def _set_in_memory(self, chunks: range) -> None:
        raw.set_range(self._bits, chunks.start, chunks.stop)
        self._mark_pages_dirty(chunks.start, chunks.stop)

    def _mark_pages_dirty(self, first: int, end: int) -> None:
        self._dirty_pages.update(range(first // 8 // PAGE_BYTES, (end - 1) // 8 // PAGE_BYTES + 1))
        self._change_count += 1

    async def _flush(self) -> None:
        """Write the changed bitmap pages durably. Concurrent callers share one write."""
        wanted = self._change_count
        async with self._lock:
            if self._flushed_change_count >= wanted:
                return
            target, pages = self._change_count, self._dirty_pages
            self._dirty_pages = set()
            try:
                for first, end in _consecutive_runs(pages):
                    await self._flush_pages(first * PAGE_BYTES, end * PAGE_BYTES)
            except BaseException:
                self._dirty_pages |= pages
                raise
            self._flushed_change_count = target

    async def _flush_pages(self, lo: int, hi: int) -> None:
        content = bytes(self._bits[lo:hi])
        # A bit that is being cleared on disk must stop counting as durable before the write starts.
        self._durable_bits[lo:hi] = _bitwise_and(self._durable_bits[lo:hi], content)
        await self._write(lo, content)
        self._durable_bits[lo:hi] = content


def _consecutive_runs(numbers: set[int]) -> Iterator[tuple[int, int]]:
    for first in sorted(n for n in numbers if n - 1 not in numbers):
        end = first + 1
        while end in numbers:
            end += 1
        yield first, end


def _bitwise_and(one: bytes | bytearray, two: bytes) -> bytes:
    word = int.from_bytes(one, "little") & int.from_bytes(two, "little")
    return word.to_bytes(len(one), "little")
