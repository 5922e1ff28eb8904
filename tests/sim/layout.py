"""Placement of copies in raid1 and raid10 near, computed independently of the product.

A disk of the model stores blocks under their numbers in the array. Of a raid10 member, only the
blocks that its role holds mean anything.
"""

from functools import cache

from tests.sim.disks import BLOCK_SECTORS, BLOCKS


class Layout:
    """The copies of each chunk follow each other, row by row. A raid1 has one on every disk."""

    def __init__(self, disks, copies, chunk_blocks):
        self.disks, self.copies, self.chunk_blocks = disks, copies, chunk_blocks
        firsts = (block // chunk_blocks * copies for block in range(BLOCKS))
        self.roles = [tuple((first + n) % disks for n in range(copies)) for first in firsts]
        """By block: the roles that hold it, in the order in which md prefers them."""
        self.groups = sorted({tuple(sorted(roles)) for roles in self.roles})

    def holds(self, role, block):
        return self.copies == self.disks or role in self.roles[block]

    def size_blocks(self, component_sectors):
        """The capacity of an array that uses this much of each member."""
        rows = component_sectors // BLOCK_SECTORS // self.chunk_blocks
        return rows * self.disks // self.copies * self.chunk_blocks

    def component_sectors(self, blocks):
        """The component size of the largest array with at most this many blocks."""
        rows = blocks // self.chunk_blocks * self.copies // self.disks
        return max(rows, 1) * self.chunk_blocks * BLOCK_SECTORS

    def position_sectors(self, block):
        """The sync position of the row in which the block's first copy lies."""
        row = block // self.chunk_blocks * self.copies // self.disks
        return row * self.chunk_blocks * BLOCK_SECTORS

    def blocks_below(self, position_sectors):
        """How many blocks have their first copy in a complete row below this position."""
        rows = position_sectors // BLOCK_SECTORS // self.chunk_blocks
        return min(-(-rows * self.disks // self.copies) * self.chunk_blocks, BLOCKS)

    def blocks_in(self, lo_sectors, hi_sectors):
        """The blocks that a sync copies between these positions."""
        row_sectors = self.chunk_blocks * BLOCK_SECTORS
        return range(self.blocks_below(lo_sectors), self.blocks_below(hi_sectors + row_sectors - 1))


_layout = cache(Layout)


def layout_of(state):
    """Of an ArrayState or a CreateArray."""
    if state.level == 1:
        return _layout(state.raid_disks, state.raid_disks, 1)
    return _layout(state.raid_disks, state.layout & 0xFF, state.chunk_sectors // BLOCK_SECTORS)


def size_blocks(state):
    return layout_of(state).size_blocks(state.size_sectors)
