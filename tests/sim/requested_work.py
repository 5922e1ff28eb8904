"""A check or repair by command is done, pending or cancelled, and covers every sector."""

from dataclasses import replace

from mdcluster.core.model.array import SCRUB_KINDS, ArrayState, SyncKind
from mdcluster.core.model.changes import (
    AdoptArray,
    BeginSync,
    CancelScrub,
    FailMember,
    SetCheckWindow,
    SetPaused,
)
from mdcluster.core.model.syncs import ScrubPhase
from tests.sim.layout import size_blocks


def _options(sync):
    return sync.kind, sync.trusted, sync.listed_only, sync.started_s


def _in_sync(state):
    return {member.device for member in state.in_sync}


class Request:
    def __init__(self, state):
        self.sync = state.sync
        self.serials = {state.sync.serial}
        self.blocks_left = set() if state.sync.listed_only else set(range(size_blocks(state)))
        self.members = _in_sync(state)  # those that have been in sync ever since
        self.position_sectors = 0

    def follow_replacement(self, before, state):
        """A member's replacement has its data, and so gets its trust."""
        roles = {m.role for m in before.in_sync if m.device == self.sync.trusted}
        for new in before.members:
            if new.replacement and new.role in roles and new.device in _in_sync(state):
                self.sync = replace(self.sync, trusted=new.device)
                self.members.add(new.device)


class RequestedWork:
    def __init__(self, world):
        self.world = world
        self.requests = {}  # by array

    def compared(self, uuid, serial, block):
        if (request := self.requests.get(uuid)) and serial in request.serials:
            request.blocks_left.discard(block)

    def committed(self, entry, before):
        state, commands = entry.state, self.world.workload.commands
        if not isinstance(state, ArrayState):
            return
        new = set(entry.recent_proposals) - set(before.recent_proposals if before else ())
        verbs = {type(commands[x].change) for x in new if x in commands}
        if BeginSync in verbs and state.scrub and state.sync:
            self.requests[state.uuid] = Request(state)
        elif verbs & {CancelScrub, AdoptArray} or state.released:
            self.requests.pop(state.uuid, None)
            if state.scrub and state.scrub.is_open:
                self.world.check.fail(f"(6) cancelled work goes on: {state.scrub}")
        elif request := self.requests.get(state.uuid):
            request.follow_replacement(before.state, state)
            request.members &= _in_sync(state)
            request.blocks_left &= set(range(size_blocks(state)))
            is_open = state.scrub and state.scrub.is_open
            (self._check_open if is_open else self._check_end)(request, state)

    def _check_open(self, request, state):
        sync, fail = state.sync, self.world.check.fail
        request.position_sectors = min(request.position_sectors, state.size_sectors)
        if sync is None or sync.background or sync.kind not in SCRUB_KINDS:
            return
        self.world.event_counts["requests resumed"] += sync.serial not in request.serials
        request.serials.add(sync.serial)
        if _options(sync) != _options(request.sync):
            fail(f"(6) {request.sync} continues with other options: {sync}")
        if sync.position_sectors < request.position_sectors:
            fail(f"(6) {sync} has gone back from {request.position_sectors}")
        if sync.trusted and sync.trusted not in request.members:
            fail(f"(5) a repair trusts {sync.trusted}, which has been out")
        request.position_sectors = sync.position_sectors

    def _check_end(self, request, state):
        del self.requests[state.uuid]
        if state.scrub is None:
            if left := sorted(request.blocks_left):
                self.world.check.fail(f"(6) requested work has ended without blocks {left}")
        elif state.scrub.phase is ScrubPhase.CANCELLED or request.sync.kind is SyncKind.CHECK:
            self.world.check.fail(f"(6) requested work was given up: {state.scrub}")


def interrupt(run):
    """Request a check or repair, and interrupt it at once."""
    world, rng, submit = run.world, run.rng, run.world.workload.submit_command
    if (state := world.workload.array()) is None:
        return
    uuid, device = state.uuid, rng.choice(state.members).device
    world.check.scrubs.scrub()
    steps = rng.choice(
        (
            [SetCheckWindow(uuid, 0, is_open) for is_open in (False, True)],
            [SetPaused(uuid, on) for on in (True, False)],
            [FailMember(uuid, device, "by hand")],
        )
    )
    for number, step in enumerate(steps):
        world.after_us(rng.randrange(40_000) + 200_000 * number, _in_fault_phase, run, submit, step)


def _in_fault_phase(run, submit, step):
    if run.in_fault_phase:
        submit(step)


def pauses_in_a_check(run):
    world, submit = run.world, run.world.workload.submit_command
    uuid = world.workload.array().uuid
    for disk in world.disks.values():
        disk.slow_us = 40_000
    submit(BeginSync(uuid, SyncKind.CHECK))
    world.after_us(300_000, submit, SetPaused(uuid, True))
    world.after_us(2_000_000, submit, SetPaused(uuid, False))
