"""The writer's automatic proposals, and the syncs that it runs.

* `EndLife` is proposed only for a fenced incarnation, which can no longer write.
* A node joins an array only if a listed incarnation has answered in this term, or none is listed.
  It never joins while an earlier incarnation of the same node is listed.
* A sync starts or resumes only after every listed incarnation has answered in this term or been
  fenced, because a former writer's kernel may still be copying.
* A member that no node finds is failed if the other members have all the data, so that the array
  can start. The writer first waits `degraded_wait_ms`, since storage may come up after the hosts.
* A resize is settled once every node has the new size, and before any sync starts.
* The voter set follows clusterips, one voter at a time, once a quorum has read the same file.
* A revoked voter that the witness could elect loses its vote at once, and is not bound again.
"""

from collections.abc import Callable, Iterable
from dataclasses import replace

from mdcluster.core.env import Env, TimerKey
from mdcluster.core.events import Line
from mdcluster.core.leader.announcer import Announcer
from mdcluster.core.leader.commits import Commits
from mdcluster.core.leader.preparing import Missing
from mdcluster.core.leader.readding import ReAdder
from mdcluster.core.leader.repairing import RepairScheduler
from mdcluster.core.leader.resync import Pass
from mdcluster.core.leader.sync_order import TURN_MS, better_writers, due_sync
from mdcluster.core.leader.tracks import Stage, Track
from mdcluster.core.leader.unowned import UnownedSyncs
from mdcluster.core.leader.windows import resume_point
from mdcluster.core.ledger import Ledger, is_quorum
from mdcluster.core.local.holds import Holds
from mdcluster.core.local.replica import Replica
from mdcluster.core.membership import Membership
from mdcluster.core.messages import HoldAck, HoldReport
from mdcluster.core.model import (
    CLUSTER_KEY,
    SMALL_ARRAYS_MAX,
    AddVoter,
    ArrayId,
    ArrayState,
    BeginSync,
    BindVoter,
    BitmapMode,
    Checkpoint,
    CloseRanks,
    ClusterState,
    EndLife,
    FailMember,
    ForgetArray,
    HandOver,
    JoinRunner,
    Life,
    NodeId,
    RemoveVoter,
    SettleBitmap,
    SettleSize,
    SettleSplit,
    SyncLimits,
)
from mdcluster.core.rules.capacity import voter_problem
from mdcluster.core.rules.geometry import end_sectors, needs_sync, survives_without
from mdcluster.core.rules.re_add import may_close_ranks, must_close_ranks
from mdcluster.core.rules.revocation import next_unbinding
from mdcluster.core.rules.unowned import is_unowned

DEGRADED_WAIT_MS = 3000
"""How long a member may be missing on every node before an array starts without it."""


HAND_OVER_WAIT_MS = 10_000
"""How long a writer has to join an array that needs a sync, before it transfers the role."""

JOINING = "a node is joining"
FAILING = "a member failure is being committed"
RESTING = "the array is being paused"
ENDING = "a committed change has cancelled it"


class Absence:
    """The members that each node misses, for an array that cannot start yet.

    `since_ms` is when a degraded start became possible, or None while too many members are missing.
    """

    def __init__(self, since_ms: int) -> None:
        self.since_ms: int | None = since_ms
        self.by_life: dict[Life, Missing] = {}


class Keeper:
    """Proposes the changes that the cluster needs. It is active only on the writer."""

    def __init__(
        self,
        env: Env,
        ledger: Ledger,
        membership: Membership,
        commits: Commits,
        replica: Replica,
        holds: Holds,
        limits: SyncLimits,
        *,
        candidates: Callable[[], set[Life]],
        moves_alone: Callable[[Life], bool],
    ) -> None:
        self._env = env
        self._ledger = ledger
        self._membership = membership
        self._commits = commits
        self._limits = limits
        self._candidates = candidates
        self._replica = replica
        self._holds = holds
        self._moves_alone = moves_alone
        self.re_adder = ReAdder(env)
        self.repairs = RepairScheduler(env)
        self.unowned = UnownedSyncs(env)
        self.passes: dict[ArrayId, Pass] = {}
        self.leftovers: dict[ArrayId, Announcer] = {}  # lift suspended ranges that no sync owns
        self._resting: dict[ArrayId, Callable[[], None]] = {}  # called once the sync has quiesced
        self._abandoned: dict[ArrayId, Announcer] = {}  # announcers of abruptly stopped syncs
        self.absent: dict[ArrayId, Absence] = {}
        self.unable: dict[ArrayId, dict[Life, str]] = {}  # why each node cannot run the array
        self._next_join_ms: dict[tuple[ArrayId, Life], tuple[int, int]] = {}
        self._began: set[tuple[ArrayId, int]] = set()  # the syncs that were started in this term
        self._hand_over_ms = 0  # earliest time to transfer the writer role for a sync
        self.degraded_wait_ms = DEGRADED_WAIT_MS
        self._waited: set[ArrayId] = set()  # arrays that have already waited `degraded_wait_ms`
        self._compare_ms = 0
        self._close_ranks_ms = 0  # earliest time to retry `CloseRanks`, which nodes may refuse
        # These arrays need no action until their state or the set of nodes changes.
        self._steady: dict[str, ArrayState] = {}
        self._steady_among: tuple[set[Life], ...] = ()
        self._revoked: frozenset[str] = frozenset()
        self.stopping = False  # no sync starts, because the writer role is being transferred

    # --- start and end of a term, and settings --------------------------------------------

    def begin_term(self) -> None:
        self.stopping = False
        self._hand_over_ms = self._env.now_ms + HAND_OVER_WAIT_MS
        self._began = set()
        self.absent, self.unable = {}, {}
        self._waited = set()
        self._next_join_ms = {}

    def end_term(self) -> None:
        self.stop_passes()
        self.stopping = False

    def stop_passes(self) -> None:
        """Stop all syncs. A `SyncStopped` event follows when a sync's last write has returned."""
        self.stopping = True
        for pass_ in self.passes.values():
            pass_.stop()
        self.passes = {}
        for left in self.leftovers.values():
            self._env.timers.cancel(left.key)
        self.leftovers, self._abandoned = {}, {}
        self._resting, self._steady = {}, {}

    def limit(self, limits: SyncLimits) -> None:
        """Apply new speed and window limits to running and future syncs."""
        self._limits = limits
        for pass_ in self.passes.values():
            pass_.limit(limits)

    def revoke(self, names: frozenset[str]) -> None:
        self._revoked = names

    # --- periodic reconciliation ----------------------------------------------------------

    def tend(self, lines: tuple[Line, ...], file_digest: str, key: str = CLUSTER_KEY) -> None:
        """Propose the due changes for the voters and the array `key`. `CLUSTER_KEY` means all."""
        able = self._candidates()
        if self._steady_among != (nodes := self._nodes(able)):
            self._steady, self._steady_among = {}, nodes
        one = self._commits.tracks.get(key)
        for track in self._due_tracks() if key == CLUSTER_KEY else filter(None, [one]):
            state = track.committed.state if track.committed else None
            if isinstance(state, ArrayState):
                self._steady.pop(track.key, None)
                self._tend_array(track, state, able)
                if self._is_steady(state, able):
                    self._steady[track.key] = state
        self._tend_voters(lines, file_digest)

    def _due_tracks(self) -> list[Track]:
        """Return the pipelines to check. Large clusters skip those with a commit in flight."""
        tracks = self.unsettled_tracks()
        if len(tracks) <= SMALL_ARRAYS_MAX + 1:
            return tracks
        return [track for track in tracks if track.stage is Stage.IDLE]

    def unsettled_tracks(self) -> list[Track]:
        """Return all pipelines except those of healthy arrays with no pending change."""
        steady = self._steady if self._steady_among == self._nodes(self._candidates()) else {}
        return [
            track
            for key, track in self._commits.tracks.items()
            if track.committed is None
            or steady.get(key) is not track.committed.state
            or track.open
            or track.ask
            or track.entry
            or track.unwritten
        ]

    def _nodes(self, able: set[Life]) -> tuple[set[Life], ...]:
        return able, set(self._membership.reports), set(self._membership.fenced)

    def _is_steady(self, state: ArrayState, able: set[Life]) -> bool:
        array, left = state.uuid, self.leftovers.get(state.uuid)
        return (
            left is not None
            and left.settled
            and not (array in self.passes or array in self.absent or self.unable.get(array))
            and not (state.released or state.is_splitting or array in self._resting)
            and not state.sync_only
            and len(state.writable) == len(state.members)
            and state.active == bool(state.running)
            and (state.sync, state.former_sectors, needs_sync(state)) == (None, None, None)
            and state.bitmap is not BitmapMode.PENDING
            and (state.repair_sectors, state.suspect) == (None, ())
            and set(state.running) == {life for life in able if state.is_started_on(life.node)}
            and self._all_answered(state)
        )

    def _tend_array(self, track: Track, state: ArrayState, able: set[Life]) -> None:
        if state.exclusive:
            self.tend_rest(state.uuid)  # an activation must not wait for a sync that is ending
        if state.released and track.committed is not None:
            self._drop_pass(state.uuid)
            forget = ForgetArray(state.uuid, track.committed.stamp, state.last_serial)
            if self._commits.evaluation.may_forget(forget):
                self._commits.own(forget)
        for life in state.running:
            if life in self._membership.fenced:
                self._commits.own(EndLife(state.uuid, life))
        if state.active and self._joinable(state):
            self._join(state, {life for life in able if state.is_started_on(life.node)})
        if not self._all_answered(state):
            return
        settled = track.stage is Stage.IDLE and not track.open and not track.queue
        pass_ = self.passes.get(state.uuid)
        if settled and pass_ is not None:
            if not self._replica.failures_pending(state.uuid):
                pass_.resume(FAILING)
            pass_.resume(RESTING)  # the change that paused the sync was refused
        if settled and not self.stopping and not self._lets_go(state):
            level = self._ledger.cluster.level
            if step := self.unowned.next_step(state, level):
                self._commits.own(step)
                return
            self._tend_shape_and_pass(state)
            if attempt := self.re_adder.next_attempt(state, unowned=is_unowned(state, level)):
                self._commits.own(attempt)

    def _tend_shape_and_pass(self, state: ArrayState) -> None:
        """Propose the next reshape or sync step. Every node must have applied all commits."""
        if state.former_sectors is not None:
            self._commits.own(SettleSize(state.uuid))
            return
        if state.bitmap is BitmapMode.PENDING:
            self._commits.own(SettleBitmap(state.uuid))
            return
        if state.snapshot is not None and state.is_splitting:
            self._commits.own(SettleSplit(state.uuid, state.snapshot.uuid))
        if must_close_ranks(state):
            self.repairs.defer(state.uuid)
            if may_close_ranks(state) and self._env.now_ms >= self._close_ranks_ms:
                self._close_ranks_ms = self._env.now_ms + self._env.timing.heartbeat_ms
                self._commits.own(CloseRanks(state.uuid))
                return
        kind, runs_here = needs_sync(state), self._replica.runs(state)
        enabled = self._limits.repair_after_crash
        pass_ = self.passes.get(state.uuid)
        stuck = pass_ is not None and pass_.list_is_full and self._ledger.cluster.level >= 6
        step = self.repairs.next_step(state, runs_here=runs_here, enabled=enabled, stuck=stuck)
        if step:
            self._commits.own(step)
            return
        if not runs_here:
            if due_sync(state) is not None:
                self._hand_over_to_a_runner(state)
            return
        if state.sync is None and kind is not None and state.active and not state.still:
            self._began.add((state.uuid, state.last_serial + 1))
            self._commits.own(BeginSync(state.uuid, kind))
        elif state.sync is not None and state.uuid not in self.passes:
            self._start_pass(state)

    def _hand_over_to_a_runner(self, state: ArrayState) -> None:
        """Transfer the writer role, if due, since only a node that runs an array can sync it."""
        now_ms = self._env.now_ms
        if now_ms < max(self._hand_over_ms, self._compare_ms) or not state.running:
            return
        self._compare_ms = now_ms + 1  # one comparison covers all arrays
        known = (t.committed.state for t in self._commits.tracks.values() if t.committed)
        able = better_writers(
            (s for s in known if isinstance(s, ArrayState) and self._all_answered(s)),
            self._env.me.node,
            {life.node for life in self._candidates()},
            turn_over=now_ms >= self._hand_over_ms + TURN_MS,
        )
        target = self.successor(self._ledger.cluster, able)
        if target is not None:
            self._hand_over_ms = self._env.now_ms + HAND_OVER_WAIT_MS
            self._commits.own(HandOver(target))

    def _joinable(self, state: ArrayState) -> bool:
        """Return False if all listed nodes are silent, since the array's state is then unknown."""
        answered = [self._membership.answered(life) for life in state.running]
        return any(answered) or not answered

    def _all_answered(self, state: ArrayState) -> bool:
        return all(self._membership.answered(life) for life in state.running)

    # --- joins ----------------------------------------------------------------------------

    def _join(self, state: ArrayState, able: set[Life]) -> None:
        listed = {life.node for life in state.running}  # includes nodes' earlier incarnations
        wanted = [x for x in able if x.node not in listed and self._may_join(state, x)]
        if wanted and not self._paused_for_join(state.uuid):
            return
        for life in sorted(wanted):
            t = self._env.timing
            wait_ms = self._next_join_ms.get((state.uuid, life), (0, 0))[1]
            wait_ms = min(max(2 * wait_ms, 4 * t.retry_min_ms), 6 * t.prepare_deadline_ms)
            self._next_join_ms[state.uuid, life] = (self._env.now_ms + wait_ms, wait_ms)
            self._commits.own(JoinRunner(state.uuid, life))
        if not wanted:
            self._resume_after_join(state)
        if not state.running:
            self._start_degraded(state)

    def join_at_once(self, array: ArrayId) -> None:
        """Reset the array's join backoff, so that all nodes try to open its members again."""
        kept = {key: due for key, due in self._next_join_ms.items() if key[0] != array}
        self._next_join_ms = kept

    def _may_join(self, state: ArrayState, life: Life) -> bool:
        due_ms = self._next_join_ms.get((state.uuid, life), (0, 0))[0]
        return self._membership.answered(life) and self._env.now_ms >= due_ms

    def _paused_for_join(self, array: ArrayId) -> bool:
        """Pause the sync, because a joining node writes at once. Return whether it is idle."""
        pass_ = self.passes.get(array)
        if pass_ is None:
            return True
        pass_.suspend(JOINING)
        return pass_.idle

    def _resume_after_join(self, state: ArrayState) -> None:
        pass_, track = self.passes.get(state.uuid), self._commits.tracks[state.uuid]
        if pass_ is not None and not self._commits.any_under_way(track, JoinRunner):
            pass_.resume(JOINING)

    # --- quiescing syncs ------------------------------------------------------------------

    def rest(self, array: ArrayId, then: Callable[[], None], *, idle: bool = False) -> bool:
        """Quiesce the array's sync, and return whether the caller must wait for the call of `then`.

        The current window is completed. With `idle`, the caller also waits for an ending sync.
        """
        pass_ = self.passes.get(array)
        if pass_ is None or pass_.done:
            return False
        pass_.suspend(RESTING)
        if pass_.idle if idle else pass_.still:
            return False
        self._resting[array] = then
        return True

    def is_idle(self, array: ArrayId) -> bool:
        return array not in self.passes or self.passes[array].idle

    def is_still(self, array: ArrayId) -> bool:
        return array not in self.passes or self.passes[array].still

    def tend_rest(self, array: ArrayId, *, now: bool = False) -> None:
        """Run the callback of `rest` if the sync has quiesced.

        `now` runs it regardless, because the copy may be blocked by a queued member failure.
        """
        pass_ = self.passes.get(array)
        if array in self._resting and (now or pass_ is None or pass_.still):
            self._resting.pop(array)()

    def progress(self, state: ArrayState) -> Checkpoint | None:
        """Return a checkpoint for the sync, or None if it is not past the committed position."""
        if state.sync is None:
            return None
        pass_ = self.passes.get(state.uuid)
        if pass_ is not None and not pass_.done and pass_.serial == state.sync.serial:
            found = pass_.checkpoint()
        else:
            known = resume_point(state, self._reports())
            found = Checkpoint(state.uuid, state.sync.serial, known)
        return found if found.position_sectors > state.sync.position_sectors else None

    # --- failed and missing members -------------------------------------------------------

    def failure_proposed(self, array: ArrayId) -> None:
        """Pause the array's sync until every node has applied the proposed member failure."""
        pass_ = self.passes.get(array)
        if pass_ is not None:
            pass_.suspend(FAILING)
        self.tend_rest(array, now=True)

    def note_missing(self, array: str, life: Life, missing: Missing, problem: str) -> None:
        """Record a node's reply to an open round: its missing members, or a general `problem`."""
        self._steady.pop(array, None)
        unable = self.unable.setdefault(ArrayId(array), {})
        if problem:
            unable[life] = problem
            return
        unable.pop(life, None)
        absence = self.absent.setdefault(ArrayId(array), Absence(self._env.now_ms))
        if missing:
            absence.by_life[life] = missing
        else:
            self.absent.pop(ArrayId(array), None)

    def _found_all(self, state: ArrayState) -> None:
        """Drop the records of missing members for the nodes that now run the array."""
        if state.running or not state.active:
            self._waited.discard(state.uuid)
        absence = self.absent.get(state.uuid)
        if absence is not None:
            for life in state.running:
                absence.by_life.pop(life, None)
            if not absence.by_life:
                del self.absent[state.uuid]

    def forget(self, array: ArrayId) -> None:
        self._drop_pass(array)
        self.unowned.forget(array)
        self._steady.pop(array, None)
        self.absent.pop(array, None)
        self.unable.pop(array, None)
        for key in [key for key in self._next_join_ms if key[0] == array]:
            del self._next_join_ms[key]

    def _drop_pass(self, array: ArrayId) -> None:
        """Stop a released array's sync. `everywhere` is never called for such an array."""
        if pass_ := self.passes.pop(array, None):
            pass_.stop()

    def _start_degraded(self, state: ArrayState) -> None:
        """Fail the members that no node finds, one at a time, once the wait for them is over."""
        absence, now_ms = self.absent.get(state.uuid), self._env.now_ms
        if absence is None:
            return
        able = self._candidates() - self.unable[state.uuid].keys()
        tried = [absence.by_life.get(life, {}) for life in able if state.is_started_on(life.node)]
        missing = sorted(set.intersection(*(set(m) for m in tried)) if tried else ())
        wait_ms = self.degraded_wait_ms
        if state.uuid in self._waited:
            wait_ms = min(wait_ms, DEGRADED_WAIT_MS)
        if not survives_without(state, *missing):
            absence.since_ms = None
        elif absence.since_ms is None:
            absence.since_ms = now_ms
            self.join_at_once(state.uuid)  # the remaining members may appear at any moment
        elif missing and now_ms - absence.since_ms >= wait_ms:
            why = f"no node can use it: {tried[0][missing[0]]}"
            self._env.notify("member_failed", array=state.uuid, device=missing[0], why=why)
            self._commits.own(FailMember(state.uuid, missing[0], why, io_error=True))
            del self.absent[state.uuid]
            self._waited.add(state.uuid)
        elif missing and now_ms - absence.since_ms >= DEGRADED_WAIT_MS:
            # Cap the join backoff, so that a member that arrives during a long wait is noticed.
            soon = now_ms + DEGRADED_WAIT_MS, DEGRADED_WAIT_MS
            for key in ((state.uuid, life) for life in able):
                self._next_join_ms[key] = min(self._next_join_ms.get(key, soon), soon)

    # --- running syncs --------------------------------------------------------------------

    def _start_pass(self, state: ArrayState) -> None:
        assert state.sync is not None
        start = resume_point(state, self._reports())
        resumed = (state.uuid, state.sync.serial) not in self._began
        pass_ = Pass(
            self._env,
            self._limits,
            state,
            frozenset(self._others(state)),
            start,
            merge_all=resumed,
            term=self._ledger.term,
            propose=self._commits.own,
            moves_alone=self._moves_alone,
        )
        self.passes[state.uuid] = pass_
        pass_.begin()

    def _lets_go(self, state: ArrayState) -> bool:
        """Lift suspended ranges that no sync owns. Return True while nodes have yet to confirm."""
        pass_ = self.passes.get(state.uuid)
        if pass_ is not None and pass_.done:
            del self.passes[state.uuid]
        # If the writer does not run the array, it cannot resume the sync. The ranges are then
        # lifted, so that writes do not wait for a transfer of the writer role.
        resumes = state.sync is not None and self._env.me in state.running
        if state.uuid in self.passes or (resumes and state.uuid not in self.leftovers):
            return False
        if state.uuid not in self.leftovers:
            others = frozenset(self._others(state))
            left = Announcer(
                self._env, self._ledger.term, state, state.last_serial, others, self._moves_alone
            )
            self.leftovers[state.uuid] = left
            if state.uuid in self._abandoned:
                left.take_over(self._abandoned[state.uuid])
            if self._any_holds(state.uuid) or state.uuid in self._abandoned:
                left.release_whole(_known_complete(state))
        return not self.leftovers[state.uuid].settled

    def _any_holds(self, array: ArrayId) -> bool:
        return any(h.array == array and h.lo_sectors < h.hi_sectors for h in self._reports())

    def on_hold_ack(self, sender: Life, msg: HoldAck) -> None:
        pass_, left = self.passes.get(msg.array), self.leftovers.get(msg.array)
        if pass_ is not None:
            pass_.on_hold_ack(sender, msg)
        elif left is not None:
            left.on_ack(sender, msg)

    def on_timer(self, key: TimerKey) -> None:
        """Dispatch a timer whose key is `("resync", array, purpose)`."""
        pass_, left = self.passes.get(ArrayId(key[1])), self.leftovers.get(ArrayId(key[1]))
        if pass_ is not None:
            pass_.on_timer(key)
        elif left is not None:
            left.ask_again()

    def _reports(self) -> Iterable[HoldReport]:
        """Yield the suspended ranges of this node and of every node that has reported."""
        yield from self._holds.reports()
        for report in self._membership.reports.values():
            yield from report.holds

    def _others(self, state: ArrayState) -> set[Life]:
        gone = {*self._membership.fenced, self._env.me}
        return {life for life in state.running if life not in gone}

    def at_rest(self, state: ArrayState) -> bool:
        """Return whether `Release` may be sent for this state.

        A member change can end a sync in mid-window. `Release` then lifts all suspended ranges, so
        the copying has to stop first.
        """
        pass_ = self.passes.get(state.uuid)
        if pass_ is None or (state.sync is not None and state.sync.serial == pass_.serial):
            return True
        pass_.suspend(ENDING)
        if self._replica.failures_pending(state.uuid):
            pass_.cease()
        return not pass_.copying

    def everywhere(self, state: ArrayState) -> None:
        """Update the array's sync after every node has applied `state`."""
        self._found_all(state)
        others = self._others(state)
        if left := self.leftovers.get(state.uuid):
            # Once the writer has stopped the array, it no longer answers its own requests.
            stopped_here = {self._env.me} - set(state.running)
            for life in sorted((left.others - others) | stopped_here):
                left.gone(life)
        pass_ = self.passes.get(state.uuid)
        if pass_ is None:
            return
        for life in sorted(pass_.others - others):
            pass_.on_gone(life)
        for life in sorted(others):
            pass_.on_joined(life)
        pass_.on_state(state)
        if not state.active or self._env.me not in state.running:
            pass_.stop()
            self.leftovers.pop(state.uuid, None)  # `_lets_go` will lift the other nodes' ranges
            self._abandoned[state.uuid] = pass_.announcer
        if pass_.done:
            del self.passes[state.uuid]

    def on_report(self, life: Life) -> None:
        """Handle a daemon's first report. A restarted daemon needs the current windows again."""
        self._steady = {}
        for pass_ in self.passes.values():
            pass_.on_restarted(life)
        for unable in self.unable.values():
            unable.pop(life, None)
        for held in self._membership.reports[life].holds:
            left = self.leftovers.pop(held.array, None)  # `_lets_go` will lift the range again
            if left is not None and held.array not in self.passes:  # a sync shares this timer key
                self._env.timers.cancel(left.key)

    def on_fenced(self, life: Life) -> None:
        for pass_ in self.passes.values():
            pass_.on_gone(life)
        for left in self.leftovers.values():
            left.gone(life)

    # --- voters ---------------------------------------------------------------------------

    def _tend_voters(self, lines: tuple[Line, ...], file_digest: str) -> None:
        track = self._commits.tracks.get(CLUSTER_KEY)
        if track is None or track.committed is None or track.stage is not Stage.IDLE:
            return
        cluster = track.committed.state
        if not isinstance(cluster, ClusterState) or track.queue or track.ask:
            return
        change = (
            next_unbinding(cluster, self._revoked)
            or self._bind(cluster)
            or self._follow_file(cluster, lines, file_digest)
        )
        if change is None:
            return
        self._commits.own(change)
        if track.stage is Stage.IDLE:
            self._ask_for_lost_acks()

    def _ask_for_lost_acks(self) -> None:
        """Resend commits to nodes whose acknowledgements were lost: a voter change needs them."""
        for node in sorted(filter(self._membership.alive, self._membership.up)):
            if any(node not in track.held_by for track in self._commits.tracks.values()):
                self._commits.catch_up(node)

    def _bind(self, cluster: ClusterState) -> BindVoter | None:
        """Return a `BindVoter` for the first unbound voter whose node is connected, if any."""
        # A replaced node UUID counts as alive until it is suspected, so require a connection too.
        connected = self._membership.up | {self._env.me.node}
        at_line = {self._env.name_of(n): n for n in sorted(connected) if self._membership.alive(n)}
        for voter in cluster.voters:
            node = None if voter.name in self._revoked else at_line.get(voter.name)
            if voter.node is None and node is not None and cluster.voter(node) is None:
                return BindVoter(voter.name, node)
        return None

    def _follow_file(
        self, cluster: ClusterState, lines: tuple[Line, ...], file_digest: str
    ) -> AddVoter | RemoveVoter | HandOver | None:
        """Return the next change that makes the voters match clusterips, if enough nodes agree.

        A quorum of the voters that the file names must have read the same file, since a removed
        node cannot read it. The agreeing nodes must also be at least half of all bound voters. So
        one of two voters can be removed, but a truncated file on one of three removes none. The
        witness and voters that were never seen do not count.
        """
        wanted = {x.name: x.priority for x in lines if not x.spectator}
        present = {v.name: v.priority for v in cluster.voters}
        if wanted == present:
            return None
        agree = {n for n, p in self._membership.peers.items() if p.file_digest == file_digest}
        agree.add(self._env.me.node)
        named = {x.name for x in lines}
        staying = tuple(v for v in cluster.voters if v.name in named)
        stay = replace(cluster, voters=staying, witness=None)
        bound = [v.node for v in cluster.voters if v.node is not None]
        half = 2 * sum(node in agree for node in bound) >= len(bound)
        if not (half and is_quorum(stay, agree, self._env.names)):
            return None
        full = voter_problem(len(present) + 1, len(self._ledger.entries) - 1)
        for name, priority in sorted(wanted.items()):
            if present.get(name) != priority and (name in present or not full):
                return AddVoter(name, priority)
        surplus = sorted(set(present) - set(wanted))
        if not surplus:
            return None
        if surplus == [self._env.name]:
            target = self.successor(cluster)
            return HandOver(target) if target is not None else None
        return RemoveVoter(next(name for name in surplus if name != self._env.name))

    def successor(self, cluster: ClusterState, among: set[NodeId] | None = None) -> NodeId | None:
        """Return the other live voter with the highest priority, optionally from `among`."""
        others = [
            v
            for v in cluster.voters
            if v.node not in (None, self._env.me.node)
            and self._membership.alive(v.node)
            and v.name not in self._revoked
            and (among is None or v.node in among)
        ]
        best = max(others, key=lambda v: (v.priority, v.name), default=None)
        return best.node if best else None


def _known_complete(state: ArrayState) -> int:
    """Return the position to announce when lifting ranges. The next writer resumes from there."""
    return end_sectors(state) if state.sync is None else state.sync.position_sectors
