"""Evaluation of proposals, for commits and dry runs. It has no side effects.

`rules/arrays.py` computes an array's new state. This module adds the checks that need more context:
voters, fenced incarnations, other arrays, sync progress and lagging nodes.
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
"""Changes that can arrive for all arrays at once, and whose rules depend on no other array."""


class Evaluation:
    """Computes the outcome of a proposal from the current state of the writer's pipelines."""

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
        """`upgrade` and `in_reach` have defaults for compatibility with version 0.2."""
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
        """Return the proposal's new state or its refusal. `first` lists preceding changes."""
        first = tuple(first)
        after = self._outcome(track, ask, runners, first)
        if isinstance(after, Refused):
            return after
        why = self._over_capacity(track, after, first)
        return Refused(why) if why else after

    def _over_capacity(
        self, track: Track, after: ArrayState | ClusterState, first: tuple[Change, ...]
    ) -> str:
        """Return the limit that `after` exceeds, or ''. Commits in flight count towards limits."""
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
            change = replace(change, io_error=False)  # older nodes cannot store this flag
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
        """Add to an `EndLife` whether the node may have lost bits, and the failures it missed."""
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
        """Return the states of all other arrays, including states that are not committed yet."""
        states = []
        for track in self._tracks().values():
            entry = track.entry or track.committed
            if track.key != key and entry and isinstance(entry.state, ArrayState):
                states.append(entry.state)
        return tuple(states)

    def too_early(self, track: Track, change: Change) -> str:
        """Return why the change must wait for nodes to apply earlier commits, or ''.

        A reshape must start from a state that every node has (see `reshape.py`). A device may be
        erased only when no node can still use it as a member.
        """
        why = activation_wait(self._env, self._membership, state_of(track), change)
        if why := why or self._forget_wait(change):
            return why  # only dry runs get here, since real proposals wait in `unsettled`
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
        """Return whether a live node has yet to apply a commit that stops the array on it.

        If a start overtook the stop, the node would keep its old bitmap slot. The former owner of
        an exclusive array counts even if it is silent.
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
        """Return why the proposer must retry later, or '' if the change can be decided now."""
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
        """Return why a start must wait for an answer from a node, or ''."""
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
        """Return the term that the next writer must exceed for this change, or 0 if none.

        An adopted array needs commit versions above its event count.
        """
        if not isinstance(change, AdoptArray):
            return 0
        if change.array in self._tracks() and not is_switch(change):
            return 0
        if self._ledger.stamp(change.array).next(self._ledger.term).events > change.events:
            return 0
        if change.events >= EVENTS_MAX:
            return 0  # `adoption_problem` refuses such an event count
        return max(change.events >> 32, self._ledger.term)

    def _forget(
        self, state: ClusterState, change: ForgetArray, *, stopped: bool = False
    ) -> ClusterState | Refused:
        """Add a tombstone, or refuse. `stopped` means that a dry run assumes an earlier stop."""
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
        """Return why `--forget` of a stopped or released array must wait, or ''."""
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
        """Return whether the array's tombstone is being committed, which bars further changes."""
        cluster = self._tracks().get(CLUSTER_KEY)
        entry = cluster.entry if cluster else None
        if entry is None or track.committed is None or not isinstance(entry.state, ClusterState):
            return False
        return gone_at(entry.state, track.key) >= track.committed.stamp

    def may_forget(self, change: ForgetArray) -> bool:
        """Return whether the array is out of use and every node has applied its commits.

        A released array also needs plain superblocks on all members, unless the members are lost.
        """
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
        """Return why a voter change must wait, or ''.

        A quorum of the new voters must first store every committed entry. Quorums of consecutive
        voter sets overlap, but after two changes they need not, and an entry that only some of the
        first set have stored could be lost (docs/adr/0008).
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
        """Return an `EndLife` for each fenced incarnation, so that no stop counts it as clean."""
        running = state.running if state is not None else ()
        return [EndLife(state.uuid, x) for x in running if x in self._membership.fenced and state]

    def _checkpoints(
        self, state: ArrayState | None, changes: Iterable[Change]
    ) -> tuple[Checkpoint, ...]:
        """Return a checkpoint if the changes may interrupt the sync, so that it can resume."""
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
        """Refuse to erase a member, unless a change in `first` removes it or forgets its array."""
        if any(isinstance(c, RemoveMember) and c.device == change.device for c in first):
            return None
        forgotten = {c.array for c in first if isinstance(c, ForgetArray)}
        tracks = (t for t in self._tracks().values() if t.key not in forgotten)
        entries = (e for t in tracks for e in (t.committed, t.entry) if e is not None)
        states = [e.state for e in entries if isinstance(e.state, ArrayState)]
        problem = erase_problem(change.device, change.path, states)
        return Refused(problem) if problem else None


def _between_sizes(state: ArrayState | None, change: Change) -> str:
    """Return why the change must wait until the current resize has reached every node, or ''."""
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
    """Turn a stop on the last node into a full stop, so that the members can be reused."""
    shared = state is not None and not state.exclusive
    if isinstance(change, StopArray) and change.node is not None and state and shared:
        nodes = (voter.node for voter in cluster.voters if voter.node is not None)
        if is_last_node(state, change.node, nodes):
            return StopArray(change.array)
    return change


def _among_bits(state: ArrayState | None, change: Change) -> str:
    """Return why a pause or `--readonly` must wait for a bitmap resync (see `arrays.py`), or ''."""
    stills = Policy.STOPS_SYNC in policy_of(change)
    if not stills or state is None or not has_bits_of_others(state):
        return ""
    return f"{state.name}: waiting for the bitmap resync that follows a node failure"


def _during_repair(state: ArrayState | None, change: Change) -> str:
    """Return why the change must wait until `Keeper` has interrupted a background repair, or ''."""
    if state is None or not is_repairing(state) or Policy.NEEDS_IDLE not in policy_of(change):
        return ""
    return f"{state.name}: interrupting the background repair"


def state_of(track: Track) -> ArrayState | ClusterState | None:
    return track.committed.state if track.committed else None
