"""The step of `--failover` that has the guests checked on the candidates."""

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
from mdcluster.handlers.failover.stacks import host_of
from mdcluster.handlers.node_access import NodeAccess
from mdcluster.runtime.calls import GUESTS_PREPARE, GUESTS_SAFEGUARDS
from mdcluster.status.views import node_names

_TIMEOUT_S: Final = 150.0
_SAFEGUARDS_TIMEOUT_S: Final = 30.0


async def prepare(
    node: NodeAccess, args: FailoverArgs, config: FailoverConfig
) -> tuple[str, list[str]]:
    """Have each candidate check the guests of `config`.

    Return the name of the node whose libvirt is to supply the guests, or '' if the failover has
    them already, and the candidates' problems.
    """
    view = node.view_without_waits()
    failover = failover_of(view.cluster, config.services.volumes[0].array)
    if not config.services.runs_guests:
        return "", []
    if (
        failover
        and failover.definitions
        and failover.config.services.guests != config.services.guests
    ):
        cause = "the list of guests cannot change until the failover has run once since the upgrade"
        raise RequestError(Refusal(Code.CONFLICT, cause, "start it, and see mdcadm --doctor"))
    # The check of a candidate that has never connected is reported with the other services.
    voters = [voter for voter in candidates_of(view.cluster, config) if voter.node]
    if args.guests or args.libvirt:
        await _require_safeguards(node, voters)
    source = _source(node, view, config)
    name = node_names(view).get(source, source)
    is_import = not (failover and failover.config.services.runs_guests) or bool(failover.importer)
    if is_import and source not in (voter.node for voter in voters):
        cause = f"the guests would be taken from {name}, which is no candidate"
        hint = "activate the arrays on the node that has the guests, and make it a candidate"
        raise RequestError(Refusal(Code.CONFLICT, cause, hint))
    draft = Draft(config.services, source, tuple(x.node for x in voters if x.node), is_import)
    try:
        found = await node.runtime.remote_calls.call(
            view.me.node, GUESTS_PREPARE, draft, _TIMEOUT_S
        )
    except MdclusterError as error:
        raise RequestError(Refusal(Code.PREPARE_FAILED, f"{name}: {error}")) from None
    return name if is_import else "", merged(voters, [[*texts] for texts in found.problems])


async def _require_safeguards(node: NodeAccess, voters: list[Voter]) -> None:
    """Refuse a candidate without libvirt's hook or the udev rule, even with `--force`."""

    async def ask(voter: Voter) -> list[str]:
        assert voter.node is not None
        try:
            return await node.runtime.remote_calls.call(
                voter.node, GUESTS_SAFEGUARDS, None, _SAFEGUARDS_TIMEOUT_S
            )
        except MdclusterError:  # The other checks report that it is down.
            return []

    if problems := merged(voters, await asyncio.gather(*map(ask, voters))):
        raise RequestError(Refusal(Code.PREPARE_FAILED, "; ".join(problems)))


def _source(node: NodeAccess, view: NodeView, config: FailoverConfig) -> NodeId:
    states = [node.array(volume.array) for volume in config.services.volumes]
    return host_of(view.cluster, states) or view.me.node
