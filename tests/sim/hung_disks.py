"""One disk hangs in a cluster of many arrays, and the check that no other array notices."""

from mdcluster.core.effects import SuspendAllWrites
from mdcluster.core.model import changes
from mdcluster.core.model.array import SyncKind
from tests.sim.faults import SECOND_US
from tests.sim.many_arrays import ManyArrays, SlowShell

ARRAYS = 8
COMMAND_MAX_S = 3
RECOVERY_MAX_S = 25
"""A new writer keeps its role for 10 s, and waits as long for a sync that has stalled."""
_POLL_US = 100_000


class HangingShell(SlowShell):
    """Holds each write of the daemon and of a sync that touches a hung disk, without a deadline."""

    def _superblocks_issued(self, effect, disks):
        if any(disk is self.world.hung_disk for _, disk in disks):
            self.host.later(_POLL_US, self._superblocks_issued, effect, disks)
        else:
            super()._superblocks_issued(effect, disks)

    def _copy_write(self, effect, array, *rest):
        world = self.world
        if any(leg.disk is world.hangs_at_next_copy for leg in array.members):
            world.hung_disk, world.hangs_at_next_copy = world.hangs_at_next_copy, None
        if any(leg.disk is world.hung_disk for leg in array.members):
            self.host.md_later(_POLL_US, self._copy_write, effect, array, *rest)
        else:
            super()._copy_write(effect, array, *rest)

    def stop_sync(self, effect):
        array = self.md(effect.array)
        if self.world.hung_disk and array and array.sync and array.sync.copying:
            array.sync.stopping = array.sync.cancelled = True
            self.host.later(_POLL_US, self.stop_sync, effect)
        else:
            super().stop_sync(effect)


class HungDisk(ManyArrays):
    """A settled cluster, in which one array is the victim and all others are bystanders."""

    def __init__(self, seed):
        super().__init__(ARRAYS, seed)
        self.world.make_shell = HangingShell
        self.world.hung_disk = self.world.hangs_at_next_copy = None
        self.victim = None

    def choose_victim(self, *, exclusive):
        me = self.writer.incarnation
        arrays = [x for x in self._states() if me in x.running and bool(x.exclusive) == exclusive]
        self.victim = self.rng.choice(arrays)

    @property
    def _disk(self):
        return self.world.disk_of(self.victim.members[1].device)

    def _hang_in_sync(self):
        self.world.hangs_at_next_copy = self._disk
        self._wait("a hung copy", lambda: self.world.hung_disk)

    def check_hangs(self):
        self.command(changes.BeginSync(self.victim.uuid, SyncKind.CHECK), wait=False)
        self._hang_in_sync()

    def recovery_hangs(self):
        device = self.victim.members[1].device
        self.command(changes.FailMember(self.victim.uuid, device, "by hand"))
        source = self.world.disk_of(self.victim.members[0].device)
        self._wait("a missed write", lambda: source.data != self._disk.data)
        self.command(changes.ReAddMember(self.victim.uuid, device, ""), wait=False)
        self._hang_in_sync()

    def commit_hangs(self):
        self.world.hung_disk = self._disk
        self.command(changes.BumpEventCount(self.victim.uuid), wait=False)
        self.advance(0.5)

    def command(self, change, *, wait=True):
        workload = self.world.workload
        command = workload.commands[workload.submit_command(change)]
        if wait:
            self._within(COMMAND_MAX_S, type(change).__name__, lambda: command.is_finished)
            if command.answer != "done":
                self.world.check.fail(f"(9) a hung disk gets {change} refused: {command.text}")

    def _within(self, seconds, what, is_over):
        if not self.world.run_until(self.world.now_us + seconds * SECOND_US, is_over):
            self.world.check.fail(f"(9) a hung disk of {self.victim.name} stalls {what}")

    def transfer(self, *, avoid=None):
        others = [x for x in self.world.hosts if not x.is_write_gate_open() and x is not avoid]
        target = self.rng.choice(others)
        self.command(changes.TransferWriter(target.node))

    def recover(self, state):
        device = state.members[1].device
        self.command(changes.FailMember(state.uuid, device, "by hand"))
        self.command(changes.ReAddMember(state.uuid, device, ""))
        self._within(
            RECOVERY_MAX_S,
            f"the recovery of {state.name}",
            lambda: len(self.world.array(state.uuid).in_sync) == len(state.members),
        )

    def check_bystanders(self):
        """Recover an array on each host, and move the role at random. Then end the hang."""
        first_writer = self.writer
        bystanders = [x for x in self._states() if x.uuid != self.victim.uuid]
        by_hosts = {x.running: x for x in bystanders}
        for state in self.rng.sample(list(by_hosts.values()), len(by_hosts)):
            self.recover(state)
            if self.rng.random() < 0.5:
                self.transfer()
        self.transfer(avoid=first_writer)
        self.recover(next(x for x in bystanders if not x.exclusive))
        if self.counts["Fence"] or self.counts["lost leases"]:
            self.world.check.fail("(9) a hung disk costs a host its lease")
        self.world.hung_disk = None
        self.settle()

    def _watch_effects(self):
        super()._watch_effects()
        on_effect = self.world.on_effect

        def watch(host, effect):
            on_effect(host, effect)
            if isinstance(effect, SuspendAllWrites) and effect.on:
                is_held = bool(host.md.arrays.keys() - effect.spared)
                self.world.event_counts["lost leases"] += is_held

        self.world.on_effect = watch
