"""What the writer proposes by itself, and the resync passes it runs.

Rules of this file:

* the end of a life is committed only after it was fenced; a life joins an array only if it runs
  on a life that has answered in this term, or if every life listed there has ended, and never
  beside an earlier life of its own node;
* a pass begins or goes on only after every listed life has answered in this term or was
  fenced: an old writer's kernel may still be copying;
* a member that no node can find is failed, after `degraded_wait_ms`, so that an array starts
  degraded rather than never, and only if its data survive without all of those: storage may
  come later than its hosts;
* a size that changes is settled once every node has the new one, before any pass begins;
* the voter set follows clusterips once a quorum of nodes has read the same file, one voter
  at a time;
* a revoked voter that the witness could elect loses its vote at once, and is not bound again.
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
"""How long a writer may lack an array that waits for a resync before it hands over."""

JOINING = "a node is joining"
FAILING = "a member failure is being committed"
RESTING = "the array is being paused"
ENDING = "a committed change has cancelled it"


class Absence:
    """Which nodes miss which members of an array that cannot start yet.

    since_ms: since when it could without them; None: it cannot.
    """

    def __init__(self, since_ms: int) -> None:
        self.since_ms: int | None = since_ms
        self.by_life: dict[Life, Missing] = {}


class Keeper:
    """The writer's own initiative; holds nothing on other nodes."""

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
        self.leftovers: dict[ArrayId, Announcer] = {}  # holds without a pass that lets them go
        self._resting: dict[ArrayId, Callable[[], None]] = {}  # what waits for a pass to rest
        self._abandoned: dict[ArrayId, Announcer] = {}  # of passes that were not let go in order
        self.absent: dict[ArrayId, Absence] = {}
        self.unable: dict[ArrayId, dict[Life, str]] = {}  # who stays out of an array, and why
        self._next_join_ms: dict[tuple[ArrayId, Life], tuple[int, int]] = {}
        self._began: set[tuple[ArrayId, int]] = set()  # passes begun in this term
        self._hand_over_ms = 0  # not before, to a node that runs what this one does not
        self.degraded_wait_ms = DEGRADED_WAIT_MS
        self._waited: set[ArrayId] = set()  # a second missing member does not double the wait
        self._compare_ms = 0
        self._close_ranks_ms = 0  # not before: a node may refuse it for long
        # Arrays with nothing to do until they, or the nodes, change.
        self._steady: dict[str, ArrayState] = {}
        self._steady_among: tuple[set[Life], ...] = ()
        self._revoked: frozenset[str] = frozenset()
        self.stopping = False  # no new passes: the role is being handed over

    # --- a term begins and ends -----------------------------------------------------------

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
        """Stop all copying; SyncStopped tells when the last write has returned."""
        self.stopping = True
        for pass_ in self.passes.values():
            pass_.stop()
        self.passes = {}
        for left in self.leftovers.values():
            self._env.timers.cancel(left.key)
        self.leftovers, self._abandoned = {}, {}
        self._resting, self._steady = {}, {}

    def limit(self, limits: SyncLimits) -> None:
        """What may be copied, from now on."""
        self._limits = limits
        for pass_ in self.passes.values():
            pass_.limit(limits)

    def revoke(self, names: frozenset[str]) -> None:
        self._revoked = names

    # --- every now and then ---------------------------------------------------------------

    def tend(self, lines: tuple[Line, ...], file_digest: str, key: str = CLUSTER_KEY) -> None:
        """Propose what is due for the voters, and for one array or (CLUSTER_KEY) all."""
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
        """A large cluster's busy arrays are left out: each is tended when its commit is done."""
        tracks = self.unsettled_tracks()
        if len(tracks) <= SMALL_ARRAYS_MAX + 1:
            return tracks
        return [track for track in tracks if track.stage is Stage.IDLE]

    def unsettled_tracks(self) -> list[Track]:
        """All but those of arrays that run in sync wherever they should, with no change pending."""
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
            self.tend_rest(state.uuid)  # an activation must not wait for a pass that is ending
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
            pass_.resume(RESTING)  # what it was to rest for was refused after all
        if settled and not self.stopping and not self._lets_go(state):
            level = self._ledger.cluster.level
            if step := self.unowned.next_step(state, level):
                self._commits.own(step)
                return
            self._tend_shape_and_pass(state)
            if attempt := self.re_adder.next_attempt(state, unowned=is_unowned(state, level)):
                self._commits.own(attempt)

    def _tend_shape_and_pass(self, state: ArrayState) -> None:
        """Every listed node has applied what is committed, and nothing else is to be."""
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
        """Only a node that runs an array can resync it; this one had its time to join."""
        now_ms = self._env.now_ms
        if now_ms < max(self._hand_over_ms, self._compare_ms) or not state.running:
            return
        self._compare_ms = now_ms + 1  # once for all arrays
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
        """Whether it is known to run, or surely runs nowhere: a silent life may hold anything."""
        answered = [self._membership.answered(life) for life in state.running]
        return any(answered) or not answered

    def _all_answered(self, state: ArrayState) -> bool:
        return all(self._membership.answered(life) for life in state.running)

    # --- joins ----------------------------------------------------------------------------

    def _join(self, state: ArrayState, able: set[Life]) -> None:
        listed = {life.node for life in state.running}  # in this life, or in one not yet ended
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
        """Somebody wants it started: who could not run it when asked last may now."""
        kept = {key: due for key, due in self._next_join_ms.items() if key[0] != array}
        self._next_join_ms = kept

    def _may_join(self, state: ArrayState, life: Life) -> bool:
        due_ms = self._next_join_ms.get((state.uuid, life), (0, 0))[0]
        return self._membership.answered(life) and self._env.now_ms >= due_ms

    def _paused_for_join(self, array: ArrayId) -> bool:
        """A node writes as soon as it joins: nothing may be copied meanwhile."""
        pass_ = self.passes.get(array)
        if pass_ is None:
            return True
        pass_.suspend(JOINING)
        return pass_.idle

    def _resume_after_join(self, state: ArrayState) -> None:
        pass_, track = self.passes.get(state.uuid), self._commits.tracks[state.uuid]
        if pass_ is not None and not self._commits.any_under_way(track, JoinRunner):
            pass_.resume(JOINING)

    # --- coming to rest -------------------------------------------------------------------

    def rest(self, array: ArrayId, then: Callable[[], None], *, idle: bool = False) -> bool:
        """Whether a pass has to come to rest first; then `then` is called once it has.

        The window that is being copied is completed, none is begun. idle: a pass that is ending
        does not count as resting.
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
        """Something of the pass has ended; now: its copying may depend on what has to wait."""
        pass_ = self.passes.get(array)
        if array in self._resting and (now or pass_ is None or pass_.still):
            self._resting.pop(array)()

    def progress(self, state: ArrayState) -> Checkpoint | None:
        """What the pass of the state has complete by now, to be put on record.

        None while it copies what is on record as complete: by the bits of dead lives, or again.
        """
        if state.sync is None:
            return None
        pass_ = self.passes.get(state.uuid)
        if pass_ is not None and not pass_.done and pass_.serial == state.sync.serial:
            found = pass_.checkpoint()
        else:
            known = resume_point(state, self._reports())
            found = Checkpoint(state.uuid, state.sync.serial, known)
        return found if found.position_sectors > state.sync.position_sectors else None

    # --- failures -------------------------------------------------------------------------

    def failure_proposed(self, array: ArrayId) -> None:
        """Nothing is copied in an array until a failure is committed and released everywhere."""
        pass_ = self.passes.get(array)
        if pass_ is not None:
            pass_.suspend(FAILING)
        self.tend_rest(array, now=True)

    def note_missing(self, array: str, life: Life, missing: Missing, problem: str) -> None:
        """What a life lacks of an array, as the last round found; or why it runs it in no case."""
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
        """Who runs an array lacks nothing of it any more."""
        if state.running or not state.active:
            self._waited.discard(state.uuid)
        absence = self.absent.get(state.uuid)
        if absence is not None:
            for life in state.running:
                absence.by_life.pop(life, None)
            if not absence.by_life:
                del self.absent[state.uuid]

    def forget(self, array: ArrayId) -> None:
        """The array was released."""
        self._drop_pass(array)
        self.unowned.forget(array)
        self._steady.pop(array, None)
        self.absent.pop(array, None)
        self.unable.pop(array, None)
        for key in [key for key in self._next_join_ms if key[0] == array]:
            del self._next_join_ms[key]

    def _drop_pass(self, array: ArrayId) -> None:
        """A release never comes to `everywhere`, which ends other passes."""
        if pass_ := self.passes.pop(array, None):
            pass_.stop()

    def _start_degraded(self, state: ArrayState) -> None:
        """Give up what no node finds, one by one, once all else has been there for a while."""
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
            self.join_at_once(state.uuid)  # the others may be there any moment
        elif missing and now_ms - absence.since_ms >= wait_ms:
            why = f"no node can use it: {tried[0][missing[0]]}"
            self._env.notify("member_failed", array=state.uuid, device=missing[0], why=why)
            self._commits.own(FailMember(state.uuid, missing[0], why, io_error=True))
            del self.absent[state.uuid]
            self._waited.add(state.uuid)
        elif missing and now_ms - absence.since_ms >= DEGRADED_WAIT_MS:
            # In a long wait, the backoff must not hide a member that has arrived.
            soon = now_ms + DEGRADED_WAIT_MS, DEGRADED_WAIT_MS
            for key in ((state.uuid, life) for life in able):
                self._next_join_ms[key] = min(self._next_join_ms.get(key, soon), soon)

    # --- passes ---------------------------------------------------------------------------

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
        """Whether holds of a pass that has ended are still being released, one by one."""
        pass_ = self.passes.get(state.uuid)
        if pass_ is not None and pass_.done:
            del self.passes[state.uuid]
        # A writer that does not run the array copies nothing: no write waits for the hand-over.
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
        """A timer ("resync", array, what)."""
        pass_, left = self.passes.get(ArrayId(key[1])), self.leftovers.get(ArrayId(key[1]))
        if pass_ is not None:
            pass_.on_timer(key)
        elif left is not None:
            left.ask_again()

    def _reports(self) -> Iterable[HoldReport]:
        """What all nodes that have answered hold, this one among them."""
        yield from self._holds.reports()
        for report in self._membership.reports.values():
            yield from report.holds

    def _others(self, state: ArrayState) -> set[Life]:
        gone = {*self._membership.fenced, self._env.me}
        return {life for life in state.running if life not in gone}

    def at_rest(self, state: ArrayState) -> bool:
        """Whether this state may be released: one that ends a pass drops the holds everywhere.

        A member that fails or joins can end a pass in the middle of a window.
        """
        pass_ = self.passes.get(state.uuid)
        if pass_ is None or (state.sync is not None and state.sync.serial == pass_.serial):
            return True
        pass_.suspend(ENDING)
        if self._replica.failures_pending(state.uuid):
            pass_.cease()
        return not pass_.copying

    def everywhere(self, state: ArrayState) -> None:
        """Every listed node has applied this state."""
        self._found_all(state)
        others = self._others(state)
        if left := self.leftovers.get(state.uuid):
            # The writer may await its own answer, which it gives only while it runs the array.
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
            self.leftovers.pop(state.uuid, None)  # others may hold for it still
            self._abandoned[state.uuid] = pass_.announcer
        if pass_.done:
            del self.passes[state.uuid]

    def on_report(self, life: Life) -> None:
        """A life that a pass has dealt with already reports anew: its daemon was restarted."""
        self._steady = {}
        for pass_ in self.passes.values():
            pass_.on_restarted(life)
        for unable in self.unable.values():
            unable.pop(life, None)
        for held in self._membership.reports[life].holds:
            left = self.leftovers.pop(held.array, None)  # what it holds is let go once more
            if left is not None and held.array not in self.passes:  # else the timer is the pass's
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
        """A change of voters waits for acknowledgements, which a current node does not repeat."""
        for node in sorted(filter(self._membership.alive, self._membership.up)):
            if any(node not in track.held_by for track in self._commits.tracks.values()):
                self._commits.catch_up(node)

    def _bind(self, cluster: ClusterState) -> BindVoter | None:
        """A voter nobody was bound to has been seen."""
        # A replaced identity counts as alive until it is suspect, but it has no connection.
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
        """The first difference between the voters and clusterips, if a quorum read that file.

        One without a line there cannot read it: a quorum of the others, if that is half of all.
        Then one of two can go; and a file that was cut short on one of three takes no vote. Nodes
        that were never seen do not count: whoever comes before them is not to wait for them. Nor
        does the witness, which reads no file.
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
        """The living voter (among these nodes) of the highest priority beside this node."""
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
    """The position to announce with a release: the next writer resumes an open pass from it."""
    return end_sectors(state) if state.sync is None else state.sync.position_sectors
