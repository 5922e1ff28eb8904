"""The event loop, which steps the core with one event at a time and runs its effects.

* The core's clock is `boottime_ms`. Events are queued during a step, and also until the core has
  started, because the core might otherwise vote too early.
* Effects go through `EffectQueue`, which orders them behind journal writes.
* A peer's message reaches the core only if the whole message is decoded and valid.
* An exception in the core closes the write gate and stops the node.

A step creates no tasks and reads no files, so an idle node costs only a few steps per heartbeat.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from dataclasses import replace
from functools import cache, partial
from typing import Protocol

from mdcluster.core import effects, events
from mdcluster.core.messages import MESSAGES, DryRun, DryRunReply, Message, Propose
from mdcluster.core.model.array import LeaveRecord
from mdcluster.core.model.cluster import ClusterState, Entry
from mdcluster.core.model.features import MAX_FEATURE_LEVEL
from mdcluster.core.model.ids import ArrayId, Incarnation, NodeId
from mdcluster.core.model.reasons import Code, Refusal, ReplyState
from mdcluster.errors import MdclusterError
from mdcluster.runtime import observe
from mdcluster.runtime.effect_queue import EffectQueue, Journal
from mdcluster.runtime.guest_area import GuestArea
from mdcluster.runtime.inbox import Inbox
from mdcluster.runtime.interfaces import PeerMesh, StateMachine, WatchdogFeeder
from mdcluster.runtime.journal.store import StartRecord
from mdcluster.runtime.remote import CallReply, CallRequest, RemoteCalls
from mdcluster.runtime.wait_exchange import (
    Request,
    ShutdownRequest,
    WaitExchange,
    WhyReply,
    WhyRequest,
)
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.wire.codec import Codec
from mdcluster.wire.errors import FeatureLevelError, WireError
from mdcluster.write_gate import WriteGate

log = logging.getLogger(__name__)

PENDING_EVENTS_MAX = 8192
PENDING_PROPOSALS_MAX = 1024
NEVER_MS = 1 << 62

WIRE_CLASSES = (*MESSAGES, WhyRequest, WhyReply, ShutdownRequest, CallRequest, CallReply)
CODEC = Codec(WIRE_CLASSES)

TOO_MANY_CHANGES = "too many changes in one request; split it into several; nothing was changed"

ReplyCallback = Callable[[effects.ClientReply], None]


class CoreFaultError(MdclusterError):
    """The core has violated an invariant or cannot continue, so this node stops."""


class EffectStarter(Protocol):
    def start(self, effect: effects.Effect) -> None: ...

    async def close(self) -> None: ...


class Runtime:
    """One running node. Call `attach` and `start`, wait for `ended`, and then call `close`.
    `ended` is set after a clean stop or a fatal error. `fault` holds the fatal error, if any."""

    guest_area: GuestArea  # The daemon sets it as soon as it has disks and links.

    def __init__(
        self,
        me: Incarnation,
        core: StateMachine,
        gate: WriteGate,
        journal: Journal,
        *,
        watchdog: WatchdogFeeder,
        retry_min_ms: int = 50,
        retry_max_ms: int = 2000,
        write_deadline_ms: int = 10_000,
        stall_threshold_ms: int = 400,
        clock_ms: Callable[[], int] = boottime_ms,
        cluster_uuid: str = "",
    ) -> None:
        """A journal write counts as failed after `write_deadline_ms`. A timer that fires more than
        `stall_threshold_ms` late is reported as a stall of the process or the host."""
        self.me = me
        self.core = core
        self.gate = gate
        self._watchdog = watchdog
        self.ended = asyncio.Event()
        self.fault: BaseException | None = None
        self.steps = 0
        self.stopped_cleanly = False
        self.arrays_left_running: tuple[ArrayId, ...] = ()
        self.leave_records: tuple[LeaveRecord, ...] = ()
        self.persist_problem = ""
        self.cluster_uuid = cluster_uuid  # empty until this node has stored the cluster entry
        self.on_bootstrapped: Callable[[], None] = lambda: None
        self.on_cluster_stored: Callable[[], None] = lambda: None
        self.on_commit: Callable[[Entry], None] = lambda _: None
        self.on_effects: Callable[[list[effects.Effect]], None] = lambda _: None
        self.access_witness: Callable[[effects.AccessWitness], None] = lambda _: None
        self.incarnations: dict[str, Incarnation] = {}
        self._clock_ms = clock_ms
        self._stall_threshold_ms = stall_threshold_ms
        self._last_missed_deadline_ms = 0
        self._effect_queue = EffectQueue(
            me.node,
            self,
            journal,
            retry_min_s=retry_min_ms / 1000,
            retry_max_s=retry_max_ms / 1000,
            deadline_s=write_deadline_ms / 1000,
        )
        self._mesh: PeerMesh | None = None
        self._executor: EffectStarter | None = None
        self._inbox = Inbox(self._deliver)
        self.wait_exchange = WaitExchange(self._send_bypassing_core)
        self.remote_calls = RemoteCalls(me.node, self._send_bypassing_core)
        self._silent_until_ms = 0
        self._pending: deque[events.Event] = deque()
        self._stepping = True  # Events are only queued until `start` is called.
        self._timer = CoreTimer(clock_ms, self._on_timer)
        self._peer_feature_levels: dict[str, int] = {}  # the protocol version agreed with each peer
        self._last_encoded: tuple[tuple[Message, int] | None, bytes] = (None, b"")
        self._reply_callbacks: dict[str, list[ReplyCallback]] = {}
        self._effect_handlers: dict[type[effects.Effect], Callable[..., None]] = {
            effects.Send: self._send,
            effects.SetTimer: lambda effect: self._timer.set(effect.at_ms),
            effects.OpenWriteGate: lambda effect: self.gate.open(effect.term, effect.until_ms),
            effects.CloseWriteGate: lambda _: self.gate.close(),
            effects.AllowFeeding: lambda effect: self._watchdog.allow(effect.until_ms),
            effects.ExtendWatchdog: lambda effect: self._watchdog.extend(effect.timeout_ms),
            effects.Notify: lambda effect: observe.notify(effect.kind, dict(effect.facts)),
            effects.AccessWitness: self._access_witness,
            effects.ClientReply: self._answer_client,
            effects.Apply: self._apply,
            effects.ShutdownComplete: self._on_stopped,
        }

    def route(self, kind: type[effects.Effect], start: Callable[..., None]) -> None:
        """Send the effects of this kind to a service that starts later, not to the executor."""
        self._effect_handlers[kind] = start

    def attach(self, mesh: PeerMesh, executor: EffectStarter) -> None:
        self._mesh, self._executor = mesh, executor

    def start(self) -> None:
        self._effect_queue.start()
        self._timer.start(asyncio.get_running_loop())
        self._run_step(self.core.start)
        self._step_all()

    async def close(self) -> None:
        self.gate.close()
        self._timer.stop()
        self._inbox.clear()
        await self._effect_queue.close()
        if self.is_journal_thread_alive:
            log.error(
                "a write to the state directory is hung; the directory stays locked until this "
                "process exits"
            )
        if self._executor is not None:
            await self._executor.close()
        self.ended.set()

    @property
    def is_journal_thread_alive(self) -> bool:
        """Whether the journal's thread is alive. After `close`, True means that a write hangs."""
        return self._effect_queue.is_journal_thread_alive

    def persist(self, record: StartRecord) -> None:
        self._effect_queue.persist(record)

    def fall_silent(self, seconds: float) -> None:
        """Drop the core's messages to and from other nodes, to test fencing (`--fence-drill`)."""
        self._silent_until_ms = self._clock_ms() + round(seconds * 1000)

    def _is_silent(self) -> bool:
        return bool(self._silent_until_ms) and self._clock_ms() < self._silent_until_ms

    def _access_witness(self, effect: effects.AccessWitness) -> None:
        if effect.record and effect.record.bid and self._is_silent():
            # The writer would yield to the bid, and the drill would fence the wrong node.
            effect = replace(effect, record=None)
        self.access_witness(effect)

    def broken(self, error: BaseException) -> None:
        self.gate.close()
        if self.fault is None:
            self.fault = error
            log.critical("this node is stopping: %s", error, exc_info=_error_if_bug(error))
        self._timer.stop()
        self.ended.set()

    def feed(self, event: events.Event) -> None:
        """Step the core with an event, now or right after the current step."""
        self._pending.append(event)
        if self._stepping:
            if len(self._pending) > PENDING_EVENTS_MAX:
                self.broken(CoreFaultError(f"more than {PENDING_EVENTS_MAX} events are queued"))
            return
        self._step_all()

    def _step_all(self) -> None:
        self._stepping = True
        try:
            while self._pending and self.fault is None:
                self._run_step(partial(self._step, self._pending.popleft()))
        finally:
            self._stepping = False

    def _step(self, event: events.Event) -> list[effects.Effect]:
        now_ms = self._clock_ms()
        if now_ms - self._timer.at_ms > self._stall_threshold_ms:
            self._report_stall(now_ms - self._timer.at_ms)
        return self.core.step(event, now_ms)

    def _report_stall(self, late_ms: int) -> None:
        """Report that this process was stalled, once for each missed deadline of the timer."""
        if self._last_missed_deadline_ms != self._timer.at_ms:
            self._last_missed_deadline_ms = self._timer.at_ms
            why = "this process was frozen, the machine suspended or overloaded"
            observe.notify("stalled", {"late_ms": late_ms, "why": why})

    def _run_step(self, step: Callable[[], list[effects.Effect]]) -> None:
        self.steps += 1
        try:
            produced = step()
            self.on_effects(produced)
            self._effect_queue.submit(produced)
        except Exception as error:  # noqa: BLE001 - the node must stop after any error here
            self.broken(error)

    def _on_timer(self) -> None:
        self.feed(events.Tick())

    # --- callbacks for connections to other nodes ----------------------------------------

    def peer_up(
        self, node: str, boot_id: str, name: str, start: int, level: int = MAX_FEATURE_LEVEL
    ) -> None:
        incarnation = Incarnation(NodeId(node), boot_id)
        self.incarnations[node] = incarnation
        self._peer_feature_levels[node] = min(level, MAX_FEATURE_LEVEL)
        self.feed(events.PeerUp(incarnation, name, start, level))

    def peer_down(self, node: str) -> None:
        self._inbox.flush(node)
        self.incarnations.pop(node, None)
        self.remote_calls.disconnected(NodeId(node))
        self.feed(events.PeerDown(NodeId(node)))

    def message(self, node: str, payload: bytes) -> None:
        """Accept a connected peer's encoded message. An invalid message is counted and dropped."""
        if node in self.incarnations:
            self._inbox.put(node, payload)

    def _deliver(self, node: str, payload: bytes) -> None:
        incarnation = self.incarnations[node]
        try:
            message = CODEC.decode(payload)
        except WireError as bad:
            if self._mesh is not None:
                self._mesh.refuse_payload(node, str(bad))
            return
        if isinstance(message, Request | WhyReply):
            self.wait_exchange.receive(incarnation.node, message)
        elif isinstance(message, CallRequest | CallReply):
            self.remote_calls.receive(incarnation.node, message)
        elif not self._is_silent():
            self.feed(events.Received(incarnation, message))  # type: ignore[arg-type]

    def _send_bypassing_core(
        self, node: NodeId, message: Request | WhyReply | CallRequest | CallReply
    ) -> bool:
        level = self._peer_feature_levels.get(node, 0)
        if self._mesh is None or level < message.SINCE:
            return False
        return self._mesh.send(node, _codec(level).encode(message))

    def submit(
        self, event: events.ChangeRequested | events.DryRunRequested, sink: ReplyCallback
    ) -> Callable[[], None]:
        """Submit a change or a dry run, and return a function that unsubscribes `sink`.

        `sink` receives every reply of the core. Raise `MdclusterError` if the request cannot be
        encoded for other nodes, or if too many requests are pending."""
        _check_encodable(event)
        proposal = event.proposal
        if (
            len(self._reply_callbacks) >= PENDING_PROPOSALS_MAX
            and proposal not in self._reply_callbacks
        ):
            cause = f"{PENDING_PROPOSALS_MAX} requests are already queued on this node"
            raise MdclusterError(Refusal(Code.BUSY, f"{cause}; try again later"))
        self._reply_callbacks.setdefault(proposal, []).append(sink)
        self.feed(event)

        def forget() -> None:
            sinks = self._reply_callbacks.get(proposal, [])
            if sink in sinks:
                sinks.remove(sink)
            if not sinks:
                self._reply_callbacks.pop(proposal, None)

        return forget

    # --- effects, and callbacks of the effect queue --------------------------------------

    def carry_out(self, effect: effects.Effect) -> None:
        """Start an effect that `EffectQueue` lets through, unless there was a fatal error."""
        if self.fault is not None:
            return
        starter = self._effect_handlers.get(type(effect))
        try:
            if starter is not None:
                starter(effect)
            elif self._executor is not None:
                self._executor.start(effect)
        except Exception as error:  # noqa: BLE001 - any failed effect must stop the node
            self.broken(error)

    def _send(self, effect: effects.Send) -> None:
        message = effect.message
        if effect.to == self.me.node:
            self.feed(events.Received(self.me, message))
            return
        key = message, self._peer_feature_levels.get(effect.to, MAX_FEATURE_LEVEL)
        if self._last_encoded[0] != key:  # A heartbeat or commit is encoded once for all peers.
            try:
                self._last_encoded = (key, _encode(*key))
            except FeatureLevelError:
                return  # The peer's release is too old to decode this message.
        if self._mesh is not None and not self._is_silent():
            self._mesh.send(effect.to, self._last_encoded[1])

    def _apply(self, effect: effects.Apply) -> None:
        if self._executor is not None:
            self._executor.start(effect)
        self._notify_commit(effect.entry)

    def _notify_commit(self, entry: Entry) -> None:
        """Call `on_commit` later, so that the callback cannot delay or break the commit."""
        asyncio.get_running_loop().call_soon(self.on_commit, entry)

    def _answer_client(self, effect: effects.ClientReply) -> None:
        for sink in list(self._reply_callbacks.get(effect.proposal, ())):
            sink(effect)

    def _on_stopped(self, effect: effects.ShutdownComplete) -> None:
        self.stopped_cleanly = True
        self.arrays_left_running, self.leave_records = effect.running, effect.leave_records
        self.ended.set()

    def persisted(self, effect: effects.PersistHardState | effects.PersistEntry) -> None:
        """Run the callbacks for a newly stored cluster entry, which gets no `Apply` effect.
        `on_bootstrapped` reports a new cluster UUID, which the handshake with peers must carry."""
        if not isinstance(effect, effects.PersistEntry) or not isinstance(
            effect.entry.state, ClusterState
        ):
            return
        self._notify_commit(effect.entry)
        self.on_cluster_stored()
        if self.cluster_uuid != effect.entry.state.uuid:
            self.cluster_uuid = effect.entry.state.uuid
            self.on_bootstrapped()

    def persist_failed(self, why: str) -> None:
        self.persist_problem = why
        # The core's replies are stuck behind the failed write, so tell the clients why they wait.
        for proposal in list(self._reply_callbacks):
            self._answer_client(effects.ClientReply(proposal, ReplyState.WAITING, why))
        self.feed(events.PersistFailed(why))

    def persist_recovered(self) -> None:
        observe.notify("state_directory_recovered", {"was": self.persist_problem})
        self.persist_problem = ""
        self.feed(events.PersistRecovered())


@cache
def _codec(level: int) -> Codec:
    return CODEC if level == MAX_FEATURE_LEVEL else Codec(WIRE_CLASSES, level=level)


def _encode(message: Message, level: int = MAX_FEATURE_LEVEL) -> bytes:
    """Encode a message. If the plan of a dry run is too large to send, send a refusal instead."""
    try:
        return _codec(level).encode(message)
    except WireError:
        if not isinstance(message, DryRunReply) or message.plan is None:
            raise
        return _codec(level).encode(
            replace(message, refusal=TOO_MANY_CHANGES, plan=None, code=Code.LIMIT.value)
        )


def _check_encodable(event: events.ChangeRequested | events.DryRunRequested) -> None:
    """Raise `MdclusterError` unless this client request can be encoded for other nodes."""
    try:
        if isinstance(event, events.ChangeRequested):
            CODEC.encode(Propose(0, event.proposal, event.change, event.force))
        else:
            CODEC.encode(DryRun(0, event.proposal, event.changes, event.force))
    except WireError as bad:
        raise MdclusterError(
            Refusal(Code.INVALID, f"cannot send the request to other nodes: {bad}")
        ) from None


def _error_if_bug(error: BaseException) -> BaseException | None:
    return None if isinstance(error, MdclusterError) else error


class CoreTimer:
    """The core's only timer. Postponing it is cheap: it is rearmed only when the old time comes."""

    def __init__(self, clock_ms: Callable[[], int], fire: Callable[[], None]) -> None:
        self._clock_ms = clock_ms
        self._fire = fire
        self._loop: asyncio.AbstractEventLoop | None = None
        self._handle: asyncio.TimerHandle | None = None
        self._armed_ms = 0
        self.at_ms = NEVER_MS

    def start(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop

    def stop(self) -> None:
        self._loop = None
        if self._handle is not None:
            self._handle.cancel()
            self._handle = None

    def set(self, at_ms: int) -> None:
        self.at_ms = at_ms
        if self._handle is None or at_ms < self._armed_ms:
            self._arm()

    def _arm(self) -> None:
        if self._loop is None:
            return
        if self._handle is not None:
            self._handle.cancel()
        self._armed_ms = self.at_ms
        delay_s = max(self.at_ms - self._clock_ms(), 0) / 1000
        self._handle = self._loop.call_later(delay_s, self._on_expiry)

    def _on_expiry(self) -> None:
        self._handle = None
        if self._clock_ms() < self.at_ms:
            self._arm()
        else:
            self._fire()
            if self._handle is None:  # The core has set no new deadline.
                self.at_ms = NEVER_MS
