"""The walk's data model: the writes to each cell, and which of them a read may return.

A cell is 12 KiB of an array, so some cells span two raid10 chunks or bitmap chunks. It has at most
one write in flight. A write that got no reply, or an error, may or may not have taken effect.
"""

import itertools
import struct
import time
from dataclasses import dataclass

BLOCK_BYTES = 4096
CELL_BYTES = 3 * BLOCK_BYTES
CELLS = 64
ZEROS = 0
GARBAGE = -1

_values = itertools.count(1)


@dataclass
class Write:
    value: int
    begun_s: float
    acknowledged_s: float | None = None
    failed: bool = False  # After an I/O error the copies may differ, as in md.


class Cell:
    def __init__(self, number, offset):
        self.number, self.offset = number, offset
        self.writes = [Write(ZEROS, 0.0, 0.0)]
        self.busy = False

    def begin(self, zeros=False):
        self.writes.append(Write(ZEROS if zeros else next(_values), time.monotonic()))
        return self.writes[-1]

    def content(self, value):
        if value == ZEROS:
            return bytes(CELL_BYTES)
        return struct.pack("=Q", self.offset << 32 | value) * (CELL_BYTES // 8)

    def values_in(self, data):
        """Return the values of the writes that produced `data`. A torn write gives several."""
        return {
            word & 0xFFFFFFFF if word == 0 or word >> 32 == self.offset else GARBAGE
            for word in set(memoryview(data).cast("Q"))
        }

    def writes_since(self, moment_s):
        """Return the last write that was acknowledged before `moment_s`, and all later writes."""
        found = []
        for write in reversed(self.writes):
            found.append(write)
            if write.acknowledged_s is not None and write.acknowledged_s < max(moment_s, 1e-9):
                break
        return found

    def problem(self, found, begun_s):
        """Explain why a read that began at `begun_s` must not return `found`, or return ""."""
        allowed = {write.value for write in self.writes_since(begun_s)}
        if found <= allowed:
            return ""
        return f"cell {self.number} at {self.offset} holds {sorted(found)}, not {sorted(allowed)}"

    @property
    def undefined(self):
        return any(write.failed for write in self.writes_since(time.monotonic()))


def random_cells(size_bytes, rng):
    """Return `CELLS` cells at random offsets, spread evenly over an array."""
    stride = size_bytes // CELLS // BLOCK_BYTES * BLOCK_BYTES
    return [
        Cell(number, number * stride + rng.randrange(0, stride - CELL_BYTES, BLOCK_BYTES))
        for number in range(CELLS)
    ]


def snapshot_problem(cells, found, requested_s):
    """Explain why the cell values `found` are not one point in time after `requested_s`."""
    held = [
        write.begun_s
        for cell, values in zip(cells, found, strict=True)
        for write in cell.writes
        if write.value != ZEROS and write.value in values
    ]
    cut_s = max([requested_s, *held])
    problems = (cell.problem(values, cut_s) for cell, values in zip(cells, found, strict=True))
    return next(filter(None, problems), "")
