"""The handlers of the failover verbs."""

import time
from typing import Final
from uuid import uuid4

from mdcluster.control.dry_run import DryRunData
from mdcluster.control.failover import FailoverInfo, state_text
from mdcluster.control.protocol import NO_ID, Reply
from mdcluster.control.routine_waits import ROUTINE_MS
from mdcluster.control.server import ReplySink
from mdcluster.control.verbs import FailoverArgs, FailoverMoveArgs, NodeArgs, Verb
from mdcluster.core.events import ChangeRequested
from mdcluster.core.model.failover import GuestState, Mode, Phase, Stage
from mdcluster.core.model.ids import CLUSTER_KEY, ArrayId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.failover.lifecycle import failover_of
from mdcluster.core.view import NodeView
from mdcluster.errors import RequestError
from mdcluster.handlers.failover import migrations
from mdcluster.handlers.failover.configuring import Checked, Configurator
from mdcluster.handlers.failover.goals import COLD_HINT, Goal
from mdcluster.handlers.failover.users import other_users
from mdcluster.handlers.node_access import NodeAccess
from mdcluster.handlers.proposals import TAKE_EFFECT_TIMEOUT_S, Proposals
from mdcluster.requests.change_request import ChangeRequest
from mdcluster.requests.failover import AnyFailoverArgs, node_name
from mdcluster.status.failover.reports import info_of, infos
from mdcluster.status.views import WRITER_ROLE

_STEP_TIMEOUT_S: Final = 600.0
"""How long a command waits for one step of a failover that reports no problem. Such a step may be
as slow as a database's recovery."""
_PROBLEM_TIMEOUT_S: Final = 10.0
"""How long a command waits for a failover that reports a problem. The problem may pass, since the
other candidates are tried, and a failed stop is repeated."""
_NO_CANDIDATE_TIMEOUT_S: Final = 2.0
"""How long a command waits for a failover that runs well but cannot move. A new writer knows of no
ready candidate until the first reports arrive."""


class FailoverCommands:
    def __init__(self, node: NodeAccess, proposals: Proposals) -> None:
        self._node, self._proposals = node, proposals
        self._view = node.view_without_waits
        self._configurator = Configurator(node)

    async def plan(self, verb: Verb, args: AnyFailoverArgs, sink: ReplySink) -> DryRunData | None:
        checked = await self._configurator.check(args, sink)
        risks, changes = [*checked.warnings, *checked.interruptions], checked.changes
        if checked.activations:  # The writer can judge the change only once they are done.
            changes = tuple(map(ChangeRequest, checked.activations))
        if (plan := await self._proposals.dry_run(verb, args, sink, changes)) is None:
            return None
        for goal in self._goals(verb, args).values():
            if (old := goal.before) and old.owner and self._stops_services(goal, args, old):
                risks.append(interruption(old, is_cold=self._is_cold(goal, args)))
        risks += await self._check_migrations(verb, args, sink)
        risks += await self._check_users(verb, args)
        return plan._replace(risks=(*plan.risks, *risks))

    async def answer(self, verb: Verb, args: AnyFailoverArgs, sink: ReplySink) -> None:
        def relay_progress(reply: Reply) -> None:
            if not (reply.final or sink.finished):
                sink.waiting(reply.text)

        is_retry = self._proposals.is_cached_or_stored(args.proposal)
        checked = Checked() if is_retry else await self._configurator.check(args, sink)
        warnings = [*checked.warnings, *([] if is_retry else await self._check_users(verb, args))]
        if not is_retry:
            warnings += await self._check_migrations(verb, args, sink)
        goals, relay = self._goals(verb, args), ReplySink(NO_ID, relay_progress, sink.caller)
        for start in checked.activations:
            event = ChangeRequested(f"{start.array}/{uuid4()}", start, False)
            if refusal := (await self._node.submit(event, relay)).refusal:
                raise RequestError(refusal)
        await self._proposals.propose(verb, args, relay, checked.changes)
        warnings += self._proposals.warnings_of(args.proposal)
        await self._committed_view(args.proposal)
        goals = self._goals(verb, args) | goals  # A failover may just have come to a drained node.
        results = [await self._wait(array, goal, sink) for array, goal in goals.items()]
        is_embedded = not self._node.driver.outlives_daemon
        if isinstance(args, FailoverArgs) and is_embedded and (args.mount or args.address):
            warnings.append("the embedded driver leaves mounts and the address to start_program")
        sink.done("; ".join(warnings), {"failovers": [info for info in results if info]})

    async def _check_users(self, verb: Verb, args: AnyFailoverArgs) -> list[str]:
        """Refuse a move if anything besides the services uses the failover's arrays on its owner.

        With `--force`, the move ends those users, so return warnings that name them instead.
        """
        found = []
        for array, goal in self._goals(verb, args).items():
            failover, info = failover_of(self._view().cluster, array), goal.before
            if not (failover and info and self._moves_away(goal, args, info.owner)):
                continue
            if users := await other_users(self._node.runtime.remote_calls, failover):
                found.append(f"{info.name} has other users on {info.owner}: {', '.join(users)}")
        if found and not (isinstance(args, FailoverArgs | FailoverMoveArgs) and args.force):
            hint = "nothing was stopped; end them, or let --failover-move with --force end them"
            raise RequestError(Refusal(Code.BUSY, "; ".join(found), hint))
        return found

    def _is_cold(self, goal: Goal, args: AnyFailoverArgs) -> bool:
        is_stop = goal.verb in (Verb.FAILOVER_STOP, Verb.FAILOVER_REMOVE)
        return is_stop or (isinstance(args, NodeArgs | FailoverMoveArgs) and args.cold)

    async def _check_migrations(
        self, verb: Verb, args: AnyFailoverArgs, sink: ReplySink
    ) -> list[str]:
        """Refuse a move or a drain whose guests could not migrate live, unless it has `--cold`.
        Return the warnings about the migrations."""
        calls, cluster = self._node.runtime.remote_calls, self._view().cluster
        found, warnings = [], list[str]()
        goals = self._goals(verb, args) if verb in (Verb.DRAIN, Verb.FAILOVER_MOVE) else {}
        for array, goal in goals.items():
            failover, info = failover_of(cluster, array), goal.before
            if not (failover and info and info.guests and self._moves_away(goal, args, info.owner)):
                continue
            if not self._is_cold(goal, args):
                sink.waiting(f"checking whether the guests of {info.name} can migrate")
                target = goal.node if verb is Verb.FAILOVER_MOVE else ""
                outlook = await migrations.outlook(calls, cluster, failover, target)
                warnings += outlook.warnings
                if outlook.obstacle:
                    found.append(f"{info.name} cannot migrate live: {outlook.obstacle}")
        if found:
            hint = f"nothing was changed; {COLD_HINT}"
            raise RequestError(Refusal(Code.PREPARE_FAILED, "; ".join(found), hint))
        return warnings

    def _stops_services(self, goal: Goal, args: AnyFailoverArgs, old: FailoverInfo) -> bool:
        if goal.verb is Verb.FAILOVER_RESUME:  # It repeats a move that has failed.
            is_listed = old.owner in (old.candidates or (old.owner,))
            return not is_listed or old.owner in self._view().cluster.drained
        if goal.verb is Verb.FAILOVER and old.mode != Mode.AUTOMATIC:
            return False
        is_stop = goal.verb in (Verb.FAILOVER_STOP, Verb.FAILOVER_REMOVE)
        return is_stop or self._moves_away(goal, args, old.owner)

    def _moves_away(self, goal: Goal, args: AnyFailoverArgs, owner: str) -> bool:
        if isinstance(args, FailoverArgs) and args.candidates:
            return owner not in (node_name(one, self._view()) for one in args.candidates)
        return goal.verb is Verb.DRAIN or (goal.verb is Verb.FAILOVER_MOVE and owner != goal.node)

    def _goals(self, verb: Verb, args: AnyFailoverArgs) -> dict[ArrayId, Goal]:
        view = self._view()
        node = node_name(args.node, view) if isinstance(args, NodeArgs | FailoverMoveArgs) else ""
        if isinstance(args, NodeArgs):
            pairs = zip(view.cluster.failovers, infos(view), strict=True)
            arrays = [
                failover.key
                for failover, info in pairs
                if verb is Verb.DRAIN and node in (info.owner, info.peer)
            ]
        else:
            arrays = [self._node.array(args.array).uuid]
        return {array: Goal(verb, node, info_of(view, array)) for array in arrays}

    async def _committed_view(self, proposal: str = "") -> NodeView:
        """Return this node's view once there is a writer, and this node has applied its latest
        stored version of the cluster's state. That version must include the proposal with the ID
        `proposal`, if one is given. Raise `RequestError` if that takes too long."""
        deadline_s = time.monotonic() + TAKE_EFFECT_TIMEOUT_S
        while time.monotonic() < deadline_s:
            view = self._view()
            entry = next((one for one in view.entries if one.key == CLUSTER_KEY), None)
            if (
                entry
                and (view.writer or view.role == WRITER_ROLE)
                and (CLUSTER_KEY, entry.version) in view.applied
                and proposal in ("", *entry.recent_proposals)
            ):
                return view
            await self._node.next_event()
        cause = "the change is stored, but no writer has told this node its result"
        raise RequestError(Refusal(Code.OUTCOME_UNKNOWN, cause, "see mdcadm --why"))

    async def _wait(self, array: ArrayId, goal: Goal, sink: ReplySink) -> FailoverInfo | None:
        last_step, last_text, since_s = None, "", 0.0
        quiet_until_s = time.monotonic() + ROUTINE_MS / 1000  # A quick move needs no commentary.
        while not goal.is_reached(info := info_of(view := await self._committed_view(), array)):
            assert info is not None
            info = info._replace(problem=self._node.with_paths(info.problem))
            migration = (info.migration, info.step) if info.migration else None
            if (step := (info.state, info.epoch, bool(info.problem), migration)) != last_step:
                last_step, since_s = step, time.monotonic()
            if time.monotonic() - since_s > _timeout_s(info):
                raise goal.error(Code.OUTCOME_UNKNOWN, info, view.cluster.drained)
            is_notable = info.problem or time.monotonic() >= quiet_until_s
            if is_notable and (text := _progress_text(info, view)) != last_text:
                sink.waiting(last_text := text)
            await self._node.next_event()
        return info


def interruption(info: FailoverInfo, *, is_cold: bool) -> str:
    """Say what a stop or a move does to the failover's services."""
    if info.guests and not is_cold:
        return f"the guests of {info.name} migrate from {info.owner}"
    hosts = " and ".join(filter(None, (info.owner, info.peer)))
    text = f"the services of {info.name} stop on {hosts}"
    names = ", ".join(one.name for one in info.guests if one.state != GuestState.OFF)
    return f"{text}, and these guests are shut down: {names}" if names else text


def _timeout_s(info: FailoverInfo) -> float:
    if info.migration == Phase.SPLIT or (info.migration and info.problem):
        return _PROBLEM_TIMEOUT_S
    if not info.problem:
        return _STEP_TIMEOUT_S
    is_serving = info.state == Stage.RUNNING and not info.has_fault
    return _NO_CANDIDATE_TIMEOUT_S if is_serving else _PROBLEM_TIMEOUT_S


def _progress_text(info: FailoverInfo, view: NodeView) -> str:
    owner = view.cluster.voter_named(info.owner)
    if owner and any(one.node == owner.node for one in view.silent):
        return f"{info.name} is on {info.owner}, which does not answer; see mdcadm --why"
    if info.problem:
        return f"{info.name}: {info.problem}"
    if info.state == Stage.RUNNING and not (info.is_changing or info.migration):
        return ""
    return f"{info.name} is {state_text(info) if info.owner else 'being activated'}"
