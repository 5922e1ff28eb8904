"""One node's verified writes to the scratch array.

Most writes go round a few blocks, each of which is read back before it is overwritten. Such a read
sees only one mirror. So the node's other blocks are written just once, spread over the whole time,
and are kept until another node has read them from every LUN.
"""

import time
from collections import deque
from collections.abc import Callable
from contextlib import closing
from typing import Final

from mdcluster.control.json_records import ITEMS_MAX
from mdcluster.control.storage_test import PAUSE_MIN_MS, LoadStatus, Pause
from mdcluster.daemon.storage_test.marked import ARRAY_BLOCKS, MarkedArray, stamp
from mdcluster.daemon.storage_test.nbd import MarkedExport

RING_BLOCKS: Final = 8
WRITE_INTERVAL_S: Final = 0.02


def blocks_of(slot: int, slots: int) -> range:
    """Return a node's blocks in the array, whose first block has the mark."""
    return range(1 + slot, len(ARRAY_BLOCKS), slots)


def kept_stamp(run: str, block: int) -> bytes:
    return stamp(run, "kept", block)


class Load:
    """One thread calls `run`, and any other may call `status`."""

    def __init__(
        self,
        array: MarkedArray | MarkedExport,
        run: str,
        blocks: range,
        clock_s: Callable[[], float] = time.monotonic,
    ) -> None:
        self._array, self._run, self._clock_s = array, run, clock_s
        self._kept, self._ring = blocks[:-RING_BLOCKS], deque(blocks[-RING_BLOCKS:])
        self._unverified: dict[int, bytes] = {}
        self._began_s = self._acknowledged_s = clock_s()
        self._status = LoadStatus()

    def status(self) -> LoadStatus:
        status = self._status
        waiting_s = 0 if status.done else self._clock_s() - self._acknowledged_s
        return status._replace(waiting_ms=round(waiting_s * 1000))

    def run(self, duration_s: float) -> None:
        with closing(self._array):
            while (share := (self._clock_s() - self._began_s) / duration_s) < 1:
                if self._status.kept_blocks <= share * len(self._kept):
                    self._write_kept_block()
                self._write_ring_block()
                self._verify(self._ring[0])
                time.sleep(WRITE_INTERVAL_S)
            for block in self._ring:
                self._verify(block)
        self._end_wait()
        self._status = self._status._replace(done=True)

    def _write_kept_block(self) -> None:
        block = self._kept[count := self._status.kept_blocks]
        if self._write(block, kept_stamp(self._run, block)):
            self._status = self._status._replace(kept_blocks=count + 1)

    def _write_ring_block(self) -> None:
        data = stamp(self._run, "ring", block := self._ring[0], self._status.writes)
        if self._write(block, data):
            self._unverified[block] = data
            self._ring.rotate()

    def _write(self, block: int, data: bytes) -> bool:
        try:
            self._array.write(block, data)
        except OSError:
            self._count_error()
            return False
        self._end_wait()
        self._status = self._status._replace(writes=self._status.writes + 1)
        return True

    def _verify(self, block: int) -> None:
        try:
            if (data := self._unverified.pop(block, None)) and self._array.read(block) != data:
                self._status = self._status._replace(lost_writes=self._status.lost_writes + 1)
        except OSError:
            self._count_error()

    def _count_error(self) -> None:
        self._status = self._status._replace(io_errors=self._status.io_errors + 1)

    def _end_wait(self) -> None:
        length_ms, pauses = self.status().waiting_ms, self._status.pauses
        if length_ms >= PAUSE_MIN_MS and len(pauses) < ITEMS_MAX:
            pause = Pause(round((self._acknowledged_s - self._began_s) * 1000), length_ms)
            self._status = self._status._replace(pauses=(*pauses, pause))
        self._acknowledged_s = self._clock_s()
