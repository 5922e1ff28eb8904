"""The writer's decisions for failover groups: where each runs, and when it moves.

    no owner -> arrays activated -> STARTING -> RUNNING -> STOPPING -> RELEASING -> no owner

* A node becomes the owner only when it has all arrays, and no start or stop of them is pending.
* The arrays are deactivated only after the owner has reported its services down, or has lost an
  array. It loses one only by fencing, or with its services down (`local/_services.py`).
* A fenced host may still be running, so the writer also waits until its service lease has ended.
* Only a command or a fault moves a running group. A better node never does.
"""

from dataclasses import dataclass, replace
from typing import Final

from mdcluster.core.env import Env
from mdcluster.core.leader._failover.placement import Placement
from mdcluster.core.leader._failover.storage_watch import StorageWatch, Survey
from mdcluster.core.leader.commit._shared import pending_proposals
from mdcluster.core.leader.commit.commits import Commits
from mdcluster.core.leader.commit.evaluation import committed_state
from mdcluster.core.leader.commit.rounds import Rounds
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.messages import HostFenced, ServiceReport
from mdcluster.core.model import _failover as model
from mdcluster.core.model._failover import (
    Cause,
    Group,
    Mode,
    Ownership,
    Readiness,
    ServiceState,
    ServiceStatus,
    Stage,
)
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import AdvanceFailover, StartArray, StopArray
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.ids import CLUSTER_KEY, ArrayId, Incarnation
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.rules import _failover as rules

FAILURES_EXPIRE_MS: Final = 300_000
"""A group that has run for this long has its failures forgotten."""


@dataclass(slots=True)
class _PlannedMove:
    survey: Survey | None = None
    next_survey_ms: int = 0
    has_failed: bool = False  # a survey has found no node that reaches the disks


@dataclass(slots=True)
class _Progress:
    """The writer's notes on a group, until its ownership, mode or target changes."""

    key: tuple[Ownership | None, Mode, str]
    since_ms: int
    placement: Placement
    storage: StorageWatch | None = None
    move: _PlannedMove | None = None
    takeover_ms: int | None = None


class FailoverReconciler:
    """Proposes the next step of each failover group, on the writer."""

    def __init__(
        self,
        env: Env,
        stable_state: StableState,
        detector: FailureDetector,
        commits: Commits,
        rounds: Rounds,
    ) -> None:
        self._env = env
        self._stable_state = stable_state
        self._detector = detector
        self._commits = commits
        self._rounds = rounds
        self._reports: dict[str, tuple[Incarnation, ServiceReport]] = {}  # by node
        self._progress: dict[ArrayId, _Progress] = {}
        self._placement_count = 0
        self._is_reconciling = False

    def on_report(self, sender: Incarnation, msg: ServiceReport) -> bool:
        """Store a node's report, and return whether it has changed."""
        if self._detector.is_fenced_or_preempted(sender):
            self._env.send(sender.node, HostFenced(self._stable_state.term, sender))
        is_new = self._reports.get(sender.node) != (sender, msg)
        self._reports[sender.node] = sender, msg
        return is_new

    def reconcile(self, key: str) -> None:
        if self._is_reconciling or not (self._cluster.failovers or self._progress):
            return
        self._is_reconciling = True
        groups = {group.key: group for group in self._cluster.failovers}
        self._progress = {one: notes for one, notes in self._progress.items() if one in groups}
        pending = (one.change for one in pending_proposals(self._commits.pipelines[CLUSTER_KEY]))
        advancing = {one.before.key for one in pending if isinstance(one, AdvanceFailover)}
        for group in groups.values():
            is_due = key in (CLUSTER_KEY, *group.arrays) and group.key not in advancing
            if is_due and (after := self._next(group)) != group:
                self._commits.propose_internal(AdvanceFailover(group, after))
        self._is_reconciling = False

    @property
    def _cluster(self) -> ClusterState:
        cluster = committed_state(self._commits.pipelines[CLUSTER_KEY])
        assert isinstance(cluster, ClusterState)
        return cluster

    def _state(self, array: ArrayId) -> ArrayState | None:
        pipeline = self._commits.pipelines.get(array)
        state = committed_state(pipeline) if pipeline else None
        return state if isinstance(state, ArrayState) else None

    def _states(self, group: Group) -> list[ArrayState]:
        return [state for array in group.arrays if (state := self._state(array))]

    def _report_of(self, node: Incarnation) -> ServiceReport | None:
        sender, report = self._reports.get(node.node, (None, None))
        return report if sender == node else None

    def _progress_of(self, group: Group) -> _Progress:
        key = group.ownership, group.mode, group.target
        if group.key not in self._progress or self._progress[group.key].key != key:
            self._placement_count += 1
            prefix = f"{self._env.me.boot_id}/{self._stable_state.term}/f{self._placement_count}"
            placement = Placement(self._env, self._commits, prefix)
            self._progress[group.key] = _Progress(key, self._env.now_ms, placement)
        return self._progress[group.key]

    def _age_ms(self, group: Group) -> int:
        return self._env.now_ms - self._progress_of(group).since_ms

    def _ready_nodes(self, group: Group) -> dict[str, Incarnation]:
        nodes = {}
        for node in sorted(self._detector.candidates()):
            name, report = self._env.name_of(node.node), self._report_of(node)
            is_ready = report is not None and report.readiness is Readiness.READY
            if is_ready and rules.is_candidate(self._cluster, group, name):
                nodes[name] = node
        return nodes

    def _awaits_nodes(self, group: Group) -> bool:
        """Return whether to give the connected candidates a moment more to report as ready."""
        names = map(self._env.name_of, (self._env.me.node, *self._detector.up))
        wanted = {name for name in names if rules.is_candidate(self._cluster, group, name)}
        if group.cause in (Cause.SHUTDOWN, Cause.HOST_LOST) and group.target != group.former_owner:
            wanted.discard(group.former_owner)
        is_early = self._age_ms(group) < self._env.timing.evict_ms
        return is_early and not wanted <= self._ready_nodes(group).keys()

    def _is_settled(self, group: Group) -> bool:
        """Return whether no start or stop is under way, including one of an earlier writer."""
        return not any(
            any(commit.proposal is None for commit in pipeline.unapplied)
            or self._commits.has_pending(pipeline, StartArray)
            or self._commits.has_pending(pipeline, StopArray)
            for pipeline in (self._commits.pipelines[one.uuid] for one in self._states(group))
        )

    def _next(self, group: Group) -> Group:
        """Return the group after its next step, and propose any start or stop that it needs."""
        ownership, progress = group.ownership, self._progress_of(group)
        if ownership is None:
            return self._place(group) if group.mode is Mode.AUTOMATIC else group
        if ownership.stage is Stage.RELEASING:
            if self._is_settled(group) and progress.placement.release(self._states(group)):
                return _released(group)
            return replace(group, problem=rules.clipped(progress.placement.problem))
        report = self._report_of(ownership.owner)
        statuses = {(one.group, one.epoch): one for one in (report.statuses if report else ())}
        status = statuses.get((group.key, ownership.epoch))
        if report and status and status.state is ServiceState.DOWN:
            return self._after_stop(group, ownership.owner, report.readiness)
        if rules.has_all_arrays(ownership, map(self._state, group.arrays)):
            return self._judge(group, ownership, status)
        if self._has_lease_ended(progress, ownership.owner):
            return self._leave(group, Stage.RELEASING, Cause.HOST_LOST)
        return group

    def _after_stop(self, group: Group, owner: Incarnation, readiness: Readiness) -> Group:
        if self._detector.is_fenced_or_preempted(owner):
            return self._leave(group, Stage.RELEASING, Cause.HOST_LOST)
        if readiness is Readiness.LEAVING:
            return self._leave(group, Stage.RELEASING, Cause.SHUTDOWN)
        return self._leave(group, Stage.RELEASING, Cause.STORAGE_LOST, "it has left an array")

    def _has_lease_ended(self, progress: _Progress, owner: Incarnation) -> bool:
        if self._env.config.arrays_outlive_daemon and self._detector.is_replaced(owner):
            return True  # The host has rebooted.
        if progress.takeover_ms is None:
            delay_ms = self._env.timing.on_any_clock(rules.takeover_delay_ms(self._env.timing))
            progress.takeover_ms = self._detector.last_request_ms(owner) + delay_ms
        return self._env.now_ms >= progress.takeover_ms

    def _place(self, group: Group) -> Group:
        for array in group.arrays:
            if refusal := rules.unfit_array_refusal(array, self._state(array)):
                return replace(group, problem=rules.clipped(refusal))
        backoff_ms = self._env.timing.retry_max_ms * (4 ** len(group.failures) // 8)
        is_failure = group.cause in (Cause.SERVICE_FAILED, Cause.STORAGE_LOST)
        if is_failure and self._age_ms(group) < backoff_ms:
            return group
        nodes, states = self._ready_nodes(group), self._states(group)
        if not self._is_settled(group) or (group.target not in nodes and self._awaits_nodes(group)):
            return group
        if not nodes:
            return replace(group, problem="every candidate is down, drained, or without its agent")
        placement = self._progress_of(group).placement
        if (node := placement.place(group, nodes, states)) is None:
            return replace(group, problem=rules.clipped(placement.problem))
        epochs = tuple(rules.join_epoch_of(state, node) for state in states)
        ownership = Ownership(node, epochs, Stage.STARTING)
        return replace(group, ownership=ownership, target="", problem="")

    def _judge(self, group: Group, ownership: Ownership, status: ServiceStatus | None) -> Group:
        """Return the next step of a group whose owner has its arrays."""
        state, detail = (status.state, status.detail) if status else (None, "")
        is_troubled = state in (ServiceState.FAILED, ServiceState.STUCK)
        if status is not None:
            group = replace(group, problem=rules.clipped(detail) if is_troubled else "")
        if group.mode is Mode.AUTOMATIC and self._has_lost_storage(group, ownership.owner):
            left = self._leave(group, Stage.STOPPING, Cause.STORAGE_LOST)
            return replace(left, cause=Cause.STORAGE_LOST, problem=group.problem)
        if ownership.stage is Stage.STOPPING:
            return group
        if group.mode not in (Mode.AUTOMATIC, Mode.SUSPENDED):
            return self._leave(group, Stage.STOPPING, Cause.COMMAND)
        if state is ServiceState.UP and ownership.stage is Stage.STARTING:
            return replace(group, ownership=replace(ownership, stage=Stage.RUNNING))
        if group.mode is Mode.SUSPENDED:
            return group
        if state is ServiceState.FAILED:
            return self._leave(group, Stage.STOPPING, Cause.SERVICE_FAILED, detail or "it failed")
        if state is ServiceState.UP and self._age_ms(group) >= FAILURES_EXPIRE_MS:
            group = replace(group, failures=())
        return self._move_if_wanted(group, self._env.name_of(ownership.owner.node))

    def _move_if_wanted(self, group: Group, owner: str) -> Group:
        """Begin a planned move, but only if the group has somewhere to go."""
        progress, nodes = self._progress_of(group), self._ready_nodes(group)
        if group.target == owner:
            return replace(group, target="")
        if group.target:
            nodes = {name: node for name, node in nodes.items() if name == group.target}
        elif rules.is_candidate(self._cluster, group, owner):
            progress.move = None
            return group
        move = progress.move = progress.move or _PlannedMove()
        self._survey(move, group, set(nodes.values()))
        if move.survey and move.survey.nodes_with_copy.intersection(nodes.values()):
            cause = Cause.COMMAND if group.target else Cause.DRAINED
            return self._leave(group, Stage.STOPPING, cause)
        is_undecided = not move.has_failed if nodes else self._awaits_nodes(group)
        if is_undecided:
            return group
        if group.target:
            return replace(group, target="")
        cause_text = "no other candidate is ready and reaches its disks"
        return replace(group, problem=f"it cannot leave {owner}: {cause_text}")

    def _survey(self, move: _PlannedMove, group: Group, nodes: set[Incarnation]) -> None:
        if move.survey is None and nodes and self._env.now_ms >= move.next_survey_ms:
            move.survey = Survey(self._rounds, self._states(group), nodes)
        elif move.survey and move.survey.is_complete and not move.survey.nodes_with_copy & nodes:
            move.survey, move.has_failed = None, True
            move.next_survey_ms = self._env.now_ms + self._env.timing.retry_max_ms

    def _has_lost_storage(self, group: Group, owner: Incarnation) -> bool:
        progress = self._progress_of(group)
        others = set(self._ready_nodes(group).values()) - {owner}
        if not others or owner not in self._detector.candidates():
            progress.storage = None
            return False
        progress.storage = progress.storage or StorageWatch(self._env, self._rounds, owner)
        progress.storage.poll(self._states(group), others)
        return progress.storage.is_lost

    def _leave(self, group: Group, stage: Stage, cause: Cause, failure: str = "") -> Group:
        """Move on to `stage`. A group that is already stopping keeps its first cause."""
        ownership = group.ownership
        assert ownership is not None
        group = replace(group, ownership=replace(ownership, stage=stage), problem="")
        if ownership.stage is Stage.STOPPING:
            return group
        name = self._env.name_of(ownership.owner.node)
        if failure:
            failures = (*group.failures, model.Failure(name, rules.clipped(failure)))
            group = replace(group, failures=failures[-model.FAILURES_MAX :])
        return replace(group, cause=cause, former_owner=name)


def _released(group: Group) -> Group:
    gives_up = group.mode is Mode.AUTOMATIC and len(group.failures) >= model.FAILURES_MAX
    return replace(group, ownership=None, mode=Mode.FAILED if gives_up else group.mode, problem="")
