"""The demo's NBD clients, which write and read on every node, and checks of the member images.

The clients come from the cluster tests. Each 4 KiB block records its author and version.
A read on any node fails the demo if it returns a version older than the last acknowledged write.
"""

import time
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tests.blocks import BLOCK_BYTES, NOISE_PREFIX, Block, scattered_blocks
from tests.cluster.support.images import SECTOR_BYTES, assert_has_writes, differences, superblock
from tests.cluster.support.workload import (
    RACING_PAUSE_S,
    Workload,
    WorkloadStats,
    verify_everywhere,
)
from tests.demo.errors import check

BLOCKS: Final = 600
WRITERS_PER_NODE: Final = 2
SCAN_SECTORS: Final = 16 * 2048


@dataclass(slots=True)
class DemoTally(WorkloadStats):
    """Statistics with the slowest write, which shows how long writes were suspended."""

    longest_write_ms: int = 0

    def record_latency(self, began_s: float, what: str) -> None:
        # `super()` fails in a dataclass with slots.
        WorkloadStats.record_latency(self, began_s, what)
        if what.startswith("write"):
            ms = int((time.monotonic() - began_s) * 1000)
            self.longest_write_ms = max(self.longest_write_ms, ms)


class Clients:
    """The writing and reading clients on every node, and their statistics.

    `upper_blocks` lie in the upper half of the array, and `lower_blocks` in the lower half.
    Only `upper_blocks` are written while the resync that will be interrupted is in the lower half.
    The bitmaps then mark only chunks that must be copied anyway, so everything that is copied
    again in the lower half is repeated work and can be counted.
    """

    def __init__(self, sockets: dict[str, Path], size_sectors: int) -> None:
        self._sockets = sockets
        size_blocks = size_sectors * SECTOR_BYTES // BLOCK_BYTES
        self.blocks = scattered_blocks(BLOCKS, size_blocks, len(sockets))
        self.upper_blocks = [block for block in self.blocks if block.number >= size_blocks // 2]
        self.lower_blocks = [block for block in self.blocks if block.number < size_blocks // 2]
        self._tallies: list[DemoTally] = []

    def load(self, blocks: list[Block]) -> Workload:
        """Return a context manager that runs clients on these blocks, and raises their errors."""
        tally = DemoTally()
        self._tallies.append(tally)
        return Workload(
            self._sockets, blocks, writers=WRITERS_PER_NODE, pause_s=RACING_PAUSE_S, stats=tally
        )

    def verify(self) -> int:
        """Verify every block on every node, and return the number of reads."""
        verify_everywhere(self._sockets, self.blocks)
        return len(self.blocks) * len(self._sockets)

    @property
    def writes(self) -> int:
        """The number of acknowledged writes."""
        return sum(tally.writes for tally in self._tallies)

    @property
    def reads(self) -> int:
        """The number of reads that returned the expected data."""
        return sum(tally.reads for tally in self._tallies)

    @property
    def in_doubt(self) -> int:
        """The number of writes that were never answered."""
        return sum(tally.in_doubt for tally in self._tallies)

    @property
    def longest_write_ms(self) -> int:
        return max((tally.longest_write_ms for tally in self._tallies), default=0)


def compare_members(images: Iterable[Path], blocks: Iterable[Block]) -> int:
    """Check that the images are equal and hold every acknowledged block. Return their data size."""
    legs = list(images)
    found = differences(legs)
    check(not found, f"the members differ in {len(found)} blocks: {'; '.join(found[:3])}")
    for leg in legs:
        assert_has_writes(leg, blocks)
    return superblock(legs[0]).size_sectors * SECTOR_BYTES


def copied_up_to(source: Path, target: Path, from_sectors: int) -> int:
    """Return the array sector at which the resync's copy ends, searching from `from_sectors`.

    This reads the target image directly. `fill_with_noise` made the images differ in every block,
    so a block that holds the source's noise must have been copied.
    """
    offset = superblock(target).data_offset_sectors
    with target.open("rb") as file:
        file.seek((offset + from_sectors) * SECTOR_BYTES)
        data = file.read(SCAN_SECTORS * SECTOR_BYTES)
    copied = NOISE_PREFIX + f" {source.name} ".encode()
    last = data.rfind(copied[:BLOCK_BYTES])
    end = (last // BLOCK_BYTES + 1) * BLOCK_BYTES if last >= 0 else 0
    return from_sectors + end // SECTOR_BYTES
