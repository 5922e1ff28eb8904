"""The chain that tries the configured fencing methods in order, each with its own deadline."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace

from mdcluster.core.effects import NEVER, Fence
from mdcluster.core.events import Fenced, FencePending
from mdcluster.core.model.fence_attempts import FenceAttempt, Result
from mdcluster.core.rules.forecast.facts import Provider
from mdcluster.fence.passive import WatchdogFence
from mdcluster.fence.provider import Confirmed, FenceProvider, NotConfirmed

MANUAL_FENCE_HINT = "no fencing method is configured, so an administrator must confirm it"
POLL_S = 0.25


class FenceChain:
    def __init__(self, providers: Sequence[FenceProvider]) -> None:
        self.set_providers(providers)

    def set_providers(self, providers: Sequence[FenceProvider]) -> None:
        """Replace the fencing methods. An attempt in progress keeps using the old methods."""
        self._providers = tuple(providers)
        self._watchdogs = tuple(p for p in providers if isinstance(p, WatchdogFence))

    async def fence(self, request: Fence) -> Fenced | FencePending:
        """Try each fencing method in order. One may hang, so also poll `WatchdogFence`."""
        attempts: list[FenceAttempt] = []
        in_order = asyncio.create_task(_try_providers(self._providers, request, attempts))
        try:
            while not (await asyncio.wait([in_order], timeout=POLL_S))[0]:
                if isinstance(result := await _try_providers(self._watchdogs, request, []), Fenced):
                    return replace(result, attempts=tuple(attempts))
            return replace(in_order.result(), attempts=tuple(attempts))
        finally:
            if in_order.cancel():
                await asyncio.wait([in_order])


async def _try_providers(
    providers: Sequence[FenceProvider], request: Fence, attempts: list[FenceAttempt]
) -> Fenced | FencePending:
    """Each result is added to `attempts` at once, so that it outlasts a cancellation."""
    waits, answers = [], []
    for provider in providers:
        try:
            async with asyncio.timeout(provider.deadline_s):
                result = await provider.fence(request)
        except TimeoutError:
            result = NotConfirmed(f"no answer within {provider.deadline_s:g} s")
        if attempt := _attempt_of(provider.name, request, result):
            attempts.append(attempt)
        if isinstance(result, Confirmed):
            evidence = f"{provider.name}: {result.evidence}"
            return Fenced(request.incarnation, evidence, request.last_request_ms, request.deferred)
        waits.append(f"{provider.name}: {result.why}")
        answers.append(result)
    return FencePending(
        request.incarnation,
        "; ".join(waits) or MANUAL_FENCE_HINT,
        request.last_request_ms,
        min((said.retry_ms for said in answers if said.retry_ms), default=0),
        any(said.stopped for said in answers),
        tuple(device for said in answers for device in said.unreachable),
        tuple(device for said in answers for device in said.locked_out),
        any(said.host_up for said in answers),
    )


def _attempt_of(name: str, request: Fence, answer: Confirmed | NotConfirmed) -> FenceAttempt | None:
    """Return None if the answer says nothing about whether the method works.

    Only the fence agent and reservations act on a node, so only they can fail. A provider that
    merely waits says for how long. The core decides which failures to remember
    (`writer/failed_fences.py`).
    """
    if name not in (Provider.AGENT, Provider.RESERVATION):
        return None
    if isinstance(answer, Confirmed) or answer.stopped:
        return FenceAttempt(name, Result.WORKED)
    if answer.retry_ms:
        return FenceAttempt(name, Result.PROGRESSED) if answer.locked_out else None
    # A path error is an outage of the storage, and a host that has restarted is left alone.
    if answer.unreachable or request.successor_seen_ms != NEVER:
        return None
    return FenceAttempt(name, Result.FAILED, answer.why)
