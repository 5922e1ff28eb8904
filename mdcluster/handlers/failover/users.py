"""The search for other users of a failover's mounts and arrays, before a planned move."""

import logging
from typing import Final

from mdcluster.core.model.failover import Failover, Mode, Stage
from mdcluster.errors import MdclusterError
from mdcluster.runtime.calls import FAILOVER_USERS
from mdcluster.runtime.remote import RemoteCalls

log = logging.getLogger(__name__)

_TIMEOUT_S: Final = 12.0
_LIVE_STAGES: Final = (Stage.STARTING, Stage.RUNNING)


async def other_users(calls: RemoteCalls, failover: Failover) -> list[str]:
    """Ask the owner which programs, mounts and loop devices use the arrays besides the services.

    An owner that is silent gives an empty list, so the move goes ahead.
    """
    ownership = failover.ownership
    if not ownership or ownership.stage not in _LIVE_STAGES or failover.mode is not Mode.AUTOMATIC:
        return []
    try:
        return await calls.call(ownership.owner.node, FAILOVER_USERS, failover.key, _TIMEOUT_S)
    except MdclusterError as error:
        log.warning("cannot ask the owner of a failover for its other users: %s", error)
        return []
