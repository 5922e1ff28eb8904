"""What this node cannot keep up: members that fail here, arrays it leaves, its orderly stop.

Rules of this file:

* a failure that md reports here is proposed until it is committed, whatever becomes of writers;
* if the others can use the member, the node may have to leave the array instead; the last good
  member never goes: then its writes fail, or, if its md has set it faulty by itself, it leaves;
* if a commit leaves some data only on a member that md has already dropped here, the node leaves.
  That member has every acknowledged write: those that it missed here are still held, and now fail;
* a node whose error gate holds the I/O of an unreachable last copy stays, and waits for it;
  so does one whose last copy only refuses some requests;
* a member that someone else has overwritten is failed if its data is on an intact one. Otherwise it
  stays in use, and is reported;
* an array with a member that another cluster has adopted is left, and none of its members is
  failed for that: it would go on with outdated data;
* an array is left by stopping it first; only then is it proposed that this life has left
  (with bits left behind unless every write was finished), again until it is committed;
* what was left is not run again before an administrator says so, or the daemon restarts; the
  exceptions are in `Rejoin`;
* a prepared stop that turns out unclean is refused, and the node leaves: a committed stop would
  drop the resync that the members need;
* an array that a commit lists for this life, but that its md does not run when the daemon
  starts, was stopped nobody knows how: this life ends in it, with bits left behind;
* a departure that is not committed when the daemon exits becomes a leave record. Others may
  believe that at any later time, so the array is never run in that stay again;
* where arrays outlive the daemon, its orderly stop leaves those in use running;
* there, a new daemon may be listed by a commit that it has missed, even of an array that it has
  never stored. So its stop waits until a writer finds it caught up;
* a node that stops takes back what it has prepared to run: behind the commit that lists it.
"""

from collections.abc import Callable, Iterator
from enum import Enum, auto

from mdcluster.core.cures import DEVICE, Hint, mdcadm, to_start, to_stop
from mdcluster.core.effects import LeaveArray, Stopped
from mdcluster.core.env import Env
from mdcluster.core.events import (
    ArrayAdopted,
    ArrayKept,
    ArrayLeft,
    MemberFailed,
    MembersOverwritten,
    StoppedUncleanly,
)
from mdcluster.core.local.asks import Asks
from mdcluster.core.local.holds import Holds
from mdcluster.core.local.replica import Replica
from mdcluster.core.model import (
    ARRAYS_MAX,
    SMALL_ARRAYS_MAX,
    ArrayId,
    ArrayState,
    DeviceId,
    Doubt,
    EndLife,
    FailMember,
    LeaveRecord,
    LeaveRunner,
    MemberState,
)
from mdcluster.core.ranges import Ranges
from mdcluster.core.reasons import Code, reason_of
from mdcluster.core.rules.geometry import survives_without
from mdcluster.core.rules.loss import is_dispensable
from mdcluster.core.waits import Cause, Wait

FAILED_TIMER = "failed"
LEFT_TIMER = "left"
SHUTDOWN_TIMER = "shutdown"

NO_VOTER = "this node is no longer a voter"
SHUTTING_DOWN = "this node is shutting down"

STOPS = "the daemon is stopping"

NOT_RUNNING = "the array was not running when the daemon started"
STOPPED_BEFORE = "the previous daemon stopped the array"
UNCLEAN_STOP = "a write may have reached only some members, so a resync is needed"
LAST_COPY_LOST = "a member failed on this node just as it became the last good member"

REFUSAL_SHOWN_MS = 60_000

SHUTDOWN_MS = 3_000
"""How long an orderly stop may take before the process just ends (its lock then tells)."""


def shutdown_extra_ms(arrays: int) -> int:
    """A large cluster gets longer: leaving takes one commit per array."""
    return 50 * max(arrays - SMALL_ARRAYS_MAX, 0)


class Rejoin(Enum):
    """When a node may run an array again, once its departure is committed."""

    ON_REQUEST = auto()
    AT_ONCE = auto()
    IF_NOBODY_RUNS = auto()  # if others can use the last copy, the fault is likely this node's


class Departures:
    """One node's failures and farewells."""

    def __init__(
        self,
        env: Env,
        replica: Replica,
        holds: Holds,
        asks: Asks,
        *,
        still: Callable[[], bool],
        stay: Callable[[ArrayId], int],
        outlives: bool,
        behind: bool = False,
    ) -> None:
        """still: copy no more; whether all that was under way has ended. stay: that of this life,
        as far as is known here (0: none). outlives: md's arrays. behind: an earlier daemon may
        have prepared an array for this life."""
        self._env = env
        self._still = still
        self._stay = stay
        self._outlives = outlives
        self.behind = behind
        self.kept: dict[ArrayId, str] = {}  # in use when the daemon was to stop: by whom
        self._replica = replica
        self._holds = holds
        self._asks = asks
        self.left: dict[ArrayId, str] = {}  # and why
        self._rejoin: dict[ArrayId, Rejoin] = {}
        self._leaving: set[ArrayId] = set()  # md is stopping them
        self._unlisted: set[ArrayId] = set()  # left, and a commit says so
        self._adopted: set[ArrayId] = set()  # being left because of another cluster
        self._prepared: dict[ArrayId, None] = {}  # a commit may list this life, latest last
        self._uncommitted: dict[ArrayId, LeaveRecord] = {}
        self.recorded: dict[ArrayId, LeaveRecord] = {}  # by earlier daemons of this life
        self._refusals: dict[ArrayId, tuple[MemberFailed, int]] = {}  # the latest, and when
        self._overwritten: dict[ArrayId, dict[DeviceId, str]] = {}  # with the evidence
        self.bad_sectors: dict[tuple[ArrayId, DeviceId], Ranges] = {}  # for the next failure
        self.may_record: Callable[[], bool] = lambda: False
        self.shutting_down = False
        self.local_fault = "fail"  # this node's `[policy] local_fault`

    # --- members that fail here -------------------------------------------------------------

    def member_failed(self, ev: MemberFailed) -> None:
        self._replica.note_failed(ev.array, ev.device)
        self._env.notify("member_failed", array=ev.array, device=ev.device, why=ev.why)
        if ev.doubt is Doubt.REFUSED:
            self._refusals[ev.array] = ev, self._env.now_ms
        self.propose_failure(ev.array, ev.device, ev.why, ev.doubt)

    def members_overwritten(self, ev: MembersOverwritten) -> None:
        """The report is repeated for as long as it holds, so a refusal needs no retry."""
        known, state = self._overwritten.pop(ev.array, {}), self._replica.newest(ev.array)
        if state is None or self._env.me not in state.running or ev.array in self._adopted:
            return
        found = {
            device: why for device, why in ev.members if state.member(device) in state.writable
        }
        if found:
            self._overwritten[ev.array] = found
        for device, why in found.items():
            if is_dispensable(state, device, found):
                if device not in known:
                    self._env.notify("member_failed", array=ev.array, device=device, why=why)
                failure = FailMember(ev.array, device, why, rewritten=True, io_error=True)
                self._asks.own(failure, lambda *_: None)

    def propose_failure(
        self, array: ArrayId, device: DeviceId, why: str, doubt: Doubt = Doubt.NONE
    ) -> None:
        """One in doubt goes whatever others say of it: they may read what is wrong."""
        if array in self._adopted:
            return
        seen_by = None if doubt in (Doubt.MISSED, Doubt.REWRITTEN) else self._env.me.node
        rewritten, unreachable = doubt is Doubt.REWRITTEN, doubt is Doubt.UNREACHABLE
        found = self.bad_sectors.pop((array, device), ())
        change = FailMember(
            array, device, why, seen_by, rewritten, True, unreachable, bad_sectors=found
        )

        def outcome(state: str, text: str) -> None:
            if state == "refused":
                self._on_refused(change, doubt, text)

        self._asks.own(change, outcome)

    def _on_refused(self, change: FailMember, doubt: Doubt, refusal: str) -> None:
        """Leave the array, let the writes fail (the last good member), or propose it again."""
        array, device = change.array, change.device
        again = (FAILED_TIMER, array, device, change.why, doubt.value)
        useless = doubt is Doubt.MISSED  # md has set it faulty, so no later state can be applied
        state = self._replica.newest(array) if useless else self._replica.states.get(array)
        member = state.member(device) if state else None
        if array in self._replica.catching_up and not useless:
            self._env.after(again, self._env.timing.retry_max_ms)
            return
        if state is None or member is None or member.state is MemberState.FAULTY:
            return
        if array in self.left and self._rejoin.get(array) is Rejoin.IF_NOBODY_RUNS:
            return  # it is being left for this failure already
        newest = self._replica.newest(array) or state
        # The writer may know that it is the last copy before this node does.
        by_policy = self.local_fault == "leave" and survives_without(newest, device)
        stays = doubt in (Doubt.UNREACHABLE, Doubt.REFUSED) and not by_policy
        if reason_of(refusal).code == Code.LEAVE_ARRAY and not stays:
            self.leave(array, refusal)
        elif survives_without(state, device):
            self._env.after(again, self._env.timing.retry_max_ms)
        elif useless:
            self.leave(array, f"md on this host set the last good member faulty: {change.why}")
        else:
            self._replica.give_up(array, device)

    def member_lost(self, array: ArrayId) -> None:
        """An apply needs a member that md has dropped. Unless that one can be failed, no retry and
        no later commit will help."""
        if array not in self.left and self._replica.lacks_last_copy(array):
            self._env.timers.cancel_all(FAILED_TIMER, array)  # a retry could end the next stay
            self.leave(array, LAST_COPY_LOST, rejoin=Rejoin.IF_NOBODY_RUNS)

    # --- arrays that are left ---------------------------------------------------------------

    def stopped_uncleanly(self, ev: StoppedUncleanly) -> None:
        if ev.array not in self.left:
            self.leave(ev.array, UNCLEAN_STOP, rejoin=Rejoin.AT_ONCE)

    def array_adopted(self, ev: ArrayAdopted) -> None:
        state = self._replica.newest(ev.array)
        listed = state is not None and self._env.me in state.running
        if ev.array in self._replica.running or (listed and ev.array not in self.left):
            self._adopted.add(ev.array)
            self.leave(ev.array, ev.why)

    def leave(
        self, array: ArrayId, why: str, *, force: bool = True, rejoin: Rejoin = Rejoin.ON_REQUEST
    ) -> None:
        """Stop an array here (it may never have got as far as running), and stay out of it."""
        self.left[array], self._rejoin[array] = why, rejoin
        self._unlisted.discard(array)
        if array not in self._leaving:
            self._env.notify("array_left", array=array, why=why)
            self._stop(array, force=force)

    def _stop(self, array: ArrayId, *, force: bool) -> None:
        self._leaving.add(array)
        self._replica.leaving(array)
        self._env.emit(LeaveArray(array, force))

    def still_runs(self, array: ArrayId) -> bool:
        """Whether md may run it here, whatever has been committed since."""
        applied = self._replica.states.get(array)
        runs = applied is not None and self._replica.runs(applied)
        return runs or array in self._replica.inherited

    def leave_all(self, why: str) -> None:
        for array in self._replica.running:
            self.leave(array, why)

    def not_running(self, array: ArrayId) -> None:
        """Listed, but md does not run it: whether every write was finished nobody knows."""
        self.left[array], self._rejoin[array] = NOT_RUNNING, Rejoin.AT_ONCE
        self._env.notify("array_not_running", array=array, why=NOT_RUNNING)
        self.propose_left(array, self._stay(array), clean=False)

    def before_apply(self, state: ArrayState) -> None:
        """The journal may hold a newer, uncommitted entry, so the start has not noticed this."""
        record = self.recorded.get(state.uuid)
        if record is not None and record.is_about(state) and state.uuid not in self.left:
            self.left[state.uuid], self._rejoin[state.uuid] = STOPPED_BEFORE, Rejoin.AT_ONCE
            self._unlisted.discard(state.uuid)
            self.propose_left(state.uuid, record.stay, clean=record.clean)

    def array_left(self, ev: ArrayLeft) -> None:
        clean = ev.clean and not self._replica.failures_pending(ev.array)
        me, applied = self._env.me, self._replica.states.get(ev.array)
        # Only an applied stay is unique: the number of an uncommitted one may be given out again.
        if applied is not None and me in applied.running and (slot := applied.slot_of(me)):
            self._uncommitted[ev.array] = LeaveRecord(ev.array, me, slot.stay, clean)
        self._holds.left(ev.array)
        self._adopted.discard(ev.array)
        self.kept.pop(ev.array, None)
        self._replica.left(ev.array)
        self._leaving.discard(ev.array)
        # A released array that has been prepared since is being adopted again.
        if ev.array in self._prepared or not self._replica.is_gone(ev.array):
            self.propose_left(ev.array, self._stay(ev.array), clean=clean)

    def array_kept(self, ev: ArrayKept) -> None:
        """It is in use, and outlives this daemon."""
        self._leaving.discard(ev.array)
        self.left.pop(ev.array, None)
        self.kept[ev.array] = ev.why
        self._replica.kept(ev.array)
        self._env.notify("array_kept", array=ev.array, why=ev.why)

    def propose_left(self, array: ArrayId, stay: int, *, clean: bool) -> None:
        """Until it is committed, the others wait for this node in this array.

        It may have been known to others already, and this life may run it again when they hear.
        """

        def outcome(state: str, text: str) -> None:
            settled = array in self._unlisted or self._replica.is_gone(array)
            if state == "refused" and not settled:
                key = (LEFT_TIMER, array, str(stay), "clean" if clean else "dirty")
                self._env.after(key, self._env.timing.retry_max_ms)

        change = LeaveRunner if clean else EndLife
        self._asks.own(change(array, self._env.me, stay), outcome)

    def state_applied(self, state: ArrayState) -> None:
        if self._env.me not in state.running:
            self._unlisted.add(state.uuid)
            self._overwritten.pop(state.uuid, None)
            self._uncommitted.pop(state.uuid, None)
            self.kept.pop(state.uuid, None)
            rejoin = self._rejoin.get(state.uuid)
            if rejoin is Rejoin.AT_ONCE or (rejoin is Rejoin.IF_NOBODY_RUNS and not state.running):
                del self._rejoin[state.uuid]
                self.left.pop(state.uuid, None)  # it may join again, as any other node

    def voter_again(self) -> None:
        """What it left for want of a vote it may join, once it is not listed any more."""
        for array, why in list(self.left.items()):
            if why == NO_VOTER and array in self._unlisted:
                del self.left[array]

    def forget(self, array: ArrayId) -> None:
        """The array was released: if it comes again it is a new one."""
        self.left.pop(array, None)
        self._rejoin.pop(array, None)
        self._unlisted.discard(array)
        self._uncommitted.pop(array, None)
        self._refusals.pop(array, None)
        self._overwritten.pop(array, None)
        self._prepared.pop(array, None)

    def assemble_asked(self, array: ArrayId) -> None:
        """An administrator asks this very node to assemble what it left."""
        if array in self._unlisted:
            self.left.pop(array, None)
            self._rejoin.pop(array, None)

    def waiting(self) -> list[Wait]:
        """What this node leaves, or stays out of; and where its requests fail."""
        lately = (x for x in self._refusals.values() if self._env.now_ms < x[1] + REFUSAL_SHOWN_MS)
        return [
            *(self._left(array, why) for array, why in self.left.items()),
            *(self._refused(ev) for ev, _ in lately),
            *self._last_copies_overwritten(),
        ]

    def _last_copies_overwritten(self) -> Iterator[Wait]:
        for array, found in self._overwritten.items():
            state = self._replica.newest(array)
            for device, why in found.items():
                if state is not None and not is_dispensable(state, device, found):
                    text = f"may return wrong data, and has no intact copy: {why}"
                    stop, name = mdcadm(*to_stop(state.name), risky=True), state.name
                    ends = Hint(
                        "you accept this member: ",
                        stop.then("--assemble", "--force", name, DEVICE),
                        "; or you go back to an older copy: ",
                        stop.then("--forget", name).then("--adopt", "--force", DEVICE),
                    )
                    yield Wait(array, Cause.MEMBER, text, (device,), ends)

    def _refused(self, ev: MemberFailed) -> Wait:
        text = f"requests fail on {self._env.name}: the last copy refuses them ({ev.why})"
        ends = (
            "none has failed for a minute; check the disk for a full thin pool or write protection"
        )
        return Wait(ev.array, Cause.IO_ERROR, text, (ev.device,), ends)

    def _left(self, array: ArrayId, why: str) -> Wait:
        me = (self._env.name,)
        if array in self._leaving:
            ends = "all I/O to the members has finished and the array is closed on this node"
            return Wait(array, Cause.LEAVING, f"stopping on this node: {why}", me, ends)
        if array not in self._unlisted:
            ends = "the cluster has committed the local stop"
            return Wait(array, Cause.LEAVING, f"stopped on this node: {why}", me, ends)
        state = self._replica.newest(array)
        start = to_start(state.name, exclusive=state.exclusive) if state else ("--assemble", array)
        ends = Hint("you run ", mdcadm(*start, node=self._env.name), ", or its daemon restarts")
        return Wait(array, Cause.LEFT, f"this node left the array: {why}", me, ends)

    # --- the orderly stop -------------------------------------------------------------------

    def prepares(self, array: ArrayId) -> None:
        """This node is about to tell a writer that it can run the array."""
        self._prepared.pop(array, None)
        self._prepared[array] = None
        if len(self._prepared) > ARRAYS_MAX:
            del self._prepared[next(iter(self._prepared))]

    def shut_down(self) -> None:
        self.shutting_down = True
        for array in self._replica.inherited:
            self.kept[array] = "this daemon has not yet applied the array's latest state"
        running = self._replica.running
        self._env.after((SHUTDOWN_TIMER,), SHUTDOWN_MS + shutdown_extra_ms(len(running)))
        for array in self._prepared:
            if array not in running and array not in self.left:
                self.left[array] = STOPS
                self._stop(array, force=not self._outlives)  # perhaps md is starting it right now

    def on_shutdown_timer(self) -> None:
        left = tuple(self._uncommitted.values()) if self.may_record() else ()
        self._env.emit(Stopped(self._run_on(), left))

    def _run_on(self) -> tuple[ArrayId, ...]:
        """What md runs on without this process, also what it started as the stop was asked for."""
        here = (*self._replica.running, *self.kept, *self._leaving) if self._outlives else ()
        return tuple(sorted(self._replica.inherited.union(here)))

    def try_stop(self) -> None:
        """The role has gone (or was never here): first the arrays, then the process."""
        if not self.shutting_down or self._env.timers.at_ms((SHUTDOWN_TIMER,)) is None:
            return
        going = [
            state.uuid
            for key, state in self._replica.states.items()
            if key not in self._leaving and key not in self.kept and self._replica.runs(state)
        ]
        for array in going:
            self.leave(array, STOPS, force=not self._outlives)
        if going or self._leaving or self._asks.pending or (self.kept and not self._still()):
            return
        if self._outlives and self.behind:
            return
        self._env.timers.cancel((SHUTDOWN_TIMER,))
        self.on_shutdown_timer()
