"""A model of md behind error gates, driven by the kernel driver's real state machine.

A path error closes the member's error gate, which then holds all its I/O below md: writes stay in
flight, and reads do not return. Only a running daemon probes, retries, reports and releases I/O.

An apply that writes the bitmap or drains the writes needs the gates of all members in use.
Without an I/O lease, all error gates are closed. A reservation conflict passes through to md.
A sync's copies bypass the gates. Other errors that pass, and `no_path = "fail"`, are not modelled.
"""

from collections import defaultdict

from mdcluster.core.effects import Apply, UnblockMembers
from mdcluster.core.events import Applied, MemberFailed, Preempted
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import FailureKind
from mdcluster.core.rules.copies.verdicts import Unreachable
from mdcluster.md.kernel.error_gates.gates import PROBE_INTERVAL_S
from mdcluster.md.kernel.error_gates.state import (
    INITIAL_PHASE_BY_POSITION,
    GateEvent,
    GatePhase,
    GatePolicy,
    GatePosition,
    GateState,
    Reachability,
)
from mdcluster.md.kernel.parts.member_failures import GATE_RELEASE_DELAY_S
from tests.sim.disks import BLOCKS
from tests.sim.mdmodel import MdArray
from tests.sim.shell import ArrayShell

TICK_US = int(PROBE_INTERVAL_S * 1_000_000)
APPLY_POLL_US = 30_000


class GatedArray(MdArray):
    def __init__(self, host, state, slot):
        super().__init__(host, state, slot)
        self.policy = GatePolicy(host.world.quirks.path_retry_ms)
        self.gates = defaultdict(lambda: GateState(self.policy))  # each `MdMember`'s error gate
        self.parked = []  # waiting writes: (write, target member, member whose error gate holds it)
        self._probing = set()
        self._read_held = False
        self.holding_apply = set()  # the members whose error gates hold an apply's own I/O

    def _has_path(self, leg):
        return leg.disk.is_readable_by(self.host.index) and leg.disk.is_writable_by(self.host.index)

    def _is_reachable(self, leg):
        return self._has_path(leg) and self.host.incarnation not in leg.disk.preempted

    def _conflicts(self, leg):
        if conflict := self.host.incarnation in leg.disk.preempted:
            self.host.world.event_counts["reservation conflicts"] += 1
            self.host.deliver(Preempted(leg.disk.path))
        return conflict

    def may_read(self, leg, block):
        held = self.is_held or self.host.incarnation in leg.disk.preempted
        return super().may_read(leg, block) and not held

    def may_write_to(self, disk):
        phases = {self.gates[leg].phase for leg in self.members if leg.disk is disk}
        return phases != {GatePhase.RELEASED}

    def _gate_holds_request(self, leg):
        """Send a request to the member's error gate, and return whether the gate holds it."""
        gate = self.gates[leg]
        if self.is_held:
            return True
        if not self._has_path(leg) and gate.apply(GateEvent.PATH_ERROR, self.host.clock_ms()):
            self.host.world.log(self.host, "closes the gate of", leg.device)
            self.host.world.event_counts["gates closed by an error"] += 1
            self._start_probing(leg)
        return gate.position is GatePosition.CLOSED

    def _set_write_bit(self, write):
        return []  # `write_to_member` writes the bit instead, through the error gates

    def set_sync_bits(self, mask, *, merges):
        """md writes these bits itself, so they wait at an error gate and fail no member."""
        away = (leg for leg in self.members if not (leg.faulty or self._has_path(leg)))
        if self.bitmap and any(map(self._gate_holds_request, away)):
            return "md did not write the requested bitmap bits"
        return super().set_sync_bits(mask, merges=merges)

    def write_to_member(self, incarnation, write, leg):
        """Write the data once the bitmap bit is on every member that has not been released."""
        if self.host.incarnation != incarnation or write not in self.in_flight:
            return
        if self.gates[leg].phase is GatePhase.RELEASED:
            self.host.run(self.on_member_write_done, write, leg, False)
            return
        bit = self.round_to_chunks(1 << write.block)
        for other in self.members:
            needed = other is leg or other.disk.bits[self.slot] & bit != bit
            if not needed or self.gates[other].phase is GatePhase.RELEASED:
                continue
            if self._gate_holds_request(other):
                self.parked.append((write, leg, other))
                return
            if not self._conflicts(other):
                other.disk.bits[self.slot] |= bit
            elif other is not leg:
                self._fail_without_blocking(other)
        if incarnation in leg.disk.preempted:
            self.host.run(self.on_member_write_done, write, leg, False)
        else:
            super().write_to_member(incarnation, write, leg)

    def _fail_without_blocking(self, leg):
        """Fail a member for a bitmap write error, without blocking writes (RISKS.md)."""
        if not self.is_last_good(leg):
            leg.faulty = True

    def crash(self):
        """Discard pending member writes. Any write that passed its error gate has landed."""
        for write in self.in_flight:
            write.pending = []
        super().crash()

    def resubmit(self):
        super().resubmit()
        if not self.is_held:
            self._retry()

    def _retry(self):
        parked, self.parked = self.parked, []
        for write, leg, _ in parked:
            self.write_to_member(self.host.incarnation, write, leg)

    def read(self, block):
        self._read_held = False
        answer = super().read(block)
        if answer is None or self._read_held or self._gate_holds_request(answer[1]):
            return None
        return None if self._conflicts(answer[1]) else answer

    def _read_failed(self, leg):
        self._read_held |= self._gate_holds_request(leg)

    # --- the daemon's part, as in the kernel driver's error gates and member failures ---

    def _start_probing(self, leg):
        if self.host.up and leg not in self._probing:
            self._probing.add(leg)
            self.host.later(1000, self._tick, leg, defaultdict(Reachability))

    def _tick(self, leg, seen):
        gate, now_ms = self.gates[leg], self.host.clock_ms()
        gate.paused = self.is_held
        if gate.phase is GatePhase.RETRYING:
            gate.apply(GateEvent.RETRY_SUCCEEDED, now_ms)
        elif gate.phase is GatePhase.OUTAGE:
            self._probe(leg, seen, now_ms)
        gate.paused = False
        if gate.in_outage:
            self.host.later(TICK_US, self._tick, leg, seen)
        else:
            self._probing.discard(leg)

    def _probe(self, leg, seen, now_ms):
        gate, retry_ms = self.gates[leg], self.policy.retry_ms
        for one in self.members:
            seen[one].record(now_ms, now_ms, answered=self._is_reachable(one), retry_ms=retry_ms)
        others = [x for x in self.members if x is not leg and x.in_sync and not x.faulty]
        groups = [roles for roles in self.layout.mirror_groups if leg.role in roles]
        mirrors = [[seen[x] for x in others if x.role in roles] for roles in groups]
        if gate.should_propose_failure(now_ms, seen[leg], mirrors) and not self._is_preempted():
            gate.failure_reported = True
            self.host.world.event_counts["outages reported"] += 1
            self.host.step_core(
                MemberFailed(self.uuid, leg.device, "no path", FailureKind.UNREACHABLE)
            )
        event = gate.event_after_probe(now_ms, seen[leg], is_last=not all(mirrors))
        if event is not None and gate.apply(event, now_ms):
            self.host.world.event_counts["gates retried"] += 1
            self._retry()

    def _is_preempted(self):
        """Whether this host is preempted. The executor checks that before it reports a failure."""
        return any(self._has_path(leg) and self._conflicts(leg) for leg in self.members)

    def was_left_steady(self):
        at_rest = {True: GatePhase.RELEASED, False: GatePhase.IN_USE}
        are_at_rest = all(self.gates[leg].phase is at_rest[leg.faulty] for leg in self.members)
        return are_at_rest and super().was_left_steady()

    def adopt_gates(self):
        """Rebuild each error gate's state from its position, as a new daemon has to."""
        self._probing.clear()
        self.host.world.event_counts["daemon starts with I/O at a gate"] += bool(self.parked)
        for leg, gate in self.gates.items():
            at = GatePosition.OPEN if gate.position is GatePosition.RETRY else gate.position
            self.gates[leg] = GateState(self.policy, INITIAL_PHASE_BY_POSITION[at])

    def dropped_by(self, state):
        in_use = {member.device for member in state.writable}
        return [leg for leg in self.members if leg.device not in in_use]

    def needs_io_to_apply(self, state):
        """Whether md must write its bitmap or drain its writes to reach `state`."""
        if any(x.faulty and x.blocked and x not in self.dropped_by(state) for x in self.members):
            return False  # The plan refuses a state that uses a member which has failed here.
        old, legs = self.state, {leg.device for leg in self.members if not leg.faulty}
        returns = any(m.bitmap_covered and m.device not in legs for m in state.writable)
        if returns and not all(self._has_path(leg) for leg in self.members if not leg.faulty):
            return False  # The driver reads the bitmaps past the gates first, and fails.
        in_use = {(leg.device, leg.in_sync) for leg in self.members if not leg.faulty}
        wanted = {(m.device, m in state.in_sync) for m in state.writable if m.role >= 0}
        shapes = {(x.raid_disks, x.used_sectors, x.writes_bitmap) for x in (old, state)}
        return self.host.incarnation in state.running and (len(shapes) > 1 or bool(wanted - in_use))

    def gates_hold_apply(self):
        used = (leg for leg in self.members if not leg.faulty)
        self.holding_apply = {leg for leg in used if self._gate_holds_request(leg)}
        return bool(self.holding_apply)

    def refuses_to_attach(self, state):
        """Since Linux 6.7, md drains all writes to attach a disk, and blocked writes never do."""
        known = {member.device for member in self.state.members}
        is_new = any(member.device not in known for member in state.writable)
        awaited = {m.device for m in self.state.members if m not in self.state.writable}
        is_blocked = any(leg.blocked and leg.device in awaited for leg in self.members)
        return is_new and is_blocked and not self.host.world.quirks.serial_suspend

    def committed(self, state):
        dropped, now_ms = self.dropped_by(state), self.host.clock_ms()
        for leg in self.members:
            if leg in dropped:
                self.gates[leg].apply(GateEvent.COMMITTED_FAULTY, now_ms)
                leg.bad_blocks = set(range(BLOCKS))  # the closed error gate lets no read through
            elif self.gates[leg].apply(GateEvent.COMMITTED_IN_USE, now_ms):
                leg.bad_blocks = set()
                self._start_probing(leg)

    def release(self, leg):
        """Fail the member, and let its error gate return errors for all I/O that it holds."""
        self.set_faulty(leg)
        for event in (GateEvent.COMMITTED_FAULTY, GateEvent.FAULTY_ON_ALL_NODES):
            self.gates[leg].apply(event, self.host.clock_ms())
        self._retry()

    def release_early(self, leg):
        """Release the error gate, and complete the writes that failed on this member alone."""
        self.release(leg)
        for write in [write for write in self.blocked_writes if write.failed == [leg]]:
            self.blocked_writes.remove(write)
            self._finish(write)

    def unblock(self, device):
        leg = self.member(device)
        if leg is not None and leg.faulty:
            self.release(leg)
        elif leg is not None:
            self.host.world.event_counts["last copies waited for"] += 1
            self.gates[leg].on_failure_proposal_refused(self.host.clock_ms())
        super().unblock(device)


class GatedShell(ArrayShell):
    array_class = GatedArray
    write_error = Unreachable("no path")

    def __init__(self, host):
        super().__init__(host)
        self._stuck = {}  # by array: the `Apply` that waits for I/O held by an error gate
        for array in host.md.arrays.values():
            array.adopt_gates()

    def add(self, effect):
        """Close or release error gates at once, without waiting for the array's effect queue."""
        if isinstance(effect, Apply) and isinstance(effect.entry.state, ArrayState):
            if array := self.md(effect.entry.key):
                array.committed(effect.entry.state)
        elif isinstance(effect, UnblockMembers) and (array := self.md(effect.array)):
            for leg in array.members:
                if leg.faulty and leg.device in effect.devices:
                    array.release(leg)
        super().add(effect)

    def _apply(self, effect):
        """With `Quirks.sync_stop_blocks_md`, wait while a failed member's error gate holds I/O."""
        array = self.md(effect.entry.key)
        if (
            array is not None
            and self.world.quirks.sync_stop_blocks_md
            and self._members_blocking_apply(array, effect)
        ):
            self._stuck[array.uuid] = effect
        elif array and array.needs_io_to_apply(effect.entry.state) and array.gates_hold_apply():
            self.world.event_counts["applies held at a gate"] += 1
            self.host.later(APPLY_POLL_US, self._apply, effect)
        elif array and array.refuses_to_attach(effect.entry.state):
            self.done(effect, Applied(effect.entry.key, effect.entry.version, "failure pending"))
        else:
            super()._apply(effect)

    @staticmethod
    def _members_blocking_apply(array, effect):
        holding = {leg for _, _, leg in array.parked}
        return [x for x in array.dropped_by(effect.entry.state) if x in holding and not x.faulty]

    def _fail_early(self, effect):
        """Release error gates early, and retry the stuck `Apply`, which may predate the failure."""
        array = self.md(effect.array)
        holding = {leg for _, _, leg in array.parked} | array.holding_apply if array else ()
        for leg in [x for x in array.members if x in holding] if holding else ():
            gate = array.gates[leg]
            due = (
                effect.applied_everywhere
                or self.host.clock_ms() - gate.phase_start_ms >= GATE_RELEASE_DELAY_S * 1000
            )
            if leg.device in effect.failed and gate.phase is GatePhase.ISOLATED and due:
                self.world.event_counts["gates released early"] += 1
                array.release_early(leg)
        if stuck := self._stuck.pop(effect.array, None):
            self._apply(stuck)
        super()._fail_early(effect)
