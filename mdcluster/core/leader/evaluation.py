"""What a proposal would lead to, or why it is refused: asked by the pipelines, and by dry runs.

Nothing is changed here. A change of an array is applied by arrays.py; what hangs on more than the
array (voters, fenced lives, other arrays, how far a pass has come, who lags behind) is added here.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace

from mdcluster.core.cures import Hint, run_first, to_stop
from mdcluster.core.env import Env
from mdcluster.core.leader.activation import activation_wait
from mdcluster.core.leader.tracks import Ask, Commit, Stage, Track
from mdcluster.core.ledger import Ledger, gone_at, is_quorum, last_serial
from mdcluster.core.membership import Membership
from mdcluster.core.model import (
    CLUSTER_KEY,
    ZERO,
    AdoptArray,
    ArrayChange,
    ArrayState,
    BeginSync,
    BindVoter,
    BitmapMode,
    Change,
    Checkpoint,
    ClusterState,
    DeviceId,
    EndLife,
    EndSync,
    EraseDevice,
    FailMember,
    ForgetArray,
    ForgetWriter,
    HandOver,
    JoinRunner,
    LeaveRunner,
    Life,
    MarkMembers,
    Reconfigure,
    RemoveMember,
    SetRestart,
    Stamp,
    StartArray,
    StopArray,
    VoterChange,
)
from mdcluster.core.reasons import Code, Reason
from mdcluster.core.rules import capacity
from mdcluster.core.rules.adoption import EVENTS_MAX
from mdcluster.core.rules.arrays import Refused, apply_change, has_bits_of_others
from mdcluster.core.rules.crash_repair import is_repairing
from mdcluster.core.rules.creation import erase_problem
from mdcluster.core.rules.exclusive import start_refusal
from mdcluster.core.rules.forks import is_switch
from mdcluster.core.rules.placement import is_last_node
from mdcluster.core.rules.policy import Policy, policy_of
from mdcluster.core.rules.snapshots import in_the_way
from mdcluster.core.rules.unowned import starts_for_check
from mdcluster.core.rules.voters import change_voters, forget_array, with_restart, with_writer
from mdcluster.core.upgrade import Upgrade, level_refusal

_SELF_CONTAINED = (MarkMembers, JoinRunner, LeaveRunner, EndLife, BeginSync, Checkpoint, EndSync)
"""Changes that come for all arrays at once, and whose rules look at no other array."""


class Evaluation:
    """Of the writer; tracks: of all entries, as they are now."""

    def __init__(
        self,
        env: Env,
        ledger: Ledger,
        membership: Membership,
        *,
        tracks: Callable[[], Mapping[str, Track]],
        missing: Callable[[Track, Commit], list[Life]],
        progress: Callable[[ArrayState], Checkpoint | None],
        upgrade: Upgrade | None = None,
        in_reach: Callable[[ClusterState], bool] = lambda _: True,
    ) -> None:
        """The defaults are for callers of version 0.2: no shared timings, and no witness."""
        self._upgrade = upgrade
        self._in_reach = in_reach
        self._env = env
        self._ledger = ledger
        self._membership = membership
        self._tracks = tracks
        self._missing = missing
        self._progress = progress

    def evaluate(
        self, track: Track, ask: Ask, runners: tuple[Life, ...], first: Iterable[Change] = ()
    ) -> ArrayState | ClusterState | Refused:
        """The state this proposal would lead to now. first: changes that go before it."""
        first = tuple(first)
        after = self._outcome(track, ask, runners, first)
        if isinstance(after, Refused):
            return after
        why = self._over_capacity(track, after, first)
        return Refused(why) if why else after

    def _over_capacity(
        self, track: Track, after: ArrayState | ClusterState, first: tuple[Change, ...]
    ) -> str:
        """Commits in flight count, so that two entries cannot pass a limit together."""
        before, cluster = state_of(track), state_of(self._tracks()[CLUSTER_KEY])
        assert isinstance(cluster, ClusterState)
        if isinstance(after, ClusterState):
            count = len(self.others(CLUSTER_KEY))
            if after.witness is not None and cluster.witness is None:
                return capacity.witness_problem(count)
            grows = len(after.voters) > len(cluster.voters)
            return capacity.voter_problem(len(after.voters), count) if grows else ""
        if isinstance(before, ArrayState) and len(after.members) <= len(before.members):
            return ""
        arrays = (*self._remaining(track.key, first), after)
        for one in (cluster, self._ledger.cluster) if before is None else ():
            if why := capacity.array_problem(one, len(arrays)):
                return why
        return capacity.member_problem(arrays)

    def _remaining(self, key: str, first: tuple[Change, ...]) -> tuple[ArrayState, ...]:
        forgotten = {step.array for step in first if isinstance(step, ForgetArray)}
        return tuple(other for other in self.others(key) if other.uuid not in forgotten)

    def _outcome(
        self, track: Track, ask: Ask, runners: tuple[Life, ...], first: tuple[Change, ...]
    ) -> ArrayState | ClusterState | Refused:
        state = state_of(track)
        change = ask.change
        cluster = state_of(self._tracks()[CLUSTER_KEY])
        assert isinstance(cluster, ClusterState)
        refusal = self._upgrade.refusal if self._upgrade else level_refusal
        if why := refusal((change,), cluster):
            return Refused(why)
        if isinstance(change, Reconfigure):
            changed = replace(
                cluster, level=change.level, timing=change.timing, next_timing=change.next_timing
            )
            return with_writer(changed, self._env.me)
        if isinstance(change, ForgetWriter):
            return replace(cluster, writers=tuple(x for x in cluster.writers if x != change.life))
        if isinstance(change, SetRestart):
            return with_restart(cluster, change)
        if isinstance(change, FailMember) and cluster.level < 4:
            change = replace(change, io_error=False)  # older nodes could not store it
        if isinstance(change, AdoptArray):
            serial = last_serial(self._ledger.cluster, change.array)
            change = replace(change, state=replace(change.state, last_serial=serial))
        if isinstance(change, VoterChange):
            assert isinstance(state, ClusterState)
            return change_voters(state, change)
        if isinstance(change, ForgetArray):
            assert isinstance(state, ClusterState)
            stopped = any(isinstance(step, StopArray) for step in first)
            return self._forget(state, change, stopped=stopped)
        if isinstance(change, HandOver):
            assert state is not None
            return self._hand_over_refusal(change) or state
        if isinstance(change, EraseDevice):
            assert state is not None
            return self._erase_refusal(change, tuple(first)) or state
        if isinstance(state, ClusterState):
            return Refused(Reason(Code.NOT_FOUND, f"{track.key} is not an array"))
        return self._array_outcome(track, change, ask.force, runners, first)

    def _array_outcome(
        self,
        track: Track,
        change: ArrayChange,
        force: bool,
        runners: tuple[Life, ...],
        first: tuple[Change, ...],
    ) -> ArrayState | Refused:
        state, cluster = state_of(track), state_of(self._tracks()[CLUSTER_KEY])
        assert isinstance(cluster, ClusterState) and not isinstance(state, ClusterState)
        if state is not None and self._is_going(track):
            return Refused(f"{state.name} is being removed from the cluster")
        alone = not first and isinstance(change, _SELF_CONTAINED)
        others = () if alone else self._remaining(track.key, first)
        projected = self._ledger.projected_at(track.key)
        before = (step for step in first if isinstance(step, ArrayChange))
        endings = self._endings(state)
        for step in (*self._checkpoints(state, (*endings, change)), *endings, *before):
            judged = self._judged(track, step)
            result = apply_change(
                state, judged, others=others, projected=projected, level=cluster.level
            )
            if isinstance(result, Refused):
                return result
            state = result
        if starts_for_check(state, change, cluster.level):
            start = StartArray(change.array, node=self._env.me.node, sync_only=True)
            result = apply_change(state, start, others=others, runners=(self._env.me,))
            if isinstance(result, Refused):
                return result
            state = result
        if state is not None and (why := start_refusal(state, change, self._env.name_of)):
            return Refused(why)
        return apply_change(
            state,
            _widened(self._judged(track, change), state, cluster),
            others=others,
            runners=runners,
            force=force,
            projected=projected,
            level=cluster.level,
        )

    def _judged(self, track: Track, change: ArrayChange) -> ArrayChange:
        """The end of a life says what its bitmap covers, if every node can store that."""
        cluster = state_of(self._tracks()[CLUSTER_KEY])
        assert isinstance(cluster, ClusterState)
        if not isinstance(change, EndLife) or cluster.level < 5:
            return change
        lost_bits = self._env.may_lose_bits(change.life)
        return replace(change, lost_bits=lost_bits, unaware_of=track.unaware_of(change.life))

    def refusal(self, track: Track, ask: Ask) -> str:
        result = self.evaluate(track, ask, ())
        return result.why if isinstance(result, Refused) else ""

    def others(self, key: str) -> tuple[ArrayState, ...]:
        """All other arrays, also those on their way to be committed."""
        states = []
        for track in self._tracks().values():
            entry = track.entry or track.committed
            if track.key != key and entry and isinstance(entry.state, ArrayState):
                states.append(entry.state)
        return tuple(states)

    def too_early(self, track: Track, change: Change) -> str:
        """A change of the shape starts from a state that every node has: see reshape.py.

        And a device is erased when no node can still use it as the member that it was.
        """
        why = activation_wait(self._env, self._membership, state_of(track), change)
        if why := why or self._forget_wait(change):
            return why  # for dry runs; a proposal has waited in `unsettled`
        about: Track | None = track
        if isinstance(change, EraseDevice):
            about = self._tracks().get(change.array)
            early = about is not None and self._may_use(about, change.device)
        elif isinstance(change, StartArray | JoinRunner) or self._starts_for_check(track, change):
            early = self._is_stopping(track)
        else:
            unapplied = not all(c.is_mark for c in track.open)
            early = unapplied and Policy.NEEDS_APPLIED in policy_of(change)
        if not early or about is None or about.committed is None:
            return ""
        name = about.committed.state.name
        return f"{name}: waiting for every node to apply the previous change"

    def _starts_for_check(self, track: Track, change: Change) -> bool:
        state, level = state_of(track), self._ledger.cluster.level
        return isinstance(state, ArrayState) and starts_for_check(state, change, level)

    def _is_stopping(self, track: Track) -> bool:
        """Whether a live node has yet to apply its stop: skipping it would keep its old slot.

        The former owner of an exclusive array is waited for even if it is silent.
        """
        return any(
            life not in commit.entry.state.running
            and (commit.entry.state.exclusive or self._membership.alive(life.node))
            for commit in track.open
            if isinstance(commit.entry.state, ArrayState)
            for life in self._missing(track, commit)
        )

    def _may_use(self, track: Track, device: DeviceId) -> bool:
        return any(
            self._missing(track, commit)
            for commit in track.open
            if commit.removed is None or device in commit.removed
        )

    def unsettled(self, track: Track, change: Change) -> str:
        """Why it has to be asked for again ('' if it can be done, or refused, by now)."""
        state = state_of(track)
        if isinstance(state, ClusterState):
            return self._not_held(state, change) or self._forget_wait(change)
        return (
            activation_wait(self._env, self._membership, state, change)
            or self._unheard(state, change)
            or _between_sizes(state, change)
            or _bitmap_pending(state, change)
            or _among_bits(state, change)
            or _during_repair(state, change)
        )

    def _unheard(self, state: ArrayState | None, change: Change) -> str:
        """Why nobody knows yet if the array that is to be started runs."""
        node = change.node if isinstance(change, StartArray) else None
        if node is not None and node in self._membership.up and not self._membership.alive(node):
            return f"waiting for a heartbeat from {self._env.name_of(node)}"
        if not (isinstance(change, StartArray) and state is not None and state.running):
            return ""
        if any(self._membership.answered(life) for life in state.running):
            return ""
        names = sorted({self._env.name_of(life.node) for life in state.running})
        return (
            f"{state.name}: listed as running on {', '.join(names)}; waiting until one of these "
            "nodes answers or all are fenced"
        )

    def term_needed(self, change: Change) -> int:
        """The term that this writer has to stand down with, or 0.

        If an array is adopted whose events its own stamps would not exceed: the next is above.
        """
        if not isinstance(change, AdoptArray):
            return 0
        if change.array in self._tracks() and not is_switch(change):
            return 0
        if self._ledger.stamp(change.array).next(self._ledger.term).events > change.events:
            return 0
        if change.events >= EVENTS_MAX:
            return 0  # refused as implausible
        return max(change.events >> 32, self._ledger.term)

    def _forget(
        self, state: ClusterState, change: ForgetArray, *, stopped: bool = False
    ) -> ClusterState | Refused:
        """One that is given up is forgotten up to its latest commit. stopped: in a dry run."""
        given_up = change.stamp == ZERO
        track = self._tracks().get(change.array)
        entry = track.committed if track and given_up else None
        if entry is not None and isinstance(entry.state, ArrayState):
            if entry.state.snapshot is not None:
                return Refused(in_the_way(entry.state.snapshot))
            change = replace(change, stamp=entry.stamp, serial=entry.state.last_serial)
        if stopped or self.may_forget(change):
            return forget_array(state, change)
        name = entry.state.name if entry else f"array {change.array}"
        why = Hint(f"{name} is running or starting; ", run_first(*to_stop(name)))
        return Refused(why) if given_up else state

    def _forget_wait(self, change: Change) -> str:
        """Why a lost array that is stopped or released cannot be forgotten just yet."""
        if not (isinstance(change, ForgetArray) and change.lost):
            return ""
        track = self._tracks().get(change.array)
        entry = track.committed if track else None
        if entry is None or not isinstance(entry.state, ArrayState):
            return ""
        runs = not entry.state.released and not self._is_left(entry.state, entry.stamp)
        if runs or self.may_forget(replace(change, stamp=entry.stamp)):
            return ""
        return f"{entry.state.name}: waiting for every node to apply the previous change"

    def _is_going(self, track: Track) -> bool:
        """Whether the commit that forgets the array is under way: nothing begins in it any more."""
        cluster = self._tracks().get(CLUSTER_KEY)
        entry = cluster.entry if cluster else None
        if entry is None or track.committed is None or not isinstance(entry.state, ClusterState):
            return False
        return gone_at(entry.state, track.key) >= track.committed.stamp

    def may_forget(self, change: ForgetArray) -> bool:
        """Whether nobody needs this array, and nobody lags behind: every member is plain, if it is
        released (but for lost ones), or nobody runs it, if it is given up."""
        track = self._tracks().get(change.array)
        entry = track.committed if track else None
        return (
            track is not None
            and entry is not None
            and entry.stamp == change.stamp
            and isinstance(entry.state, ArrayState)
            and (track.stage is Stage.IDLE or (change.lost and track.stage is Stage.PROJECTING))
            and (self._is_left(entry.state, entry.stamp) or (change.lost and entry.state.released))
            and not any(self._missing(track, commit) for commit in track.open)
        )

    def _is_left(self, state: ArrayState, stamp: Stamp) -> bool:
        if state.released:
            return self._ledger.projected_at(state.uuid) >= stamp
        return not (state.active or state.running)

    def _not_held(self, state: ClusterState, change: Change) -> str:
        """The voters change only when a quorum of the new ones has stored whatever was committed.

        Quorums of two sets in a row meet, those of the next but one need not: without this an
        entry could be lost that only some of the first set have (docs/adr/0008).
        """
        if Policy.CHANGES_VOTERS not in policy_of(change):
            return ""
        assert isinstance(change, VoterChange)
        voters = change_voters(state, change)
        if isinstance(voters, Refused) or voters == state:
            return ""
        if not self._in_reach(voters):
            return "the new voters would have no quorum; bring back the witness or another node"
        joins = isinstance(change, BindVoter) and voters.voter(change.node)
        if joins and joins.node and self._upgrade and not self._upgrade.has_stored(joins.node):
            return f"{joins.name} gets its vote once it has stored the cluster's timings"
        for track in self._tracks().values():
            if track.key == CLUSTER_KEY or track.committed is None:
                continue
            if not is_quorum(voters, track.held_by, self._env.names):
                return (
                    "waiting for a quorum of the new voters to store the latest commit of "
                    f"{track.committed.state.name}"
                )
        return ""

    def _endings(self, state: ArrayState | None) -> list[EndLife]:
        """The lives that were fenced end in the very next commit: none may leave in order."""
        running = state.running if state is not None else ()
        return [EndLife(state.uuid, x) for x in running if x in self._membership.fenced and state]

    def _checkpoints(
        self, state: ArrayState | None, changes: Iterable[Change]
    ) -> tuple[Checkpoint, ...]:
        """How far a pass has come that these changes may end: it goes on from there later."""
        ends = any(Policy.SAVES_CHECKPOINT in policy_of(x) for x in changes)
        found = self._progress(state) if state is not None and ends else None
        return (found,) if found is not None else ()

    def _hand_over_refusal(self, change: HandOver) -> Refused | None:
        name = self._env.name_of(change.target)
        if self._ledger.cluster.voter(change.target) is None:
            return Refused(f"cannot transfer the writer role to {name}: it is not a voter")
        if not self._membership.alive(change.target):
            return Refused(f"cannot transfer the writer role to {name}: it does not answer")
        return None

    def _erase_refusal(self, change: EraseDevice, first: tuple[Change, ...]) -> Refused | None:
        """first: they may take the device out of its array, or have that forgotten."""
        if any(isinstance(c, RemoveMember) and c.device == change.device for c in first):
            return None
        forgotten = {c.array for c in first if isinstance(c, ForgetArray)}
        tracks = (t for t in self._tracks().values() if t.key not in forgotten)
        entries = (e for t in tracks for e in (t.committed, t.entry) if e is not None)
        states = [e.state for e in entries if isinstance(e.state, ArrayState)]
        problem = erase_problem(change.device, change.path, states)
        return Refused(problem) if problem else None


def _between_sizes(state: ArrayState | None, change: Change) -> str:
    """Two sizes at once are as many as an array can have, and only while it is written."""
    if state is None or state.former_sectors is None:
        return ""
    if Policy.NEEDS_SETTLED_SIZE not in policy_of(change):
        return ""
    return f"{state.name}: waiting for every node to apply the new size"


def _bitmap_pending(state: ArrayState | None, change: Change) -> str:
    pending = state is not None and state.bitmap is BitmapMode.PENDING
    if state is None or not pending or Policy.NEEDS_SETTLED_SIZE not in policy_of(change):
        return ""
    return f"{state.name}: waiting until every node has added its bitmap"


def _widened(change: ArrayChange, state: ArrayState | None, cluster: ClusterState) -> ArrayChange:
    """A stop on the last node stops the array as a whole, so that its members can be reused."""
    shared = state is not None and not state.exclusive
    if isinstance(change, StopArray) and change.node is not None and state and shared:
        nodes = (voter.node for voter in cluster.voters if voter.node is not None)
        if is_last_node(state, change.node, nodes):
            return StopArray(change.array)
    return change


def _among_bits(state: ArrayState | None, change: Change) -> str:
    """What dead nodes left behind is resynced before an array is still: see arrays.py."""
    stills = Policy.STOPS_SYNC in policy_of(change)
    if not stills or state is None or not has_bits_of_others(state):
        return ""
    return f"{state.name}: waiting for the bitmap resync that follows a node failure"


def _during_repair(state: ArrayState | None, change: Change) -> str:
    """The keeper interrupts it in a commit of its own: md has to be idle before this one."""
    if state is None or not is_repairing(state) or Policy.NEEDS_IDLE not in policy_of(change):
        return ""
    return f"{state.name}: interrupting the background repair"


def state_of(track: Track) -> ArrayState | ClusterState | None:
    """As it is committed."""
    return track.committed.state if track.committed else None
