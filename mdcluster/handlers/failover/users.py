"""The search for other users of a failover's mounts and arrays, before a planned move."""

import logging
from typing import Final

from mdcluster.core.model.failover import Failover, Mode
from mdcluster.core.model.ids import NodeId
from mdcluster.core.rules.failover import places
from mdcluster.errors import MdclusterError
from mdcluster.runtime.calls import FAILOVER_USERS
from mdcluster.runtime.remote import RemoteCalls

log = logging.getLogger(__name__)

_TIMEOUT_S: Final = 12.0


async def other_users(calls: RemoteCalls, failover: Failover, node: NodeId) -> list[str]:
    """Ask a holder which programs, mounts and loop devices use the arrays besides the services.

    A holder that is silent gives an empty list, so the move goes ahead.
    """
    ownership = places.as_seen_by(failover, node).ownership
    if not (ownership and places.is_live(ownership)) or failover.mode is not Mode.AUTOMATIC:
        return []
    try:
        return await calls.call(node, FAILOVER_USERS, failover.key, _TIMEOUT_S)
    except MdclusterError as error:
        log.warning("cannot ask a holder of a failover for its other users: %s", error)
        return []
