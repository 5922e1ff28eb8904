"""The step of `--failover` that copies the guests to the candidates, and has them checked there."""

import asyncio
from typing import Final

from mdcluster.control.verbs import FailoverArgs
from mdcluster.core.model.cluster import Voter
from mdcluster.core.model.failover import FailoverConfig
from mdcluster.core.model.ids import NodeId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.failover.lifecycle import failover_of
from mdcluster.core.view import NodeView
from mdcluster.errors import MdclusterError, RequestError
from mdcluster.failover.model.guests import Draft
from mdcluster.handlers.failover.candidates import candidates_of, merged
from mdcluster.handlers.node_access import NodeAccess
from mdcluster.runtime.calls import GUESTS_PREPARE, GUESTS_SAFEGUARDS
from mdcluster.status.views import node_names

_TIMEOUT_S: Final = 150.0
_SAFEGUARDS_TIMEOUT_S: Final = 30.0


async def prepare(
    node: NodeAccess, args: FailoverArgs, config: FailoverConfig
) -> tuple[str, list[str]]:
    """Copy the guests of `config` to the candidates, and have each candidate check them.

    Return the digest of the newly packed definitions ('' if the recorded ones stay), and the
    candidates' problems.
    """
    if not config.services.guests:
        return "", []
    view = node.view_without_waits()
    failover = failover_of(view.cluster, config.services.volumes[0].array)
    # The check of a candidate that has never connected is reported with the other services.
    voters = [voter for voter in candidates_of(view.cluster, config) if voter.node]
    if args.guests:
        await _require_safeguards(node, voters)
    draft = Draft(
        config.services,
        _source(node, view, config),
        tuple(voter.node for voter in voters if voter.node),
        failover.definitions if failover and args.guests is None else "",
        args.force,
    )
    try:
        prepared = await node.runtime.remote_calls.call(
            view.me.node, GUESTS_PREPARE, draft, _TIMEOUT_S
        )
    except MdclusterError as error:
        cause = f"{node_names(view).get(draft.source, draft.source)}: {error}"
        raise RequestError(Refusal(Code.PREPARE_FAILED, cause)) from None
    problems = merged(voters, [[*texts] for texts in prepared.problems])
    return "" if draft.definitions else prepared.definitions, problems


async def _require_safeguards(node: NodeAccess, voters: list[Voter]) -> None:
    """Refuse a candidate without libvirt's hook or the udev rule, even with `--force`."""

    async def ask(voter: Voter) -> list[str]:
        assert voter.node is not None
        try:
            return await node.runtime.remote_calls.call(
                voter.node, GUESTS_SAFEGUARDS, None, _SAFEGUARDS_TIMEOUT_S
            )
        except MdclusterError:  # It runs 0.9, or the other checks report that it is down.
            return []

    if problems := merged(voters, await asyncio.gather(*map(ask, voters))):
        raise RequestError(Refusal(Code.PREPARE_FAILED, "; ".join(problems)))


def _source(node: NodeAccess, view: NodeView, config: FailoverConfig) -> NodeId:
    """Return the first node on which one of the arrays of `config` is active, or else the local
    node. An array that runs only for a sync does not count."""
    states = (node.array(volume.array) for volume in config.services.volumes)
    active = (one.node for state in states if not state.sync_only for one in state.running)
    return next(active, view.me.node)
