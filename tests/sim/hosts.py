"""A simulated host: its clock, state directory, md, daemon, and the runtime around the core.

With the embedded driver, md and the incarnation end with the daemon. With the kernel driver
(`outlives`), md keeps serving applications, keeps its suspended ranges, and syncs up to its last
limit. The next daemon inherits these arrays.

Effects run in the order that `mdcluster.core.effects` specifies. They pass through one queue, and
wait there until all earlier journal writes are durable. Urgent sends, timers and changes of the
write gate bypass the queue. A message to the node itself arrives when it reaches the queue's head.
A crash can come at any moment, including between a journal write and the send that follows it.
"""

from __future__ import annotations

import traceback
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Protocol

from mdcluster.core.effects import (
    NEVER,
    AccessWitness,
    AllowFeeding,
    AllowReads,
    AllowServices,
    ClientReply,
    CloseWriteGate,
    Effect,
    ExtendWatchdog,
    Fence,
    Notify,
    OpenWriteGate,
    PersistEntry,
    PersistHardState,
    ReadLeaveRecords,
    ReadSlot,
    Send,
    SetTimer,
    ShutdownComplete,
    SuspendAllWrites,
)
from mdcluster.core.events import (
    Event,
    Fenced,
    FencePending,
    NodeSpec,
    PersistFailed,
    PersistRecovered,
    Received,
    RestartRequested,
    ShutdownRequested,
    Tick,
)
from mdcluster.core.local.departures import SHUTDOWN_OVERTIME_MS, SHUTDOWN_TIMEOUT_MS
from mdcluster.core.messages import ApplyAck, ApplyEntry, Replicate, ReplicateAck
from mdcluster.core.model.cluster import ClusterState, Entry, HardState
from mdcluster.core.model.features import MAX_FEATURE_LEVEL
from mdcluster.core.model.ids import CommitVersion, Incarnation, NodeId
from mdcluster.core.quorum.stable_state import without_released
from mdcluster.core.view import NodeView
from mdcluster.fence.passive import confirm_by_watchdog
from mdcluster.fence.provider import NotConfirmed
from mdcluster.runtime.inbox import URGENT
from tests.sim import large_clusters, leave_records
from tests.sim.mdmodel import Md
from tests.sim.spectating import DroppedMembers, SpectatorReads
from tests.sim.watchdog import Watchdog
from tests.support.service_agent import AGENT_EFFECTS

if TYPE_CHECKING:
    from tests.sim.workload import Workload
    from tests.sim.world import World


class Core(Protocol):
    """The part of `mdcluster.core.node.Node` that the simulator calls."""

    def start(self) -> list[Effect]: ...

    def step(self, event: Event, now_ms: int) -> list[Effect]: ...

    def view(self) -> NodeView: ...


@dataclass(slots=True)
class StateDirectory:
    """The contents of a host's state directory, which survive a crash."""

    hard_state: HardState = field(default_factory=lambda: HardState(0, None))
    entries: dict[str, Entry] = field(default_factory=dict)
    on_members: dict[str, CommitVersion] = field(default_factory=dict)
    leave_records: dict = field(default_factory=dict)  # leave records, by array

    def put(self, effect: PersistHardState | PersistEntry) -> None:
        if isinstance(effect, PersistHardState):
            self.hard_state = effect.hard_state
        else:
            self.entries[effect.entry.key] = effect.entry
            self.on_members[effect.entry.key] = effect.on_members
            if isinstance(effect.entry.state, ClusterState):
                self.entries = without_released(self.entries, effect.entry.state)


CORE_ERRORS = (
    ArithmeticError,
    AssertionError,
    AttributeError,
    LookupError,
    RuntimeError,
    TypeError,
    ValueError,
)
ENTRY_MESSAGES = (Replicate, ReplicateAck, ApplyEntry, ApplyAck)
NO_INCARNATION = Incarnation(NodeId(""), "")


RESTART_MS = 4000
"""The time that a daemon announces for its restart. Half of all clean stops announce a restart."""


class Host:
    """A machine with one daemon.

    `up` means that the daemon runs, and `md_up` that the incarnation and its arrays are alive.
    `frozen` means that the whole host is paused.
    """

    def __init__(self, world: World, index: int, name: str, *, spectator: bool = False) -> None:
        self.world = world
        self.index = index
        self.name = name
        self.spectator = spectator
        self.state_losses = 0
        self.boots = 0
        self.node = NodeId(f"{name}-0")
        self.incarnation = NO_INCARNATION
        self.node_specs: tuple[NodeSpec, ...] = ()
        self.clusterips_digest = ""
        self.store = StateDirectory()
        self.store_full = False
        self.reads_leave_records = True
        self.persist_us = 1000
        self.fsync_delay_us = 0
        self.entry_cost_us = 0  # the CPU time needed for each message in `ENTRY_MESSAGES`
        self.rate_ppm = 0
        self.clock_offset_us = 0
        self.arrays_outlive_daemon = False
        self.starts = 0
        self.configured_timing = world.timing
        self.feature_level_max = MAX_FEATURE_LEVEL  # the setting, which a daemon reads at its start
        self.up = False
        self.md_up = False
        self.frozen = False
        self.powered_off = False
        self.core: Core | None = None
        self.watchdog = Watchdog(self)
        self.md = Md(self)
        self.dropped = world.hosts[0].dropped if world.hosts else DroppedMembers(world)
        self._new_process()

    def _new_process(self) -> None:
        self.write_gate = (0, 0)
        self.shell = self.world.make_shell(self)
        self.reads = SpectatorReads(self)
        self.effect_queue: deque[Effect] = deque()
        self.awaits_journal = False
        self.persisting: list[PersistHardState | PersistEntry] = []
        self.backlog: deque[tuple[Callable[..., None], tuple[Any, ...]]] = deque()
        self.covered_by_fsync = 0  # how many queued journal writes the last slow fsync still covers
        self.busy_until_us = 0
        self.inbox: set[Received] = set()
        self.timer_ms = -1
        self.wake_us = -1
        self.suspend_delay_us = 0
        self.superblock_reply_delay_us = 0
        self.fails_every_apply = False
        self.stop_requested_ms = -1
        self.shutdown_complete = False
        self.has_left_array = (
            False  # the daemon has left an array, and may need a restart to rejoin
        )

    @property
    def workload(self) -> Workload:
        return self.world.workload

    @property
    def process(self) -> tuple[Incarnation, int]:
        """A unique ID of the daemon's process, even among those of one incarnation."""
        return self.incarnation, self.starts

    def has_in_clusterips(self, name: str) -> bool:
        return any(line.name == name for line in self.node_specs)

    def clock_ms(self) -> int:
        """Return this host's CLOCK_BOOTTIME, which has its own offset and drift."""
        us = self.clock_offset_us + self.world.now_us * (1_000_000 + self.rate_ppm) // 1_000_000
        return us // 1000

    def _true_us(self, at_ms: int) -> int:
        """Return the first true time at which this host's clock shows `at_ms`."""
        return -(-(at_ms * 1000 - self.clock_offset_us) * 1_000_000 // (1_000_000 + self.rate_ppm))

    # --- starting, stopping and crashing --------------------------------------------------

    def boot(self) -> None:
        """Start the daemon. This begins a new incarnation unless md has outlived the last one."""
        if not self.md_up:
            self.boots += 1
            self.incarnation = Incarnation(self.node, f"{self.name}-boot-{self.boots}")
            self.md = Md(self)
        elif not self.md.stop_syncs():  # a new daemon first waits until inherited syncs stop
            self.world.after_us(500, self.start_again)
            return
        self.starts += 1
        self.spectator = any(x.name == self.name and x.spectator for x in self.node_specs)
        self._new_process()
        self.up, self.md_up, self.frozen, self.powered_off = True, True, False, False
        self.world.incarnations[self.incarnation] = self
        inherited = self.md.inherit()
        self.world.event_counts["inherited"] += len(inherited)
        self.core = self.world.make_core(self)
        self.world.log(self, "starts as", self.incarnation.boot_id, "with", *inherited)
        self.run_effects(self.core.start())
        self.world.witnesses.send_settings(self)
        self.world.network.update_connections(self)
        for event in self.md.pending_failures():
            self.deliver(event)

    def crash(self, *, power: bool = False) -> None:
        """Kill the daemon. `power` cuts the host's power, which peers notice only by a timeout."""
        if power and self.world.failovers:
            self.world.failovers.on_power_loss(self)
        if power and self.md_up and not self.up:
            self.powered_off = True
            self._end_incarnation()
        if self.frozen and self.arrays_outlive_daemon and not power:
            self.thaw()  # a frozen host cannot deliver the signal
        if not self.up:
            return
        self.world.log(self, "loses power" if power else "is killed")
        self.up, self.frozen, self.powered_off = False, False, power
        self.core = None
        if power:
            self.watchdog.stop()
        else:
            self.watchdog.process_ended()
        if self.persisting and self.world.rng.random() < 0.5:  # some journal writes survive
            for effect in self.persisting[: self.world.rng.randrange(len(self.persisting) + 1)]:
                self.store.put(effect)
                self.world.check.persisted(self, effect)
        self.shell.crash()
        if power or not self.arrays_outlive_daemon:
            self._end_incarnation()
        else:
            self.world.event_counts["daemons died"] += 1
        self.world.network.update_connections(self)

    def _end_incarnation(self) -> None:
        """Crash the host's md, which ends the incarnation."""
        self.md.crash()
        self.md_up, self.frozen = False, False
        self.world.dead_at_us[self.incarnation] = self.world.now_us
        self.workload.host_died(self)
        self.world.check.host_died(self)

    def reset(self) -> None:
        """Reset the host as its watchdog would, and reboot it a little later."""
        if self.up or self.md_up:
            self.world.log(self, "is reset by its watchdog")
            self.check_may_be_fenced()
            self.crash(power=True)
            self.world.after_us(self.world.rng.randrange(300_000, 2_000_000), self.start_again)

    def check_may_be_fenced(self) -> None:
        if self.world.must_stay_up:
            self.world.check.fail(f"(9) needless fence of {self.name}")

    def start_again(self) -> None:
        if not self.up and self.node_specs:
            self.boot()

    def shut_down(self) -> None:
        """Request a clean stop, as a service manager would. The daemon restarts after it exits."""
        if self.up and self.stop_requested_ms < 0:
            self.world.log(self, "is asked to stop")
            self.world.event_counts["shutdowns"] += 1
            if self.world.now_us % 2:
                self.deliver(RestartRequested(RESTART_MS))
            self.deliver(ShutdownRequested())

    def _check_has_stopped(self, limit_ms: int) -> None:
        if not self.shutdown_complete:
            self.world.check.fail(f"(9) {self.name} does not stop, {limit_ms} ms after asked to")

    def _stopped(self, effect: ShutdownComplete) -> None:
        """Exit the daemon once the core has finished its shutdown, and schedule a restart."""
        self.world.check.stopped(self, effect.running)
        if not effect.running:
            self.watchdog.stop()
        leave_records.write_records(self, effect.leave_records)
        self.crash()
        pause_us = self.world.rng.randrange(20_000, 2_000_000)
        self.world.after_us(pause_us, self.start_again)

    def freeze(self) -> None:
        if self.up and not self.frozen:
            self.world.log(self, "freezes")
            self.frozen = True

    def thaw(self) -> None:
        if not self.frozen:
            return
        self.world.log(self, "thaws")
        self.frozen = False
        # The daemon may exit during this loop, but md must still get its I/O completions.
        while self.backlog and (self.up or self.md_up) and not self.frozen:
            call, args = self.backlog.popleft()
            call(*args)

    def lose_state(self) -> None:
        """Erase the state directory. The host then starts with a new node ID but the same name."""
        self.state_losses += 1
        self.node = NodeId(f"{self.name}-{self.state_losses}")
        self.store = StateDirectory()
        self.world.log(self, "lost its state directory: next life is", self.node)

    # --- delivering events and running effects --------------------------------------------

    def run(self, call: Callable[..., None], *args: object) -> None:
        """Run `call` now or, if the host is frozen, when it thaws."""
        if self.frozen:
            self.backlog.append((call, args))
        else:
            call(*args)

    def later(self, delay_us: int, call: Callable[..., None], *args: object) -> None:
        """Run `call` after a delay, unless this daemon has exited. A freeze postpones the call."""
        self.world.after_us(delay_us, self._later, self.starts, call, args)

    def _later(self, start: int, call: Callable[..., None], args: tuple[object, ...]) -> None:
        if self.frozen:
            self.run(self._later, start, call, args)
        elif self.up and self.starts == start:
            call(*args)

    def md_later(self, delay_us: int, call: Callable[..., None], *args: object) -> None:
        """Run `call` after a delay, unless the incarnation has ended. The daemon may be down."""
        self.world.after_us(delay_us, self._md_later, self.incarnation, call, args)

    def _md_later(
        self, incarnation: Incarnation, call: Callable[..., None], args: tuple[object, ...]
    ) -> None:
        if self.md_up and self.incarnation is incarnation:
            self.run(call, *args)

    def deliver(self, event: Event) -> None:
        if not self.up:
            return
        if not self.entry_cost_us or type(event) is not Received or type(event.message) in URGENT:
            self.run(self.step_core, event)
        elif event not in self.inbox:  # `mdcluster.runtime.inbox` drops queued duplicates too
            now_us = self.world.now_us
            cost_us = self.entry_cost_us * isinstance(event.message, ENTRY_MESSAGES)
            self.busy_until_us = max(self.busy_until_us, now_us) + cost_us
            self.inbox.add(event)
            self.later(self.busy_until_us - now_us, self._dequeue, event)

    def _dequeue(self, event: Received) -> None:
        self.inbox.discard(event)
        self.step_core(event)

    def step_core(self, event: Event) -> None:
        """Pass an event to the core and run the resulting effects."""
        if self.core is None:
            return
        if isinstance(event, ShutdownRequested):
            self.stop_requested_ms = self.clock_ms()
            limit_ms = SHUTDOWN_TIMEOUT_MS + SHUTDOWN_OVERTIME_MS * self.arrays_outlive_daemon
            limit_us = limit_ms * 1000 * 107 // 100  # The host's clock may drift.
            self.later(limit_us, self._check_has_stopped, limit_ms)
        self.world.on_event(self, event)
        self.reads.on_event(event)
        try:
            effects = self.core.step(event, self.clock_ms())
        except CORE_ERRORS as error:
            where = traceback.extract_tb(error.__traceback__)[-1]
            place = f"{where.filename.rpartition('/')[2]}:{where.lineno}"
            self.world.check.fail(f"{self.name}: the core raised {error!r} at {place}")
        if effects:
            self.world.check.stepped(self, effects)
            self.run_effects(effects)

    def run_effects(self, effects: list[Effect]) -> None:
        for effect in effects:
            kind = type(effect)
            if (kind is Send or kind is ClientReply) and effect.urgent:
                self._run_effect(effect)
            elif kind is SetTimer:
                self._set_timer(effect.at_ms)  # type: ignore[union-attr]
            elif kind is OpenWriteGate:
                self._open_write_gate(effect)  # type: ignore[arg-type]
            elif kind is CloseWriteGate:
                self.write_gate = (self.write_gate[0], 0)
                self.world.on_effect(self, effect)
            elif kind is AllowFeeding:
                self.watchdog.allow(effect.until_ms)  # type: ignore[union-attr]
            elif kind is ExtendWatchdog:
                self.watchdog.extend(effect.timeout_ms)
            elif kind is AllowReads:
                self.reads.allow(effect)
            elif kind is AllowServices:
                self.world.failovers.carry_out(self, effect)
            elif kind is AccessWitness:
                self.world.witnesses.access(self, effect)
            elif kind is Notify:
                self.world.on_notification(self, effect)  # type: ignore[arg-type]
            else:
                self.shutdown_complete = self.shutdown_complete or kind is ShutdownComplete
                self.effect_queue.append(effect)
        self.drain_effect_queue()

    def _open_write_gate(self, effect: OpenWriteGate) -> None:
        if effect.term < self.write_gate[0]:
            self.world.check.fail(f"{self.name} opens its gate for the past term {effect.term}")
        self.write_gate = (effect.term, effect.until_ms)
        self.world.check.gate_opened(self)

    def is_write_gate_open(self) -> bool:
        return self.clock_ms() < self.write_gate[1]

    # --- the core's timer -----------------------------------------------------------------

    def _set_timer(self, at_ms: int) -> None:
        self.timer_ms = at_ms
        at_us = max(self._true_us(at_ms), self.world.now_us)
        if self.wake_us < 0 or at_us < self.wake_us:
            self.wake_us = at_us
            self.world.at_us(at_us, self._wake, self.starts, at_us)

    def _wake(self, start: int, at_us: int) -> None:
        if self.starts == start and self.wake_us == at_us:
            self.run(self._timer)

    def _timer(self) -> None:
        self.wake_us = -1
        if self.timer_ms < 0:
            return
        if self.clock_ms() < self.timer_ms:
            self._set_timer(self.timer_ms)
            return
        self.timer_ms = -1
        self.step_core(Tick())

    # --- the effect queue -----------------------------------------------------------------

    def drain_effect_queue(self) -> None:
        lane = self.effect_queue
        while lane and not self.awaits_journal:
            effect = lane.popleft()
            if isinstance(effect, PersistHardState | PersistEntry):
                self.persisting = [effect]
                while lane and isinstance(lane[0], PersistHardState | PersistEntry):
                    self.persisting.append(lane.popleft())  # type: ignore[arg-type]
                self.awaits_journal = True
                delay_us = (
                    self.world.rng.randrange(50, self.persist_us) + self._next_fsync_delay_us()
                )
                self.later(delay_us, self._persist, False)
            else:
                self._run_effect(effect)

    def _next_fsync_delay_us(self) -> int:
        """Return an fsync's extra delay. One fsync covers all journal writes queued before it."""
        self.covered_by_fsync -= len(self.persisting)
        if self.covered_by_fsync >= 0 or not self.fsync_delay_us:
            return 0
        self.covered_by_fsync = sum(
            isinstance(x, PersistHardState | PersistEntry) for x in self.effect_queue
        )
        self.world.event_counts["slow_fsyncs"] += 1
        return self.fsync_delay_us

    def _persist(self, refused: bool) -> None:
        if self.store_full:
            if not refused:
                self.step_core(PersistFailed("no space left in the state directory"))
            self.later(100_000, self._persist, True)
            return
        for effect in self.persisting:
            self.store.put(effect)
            self.world.check.persisted(self, effect)
        self.persisting = []
        self.awaits_journal = False
        if refused:
            self.step_core(PersistRecovered())
        self.drain_effect_queue()

    def _run_effect(self, effect: Effect) -> None:
        if isinstance(effect, Send):
            self._send(effect)
        elif isinstance(effect, ClientReply):
            self.world.on_effect(self, effect)
            self.workload.answered(self, effect)
        elif isinstance(effect, Fence):
            self.world.on_effect(self, effect)
            delay_us = self.world.rng.randrange(2_000, 30_000) + self.world.fence_slow_us
            self.later(delay_us, self._fence, effect)
        elif isinstance(effect, AGENT_EFFECTS):
            self.world.failovers.carry_out(self, effect)
        elif isinstance(effect, ReadSlot):
            large_clusters.read_slot(self, effect)
        elif isinstance(effect, ReadLeaveRecords):
            self.later(1000, leave_records.read_records, self, effect.incarnation)
        elif isinstance(effect, SuspendAllWrites):
            self.world.on_effect(self, effect)
            self.md.set_all_suspended(effect.on, effect.spared)
        elif isinstance(effect, ShutdownComplete):
            self.world.on_effect(self, effect)
            self._stopped(effect)
        else:
            self.world.on_effect(self, effect)
            self.reads.on_effect(effect)
            self.shell.add(effect)

    def _send(self, effect: Send) -> None:
        self.world.check.sending(self, effect)
        if effect.to == self.node:
            self.later(1, self.step_core, Received(self.incarnation, effect.message))
        else:
            self.world.network.send(self, effect.to, effect.message)

    def _fence(self, effect: Fence) -> None:
        """Model the fence providers: reservations, a fence agent, a watchdog or a process lock."""
        incarnation, heard_ms = effect.incarnation, effect.last_request_ms
        if self.world.reservations is not None:
            self.step_core(self.world.reservations.fence(self, effect))
            return
        owner = self.world.incarnations[incarnation]
        present = owner.md_up and owner.incarnation == incarnation and owner is not self
        if effect.successor_seen_ms != NEVER and not self.world.is_dead(incarnation):
            self.world.check.fail(
                f"(7) {incarnation.boot_id} lives, but was said to have a successor"
            )
        self.world.event_counts["fence_delays_over"] += not effect.delay_ms
        if self.world.quirks.fence_agent and present and not effect.delay_ms:
            owner.check_may_be_fenced()
            self.world.log(owner, "is powered off by a fence agent")
            self.world.event_counts["hosts_fenced"] += 1
            owner.crash(power=True)
            self.world.after_us(self.world.rng.randrange(100_000, 2_000_000), owner.start_again)
        if self.world.timing.watchdog_ms:
            said = confirm_by_watchdog(self.core.env.timing, effect, self.clock_ms())
            if isinstance(said, NotConfirmed):
                self.step_core(
                    FencePending(incarnation, said.why, heard_ms, said.retry_ms, said.stopped)
                )
            else:
                self.step_core(Fenced(incarnation, said.evidence, heard_ms, effect.deferred))
                self.world.check.fenced_by_watchdog(self, incarnation)
        elif self.world.is_provably_fenced(incarnation) and not (
            self.arrays_outlive_daemon and effect.delay_ms
        ):
            self.step_core(
                Fenced(incarnation, "its process has let go of its lock", heard_ms, effect.deferred)
            )
        else:
            self.step_core(FencePending(incarnation, "its process still holds its lock", heard_ms))
