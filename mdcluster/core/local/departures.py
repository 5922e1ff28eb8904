"""Local member failures, leaving an array, and the daemon's clean shutdown.

Member failures:

* A failure that md reports is proposed until it is committed, across changes of the writer.
* If other nodes can use the member, this node may have to leave the array instead.
* The last good member is never failed. Its writes fail, or the node leaves if md set it faulty.
* The node stays if the last copy only refuses some requests, or if its error gate pauses its I/O.
* The node leaves if a commit leaves some data only on a member that md has already dropped here.
  That member has every acknowledged write, since the writes that it missed are blocked and fail.
* An overwritten member is failed if an intact member has its data. Otherwise it is only reported.
* If another cluster has adopted a member, the node leaves the array. It fails no member, because
  the array would then continue with outdated data.

Leaving an array:

* The node stops the array first, and then proposes its departure until that is committed. Its
  bitmap slot becomes dirty unless every write had finished.
* The node stays out until --assemble or a daemon restart. `Rejoin` lists the exceptions.
* If the node prepares a cluster-wide stop and its writes did not end cleanly, it refuses and leaves
  instead. A committed stop would drop the resync that the members need.
* The departure waits until the services of a failover are down (`services.py`).
* An array that lists this incarnation, but is not running when the daemon starts, has crashed.
* A departure that is uncommitted at exit is saved as a `LeaveRecord`. Other nodes may act on that
  record at any later time, so this node never runs the array again without a new join.

Shutdown:

* If arrays outlive the daemon, those in use keep running. A missed commit may list this node in any
  array, even an unknown one, so the daemon exits only once a writer finds that it has caught up.
* The node also leaves arrays that it has only prepared to join, after any commit that adds it.
* The daemon exits after `SHUTDOWN_TIMEOUT_MS`, or up to `SHUTDOWN_OVERTIME_MS` later if md or a
  writer is still at work on a departure, since it cannot always store a leave record.
* A refused departure is proposed again to a later writer, which may recover an array's creation.
"""

from collections.abc import Callable, Iterable, Iterator
from enum import Enum, auto
from typing import NamedTuple

from mdcluster.core import events
from mdcluster.core.effects import LeaveArray, ShutdownComplete
from mdcluster.core.env import Env
from mdcluster.core.local.proposer import Proposer
from mdcluster.core.local.replica import Replica
from mdcluster.core.local.suspensions import Suspensions
from mdcluster.core.model.array import ArrayState, LeaveRecord, MemberState
from mdcluster.core.model.changes import EndIncarnation, FailMember, FailureKind, RemoveRunningNode
from mdcluster.core.model.cures import Hint, mdcadm, start_arguments
from mdcluster.core.model.foreign_writes import ForeignWrite
from mdcluster.core.model.ids import ARRAYS_MAX, ARRAYS_PER_MESSAGE_MAX, ArrayId, DeviceId
from mdcluster.core.model.ranges import Ranges
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.model.waits import Wait, WaitCause
from mdcluster.core.rules.copies import overwritten
from mdcluster.core.rules.data_loss import is_dispensable
from mdcluster.core.rules.geometry import survives_without

FAILURE_RETRY_TIMER = "failed"
DEPARTURE_RETRY_TIMER = "left"
SHUTDOWN_TIMER = "shutdown"

NO_VOTER = "this node is no longer a voter"
SHUTTING_DOWN = "this node is shutting down"

DAEMON_STOPPING = "the daemon is stopping"

NOT_RUNNING = "the array was not running when the daemon started"
STOPPED_BEFORE = "the previous daemon stopped the array"
UNCLEAN_STOP = "a write may have reached only some members, so a resync is needed"
LAST_COPY_LOST = "a member failed on this node just as it became the last good member"

IO_ERROR_SHOWN_FOR_MS = 60_000

SHUTDOWN_TIMEOUT_MS = 3_000
"""How long a clean shutdown may take before the process exits anyway."""
SHUTDOWN_OVERTIME_MS = 15_000
"""How much longer a slow departure from a kernel array may delay that exit."""
_OVERTIME_POLL_MS = 250


def shutdown_extra_ms(arrays: int) -> int:
    """Return the extra shutdown time of a large cluster, where each array needs its own commit."""
    return 50 * max(arrays - ARRAYS_PER_MESSAGE_MAX, 0)


class Rejoin(Enum):
    """When a node may run an array again, once its departure is committed."""

    ON_REQUEST = auto()
    AT_ONCE = auto()
    IF_STOPPED_EVERYWHERE = auto()  # if others still run the array, this node is likely at fault
    WITH_VOTE = auto()  # when this node is a voter again


class _RefusedDeparture(NamedTuple):
    term: int
    join_epoch: int
    clean: bool


class Departures:
    """Proposes this node's member failures and departures from arrays until they are committed."""

    def __init__(
        self,
        env: Env,
        replica: Replica,
        suspensions: Suspensions,
        proposer: Proposer,
        *,
        quiesce: Callable[[], bool],
        join_epoch_in: Callable[[ArrayId], int],
        arrays_outlive_daemon: bool,
        may_lack_commits: bool = False,
        term: Callable[[], int] = lambda: 0,
        has_services: Callable[[ArrayId], bool] = lambda _: False,
        leave_records: Iterable[LeaveRecord] = (),  # uncommitted stops by past daemons
    ) -> None:
        """`quiesce` stops all resync I/O and returns whether it has ended. `join_epoch_in` returns
        the number of this node's current join of an array, or 0. `may_lack_commits` means that a
        commit unknown to this daemon may list this incarnation as running an array."""
        self._env = env
        self._quiesce = quiesce
        self._term = term
        self._join_epoch_in = join_epoch_in
        self._arrays_outlive_daemon = arrays_outlive_daemon
        self.may_lack_commits = may_lack_commits
        self.kept_running: dict[ArrayId, str] = {}  # arrays that keep running at shutdown, and why
        self._replica = replica
        self._suspensions = suspensions
        self._proposer = proposer
        self.left: dict[ArrayId, str] = {}  # arrays that this node stays out of, and why
        self._rejoin_policies: dict[ArrayId, Rejoin] = {}
        self.leaving: set[ArrayId] = set()  # arrays that md is stopping
        # Arrays for which a commit has confirmed that this node no longer runs them.
        self._departure_committed: set[ArrayId] = set()
        self._adopted_elsewhere: set[ArrayId] = set()  # another cluster has adopted a member
        self._prepared: dict[ArrayId, None] = {}  # arrays prepared for a join, oldest first
        self._unconfirmed_leaves: dict[ArrayId, LeaveRecord] = {}
        self._refused_departures: dict[ArrayId, _RefusedDeparture] = {}
        self.leave_records = {one.array: one for one in leave_records if one.incarnation == env.me}
        # For each array, the last I/O request that a member rejected, and the time in ms.
        self._last_io_errors: dict[ArrayId, tuple[events.MemberFailed, int]] = {}
        self._overwritten: dict[ArrayId, dict[DeviceId, ForeignWrite]] = {}
        self.bad_sectors: dict[tuple[ArrayId, DeviceId], Ranges] = {}  # for a member's `FailMember`
        self.shutting_down = False
        self._overtime_left_ms = SHUTDOWN_OVERTIME_MS if arrays_outlive_daemon else 0
        self._has_services = has_services
        self._held_departures: dict[ArrayId, tuple[int, bool]] = {}  # `join_epoch` and `clean`

    # --- local member failures --------------------------------------------------------------

    def member_failed(self, ev: events.MemberFailed) -> None:
        if not self._replica.is_blocking(ev.array, ev.device):
            # An unanswered proposal may be from before a re-add, and the writer runs no ID twice.
            self._proposer.renew(
                lambda x: isinstance(x, FailMember) and (x.array, x.device) == (ev.array, ev.device)
            )
        self._replica.note_failed(ev.array, ev.device)
        self._env.notify("member_failed", array=ev.array, device=ev.device, why=ev.why)
        if ev.kind is FailureKind.REFUSED:
            self._last_io_errors[ev.array] = ev, self._env.now_ms
        self.propose_failure(ev.array, ev.device, ev.why, ev.kind)

    def members_overwritten(self, ev: events.MembersOverwritten) -> None:
        """Propose to fail overwritten members. The event repeats, so a refusal needs no retry."""
        known, state = self._overwritten.pop(ev.array, {}), self._replica.newest_state(ev.array)
        if (
            state is None
            or self._env.me not in state.running
            or ev.array in self._adopted_elsewhere
        ):
            return
        found = {
            device: one
            for device, one in ev.verdicts().items()
            if state.member(device) in state.writable
        }
        if found:
            self._overwritten[ev.array] = found
        for device, write in found.items():
            if is_dispensable(state, device, found):
                if device not in known:
                    self._env.notify("member_failed", array=ev.array, device=device, why=write.text)
                failure = FailMember(ev.array, device, write.text, rewritten=True, io_error=True)
                self._proposer.propose_internal(failure, lambda *_: None)

    def propose_failure(
        self, array: ArrayId, device: DeviceId, why: str, kind: FailureKind = FailureKind.NONE
    ) -> None:
        """Propose to fail a member. One with possibly wrong data fails even if peers reach it."""
        if array in self._adopted_elsewhere:
            return
        seen_by = (
            None
            if kind in (FailureKind.MISSED_WRITES, FailureKind.REWRITTEN)
            else self._env.me.node
        )
        rewritten, unreachable = kind is FailureKind.REWRITTEN, kind is FailureKind.UNREACHABLE
        found = self.bad_sectors.pop((array, device), ())
        change = FailMember(
            array, device, why, seen_by, rewritten, True, unreachable, bad_sectors=found
        )

        def outcome(refusal: Refusal | None) -> None:
            if refusal:
                self._on_fail_member_refused(change, kind, refusal)

        self._proposer.propose_internal(change, outcome)

    def _on_fail_member_refused(
        self, change: FailMember, kind: FailureKind, refusal: Refusal
    ) -> None:
        array, device = change.array, change.device
        retry_timer = (FAILURE_RETRY_TIMER, array, device, change.why, kind.value)
        # md cannot apply a state that needs a member which it has dropped for missing writes.
        missed_writes = kind is FailureKind.MISSED_WRITES
        state = (
            self._replica.newest_state(array) if missed_writes else self._replica.states.get(array)
        )
        member = state.member(device) if state else None
        if array in self._replica.arrays_catching_up and not missed_writes:
            self._env.set_timer_in(retry_timer, self._env.timing.retry_max_ms)
            return
        if state is None or member is None or member.state is MemberState.FAULTY:
            return
        if array in self.left and self._rejoin_policies.get(array) is Rejoin.IF_STOPPED_EVERYWHERE:
            return  # the node is already leaving the array because of this failure
        newest = self._replica.newest_state(array) or state
        # A refusal may also mean that this is the last good member, unknown to this node so far.
        by_policy = self._env.config.local_fault == "leave" and survives_without(newest, device)
        stays = kind in (FailureKind.UNREACHABLE, FailureKind.REFUSED) and not by_policy
        if refusal.code == Code.LEAVE_ARRAY and not stays:
            self.leave(array, refusal.text)
        elif survives_without(state, device):
            self._env.set_timer_in(retry_timer, self._env.timing.retry_max_ms)
        elif missed_writes:
            self.leave(array, f"md on this host set the last good member faulty: {change.why}")
        else:
            self._replica.fail_blocked_writes(array, device)

    def leave_if_last_copy_lost(self, array: ArrayId) -> None:
        """Leave the array if a commit needs data that is only on members that md dropped here."""
        if array not in self.left and self._replica.lacks_last_copy(array):
            self._env.timers.cancel_all(FAILURE_RETRY_TIMER, array)  # a retry could undo a rejoin
            self.leave(array, LAST_COPY_LOST, rejoin=Rejoin.IF_STOPPED_EVERYWHERE)

    # --- leaving an array -------------------------------------------------------------------

    def stopped_uncleanly(self, ev: events.StoppedUncleanly) -> None:
        if ev.array not in self.left:
            self.leave(ev.array, UNCLEAN_STOP, rejoin=Rejoin.AT_ONCE)

    def on_adopted_elsewhere(self, ev: events.AdoptedElsewhere) -> None:
        state = self._replica.newest_state(ev.array)
        listed = state is not None and self._env.me in state.running
        if ev.array in self._replica.running or (listed and ev.array not in self.left):
            self._adopted_elsewhere.add(ev.array)
            self.leave(ev.array, ev.why)

    def leave(
        self, array: ArrayId, why: str, *, force: bool = True, rejoin: Rejoin = Rejoin.ON_REQUEST
    ) -> None:
        """Stop the array on this node, even if half started. `rejoin` says when to run it again."""
        self.left[array], self._rejoin_policies[array] = why, rejoin
        self._departure_committed.discard(array)
        if array not in self.leaving:
            self._env.notify("array_left", array=array, why=why)
            self._stop_array(array, force=force)

    def _stop_array(self, array: ArrayId, *, force: bool) -> None:
        self.leaving.add(array)
        self._replica.on_stopping(array, may_stay=not force)
        self._env.emit(LeaveArray(array, force))

    def still_runs(self, array: ArrayId) -> bool:
        """Return whether md may still run the array here, regardless of later commits."""
        applied = self._replica.states.get(array)
        runs = applied is not None and self._replica.runs(applied)
        return runs or array in self._replica.inherited

    def leave_all(self, why: str, *, rejoin: Rejoin = Rejoin.ON_REQUEST) -> None:
        for array in self._replica.running:
            self.leave(array, why, rejoin=rejoin)

    def report_crashed_array(self, array: ArrayId) -> None:
        """Propose an unclean departure from an array that lists this node but is not running."""
        self.left[array], self._rejoin_policies[array] = NOT_RUNNING, Rejoin.AT_ONCE
        self._env.notify("array_not_running", array=array, why=NOT_RUNNING)
        self.propose_departure(array, self._join_epoch_in(array), clean=False)

    def honour_leave_record(self, state: ArrayState) -> None:
        """Stay out of an array that an earlier daemon stopped, if `state` still lists this node.
        The check at start-up misses such an array if its stored entry is newer and uncommitted."""
        record = self.leave_records.get(state.uuid)
        if record is not None and record.applies_to(state) and state.uuid not in self.left:
            self.left[state.uuid], self._rejoin_policies[state.uuid] = (
                STOPPED_BEFORE,
                Rejoin.AT_ONCE,
            )
            self._departure_committed.discard(state.uuid)
            self.propose_departure(state.uuid, record.join_epoch, clean=record.clean)

    def array_left(self, ev: events.ArrayLeft) -> None:
        clean = ev.clean and not self._replica.failures_pending(ev.array)
        me, applied = self._env.me, self._replica.states.get(ev.array)
        # Use the applied state's `join_epoch`, since the number of an uncommitted join may recur.
        if applied is not None and me in applied.running and (slot := applied.slot_of(me)):
            self._unconfirmed_leaves[ev.array] = LeaveRecord(ev.array, me, slot.join_epoch, clean)
        self._suspensions.on_array_stopped(ev.array)
        self._adopted_elsewhere.discard(ev.array)
        self.kept_running.pop(ev.array, None)
        self._replica.on_stopped(ev.array)
        self.leaving.discard(ev.array)
        # If a released array has been prepared since its release, it is being adopted again.
        if ev.array in self._prepared or not self._replica.is_released(ev.array):
            self.propose_departure(ev.array, self._join_epoch_in(ev.array), clean=clean)

    def array_in_use(self, ev: events.ArrayInUse) -> None:
        """Cancel the departure from an array that is in use, so that it outlives the daemon."""
        self.leaving.discard(ev.array)
        self.left.pop(ev.array, None)
        self._rejoin_policies.pop(ev.array, None)
        self.kept_running[ev.array] = ev.why
        self._replica.on_stop_cancelled(ev.array)
        self._env.notify("array_kept", array=ev.array, why=ev.why)

    def propose_departure(self, array: ArrayId, join_epoch: int, *, clean: bool) -> None:
        """Propose this node's departure from the array until it commits, since peers wait for it.
        `join_epoch` numbers this node's joins, so that a late proposal cannot end a later join."""

        def outcome(refusal: Refusal | None) -> None:
            settled = array in self._departure_committed or self._replica.is_released(array)
            if settled:
                self._unconfirmed_leaves.pop(array, None)
            if refusal and not settled:
                key = (DEPARTURE_RETRY_TIMER, array, str(join_epoch), "clean" if clean else "dirty")
                self._env.set_timer_in(key, self._env.timing.retry_max_ms)
                self._refused_departures[array] = _RefusedDeparture(self._term(), join_epoch, clean)

        self._refused_departures.pop(array, None)
        if self._has_services(array):
            self._held_departures[array] = join_epoch, clean
            return
        change = RemoveRunningNode if clean else EndIncarnation
        self._proposer.propose_internal(change(array, self._env.me, join_epoch), outcome)

    def _is_proposing_departure(self, array: ArrayId) -> bool:
        return self._proposer.has_pending(
            lambda change: (
                isinstance(change, RemoveRunningNode | EndIncarnation)
                and (change.array, change.incarnation) == (array, self._env.me)
            )
        )

    def propose_held_departures(self) -> None:
        held, self._held_departures = self._held_departures, {}
        for array, (join_epoch, clean) in held.items():
            self.propose_departure(array, join_epoch, clean=clean)

    def state_applied(self, state: ArrayState) -> None:
        if self._env.me not in state.running:
            self._departure_committed.add(state.uuid)
            self._overwritten.pop(state.uuid, None)
            # Until the writer answers, it may lack this node's word that it has applied the commit.
            if not self._is_proposing_departure(state.uuid):
                self._unconfirmed_leaves.pop(state.uuid, None)
            self.kept_running.pop(state.uuid, None)
            rejoin = self._rejoin_policies.get(state.uuid)
            if rejoin is Rejoin.AT_ONCE or (
                rejoin is Rejoin.IF_STOPPED_EVERYWHERE and not state.running
            ):
                del self._rejoin_policies[state.uuid]
                self.left.pop(state.uuid, None)  # this node may now join the array again

    def on_vote_restored(self) -> None:
        for array, rejoin in list(self._rejoin_policies.items()):
            if rejoin is Rejoin.WITH_VOTE and array in self._departure_committed:
                del self._rejoin_policies[array]
                self.left.pop(array, None)

    def forget(self, array: ArrayId) -> None:
        self.left.pop(array, None)
        self._rejoin_policies.pop(array, None)
        self._departure_committed.discard(array)
        self._unconfirmed_leaves.pop(array, None)
        self._last_io_errors.pop(array, None)
        self._overwritten.pop(array, None)
        self._prepared.pop(array, None)

    def on_assemble_requested(self, array: ArrayId) -> None:
        if array in self._departure_committed:
            self.left.pop(array, None)
            self._rejoin_policies.pop(array, None)

    def waiting(self) -> list[Wait]:
        recent_errors = (
            x
            for x in self._last_io_errors.values()
            if self._env.now_ms < x[1] + IO_ERROR_SHOWN_FOR_MS
        )
        return [
            *(self._departure_wait(array, why) for array, why in self.left.items()),
            *(self._io_error_wait(ev) for ev, _ in recent_errors),
            *self._overwritten_member_waits(),
        ]

    def _overwritten_member_waits(self) -> Iterator[Wait]:
        for array, found in self._overwritten.items():
            state = self._replica.newest_state(array)
            for device, write in found.items():
                if state is not None and not is_dispensable(state, device, found):
                    text = f"a member may return wrong data, and has no intact copy: {write.text}"
                    ends = overwritten.advice(state, device, write.kind)
                    yield Wait(array, WaitCause.MEMBER, text, (device,), ends)

    def _io_error_wait(self, ev: events.MemberFailed) -> Wait:
        text = f"requests fail on {self._env.name}: the last copy refuses them ({ev.why})"
        ends = (
            "none has failed for a minute; check the disk for a full thin pool or write protection"
        )
        return Wait(ev.array, WaitCause.IO_ERROR, text, (ev.device,), ends)

    def _departure_wait(self, array: ArrayId, why: str) -> Wait:
        me = (self._env.name,)
        if array in self.leaving:
            ends = "all I/O to the members has finished and the array is closed on this node"
            return Wait(array, WaitCause.LEAVING, f"stopping on this node: {why}", me, ends)
        if array not in self._departure_committed:
            ends = "the cluster has committed the local stop"
            return Wait(array, WaitCause.LEAVING, f"stopped on this node: {why}", me, ends)
        state = self._replica.newest_state(array)
        start = (
            start_arguments(state.name, exclusive=state.exclusive)
            if state
            else ("--assemble", array)
        )
        ends = Hint("you run ", mdcadm(*start, node=self._env.name), ", or its daemon restarts")
        return Wait(array, WaitCause.LEFT, f"this node left the array: {why}", me, ends)

    # --- clean shutdown ---------------------------------------------------------------------

    def note_join_prepared(self, array: ArrayId) -> None:
        """Note that this node has offered to run the array, so a commit may list it."""
        self._prepared.pop(array, None)
        self._prepared[array] = None
        if len(self._prepared) > ARRAYS_MAX:
            del self._prepared[next(iter(self._prepared))]

    def shut_down(self) -> None:
        self.shutting_down = True
        for array in self._replica.inherited:
            self.kept_running[array] = "this daemon has not yet applied the array's latest state"
        running = self._replica.running
        self._env.set_timer_in(
            (SHUTDOWN_TIMER,), SHUTDOWN_TIMEOUT_MS + shutdown_extra_ms(len(running))
        )
        for array in self._prepared:
            if array not in running and array not in self.left:
                self.left[array] = DAEMON_STOPPING
                # Stop the array although it is not running yet: md may be starting it right now.
                self._stop_array(array, force=not self._arrays_outlive_daemon)

    def on_shutdown_timer(self, *, is_restart: bool) -> None:
        """An announced restart need not wait, since the next daemon finishes the departures."""
        if not is_restart and self._overtime_left_ms > 0 and self._is_departure_under_way():
            self._overtime_left_ms -= _OVERTIME_POLL_MS
            self._env.set_timer_in((SHUTDOWN_TIMER,), _OVERTIME_POLL_MS)
        else:
            self._complete_shutdown()

    def _is_departure_under_way(self) -> bool:
        # The writer may not answer for long if these commits wait for a node that has died.
        applied = self._unconfirmed_leaves.keys() & self._departure_committed
        is_proposed = any(map(self._is_proposing_departure, self.left.keys() - applied))
        return bool(self.leaving) or (is_proposed and self._proposer.has_writer)

    def _complete_shutdown(self) -> None:
        records = self._unconfirmed_leaves.values()
        left = tuple(record for record in records if not self._has_services(record.array))
        self._env.emit(ShutdownComplete(self._arrays_left_running(), left))

    def _arrays_left_running(self) -> tuple[ArrayId, ...]:
        here = (
            (*self._replica.running, *self.kept_running, *self.leaving)
            if self._arrays_outlive_daemon
            else ()
        )
        return tuple(sorted(self._replica.inherited.union(here)))

    def _repeat_departures_refused_earlier(self) -> None:
        for array, refused in list(self._refused_departures.items()):
            if refused.term < self._term():
                self.propose_departure(array, refused.join_epoch, clean=refused.clean)

    def continue_shutdown(self) -> None:
        """Continue a shutdown. Call this only while the writer role is not being transferred."""
        if not self.shutting_down or self._env.timers.at_ms((SHUTDOWN_TIMER,)) is None:
            return
        if self._arrays_outlive_daemon:
            for array in filter(self._has_services, self._replica.running):
                self.kept_running.setdefault(array, "the services of its failover are running")
        to_leave = [
            state.uuid
            for key, state in self._replica.states.items()
            if key not in self.leaving
            and key not in self.kept_running
            and self._replica.runs(state)
        ]
        for array in to_leave:
            self.leave(array, DAEMON_STOPPING, force=not self._arrays_outlive_daemon)
        self._repeat_departures_refused_earlier()
        if (
            to_leave
            or self.leaving
            or self._held_departures
            or self._proposer.pending
            or (self.kept_running and not self._quiesce())
        ):
            return
        if self._arrays_outlive_daemon and self.may_lack_commits:
            return
        self._env.timers.cancel((SHUTDOWN_TIMER,))
        self._complete_shutdown()
