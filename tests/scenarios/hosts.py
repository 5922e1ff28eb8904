"""One host of a scenario: a real core, with a model of its effect queue, state directory and md.

Effects follow the contract in `mdcluster.core.effects`. A script can park any kind of slow effect,
and then decides when the effect completes and whether it fails.
"""

from collections import deque
from collections.abc import Callable
from typing import Any

from mdcluster.core import effects as fx
from mdcluster.core import events as ev
from mdcluster.core.ledger import without_gone
from mdcluster.core.messages import Vote
from mdcluster.core.model import (
    ArrayId,
    ClusterState,
    Entry,
    Life,
    NodeId,
    Promise,
    Stamp,
    SyncLimits,
)
from mdcluster.core.node import Node
from mdcluster.core.reservations import to_preempt
from mdcluster.fence.agent import RESTART_MS
from mdcluster.fence.bytime import by_watchdog
from mdcluster.fence.provider import Confirmed
from tests.scenarios import words
from tests.scenarios.md import CARRY_OUT, Md
from tests.scenarios.script import ScenarioError
from tests.scenarios.watchdog import Watchdog
from tests.scenarios.world import STEP_MS, Parcel, World

AT_ONCE = (
    fx.SetTimer,
    fx.OpenGate,
    fx.ShutGate,
    fx.AllowFeeding,
    fx.ExtendWatchdog,
    fx.AllowReads,
    fx.Answer,
    fx.Notify,
    fx.Stopped,
)


def life_of(node: NodeId, boot: int) -> Life:
    """Return a node's Nth incarnation. Its boot ID is unique in the cluster, like a kernel's."""
    return Life(node, f"{boot}@{node}")


class Host(Md):
    """A host whose node UUID is initially its `name`. Its incarnations are numbered from 1.

    If `outlives` is set, md and the incarnation survive the daemon, as with the kernel driver.
    """

    def __init__(
        self, world: World, name: str, lines: tuple[ev.Line, ...], local_fault: str, seed: int
    ) -> None:
        self.world, self.name, self.lines = world, name, lines
        self.local_fault, self.seed = local_fault, seed
        self.digest = ",".join(x.name for x in lines)
        self.node, self.boots = NodeId(name), 0
        self.life = life_of(self.node, 0)
        self.core = None
        self.frozen = False
        self.limits = SyncLimits()
        self.serial_holds = False
        self.outlives = False
        self.starts = 0
        self.wipe()
        self.reset_md()
        self.watchdog = Watchdog(self)
        self._reset()

    def wipe(self) -> None:
        """Empty the state directory."""
        self.promise = Promise(0, None)
        self.entries: dict[str, Entry] = {}
        self.projected: dict[str, Stamp] = {}
        self.left = {}

    def _reset(self) -> None:
        self.gate_until_ms = 0
        self.gate_term = 0
        self.reads_until_ms = {}
        self.timer_ms: int | None = None
        self.inbox: deque[ev.Event] = deque()
        self.lane: deque[fx.Effect] = deque()
        self.lane_busy = False
        self.stalled = False
        self.failing = False
        self.timed: fx.Effect | None = None  # the stalled journal write whose deadline is running
        self.queues: dict[tuple[str, str], deque[fx.Effect]] = {}
        self.busy: set[tuple[str, str]] = set()
        self.parking: set[str] = set()
        self.parked: list[tuple[tuple[str, str], fx.Effect]] = []
        self.watchdog.closed()
        self.problems: dict[str, str] = {}  # by effect class: the error of the next such effect

    # --- starting and stopping -----------------------------------------------------------

    def start(self) -> None:
        """Start the daemon. It begins a new incarnation unless md has survived the last daemon."""
        inherited = self.inherit() if self.runs_md else ()
        if not self.runs_md:
            self.boots += 1
            self.life = life_of(self.node, self.boots)
            self.runs_md = True
            self.watchdog = Watchdog(self)
        self.starts += 1
        self._reset()
        self.core = Node(
            self.life,
            self.name,
            self.world.timing,
            self.lines,
            self.digest,
            self.seed,
            spectator=any(x.name == self.name and x.spectator for x in self.lines),
            promise=self.promise,
            entries=tuple(self.entries.values()),
            projected=self.projected,
            cluster_name="scenario",
            now_ms=self.world.now_ms,
            local_fault=self.local_fault,
            limits=self.limits,
            serial_holds=self.serial_holds,
            start=self.starts,
            inherited=inherited,
            outlives=self.outlives,
            left=self.left.values(),
        )
        self.core.env.may_lose_bits = lambda _: self.world.overtaking
        self.take(self.core.start())
        self.world.host_up(self)
        for array, device in self.still_blocked():
            self.event(ev.MemberFailed(array, device, "write error"))

    def kill(self) -> None:
        """Kill the daemon. md stops too, unless `outlives` is set."""
        self.core, self.frozen = None, False
        self.world.host_down(self)
        self._reset()
        if not self.outlives:
            self.reset_md()

    def power_off(self) -> None:
        """Stop both the daemon and md."""
        if self.core is not None:
            self.kill()
        self.reset_md()

    def thaw(self) -> None:
        self.frozen = False
        waiting, self.inbox = self.inbox, deque()
        for event in waiting:
            self.event(event)
        self.event(ev.Tick())
        self._run_lane()

    @property
    def gate_open(self) -> bool:
        return self.world.now_ms < self.gate_until_ms

    def event(self, event: Any) -> None:
        if self.core is None:
            return
        if self.frozen:
            self.inbox.append(event)
            return
        self.take(self.core.step(event, self.world.now_ms))

    # --- the effect queue ----------------------------------------------------------------

    def take(self, effects: list[fx.Effect]) -> None:
        for effect in effects:
            if isinstance(effect, AT_ONCE):
                self._at_once(effect)
            elif isinstance(effect, fx.Send) and effect.urgent:
                self._send(effect)
            else:
                self.lane.append(effect)
        self._run_lane()

    def _at_once(self, effect: fx.Effect) -> None:
        if isinstance(effect, fx.SetTimer):
            if effect.at_ms != self.timer_ms:
                self.timer_ms = effect.at_ms
                start = self.starts
                delay_ms = max(effect.at_ms - self.world.now_ms, 0)
                self.world.later(delay_ms, lambda: self._tick(start, effect.at_ms))
            return
        if isinstance(effect, fx.OpenGate):
            known = self.gate_open and self.gate_term == effect.term
            self.gate_term, self.gate_until_ms = effect.term, effect.until_ms
            if known:
                return
        if isinstance(effect, fx.ShutGate):
            self.gate_until_ms = 0
        if isinstance(effect, fx.AllowReads):
            renewed = self.reads_until_ms.get(effect.array) and effect.until_ms
            self.reads_until_ms[effect.array] = effect.until_ms
            if renewed:
                return
        if isinstance(effect, fx.Stopped):
            self.left |= {record.array: record for record in effect.left}
            self.world.leave_records += effect.left
        if isinstance(effect, fx.AllowFeeding):
            self.watchdog.allow(effect.until_ms)
        if isinstance(effect, fx.ExtendWatchdog):
            self.watchdog.extend(effect.timeout_ms)
        self._note(effect)

    def _tick(self, start: int, at_ms: int) -> None:
        if start == self.starts and self.timer_ms == at_ms:
            self.timer_ms = None
            self.event(ev.Tick())

    def _note(self, effect: fx.Effect) -> None:
        self.world.note(f"{self.node}: {words.effect(effect)}")

    def _send(self, effect: fx.Send) -> None:
        to = self.world.hosts.get(str(effect.to))
        start = to.starts if to is not None and to.outlives else None
        parcel = Parcel(self.life, effect.to, effect.message, start)
        # Do not log the empty vote that a voter sends to itself once its real vote is durable.
        if effect.message != Vote(effect.message.term, False, "", (), ()):
            self.world.note(parcel.text)
        self.world.send(parcel)

    def _run_lane(self) -> None:
        while self.lane and not self.lane_busy and not self.frozen:
            effect = self.lane[0]
            if isinstance(effect, fx.PersistPromise | fx.PersistEntry):
                if self.stalled:
                    self._give_deadline(effect)
                    return
                self.lane_busy = True
                self._later(self._persisted)
                return
            self.lane.popleft()
            self._begin(effect)

    def _give_deadline(self, effect: fx.Effect) -> None:
        """Fail a stalled journal write at its deadline, as `mdcluster.runtime.lane` does."""
        deadline_ms = self.world.timing.write_deadline_ms

        def end() -> None:
            if self.lane and self.lane[0] is effect:
                self.persist_failed(f"no answer for {deadline_ms} ms")

        if self.timed is not effect:
            self.timed = effect
            self._later(end, deadline_ms)

    def persist_failed(self, why: str) -> None:
        if not self.failing:
            self.failing = True
            self.event(ev.PersistFailed(why))

    def persist_recovered(self) -> None:
        if self.failing:
            self.failing = False
            self.event(ev.PersistRecovered())

    def _persisted(self) -> None:
        effect = self.lane.popleft()
        self._note(effect)
        self.lane_busy = False
        if isinstance(effect, fx.PersistPromise):
            if effect.promise.term < self.promise.term:
                raise ScenarioError(f"{self.name}: its promise goes back: {effect.promise}")
            self.promise = effect.promise
        elif isinstance(effect, fx.PersistEntry):
            key = effect.entry.key
            if key in self.entries and effect.entry.stamp < self.entries[key].stamp:
                raise ScenarioError(f"{self.name}: {key} goes back to {effect.entry.stamp}")
            self.entries[key] = effect.entry
            self.projected[key] = effect.projected
            if isinstance(effect.entry.state, ClusterState):
                self.entries = without_gone(self.entries, effect.entry.state)
        self._run_lane()
        self.persist_recovered()

    def _begin(self, effect: fx.Effect) -> None:
        if isinstance(effect, fx.Send):
            self._send(effect)
        elif isinstance(effect, fx.HoldAll):
            self.holding_all = effect.on
            self._note(effect)
        elif isinstance(effect, fx.DropNonces | fx.ForgetPrepared):
            self._note(effect)
            if isinstance(effect, fx.ForgetPrepared):
                self.shut.pop(effect.op, None)
            if isinstance(effect, fx.DropNonces):
                self.drop_nonces(effect.op)
        elif isinstance(effect, fx.ReadLeaveRecords):
            found = tuple(one for one in self.world.leave_records if one.life == effect.life)
            self._later(lambda: self.event(ev.LeaveRecordsRead(found)))
        elif isinstance(effect, fx.Fence):
            self._note(effect)
            self._later(lambda: self._fence(effect))
        else:
            self._queue(effect)

    def _fence(self, effect: fx.Fence) -> None:
        """Try the fence methods in order: known death, preemption, fence agent, watchdog."""
        life, heard_ms = effect.life, effect.heard_ms
        waits, stopped = [], False
        if life in self.world.fence_works:
            self.event(ev.Fenced(life, "it has ended", heard_ms, effect.deferred))
            return
        if self.world.preemption and not effect.delay_ms:
            self.event(self._preempt(effect))
            return
        if effect.name in self.world.agent_works:
            if effect.delay_ms:
                waits.append("agent: the fence delay is running")
            elif effect.closed and self.world.now_ms < heard_ms + RESTART_MS:
                waits.append("agent: its daemon may be restarted")
            elif run_ms := self.world.agent_run_ms.pop(effect.name, 0):
                self.event(ev.FenceStarted(life, "the agent runs"))
                self._later(lambda: self._fence(effect), run_ms)
                return
            elif self.world.switch_off(effect.name):
                self.event(ev.Fenced(life, "agent", heard_ms))
                return
            else:
                waits.append("agent: it failed")
        if self.world.timing.watchdog_ms:
            said = by_watchdog(self.world.timing, effect, self.world.now_ms)
            if isinstance(said, Confirmed):
                self.event(ev.Fenced(life, said.how, heard_ms, effect.deferred))
                return
            stopped = said.stopped
            waits.append(f"watchdog: {said.why}")
        why = "; ".join(waits) or "no fence provider confirms it"
        self.event(ev.FenceWaits(life, why, heard_ms, stopped=stopped))

    def _preempt(self, ask):
        targets = to_preempt(self.core, ask.life)
        disks = targets.deferred if ask.deferred else targets.required
        lost = tuple(d for d in disks if self.world.disks[d].fails_for & {self.name, "*"})
        if lost:
            up = self.world.hosts[ask.name].runs_md and self.world.hosts[ask.name].frozen
            return ev.FenceWaits(ask.life, "no path", ask.heard_ms, unreachable=lost, host_up=up)
        now_ms = self.world.now_ms
        since_ms = [self.world.preempted.setdefault((ask.life, disk), now_ms) for disk in disks]
        if not self.world.aborts and any(
            now_ms - x < self.world.timing.landed_ms for x in since_ms
        ):
            return ev.FenceWaits(ask.life, "writes in flight", ask.heard_ms, locked_out=disks)
        return ev.Fenced(ask.life, "it is preempted", ask.heard_ms, ask.deferred)

    def _later(self, call: Callable[[], None], delay_ms: int = STEP_MS) -> None:
        start = self.starts

        def alive() -> None:
            if self.core is not None and start == self.starts:
                call()

        self.world.later(delay_ms, alive)

    # --- slow effects ----------------------------------------------------------------------

    @staticmethod
    def _key(effect: Any) -> tuple[str, str]:
        """Return the effect's queue. Effects with equal keys run in order, as in the executor."""
        lanes = {"WriteSuperblocks": "meta", "HoldRange": "hold", "LimitSync": "sync"}
        kind = type(effect).__name__
        by_op = fx.WriteNonces | fx.EraseSuperblock | fx.PrepareDevices | fx.ProbeMember
        if isinstance(effect, by_op):
            return kind, str(effect.op)
        array = effect.entry.key if hasattr(effect, "entry") else effect.array
        return lanes.get(kind, "md"), str(array)

    def _queue(self, effect: fx.Effect) -> None:
        self._note(effect)
        key = self._key(effect)
        if isinstance(effect, fx.StopSync):
            self._interrupt(effect.array)
        self.queues.setdefault(key, deque()).append(effect)
        self._next(key)

    def _interrupt(self, array: ArrayId) -> None:
        """End the array's parked `LimitSync` effects as interrupted, because the sync stops."""
        for item in [x for x in self.parked if isinstance(x[1], fx.LimitSync)]:
            if item[1].array == array:  # type: ignore[union-attr]
                self.complete(item, "interrupted")

    def _next(self, key: tuple[str, str]) -> None:
        if key in self.busy or not self.queues[key]:
            return
        self.busy.add(key)
        effect = self.queues[key].popleft()
        if type(effect).__name__ in self.parking:
            self.parked.append((key, effect))
        else:
            self._later(lambda: self._done(key, effect, ""))

    def _done(self, key: tuple[str, str], effect: fx.Effect, problem: str) -> None:
        self.busy.discard(key)
        problem = problem or self.problems.pop(type(effect).__name__, "")
        event = CARRY_OUT[type(effect)](self, effect, problem)
        self._next(key)
        if event is not None:
            self.event(event)

    def complete(self, item: tuple[tuple[str, str], fx.Effect], problem: str) -> None:
        self.parked.remove(item)
        self._done(item[0], item[1], problem)
