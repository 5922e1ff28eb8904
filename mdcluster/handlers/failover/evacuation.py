"""The migration of this host's guests before it shuts down (`mdclusterd --evacuate`).

* The node first stops being a target, whether or not it has guests. So hosts that shut down
  together neither wait for each other nor pass guests around.
* The wait is limited by `[failover] evacuation_ms`, and ends early without a quorum.
* No guest migrates afterwards. It could have been asked to shut down, and would then stay off on
  its new host as if its administrator had stopped it.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final, Protocol
from uuid import uuid4

from mdcluster.control.server import ReplySink
from mdcluster.control.verbs import NoArgs
from mdcluster.core.events import ChangeRequested
from mdcluster.core.model.changes import Evacuate
from mdcluster.core.model.failover import Failover, Mode
from mdcluster.core.model.places import GuestPlace
from mdcluster.core.rules.failover.places import has_wish, node_of, places_by_name
from mdcluster.core.view import NodeView
from mdcluster.handlers.node_access import NodeAccess

log = logging.getLogger("mdcluster.daemon")

OTHER_HOSTS_WAIT_S: Final = 3.0
"""The time in which hosts that were told to shut down together all stop being targets."""
QUORUM_WAIT_S: Final = 30.0
HALT_WAIT_S: Final = 15.0


class LocalFailovers(Protocol):
    def withdraw(self) -> None:
        """Take no further failover or guest, but keep the present ones."""

    def begin_leaving(self) -> None:
        """Have this node's services stopped, without waiting for that."""


class Evacuation:
    def __init__(
        self, node: NodeAccess, failovers: LocalFailovers, limit_ms: Callable[[], int]
    ) -> None:
        self._node, self._failovers, self._limit_ms = node, failovers, limit_ms
        self._view = node.view_without_waits

    async def answer(self, _args: NoArgs, sink: ReplySink) -> None:
        self._failovers.withdraw()
        view, limit_s = self._view(), self._limit_ms() / 1000
        if not (any(_guests_here(view)) or _is_in_a_move(view)):
            sink.done()
            return
        try:
            async with asyncio.timeout(limit_s):
                cause = await self._migrate(sink, limit_s)
        except TimeoutError:
            cause = f"[failover] evacuation_ms allows {limit_s:g} s"
        left = ", ".join(sorted(name for _, name, _ in _guests_here(self._view())))
        text = f"not migrated: {left} ({cause})" if left else "this host has no guests left"
        log.log(logging.WARNING if left else logging.INFO, "%s", text)
        self._failovers.begin_leaving()
        with suppress(TimeoutError):
            async with asyncio.timeout(HALT_WAIT_S):
                while _is_in_a_move(view := self._view()) and not view.all_suspended:
                    await self._node.next_event()
        sink.done(text)

    async def _migrate(self, sink: ReplySink, limit_s: float) -> str:
        """Return why guests may be left, once no further one will migrate."""
        if not _is_in_a_move(self._view()):
            await asyncio.sleep(OTHER_HOSTS_WAIT_S)
        asked, now_s = set[tuple[str, bool]](), asyncio.get_running_loop().time
        with suppress(TimeoutError):
            async with asyncio.timeout(QUORUM_WAIT_S) as patience:
                while True:
                    view = self._view()
                    if not view.all_suspended:
                        patience.reschedule(now_s() + QUORUM_WAIT_S)
                    # A guest that is on its way here needs a second request if it still arrives.
                    if new := {*_here_or_coming(view)} - asked:
                        asked |= new
                        request = ChangeRequested(str(uuid4()), Evacuate(view.name))
                        if refusal := (await self._node.submit(request, sink)).refusal:
                            return refusal.cause
                        continue
                    pending = ", ".join(_leaving(view))
                    if not (pending or _is_in_a_move(view)):
                        return _last_failure(view)
                    if pending:
                        sink.waiting(f"migrating {pending}, for up to {limit_s:g} s in all")
                    await self._node.next_event()
        return "this node has no quorum"


def _guests_here(view: NodeView) -> Iterator[tuple[Failover, str, GuestPlace]]:
    for failover in view.cluster.failovers:
        for name, place in places_by_name(failover).items():
            if node_of(failover, place) == view.me.node:
                yield failover, name, place


def _here_or_coming(view: NodeView) -> Iterator[tuple[str, bool]]:
    """Yield the UUID of each guest that is on this node or on its way here, and whether it is on
    its way."""
    yield from ((place.uuid, False) for _, _, place in _guests_here(view))
    for failover in view.cluster.failovers:
        if failover.move and failover.move.target == view.me.node:
            yield from ((one.uuid, True) for one in failover.places or () if one.is_moving)


def _leaving(view: NodeView) -> Iterator[str]:
    for failover, name, place in _guests_here(view):
        if failover.mode is Mode.AUTOMATIC and (has_wish(place) or place.is_moving):
            yield name


def _is_in_a_move(view: NodeView) -> bool:
    moves = (failover.move for failover in view.cluster.failovers)
    return any(move and view.me.node in (move.source, move.target) for move in moves)


def _last_failure(view: NodeView) -> str:
    causes = "; ".join({x.failed_move: None for x, _, _ in _guests_here(view) if x.failed_move})
    return f"the last failed move: {causes}" if causes else "they cannot migrate live"
