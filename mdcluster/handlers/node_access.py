"""The control handlers' access to this node's core, md driver and member disks."""

import asyncio
import math
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from mdcluster.control.server import ReplySink
from mdcluster.control.verbs import Scope
from mdcluster.core.effects import ClientReply
from mdcluster.core.events import ChangeRequested, DryRunRequested
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import ArrayId
from mdcluster.core.model.reasons import Code, ReplyState
from mdcluster.core.view import NodeView
from mdcluster.errors import RequestError
from mdcluster.md.driver import Driver
from mdcluster.md.results import ArrayStatus, DriverError
from mdcluster.members.discovery.registry import DeviceRegistry
from mdcluster.requests.names import find_array, replace_uuids_with_paths, reworded
from mdcluster.runtime import observe
from mdcluster.runtime.loop import Runtime
from mdcluster.status import views
from mdcluster.status.differences import DisplayNames
from mdcluster.status.failover.cures import adapt_refusal, guest_name_refusal

PROGRESS_INTERVAL_S: Final = 0.25
"""The longest interval at which a waiting command rechecks the state and reports progress."""


class NodeAccess:
    """Gives handlers the driver and the core's state (`view`, or the cheaper `view_without_waits`).
    `default_scope` says whether starts and stops default to this node or the whole cluster."""

    def __init__(
        self,
        runtime: Runtime,
        view: Callable[[], NodeView],
        view_without_waits: Callable[[], NodeView],
        driver: Driver,
        registry: DeviceRegistry,
        default_scope: Scope,
    ) -> None:
        self.runtime, self.view, self.view_without_waits = runtime, view, view_without_waits
        self.driver, self.registry, self.default_scope = driver, registry, default_scope
        self._state_changed = asyncio.Event()
        observe.notifications.connect(self._on_event)

    def _on_event(self, kind: str, facts: observe.EventFields) -> None:
        if kind not in ("health_changed", "sync_moved"):
            self._state_changed.set()

    async def next_event(self, limit_s: float = math.inf) -> None:
        """Wait for the next event on this node, or at most `limit_s` and `PROGRESS_INTERVAL_S`."""
        self._state_changed.clear()
        with suppress(TimeoutError):
            await asyncio.wait_for(self._state_changed.wait(), min(limit_s, PROGRESS_INTERVAL_S))

    def states(self) -> tuple[ArrayState, ...]:
        return views.array_states(self.view_without_waits())

    def array(self, name: str) -> ArrayState:
        try:
            return find_array(self.states(), name)
        except RequestError as error:
            is_unknown = error.refusal.code == Code.NOT_FOUND
            if is_unknown and (refusal := guest_name_refusal(self.view_without_waits(), name)):
                raise RequestError(refusal) from None
            raise

    def stopped_here(self, state: ArrayState) -> bool:
        return views.is_stopped_here(self.view_without_waits(), state, self.default_scope)

    def statuses(self, arrays: Iterable[ArrayId]) -> dict[ArrayId, ArrayStatus]:
        """Return the driver's status of these arrays, omitting any that start or stop just now."""
        found = {}
        for array in set(arrays).intersection(self.driver.arrays()):
            with suppress(DriverError):
                found[array] = self.driver.status(array)
        return found

    def names(self) -> DisplayNames:
        view = self.view_without_waits()
        nodes = views.node_names(view)
        writer = self.runtime.me.node if view.role == views.WRITER_ROLE else view.writer
        return DisplayNames(
            writer=nodes.get(writer, "the writer") if writer is not None else "the writer",
            nodes=nodes,
            paths=self.registry.former_paths | self.registry.paths,
            voters=tuple(v.name for v in view.cluster.voters if v.node is not None),
            witness_votes=view.cluster.witness.votes if view.cluster.witness else 0,
            arrays={state.uuid: state.name for state in views.array_states(view)},
        )

    def with_paths(self, text: str) -> str:
        paths = self.registry.paths, self.registry.former_paths
        return replace_uuids_with_paths(text, self.states(), *paths)

    async def submit(
        self, event: ChangeRequested | DryRunRequested, sink: ReplySink
    ) -> ClientReply:
        """Feed the core a proposal or dry run, relay its progress, and return its final reply."""
        final: asyncio.Future[ClientReply] = asyncio.get_running_loop().create_future()

        def on_reply(reply: ClientReply) -> None:
            if final.done():
                return
            if reply.refusal:
                refusal = adapt_refusal(reply.refusal, self.view_without_waits())
                reply = ClientReply.refusing(reply.proposal, reworded(refusal, self.with_paths))
            if reply.state == ReplyState.WAITING:
                sink.waiting(self.with_paths(reply.text))
            else:
                final.set_result(reply)

        unsubscribe = self.runtime.submit(event, on_reply)
        try:
            return await final
        finally:
            unsubscribe()
