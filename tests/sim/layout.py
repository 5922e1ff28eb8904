"""Placement of copies in raid1 and raid10 near, computed independently of the product.

A simulated disk stores each block under its block number in the array. On a raid10 member, only
the blocks that belong to the member's role are meaningful.
"""

from functools import cache

from tests.sim.disks import BLOCK_SECTORS, BLOCKS


class Layout:
    """md's near layout: the copies of a chunk lie on consecutive disks. raid1 uses all disks."""

    def __init__(self, disks, copies, chunk_blocks):
        self.disks, self.copies, self.chunk_blocks = disks, copies, chunk_blocks
        firsts = (block // chunk_blocks * copies for block in range(BLOCKS))
        self.roles = [tuple((first + n) % disks for n in range(copies)) for first in firsts]
        """For each block, the roles that store a copy, in the order in which md prefers them."""
        self.mirror_groups = sorted({tuple(sorted(roles)) for roles in self.roles})

    def stores(self, role, block):
        return self.copies == self.disks or role in self.roles[block]

    def size_blocks(self, component_sectors):
        """Return the capacity of an array that uses `component_sectors` of each member."""
        rows = component_sectors // BLOCK_SECTORS // self.chunk_blocks
        return rows * self.disks // self.copies * self.chunk_blocks

    def component_sectors(self, blocks):
        """Return the component size of the largest array with at most `blocks` blocks."""
        rows = blocks // self.chunk_blocks * self.copies // self.disks
        return max(rows, 1) * self.chunk_blocks * BLOCK_SECTORS

    def position_sectors(self, block):
        """Return the sync position of the row that contains the block's first copy."""
        row = block // self.chunk_blocks * self.copies // self.disks
        return row * self.chunk_blocks * BLOCK_SECTORS

    def blocks_below(self, position_sectors):
        """Count the blocks whose first copy is in a complete row below this sync position."""
        rows = position_sectors // BLOCK_SECTORS // self.chunk_blocks
        return min(-(-rows * self.disks // self.copies) * self.chunk_blocks, BLOCKS)

    def blocks_in(self, lo_sectors, hi_sectors):
        """Return the blocks that a sync copies between these two positions."""
        row_sectors = self.chunk_blocks * BLOCK_SECTORS
        return range(self.blocks_below(lo_sectors), self.blocks_below(hi_sectors + row_sectors - 1))


_layout = cache(Layout)


def layout_of(state):
    """Return the `Layout` of an `ArrayState` or a `CreateArray`."""
    if state.level == 1:
        return _layout(state.raid_disks, state.raid_disks, 1)
    return _layout(state.raid_disks, state.layout & 0xFF, state.chunk_sectors // BLOCK_SECTORS)


def size_blocks(state):
    return layout_of(state).size_blocks(state.size_sectors)
