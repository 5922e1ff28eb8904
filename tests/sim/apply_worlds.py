"""Simulated runs in which a disk's fault strikes just as one node applies a commit.

`CASES` has every step of `md/plan.py` with every disk and fault, on the writer and on a follower,
alone and followed by another commit. No host may be fenced, and none may leave a running array.
The node must get past a disk that the array can spare, and all must settle once the fault is over.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import product
from random import Random

from mdcluster.core.effects import Apply
from mdcluster.core.model import changes
from mdcluster.core.model.array import ArrayState
from mdcluster.core.rules.geometry import survives_without
from mdcluster.md import plan
from tests.sim.disks import BLOCK_SECTORS, BLOCKS, EVERY_HOST
from tests.sim.error_gates import GatedShell
from tests.sim.faults import SECOND_US
from tests.sim.gate_worlds import install_gates
from tests.sim.network import NetworkQuality
from tests.sim.swarm import RunConfig
from tests.sim.world import Quirks

SEED_MODULUS = 29
"""Seeds divisible by this number run a case, unless another kind of run takes them first."""
FAULT_US = 5 * SECOND_US
POLL_US = 100_000


@dataclass(frozen=True)
class Step:
    """The commands that lead to a step, and a test for the commit that has it."""

    kind: type
    commands: Callable
    is_due: Callable[[ArrayState, ArrayState], bool] = lambda before, after: before != after


def _fail_last(state, _victim):
    return [changes.FailMember(state.uuid, state.members[-1].device, "told to")]


def _then(change):
    def commands(state, victim):
        return [*_fail_last(state, victim), change(state.uuid, state.members[-1].device)]

    return commands


def _only(change, *args):
    return lambda state, _victim: [change(state.uuid, *args)]


def _more(kind):
    return lambda before, after: len(getattr(after, kind)) > len(getattr(before, kind))


def _restart_on_victim(state, victim):
    return [
        changes.StopArray(state.uuid, victim.node),
        changes.StartArray(state.uuid, node=victim.node),
    ]


def _re_add(array, device):
    return changes.ReAddMember(array, device, "")


STEPS = {
    "join": Step(plan.Start, _restart_on_victim, _more("running")),
    "start": Step(
        plan.Start,
        lambda state, _: [changes.StopArray(state.uuid), changes.StartArray(state.uuid)],
        _more("running"),
    ),
    "stop": Step(plan.Stop, _restart_on_victim),
    "fail": Step(plan.Fail, _fail_last),
    "remove": Step(plan.Remove, _then(changes.RemoveMember), _more("removed")),
    "re-add": Step(plan.Add, _then(_re_add), _more("writable")),
    "recovered": Step(plan.MarkInSync, _then(_re_add), _more("in_sync")),
    "raid disks": Step(plan.SetRaidDisksStep, _only(changes.SetRaidDisks, 4)),
    "grow": Step(plan.ResizeStep, _only(changes.SetSize, BLOCKS * BLOCK_SECTORS)),
    "read-only": Step(plan.SetReadOnlyStep, _only(changes.SetReadonly, True)),
    "bitmap": Step(plan.SetBitmapStep, _only(changes.SetBitmap, False, 0)),
}
WITHOUT_DISK_IO = (plan.SetUnreadableStep,)
"""This step only edits md's lists of bad blocks, which are in memory."""


@dataclass(frozen=True)
class Case:
    step: str
    member: int  # the index of the disk that has the fault
    fault: str
    on_writer: bool
    later: str  # the commit that follows at once


CASES = [
    Case(*one)
    for one in product(
        STEPS,
        (0, -1),
        ("path lost", "box lost", "all paths lost", "hangs", "set faulty"),
        (False, True),
        ("nothing", "failure", "spare"),
    )
]


class StruckShell(GatedShell):
    """Calls the world's `strike` before each apply. I/O to a hung disk ends at its deadline."""

    def add(self, effect):
        if isinstance(effect, Apply) and isinstance(effect.entry.state, ArrayState):
            self.world.strike.before_apply(self.host, effect.entry)
        super().add(effect)

    def done(self, effect, event):
        if self.world.strike.hangs_on(self.host) and getattr(event, "problem", ""):
            self.host.later(self.world.timing.probe_deadline_ms * 1000, super().done, effect, event)
        else:
            super().done(effect, event)


class Strike:
    def __init__(self, case, run):
        self.case, self.run, self.world = case, run, run.world
        self.victim = self.struck = None
        self.until_us = 0
        install_gates(run)
        self.world.make_shell, self.world.strike = StruckShell, self

    def begin(self):
        world = self.world
        state = world.workload.array()
        if state is None or len(state.running) < len(world.hosts):
            world.after_us(POLL_US, self.begin)
            return
        self.uuid, self.devices = state.uuid, [member.device for member in state.members]
        hosts = [x for x in world.hosts if x.is_write_gate_open() == self.case.on_writer]
        self.victim = self.run.rng.choice(hosts or world.hosts)
        world.workload.io_until_us, io_until_us = 0, world.workload.io_until_us
        self._resume_io = partial(self._start_io, io_until_us)
        self._submit(STEPS[self.case.step].commands(state, self.victim))
        self._check()

    def _start_io(self, until_us):
        self.world.workload.io_until_us = until_us
        for host in self.world.hosts:
            self.world.workload.start_io(host)

    def _submit(self, commands):
        """Give the commands in turn, and repeat one that is refused because the array is open."""
        if self.struck or not commands or not self.world.in_fault_phase:
            return
        version = self._version()
        self.world.workload.submit_command(commands[0], force=True)

        def go_on():
            self._submit(commands[self._version() != version :])

        self.world.after_us(3 * POLL_US, go_on)

    def _version(self):
        return self.world.check.newest_seen[self.uuid].version

    def before_apply(self, host, entry):
        before = host.core.replica.states.get(entry.key)
        if host is not self.victim or self.struck or before is None:
            return
        if not STEPS[self.case.step].is_due(before, entry.state):
            return
        world, fault = self.world, self.case.fault
        self.struck, self.until_us = entry, world.now_us + FAULT_US
        world.event_counts["applies struck"] += 1
        world.log(host, "is struck:", self.case)
        self._resume_io()
        device = self.devices[self.case.member]
        self.lost = self.devices if fault == "all paths lost" else [device]
        if fault == "set faulty":
            self.lost = []
            self._fail(device)
        for disk in map(world.disk_of, self.lost):
            for blocked in (disk.bad_reads, disk.bad_writes):
                blocked.add(EVERY_HOST if fault == "box lost" else host.index)
            world.after_us(FAULT_US, disk.clear_faults)
        if self.case.later != "nothing":
            self._fail(self.devices[1])
        if self.case.later == "spare":
            world.workload.add_member()
        world.after_us(FAULT_US - POLL_US, self._check_progress)

    def _fail(self, device):
        self.world.workload.submit_command(changes.FailMember(self.uuid, device, "told to"))

    def hangs_on(self, host):
        is_on = host is self.victim and self.world.now_us < self.until_us
        return is_on and self.case.fault == "hangs"

    def _check_progress(self):
        state = self.world.array(self.uuid)
        only_joins = self.case.step in ("join", "start")
        if survives_without(state, *self.lost) or (only_joins and self.case.fault != "box lost"):
            for host in self.world.hosts:
                replica = host.core.replica
                if replica.unblocked_versions[self.uuid] < self.struck.version:
                    self.world.check.fail(f"(9) {host.name} waits for a disk that it can spare")

    def _check(self):
        world = self.world
        world.after_us(POLL_US, self._check)
        if world.event_counts["Fence"]:
            world.check.fail("(9) a host is fenced for a disk's fault")
        for host in world.hosts:
            host.has_left_array = False  # No administrator helps.
        if world.event_counts["LeaveArray"] and self.case.step not in ("join", "start", "stop"):
            world.check.fail("(9) a node leaves the array for a disk's fault")


def config_of(case, **options):
    return RunConfig(
        setup=partial(Strike, case),
        script=lambda run: run.world.strike.begin(),
        assume_clean=True,
        size_blocks=16,
        fault_phase_us=FAULT_US + 3 * SECOND_US,
        **{"disks": 3, "quirks": Quirks(kernel_md=True, arrays_outlive_daemon=True), **options},
    )


def _draw(seed):
    rng = Random(f"applies {seed}")
    return rng.choice(CASES), rng


def needs_disk_errors(seed):
    """Whether the host is fenced without `ApplyAck.disk_error`, which needs level 10."""
    case, _ = _draw(seed)
    return (case.step, case.member) == ("re-add", 0)


def apply_config(seed):
    case, rng = _draw(seed)
    return config_of(
        case,
        disks=rng.choice((2, 3)),
        drift=True,
        quirks=Quirks(
            kernel_md=True,
            arrays_outlive_daemon=True,
            sync_stop_blocks_md=rng.random() < 0.5,
            serial_suspend=rng.random() < 0.5,
        ),
        network_quality=NetworkQuality(delay_max_us=rng.choice((1_000, 20_000))),
    )
