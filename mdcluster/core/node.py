"""The state machine of one node, composed from the parts of the core.

`Node.step` takes an event and returns effects. It first passes the event to its handler
(`routes.py`). It then updates everything that any event may affect, such as the suspension of
writes without an I/O lease and the pinning of reads, and finally sets the timer.

Decisions belong in the parts, which ARCHITECTURE.md lists.
"""

from collections.abc import Callable, Iterable

from mdcluster.core import routes
from mdcluster.core.effects import (
    Answer,
    Effect,
    EraseSuperblock,
    SetTimer,
    StartSync,
    WriteNonces,
    WriteSuperblocks,
    ZeroSlot,
)
from mdcluster.core.election import Election
from mdcluster.core.env import Env, TimerKey
from mdcluster.core.events import (
    Applied,
    Asked,
    BadSectors,
    Erased,
    Event,
    FenceAcked,
    Fenced,
    FenceWaits,
    Held,
    Line,
    LinesChanged,
    MemberFailed,
    NoncesWritten,
    PeerDown,
    PeerUp,
    PersistFailed,
    PersistRecovered,
    Received,
    ShutdownAsked,
    SlotZeroed,
    SuperblocksWritten,
    SyncReached,
    SyncStopped,
    Tick,
    Wondered,
)
from mdcluster.core.features import required_level
from mdcluster.core.leader.commits import Commits
from mdcluster.core.leader.deferred_fences import DeferredFences
from mdcluster.core.leader.foresight import Foresight
from mdcluster.core.leader.former_writers import FormerWriters
from mdcluster.core.leader.keeper import DEGRADED_WAIT_MS, Keeper
from mdcluster.core.leader.leave_records import LeaveRecords
from mdcluster.core.leader.preparing import Preparing
from mdcluster.core.leader.resync import Pass
from mdcluster.core.leader.sites import SiteKeeper
from mdcluster.core.leader.write_paths import WritePaths
from mdcluster.core.ledger import Ledger
from mdcluster.core.local._restarts import Restarts
from mdcluster.core.local.asks import ASKS_MAX, Asks
from mdcluster.core.local.block_sizes import BlockSizes
from mdcluster.core.local.departures import NO_VOTER, STOPS, Departures
from mdcluster.core.local.feeding import Feeding
from mdcluster.core.local.holds import Holds
from mdcluster.core.local.pins import Pins
from mdcluster.core.local.read_lease import ReadLeases
from mdcluster.core.local.replica import Replica
from mdcluster.core.local.responder import Responder
from mdcluster.core.membership import Membership
from mdcluster.core.messages import (
    Abandon,
    Advice,
    ApplyEntry,
    Beat,
    BeatAck,
    Consult,
    Hold,
    Message,
    Prepare,
    PreVote,
    PreVoteReply,
    Probe,
    Profile,
    Propose,
    ProposeReply,
    Query,
    Release,
    Replicate,
    Report,
    RequestVote,
    Vouch,
)
from mdcluster.core.model import (
    CLUSTER_KEY,
    ZERO,
    ArrayId,
    ArrayState,
    Change,
    ClusterState,
    DeviceId,
    Doubt,
    Entry,
    Gone,
    HandOver,
    LeaveRecord,
    Life,
    NodeId,
    NoteBadSectors,
    Promise,
    Stamp,
    StartArray,
    StopArray,
    SyncLimits,
)
from mdcluster.core.quorum.reconfigure import WitnessSetup
from mdcluster.core.quorum.waiver import Waiver
from mdcluster.core.quorum.witness import WitnessVoter
from mdcluster.core.ranges import coarsened
from mdcluster.core.rounds import Rounds
from mdcluster.core.rules.bad_sectors import SUSPECT_MAX
from mdcluster.core.timing import Timing
from mdcluster.core.upgrade import Upgrade
from mdcluster.core.view import NodeView, view_of
from mdcluster.core.why import no_writer, waits_of_writer
from mdcluster.core.writer import Writer

GATED = (StartSync, ZeroSlot, WriteNonces, EraseSuperblock, WriteSuperblocks)
GATED_ENDS = (SyncStopped, SlotZeroed, NoncesWritten, Erased, SuperblocksWritten)
"""`GATED` effects pass the write gate, and each ends with one `GATED_ENDS` event. Until all have
ended, a node neither reports to another writer nor completes a transfer of the writer role."""

OF_THE_WRITER = (
    Beat,
    Query,
    Replicate,
    ApplyEntry,
    Release,
    Prepare,
    Abandon,
    Probe,
    Hold,
)
"""Messages that only the writer of their term sends, so each shows that the writer is alive."""


class Node:
    """The core of one node. It never blocks and is not thread-safe."""

    def __init__(
        self,
        me: Life,
        name: str,
        timing: Timing,
        lines: tuple[Line, ...],
        lines_digest: str,
        seed: int,
        *,
        spectator: bool,
        promise: Promise,
        entries: Iterable[Entry],
        projected: dict[str, Stamp],
        cluster_name: str,
        now_ms: int,
        local_fault: str = "fail",
        limits: SyncLimits | None = None,
        lease_before_ms: int = 0,
        serial_holds: bool = False,
        start: int = 0,
        inherited: Iterable[ArrayId] = (),
        outlives: bool = False,
        configured_timing: Timing | None = None,
        reset_timing: bool = False,
        version: str = "",
        degraded_wait_ms: int = DEGRADED_WAIT_MS,
        left: Iterable[LeaveRecord] = (),
    ) -> None:
        """Build the node from its configuration and its persisted state.

        `start` counts the daemon's starts. `outlives` means that arrays keep running without the
        daemon, and `inherited` lists the arrays found running, whose writes are all suspended.
        `timing` applies until the cluster commits timings, and `configured_timing`, if given, is
        the set that this node requests. `left` has the journal's leave records.
        """
        self.env = Env(me, name, timing, seed)
        self.env.now_ms = now_ms
        self._take_lines(lines, lines_digest)
        self._spectator = spectator
        self._lease_before_ms = lease_before_ms
        self._serial_holds = serial_holds
        self.registers = False  # the daemon sets this if the node registers reservation keys
        self.me = me
        self._start = start
        self._outlives = outlives
        self.gated = 0  # the number of `GATED` effects in progress
        self._query_from: tuple[NodeId, int] | None = None
        self._apply_wait_ms: dict[str, int] = {}
        self.writer = Writer(self)
        self.ledger = Ledger(self.env, promise, entries, projected, cluster_name, lines)
        self.upgrade = Upgrade(self, configured_timing or timing, version, reset=reset_timing)
        # `ledger.cluster` is replaced by each new cluster entry, so its method cannot be bound.
        self.env.voter_of = lambda node: self.ledger.cluster.voter(node)  # noqa: PLW0108
        self.ledger.on_cluster = self.upgrade.on_cluster
        self._compose()
        self.departures.local_fault = local_fault
        self.departures.recorded = {one.array: one for one in left if one.life == me}
        self.departures.may_record = lambda: self.ledger.cluster.level >= LeaveRecord.SINCE
        self._compose_writer(local_fault, limits or SyncLimits())
        self.keeper.degraded_wait_ms = degraded_wait_ms
        self._inherit(frozenset(inherited))
        self._handlers = routes.event_handlers(self)
        self._messages = routes.message_handlers(self)
        self._timers = routes.timer_handlers(self)

    def _compose(self) -> None:
        env = self.env
        self.election = Election(
            env,
            self.ledger,
            spectator=self._spectator,
            lines_digest=self.lines_digest,
            won=self.writer.begin,
            lost=self.writer.end,
        )
        self.membership = Membership(
            env,
            self.ledger,
            self.election,
            self.writer,
            outlives=self._outlives,
        )
        self.holds = Holds(
            env,
            moves_alone=self._serial_holds,
            numbered_turns=lambda: self.ledger.cluster.level >= 3,
        )
        self.replica = Replica(
            env,
            self.ledger,
            self._on_applied_here,
            self.holds.on_state,
            lambda array: array in self.departures.left,
        )
        self.asks = Asks(
            env,
            self.known_writer,
            lambda: self.ledger.term,
            lambda: no_writer(self).text,
            self._start,
        )
        self.departures = Departures(
            env,
            self.replica,
            self.holds,
            self.asks,
            still=self._be_still,
            stay=self._stay_in,
            outlives=self._outlives,
            behind=self._start > 1,
        )
        self.feeding = Feeding(env, self.ledger, self.replica)
        self.restarts = Restarts(env, self.ledger, self.asks, self._start, outlives=self._outlives)
        in_use = self.replica.in_use
        self.responder = Responder(
            env, self.departures, self.feeding, in_use=in_use, spectator=lambda: self._spectator
        )
        self.pins = Pins(env)
        self.block_sizes = BlockSizes(self.me, self.ledger, self.asks)
        self.read_leases = ReadLeases(self, spectator=self._spectator, start=self._start)
        self.witness = WitnessVoter(self)
        self.witness_setup = WitnessSetup(self)
        self.waiver = Waiver(self)

    def _compose_writer(self, local_fault: str, limits: SyncLimits) -> None:
        """Create the parts that are active only while this node is the writer."""
        env = self.env
        self.rounds = Rounds(env)
        self.preparing = Preparing(
            env,
            self.ledger,
            self.membership,
            self.rounds,
            local_fault=local_fault,
            note_missing=self.writer.note_missing,
        )
        self.commits = Commits(env, self.ledger, self.election, self.membership, self.writer)
        self.preparing.commits = self.commits
        self.preparing.degraded_wait_ms = lambda: self.keeper.degraded_wait_ms
        self.former_writers = FormerWriters(
            env, self.ledger, self.membership, outlives=self._outlives
        )
        self.preparing.late_writers = lambda: self.former_writers.answering
        self.write_paths = WritePaths(env, self.rounds, lambda to: self.commits.own(HandOver(to)))
        self.deferred_fences = DeferredFences(self)
        self.sites = SiteKeeper(self)
        self.leave_records = LeaveRecords(self)
        self.keeper = Keeper(
            env,
            self.ledger,
            self.membership,
            self.commits,
            self.replica,
            self.holds,
            limits,
            candidates=self.preparing.candidates,
            moves_alone=self._moves_alone,
        )
        self.foresight = Foresight(env, self.commits, self.preparing, lambda: waits_of_writer(self))

    def _inherit(self, arrays: frozenset[ArrayId]) -> None:
        """Take over the arrays that md already runs, and note listed arrays that it does not."""
        self.replica.inherit(arrays)
        for array in sorted(arrays):
            self.holds.inherit(array)
        states = (self.ledger.array(key) for key in sorted(self.ledger.entries))
        self._not_running = [
            state.uuid
            for state in states
            if state is not None and self.me in state.running and state.uuid not in arrays
        ]

    # --- the runtime's interface --------------------------------------------------------

    def start(self) -> list[Effect]:
        """Return the first effects of a newly started daemon."""
        self.election.start(max(self._lease_before_ms, self.upgrade.committed_timing.lease_ms))
        self.read_leases.start()
        for array in self._not_running:
            self.departures.not_running(array)
        return self._finish()

    def step(self, event: Event, now_ms: int) -> list[Effect]:
        """Handle one event and return its effects. The node's time never goes backwards."""
        self.env.now_ms = max(now_ms, self.env.now_ms)
        self.election.check_lease()
        if isinstance(event, GATED_ENDS):
            self.gated = max(self.gated - 1, 0)
        self._handlers[type(event)](event)
        return self._finish()

    def _finish(self) -> list[Effect]:
        """Update everything that any event may affect, and return the effects of this step."""
        self.waiver.tend()
        self.membership.check_io_lease()
        self.pins.tend(
            self.replica.states,
            self.membership.unsettled,
            alone=not self._hears_writer(),
            changed=self.replica.take_changed(),
        )
        self.writer.try_give_word()
        self._try_report()
        if (
            self.ledger.cluster.restarts
            and self.feeding.has_fed
            and not self.membership.holding_all
        ):
            self.restarts.withdraw()
        self.departures.behind &= not self.election.ready  # a ready writer has every commit
        if self.election.handing_over is None:
            self.departures.try_stop()
        self.witness.tend()
        effects = self.env.take_effects()
        for effect in effects:
            self.responder.pauses.note(effect)
            if isinstance(effect, GATED):
                self.gated += 1
        self.feeding.tend(self.membership.io_lease_until_ms, writing=self.is_writing)
        effects += self.env.take_effects()
        at_ms = self.env.timers.next_ms
        if at_ms is not None:
            effects.append(SetTimer(at_ms))
        return effects

    # --- timers -------------------------------------------------------------------------

    def on_tick(self, _: Tick) -> None:
        for key in self.env.timers.take_due(self.env.now_ms):
            self._timers[key[0]](key)

    def on_failed_timer(self, key: TimerKey) -> None:
        _, array, device, why, how = key
        self.departures.propose_failure(ArrayId(array), DeviceId(device), why, Doubt(how))

    def on_left_timer(self, key: TimerKey) -> None:
        self.departures.propose_left(ArrayId(key[1]), int(key[2]), clean=key[3] == "clean")

    # --- checking the sender and term of a message --------------------------------------

    def on_received(self, ev: Received) -> None:
        sender, msg = ev.sender, ev.message
        if sender != self.me and self.membership.lives.get(sender.node) != sender:
            return  # the sender is not the node's current incarnation
        if self._is_current(sender, msg):
            self._messages[type(msg)](sender, msg)

    def _is_current(self, sender: Life, msg: Message) -> bool:
        """Adopt a higher term and return whether to handle `msg`. Reject an outdated heartbeat."""
        if isinstance(msg, PreVote | RequestVote | Profile):
            return True
        of_writer = isinstance(msg, OF_THE_WRITER)
        self.election.sees_term(sender.node, msg.term, proven=of_writer or _rejects_writer(msg))
        if msg.term > self.ledger.term:
            return False
        if isinstance(msg, PreVoteReply | Propose | ProposeReply | Consult | Advice | Vouch):
            return True
        if msg.term < self.ledger.term and isinstance(msg, Beat):
            self.env.send(sender.node, BeatAck(self.ledger.term, 0, 0, 0, ""), urgent=True)
        if msg.term < self.ledger.term:
            return False
        if of_writer and sender != self.me:
            self._hear_writer(sender)
        return True

    def _hear_writer(self, sender: Life) -> None:
        if self.election.is_writer:
            raise AssertionError(f"two writers in term {self.ledger.term}: {sender} and this node")
        new = self.election.writer != sender.node
        self.responder.forget_before(self.ledger.term)
        self.election.hears_writer(sender.node)
        self.env.after(("silence",), self.env.timing.suspect_ms + 1)
        if new:
            self.membership.new_writer()
            self.asks.new_writer()

    def _hears_writer(self) -> bool:
        """Return whether this node is a ready writer, or has heard one within `suspect_ms`."""
        if self.election.is_writer:
            return self.election.ready
        heard_ms = self.election.heard_ms
        return heard_ms is not None and (self.env.now_ms - heard_ms <= self.env.timing.suspect_ms)

    def known_writer(self) -> NodeId | None:
        if self.election.is_writer:
            return self.me.node if self.election.ready else None
        return self.election.writer if self.election.sticky or self._hears_writer() else None

    # --- heartbeats and reports ---------------------------------------------------------

    def on_beat(self, sender: Life, msg: Beat) -> None:
        self.witness_setup.report_to(sender.node)
        self.departures.behind &= msg.behind
        if msg.granted_ask:
            self.read_leases.on_grant(msg.term)
        digests = self.replica.digest, self.lines_digest
        self.membership.on_beat(sender, msg, *digests, writing=self.is_writing)

    def on_advice(self, sender: Life, msg: Advice) -> None:
        self.read_leases.on_advice(msg)
        self.asks.on_advice(msg)

    def on_query(self, sender: Life, msg: Query) -> None:
        self._query_from = (sender.node, msg.term)

    def _try_report(self) -> None:
        """Answer a pending `Query`, once no gated write or move of a suspended range is running.

        A restarted daemon must also have caught up on the arrays that it inherited.
        """
        if self._query_from is None or self.gated or self.holds.moving:
            return
        if self.replica.catching_up:
            return
        (writer, term), self._query_from = self._query_from, None
        running = tuple(self.replica.running)
        applied = tuple(sorted(self.replica.applied.items()))
        holds = self.holds.reports()
        self.env.send(
            writer,
            Report(term, applied, running, holds, self._serial_holds, registers=self.registers),
        )

    # --- storing and applying entries ---------------------------------------------------

    def on_replicate(self, sender: Life, msg: Replicate) -> None:
        self.replica.on_replicate(sender.node, msg)
        self.election.voters_changed()

    def on_apply(self, sender: Life, msg: ApplyEntry) -> None:
        entry = msg.entry
        is_new = entry.stamp > self.replica.applied.get(entry.key, ZERO)
        if is_new and isinstance(entry.state, ArrayState):
            self.departures.before_apply(entry.state)
        self.read_leases.on_apply(sender.node, msg)

    def on_applied(self, ev: Applied) -> None:
        self.replica.on_applied(ev)
        self.block_sizes.on_applied(ev.key, ev.block_bytes)
        t = self.env.timing
        if ev.problem:
            wait_ms = min(2 * self._apply_wait_ms.get(ev.key, t.retry_min_ms), t.retry_max_ms)
            self._apply_wait_ms[ev.key] = wait_ms
            self.env.after(("apply", ev.key), wait_ms)
            self.env.notify("apply_failed", key=ev.key, why=ev.problem)
            if ev.member_lost:
                self.departures.member_lost(ArrayId(ev.key))
        else:
            self._apply_wait_ms.pop(ev.key, None)
        writer = self.known_writer()
        if writer is not None:
            self.replica.answer(writer, ev.key, self.ledger.term, ev.problem)

    def _on_applied_here(self, entry: Entry) -> None:
        if entry.key == CLUSTER_KEY:
            self.election.voters_changed()
            self.block_sizes.propose()
            if isinstance(entry.state, ClusterState):
                self._forget(entry.state.gone)
            if not self.election.is_voter and self.ledger.formed:
                self.departures.leave_all(NO_VOTER)  # a node without a vote must not write
        elif isinstance(entry.state, ArrayState):
            self.departures.state_applied(entry.state)
            self.read_leases.on_applied(entry)
            if self._spectator and self.replica.runs(entry.state):  # a former voter still runs it
                self.departures.leave(entry.state.uuid, NO_VOTER)
        if self.election.is_voter:
            self.departures.voter_again()

    def _forget(self, gone: tuple[Gone, ...]) -> None:
        """Drop all state of released arrays. An array that is adopted again starts afresh."""
        for array in self.replica.take_gone(gone):
            if self.replica.is_gone(array):
                self.departures.forget(array)
                self.keeper.forget(array)
                self.holds.left(array)

    # --- member failures and bad sectors ------------------------------------------------

    def on_member_failed(self, ev: MemberFailed) -> None:
        self.departures.member_failed(ev)
        self.keeper.failure_proposed(ev.array)

    def on_bad_sectors(self, ev: BadSectors) -> None:
        found = coarsened(ev.ranges, SUSPECT_MAX)
        if ev.device is not None:
            self.departures.bad_sectors[ev.array, ev.device] = found
            return
        change = NoteBadSectors(ev.array, found)
        allowed = self.election.is_voter and required_level(change) <= self.ledger.cluster.level
        # If the report is dropped here, a later read of these sectors repeats it.
        if allowed and len(self.asks.pending) < ASKS_MAX // 2:
            self.asks.own(change, lambda *_: None)

    # --- resync -------------------------------------------------------------------------

    def on_hold(self, sender: Life, msg: Hold) -> None:
        state = self.replica.states.get(msg.array)
        if state is not None and self.replica.runs(state):
            self.holds.on_hold(sender, msg)

    def _moves_alone(self, life: Life) -> bool:
        """Return whether `life` must move suspended ranges in turn. Assume so until it reports."""
        if life == self.me:
            return self._serial_holds
        report = self.membership.reports.get(life)
        return report is None or report.serial_holds

    def on_held(self, ev: Held) -> None:
        """Pass the result on, unless md is hung. A hung node falls silent so that it is fenced."""
        if not ev.hung:
            self.holds.on_held(ev)
            return
        why = f"md on {self.env.name} is hung ({ev.problem}); restart this host"
        self.membership.hung = self.election.broken = why
        self.env.notify("md_hangs", array=ev.array, why=why)
        if self.election.is_writer:
            self.election.stand_down(why)

    def to_pass(self, array: ArrayId, hear: Callable[[Pass], None]) -> None:
        pass_ = self.keeper.passes.get(array)
        if pass_ is not None:
            hear(pass_)

    def on_sync_reached(self, ev: SyncReached) -> None:
        self.to_pass(ev.array, lambda pass_: pass_.on_sync_reached(ev))
        self.keeper.tend_rest(ev.array)
        self.commits.on_still(ev.array)

    def on_sync_stopped(self, ev: SyncStopped) -> None:
        self.to_pass(ev.array, lambda pass_: pass_.on_sync_stopped(ev))
        self.keeper.tend_rest(ev.array)
        self.commits.on_still(ev.array)
        self.writer.tend(ev.array)

    def on_peer_up(self, ev: PeerUp) -> None:
        self.upgrade.on_peer_up(ev)
        self.membership.peer_up(ev.life, ev.name, ev.start)

    def on_peer_down(self, ev: PeerDown) -> None:
        self.membership.peer_down(ev.node)
        self.rounds.on_peer_down(ev.node)

    # --- configuration, clients and shutdown --------------------------------------------

    def _take_lines(self, lines: tuple[Line, ...], digest: str) -> None:
        self.lines, self.lines_digest = lines, digest
        self.env.sites = {line.name: line.site for line in lines if line.site}

    def on_lines(self, ev: LinesChanged) -> None:
        self._take_lines(ev.lines, ev.digest)
        self.ledger.lines_changed(ev.lines)
        self.election.lines_digest = ev.digest
        mine = next((x for x in ev.lines if x.name == self.env.name), None)
        if mine is not None:
            self._spectator = mine.spectator
            self.election.spectator = mine.spectator
        self.election.voters_changed()
        self.writer.tend()

    def _above_level(self, proposal: str, changes: tuple[Change, ...]) -> bool:
        """Refuse changes above the feature level here, as an older writer cannot decode them."""
        if why := self.upgrade.refusal(changes, self.ledger.cluster):
            self.env.emit(Answer(proposal, "refused", why))
        return bool(why)

    def on_dry_run(self, ev: Wondered) -> None:
        if not self._above_level(ev.proposal, ev.changes):
            self.asks.ask(ev.proposal, ev.changes, ev.force, dry_run=True)

    def on_asked(self, ev: Asked) -> None:
        if self._above_level(ev.proposal, (ev.change,)):
            return
        if isinstance(ev.change, StartArray):
            self.departures.assemble_asked(ev.change.array)
        elif isinstance(ev.change, StopArray) and ev.change.node in (None, self.me.node):
            self.asks.cancel_activations(ev.change)
        self.asks.ask(ev.proposal, (ev.change,), ev.force)

    def on_fenced(self, ev: Fenced) -> None:
        self.membership.on_confirmed(ev)
        self.deferred_fences.on_confirmed(ev)

    def on_fence_waits(self, ev: FenceWaits) -> None:
        self.membership.on_fence_waits(ev)
        self.deferred_fences.on_waits(ev)

    def on_fence_acked(self, ev: FenceAcked) -> None:
        """Confirm fencing for the incarnations known now, so that a later one is not affected."""
        writer = self.known_writer()
        for life in sorted(self.membership.lives_of(ev.node)):
            if self.election.is_writer:
                self.membership.vouch(life)
            elif writer is not None:
                self.env.send(writer, Vouch(self.ledger.term, life))

    def on_persist_failed(self, ev: PersistFailed) -> None:
        """Stop voting, campaigning and leading, because this node cannot persist its state."""
        why = f"cannot write the state directory of {self.env.name}: {ev.why}"
        self.election.broken = self.membership.trouble = why
        self.env.notify("state_directory_failed", why=ev.why)
        if self.election.is_writer:
            self.election.stand_down(self.election.broken)

    def on_persist_recovered(self, _: PersistRecovered) -> None:
        self.election.broken, self.membership.trouble = self.membership.hung, ""

    def on_shutdown(self, _: ShutdownAsked) -> None:
        if self.departures.shutting_down:
            return
        self.departures.shut_down()
        if self.election.is_writer:
            target = self.keeper.successor(self.ledger.cluster)
            if target is not None and self.election.ready:
                self.commits.own(HandOver(target))

    def _stay_in(self, array: ArrayId) -> int:
        state = self.ledger.array(array)
        slot = state.slot_of(self.me) if state is not None else None
        return slot.stay if slot is not None and not slot.dirty else 0

    def _be_still(self) -> bool:
        """Step down for a shutdown, and return whether all gated writes and syncs have ended."""
        self.election.broken = STOPS
        if self.election.is_writer:
            self.election.stand_down(STOPS)
        return not self.gated

    # --- status -------------------------------------------------------------------------

    @property
    def is_writing(self) -> bool:
        """Whether a write that has passed this node's write gate may still land."""
        return bool(self.gated) or self.env.has_metadata_write()

    @property
    def role(self) -> str:
        spectator = self._spectator and not self.election.is_voter
        return "spectator" if spectator else str(self.election.role)

    def view(self) -> NodeView:
        return view_of(self)


def _rejects_writer(msg: Message) -> bool:
    """Return whether `msg`, given a higher term, shows that its sender rejects this writer."""
    return isinstance(msg, BeatAck)
