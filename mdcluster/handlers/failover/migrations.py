"""The check that a failover's guests can migrate live, before a command moves them."""

import asyncio
import logging
from typing import Final

from mdcluster.core.model.cluster import ClusterState, Voter
from mdcluster.core.model.failover import Failover, Mode, Stage
from mdcluster.core.model.ids import NodeId
from mdcluster.core.rules.failover.guests import has_guests
from mdcluster.core.rules.failover.lifecycle import is_candidate
from mdcluster.core.rules.failover.places import obstacle
from mdcluster.errors import MdclusterError
from mdcluster.failover.model.guests import ArrivalOutlook
from mdcluster.failover.model.questions import Move
from mdcluster.runtime.calls import FAILOVER_MIGRATION_CHECK, GUESTS_ARRIVAL_CHECK, GUESTS_OUTLOOK
from mdcluster.runtime.remote import RemoteCall, RemoteCalls

log = logging.getLogger(__name__)

_TIMEOUT_S: Final = 60.0


def _has_live_guests(failover: Failover) -> bool:
    """Return whether a move of the failover would begin a live migration."""
    is_live = failover.ownership and failover.ownership.stage in (Stage.STARTING, Stage.RUNNING)
    return bool(is_live and has_guests(failover) and failover.mode is Mode.AUTOMATIC)


async def outlook(
    calls: RemoteCalls, cluster: ClusterState, failover: Failover, target: str
) -> ArrivalOutlook:
    """Return why the guests could not migrate to `target`, or else the warnings about that. With an
    empty `target`, there is an obstacle only if they could migrate to none of the candidates.

    A silent node is no obstacle, since a migration that fails stops nothing.
    """
    if failover.migration or not (failover.ownership and _has_live_guests(failover)):
        return ArrivalOutlook()
    if why := obstacle(failover.config.services):
        return ArrivalOutlook(why)
    owner = failover.ownership.owner.node

    async def ask[A, R](node: NodeId | None, call: RemoteCall[A, R], argument: A) -> R | None:
        try:
            return await calls.call(node, call, argument, _TIMEOUT_S) if node else None
        except MdclusterError as error:
            log.warning("cannot check a migration: %s", error)
            return None

    async def of_peer(peer: Voter) -> ArrivalOutlook:
        sending, room, arrival = await asyncio.gather(
            ask(owner, FAILOVER_MIGRATION_CHECK, Move(failover.key, peer.name)),
            ask(peer.node, GUESTS_ARRIVAL_CHECK, failover.key),
            ask(peer.node, GUESTS_OUTLOOK, failover.key),
        )
        arrival = arrival or ArrivalOutlook()
        receiving = room or arrival.obstacle
        return arrival._replace(obstacle=sending or (receiving and f"on {peer.name}, {receiving}"))

    peers = [x for x in cluster.voters if x.node != owner and target in ("", x.name)]
    found = await asyncio.gather(
        *(of_peer(x) for x in peers if is_candidate(cluster, failover, x.name))
    )
    if passed := [one for one in found if not one.obstacle]:
        return max(passed, key=lambda one: len(one.warnings))  # A silent node has none.
    return ArrivalOutlook("; ".join({x.obstacle: None for x in found if x.obstacle}) or None)
