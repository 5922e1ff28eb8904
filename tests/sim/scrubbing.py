"""Damaged copies, the list of mismatches, and the copy that a repair keeps.

A damaged copy keeps its number, so that only checks and repairs see the damage.
"""

from mdcluster.core.model.array import ArrayState, Mismatch, SyncKind
from mdcluster.core.model.changes import BeginSync, TransferWriter
from mdcluster.md.salvage import choose_copy
from tests.sim.bad_sectors import UnreadableValue
from tests.sim.disks import BLOCK_SECTORS
from tests.sim.excuses import Excuse
from tests.sim.layout import size_blocks
from tests.sim.requested_work import RequestedWork


class Damaged(int):
    """A block's value on a disk that has changed it. `serial` is the array's last sync by then."""

    serial = 0


def content(value):
    return None if isinstance(value, UnreadableValue) else (int(value), isinstance(value, Damaged))


def _covers(mismatches, block):
    return any(x.lo_sectors <= block * BLOCK_SECTORS < x.hi_sectors for x in mismatches)


class ScrubModel:
    def __init__(self, world):
        self.world = world
        self.work = RequestedWork(world)
        self._states = {}  # by array: the newest committed state
        self._begun = {}  # by array: the first state of its latest check or repair by command

    def damage(self):
        """Damage one copy each of a few blocks."""
        world = self.world
        if (state := world.workload.array()) is None:
            return
        copies = world.check.copies(state)
        for block in world.rng.sample(range(len(copies)), min(len(copies), 3)):
            if copies[block] and len(set(map(content, copies[block].values()))) == 1:
                disk = world.disk_of(world.rng.choice(list(copies[block])))
                if type(disk.data[block]) is int:
                    disk.data[block] = Damaged(disk.data[block])
                    disk.data[block].serial = self._last_serial(state.uuid)
                    world.event_counts["blocks damaged"] += 1

    def _last_serial(self, uuid):
        return getattr(self.world.check.newest_seen[uuid].state, "last_sync_serial", 0)

    def scrub(self):
        """Damage some copies and check them, or repair what the last check has found."""
        world, rng = self.world, self.world.rng
        if (state := world.workload.array()) is None:
            return
        now_s = 1_700_000_000 + world.now_us // 1000
        if not state.mismatches:
            self.damage()
            world.workload.submit_command(BeginSync(state.uuid, SyncKind.CHECK, now_s))
            return
        trusted = rng.choice((None, rng.choice(state.members).device))
        options = {"trusted": trusted, "listed_only": rng.random() < 0.5}
        world.workload.submit_command(BeginSync(state.uuid, SyncKind.REPAIR, now_s, **options))

    def compare(self, array, block):
        """Return the block's `Mismatch`, if its copies differ, as a tuple."""
        numbers, groups = {m.device: m.number for m in array.state.members}, {}
        for leg in array.in_sync_with_copy(block):
            if (found := content(leg.disk.data[block])) is not None:
                groups.setdefault(found, []).append(numbers.get(leg.device, 0))
        span = block * BLOCK_SECTORS, (block + 1) * BLOCK_SECTORS
        return (Mismatch(*span, tuple(map(tuple, groups.values()))),) * (len(groups) > 1)

    def choose(self, array, block, policy, first):
        """Return the value that a repair keeps. `first` is that of the first readable copy."""
        legs, world = array.in_sync_with_copy(block), self.world
        contents = [content(leg.disk.data[block]) for leg in legs]
        trusted = next((n for n, leg in enumerate(legs) if leg.device == policy.trusted), None)
        kept = choose_copy(contents, by_majority=policy.by_majority, trusted=trusted)
        if kept is None:
            return first
        everywhere = (host.md.arrays.get(array.uuid) for host in world.hosts if host.md_up)
        if kept[0] != first and any(there and there.pinned for there in everywhere):
            world.check.fail(f"(7) a repair changes block {block} from {first} to {kept[0]}")
        outvoted = 2 * contents.count((kept[0], False)) > len(contents)
        if kept[1] and outvoted and trusted is None:
            what = f"(5) a repair copies the damage in block {block} over good copies"
            if not self._may_follow_crash(array):
                world.check.fail(what)
            case = array.uuid, block, array.sync
            world.check.excuses.grant(Excuse.REPAIR_AFTER_CRASH, case, what)
        by_role = (content(x.disk.data[block]) for x in array.members_with_copy(block) if x.in_sync)
        world.event_counts["first copies overruled"] += kept != next(filter(None, by_role))
        return legs[contents.index(kept)].disk.data[block]

    def copying(self, array, sync, block, value):
        """Check that no sync spreads damage while a trusted member has the block intact."""
        request = self.work.requests.get(array.uuid)
        if request is None or sync.serial < request.sync.serial or not isinstance(value, Damaged):
            return
        for leg in array.in_sync_with_copy(block):
            if leg.device == request.sync.trusted and type(leg.disk.data[block]) is int:
                self.world.check.fail(f"(5) a {sync.kind} overrules the trust in block {block}")

    def _may_follow_crash(self, array):
        return self.world.check.lost_bits.enabled or array.state.repair_sectors is not None

    def committed(self, entry, before):
        ending = self.work.requests.get(entry.key)
        self.work.committed(entry, before)
        self._check_state(entry.state, self.work.requests.get(entry.key, ending))

    def _check_state(self, state, request):
        """Check that a finished check lists all older damage, and that a repair has ended it."""
        if not isinstance(state, ArrayState):
            return
        before, self._states[state.uuid] = self._states.get(state.uuid, state), state
        begun = self._begun.get(state.uuid)
        if state.sync and not state.sync.background:
            serial = (request or state).sync.serial
            if begun is None or begun.sync.serial != serial:
                self._begun[state.uuid] = state
        elif begun and state.last_check not in (None, before.last_check):
            self._check_result(self._begun.pop(state.uuid), state, request)

    def _not_being_written(self, state, block, values):
        """Leave out the copies that a write in flight has reached. It began after the sync."""
        arrays = (host.md.arrays.get(state.uuid) for host in self.world.hosts if host.md_up)
        writes = (w for array in arrays if array for w in array.in_flight if w.block == block)
        reached = {leg.device for write in writes if write.pending for leg in write.landed}
        return {device: value for device, value in values.items() if device not in reached}

    def _check_result(self, begun, state, request):
        sync, world = begun.sync, self.world
        serials = request.serials if request else {sync.serial}
        if state.last_sync_serial not in serials or state.last_check.kind is not sync.kind:
            return
        for block, copies in enumerate(world.check.copies(state)[: size_blocks(begun)]):
            values = self._not_being_written(state, block, copies)
            if len(serials) > 1:  # Members may have joined meanwhile, and crashes torn writes.
                damaged = [x for x in values.values() if isinstance(x, Damaged)]
                values = {d: x for d, x in values.items() if d in request.members and x in damaged}
            old = [x for x in values.values() if isinstance(x, Damaged) and x.serial < sync.serial]
            if not old or len({content(x) for x in values.values()} - {None}) < 2:
                continue
            if sync.kind is SyncKind.CHECK:
                world.event_counts["mismatches listed"] += 1
                if not _covers(state.mismatches, block):
                    world.check.fail(f"(6) a check has not listed the damage in block {block}")
            elif not sync.listed_only or _covers(begun.mismatches, block):
                world.check.fail(f"(6) a repair has left the damage in block {block}")


def checks_and_repairs(run):
    """Checks and repairs follow each other on slow disks, while the writer role keeps moving."""
    world = run.world
    for disk in world.disks.values():
        disk.slow_us = 40_000
    world.workload.io_until_us = 0
    if run.in_fault_phase:
        world.check.scrubs.scrub()
        target = TransferWriter(run.rng.choice(world.hosts).node)
        world.after_us(900_000, world.workload.submit_command, target)
        world.after_us(2_500_000, checks_and_repairs, run)


def crash_in_a_repair(run, trusted=None):
    """A follower loses power in the middle of a write, while repairs follow each other."""
    world = run.world
    state = world.workload.array()
    for disk in world.disks.values():
        disk.slow_us = 20_000

    def repair():
        if run.in_fault_phase:
            if trusted:
                world.check.scrubs.damage()
            world.workload.submit_command(BeginSync(state.uuid, SyncKind.REPAIR, trusted=trusted))
            world.after_us(100_000, repair)

    def crash():
        for host in (x for x in world.hosts if x.md_up and not x.is_write_gate_open()):
            for array in host.md.arrays.values():
                for write in array.in_flight:
                    if write.landed == array.in_sync_with_copy(write.block)[:1] and write.pending:
                        host.crash(power=True)
                        world.after_us(500_000, run.boot, host)
                        world.workload.io_until_us = 0
                        return
        if run.in_fault_phase:
            world.after_us(300, crash)

    repair()
    world.after_us(200_000, crash)


def crash_in_a_trusting_repair(run):
    crash_in_a_repair(run, trusted=run.world.workload.array().members[-1].device)
