"""The last step of a move: the wait until the holders' agents have caught up with its result.

The record shows where a guest belongs, but not whether its host has started it or unlocked LVM.
"""

import asyncio
import time
from collections.abc import Collection
from typing import Final

from mdcluster.core.model.failover import Failover, GuestState, GuestStatus, ServiceState
from mdcluster.core.model.ids import NodeId
from mdcluster.core.rules.failover import places
from mdcluster.errors import MdclusterError
from mdcluster.runtime.calls import FAILOVER_STATUS
from mdcluster.runtime.remote import RemoteCalls

_CALL_TIMEOUT_S: Final = 5.0
_POLL_S: Final = 0.05
TIMEOUT_S = 600.0


async def failed_starts(
    calls: RemoteCalls, failover: Failover, node: NodeId, moved: Collection[str]
) -> list[GuestStatus]:
    """Wait until this holder has confirmed the failover's turn, and has tried to start those of the
    guests in `moved` that it has. Return the ones that did not start.

    Raise `TimeoutError` if that takes too long. A holder that fails meanwhile ends the wait, and so
    does one whose libvirt does not answer.
    """
    names = {*moved} & {*places.guests_on(failover, node)}
    deadline_s = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline_s:
        try:
            status = await calls.call(node, FAILOVER_STATUS, failover.key, _CALL_TIMEOUT_S)
        except MdclusterError:
            return []
        if status is None:
            return []
        guests = [one for one in status.guests if one.name in names]
        failed = [one for one in guests if one.has_failed_to_start]
        if status.is_unwatched or status.state not in (ServiceState.STARTING, ServiceState.UP):
            return failed
        tried = {x.name for x in guests if x.state is not GuestState.UNSTARTED or not x.substate}
        # A later move may have taken a guest away again.
        awaited = names if status.turn == failover.turn else {one.name for one in guests}
        if status.turn >= failover.turn and awaited & {*(status.pool or ())} <= tried:
            return failed
        await asyncio.sleep(_POLL_S)
    raise TimeoutError
