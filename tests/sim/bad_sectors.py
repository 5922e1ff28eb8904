"""Simulated bad sectors, and the *filler* that a recovery writes for a block with no readable copy.

Two rules are checked. No application reads filler, and every commit lists a block as unreadable
while an in-sync member stores filler for it.
"""

from random import Random

from mdcluster.core.events import BadSectors
from mdcluster.core.model import ranges
from mdcluster.core.model.array import SCRUB_KINDS, ArrayState
from tests.sim.disks import BLOCK_SECTORS
from tests.sim.layout import size_blocks

FAULTS_MAX = 4
SCATTERED_BAD_SECTORS = 20
"""The number of bad sectors in a badly damaged block. Two such blocks overflow `unreadable`."""


class UnreadableValue(int):
    """The value of a copy with a bad sector. md cannot read it, but the checkers can."""


class Filler(UnreadableValue):
    """Made-up data in place of a lost block. Only the list of unreadable ranges hides it."""


def without_losses(data):
    return list(map(int, data))


def _block_range(block):
    return ((block * BLOCK_SECTORS, (block + 1) * BLOCK_SECTORS),)


class BadSectorModel:
    def __init__(self, world):
        self.world = world
        self._logs_sectors = False
        self._per_block = 1

    def start(self, run, seed):
        """Schedule bad sectors. A separate generator keeps the run's other draws unchanged."""
        rng = Random(f"bad sectors {seed}")
        for _ in range(rng.randint(1, FAULTS_MAX) if rng.random() < 0.3 else 0):
            self.world.after_us(rng.randrange(1, 8_000_000), self._damage_blocks, run, rng)
        self._logs_sectors = rng.random() < 0.5
        self._per_block = rng.choice((1, SCATTERED_BAD_SECTORS))

    def _ranges(self, blocks):
        starts = (b * BLOCK_SECTORS + 2 * n for b in blocks for n in range(self._per_block))
        return ranges.union((start, start + 1) for start in starts)

    def _running(self):
        return [(h, a) for h in self.world.hosts if h.md_up for a in h.md.arrays.values()]

    def _damage_blocks(self, run, rng):
        if not (running := self._running()) or not run.in_fault_phase:
            return
        host, array = rng.choice(running)
        count = size_blocks(array.state)
        for block in rng.sample(range(count), min(count, rng.choice((1, 1, 3)))):
            disks = [leg.disk for leg in array.in_sync_with_copy(block)]
            if len({disk.data[block] for disk in disks}) != 1:
                continue  # a repair could revert an unfinished write that was already read
            self.world.event_counts["bad sectors"] += 1
            for disk in disks if rng.random() < 0.6 else [rng.choice(disks)]:
                disk.data[block] = UnreadableValue(disk.data[block])
            self.world.after_us(rng.randrange(1, 6_000_000), self._restore, array.uuid, block)
            host.step_core(BadSectors(array.uuid, _block_range(block)))

    def _restore(self, uuid, block):
        """Restore the block from a backup every two seconds, without setting a bitmap bit."""
        self.world.after_us(2_000_000, self._restore, uuid, block)
        state = self.world.array(uuid)
        if state is None or block >= size_blocks(state):
            return
        for disk in filter(None, (self.world.disk_of(m.device) for m in state.writable)):
            disk.data[block] = int(disk.data[block])
        if ranges.overlaps(state.unreadable, *_block_range(block)[0]) and not state.snapshot:
            for host, array in self._running():
                if array.uuid == uuid:
                    host.step_core(BadSectors(uuid, _block_range(block)))

    def read_failed(self, array, device):
        """Report a bad sector for a member that md has failed, if this run's kernel logs them."""
        if self._logs_sectors and self.world.quirks.kernel_md:
            self.world.event_counts["members failed for a bad sector"] += 1
            array.host.step_core(BadSectors(array.uuid, _block_range(0), device))

    def is_listed(self, state, block):
        return not ranges.difference(self._ranges([block]), state.unreadable)

    def can_read(self, array, leg, block):
        value = leg.disk.data[block]
        if isinstance(value, Filler) and not self.is_listed(array.state, block):
            self.world.check.fail(f"(5) {array.host.name} reads filler from block {block}")
        return not isinstance(value, UnreadableValue)

    def unreadable_in_step(self, array, kind, blocks):
        """Return the unreadable ranges in a sync step, and whether the step may go past them."""
        found = [
            b
            for b in blocks
            if array.in_sync_with_copy(b) and isinstance(self.best_copy(array, b), UnreadableValue)
        ]
        needs_listing = array.recovering and kind not in SCRUB_KINDS
        listed = all(self.is_listed(array.state, block) for block in found)
        self.world.event_counts["unreadable blocks passed"] += len(found) * listed
        self.world.event_counts["repairs beside a recovery"] += kind in SCRUB_KINDS and bool(
            array.recovering
        )
        return self._ranges(found), listed or not needs_listing

    @staticmethod
    def best_copy(array, block):
        """Return the block's first readable copy, or filler if no copy is readable."""
        values = [leg.disk.data[block] for leg in array.in_sync_with_copy(block)]
        return next(
            (value for value in values if not isinstance(value, UnreadableValue)), Filler(values[0])
        )

    def committed(self, state):
        if not isinstance(state, ArrayState):
            return
        for member in state.members if state.released else state.in_sync:
            if (disk := self.world.disk_of(member.device)) is None:
                continue
            if state.released:  # by releasing the array, the administrator has accepted the loss
                disk.data = without_losses(disk.data)
            for block, value in enumerate(disk.data[: size_blocks(state)]):
                if isinstance(value, Filler) and not self.is_listed(state, block):
                    self.world.check.fail(f"(5) block {block} holds filler, and is not listed")
