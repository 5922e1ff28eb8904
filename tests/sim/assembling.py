"""Simulated uses of --assemble --run and --force, with members that are missing or rolled back."""

from copy import deepcopy
from dataclasses import replace

from mdcluster.core.model.array import MemberState
from mdcluster.core.model.changes import (
    BumpEventCount,
    FailMember,
    NewMember,
    RestoreSuperblocks,
    StartArray,
    StopArray,
)
from mdcluster.core.model.ids import ZERO_VERSION
from mdcluster.core.rules.copies import views
from mdcluster.core.rules.geometry import survives_without
from tests.sim.bad_sectors import without_losses
from tests.sim.disks import EVERY_HOST
from tests.sim.layout import layout_of

WAIT_US = 200_000
TRIES = 8


class Assembler:
    def __init__(self, world):
        self.world = world
        self._before_rollback = {}  # by path: the contents of a disk before its rollback
        self.clones = {}  # by host index and device: the version of the clone that the host sees

    def start_with_clone(self, state):
        """Map a host that is not the writer to a new clone of one member, and start the array."""
        world, device = self.world, self.world.rng.choice(state.in_sync).device
        host = next(one for one in world.hosts if one.core and not one.core.term)
        self.clones[host.index, device] = world.disk_of(device).newest_version
        self._start(state)

    def find_old_copy(self, host, effect):
        """Model the executor's look at the disks before a start. No host may start on a clone."""
        state, commit = effect.entry.state, effect.entry.version
        if host.incarnation not in getattr(state, "running", ()) or state.uuid in host.md.arrays:
            return None
        for member in state.writable if effect.on_members != ZERO_VERSION else ():
            disk = self.world.disk_of(member.device)
            if disk and disk.superblock and not disk.plain and disk.is_readable_by(host.index):
                shown = self.clones.get((host.index, member.device), disk.newest_version)
                if shown < views.version_to_find(state, member, commit, effect.on_members):
                    return f"{member.device} is an old copy"
        if any((host.index, member.device) in self.clones for member in state.writable):
            self.world.check.fail(f"(5) {state.name} starts on a clone")
        return None

    def unclaimed_member_problem(self, host, effect):
        """Model the executor's look for the nonces before the first start of a new array."""
        state = effect.entry.state
        if host.incarnation not in getattr(state, "running", ()) or state.uuid in host.md.arrays:
            return ""
        disks = self._unclaimed_disks(state)
        paths = {disk.device: disk.path for disk in disks if disk.is_readable_by(host.index)}
        if not paths or host.core.stable_state.version_on_members(state.uuid) != ZERO_VERSION:
            return ""
        return views.unclaimed_refusal(state, paths)

    def _unclaimed_disks(self, state):
        disks = (self.world.disk_of(member.device) for member in state.writable)
        return [disk for disk in disks if disk and disk.is_unclaimed]

    def start_degraded(self):
        """Stop the array, and start it with --run while a member is missing or not listed."""
        if state := self.world.workload.array():
            self._after_stop(state, self._start_without_member)

    def start_old_copy(self):
        """Stop the array, roll a member back, and start it with --force, --run or neither."""
        state, world = self.world.workload.array(), self.world
        if state is not None and (disk := world.disk_of(world.rng.choice(state.in_sync).device)):
            old = deepcopy(disk)
            for delay_us in (1, WAIT_US // 2):  # raise the event count so that `old` is outdated
                world.after_us(delay_us, world.workload.submit_command, BumpEventCount(state.uuid))
            world.after_us(WAIT_US, self._after_stop, state, lambda s: self._roll_back(s, old))

    def restore_superblock(self):
        """Stop the array, rewrite one member's superblock, and start the array again."""

        def restore(state):
            member = self.world.rng.choice(state.writable)
            if disk := self.world.disk_of(member.device):
                sizes = member.data_offset_sectors, member.data_size_sectors
                named = NewMember(member.device, disk.path, *sizes)
                self.world.workload.submit_command(
                    RestoreSuperblocks(state.uuid, (named,)), force=True
                )
            self.world.after_us(WAIT_US, self._start, state)

        if state := self.world.workload.array():
            self._after_stop(state, restore)

    def _after_stop(self, state, then, tries=TRIES, proposal=None):
        """Stop the array, retrying if the stop is refused, and call `then` with its new state."""
        world, state = self.world, self.world.array(state.uuid)
        if state.released or not tries or not world.in_fault_phase:
            return
        if not state.active:
            then(state)
            return
        if proposal is None or world.workload.commands[proposal].is_finished:
            proposal = world.workload.submit_command(StopArray(state.uuid))
        world.after_us(WAIT_US, self._after_stop, state, then, tries - 1, proposal)

    def _start(self, state, **options):
        change = StartArray(state.uuid, **options)
        if state.exclusive:
            hosts = [host for host in self.world.hosts if not host.spectator]
            change = replace(change, node=self.world.rng.choice(hosts or self.world.hosts).node)
        self.world.workload.submit_command(change, force=change.force)

    def _start_without_member(self, state):
        rng = self.world.rng
        device = rng.choice(state.writable).device
        disk, listed = self.world.disk_of(device), rng.random() < 0.5
        if listed and disk is not None:
            disk.bad_reads.add(EVERY_HOST)
            disk.bad_writes.add(EVERY_HOST)
            self.world.after_us(rng.randrange(100_000, 2_000_000), disk.clear_faults)
        self._start(state, run=True, force=rng.random() < 0.3, omit=() if listed else (device,))

    def _roll_back(self, state, old):
        disk, rng = self.world.disks[old.path], self.world.rng
        member = state.member(old.device)
        in_sync = member in state.in_sync and disk.device == old.device and not old.plain
        older = (
            old.newest_version < disk.newest_version
        )  # after a forced start, the disk may have no newer commit
        if (
            in_sync
            and older
            and not self._before_rollback
            and self._is_detectable_old_copy(state, old)
        ):
            self.world.log(None, disk.path, "is rolled back")
            self.world.event_counts["members rolled back"] += 1
            self._before_rollback[disk.path] = (
                state.uuid,
                deepcopy(disk),
                set(self.world.workload.commands),
            )
            _overwrite(disk, old)
            disk.rolled_back = True
        self._start(state, force=rng.random() < 0.8, run=rng.random() < 0.3)

    def _is_detectable_old_copy(self, state, old):
        """Whether the array is idle, and every voter could tell that `old` is an old copy."""
        world = self.world
        hosts = [host for host in world.hosts if host.boots and not host.spectator]
        return (
            all(
                w.is_finished or isinstance(w.change, StopArray)
                for w in world.workload.commands.values()
            )
            and not any(_is_starting(host, state.uuid) for host in hosts)
            and world.check.newest_seen[state.uuid].state == state
            and not any(host.md_up and state.uuid in host.md.arrays for host in world.hosts)
            and all(
                host.store.on_members.get(state.uuid, ZERO_VERSION) > old.newest_version
                for host in hosts
            )
        )

    def committed(self, entry):
        """Check that an old copy is used only with --force, and only if it is a last copy."""
        for path, (uuid, newer, earlier) in list(self._before_rollback.items()):
            disk = self.world.disks[path]
            if uuid != entry.key:
                continue
            member = entry.state.member(newer.device)
            if disk.device != newer.device or (member and member.state is MemberState.RECOVERING):
                disk.rolled_back = False  # the checkers now treat the disk like any other member
                del self._before_rollback[path]
            elif member in entry.state.in_sync and entry.state.running:
                self._check_forced(entry, member, earlier)
                disk.rolled_back = False
                del self._before_rollback[path]

    def _check_forced(self, entry, member, earlier):
        world, state = self.world, entry.state
        requests = [
            world.workload.commands.get(one) for one in entry.recent_proposals if one not in earlier
        ]
        forced = any(w and w.force and isinstance(w.change, StartArray) for w in requests)
        others = {m.role for m in state.in_sync if m is not member}
        if not forced or all(others & {*roles} for roles in layout_of(state).mirror_groups):
            world.check.fail(f"(5) {state.name} starts with an old copy of {member.device}")
        world.event_counts["forced starts from an old copy"] += 1
        world.check.rolled_back(entry, member.role)

    def heal(self):
        """Restore the current contents of rolled-back disks that keep an array from starting."""
        self.clones.clear()
        for path, (uuid, newer, _) in list(self._before_rollback.items()):
            disk, state = self.world.disks[path], self.world.check.newest_seen[uuid].state
            if state.member(newer.device) in state.in_sync and not state.running:
                _overwrite(disk, newer)
                disk.rolled_back = False
                del self._before_rollback[path]
        self._cure_late_adoptions()

    def _cure_late_adoptions(self):
        """Begin the cure that --why prints for an adoption that was committed too late."""
        world, load = self.world, self.world.workload
        pending = [one.change for one in load.commands.values() if not one.is_finished]
        for state in filter(None, map(world.array, load.arrays)):
            unclaimed = [disk.device for disk in self._unclaimed_disks(state)]
            if not (state.active and unclaimed):
                continue
            cure = StopArray(state.uuid)
            if survives_without(state, *unclaimed):
                cure = FailMember(state.uuid, unclaimed[0], "by hand")
            if cure not in pending:
                load.submit_command(cure)


def _is_starting(host, uuid):
    """Whether the writer itself has begun a start, which counts like an administrator's."""
    commits = host.core.term.commits if host.core and host.core.term else None
    pipeline = commits and commits.pipelines.get(uuid)
    return bool(pipeline) and commits.has_pending(pipeline, StartArray)


def _overwrite(disk, image):
    disk.superblock, disk.rings, disk.torn = image.superblock, image.rings, image.torn
    disk.data, disk.bits = without_losses(image.data), image.bits


def old_copy_in_degraded_raid10(run):
    """One of three raid10 members fails, so a rolled-back member has the last copy of some data."""
    world = run.world
    state = world.workload.array()
    world.workload.submit_command(FailMember(state.uuid, state.in_sync[1].device, "told to"))
    world.after_us(500_000, world.assembler.start_old_copy)


def one_host_on_a_clone(run):
    assembler = run.world.assembler
    assembler._after_stop(run.world.workload.array(), assembler.start_with_clone)
