"""Keeps a stopping daemon's vote for the hosts that shut down together with it.

The slowest host would otherwise lose its quorum in the middle of its stop. Its services would then
be frozen and killed, and their unsynced data lost. A node waits only for the services of others,
never for their daemons, so no two wait for each other.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from mdcluster.core.model.ids import NodeId
from mdcluster.core.node import Node
from mdcluster.core.rules.failover.places import holder_nodes
from mdcluster.core.rules.failover.retries import may_fall_silent
from mdcluster.errors import MdclusterError
from mdcluster.handlers.failover.evacuation import OTHER_HOSTS_WAIT_S
from mdcluster.runtime.calls import SHUTDOWN_STATE, ShutdownState
from mdcluster.runtime.remote import RemoteCalls

log = logging.getLogger("mdcluster.daemon")

POLL_S: Final = 0.25
CALL_S: Final = 2.0
MARGIN_S: Final = 20.0
"""What a host needs besides the stop of its services: time for its evacuation, and for a kill."""


class JointShutdown:
    def __init__(self, node: Node, calls: RemoteCalls, state: Callable[[], ShutdownState]) -> None:
        self._node, self._calls, self._state = node, calls, state
        self._others_known_s = 0.0
        calls.serve(SHUTDOWN_STATE, self._on_question)

    async def _on_question(self, _: NodeId, __: None) -> ShutdownState:
        return self._state()

    def note_host_shutdown(self) -> None:
        """Other hosts may get the same order a moment later."""
        self._others_known_s = asyncio.get_running_loop().time() + OTHER_HOSTS_WAIT_S

    async def wait(self, stop_s: float, on_wait: Callable[[float], None]) -> None:
        """Wait while another host needs this vote to stop its services, which may take `stop_s`.

        If there is anything to wait for, `on_wait` is first called with the limit in seconds.
        """
        if self._other_holders():
            await asyncio.sleep(self._others_known_s - asyncio.get_running_loop().time())
        if not (names := await self._dependants()):
            return
        limit_s = stop_s + MARGIN_S
        log.info("waiting up to %g s for the failovers of %s to stop", limit_s, ", ".join(names))
        on_wait(limit_s)
        with suppress(TimeoutError):
            async with asyncio.timeout(limit_s):
                while await self._dependants():  # noqa: ASYNC110 - they are on other hosts
                    await asyncio.sleep(POLL_S)

    def _other_holders(self) -> set[NodeId]:
        failovers = self._node.stable_state.cluster.failovers
        return {x for one in failovers for x in holder_nodes(one)} - {self._node.env.me.node}

    async def _dependants(self) -> list[str]:
        """Return the hosts that are shutting down with services left, and would have no quorum with
        those that stay."""
        env, cluster = self._node.env, self._node.stable_state.cluster
        if not self._other_holders():
            return []
        voters = [one.node for one in cluster.voters if one.node and one.node != env.me.node]
        answers = dict(zip(voters, await asyncio.gather(*map(self._ask, voters)), strict=True))
        staying = [node for node, answer in answers.items() if answer and not answer.has_begun]
        return sorted(
            env.name_of(node)
            for node, answer in answers.items()
            if answer and answer.has_begun and answer.has_services
            if not may_fall_silent(cluster, [node, *staying], env.names)
        )

    async def _ask(self, node: NodeId) -> ShutdownState | None:
        with suppress(MdclusterError):
            return await self._calls.call(node, SHUTDOWN_STATE, None, CALL_S)
        return None
