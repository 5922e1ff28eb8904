"""Compares the forecast before and after a command, to refuse the command or to warn of it.

A command is refused only if it moves services that could then start nowhere. Missing facts never
cause a refusal.
"""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from mdcluster.control.forecast import first_few
from mdcluster.core.model import changes
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.failover import Failover, Mode
from mdcluster.core.model.ids import NodeId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.failover.lifecycle import failover_of, is_candidate
from mdcluster.core.rules.forecast.facts import Situation
from mdcluster.core.rules.forecast.forecast import planned_move, why_quorum_needs
from mdcluster.core.rules.forecast.outcomes import (
    Loss,
    LossKind,
    Obstacle,
    Outcome,
    OutcomeCause,
    Verdict,
)
from mdcluster.errors import MdclusterError, RequestError
from mdcluster.handlers.forecast import scopes
from mdcluster.handlers.forecast.monitor import ForecastMonitor, compute, is_small
from mdcluster.handlers.node_access import NodeAccess
from mdcluster.requests.change_request import ChangeRequest, Changes
from mdcluster.runtime.calls import FORECAST_DISK
from mdcluster.status.forecast import risks, situations
from mdcluster.status.forecast.words import no_quorum

_RENEWAL_WAIT_S: Final = 10
_ELECTION_WAIT_S: Final = 5.0
_DISK_TIMEOUT_S: Final = 5.0
_STRANDING: Final = (Obstacle.UNUSABLE_COPY, Obstacle.UNFIT, Obstacle.UNRECORDED)
"""The obstacles that a move meets only after it has stopped the services on the old owner.
With any other obstacle, the writer does not stop the services at all."""
_REPAIRS: Final = (changes.AddMember, changes.ReAddMember)
"""The changes whose forecasts are not compared. A repaired array has only the risks of any whole
array, and a warning would discourage the repair."""


class Lookout:
    def __init__(self, node: NodeAccess, monitor: ForecastMonitor) -> None:
        self._node, self.monitor = node, monitor
        node.runtime.remote_calls.serve(FORECAST_DISK, self._can_read)

    async def review(self, requests: Changes, *, force: bool) -> list[str]:
        """Return a warning for each risk that these changes would add.

        Raise `RequestError` if they would move services that could then not start. With `force`, or
        for a change of a failover's mode, that is only a warning too.
        """
        cluster = self._node.view_without_waits().cluster
        found = []
        for change in (request.change for request in requests):
            if isinstance(change, changes.FailoverChange) and cluster.failovers:
                is_resume = isinstance(change, changes.SetFailoverMode)  # It has no --force.
                found += await self._review_failover(change, force or is_resume)
            elif isinstance(change, changes.AddMember):
                found += await self._review_new_disk(change, cluster)
            if isinstance(change, changes.SetDrained) and change.on:
                found += self._review_shutdown(change.node)
        others = [
            one
            for one in requests
            if not isinstance(one.change, (changes.FailoverChange, *_REPAIRS))
        ]
        return [*found, *await self._review_others(others)]

    def moves(self, requests: Changes) -> tuple[str, ...]:
        """Return a phrase such as "move data to beta" for each failover that the requests send away
        from its owner without naming a target. A failover that is not predicted to move is left
        out."""
        if (before := self.monitor.situation_for_review()) is None:
            return ()
        after, found = before, []
        for change in (x.change for x in requests if isinstance(x.change, changes.FailoverChange)):
            after = situations.with_change(after, change)
        for failover in [x for x in _leaving_failovers(before, after) if not x.target]:
            if (outcome := planned_move(after, failover)).verdict is Verdict.MOVES:
                found.append(f"move {after.arrays[failover.key].name} to {outcome.nodes[0]}")
                after = situations.with_owner(after, failover, outcome.nodes[0])
        return tuple(found)

    def _review_shutdown(self, node: str) -> list[str]:
        """A drain usually precedes a shutdown, so warn if the quorum depends on that node."""
        situation = self.monitor.situation_for_review()
        if situation is None or (cause := why_quorum_needs(situation, node)) is None:
            return []
        return [f"if you stop {node} now, the cluster loses its quorum, because {no_quorum(cause)}"]

    async def review_reload(self) -> list[str]:
        if (before := self.monitor.situation_for_review()) is None:
            return []
        try:
            after = await self.monitor.exchange.source.after_reload(before)
        except MdclusterError:  # The reload reports an invalid file.
            return []
        return [*_lost_candidates(before, after), *await self._worsenings(before, after)]

    async def _worsenings(
        self, before: Situation, after: Situation, told: Sequence[OutcomeCause] = ()
    ) -> list[str]:
        if before == after:
            return []
        words = self.monitor.words(after)
        return await compute(before, lambda: risks.worsenings(before, after, words, told))

    async def _review_failover(self, change: changes.FailoverChange, force: bool) -> list[str]:
        is_drain = isinstance(change, changes.SetDrained) and change.on
        if is_drain or isinstance(change, changes.MoveFailover):
            await self._await_writer()
        now = self.monitor.situation_for_review()
        if now and isinstance(change, changes.SetDrained) and not change.on:
            await self._renew_for_undrain(change.node, now)
            await self._await_writer()
        elif now and (
            is_drain or any(_leaving_failovers(now, situations.with_change(now, change)))
        ):
            await self.monitor.exchange.renew_all(_RENEWAL_WAIT_S)
            await self._await_writer()
        if (before := self.monitor.situation_for_review()) is None:
            return []
        after, found, told = situations.with_change(before, change), [], []
        for failover in list(_leaving_failovers(before, after)):
            outcome = planned_move(after, failover, failover.target)
            found += self._judge_move(after, failover, outcome, force)
            told += (
                [outcome.cause] if outcome.cause and outcome.cause.obstacle in _STRANDING else []
            )
            if outcome.verdict is Verdict.MOVES:
                after = situations.with_owner(after, failover, outcome.nodes[0])
            elif outcome.verdict is Verdict.UNKNOWN:
                return found
        return [*found, *await self._worsenings(before, after, told)]

    async def _renew_for_undrain(self, node: str, before: Situation) -> None:
        """An undrain moves nothing, and one more sound candidate adds no risk. So the other voters
        repeat their checks only if some node has a defect."""
        if scopes.is_sound(before):
            await self.monitor.exchange.renew([node], _RENEWAL_WAIT_S)
            if (after := self.monitor.situation_for_review()) and scopes.is_sound(after):
                return
        await self.monitor.exchange.renew_all(_RENEWAL_WAIT_S)

    async def _await_writer(self) -> None:
        """Wait a few seconds at most until there is a writer.

        Without one, the daemon cannot forecast the outcome of each failure, so a move that is
        requested during an election would pass without a check for the risks that it adds.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(_ELECTION_WAIT_S):
                while self.monitor.situation_for_review() is None:
                    await self._node.next_event()

    def _judge_move(
        self, situation: Situation, failover: Failover, outcome: Outcome, force: bool
    ) -> list[str]:
        if outcome.cause is None or outcome.cause.obstacle not in _STRANDING:
            return []
        words = self.monitor.words(situation)
        (finding,) = words.findings([(Loss(LossKind.HOST), failover.key, outcome)]).values()
        (reason, ends), name = words.explain(finding), words.array(failover.key)
        if outcome.survives and outcome.cause.obstacle is Obstacle.UNRECORDED:
            return [f"the move of {name} to {outcome.nodes[0]} is not complete: {reason}"]
        if outcome.survives:
            return [f"the move of {name} to {outcome.nodes[0]} costs a copy: {reason}"]
        cause = f"{name} could not start on {failover.target or 'another node'}: {reason}"
        if force:
            return [cause]
        hint = Hint("nothing was changed; this ends when ", ends, "; --force tries anyway")
        raise RequestError(Refusal(Code.NEEDS_FORCE, cause, hint))

    async def _review_others(self, requests: list[ChangeRequest]) -> list[str]:
        if not requests or (before := self.monitor.situation_for_review()) is None:
            return []
        asked = [request.change for request in requests]
        arrays = [one.array for one in asked if isinstance(one, changes.ArrayChange)]
        if arrays and not is_small(before):
            # A script that changes each of hundreds of arrays must not forecast all every time.
            before = situations.with_only(before, arrays)
        after = before
        for request in requests:
            after = situations.with_change(after, request.change, force=request.force)
        return await self._worsenings(before, after)

    async def _review_new_disk(self, change: changes.AddMember, cluster: ClusterState) -> list[str]:
        """Warn if another candidate of the array's failover cannot read the disk to be added.

        The writer makes only the owner look for the disk. The other candidates are asked for it by
        its path, because it has no superblock yet.
        """
        if (failover := failover_of(cluster, change.array)) is None:
            return []
        path, calls = change.member.path, self._node.runtime.remote_calls
        owner = failover.ownership.owner.node if failover.ownership else None

        async def lacks_disk(node: NodeId | None, name: str) -> bool:
            if node and node != owner and name in (failover.config.nodes or (name,)):
                with suppress(MdclusterError):
                    return not await calls.call(node, FORECAST_DISK, path, _DISK_TIMEOUT_S)
            return False

        answers = await asyncio.gather(*(lacks_disk(x.node, x.name) for x in cluster.voters))
        nodes = [voter.name for voter, lacks in zip(cluster.voters, answers, strict=True) if lacks]
        text = (
            f"{path} cannot be read on {first_few(nodes)}; unless the disk has another name "
            "there, a takeover would lose this copy"
        )
        return [text] if nodes else []

    async def _can_read(self, caller: NodeId, path: str) -> bool:
        if self._node.view_without_waits().cluster.voter(caller) is None:
            raise MdclusterError("only a voter may ask for a disk")
        return not (await self._node.registry.scan_device(path, probe=False)).problem


def _leaving_failovers(before: Situation, after: Situation) -> Iterator[Failover]:
    """Yield the failovers that must leave their owners in `after`, because they have a new
    target or because the owner is no longer a candidate."""
    for failover in after.cluster.failovers:
        owner, old = situations.owner_of(after, failover), failover_of(before.cluster, failover.key)
        if not (owner and old) or failover.mode is not Mode.AUTOMATIC:
            continue
        may_stay = is_candidate(after.cluster, failover, owner)
        was_leaving = old == failover and not is_candidate(before.cluster, old, owner)
        if (failover.target not in ("", owner) and failover != old) or not (
            may_stay or was_leaving
        ):
            yield failover


def _lost_candidates(before: Situation, after: Situation) -> Iterator[str]:
    gone = {one.name for one in before.specs} - {one.name for one in after.specs}
    for failover in before.cluster.failovers:
        if names := [name for name in failover.config.nodes if name in gone]:
            array = (
                before.arrays[failover.key].name if failover.key in before.arrays else failover.key
            )
            yield Hint(
                f"the failover of {array} loses its candidate {first_few(names)}; to let every "
                "voter take it, run ",
                mdcadm("--failover", array, "--candidates="),
            )
