"""One host of a scenario: a real core, with a model of its effect queue, state directory and md.

Effects follow the contract in `mdcluster.core.effects`. A script can park any kind of slow effect,
and then decides when the effect completes and whether it fails.
"""

from collections import deque
from collections.abc import Callable
from typing import Any

from mdcluster.core import effects as fx
from mdcluster.core import events as ev
from mdcluster.core.config import NodeConfig, StoredState
from mdcluster.core.messages import Vote
from mdcluster.core.model.array import SyncLimits
from mdcluster.core.model.cluster import ClusterState, Entry, HardState
from mdcluster.core.model.features import MAX_FEATURE_LEVEL
from mdcluster.core.model.fence_attempts import FenceAttempt, Result
from mdcluster.core.model.hazards import Hazards
from mdcluster.core.model.ids import ArrayId, CommitVersion, Incarnation, NodeId
from mdcluster.core.node import Node
from mdcluster.core.quorum.stable_state import without_released
from mdcluster.core.writer.reservations import preemption_targets
from mdcluster.fence.passive import confirm_by_watchdog
from mdcluster.fence.provider import RESTART_GRACE_MS, Confirmed
from tests.scenarios import formatting
from tests.scenarios.md import EFFECT_HANDLERS, Md
from tests.scenarios.script import ScenarioError
from tests.scenarios.watchdog import Watchdog
from tests.scenarios.world import STEP_MS, Envelope, World
from tests.support.service_agent import AGENT_EFFECTS, ServiceAgent
from tests.support.stored_levels import found_at_level

IMMEDIATE_EFFECTS = (
    fx.SetTimer,
    fx.OpenWriteGate,
    fx.CloseWriteGate,
    fx.AllowFeeding,
    fx.ExtendWatchdog,
    fx.AllowReads,
    fx.Notify,
    fx.ShutdownComplete,
)


def incarnation_of(node: NodeId, boot: int) -> Incarnation:
    """Return a node's Nth incarnation. Its boot ID is unique in the cluster, like a kernel's."""
    return Incarnation(node, f"{boot}@{node}")


class Host(Md):
    """A host whose node UUID is initially its `name`. Its incarnations are numbered from 1.

    With `arrays_outlive_daemon`, md and the incarnation survive the daemon, as in the kernel.
    """

    def __init__(
        self,
        world: World,
        name: str,
        node_specs: tuple[ev.NodeSpec, ...],
        local_fault: str,
        seed: int,
    ) -> None:
        self.world, self.name, self.node_specs = world, name, node_specs
        self.local_fault, self.seed = local_fault, seed
        self.digest = ",".join(x.name for x in node_specs)
        self.node, self.boots = NodeId(name), 0
        self.incarnation = incarnation_of(self.node, 0)
        self.core = None
        self.frozen = False
        self.limits = SyncLimits()
        self.serial_suspend = False
        self.feature_level_max = MAX_FEATURE_LEVEL
        self.arrays_outlive_daemon = False
        self.starts = 0
        self.hazards: Hazards = ()
        self.agent = ServiceAgent(lambda: world.now_ms, world.guest_storage)
        self.wipe()
        self.reset_md()
        self.watchdog = Watchdog(self)
        self._reset()

    def wipe(self) -> None:
        """Empty the state directory."""
        self.hard_state = HardState(0, None)
        self.entries: dict[str, Entry] = {}
        self.on_members: dict[str, CommitVersion] = {}
        self.leave_records = {}

    def _reset(self) -> None:
        self.gate_until_ms = 0
        self.gate_term = 0
        self.reads_until_ms = {}
        self.timer_ms: int | None = None
        self.inbox: deque[ev.Event] = deque()
        self.effect_queue: deque[fx.Effect] = deque()
        self.persisting = False
        self.stalled = False
        self.failing = False
        self.deadline_effect: fx.Effect | None = (
            None  # the stalled journal write whose deadline is running
        )
        self.queues: dict[tuple[str, str], deque[fx.Effect]] = {}
        self.busy: set[tuple[str, str]] = set()
        self.parked_kinds: set[str] = set()
        self.parked: list[tuple[tuple[str, str], fx.Effect]] = []
        self.watchdog.on_daemon_exit()
        self.next_errors: dict[str, str] = {}  # by effect class: the error of the next such effect
        self.lasting_errors = {}
        self.overdue_writes: set[ArrayId] = set()  # arrays with a write that outlasts its deadline

    # --- starting and stopping -----------------------------------------------------------

    def start(self) -> None:
        """Start the daemon. It begins a new incarnation unless md has survived the last daemon."""
        inherited = self.inherit() if self.runs_md else ()
        if not self.runs_md:
            self.boots += 1
            self.incarnation = incarnation_of(self.node, self.boots)
            self.runs_md = True
            self.watchdog = Watchdog(self)
        self.starts += 1
        self._reset()
        config = NodeConfig(
            self.incarnation,
            self.name,
            self.world.timing,
            seed=self.seed,
            node_specs=self.node_specs,
            clusterips_digest=self.digest,
            spectator=any(x.name == self.name and x.spectator for x in self.node_specs),
            hazards=self.hazards,
            cluster_name="scenario",
            version="1.0",
            feature_level_max=self.feature_level_max,
            local_fault=self.local_fault,
            limits=self.limits,
            serial_suspend=self.serial_suspend,
            inherited=inherited,
            steady=self.steady,
            arrays_outlive_daemon=self.arrays_outlive_daemon,
            may_lose_bits=lambda _: self.world.crash_may_lose_bits,
            arrays_with_metadata_write=lambda: self.overdue_writes,
        )
        stored = StoredState(
            self.hard_state,
            tuple(self.entries.values()),
            on_members=self.on_members,
            start_number=self.starts,
            leave_records=self.leave_records.values(),
        )
        self.core = Node(config, stored, self.world.now_ms)
        if self.world.founding_level:
            found_at_level(self.core, self.world.founding_level)
        self.submit(self.core.start())
        self.world.host_up(self)
        for array, device in self.still_blocked():
            self.event(ev.MemberFailed(array, device, "write error"))

    def kill(self) -> None:
        """Kill the daemon. md stops too, unless `arrays_outlive_daemon` is set."""
        self.core, self.frozen = None, False
        self.world.host_down(self)
        self._reset()
        if not self.arrays_outlive_daemon:
            self.reset_md()

    def power_off(self) -> None:
        """Stop both the daemon and md."""
        if self.core is not None:
            self.kill()
        self.reset_md()
        self.agent = self.agent.rebooted()

    def thaw(self) -> None:
        self.frozen = False
        waiting, self.inbox = self.inbox, deque()
        for event in waiting:
            self.event(event)
        self.event(ev.Tick())
        self._drain_effect_queue()

    @property
    def gate_open(self) -> bool:
        return self.world.now_ms < self.gate_until_ms

    def event(self, event: Any) -> None:
        if self.core is None:
            return
        if self.frozen:
            self.inbox.append(event)
            return
        self.submit(self.core.step(event, self.world.now_ms))

    # --- the effect queue ----------------------------------------------------------------

    def submit(self, effects: list[fx.Effect]) -> None:
        for effect in effects:
            if isinstance(effect, IMMEDIATE_EFFECTS):
                self._run_immediate(effect)
            elif isinstance(effect, fx.Send) and effect.urgent:
                self._send(effect)
            elif isinstance(effect, fx.ClientReply) and effect.urgent:
                self._note(effect)
            else:
                self.effect_queue.append(effect)
        self._drain_effect_queue()

    def _run_immediate(self, effect: fx.Effect) -> None:
        if isinstance(effect, fx.SetTimer):
            if effect.at_ms != self.timer_ms:
                self.timer_ms = effect.at_ms
                start = self.starts
                delay_ms = max(effect.at_ms - self.world.now_ms, 0)
                self.world.later(delay_ms, lambda: self._tick(start, effect.at_ms))
            return
        if isinstance(effect, fx.OpenWriteGate):
            known = self.gate_open and self.gate_term == effect.term
            self.gate_term, self.gate_until_ms = effect.term, effect.until_ms
            if known:
                return
        if isinstance(effect, fx.CloseWriteGate):
            self.gate_until_ms = 0
        if isinstance(effect, fx.AllowReads):
            renewed = self.reads_until_ms.get(effect.array) and effect.until_ms
            self.reads_until_ms[effect.array] = effect.until_ms
            if renewed:
                return
        if isinstance(effect, fx.ShutdownComplete):
            self.leave_records |= {record.array: record for record in effect.leave_records}
            self.world.leave_records += effect.leave_records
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
        self.world.note(f"{self.node}: {formatting.effect(effect)}")

    def _send(self, effect: fx.Send) -> None:
        to = self.world.hosts.get(str(effect.to))
        start = to.starts if to is not None and to.arrays_outlive_daemon else None
        message = effect.message
        envelope = Envelope(self.incarnation, effect.to, message, start)
        # Do not log the empty vote that a voter sends to itself once its real vote is durable.
        if type(message) is not Vote or message != Vote(message.term, False, "", (), ()):
            self.world.note(envelope.text)
        self.world.send(envelope)

    def _drain_effect_queue(self) -> None:
        while self.effect_queue and not self.persisting and not self.frozen:
            effect = self.effect_queue[0]
            if isinstance(effect, fx.PersistHardState | fx.PersistEntry):
                if self.stalled:
                    self._start_persist_deadline(effect)
                    return
                self.persisting = True
                self._later(self._persisted)
                return
            self.effect_queue.popleft()
            self._begin(effect)

    def _start_persist_deadline(self, effect: fx.Effect) -> None:
        """Fail a stalled journal write at its deadline, as the runtime's effect queue does."""
        deadline_ms = self.world.timing.write_deadline_ms

        def end() -> None:
            if self.effect_queue and self.effect_queue[0] is effect:
                self.persist_failed(f"no answer for {deadline_ms} ms")

        if self.deadline_effect is not effect:
            self.deadline_effect = effect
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
        effect = self.effect_queue.popleft()
        self._note(effect)
        self.persisting = False
        if isinstance(effect, fx.PersistHardState):
            if effect.hard_state.term < self.hard_state.term:
                raise ScenarioError(f"{self.name}: its promise goes back: {effect.hard_state}")
            self.hard_state = effect.hard_state
        elif isinstance(effect, fx.PersistEntry):
            key = effect.entry.key
            if key in self.entries and effect.entry.version < self.entries[key].version:
                raise ScenarioError(f"{self.name}: {key} goes back to {effect.entry.version}")
            self.entries[key] = effect.entry
            self.on_members[key] = effect.on_members
            if isinstance(effect.entry.state, ClusterState):
                self.entries = without_released(self.entries, effect.entry.state)
        self._drain_effect_queue()
        self.persist_recovered()

    def _begin(self, effect: fx.Effect) -> None:
        if isinstance(effect, fx.Send):
            self._send(effect)
        elif isinstance(effect, fx.SuspendAllWrites):
            self.all_suspended, self.spared = effect.on, effect.spared
            self._note(effect)
        elif isinstance(effect, fx.DropNonces | fx.ForgetPrepared | fx.ClientReply):
            self._note(effect)
            if isinstance(effect, fx.ForgetPrepared):
                self.prepared_readonly.pop(effect.op, None)
            if isinstance(effect, fx.DropNonces):
                self.drop_nonces(effect.op)
        elif isinstance(effect, AGENT_EFFECTS):
            self.agent.carry_out(effect)
            self._note(effect)
        elif isinstance(effect, fx.ReadLeaveRecords):
            found = tuple(
                one for one in self.world.leave_records if one.incarnation == effect.incarnation
            )
            self._later(lambda: self.event(ev.LeaveRecordsRead(found)))
        elif isinstance(effect, fx.AccessWitness):
            self._later(lambda: self.event(self.world.witness.access(self.name, effect)))
        elif isinstance(effect, fx.Fence):
            self._note(effect)
            self._later(lambda: self._fence(effect))
        else:
            self._queue(effect)

    def _fence(self, effect: fx.Fence) -> None:
        """Try the fence methods in order: known death, preemption, fence agent, watchdog."""
        incarnation, heard_ms = effect.incarnation, effect.last_request_ms
        waits, stopped, tried = [], False, ()
        if incarnation in self.world.confirmed_dead:
            self.event(ev.Fenced(incarnation, "it has ended", heard_ms, effect.deferred))
            return
        if self.world.preemption and not effect.delay_ms:
            self.event(self._preempt(effect))
            return
        if effect.name in self.world.agent_works:
            if effect.delay_ms:
                waits.append("agent: the fence delay is running")
            elif effect.daemon_exited and self.world.now_ms < heard_ms + RESTART_GRACE_MS:
                waits.append("agent: its daemon may be restarted")
            elif run_ms := self.world.agent_run_ms.pop(effect.name, 0):
                self.event(ev.FenceStarted(incarnation, "the agent runs"))
                self._later(lambda: self._fence(effect), run_ms)
                return
            elif effect.name in self.world.cut_off_by_agent or self.world.switch_off(effect.name):
                tried = (FenceAttempt("agent", Result.WORKED),)
                self.event(ev.Fenced(incarnation, "agent", heard_ms, attempts=tried))
                return
            else:
                self.event(ev.FenceStarted(incarnation, "the agent runs"))
                tried = (FenceAttempt("agent", Result.FAILED, "it failed"),)
                waits.append("agent: it failed")
        if self.world.timing.watchdog_ms:
            said = confirm_by_watchdog(self.world.timing, effect, self.world.now_ms)
            if isinstance(said, Confirmed):
                self.event(ev.Fenced(incarnation, said.evidence, heard_ms, effect.deferred, tried))
                return
            stopped = said.stopped
            waits.append(f"watchdog: {said.why}")
        why = "; ".join(waits) or "no fence provider confirms it"
        self.event(ev.FencePending(incarnation, why, heard_ms, stopped=stopped, attempts=tried))

    def _preempt(self, ask):
        targets = preemption_targets(self.core, ask.incarnation)
        disks = targets.deferred if ask.deferred else targets.required
        if not ask.deferred and any(
            (ask.incarnation, d) not in self.world.preempted for d in disks
        ):
            self.event(ev.FenceStarted(ask.incarnation, "its keys are being preempted"))
        lost = tuple(d for d in disks if self.world.disks[d].fails_for & {self.name, "*"})
        if lost:
            up = self.world.hosts[ask.name].runs_md and self.world.hosts[ask.name].frozen
            return ev.FencePending(
                ask.incarnation, "no path", ask.last_request_ms, unreachable=lost, host_up=up
            )
        now_ms = self.world.now_ms
        since_ms = [
            self.world.preempted.setdefault((ask.incarnation, disk), now_ms) for disk in disks
        ]
        if not self.world.preemption_aborts and any(
            now_ms - x < self.world.timing.write_settle_ms for x in since_ms
        ):
            return ev.FencePending(
                ask.incarnation, "writes in flight", ask.last_request_ms, locked_out=disks
            )
        return ev.Fenced(ask.incarnation, "it is preempted", ask.last_request_ms, ask.deferred)

    def _later(self, call: Callable[[], None], delay_ms: int = STEP_MS) -> None:
        start = self.starts

        def alive() -> None:
            if self.core is not None and start == self.starts:
                call()

        self.world.later(delay_ms, alive)

    # --- slow effects ----------------------------------------------------------------------

    @staticmethod
    def _queue_key(effect: Any) -> tuple[str, str]:
        """Return the effect's queue. Effects with equal keys run in order, as in the executor."""
        lanes = {"WriteSuperblocks": "meta", "SetSuspendedRange": "hold", "LimitSync": "sync"}
        kind = type(effect).__name__
        by_op = fx.WriteNonces | fx.EraseSuperblock | fx.PrepareDevices | fx.ProbeMember
        if isinstance(effect, by_op):
            return kind, str(effect.op)
        array = effect.entry.key if hasattr(effect, "entry") else effect.array
        return lanes.get(kind, "md"), str(array)

    def _queue(self, effect: fx.Effect) -> None:
        self._note(effect)
        key = self._queue_key(effect)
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
        if type(effect).__name__ in self.parked_kinds:
            self.parked.append((key, effect))
        else:
            self._later(lambda: self._done(key, effect, ""))

    def _done(self, key: tuple[str, str], effect: fx.Effect, problem: str) -> None:
        self.busy.discard(key)
        problem = problem or self.next_errors.pop(
            type(effect).__name__, self.lasting_errors.get(type(effect).__name__, "")
        )
        event = EFFECT_HANDLERS[type(effect)](self, effect, problem)
        self._next(key)
        if event is not None:
            self.event(event)

    def complete(self, item: tuple[tuple[str, str], fx.Effect], problem: str) -> None:
        self.parked.remove(item)
        self._done(item[0], item[1], problem)
