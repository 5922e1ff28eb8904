"""Bad sectors, as far as the core sees them: reports, and blocks that a sync finds unreadable.

The data of such a block stays in the model. Checked: once a sync has passed it, and so may have
written poison, every commit lists it until it is rewritten.
"""

from random import Random

from mdcluster.core import ranges
from mdcluster.core.events import BadSectors
from mdcluster.core.model import ArrayState
from tests.sim.disks import BLOCK_SECTORS
from tests.sim.layout import size_blocks

BLOCKS_AT_MOST = 4


def _ranges(blocks):
    return ranges.union((b * BLOCK_SECTORS, (b + 1) * BLOCK_SECTORS) for b in blocks)


class Medium:
    def __init__(self, world):
        self.world = world
        self._logs_sectors = False
        self._unreadable = {}  # (array UUID, block) -> whether a sync has passed it

    def start(self, run, seed):
        """With random numbers of its own, so that other worlds stay as they were."""
        rng = Random(f"bad sectors {seed}")
        for _ in range(rng.randint(1, BLOCKS_AT_MOST) if rng.random() < 0.3 else 0):
            self.world.after_us(rng.randrange(1, 8_000_000), self._spoil, run, rng)
        self._logs_sectors = rng.random() < 0.5

    def _spoil(self, run, rng):
        running = [(h, a) for h in self.world.hosts if h.md_up for a in h.md.arrays.values()]
        if not running or not run.trouble:
            return
        host, array = rng.choice(running)
        block = rng.randrange(size_blocks(array.state))
        self.world.load["bad sectors"] += 1
        if rng.random() < 0.6 and (array.uuid, block) not in self._unreadable:
            self._unreadable[array.uuid, block] = False
            self.world.after_us(rng.randrange(1, 6_000_000), self._rewrite, host, array.uuid, block)
        host.event(BadSectors(array.uuid, _ranges([block])))

    def _rewrite(self, host, uuid, block):
        self._unreadable.pop((uuid, block), None)
        host.event(BadSectors(uuid, _ranges([block])))

    def read_failed(self, array, device):
        """md has failed the member; in some worlds the kernel log has the sector."""
        if self._logs_sectors and self.world.quirks.kernel_md:
            self.world.load["members failed for a bad sector"] += 1
            array.host.event(BadSectors(array.uuid, _ranges([0]), device))

    def met(self, array, blocks):
        """By a step: what is unreadable, and whether the driver may pass it."""
        found = [b for b in blocks if (array.uuid, b) in self._unreadable]
        listed = not ranges.difference(_ranges(found), array.state.unreadable)
        for block in found if listed else ():
            self._unreadable[array.uuid, block] = True
            self.world.load["unreadable blocks passed"] += 1
        return _ranges(found), listed

    def committed(self, state):
        if not isinstance(state, ArrayState):
            return
        for (uuid, block), passed in list(self._unreadable.items()):
            if uuid != state.uuid or not passed:
                continue
            if state.released or block >= size_blocks(state):
                del self._unreadable[uuid, block]
            elif ranges.difference(_ranges([block]), state.unreadable):
                self.world.check.fail(f"(5) block {block} may hold poison, and is not listed")
