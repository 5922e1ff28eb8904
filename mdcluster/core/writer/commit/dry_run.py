"""Dry runs on the writer: the effects that changes would have, without committing them.

A dry run evaluates the committed state with the same code as a real proposal. The only round that
it runs opens the members for a start, which changes nothing. The plan merely lists other rounds, so
a dry run cannot detect that a node misses a new device or has the array in use.
"""

from collections.abc import Callable

from mdcluster.core.env import Env
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.messages import DryRun, DryRunReply
from mdcluster.core.model import changes
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.ids import CLUSTER_KEY, Incarnation
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.model.waits import Wait
from mdcluster.core.rules.sync.unowned import needs_stopped_array, reported_state
from mdcluster.core.writer.commit.commits import Commits, entry_key_of
from mdcluster.core.writer.commit.evaluation import committed_state
from mdcluster.core.writer.commit.pipeline import CommitStage, Pipeline, Proposal
from mdcluster.core.writer.commit.round_planner import RoundPlanner, StartPlan

DryRunCallback = Callable[[changes.DryRunPlan | Refusal], None]


class DryRunner:
    def __init__(
        self,
        env: Env,
        commits: Commits,
        planner: RoundPlanner,
        detector: FailureDetector,
        get_waits: Callable[[], list[Wait]],
    ) -> None:
        self._env = env
        self._commits = commits
        self._planner = planner
        self._detector = detector
        self._get_waits = get_waits
        self._opening: set[str] = set()  # IDs of the dry runs for which nodes are opening members

    def on_dry_run(self, sender: Incarnation, msg: DryRun) -> None:

        def send_reply(found: changes.DryRunPlan | Refusal) -> None:
            if isinstance(found, Refusal):
                code = str(found.code)
                reply = DryRunReply(msg.term, msg.proposal, str(found), None, code, found.cures)
            else:
                reply = DryRunReply(msg.term, msg.proposal, "", found)
            self._env.send(sender.node, reply)

        proposals = [Proposal(msg.proposal, change, msg.force, None) for change in msg.changes]
        first = proposals[0].change if proposals else None
        pipeline = self._commits.pipelines.get(entry_key_of(first)) if first is not None else None
        if len({entry_key_of(proposal.change) for proposal in proposals} - {CLUSTER_KEY}) > 1:
            send_reply(Refusal(Code.INVALID, "a request can change only one array"))
        elif refusal := self._commits.capacity_refusal(pipeline):
            send_reply(refusal)
        elif isinstance(first, changes.StartArray):
            self._plan_array_start(pipeline, proposals, first, send_reply)
        else:
            send_reply(self._plan(pipeline, proposals))

    def _plan_array_start(
        self,
        pipeline: Pipeline | None,
        proposals: list[Proposal],
        change: changes.StartArray,
        done: DryRunCallback,
    ) -> None:
        state = pipeline.committed.state if pipeline and pipeline.committed else None
        state = reported_state(state) if isinstance(state, ArrayState) else None
        refusal = self._plan(pipeline, proposals)
        if (
            isinstance(refusal, Refusal)
            or state is None
            or (state.running and (not state.exclusive or change.node in state.started_on))
        ):
            done(refusal)
            return

        if (stop := self._required_stop(change)) is not None and stop.node == change.node:
            running = tuple(x for x in self._detector.candidates() if x.node == stop.node)
            # No round is needed: the node runs the array for a sync, so its members are open.
            done(self._plan(pipeline, proposals, StartPlan(running, ())))
            return
        if proposals[0].proposal_id in self._opening:
            return
        self._opening.add(proposals[0].proposal_id)

        def opened(found: StartPlan | Refusal) -> None:
            self._opening.discard(proposals[0].proposal_id)
            if isinstance(found, Refusal):
                done(found)
            else:
                done(self._plan(pipeline, proposals, found))

        self._planner.dry_run_start(change, state, proposals[0].force and not state.running, opened)

    def _plan(
        self, pipeline: Pipeline | None, proposals: list[Proposal], result: StartPlan | None = None
    ) -> changes.DryRunPlan | Refusal:
        """Evaluate the changes in sequence, each on the state that its predecessors produce."""
        pipeline = pipeline or Pipeline(entry_key_of(proposals[0].change) if proposals else "")
        states: dict[str, ArrayState | ClusterState] = {}
        made: list[changes.Change] = list(result.failures) if result else []
        steps = []
        for proposal in proposals:
            key = entry_key_of(proposal.change)
            about = (
                pipeline
                if pipeline.key == key
                else self._commits.pipelines.get(key) or Pipeline(key)
            )
            step = self._plan_change(
                about, proposal, states.get(key, committed_state(about)), made, result
            )
            if isinstance(step, Refusal):
                return step
            steps.append(step)
            states[key] = step.after
            made.append(proposal.change)
        return changes.DryRunPlan(tuple(steps), tuple(self._wait_reasons(pipeline, proposals)))

    def _plan_change(
        self,
        pipeline: Pipeline,
        proposal: Proposal,
        before: ArrayState | ClusterState | None,
        made: list[changes.Change],
        result: StartPlan | None,
    ) -> changes.PlannedChange | Refusal:
        if (stop := self._required_stop(proposal.change)) is not None:
            made = [stop, *made]
            before = reported_state(before) if isinstance(before, ArrayState) else before
        state = before if isinstance(before, ArrayState) else None
        kind, participants = self._planner.required_round(proposal.change, state) or ("", set())
        running_nodes = result.nodes if result else ()
        if isinstance(proposal.change, changes.CreateArray | changes.AdoptArray):
            running_nodes = tuple(sorted(participants))
        after = self._commits.evaluator.evaluate(pipeline, proposal, running_nodes, made)
        if isinstance(after, Refusal):
            early = self._commits.evaluator.why_await_apply(pipeline, proposal.change)
            return Refusal(Code.BUSY, early) if early else after
        must = {x for s in (before, after) if isinstance(s, ArrayState) for x in s.running}
        return changes.PlannedChange(
            before, after, str(kind), tuple(sorted(participants)), tuple(sorted(must))
        )

    def _required_stop(self, change: changes.Change) -> changes.StopArray | None:
        """If the array runs only for a sync, return the stop that must precede the change."""
        pipeline = self._commits.pipelines.get(getattr(change, "array", ""))
        state = committed_state(pipeline) if pipeline else None
        if isinstance(state, ArrayState) and state.sync_only and needs_stopped_array(change):
            return changes.StopArray(state.uuid, state.running[0].node)
        return None

    def _wait_reasons(self, pipeline: Pipeline, proposals: list[Proposal]) -> list[str]:
        waits = [wait.text for wait in self._get_waits() if wait.key == pipeline.key]
        busy = len(pipeline.queue)
        if pipeline.stage is not CommitStage.IDLE:
            busy += 1  # the change in progress
        if busy:
            waits.append(f"earlier changes in the queue: {busy}")
        for proposal in proposals:
            if early := self._commits.evaluator.why_await_apply(pipeline, proposal.change):
                waits.append(early)
            if term := self._commits.evaluator.term_to_exceed(proposal.change):
                waits.append(f"an election for a term above {term}: the writer steps down first")
        return list(dict.fromkeys(waits))
