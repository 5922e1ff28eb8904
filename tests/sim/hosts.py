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
    Answer,
    Effect,
    ExtendWatchdog,
    Fence,
    HoldAll,
    Notify,
    OpenGate,
    PersistEntry,
    PersistPromise,
    ReadLeaveRecords,
    Send,
    SetTimer,
    ShutGate,
    Stopped,
)
from mdcluster.core.events import (
    Event,
    Fenced,
    FenceWaits,
    Line,
    PersistFailed,
    PersistRecovered,
    Received,
    RestartAsked,
    ShutdownAsked,
    Tick,
)
from mdcluster.core.ledger import without_gone
from mdcluster.core.local.departures import SHUTDOWN_MS
from mdcluster.core.messages import ApplyAck, ApplyEntry, Replicate, ReplicateAck
from mdcluster.core.model import ClusterState, Entry, Life, NodeId, Promise, Stamp
from mdcluster.core.view import NodeView
from mdcluster.fence.bytime import by_watchdog
from mdcluster.fence.provider import Waits
from mdcluster.runtime.inbox import URGENT
from tests.sim import leaving
from tests.sim.mdmodel import Md
from tests.sim.spectating import DroppedMembers, SpectatorReads
from tests.sim.watchdog import Watchdog

if TYPE_CHECKING:
    from tests.sim.workload import Workload
    from tests.sim.world import World


class Core(Protocol):
    """The part of `mdcluster.core.node.Node` that the simulator calls."""

    def start(self) -> list[Effect]: ...

    def step(self, event: Event, now_ms: int) -> list[Effect]: ...

    def view(self) -> NodeView: ...


@dataclass(slots=True)
class Store:
    """The contents of a host's state directory, which survive a crash."""

    promise: Promise = field(default_factory=lambda: Promise(0, None))
    entries: dict[str, Entry] = field(default_factory=dict)
    projected: dict[str, Stamp] = field(default_factory=dict)
    left: dict = field(default_factory=dict)  # leave records, by array

    def put(self, effect: PersistPromise | PersistEntry) -> None:
        if isinstance(effect, PersistPromise):
            self.promise = effect.promise
        else:
            self.entries[effect.entry.key] = effect.entry
            self.projected[effect.entry.key] = effect.projected
            if isinstance(effect.entry.state, ClusterState):
                self.entries = without_gone(self.entries, effect.entry.state)


CORE_ERRORS = (
    ArithmeticError,
    AssertionError,
    AttributeError,
    LookupError,
    RuntimeError,
    TypeError,
    ValueError,
)
ABOUT_ENTRIES = (Replicate, ReplicateAck, ApplyEntry, ApplyAck)
NO_LIFE = Life(NodeId(""), "")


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
        self.identity = 0
        self.boots = 0
        self.node = NodeId(f"{name}-0")
        self.life = NO_LIFE
        self.lines: tuple[Line, ...] = ()
        self.lines_digest = ""
        self.store = Store()
        self.store_full = False
        self.reads_leave_records = True
        self.persist_us = 1000
        self.fsync_late_us = 0
        self.entry_cost_us = 0  # the CPU time needed for each message in `ABOUT_ENTRIES`
        self.rate_ppm = 0
        self.clock_offset_us = 0
        self.outlives = False
        self.starts = 0
        self.configured_timing = world.timing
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
        self.gate = (0, 0)
        self.shell = self.world.make_shell(self)
        self.reads = SpectatorReads(self)
        self.lane: deque[Effect] = deque()
        self.lane_busy = False
        self.persisting: list[PersistPromise | PersistEntry] = []
        self.backlog: deque[tuple[Callable[..., None], tuple[Any, ...]]] = deque()
        self.batched = 0  # how many queued journal writes the last slow fsync still covers
        self.busy_until_us = 0
        self.inbox: set[Received] = set()
        self.timer_ms = -1
        self.wake_us = -1
        self.holds_late_us = 0
        self.answers_late_us = 0
        self.applies_nothing = False
        self.stop_asked_ms = -1
        self.stops = False
        self.gave_up = False  # the daemon has left an array, and may need a restart to rejoin

    @property
    def workload(self) -> Workload:
        return self.world.workload

    @property
    def process(self) -> tuple[Life, int]:
        """A unique ID of the daemon's process, even among those of one incarnation."""
        return self.life, self.starts

    def knows(self, name: str) -> bool:
        return any(line.name == name for line in self.lines)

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
            self.life = Life(self.node, f"{self.name}-boot-{self.boots}")
            self.md = Md(self)
        elif not self.md.hold_still():  # a new daemon first waits until inherited syncs stop
            self.world.after_us(500, self.start_again)
            return
        self.starts += 1
        self.spectator = any(x.name == self.name and x.spectator for x in self.lines)
        self._new_process()
        self.up, self.md_up, self.frozen, self.powered_off = True, True, False, False
        self.world.lives[self.life] = self
        inherited = self.md.inherit()
        self.world.load["inherited"] += len(inherited)
        self.core = self.world.make_core(self)
        self.world.say(self, "starts as", self.life.boot_id, "with", *inherited)
        self.carry(self.core.start())
        self.world.witnesses.tell(self)
        self.world.network.reconsider(self)
        for event in self.md.still_blocked():
            self.deliver(event)

    def crash(self, *, power: bool = False) -> None:
        """Kill the daemon. `power` cuts the host's power, which peers notice only by a timeout."""
        if power and self.md_up and not self.up:
            self.powered_off = True
            self._md_ends()
        if self.frozen and self.outlives and not power:
            self.thaw()  # a frozen host cannot deliver the signal
        if not self.up:
            return
        self.world.say(self, "loses power" if power else "is killed")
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
        if power or not self.outlives:
            self._md_ends()
        else:
            self.world.load["daemons died"] += 1
        self.world.network.reconsider(self)

    def _md_ends(self) -> None:
        """Crash the host's md, which ends the incarnation."""
        self.md.crash()
        self.md_up, self.frozen = False, False
        self.world.dead_at_us[self.life] = self.world.now_us
        self.workload.host_died(self)
        self.world.check.host_died(self)

    def reset(self) -> None:
        """Reset the host as its watchdog would, and reboot it a little later."""
        if self.up or self.md_up:
            self.world.say(self, "is reset by its watchdog")
            self.check_may_be_fenced()
            self.crash(power=True)
            self.world.after_us(self.world.rng.randrange(300_000, 2_000_000), self.start_again)

    def check_may_be_fenced(self) -> None:
        if self.world.must_stay_up:
            self.world.check.fail(f"(9) needless fence of {self.name}")

    def start_again(self) -> None:
        if not self.up and self.lines:
            self.boot()

    def shut_down(self) -> None:
        """Request a clean stop, as a service manager would. The daemon restarts after it exits."""
        if self.up and self.stop_asked_ms < 0:
            self.world.say(self, "is asked to stop")
            self.world.load["shutdowns"] += 1
            if self.world.now_us % 2:
                self.deliver(RestartAsked(RESTART_MS))
            self.deliver(ShutdownAsked())

    def _must_stop(self) -> None:
        if not self.stops:
            self.world.check.fail(f"(9) {self.name} does not stop, {SHUTDOWN_MS} ms after asked to")

    def _stopped(self, effect: Stopped) -> None:
        """Exit the daemon once the core has finished its shutdown, and schedule a restart."""
        self.world.check.stopped(self, effect.running)
        if not effect.running:
            self.watchdog.stop()
        leaving.write_records(self, effect.left)
        self.crash()
        pause_us = self.world.rng.randrange(20_000, 2_000_000)
        self.world.after_us(pause_us, self.start_again)

    def freeze(self) -> None:
        if self.up and not self.frozen:
            self.world.say(self, "freezes")
            self.frozen = True

    def thaw(self) -> None:
        if not self.frozen:
            return
        self.world.say(self, "thaws")
        self.frozen = False
        # The daemon may exit during this loop, but md must still get its I/O completions.
        while self.backlog and (self.up or self.md_up) and not self.frozen:
            call, args = self.backlog.popleft()
            call(*args)

    def lose_state(self) -> None:
        """Erase the state directory. The host then starts with a new node ID but the same name."""
        self.identity += 1
        self.node = NodeId(f"{self.name}-{self.identity}")
        self.store = Store()
        self.world.say(self, "lost its state directory: next life is", self.node)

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
        self.world.after_us(delay_us, self._md_later, self.life, call, args)

    def _md_later(self, life: Life, call: Callable[..., None], args: tuple[object, ...]) -> None:
        if self.md_up and self.life is life:
            self.run(call, *args)

    def deliver(self, event: Event) -> None:
        if not self.up:
            return
        if not self.entry_cost_us or type(event) is not Received or type(event.message) in URGENT:
            self.run(self.event, event)
        elif event not in self.inbox:  # `mdcluster.runtime.inbox` drops queued duplicates too
            now_us = self.world.now_us
            cost_us = self.entry_cost_us * isinstance(event.message, ABOUT_ENTRIES)
            self.busy_until_us = max(self.busy_until_us, now_us) + cost_us
            self.inbox.add(event)
            self.later(self.busy_until_us - now_us, self._dequeue, event)

    def _dequeue(self, event: Received) -> None:
        self.inbox.discard(event)
        self.event(event)

    def event(self, event: Event) -> None:
        """Pass an event to the core and run the resulting effects."""
        if self.core is None:
            return
        if isinstance(event, ShutdownAsked):
            self.stop_asked_ms = self.clock_ms()
            self.later((SHUTDOWN_MS + 200) * 1000, self._must_stop)
        self.world.stepping(self, event)
        self.reads.on_event(event)
        try:
            effects = self.core.step(event, self.clock_ms())
        except CORE_ERRORS as error:
            where = traceback.extract_tb(error.__traceback__)[-1]
            place = f"{where.filename.rpartition('/')[2]}:{where.lineno}"
            self.world.check.fail(f"{self.name}: the core raised {error!r} at {place}")
        if effects:
            self.world.check.stepped(self, effects)
            self.carry(effects)

    def carry(self, effects: list[Effect]) -> None:
        for effect in effects:
            kind = type(effect)
            if kind is Send and effect.urgent:  # type: ignore[union-attr]
                self._send(effect)  # type: ignore[arg-type]
            elif kind is SetTimer:
                self._set_timer(effect.at_ms)  # type: ignore[union-attr]
            elif kind is OpenGate:
                self._open_gate(effect)  # type: ignore[arg-type]
            elif kind is ShutGate:
                self.gate = (self.gate[0], 0)
                self.world.saw(self, effect)
            elif kind is AllowFeeding:
                self.watchdog.allow(effect.until_ms)  # type: ignore[union-attr]
            elif kind is ExtendWatchdog:
                self.watchdog.extend(effect.timeout_ms)
            elif kind is AllowReads:
                self.reads.allow(effect)
            elif kind is AccessWitness:
                self.world.witnesses.access(self, effect)
            elif kind is Notify:
                self.world.noticed(self, effect)  # type: ignore[arg-type]
            else:
                self.stops = self.stops or kind is Stopped
                self.lane.append(effect)
        self.pump()

    def _open_gate(self, effect: OpenGate) -> None:
        if effect.term < self.gate[0]:
            self.world.check.fail(f"{self.name} opens its gate for the past term {effect.term}")
        self.gate = (effect.term, effect.until_ms)
        self.world.check.gate_opened(self)

    def gate_open(self) -> bool:
        return self.clock_ms() < self.gate[1]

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
        self.event(Tick())

    # --- the effect queue -----------------------------------------------------------------

    def pump(self) -> None:
        lane = self.lane
        while lane and not self.lane_busy:
            effect = lane.popleft()
            if isinstance(effect, PersistPromise | PersistEntry):
                self.persisting = [effect]
                while lane and isinstance(lane[0], PersistPromise | PersistEntry):
                    self.persisting.append(lane.popleft())  # type: ignore[arg-type]
                self.lane_busy = True
                delay_us = self.world.rng.randrange(50, self.persist_us) + self._fsync_late_us()
                self.later(delay_us, self._persist, False)
            else:
                self._carry_one(effect)

    def _fsync_late_us(self) -> int:
        """Return an fsync's extra delay. One fsync covers all journal writes queued before it."""
        self.batched -= len(self.persisting)
        if self.batched >= 0 or not self.fsync_late_us:
            return 0
        self.batched = sum(isinstance(x, PersistPromise | PersistEntry) for x in self.lane)
        self.world.load["slow_fsyncs"] += 1
        return self.fsync_late_us

    def _persist(self, refused: bool) -> None:
        if self.store_full:
            if not refused:
                self.event(PersistFailed("no space left in the state directory"))
            self.later(100_000, self._persist, True)
            return
        for effect in self.persisting:
            self.store.put(effect)
            self.world.check.persisted(self, effect)
        self.persisting = []
        self.lane_busy = False
        if refused:
            self.event(PersistRecovered())
        self.pump()

    def _carry_one(self, effect: Effect) -> None:
        if isinstance(effect, Send):
            self._send(effect)
        elif isinstance(effect, Answer):
            self.world.saw(self, effect)
            self.workload.answered(self, effect)
        elif isinstance(effect, Fence):
            self.world.saw(self, effect)
            delay_us = self.world.rng.randrange(2_000, 30_000) + self.world.fence_slow_us
            self.later(delay_us, self._fence, effect)
        elif isinstance(effect, ReadLeaveRecords):
            self.later(1000, leaving.read_records, self, effect.life)
        elif isinstance(effect, HoldAll):
            self.world.saw(self, effect)
            self.md.set_hold_all(effect.on)
        elif isinstance(effect, Stopped):
            self.world.saw(self, effect)
            self._stopped(effect)
        else:
            self.world.saw(self, effect)
            self.reads.on_effect(effect)
            self.shell.add(effect)

    def _send(self, effect: Send) -> None:
        self.world.check.sending(self, effect)
        if effect.to == self.node:
            self.later(1, self.event, Received(self.life, effect.message))
        else:
            self.world.network.send(self, effect.to, effect.message)

    def _fence(self, effect: Fence) -> None:
        """Model the fence providers: reservations, a fence agent, a watchdog or a process lock."""
        life, heard_ms = effect.life, effect.heard_ms
        if self.world.reservations is not None:
            self.event(self.world.reservations.fence(self, effect))
            return
        owner = self.world.lives[life]
        present = owner.md_up and owner.life == life and owner is not self
        if effect.succeeded_ms != NEVER and not self.world.dead(life):
            self.world.check.fail(f"(7) {life.boot_id} lives, but was said to have a successor")
        self.world.load["fence_delays_over"] += not effect.delay_ms
        if self.world.quirks.fence_agent and present and not effect.delay_ms:
            owner.check_may_be_fenced()
            self.world.say(owner, "is powered off by a fence agent")
            self.world.load["hosts_fenced"] += 1
            owner.crash(power=True)
            self.world.after_us(self.world.rng.randrange(100_000, 2_000_000), owner.start_again)
        if self.world.timing.watchdog_ms:
            said = by_watchdog(self.core.env.timing, effect, self.clock_ms())
            if isinstance(said, Waits):
                self.event(FenceWaits(life, said.why, heard_ms, said.retry_ms, said.stopped))
            else:
                self.event(Fenced(life, said.how, heard_ms, effect.deferred))
                self.world.check.confirmed_by_time(self, life)
        elif self.world.fenced(life) and not (self.outlives and effect.delay_ms):
            self.event(
                Fenced(life, "its process has let go of its lock", heard_ms, effect.deferred)
            )
        else:
            self.event(FenceWaits(life, "its process still holds its lock", heard_ms))
