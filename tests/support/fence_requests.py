"""Fence requests and a manual clock for the tests of fence agents."""

from mdcluster.core.effects import NEVER, Fence
from mdcluster.core.model.ids import Incarnation, NodeId
from mdcluster.fence.agent.provider import AgentFence
from mdcluster.fence.provider import NotConfirmed


class Clock:
    def __init__(self) -> None:
        self.now_ms = 100_000

    def __call__(self) -> int:
        return self.now_ms


def fence_request(name: str = "c", succeeded_ms: int = NEVER, boot: str = "1") -> Fence:
    return Fence(Incarnation(NodeId("uuid-of-c"), boot), name, 0, succeeded_ms)


async def wait_reason(provider: AgentFence, asked: Fence | None = None) -> str:
    said = await provider.fence(asked or fence_request())
    assert isinstance(said, NotConfirmed)
    return said.why
