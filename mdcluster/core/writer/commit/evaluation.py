"""Evaluation of proposals, for commits and dry runs. It has no side effects.

`rules/arrays.py` computes an array's new state. This module adds the checks that need more context:
voters, fenced incarnations, other arrays, sync progress and lagging nodes.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict, replace

from mdcluster.core.env import Env
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.model.array import ArrayState, BitmapMode
from mdcluster.core.model.changes import (
    AddRunningNode,
    AdoptArray,
    ArrayChange,
    BeginSync,
    BindVoter,
    BumpEventCount,
    Change,
    Checkpoint,
    ClearFailures,
    EndIncarnation,
    EndSync,
    EraseDevice,
    FailoverChange,
    ForgetArray,
    ForgetWriter,
    Reconfigure,
    RecordFence,
    RecordHazards,
    RemoveMember,
    RemoveRunningNode,
    SetFailover,
    SetRestart,
    SetSyncBudget,
    StartArray,
    StopArray,
    TransferWriter,
    VoterChange,
)
from mdcluster.core.model.cluster import (
    ClusterState,
    array_states,
    is_cluster_entry,
)
from mdcluster.core.model.cures import Hint, run_first, stop_arguments
from mdcluster.core.model.feature_table import Feature
from mdcluster.core.model.ids import CLUSTER_KEY, ZERO_VERSION, CommitVersion, DeviceId, Incarnation
from mdcluster.core.model.reasons import Code, Refusal, conflict
from mdcluster.core.quorum.stable_state import (
    StableState,
    last_sync_serial_of_released,
    tombstone_version,
)
from mdcluster.core.rules.adoption import EVENT_COUNT_MAX
from mdcluster.core.rules.arrays import apply_change, is_resyncing_dead_nodes
from mdcluster.core.rules.cluster import capacity
from mdcluster.core.rules.cluster.hazards import with_record
from mdcluster.core.rules.cluster.voters import (
    change_voters,
    forget_array,
    with_restart,
    with_writer,
)
from mdcluster.core.rules.cluster.votes import is_quorum
from mdcluster.core.rules.copies.erasing import protection
from mdcluster.core.rules.exclusive import start_refusal
from mdcluster.core.rules.failover import lifecycle, remembered
from mdcluster.core.rules.forks import resolves_fork
from mdcluster.core.rules.placement import is_only_node_started
from mdcluster.core.rules.policy import Policy, policy_of
from mdcluster.core.rules.snapshots import snapshot_conflict
from mdcluster.core.rules.sync import scrubs
from mdcluster.core.rules.sync.crash_repair import is_repairing
from mdcluster.core.rules.sync.unowned import must_start_for_scrub
from mdcluster.core.writer.commit.activation import activation_wait
from mdcluster.core.writer.commit.blank_slots import BlankSlots
from mdcluster.core.writer.commit.dropped_members import with_full_recoveries
from mdcluster.core.writer.commit.pipeline import (
    CommitStage,
    FailoverProposal,
    Pipeline,
    Proposal,
    UnappliedCommit,
)
from mdcluster.core.writer.commit.shared import is_starting_or_stopping
from mdcluster.core.writer.upgrade_reconciler import UpgradeReconciler

_SINGLE_ARRAY_CHANGES = (
    BumpEventCount,
    AddRunningNode,
    RemoveRunningNode,
    EndIncarnation,
    BeginSync,
    Checkpoint,
    EndSync,
)
"""Frequent changes whose rules need no other array's state, so that state is not collected."""
_Setting = SetSyncBudget | FailoverChange | RecordFence | ClearFailures


class ProposalEvaluator:
    """Computes the state that a proposal would commit, or why it cannot be committed now."""

    def __init__(
        self,
        env: Env,
        stable_state: StableState,
        detector: FailureDetector,
        *,
        pipelines: Callable[[], Mapping[str, Pipeline]],
        lagging_nodes: Callable[[Pipeline, UnappliedCommit], list[Incarnation]],
        progress: Callable[[ArrayState], Checkpoint | None],
        upgrade: UpgradeReconciler,
        has_reachable_quorum: Callable[[ClusterState], bool],
        blank_slots: BlankSlots | None = None,
    ) -> None:
        self._upgrade = upgrade
        self._has_reachable_quorum = has_reachable_quorum
        self._env = env
        self._stable_state = stable_state
        self._detector = detector
        self._blank_slots = blank_slots or BlankSlots(env, stable_state)
        self._pipelines = pipelines
        self._lagging_nodes = lagging_nodes
        self._progress = progress
        cluster = stable_state.cluster
        self._previous_writers = cluster.writers[-1:]
        # This holds for the whole term, as the level may rise before a rebooted host is fenced.
        self._may_have_ungated_hosts = cluster.is_below_floor and not cluster.supports(
            Feature.ERROR_GATES
        )

    def evaluate(
        self,
        pipeline: Pipeline,
        proposal: Proposal,
        prepared: tuple[Incarnation, ...],
        preceding: Iterable[Change] = (),
    ) -> ArrayState | ClusterState | Refusal:
        """Return the proposal's new state or its refusal, assuming the changes in `preceding`."""
        preceding = tuple(preceding)
        if refusal := self._failover_refusal(proposal):
            return refusal
        after = self._new_state(pipeline, proposal, prepared, preceding)
        if isinstance(after, Refusal):
            return after
        return self._why_over_capacity(pipeline, after, preceding) or after

    def _failover_refusal(self, proposal: Proposal) -> Refusal | None:
        """Apply the rules of both the committed failovers and any that are being committed."""
        about = self._pipelines().get(getattr(proposal.change, "array", ""))
        state = committed_state(about) if about else None
        if isinstance(proposal, FailoverProposal) or not isinstance(state, ArrayState):
            return None
        committed = committed_cluster(self._pipelines())
        refusal = lifecycle.command_refusal(committed, state, proposal.change)
        return refusal or lifecycle.command_refusal(
            self._stable_state.cluster, state, proposal.change
        )

    def _with_setting(self, cluster: ClusterState, change: _Setting) -> ClusterState | Refusal:
        if isinstance(change, SetSyncBudget):
            given = {name: value for name, value in asdict(change).items() if value is not None}
            return replace(cluster, sync_budget=replace(cluster.sync_budget, **given))
        if isinstance(change, RecordFence | ClearFailures):
            result = remembered.change_failures(cluster, change)
        else:
            arrays = {state.uuid: state for state in self.other_arrays(CLUSTER_KEY)}
            result = self._joining_refusal(cluster, change) or lifecycle.change_failover(
                cluster, change, arrays
            )
        return result

    def _joining_refusal(self, cluster: ClusterState, change: _Setting) -> Refusal | None:
        """Keep an array out of a running failover while the owner may be about to lose it."""
        arrays = change.config.services.arrays if isinstance(change, SetFailover) else ()
        failover = lifecycle.failover_of(cluster, arrays[0]) if arrays else None
        if not (failover and failover.ownership):
            return None
        for pipeline in map(self._pipelines().get, sorted({*arrays} - {*failover.arrays})):
            if pipeline and is_starting_or_stopping(pipeline):
                cause = "an array cannot join a failover while it is being started or stopped"
                return Refusal(Code.BUSY, cause, "try again")
        return None

    def _why_over_capacity(
        self, pipeline: Pipeline, after: ArrayState | ClusterState, first: tuple[Change, ...]
    ) -> Refusal | None:
        """Return the limit that `after` exceeds, or None. Commits in flight count too."""
        before, cluster = committed_state(pipeline), committed_cluster(self._pipelines())
        if isinstance(after, ClusterState):
            count = len(self.other_arrays(CLUSTER_KEY))
            if after.witness is not None and cluster.witness is None:
                return capacity.witness_limit_refusal(cluster, count)
            grows = len(after.voters) > len(cluster.voters)
            return capacity.voter_limit_refusal(len(after.voters), count) if grows else None
        if isinstance(before, ArrayState) and len(after.members) <= len(before.members):
            return None
        arrays = (*self._unforgotten_arrays(pipeline.key, first), after)
        for one in (cluster, self._stable_state.cluster) if before is None else ():
            if why := capacity.array_limit_refusal(one, len(arrays)):
                return why
        return capacity.member_limit_refusal(arrays)

    def _unforgotten_arrays(self, key: str, first: tuple[Change, ...]) -> tuple[ArrayState, ...]:
        forgotten = {step.array for step in first if isinstance(step, ForgetArray)}
        return tuple(other for other in self.other_arrays(key) if other.uuid not in forgotten)

    def _under_former_names(self, key: str) -> tuple[ArrayState, ...]:
        """Return the committed state of each other array whose rename is not committed yet.

        That rename may still be lost, so no other array may take the former name.
        """
        pairs = ((x.committed, x.entry) for x in self._pipelines().values() if x.key != key)
        return tuple(
            old.state
            for old, new in pairs
            if old
            and new
            and isinstance(old.state, ArrayState)
            and old.state.name != new.state.name
        )

    def _new_state(
        self,
        pipeline: Pipeline,
        proposal: Proposal,
        running_nodes: tuple[Incarnation, ...],
        first: tuple[Change, ...],
    ) -> ArrayState | ClusterState | Refusal:
        state = committed_state(pipeline)
        change = proposal.change
        cluster = committed_cluster(self._pipelines())
        if why := self._upgrade.refusal((change,), cluster):
            return why
        if isinstance(change, Reconfigure):
            changed = replace(
                cluster, level=change.level, timing=change.timing, next_timing=change.next_timing
            )
            return with_writer(changed, self._env.me)
        if isinstance(change, ForgetWriter):
            return replace(
                cluster, writers=tuple(x for x in cluster.writers if x != change.incarnation)
            )
        if isinstance(change, SetRestart):
            return with_restart(cluster, change)
        if isinstance(change, RecordHazards):
            return with_record(cluster, change)
        if isinstance(change, _Setting):
            return self._with_setting(cluster, change)
        if isinstance(change, AdoptArray):
            serial = last_sync_serial_of_released(self._stable_state.cluster, change.array)
            change = replace(change, state=replace(change.state, last_sync_serial=serial))
        if isinstance(change, VoterChange):
            return change_voters(cluster, change)
        if isinstance(change, ForgetArray):
            stopped = any(isinstance(step, StopArray) for step in first)
            return self._add_tombstone(cluster, change, stopped=stopped)
        if isinstance(change, TransferWriter):
            assert state is not None
            return self._transfer_refusal(change) or state
        if isinstance(change, EraseDevice):
            assert state is not None
            return self._erase_refusal(change, tuple(first)) or state
        if isinstance(state, ClusterState):
            return Refusal(Code.NOT_FOUND, f"{pipeline.key} is not an array")
        return self._new_array_state(pipeline, change, proposal.force, running_nodes, first)

    def _new_array_state(
        self,
        pipeline: Pipeline,
        change: ArrayChange,
        force: bool,
        running_nodes: tuple[Incarnation, ...],
        first: tuple[Change, ...],
    ) -> ArrayState | Refusal:
        state, cluster = committed_state(pipeline), committed_cluster(self._pipelines())
        assert not isinstance(state, ClusterState)
        if state is not None and self._is_being_forgotten(pipeline):
            return conflict(f"{state.name} is being removed from the cluster")
        alone = not first and isinstance(change, _SINGLE_ARRAY_CHANGES)
        others = () if alone else self._unforgotten_arrays(pipeline.key, first)
        others += () if alone else self._under_former_names(pipeline.key)
        on_members = self._stable_state.version_on_members(pipeline.key)
        before = (step for step in first if isinstance(step, ArrayChange))
        endings = self._changes_ending_fenced_nodes(state)
        for step in (*self._checkpoints_before(state, (*endings, change)), *endings, *before):
            judged = self._with_crash_details(pipeline, step)
            state = self._without_trust_in_dropped(pipeline, state, judged)
            result = apply_change(state, judged, others=others, on_members=on_members)
            if isinstance(result, Refusal):
                return result
            state = self._blank_slots.free(pipeline, result) if step in endings else result
        if must_start_for_scrub(state, change):
            start = StartArray(change.array, node=self._env.me.node, sync_only=True)
            result = apply_change(state, start, others=others, prepared=(self._env.me,))
            if isinstance(result, Refusal):
                return result
            state = result
        if state is not None and (why := start_refusal(state, change, self._env.name_of)):
            return why
        judged = self._with_crash_details(pipeline, change)
        return apply_change(
            self._without_trust_in_dropped(pipeline, state, judged),
            _full_stop_if_last_node(judged, state, cluster),
            others=others,
            prepared=running_nodes,
            force=force,
            on_members=on_members,
        )

    def _with_crash_details(self, pipeline: Pipeline, change: ArrayChange) -> ArrayChange:
        """Add to `EndIncarnation` the failures the node missed, and if it may have lost bits."""
        if not isinstance(change, EndIncarnation):
            return change
        lost_bits = self._env.config.may_lose_bits(change.incarnation)
        return replace(
            change,
            lost_bits=lost_bits,
            unsent_failures=pipeline.unsent_failures(change.incarnation),
        )

    def _without_trust_in_dropped(
        self, pipeline: Pipeline, state: ArrayState | None, change: ArrayChange
    ) -> ArrayState | None:
        """Give a full recovery to the failed members that a crashed host may have dropped.

        They stay in `unsent_failures`, which also decides on their automatic re-add.
        """
        if state is None or not (isinstance(change, EndIncarnation) and change.lost_bits):
            return state
        host, config = change.incarnation, self._env.config
        slot = state.slot_of(host)
        if host not in state.running or change.join_epoch not in (0, slot and slot.join_epoch):
            return state  # the change is late, and has no effect
        # No writer preempts itself, and a host that has answered since could report its errors.
        has_known_past = host in pipeline.applied_by or host in self._previous_writers
        may_lack_gates = config.path_retry_ms is None or (
            self._may_have_ungated_hosts and host not in pipeline.applied_by
        )
        if may_lack_gates or (config.uses_reservations and not has_known_past):
            return with_full_recoveries(state, change.unsent_failures)
        return with_full_recoveries(state, pipeline.dropped_members.of(host))

    def refusal(self, pipeline: Pipeline, proposal: Proposal) -> Refusal | None:
        result = self.evaluate(pipeline, proposal, ())
        return result if isinstance(result, Refusal) else None

    def other_arrays(self, key: str) -> tuple[ArrayState, ...]:
        """Return the states of all other arrays, including states that are not committed yet."""
        states = []
        for pipeline in self._pipelines().values():
            entry = pipeline.entry or pipeline.committed
            if pipeline.key != key and entry and isinstance(entry.state, ArrayState):
                states.append(entry.state)
        return tuple(states)

    def why_await_apply(self, pipeline: Pipeline, change: Change) -> str | None:
        """Return why the change must wait for nodes to apply earlier commits, or None.
        A reshape must start from a state that every node has (see `reshape.py`). A device may be
        erased only when no node can still use it as a member."""
        why = activation_wait(self._env, self._detector, committed_state(pipeline), change)
        if why := why or self._why_delay_forget(change):
            return why  # only dry runs get here, since real proposals wait in `retry_reason`
        about: Pipeline | None = pipeline
        if isinstance(change, EraseDevice):
            about = self._pipelines().get(change.array)
            early = about is not None and self._may_still_use_device(about, change.device)
        elif isinstance(change, StartArray | AddRunningNode) or self._must_start_for_scrub(
            pipeline, change
        ):
            early = self._is_stopping(pipeline)
        elif Policy.WAITS_FOR_UNBLOCK in policy_of(change):
            early = pipeline.blocks_writes and bool(pipeline.unapplied)
        else:
            unapplied = not all(c.is_version_bump for c in pipeline.unapplied)
            early = unapplied and Policy.WAITS_FOR_APPLY in policy_of(change)
        if not early or about is None or about.committed is None:
            return None
        name = about.committed.state.name
        return f"{name}: waiting for every node to apply the previous change"

    def _must_start_for_scrub(self, pipeline: Pipeline, change: Change) -> bool:
        state = committed_state(pipeline)
        return isinstance(state, ArrayState) and must_start_for_scrub(state, change)

    def _is_stopping(self, pipeline: Pipeline) -> bool:
        """Return whether a live node has yet to apply a commit that stops the array on it.

        If a later start overtook the stop, the node would keep its old bitmap slot. The former
        owner of an exclusive array counts even if it is silent."""
        return any(
            x not in commit.entry.state.running
            and (commit.entry.state.exclusive or self._detector.alive(x.node))
            for commit in pipeline.unapplied
            if isinstance(commit.entry.state, ArrayState)
            for x in self._lagging_nodes(pipeline, commit)
        )

    def _may_still_use_device(self, pipeline: Pipeline, device: DeviceId) -> bool:
        return any(
            self._lagging_nodes(pipeline, commit)
            for commit in pipeline.unapplied
            if commit.removed_members is None or device in commit.removed_members
        )

    def retry_reason(self, pipeline: Pipeline, change: Change) -> str | None:
        state = committed_state(pipeline)
        if isinstance(state, ClusterState):
            return self._why_delay_voter_change(state, change) or self._why_delay_forget(change)
        return (
            activation_wait(self._env, self._detector, state, change)
            or self._why_await_silent_node(state, change)
            or _why_await_resize(state, change)
            or _why_await_new_bitmap(state, change)
            or _why_await_bitmap_resync(state, change)
            or _why_await_repair(state, change)
        )

    def _why_await_silent_node(self, state: ArrayState | None, change: Change) -> str | None:
        node = change.node if isinstance(change, StartArray) else None
        if node is not None and node in self._detector.up and not self._detector.alive(node):
            return f"waiting for a heartbeat from {self._env.name_of(node)}"
        if not (isinstance(change, StartArray) and state is not None and state.running):
            return None
        if self._detector.any_reported(state):
            return None
        names = sorted({self._env.name_of(incarnation.node) for incarnation in state.running})
        return (
            f"{state.name}: listed as running on {', '.join(names)}; waiting until one of these "
            "nodes answers or all are fenced"
        )

    def term_to_exceed(self, change: Change) -> int:
        """Return the term to exceed if an array to adopt has too high an event count, else 0."""
        if not isinstance(change, AdoptArray):
            return 0
        if change.array in self._pipelines() and not resolves_fork(change):
            return 0
        if (
            self._stable_state.version(change.array).next(self._stable_state.term).events
            > change.events
        ):
            return 0
        if change.events >= EVENT_COUNT_MAX:
            return 0  # `adoption_problem` refuses such an event count
        return max(change.events >> 32, self._stable_state.term)

    def _add_tombstone(
        self, state: ClusterState, change: ForgetArray, *, stopped: bool = False
    ) -> ClusterState | Refusal:
        """Add a tombstone, or refuse. `stopped` means that a dry run assumes an earlier stop."""
        given_up = change.version == ZERO_VERSION
        pipeline = self._pipelines().get(change.array)
        entry = pipeline.committed if pipeline and given_up else None
        if entry is not None and isinstance(entry.state, ArrayState):
            if entry.state.snapshot is not None:
                return snapshot_conflict(entry.state.snapshot)
            change = replace(change, version=entry.version, serial=entry.state.last_sync_serial)
        if stopped or self.may_forget(change):
            return forget_array(state, change)
        name = entry.state.name if entry else f"array {change.array}"
        why = Hint(f"{name} is running or starting; ", run_first(*stop_arguments(name)))
        return conflict(why) if given_up else state

    def _why_delay_forget(self, change: Change) -> str | None:
        if not (isinstance(change, ForgetArray) and change.lost):
            return None
        pipeline = self._pipelines().get(change.array)
        entry = pipeline.committed if pipeline else None
        if entry is None or not isinstance(entry.state, ArrayState):
            return None
        runs = not entry.state.released and not self._is_out_of_use(entry.state, entry.version)
        if runs or self.may_forget(replace(change, version=entry.version)):
            return None
        return f"{entry.state.name}: waiting for every node to apply the previous change"

    def _is_being_forgotten(self, pipeline: Pipeline) -> bool:
        """Return whether the array's tombstone is being committed, which bars further changes."""
        cluster = self._pipelines().get(CLUSTER_KEY)
        entry = cluster.entry if cluster else None
        if entry is None or pipeline.committed is None or not isinstance(entry.state, ClusterState):
            return False
        return tombstone_version(entry.state, pipeline.key) >= pipeline.committed.version

    def may_forget(self, change: ForgetArray) -> bool:
        """Return whether the array is out of use and every node has applied its commits.
        A released array also needs plain superblocks on all members, unless they are lost."""
        pipeline = self._pipelines().get(change.array)
        entry = pipeline.committed if pipeline else None
        return (
            pipeline is not None
            and entry is not None
            and entry.version == change.version
            and isinstance(entry.state, ArrayState)
            and (
                pipeline.stage is CommitStage.IDLE
                or (change.lost and pipeline.stage is CommitStage.WRITING_SUPERBLOCKS)
            )
            and (
                self._is_out_of_use(entry.state, entry.version)
                or (change.lost and entry.state.released)
            )
            and not any(self._lagging_nodes(pipeline, commit) for commit in pipeline.unapplied)
        )

    def _is_out_of_use(self, state: ArrayState, version: CommitVersion) -> bool:
        if state.released:
            return self._stable_state.version_on_members(state.uuid) >= version
        return not (state.active or state.running)

    def _why_delay_voter_change(self, state: ClusterState, change: Change) -> str | None:
        """Return why a voter change must wait, or None. A quorum of the new voters must first store
        every committed entry. Quorums of consecutive voter sets overlap, but after two changes they
        need not, so an entry that only some of the first set have could be lost."""
        if Policy.CHANGES_VOTERS not in policy_of(change):
            return None
        assert isinstance(change, VoterChange)
        voters = change_voters(state, change)
        if isinstance(voters, Refusal) or voters == state:
            return None
        if not self._has_reachable_quorum(voters):
            return "the new voters would have no quorum; bring back the witness or another node"
        joins = isinstance(change, BindVoter) and voters.voter(change.node)
        if joins and joins.node and not self._upgrade.has_stored_timings(joins.node):
            return f"{joins.name} gets its vote once it has stored the cluster's timings"
        for pipeline in self._pipelines().values():
            if pipeline.key == CLUSTER_KEY or pipeline.committed is None:
                continue
            if not is_quorum(voters, pipeline.stored_by, self._env.names):
                return (
                    "waiting for a quorum of the new voters to store the latest commit of "
                    f"{pipeline.committed.state.name}"
                )
        return None

    def _changes_ending_fenced_nodes(self, state: ArrayState | None) -> list[EndIncarnation]:
        """Return `EndIncarnation` for each fenced node, so that a stop cannot mark it as clean."""
        running = state.running if state is not None else ()
        return [
            EndIncarnation(state.uuid, x) for x in running if x in self._detector.fenced and state
        ]

    def _checkpoints_before(
        self, state: ArrayState | None, changes: Iterable[Change]
    ) -> tuple[Checkpoint, ...]:
        """Return a checkpoint of the sync's progress, if one of the changes may interrupt it."""
        ends = any(Policy.SAVES_CHECKPOINT in policy_of(x) for x in changes)
        found = self._progress(state) if state is not None and ends else None
        return (found,) if found is not None else ()

    def _transfer_refusal(self, change: TransferWriter) -> Refusal | None:
        name = self._env.name_of(change.target)
        if self._stable_state.cluster.voter(change.target) is None:
            return conflict(f"cannot transfer the writer role to {name}: it is not a voter")
        if not self._detector.alive(change.target):
            return conflict(f"cannot transfer the writer role to {name}: it does not answer")
        return None

    def _erase_refusal(self, change: EraseDevice, first: tuple[Change, ...]) -> Refusal | None:
        """Refuse to erase a member, unless a change in `first` removes it or forgets its array."""
        if any(isinstance(c, RemoveMember) and c.device == change.device for c in first):
            return None
        forgotten = {c.array for c in first if isinstance(c, ForgetArray)}
        pipelines = (t for t in self._pipelines().values() if t.key not in forgotten)
        entries = (e for t in pipelines for e in (t.committed, t.entry) if e is not None)
        states = array_states(entries)
        return protection(change.device, change.path, states)


def _why_await_resize(state: ArrayState | None, change: Change) -> str | None:
    if state is None or state.old_size_sectors is None:
        return None
    if Policy.WAITS_FOR_GROW not in policy_of(change):
        return None
    return f"{state.name}: waiting for every node to apply the new size"


def _why_await_new_bitmap(state: ArrayState | None, change: Change) -> str | None:
    pending = state is not None and state.bitmap is BitmapMode.PENDING
    if state is None or not pending or Policy.WAITS_FOR_GROW not in policy_of(change):
        return None
    return f"{state.name}: waiting until every node has added its bitmap"


def _full_stop_if_last_node(
    change: ArrayChange, state: ArrayState | None, cluster: ClusterState
) -> ArrayChange:
    """Turn a stop on the last node into a full stop, so that the members can be reused."""
    shared = state is not None and not state.exclusive
    if isinstance(change, StopArray) and change.node is not None and state and shared:
        nodes = (voter.node for voter in cluster.voters if voter.node is not None)
        if is_only_node_started(state, change.node, nodes):
            return StopArray(change.array)
    return change


def _why_await_bitmap_resync(state: ArrayState | None, change: Change) -> str | None:
    stops_sync = Policy.STOPS_SYNC in policy_of(change)
    if not stops_sync or state is None or not is_resyncing_dead_nodes(state):
        return None
    return f"{state.name}: waiting for the bitmap resync that follows a node failure"


def _why_await_repair(state: ArrayState | None, change: Change) -> str | None:
    if (
        state is None
        or not scrubs.gives_way(state)
        or Policy.REFUSED_DURING_SYNC not in policy_of(change)
    ):
        return None
    work = "background repair" if is_repairing(state) else "resumed check or repair"
    return f"{state.name}: interrupting the {work}"


def committed_state(pipeline: Pipeline) -> ArrayState | ClusterState | None:
    return pipeline.committed.state if pipeline.committed else None


def committed_cluster(pipelines: Mapping[str, Pipeline]) -> ClusterState:
    entry = pipelines[CLUSTER_KEY].committed
    assert is_cluster_entry(entry), "a writer commits the cluster entry first"
    return entry.state
