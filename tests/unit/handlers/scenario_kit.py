"""Control requests to the real cores of a scenario."""

import asyncio
from collections.abc import Callable
from typing import Any, cast

from mdcluster.control.protocol import Reply
from mdcluster.control.server import ReplySink
from mdcluster.control.verbs import Args, Verb, build_request
from mdcluster.core.effects import ClientReply, Effect
from mdcluster.core.events import ChangeRequested, DryRunRequested
from mdcluster.runtime.wait_exchange import WaitExchange
from tests.scenarios.hosts import Host
from tests.scenarios.runner import Runner
from tests.unit.handlers.dispatcher_kit import dispatcher_of

STEP_MS = 10


class HostRuntime:
    """An adapter that lets a `Dispatcher` use a scenario's host as its runtime."""

    persist_problem = ""
    wait_exchange = WaitExchange(lambda node, message: False)

    def __init__(self, host: Host) -> None:
        self._host = host
        self._callbacks: dict[str, Callable[[ClientReply], None]] = {}
        self._take = host.submit
        host.submit = self._deliver_answers  # type: ignore[method-assign]
        self.handler = dispatcher_of(self, lambda: cast(Any, host.core).view())

    def submit(
        self, event: ChangeRequested | DryRunRequested, hear: Callable[[ClientReply], None]
    ) -> Callable[[], None]:
        self._callbacks[event.proposal] = hear
        self._host.event(event)
        return lambda: None

    def _deliver_answers(self, effects: list[Effect]) -> None:
        self._take(effects)
        for effect in effects:
            if isinstance(effect, ClientReply) and effect.proposal in self._callbacks:
                self._callbacks[effect.proposal](effect)


class PendingRequest:
    """A request to one node, which runs while the test advances the scenario's clock."""

    def __init__(self, cluster: Runner, name: str, verb: Verb, args: Args) -> None:
        self._world = cluster.world
        self.replies: list[Reply] = []
        handler = HostRuntime(cluster.hosts[name]).handler
        sink = ReplySink(1, self.replies.append)
        self.task = asyncio.create_task(handler.handle(build_request(1, verb, args), sink))

    async def advance(self, ms: int) -> None:
        """Advance the scenario by `ms`, or until the request is answered."""
        for _ in range(ms // STEP_MS):
            for _ in range(10):  # let the handler's tasks react to the last step
                await asyncio.sleep(0)
            if self.task.done():
                return
            self._world.run(self._world.now_ms + STEP_MS)


Scenario = Callable[[str], Runner]
