"""The writer's decisions for failovers: where each runs, and when it moves.

    no owner -> arrays activated -> STARTING -> RUNNING -> STOPPING -> RELEASING -> no owner

* A node becomes the owner only when it has all arrays, and no start or stop of them is pending.
* The arrays are deactivated only after the owner has reported its services down, or has lost an
  array. It loses one only by fencing, or with its services down (`local/services.py`).
* A fenced host may still be running, so the writer also waits until its service lease has ended.
* Only a command or a fault moves a running failover. A better node never does.
* If an array cannot be deactivated, the failover goes back to that node, and runs in a new epoch.
* A change of running services replaces the whole list in one commit, so a takeover runs either the
  old list or the new one. The old list stays reserved until the owner has reported on the change,
  or is down, so no other failover can take a dropped array or address too early.
* Several nodes can hold the arrays for their guests (`failover/holders.py`). The rules above apply
  to each of them.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from mdcluster.core.env import Env
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.messages import HostFenced, ServiceReport
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import AdvanceFailover
from mdcluster.core.model.checks import Checks
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.failover import (
    Cause,
    Failover,
    Mode,
    Ownership,
    Readiness,
    ServiceState,
    ServiceStatus,
    Stage,
)
from mdcluster.core.model.ids import CLUSTER_KEY, ArrayId, Incarnation, NodeId
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.rules.failover import guests, holders, moves, nesting, places, planning, room
from mdcluster.core.rules.failover import lifecycle as rules
from mdcluster.core.rules.failover import retries as policy
from mdcluster.core.rules.failover.fitness import Condition, doubtful_failovers, has_doubts
from mdcluster.core.rules.failover.observations import Fate, Holder, Scene
from mdcluster.core.writer.commit.commits import Commits
from mdcluster.core.writer.commit.evaluation import committed_cluster, committed_state
from mdcluster.core.writer.commit.rounds import Rounds
from mdcluster.core.writer.commit.shared import is_starting_or_stopping, pending_proposals
from mdcluster.core.writer.failover.failed_starts import FailedStarts
from mdcluster.core.writer.failover.placement import Placement, wake_in
from mdcluster.core.writer.failover.storage_watch import StorageWatch, Survey

FAILURES_EXPIRE_MS: Final = 300_000
"""A failover that has run for this long has its failures forgotten."""
PLACEMENT_PATIENCE_MS: Final = 120_000
"""A placement delays a transfer of the writer role for at most this long."""


@dataclass(slots=True)
class _PlannedMove:
    survey: Survey | None = None
    next_survey_ms: int = 0
    has_failed: bool = False  # a survey has found no node that reaches the disks


@dataclass(slots=True)
class _Progress:
    """The writer's notes on a failover's present step, such as when it began and which activations
    were tried. They are discarded when the failover's ownership, mode, target or move changes."""

    key: object
    since_ms: int
    placement: Placement
    storage: StorageWatch | None = None
    move: _PlannedMove | None = None
    takeover_ms: int | None = None
    fault_since_ms: int | None = None
    holders: dict[Ownership, _Progress] = field(default_factory=dict)  # These outlast the step.


class FailoverReconciler:
    """Proposes the next step of each failover, on the writer."""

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
        self._planned: dict[ArrayId, Failover] = {}  # with the steps that are not committed yet
        self._starts = FailedStarts(env)
        self._placement_count = 0
        self._is_reconciling = False

    def on_report(self, sender: Incarnation, msg: ServiceReport) -> bool:
        """Store a node's report, and return whether it differs from that node's previous one.

        A sender that is fenced or preempted is answered with `HostFenced`.
        """
        if self._detector.is_fenced_or_preempted(sender):
            self._env.send(sender.node, HostFenced(self._stable_state.term, sender))
        is_new = self._reports.get(sender.node) != (sender, msg)
        self._reports[sender.node] = sender, msg
        return is_new

    def reconcile(self, key: str) -> None:
        if self._is_reconciling or not (self._cluster.failovers or self._progress):
            return
        self._is_reconciling = True
        failovers = {failover.key: failover for failover in self._cluster.failovers}
        for removed in self._progress.keys() - failovers.keys():
            del self._progress[removed]
            self._starts.forget(removed)
        pending = (one.change for one in pending_proposals(self._commits.pipelines[CLUSTER_KEY]))
        advancing = {x.before.key: x.after for x in pending if isinstance(x, AdvanceFailover)}
        self._planned = failovers | advancing
        for failover in failovers.values():
            is_due = key in (CLUSTER_KEY, *failover.arrays) and failover.key not in advancing
            after = self._next(failover) if is_due else failover
            if after != failover:
                self._planned[failover.key] = after
                self._commits.propose_internal(AdvanceFailover(failover, after))
            elif key in failover.arrays and (failover.holdings or not failover.ownership):
                wake_in(self._env, self._env.timing.retry_min_ms)  # That commit is still pending.
        self._is_reconciling = False

    @property
    def is_placing(self) -> bool:
        """Whether any failover is about to get an owner.

        The writer keeps its role meanwhile, because a new writer would begin the wait for missing
        members again.
        """
        return any(map(self._is_being_placed, self._cluster.failovers))

    def _is_being_placed(self, failover: Failover) -> bool:
        if failover.mode is not Mode.AUTOMATIC or failover.ownership:
            return False
        trying_ms = self._age_ms(failover) - policy.pause_ms(failover, self._env.timing)
        untried = self._ready_nodes(failover).keys() - self._progress_of(failover).placement.refused
        return 0 <= trying_ms < PLACEMENT_PATIENCE_MS and bool(untried)

    @property
    def _cluster(self) -> ClusterState:
        return committed_cluster(self._commits.pipelines)

    def _state(self, array: ArrayId) -> ArrayState | None:
        pipeline = self._commits.pipelines.get(array)
        state = committed_state(pipeline) if pipeline else None
        return state if isinstance(state, ArrayState) else None

    def _states(self, failover: Failover) -> list[ArrayState]:
        return [state for array in failover.arrays if (state := self._state(array))]

    def _held_states(self, failover: Failover) -> dict[ArrayId, ArrayState]:
        return {array: one for array in failover.held_arrays if (one := self._state(array))}

    def _report_of(self, node: Incarnation) -> ServiceReport | None:
        sender, report = self._reports.get(node.node, (None, None))
        return report if sender == node else None

    def _status_in(
        self, report: ServiceReport | None, failover: ArrayId, epoch: int
    ) -> ServiceStatus | None:
        statuses = report.statuses if report else ()
        return next((x for x in statuses if (x.group, x.epoch) == (failover, epoch)), None)

    def _progress_of(self, failover: Failover) -> _Progress:
        wishes = (
            failover.next_owner,
            [x.target for x in failover.places or () if places.has_wish(x)],
        )
        move = failover.target, failover.move, wishes
        key = failover.ownership, failover.mode, move
        if (former := self._progress.get(failover.key)) is None or former.key != key:
            now_ms = self._env.now_ms
            progress = self._progress[failover.key] = _Progress(key, now_ms, self._new_placement())
            progress.holders = former.holders if former else {}
        return self._progress[failover.key]

    def _new_placement(self) -> Placement:
        self._placement_count += 1
        prefix = f"{self._env.me.boot_id}/{self._stable_state.term}/f{self._placement_count}"
        return Placement(self._env, self._commits, prefix)

    def _age_ms(self, failover: Failover) -> int:
        return self._env.now_ms - self._progress_of(failover).since_ms

    def _ready_hosts(self) -> dict[str, Incarnation]:
        return {
            self._env.name_of(node.node): node
            for node in sorted(self._detector.candidates())
            if (report := self._report_of(node)) and report.readiness is Readiness.READY
        }

    def _ready_nodes(self, failover: Failover) -> dict[str, Incarnation]:
        hosts = self._ready_hosts()
        return {x: hosts[x] for x in hosts if rules.is_candidate(self._cluster, failover, x)}

    def _unfit(self, failover: Failover) -> dict[str, str]:
        """Return the ready candidates that could not serve the failover, each with its reason."""
        return {
            name: f"{name} could not serve it: {one.detail}"
            for name, node in self._ready_nodes(failover).items()
            for one in self._reports[node.node][1].unfit
            if one.group == failover.key
        }

    def _occupied(self, failover: Failover) -> dict[str, str]:
        """Return the ready candidates that hold a nested failover, each with that reason."""
        return {
            name: f"{name} has {one.other_point} of another failover, nested with {one.point}"
            for name, one in nesting.occupied_nodes(self._cluster, failover).items()
            if name in self._ready_nodes(failover)
        }

    def condition_of(self, node: Incarnation) -> Condition:
        """Return whether the node is ready for failovers, and which of them it does not expect to
        serve. This comes from its latest report, which says nothing about its storage."""
        if (report := self._report_of(node)) is None:
            return Condition()
        name, unfit = self._env.name_of(node.node), [one.group for one in report.unfit]
        doubtful = doubtful_failovers(self._cluster, name, Checks(failing=report.failing), unfit)
        return Condition(report.readiness is Readiness.READY, doubtful)

    def _doubted(self, failover: Failover) -> list[str]:
        hosts = self._ready_hosts().items()
        return [name for name, node in hosts if has_doubts(failover, name, self.condition_of(node))]

    def _awaits_nodes(self, failover: Failover) -> bool:
        """Return whether to give the connected candidates a moment more to report as ready."""
        names = map(self._env.name_of, (self._env.me.node, *self._detector.up))
        wanted = {name for name in names if rules.is_candidate(self._cluster, failover, name)}
        if (
            failover.cause in (Cause.SHUTDOWN, Cause.HOST_LOST)
            and failover.target != failover.former_owner
        ):
            wanted.discard(failover.former_owner)
        if not policy.awaits_agents(failover):
            wanted -= {self._env.name_of(sender.node) for sender, _ in self._reports.values()}
        is_early = self._age_ms(failover) < self._env.timing.evict_ms
        return is_early and not wanted <= self._ready_nodes(failover).keys()

    def _is_settled(self, failover: Failover) -> bool:
        pipelines = (self._commits.pipelines[one.uuid] for one in self._states(failover))
        return not any(map(is_starting_or_stopping, pipelines))

    def _next(self, failover: Failover) -> Failover:
        """Return the failover after its next step, and propose any activation or deactivation of
        its arrays that the step needs."""
        ownership, progress = failover.ownership, self._progress_of(failover)
        if ownership is None:
            return (
                self._place(failover)
                if failover.mode is Mode.AUTOMATIC
                else policy.left_alone(failover)
            )
        if failover.migration:
            return holders.without_migration(failover, self._env.name_of)
        if ownership.stage is Stage.RELEASING and not failover.holdings:
            return self._release(failover, ownership.owner)
        if places.is_spread(failover):
            return self._spread(failover, progress)
        progress.holders = {}
        has_arrays = rules.has_all_arrays(ownership, map(self._state, failover.arrays))
        if has_arrays:
            failover = policy.with_readonly(failover, self._states(failover))
        report = self._report_of(ownership.owner)
        status = self._status_in(report, failover.key, ownership.epoch)
        if status:
            failover = guests.with_reported_guests(failover, status)
        if report and status and status.state is ServiceState.DOWN:
            return self._after_stop(failover, ownership.owner, report.readiness)
        if has_arrays:
            return self._judge(failover, ownership, status)
        if leftover := self._leftover(failover, ownership):
            return policy.with_status(
                self._leave(failover, Stage.STOPPING, Cause.HOST_LOST), leftover
            )
        if self._has_lease_ended(progress, ownership.owner):
            return self._leave(failover, Stage.RELEASING, Cause.HOST_LOST)
        return failover

    def _is_late(self, progress: _Progress) -> bool:
        limit_ms = moves.PATIENCE * self._env.timing.retry_max_ms
        return self._env.now_ms - progress.since_ms >= limit_ms

    def _spread(self, failover: Failover, progress: _Progress) -> Failover:
        holdings, now_ms = places.holdings_by_node(failover), self._env.now_ms
        progress.holders = {
            one.ownership: progress.holders.get(one.ownership)
            or _Progress(None, now_ms, self._new_placement())
            for one in holdings.values()
        }
        found = {
            node: self._observe(failover, one.ownership, progress.holders[one.ownership])
            for node, one in holdings.items()
        }
        scene, after = self._scene(failover, found), failover
        for node, one in holdings.items():
            if (status := found[node].status) and places.is_live(one.ownership):
                view, storage = (
                    places.as_seen_by(after, node),
                    progress.holders[one.ownership].storage,
                )
                view = self._starts.after_status(view, status, storage, self._ready_hosts())
                after = replace(after, failed_starts=view.failed_starts)
        if failover.failures and self._age_ms(failover) >= FAILURES_EXPIRE_MS:
            after = rules.without_failures(after)
        if failover.former_services:
            after = holders.after_change(after, scene, self._held_states(failover))
        return holders.next_step(after, scene)

    def _observe(self, failover: Failover, holding: Ownership, progress: _Progress) -> Holder:
        node = holding.owner
        if holding.join_epochs:
            return self._holder(places.as_seen_by(failover, node.node), progress)
        if holding.stage is Stage.RELEASING:
            return self._releasing(failover, node, progress)
        if self._detector.is_fenced_or_preempted(node):
            return Holder(Fate.ENDED)
        if not holders.is_due_for_arrays(failover, node.node):
            progress.since_ms = self._env.now_ms
            return Holder()
        if self._is_late(progress):
            return Holder(problem=f"{self._env.name_of(node.node)} has not got the arrays in time")
        return self._joining(failover, node, progress)

    def _joining(self, failover: Failover, node: Incarnation, progress: _Progress) -> Holder:
        placement, states = progress.placement, self._states(failover)
        has_arrays = all(rules.join_epoch_of(state, node) for state in states)
        if not (has_arrays or self._knows_holders(node.node)):
            wake_in(self._env, self._env.timing.retry_min_ms)
            return Holder(problem=placement.problem)
        epochs = placement.share(node, states) if self._is_settled(failover) else ()
        return Holder(problem=placement.problem, join_epochs=epochs)

    def _knows_holders(self, node: NodeId) -> bool:
        """A node locks LVM before a start only if its own cluster entry lists it as a holder."""
        return node in self._commits.pipelines[CLUSTER_KEY].stored_by

    def _free_mib(self, without: Failover | None = None) -> dict[str, int]:
        name_of = self._env.name_of
        memory = {name_of(sender.node): one.memory_mib for sender, one in self._reports.values()}
        others = (x for x in self._planned.values() if not without or x.key != without.key)
        return room.free_mib(others, memory, name_of)

    def _scene(self, failover: Failover, found: Mapping[NodeId, Holder]) -> Scene:
        progress, doubted = self._progress_of(failover), self._doubted(failover)
        cut_off = {
            x.owner for x, y in progress.holders.items() if y.storage and y.storage.is_cut_off
        }
        ready = {x: node for x, node in self._ready_nodes(failover).items() if node not in cut_off}

        def best_of(names: Collection[str]) -> str:
            nodes, states = {x: ready[x] for x in names}, self._states(failover)
            small = room.too_small(failover, self._free_mib(without=failover))
            return rules.best_node(failover, nodes, states, self._env.sites, small, doubted)

        is_early = self._age_ms(failover) < self._env.timing.evict_ms
        return Scene(
            self._cluster,
            self._env.name_of,
            ready,
            self._free_mib(),
            best_of,
            doubted,
            found,
            awaits_reports=is_early and not all(map(self._report_of, self._detector.candidates())),
            awaits_agents=self._awaits_nodes(failover),
            is_late=self._is_late(progress),
        )

    def _holder(self, view: Failover, progress: _Progress) -> Holder:
        """Return what the writer knows of one of several holders: whether it still has the arrays
        and its storage, and the status of its services.

        `view` is the failover with that node as its owner, and `progress` has the writer's notes on
        it.
        """
        ownership = view.ownership
        assert ownership is not None
        node, report = ownership.owner, self._report_of(ownership.owner)
        if ownership.stage is Stage.RELEASING:
            return self._releasing(view, node, progress)
        status = self._status_in(report, view.key, ownership.epoch)
        if report and status and status.state is ServiceState.DOWN:
            return Holder(Fate.ENDED, status, self._cause_of_stop(node, report.readiness))
        if rules.has_all_arrays(ownership, map(self._state, view.arrays)):
            is_lost = view.mode is Mode.AUTOMATIC and self._has_lost_storage(view, node, progress)
            return Holder(Fate.CUT_OFF if is_lost else Fate.SOUND, status)
        if leftover := self._leftover(view, ownership):
            return Holder(Fate.LAPSING, leftover)
        return Holder(Fate.ENDED if self._has_lease_ended(progress, node) else Fate.LAPSING)

    def _releasing(self, failover: Failover, node: Incarnation, progress: _Progress) -> Holder:
        placement = progress.placement
        is_gone = self._is_settled(failover) and placement.release(
            self._states(failover), node.node
        )
        return Holder(Fate.GONE if is_gone else Fate.ENDED, problem=placement.problem)

    def _leftover(self, failover: Failover, ownership: Ownership) -> ServiceStatus | None:
        """Return the status of services that have outlasted the owner's daemon, or None.

        This happens with the embedded driver: the daemon's end counts as a fence for its arrays,
        but the host is not fenced. The services go on, and the next daemon reports them.
        """
        sender, report = self._reports.get(ownership.owner.node, (None, None))
        if sender == ownership.owner or sender not in self._detector.candidates():
            return None
        status = self._status_in(report, failover.key, ownership.epoch)
        return status if status and status.state is not ServiceState.DOWN else None

    def _release(self, failover: Failover, owner: Incarnation) -> Failover:
        placement, states = self._progress_of(failover).placement, self._states(failover)
        if self._is_settled(failover):
            is_refused = placement.problem and owner in self._ready_hosts().values()
            if is_refused and policy.abandons_release(
                failover, self._age_ms(failover), self._env.timing
            ):
                return policy.sent_back(failover, placement.problem)
            if placement.release(states):
                return policy.released(failover)
        return replace(failover, problem=rules.clipped(placement.problem))

    def _after_stop(self, failover: Failover, owner: Incarnation, readiness: Readiness) -> Failover:
        cause = self._cause_of_stop(owner, readiness)
        failure = "it has left an array" if cause is Cause.STORAGE_LOST else ""
        return self._leave(failover, Stage.RELEASING, cause, failure)

    def _cause_of_stop(self, holder: Incarnation, readiness: Readiness) -> Cause:
        if self._detector.is_fenced_or_preempted(holder):
            return Cause.HOST_LOST
        return Cause.SHUTDOWN if readiness is Readiness.LEAVING else Cause.STORAGE_LOST

    def _has_lease_ended(self, progress: _Progress, owner: Incarnation) -> bool:
        if self._env.config.arrays_outlive_daemon and self._detector.is_replaced(owner):
            return True  # The host has rebooted.
        if progress.takeover_ms is None:
            delay_ms = self._env.timing.on_any_clock(rules.takeover_delay_ms(self._env.timing))
            progress.takeover_ms = self._detector.last_request_ms(owner) + delay_ms
        if (left_ms := progress.takeover_ms - self._env.now_ms) > 0:
            wake_in(self._env, left_ms)
        return left_ms <= 0

    def _place(self, failover: Failover) -> Failover:
        for array in failover.arrays:
            if refusal := rules.unfit_array_refusal(array, self._state(array)):
                return replace(failover, problem=rules.clipped(str(refusal)))
        if self._age_ms(failover) < policy.pause_ms(failover, self._env.timing):
            return failover
        placement, hosts = self._progress_of(failover).placement, self._ready_hosts()
        names = policy.eligible_nodes(self._cluster, failover, hosts, placement.refused)
        nodes, states = {name: hosts[name] for name in names}, self._states(failover)
        is_chosen = failover.target in nodes
        if not self._is_settled(failover) or (not is_chosen and self._awaits_nodes(failover)):
            return failover
        if not nodes:
            occupied = "; ".join(self._occupied(failover).values())
            problem = occupied or "every candidate is down, drained, or without its agent"
            return replace(failover, problem=rules.clipped(problem))
        # Guests without homes stay together if any node has the memory for that.
        is_together = not any(one.home for one in failover.places or ())
        small = room.too_small(failover, self._free_mib()) if is_together else []
        doubted = [*self._doubted(failover), *small]
        node = placement.place(failover, nodes, states, self._unfit(failover), doubted)
        if node is None:
            return replace(failover, problem=rules.clipped(placement.problem))
        epochs = tuple(rules.join_epoch_of(state, node) for state in states)
        ownership = Ownership(node, epochs, Stage.STARTING, failover.restarts)
        name = self._env.name_of(node.node)
        failed_move = policy.why_move_failed(self._cluster, failover, name) or ""
        failover = self._starts.after_placement(failover, name, placement, hosts)
        owned = replace(
            failover, ownership=ownership, target="", problem="", failed_move=failed_move
        )
        return holders.with_first_places(owned, self._scene(failover, {}))

    def _judge(
        self, failover: Failover, ownership: Ownership, status: ServiceStatus | None
    ) -> Failover:
        """Return the failover after its next step, given that all its arrays are still active on
        its owner. `status` is the owner's report on the services, or None if there is none yet."""
        state, owner = status.state if status else None, self._env.name_of(ownership.owner.node)
        failover = policy.with_status(failover, status) if status else failover
        is_automatic, progress = failover.mode is Mode.AUTOMATIC, self._progress_of(failover)
        if is_automatic and self._has_lost_storage(failover, ownership.owner, progress):
            left = self._leave(failover, Stage.STOPPING, Cause.STORAGE_LOST)
            return replace(left, cause=Cause.STORAGE_LOST, problem=failover.problem)
        if status and failover.former_services:
            changed = policy.after_change(failover, status, self._held_states(failover))
            if changed != failover:
                return changed
        if ownership.stage is Stage.STOPPING:
            return failover
        if failover.mode not in (Mode.AUTOMATIC, Mode.SUSPENDED):
            return self._leave(failover, Stage.STOPPING, Cause.COMMAND)
        if state is ServiceState.UP and ownership.stage is Stage.STARTING:
            failover = self._starts.after_success(failover, owner)
            return replace(failover, ownership=replace(ownership, stage=Stage.RUNNING), origin="")
        if state is ServiceState.STARTING and ownership.stage is Stage.RUNNING:
            return replace(failover, ownership=replace(ownership, stage=Stage.STARTING))
        if status and status.guests:
            hosts = self._ready_hosts()
            failover = self._starts.after_report(failover, status, progress.storage, hosts)
        if failover.mode is Mode.SUSPENDED:
            return failover
        if state is ServiceState.FAILED:
            detail, storage = failover.problem or "it failed", self._progress_of(failover).storage
            failover = self._starts.after_failure(failover, detail, storage, self._ready_hosts())
            return self._leave(failover, Stage.STOPPING, Cause.SERVICE_FAILED, detail)
        if state is ServiceState.UP and self._age_ms(failover) >= FAILURES_EXPIRE_MS:
            failover = policy.settled(failover, owner)
        return self._move_if_wanted(failover, owner, status.fault if status else "")

    def _move_if_wanted(self, failover: Failover, owner: str, fault: str) -> Failover:
        """Return the failover with a move begun, if a command, a drain or a lasting fault needs
        one.

        The failover moves only if a ready candidate other than `owner` is fit and reaches a full
        copy. Otherwise the failover's `problem` may be set to the reason why it stays.
        """
        if failover.target == owner:
            return replace(failover, target="", moves_cold=False)
        if failover.former_services and (not fault or _moves_live(failover)):
            return failover  # The owner may yet undo the change, which the next owner could not.
        is_whole = failover.target or not rules.is_candidate(self._cluster, failover, owner)
        if places.can_spread(failover) and not (failover.moves_cold and is_whole):
            after = planning.with_next_move(failover, self._scene(failover, {}))
            return places.with_turn(failover, after)
        ready = self._ready_nodes(failover)
        unfit = {name: why for name, why in self._unfit(failover).items() if name != owner}
        nodes = {name: ready[name] for name in policy.fit_nodes(ready, unfit) if name != owner}
        is_drained = not rules.is_candidate(self._cluster, failover, owner)
        is_fault_due = self._is_fault_due(failover, fault)
        if failover.target or (is_drained and not failover.failed_move):
            return self._move_as_planned(failover, owner, self._vacant(failover, nodes))
        if not is_fault_due:
            self._progress_of(failover).move = None
        elif able := self._nodes_with_copy(failover, self._vacant(failover, nodes)):
            left = self._leave(failover, Stage.STOPPING, Cause.SERVICE_FAILED, fault)
            states = self._states(failover)
            best = rules.best_node(left, able, states, self._env.sites, (), self._doubted(failover))
            return replace(left, target=best)
        if is_drained:
            return _noting(failover, f"it cannot leave {owner}: {failover.failed_move}")
        return _noting(failover, "; ".join(unfit.values()))

    def _vacant(self, failover: Failover, nodes: dict[str, Incarnation]) -> dict[str, Incarnation]:
        occupied = self._occupied(failover)
        return {name: node for name, node in nodes.items() if name not in occupied}

    def _is_fault_due(self, failover: Failover, fault: str) -> bool:
        progress, now_ms = self._progress_of(failover), self._env.now_ms
        if not fault:
            progress.fault_since_ms = None
            return False
        if progress.fault_since_ms is None:
            progress.fault_since_ms = now_ms
        return policy.moves_for_fault(failover, now_ms - progress.fault_since_ms, self._env.timing)

    def _move_as_planned(
        self, failover: Failover, owner: str, nodes: dict[str, Incarnation]
    ) -> Failover:
        nodes = {name: node for name, node in nodes.items() if failover.target in ("", name)}
        able, move = self._nodes_with_copy(failover, nodes), self._progress_of(failover).move
        if able and _moves_live(failover):
            return _without_live_move(failover)
        if able and move and move.survey:
            self._starts.on_move(failover, move.survey)
            cause = Cause.COMMAND if failover.target else Cause.DRAINED
            return replace(self._leave(failover, Stage.STOPPING, cause), origin=owner)
        is_undecided = not (move and move.has_failed) if nodes else self._awaits_nodes(failover)
        if is_undecided:
            return failover
        unable = self._unfit(failover) | self._occupied(failover)
        if failover.target:
            return _noting(replace(failover, target=""), unable.get(failover.target, ""))
        obstacles = {name: f"{name} reaches no full copy" for name in nodes} | unable
        obstacles.pop(owner, None)
        cause_text = "; ".join(obstacles.values()) or "no other candidate is ready"
        return _noting(failover, f"it cannot leave {owner}: {cause_text}")

    def _nodes_with_copy(
        self, failover: Failover, nodes: dict[str, Incarnation]
    ) -> dict[str, Incarnation]:
        progress = self._progress_of(failover)
        move = progress.move = progress.move or _PlannedMove()
        self._survey(move, failover, set(nodes.values()))
        able = move.survey.nodes_with_copy if move.survey else ()
        return {name: node for name, node in nodes.items() if node in able}

    def _survey(self, move: _PlannedMove, failover: Failover, nodes: set[Incarnation]) -> None:
        if move.survey is None and nodes and self._env.now_ms >= move.next_survey_ms:
            wake = partial(wake_in, self._env, 0)
            move.survey = Survey(self._rounds, self._states(failover), nodes, wake)
        elif move.survey and move.survey.is_complete and not move.survey.nodes_with_copy & nodes:
            move.survey, move.has_failed = None, True
            move.next_survey_ms = self._env.now_ms + self._env.timing.retry_max_ms

    def _has_lost_storage(
        self, failover: Failover, owner: Incarnation, progress: _Progress
    ) -> bool:
        others = set(self._ready_nodes(failover).values()) - {owner}
        # A start is watched even without other nodes, since an outage would excuse its failure.
        is_starting = failover.ownership and failover.ownership.stage is Stage.STARTING
        if not (others or is_starting) or owner not in self._detector.candidates():
            progress.storage = None
            return False
        progress.storage = progress.storage or StorageWatch(self._env, self._rounds, owner)
        progress.storage.poll(self._states(failover), others)
        return progress.storage.is_lost and bool(others)

    def _leave(self, failover: Failover, stage: Stage, cause: Cause, failure: str = "") -> Failover:
        """Return the failover in `stage`, which is STOPPING or RELEASING, with `cause` and any
        `failure` recorded. A failover that is already stopping keeps its first cause, and records
        no failure."""
        ownership = failover.ownership
        assert ownership is not None
        failover = replace(failover, ownership=replace(ownership, stage=stage))
        failover = replace(failover, problem="", has_fault=False, step="", failed_move="")
        failover = replace(failover, moves_cold=False)
        if stage is Stage.RELEASING:
            failover = guests.without_guest_failures(replace(failover, former_services=None))
        if ownership.stage is Stage.STOPPING:
            return failover
        name = self._env.name_of(ownership.owner.node)
        if failure:
            failover = policy.with_failure(failover, name, failure)
        return replace(failover, cause=cause, former_owner=name)


def _moves_live(failover: Failover) -> bool:
    return failover.config.services.runs_guests and not failover.moves_cold


def _without_live_move(failover: Failover) -> Failover:
    """Give up the move of a failover whose guests cannot spread, since only `--cold` may shut them
    down. A drain waits instead if the guests merely have no places yet."""
    why = places.obstacle(failover.config.services)
    unplaced = "its guests are not in the guest area yet"
    if not (why or failover.target):
        return _noting(failover, f"it cannot move, because {unplaced}")
    failed_move = failover.failed_move or rules.clipped(why or unplaced)
    return replace(failover, target="", failed_move=failed_move)


def _noting(failover: Failover, obstacle: str) -> Failover:
    """Return the failover with `obstacle`, the reason why it cannot move, as its `problem`.

    The failover is unchanged if `obstacle` is empty, or if the failover is not running or has a
    fault.
    """
    is_running = failover.ownership is not None and failover.ownership.stage is Stage.RUNNING
    if obstacle and is_running and not failover.has_fault:
        return replace(failover, problem=rules.clipped(obstacle))
    return failover
