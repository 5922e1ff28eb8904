"""The handlers of the failover verbs."""

import logging
import time
from collections.abc import Mapping, Sequence
from typing import Final, TypeGuard
from uuid import uuid4

from mdcluster.control.dry_run import DryRunData
from mdcluster.control.failover import FailoverInfo, listed, state_text
from mdcluster.control.protocol import NO_ID, Reply
from mdcluster.control.routine_waits import ROUTINE_MS
from mdcluster.control.server import ReplySink
from mdcluster.control.verbs import FailoverArgs, FailoverMoveArgs, NodeArgs, Verb
from mdcluster.core.events import ChangeRequested
from mdcluster.core.model.failover import Failover, GuestState, Mode, Stage
from mdcluster.core.model.ids import CLUSTER_KEY, ArrayId, NodeId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.failover import places
from mdcluster.core.rules.failover.lifecycle import failover_of
from mdcluster.core.view import NodeView
from mdcluster.errors import MdclusterError, RequestError
from mdcluster.handlers.failover import errands, readiness
from mdcluster.handlers.failover.configuring import Checked, Configurator
from mdcluster.handlers.failover.goals import Goal, GuestsGoal
from mdcluster.handlers.failover.migrations import MoveChecker, Prospect, runs_guests_now
from mdcluster.handlers.node_access import NodeAccess
from mdcluster.handlers.proposals import TAKE_EFFECT_TIMEOUT_S, Proposals
from mdcluster.requests.change_request import ChangeRequest
from mdcluster.requests.failover import AnyFailoverArgs, node_name
from mdcluster.runtime.calls import FAILOVER_USERS
from mdcluster.runtime.remote import RemoteCalls
from mdcluster.status.failover.reports import info_of, infos
from mdcluster.status.views import WRITER_ROLE, connected_nodes, node_names

log = logging.getLogger(__name__)

_USERS_TIMEOUT_S: Final = 12.0
_STEP_TIMEOUT_S: Final = 600.0
"""How long a command waits for one step of a failover that reports no problem. Such a step may be
as slow as a database's recovery."""
_PROBLEM_TIMEOUT_S: Final = 10.0
"""How long a command waits for a failover that reports a problem. The problem may pass, since the
other candidates are tried, and a failed stop is repeated."""
_NO_CANDIDATE_TIMEOUT_S: Final = 2.0
"""How long a command waits for a failover that runs well but cannot move. A new writer knows of no
ready candidate until the first reports arrive."""
_APPLY_POLL_MIN_S: Final = 0.005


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
        prospects = await self._check_moves(verb, args, sink)
        for array, goal in self._goals(verb, args, prospects).items():
            if not ((old := goal.before) and old.owner):
                continue
            prospect = prospects.get(array, Prospect())
            if isinstance(goal, GuestsGoal):
                assert isinstance(args, FailoverMoveArgs | NodeArgs)
                risks += errands.effects(old, errands.errand_of(args, goal.node, old), prospect)
            elif not prospect.obstacle and (hosts := self._leaving_holders(goal, args, old)):
                risks.append(interruption(old, hosts, is_cold=self._is_cold(goal, args)))
            risks += (*errands.hindrances(old, prospect), *dict.fromkeys(prospect.warnings))
        risks += await self._check_users(verb, args)
        return plan._replace(risks=(*plan.risks, *risks))

    async def answer(self, verb: Verb, args: AnyFailoverArgs, sink: ReplySink) -> None:
        def relay_progress(reply: Reply) -> None:
            if not (reply.final or sink.finished):
                sink.waiting(reply.text)

        is_retry = self._proposals.is_cached_or_stored(args.proposal)
        checked = Checked() if is_retry else await self._configurator.check(args, sink)
        warnings = [*checked.warnings, *([] if is_retry else await self._check_users(verb, args))]
        prospects = {} if is_retry else await self._check_moves(verb, args, sink)
        warnings += dict.fromkeys(text for one in prospects.values() for text in one.warnings)
        goals = self._goals(verb, args, prospects)
        _tell_hindrances(goals, prospects, sink)
        relay = ReplySink(NO_ID, relay_progress, sink.caller)
        for start in checked.activations:
            event = ChangeRequested(f"{start.array}/{uuid4()}", start, False)
            if refusal := (await self._node.submit(event, relay)).refusal:
                raise RequestError(refusal)
        await self._proposals.propose(verb, args, relay, checked.changes)
        warnings += self._proposals.warnings_of(args.proposal)
        await self._committed_view(args.proposal)
        goals = self._goals(verb, args) | goals  # A failover may just have come to a drained node.
        results = await self._wait_for_all(goals, sink)
        is_embedded = not self._node.driver.outlives_daemon
        if isinstance(args, FailoverArgs) and is_embedded and (args.mount or args.address):
            warnings.append("the embedded driver leaves mounts and the address to start_program")
        sink.done("; ".join(warnings), {"failovers": results})

    async def _check_users(self, verb: Verb, args: AnyFailoverArgs) -> list[str]:
        """Refuse a move if anything besides the services uses the failover's arrays on a holder
        that is to give them up.

        With `--force`, the move ends those users, so return warnings that name them instead.
        """
        found, cluster = [], self._view().cluster
        for array, goal in self._goals(verb, args).items():
            if not ((failover := failover_of(cluster, array)) and (info := goal.before)):
                continue
            for name in (x for x in info.holders if self._gives_up(goal, args, info, x)):
                voter, calls = cluster.voter_named(name), self._node.runtime.remote_calls
                node = voter and voter.node
                if users := node and await _other_users(calls, failover, node):
                    found.append(f"{info.name} has other users on {name}: {', '.join(users)}")
        if found and not (isinstance(args, FailoverArgs | FailoverMoveArgs) and args.force):
            hint = "nothing was stopped; end them, or let --failover-move with --force end them"
            raise RequestError(Refusal(Code.BUSY, "; ".join(found), hint))
        return found

    def _is_cold(self, goal: Goal, args: AnyFailoverArgs) -> bool:
        is_stop = goal.verb in (Verb.FAILOVER_STOP, Verb.FAILOVER_REMOVE)
        return is_stop or (isinstance(args, NodeArgs | FailoverMoveArgs) and args.cold)

    async def _check_moves(
        self, verb: Verb, args: AnyFailoverArgs, sink: ReplySink
    ) -> dict[ArrayId, Prospect]:
        """Return what a move or a drain would do to each failover, or refuse a useless one."""
        if verb not in (Verb.DRAIN, Verb.FAILOVER_MOVE):
            return {}
        assert isinstance(args, FailoverMoveArgs | NodeArgs)
        view, found = self._view(), dict[ArrayId, tuple[FailoverInfo, Prospect]]()
        if _is_partial(args):  # The writer says why a failover cannot be divided.
            failover = failover_of(view.cluster, self._node.array(args.array).uuid)
            if not (failover and places.can_spread(failover)):
                return {}
        checker = MoveChecker(self._node.runtime.remote_calls, view.cluster, connected_nodes(view))
        for array, goal in self._goals(verb, args).items():
            if not ((failover := failover_of(view.cluster, array)) and (info := goal.before)):
                continue
            errand = errands.errand_of(args, goal.node, info)
            if errand.guests and not errand.is_cold:
                sink.waiting(f"checking whether the guests of {info.name} can migrate")
            has_work = errand.guests or errand.moves_role
            found[array] = info, await checker.check(failover, errand) if has_work else Prospect()
        if refusal := errands.refusal(args, [*found.values()]):
            raise RequestError(refusal)
        return {array: prospect for array, (_, prospect) in found.items()}

    def _leaving_holders(self, goal: Goal, args: AnyFailoverArgs, old: FailoverInfo) -> list[str]:
        if goal.verb is Verb.FAILOVER_RESUME:  # It repeats a move that has failed.
            drained = self._view().cluster.drained
            return [x for x in old.holders if x not in (old.candidates or (x,)) or x in drained]
        if goal.verb is Verb.FAILOVER and old.mode != Mode.AUTOMATIC:
            return []
        is_stop = goal.verb in (Verb.FAILOVER_STOP, Verb.FAILOVER_REMOVE)
        return [one for one in old.holders if is_stop or self._gives_up(goal, args, old, one)]

    def _gives_up(self, goal: Goal, args: AnyFailoverArgs, info: FailoverInfo, holder: str) -> bool:
        """Return whether the command takes all that this holder has of the failover away."""
        if isinstance(args, FailoverArgs) and args.candidates:
            return holder not in (node_name(one, self._view()) for one in args.candidates)
        if not isinstance(args, FailoverMoveArgs):
            return goal.verb is Verb.DRAIN and holder == goal.node
        errand = errands.errand_of(args, goal.node, info)
        keeps_guest = any(x.node == holder and x.name not in errand.guests for x in info.guests)
        keeps_role = holder == info.owner and not errand.moves_role
        return holder != goal.node and not (keeps_guest or keeps_role)

    def _goals(
        self,
        verb: Verb,
        args: AnyFailoverArgs,
        prospects: Mapping[ArrayId, Prospect] = frozendict(),
    ) -> dict[ArrayId, Goal]:
        view = self._view()
        if not isinstance(args, NodeArgs | FailoverMoveArgs):
            array = self._node.array(args.array).uuid
            return {array: Goal(verb, "", info_of(view, array))}
        node = node_name(args.node, view)
        if isinstance(args, NodeArgs):
            pairs = zip(view.cluster.failovers, infos(view), strict=True)
            arrays = [x.key for x, info in pairs if verb is Verb.DRAIN and node in info.holders]
        else:
            arrays = [self._node.array(args.array).uuid]

        def goal(array: ArrayId) -> Goal:
            failover, info = failover_of(view.cluster, array), info_of(view, array)
            if not (failover and runs_guests_now(failover) and places.can_spread(failover)):
                return Goal(verb, node, info)
            prospect = prospects.get(array, Prospect())
            if isinstance(args, NodeArgs):
                return GuestsGoal(verb, node, info, None, False, args.cold, prospect)
            guests = () if args.owner_only else args.guests
            return GuestsGoal(verb, node, info, guests, args.guests is None, args.cold, prospect)

        return {array: goal(array) for array in arrays}

    async def _wait_for_all(
        self, goals: Mapping[ArrayId, Goal], sink: ReplySink
    ) -> list[FailoverInfo]:
        """One failover's failure is reported only once the others have reached their goals."""
        refusals = list[Refusal]()
        for array, goal in goals.items():
            try:
                await self._wait(array, goal, sink)
                if isinstance(goal, GuestsGoal):
                    await self._wait_for_agents(array, goal)
            except RequestError as error:
                refusals.append(error.refusal)
        if refusals:
            cause = "; ".join(one.cause for one in refusals)
            hint = refusals[0].hint
            raise RequestError(
                Refusal(refusals[0].code, cause, hint) if refusals[1:] else refusals[0]
            )
        return [info for array in goals if (info := info_of(self._view(), array))]

    async def _wait_for_agents(self, array: ArrayId, goal: GuestsGoal) -> None:
        view, calls = self._view(), self._node.runtime.remote_calls
        failover, info = failover_of(view.cluster, array), info_of(view, array)
        if not (failover and info and goal.before):
            return
        before = {one.name: one.node for one in goal.before.guests}
        moved = [one.name for one in goal.concerned(info) if one.node != before.get(one.name)]
        for node in {*places.holder_nodes(failover)} & connected_nodes(view):
            name = node_names(view)[node]
            try:
                failed = await readiness.failed_starts(calls, failover, node, moved)
            except TimeoutError:
                cause = f"the move is recorded, but {name} has not finished its part"
                raise RequestError(
                    Refusal(Code.OUTCOME_UNKNOWN, cause, "see mdcadm --why")
                ) from None
            if failed:
                texts = (
                    f"{x.name} has moved to {name}, but cannot start: {x.detail}" for x in failed
                )
                raise RequestError(Refusal(Code.FAILED, "; ".join(texts), "see mdcadm --why"))

    async def _committed_view(self, proposal: str = "") -> NodeView:
        """Return this node's view once there is a writer, and this node has applied its latest
        stored version of the cluster's state. That version must include the proposal with the ID
        `proposal`, if one is given. Raise `RequestError` if that takes too long."""
        began_s = time.monotonic()
        while (waited_s := time.monotonic() - began_s) < TAKE_EFFECT_TIMEOUT_S:
            view = self._view()
            entry = next((one for one in view.entries if one.key == CLUSTER_KEY), None)
            if (
                entry
                and (view.writer or view.role == WRITER_ROLE)
                and (CLUSTER_KEY, entry.version) in view.applied
                and proposal in ("", *entry.recent_proposals)
            ):
                return view
            # A version is applied moments after the event of its commit, and without an event.
            await self._node.next_event(max(waited_s, _APPLY_POLL_MIN_S))
        cause = "the change is stored, but no writer has told this node its result"
        raise RequestError(Refusal(Code.OUTCOME_UNKNOWN, cause, "see mdcadm --why"))

    async def _wait(self, array: ArrayId, goal: Goal, sink: ReplySink) -> None:
        last_step, last_text, since_s = None, "", 0.0
        quiet_until_s = time.monotonic() + ROUTINE_MS / 1000  # A quick move needs no commentary.
        while not goal.is_reached(info := info_of(view := await self._committed_view(), array)):
            assert info is not None
            info = info._replace(problem=self._node.with_paths(info.problem))
            migration = (
                (info.migration, info.source, info.peer, info.step) if info.migration else None
            )
            if (step := (info.state, info.epoch, bool(info.problem), migration)) != last_step:
                last_step, since_s = step, time.monotonic()
            if time.monotonic() - since_s > _timeout_s(info, goal):
                raise goal.error(Code.OUTCOME_UNKNOWN, info, view.cluster.drained)
            is_notable = info.problem or time.monotonic() >= quiet_until_s
            if is_notable and (text := _progress_text(info, view)) != last_text:
                sink.waiting(last_text := text)
            await self._node.next_event()


def _is_partial(args: FailoverMoveArgs | NodeArgs) -> TypeGuard[FailoverMoveArgs]:
    return isinstance(args, FailoverMoveArgs) and (args.owner_only or args.guests is not None)


def _tell_hindrances(
    goals: Mapping[ArrayId, Goal], prospects: Mapping[ArrayId, Prospect], sink: ReplySink
) -> None:
    """Warn the client of each guest or failover that the command cannot migrate live."""
    checked = (
        (goal.before, prospects[array]) for array, goal in goals.items() if array in prospects
    )
    if texts := [text for info, one in checked if info for text in errands.hindrances(info, one)]:
        sink.waiting("", {"warnings": texts})
        sink.waiting("")  # A keepalive repeats the latest reply.


def interruption(info: FailoverInfo, hosts: Sequence[str], *, is_cold: bool) -> str:
    """Say what a stop or a move does to the failover's services on these hosts."""
    if info.guests and not is_cold:
        return f"the guests of {info.name} migrate from {listed(hosts)}"
    text = f"the services of {info.name} stop on {listed(hosts)}"
    names = ", ".join(one.name for one in info.guests if one.state != GuestState.OFF)
    return f"{text}, and these guests are shut down: {names}" if names else text


def _timeout_s(info: FailoverInfo, goal: Goal) -> float:
    if isinstance(goal, GuestsGoal) and (info.migration or not goal.may_be_stuck(info)):
        return _STEP_TIMEOUT_S  # The failover's problem concerns other guests.
    if info.migration and info.problem:
        return _PROBLEM_TIMEOUT_S
    if not info.problem:
        return _STEP_TIMEOUT_S
    is_serving = info.state == Stage.RUNNING and not info.has_fault
    return _NO_CANDIDATE_TIMEOUT_S if is_serving else _PROBLEM_TIMEOUT_S


def _progress_text(info: FailoverInfo, view: NodeView) -> str:
    for holder in filter(None, map(view.cluster.voter_named, info.holders)):
        if any(one.node == holder.node for one in view.silent):
            return f"{info.name} is on {holder.name}, which does not answer; see mdcadm --why"
    if info.problem:
        return f"{info.name}: {info.problem}"
    if info.state == Stage.RUNNING and not (info.is_changing or info.migration):
        releasing = listed(info.stopping_holders)
        return releasing and f"{info.name} is being deactivated on {releasing}"
    return f"{info.name} is {state_text(info) if info.owner else 'being activated'}"


async def _other_users(calls: RemoteCalls, failover: Failover, node: NodeId) -> list[str]:
    """Ask a holder which programs, mounts and loop devices use the arrays besides the services.

    A holder that is silent gives an empty list, so the move goes ahead.
    """
    ownership = places.as_seen_by(failover, node).ownership
    if not (ownership and places.is_live(ownership)) or failover.mode is not Mode.AUTOMATIC:
        return []
    try:
        return await calls.call(node, FAILOVER_USERS, failover.key, _USERS_TIMEOUT_S)
    except MdclusterError as error:
        log.warning("cannot ask a holder of a failover for its other users: %s", error)
        return []
