"""A real `Runtime` with a fake core, mesh and executor."""

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest

from mdcluster.core.effects import (
    Effect,
)
from mdcluster.core.events import (
    Event,
)
from mdcluster.core.model.ids import Incarnation, NodeId
from mdcluster.fence.watchdog.device import NoWatchdog
from mdcluster.runtime.journal.store import Store
from mdcluster.runtime.loop import Runtime
from mdcluster.write_gate import WriteGate
from tests.unit.limits import LIMIT_S

ME = Incarnation(NodeId("me"), "boot")
PEER = Incarnation(NodeId("peer"), "its boot")


class FakeCore:
    """A core that records every event and returns the effects that `respond` gives for it."""

    def __init__(self) -> None:
        self.events: list[Event] = []
        self.times_ms: list[int] = []
        self.start_effects: list[Effect] = []
        self.respond: Callable[[Event], list[Effect]] = lambda event: []
        self.changed = asyncio.Event()
        self._inside = False

    def start(self) -> list[Effect]:
        assert self.events == [], "a step before the start"
        return self.start_effects

    def step(self, event: Event, now_ms: int) -> list[Effect]:
        assert not self._inside, "a step within a step"
        self._inside = True
        self.events.append(event)
        self.times_ms.append(now_ms)
        self.changed.set()
        try:
            return self.respond(event)
        finally:
            self._inside = False

    async def until(self, event: Event) -> None:
        async with asyncio.timeout(LIMIT_S):
            while event not in self.events:
                self.changed.clear()
                await self.changed.wait()


class FakeMesh:
    def __init__(self) -> None:
        self.sent: list[tuple[str, bytes]] = []
        self.refused: list[tuple[str, str]] = []

    def send(self, node: str, payload: bytes) -> bool:
        self.sent.append((node, payload))
        return True

    def refuse_payload(self, node: str, why: str) -> None:
        self.refused.append((node, why))


class FakeExecutor:
    def __init__(self) -> None:
        self.started: list[Effect] = []
        self.closed = False

    def start(self, effect: Effect) -> None:
        self.started.append(effect)

    async def close(self) -> None:
        self.closed = True


class Rig:
    def __init__(self, path: Path) -> None:
        self.core = FakeCore()
        self.gate = WriteGate()
        self.store = Store.open(path, fresh=True)
        self.mesh = FakeMesh()
        self.executor = FakeExecutor()
        self.runtime = Runtime(
            ME, self.core, self.gate, self.store, watchdog=NoWatchdog(), retry_min_ms=1
        )
        self.runtime.attach(self.mesh, self.executor)


@pytest.fixture
async def rig(tmp_path: Path) -> AsyncIterator[Rig]:
    made = Rig(tmp_path)
    yield made
    await made.runtime.close()
    made.store.close()
