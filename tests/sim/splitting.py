"""Snapshots in the simulator: random splits and rejoins, the check of invariant 11, and scripts."""

from functools import partial

from mdcluster.core.effects import PrepareDevices
from mdcluster.core.events import Prepared
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import (
    AddMember,
    ForgetSnapshot,
    ReAddMember,
    ReplaceMember,
    SetSnapshotReader,
    SplitMember,
    StopArray,
)
from tests.sim.disks import BLOCK_SECTORS


class SnapshotCheck:
    """Checks that each snapshot is one point in time, using the writes' sequence numbers."""

    def __init__(self, world):
        self.world = world
        self._current = {}  # by array: the committed snapshot, or None
        self._acked = {}  # by array: (block, value, newest write begun at its acknowledgement)
        self._frozen = {}  # by array: the snapshot's data at the moment that it became ready
        self._ending = set()  # snapshots being rejoined or forgotten, which may get metadata writes

    def _follow_up(self, uuid):
        """Keep issuing commands for the snapshot or its array until the snapshot has ended."""
        world, workload = self.world, self.world.workload
        if not world.in_fault_phase or (state := world.array(uuid)).snapshot is None:
            return
        if world.rng.random() < 0.5:
            self.split_or_rejoin(state)
        else:
            world.rng.choice((workload.add_spare_and_replace, workload.stop_or_start))()
        world.after_us(world.rng.randrange(300_000, 2_000_000), self._follow_up, uuid)

    def split_or_rejoin(self, state=None):
        """Create, use or end a snapshot. In a third of the cases, kill the writer meanwhile."""
        world, rng, workload = self.world, self.world.rng, self.world.workload
        if (state := state or workload.array()) is None:
            return
        if (snapshot := state.snapshot) is None:
            self.split(state, rng.choice(state.in_sync).device)
            world.after_us(rng.randrange(300_000, 3_000_000), self._follow_up, state.uuid)
        elif rng.random() < 0.4:
            node = rng.choice(snapshot.readers or [host.node for host in world.hosts])
            workload.submit_command(
                SetSnapshotReader(state.uuid, snapshot.uuid, node, not snapshot.readers)
            )
        else:
            self._ending.add(snapshot.uuid)
            path = workload.paths.get(snapshot.device, "")
            rejoin = ReAddMember(state.uuid, snapshot.device, path, snapshot=snapshot.uuid)
            workload.submit_command(
                rng.choice([rejoin] * 3 + [ForgetSnapshot(state.uuid, snapshot.uuid)])
            )
        writers = [host for host in world.hosts if host.up and host.is_write_gate_open()]
        if writers and rng.random() < 1 / 3:
            world.after_us(int(10 ** rng.uniform(3, 5.6)), self._kill, writers[0])

    def split(self, state, device):
        name = f"snap{len(self.world.workload.commands)}"
        self.world.workload.submit_command(
            SplitMember(state.uuid, device, name, name, 1), force=True
        )

    def _kill(self, host):
        if host.up:
            host.crash()
            self.world.after_us(700_000, lambda: host.up or host.boot())

    def acked(self, array, write):
        if array in self._acked:
            self._acked[array].append((write.block, write.value, self.world.workload.last_value))

    def written(self, host, disk):
        for array in self._frozen:
            snapshot = self._current[array]
            if disk.device == snapshot.device and snapshot.uuid not in self._ending:
                self.world.check.fail(f"(11) {host.name} writes to {snapshot.name}")

    def committed(self, state):
        if not isinstance(state, ArrayState):
            return
        world, array, new = self.world, state.uuid, state.snapshot
        old, self._current[array] = self._current.get(array), new
        if array in self._frozen and world.disk_of(old.device).data != self._frozen[array]:
            world.check.fail(f"(11) {old.name} has changed")
        if old and (new is None or new.uuid != old.uuid):
            if old.ready and (old.readers or old.uuid not in self._ending):
                world.check.fail(f"(11) {old.name} has ended under its users")
            world.event_counts["snapshots_ended" if old.ready else "splits_failed"] += 1
            self._frozen.pop(array, None)
            self._acked.pop(array, None)
        if new is None or array in self._frozen:
            return
        earlier = [
            (b, value, None) for (a, b), value in world.check.acked_writes.items() if a == array
        ]
        self._acked.setdefault(array, earlier)
        if new.ready:
            disk = world.disk_of(new.device)
            data = self._frozen[array] = list(disk.data)
            # Skip an old copy, which `mdcluster.handlers.snapshots` refuses to assemble.
            if disk.newest_version >= state.member(new.device).version_at_failure:
                self._check_point_in_time(state, data[: state.size_sectors // BLOCK_SECTORS])

    def _check_point_in_time(self, state, data):
        self.world.event_counts["snapshots"] += 1
        for block, value, begun in self._acked.pop(state.uuid):
            missing = block < len(data) and data[block] < value
            if missing and (begun is None or max(data) > begun):
                self.world.check.fail(
                    f"(11) {state.snapshot.name} has write {max(data)}, but not write {value}, "
                    "which was complete before"
                )


def _split_last(world):
    state = world.array(world.workload.arrays[0])
    world.check.snapshots.split(state, state.in_sync[-1].device)


def one_node_is_late(run):
    """One follower keeps writing to the split member for a while after the others have stopped."""
    world = run.world
    late = next(host for host in world.hosts if not host.is_write_gate_open())
    for array in late.md.arrays.values():
        array.pinned = True  # otherwise its stale reads would violate invariant 5 first
    late.fails_every_apply = True
    world.after_us(400_000, setattr, late, "fails_every_apply", False)
    _split_last(world)


def slow_member(run):
    """A write to the split member is still in flight after all nodes have dropped the member."""
    world = run.world
    list(world.disks.values())[-1].slow_us = 900_000
    world.after_us(100_000, _split_last, world)


def re_added(run):
    """An administrator mistakes the snapshot for a failed member, and tries to re-add it."""
    _split_last(run.world)
    run.world.after_us(1_000_000, run.world.workload.re_add_member)


def replaced_while_stopped(run):
    """During a split, the remaining disk is replaced while a node is stuck in an abandoned stop.

    That node's writes since the split are marked only in its own bitmap slot on the old disk.
    """
    world, load = run.world, run.world.workload
    uuid, spare = load.arrays[0], load.new_member(world.add_disk("/disk/new").path)
    node, busy = [host for host in world.hosts if not host.is_write_gate_open()]

    def stop():
        load.io_until_us = 0  # later writes would hide the difference between the members
        world.after_us(100_000, load.submit_command, StopArray(uuid))
        busy.shell.handlers[PrepareDevices] = partial(_refuse_stop, busy.shell)
        node.shell._abandon_round = lambda _: None  # act as if the `Abandon` message were lost

    def rejoin():
        state = world.array(uuid)
        if state.snapshot is None or state.sync is not None or state.member(spare.device).role < 0:
            return
        world.check.snapshots._ending.add(state.snapshot.uuid)
        path = load.paths[state.snapshot.device]
        load.submit_command(
            ReAddMember(uuid, state.snapshot.device, path, snapshot=state.snapshot.uuid)
        )

    load.submit_command(AddMember(uuid, spare), force=True)
    first = world.array(uuid).in_sync[0].device
    world.after_us(300_000, _split_last, world)
    world.after_us(1_000_000, stop)
    world.after_us(1_500_000, load.submit_command, ReplaceMember(uuid, first))
    world.after_us(3_500_000, rejoin)


def _refuse_stop(shell, effect):
    """Refuse a stop, as if the array had been opened just after the check that it is unused."""
    if effect.stopping and not effect.check_unused:
        shell.done(effect, Prepared(effect.op, "the array is open", (), ()))
    else:
        shell._prepare(effect)
