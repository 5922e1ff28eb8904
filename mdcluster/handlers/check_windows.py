"""Postponing checks whose time window has ended. The core cannot, as it knows no time of day."""

import asyncio
import time
from typing import Final
from uuid import uuid4

from mdcluster.core.events import ChangeRequested
from mdcluster.core.model.changes import SetCheckWindow
from mdcluster.core.model.syncs import ScrubPhase
from mdcluster.core.view import NodeView
from mdcluster.handlers.node_access import NodeAccess
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.status import views

RETRY_MS: Final = 60_000


class CheckWindows:
    def __init__(self, node: NodeAccess) -> None:
        self._node = node
        self._retry_at_ms: dict[SetCheckWindow, int] = {}
        self._timer: asyncio.TimerHandle | None = None

    def close_ended(self, view: NodeView | None = None) -> None:
        """On the writer, propose the closings that are due, and come back for the next."""
        view, now_ms, now_s = view or self._node.view_without_waits(), boottime_ms(), time.time()
        self._retry_at_ms = {x: at for x, at in self._retry_at_ms.items() if at > now_ms}
        closings = [
            SetCheckWindow(state.uuid, state.scrub.until_s, is_open=False)
            for state in (views.array_states(view) if view.role == views.WRITER_ROLE else ())
            if state.scrub and state.scrub.until_s and state.scrub.phase is ScrubPhase.DUE
        ]
        for change in closings:
            if change.until_s <= now_s and change not in self._retry_at_ms:
                self._retry_at_ms[change] = now_ms + RETRY_MS
                self._node.runtime.feed(ChangeRequested(str(uuid4()), change))
        if self._timer:
            self._timer.cancel()
        if closings:
            delays_s = [x.until_s - now_s for x in closings if x.until_s > now_s]
            delay_s = min([RETRY_MS / 1000, *delays_s])
            self._timer = asyncio.get_running_loop().call_later(delay_s, self.close_ended)
