"""The port of fencing: what a provider is, and what it may say.

*Fenced* means: stopped for certain, and nothing that life sent can still land. A provider
that is not certain says what it waits for; a timeout proves nobody dead.
"""

from dataclasses import dataclass, field
from typing import Protocol

from mdcluster.core.effects import NEVER, Fence
from mdcluster.core.model import DeviceId

RESTART_MS = 15_000
"""How long a daemon may take to be there again: a start takes seconds, and systemd waits before."""


@dataclass(frozen=True, slots=True)
class Confirmed:
    """The life is over; `how` it is known, for the log."""

    how: str


@dataclass(frozen=True, slots=True)
class Waits:
    """Not confirmed; `why`, and what would help. retry_ms: when that changes, if known.

    The rest is what has been achieved so far, as in `FenceWaits`.
    """

    why: str
    retry_ms: int = field(default=0, compare=False)
    stopped: bool = field(default=False, compare=False)
    unreachable: tuple[DeviceId, ...] = field(default=(), compare=False)
    locked_out: tuple[DeviceId, ...] = field(default=(), compare=False)
    host_up: bool = field(default=False, compare=False)


class FenceProvider(Protocol):
    """One way to end a life, or to know that it has ended."""

    @property
    def name(self) -> str: ...

    @property
    def deadline_s(self) -> float:
        """After this the next provider is tried."""

    async def fence(self, ask: Fence) -> Confirmed | Waits:
        """Try once. Called again, by the core, for as long as it is not confirmed."""


class Observer:
    """Hears what providers do to a host."""

    def started(self, ask: Fence, what: str) -> None:
        """An action begins that cannot be taken back."""

    def ran(self, name: str, provider: str, action: str, result: str) -> None:
        """One command has ended."""


def reprieve(ask: Fence, now_ms: int) -> Waits | None:
    """Why no provider may act on this host now."""
    if ask.succeeded_ms != NEVER:
        return Waits(f"{ask.name} has restarted since, and is left alone")
    if ask.restart_ms and (left_ms := ask.heard_ms + ask.restart_ms - now_ms) > 0:
        return Waits(f"the daemon of {ask.name} is restarting, and has {left_ms} ms left", left_ms)
    left_ms = ask.heard_ms + RESTART_MS - now_ms
    if ask.closed and left_ms > 0:
        return Waits(
            f"only the daemon of {ask.name} has exited: it may start for {left_ms} ms", left_ms
        )
    if ask.delay_ms:
        text = f"{ask.name} has {ask.delay_ms} ms left to answer (timing.fence_delay_ms)"
        return Waits(text, ask.delay_ms)
    return None
