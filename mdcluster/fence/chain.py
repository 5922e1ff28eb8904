"""The chain that tries the configured fence providers in order, each with its own deadline."""

import asyncio
from collections.abc import Sequence

from mdcluster.core.effects import Fence
from mdcluster.core.events import Fenced, FenceWaits
from mdcluster.fence.bytime import WatchdogFence
from mdcluster.fence.provider import Confirmed, FenceProvider

MANUAL = "manual: make sure that the node is powered off, then run mdcadm --fence-ack NODE"
POLL_S = 0.25


class FenceChain:
    """Tries each provider until one confirms the fence, or reports why every provider must wait."""

    def __init__(self, providers: Sequence[FenceProvider]) -> None:
        self.use(providers)

    def use(self, providers: Sequence[FenceProvider]) -> None:
        """Replace the providers. A running attempt keeps the providers with which it started."""
        self._providers = tuple(providers)
        self._watchdogs = tuple(p for p in providers if isinstance(p, WatchdogFence))

    async def fence(self, ask: Fence) -> Fenced | FenceWaits:
        """Try the providers in order. Poll the watchdog meanwhile, in case another one hangs."""
        in_order = asyncio.create_task(_ask(self._providers, ask))
        try:
            while not (await asyncio.wait([in_order], timeout=POLL_S))[0]:
                if isinstance(said := await _ask(self._watchdogs, ask), Fenced):
                    return said
            return in_order.result()
        finally:
            if in_order.cancel():
                await asyncio.wait([in_order])


async def _ask(providers: Sequence[FenceProvider], ask: Fence) -> Fenced | FenceWaits:
    waits, answers = [], []
    for provider in providers:
        try:
            async with asyncio.timeout(provider.deadline_s):
                said = await provider.fence(ask)
        except TimeoutError:
            waits.append(f"{provider.name}: no answer within {provider.deadline_s:g} s")
            continue
        if isinstance(said, Confirmed):
            return Fenced(ask.life, f"{provider.name}: {said.how}", ask.heard_ms, ask.deferred)
        waits.append(f"{provider.name}: {said.why}")
        answers.append(said)
    return FenceWaits(
        ask.life,
        "; ".join([*waits, MANUAL]),
        ask.heard_ms,
        min((said.retry_ms for said in answers if said.retry_ms), default=0),
        any(said.stopped for said in answers),
        tuple(device for said in answers for device in said.unreachable),
        tuple(device for said in answers for device in said.locked_out),
        any(said.host_up for said in answers),
    )
