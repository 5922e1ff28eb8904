"""The interface of fence providers, and their results.

An incarnation is *fenced* when it has certainly stopped and none of its writes can still land. A
provider that is not certain returns `NotConfirmed`, because a timeout alone never proves a node dead.
"""

from dataclasses import dataclass, field
from typing import Protocol

from mdcluster.core.effects import NEVER, Fence
from mdcluster.core.model.ids import DeviceId

RESTART_GRACE_MS = 15_000
"""The time that an exited daemon gets to restart, which covers systemd's delay and the start-up."""


@dataclass(frozen=True, slots=True)
class Confirmed:
    """A provider's result when the incarnation is fenced. `evidence` gives the evidence for the log."""

    evidence: str


@dataclass(frozen=True, slots=True)
class NotConfirmed:
    """A provider's result when the fence is not confirmed yet. `why` gives the reason.

    `retry_ms` is the time until the result may change, or 0 if unknown. The other fields report
    partial progress, and have the same meaning as in `FencePending`.
    """

    why: str
    retry_ms: int = field(default=0, compare=False)
    stopped: bool = field(default=False, compare=False)
    unreachable: tuple[DeviceId, ...] = field(default=(), compare=False)
    locked_out: tuple[DeviceId, ...] = field(default=(), compare=False)
    host_up: bool = field(default=False, compare=False)


class FenceProvider(Protocol):
    """A method of stopping an incarnation, or of proving that it has stopped."""

    @property
    def name(self) -> str: ...

    @property
    def deadline_s(self) -> float:
        """The time that `fence` may take before the chain moves on to the next provider."""

    async def fence(self, ask: Fence) -> Confirmed | NotConfirmed:
        """Make one attempt. The core repeats its request until the fence is confirmed."""


class FenceObserver:
    """Receives notifications of the providers' actions. This base class ignores them."""

    def action_started(self, ask: Fence, what: str) -> None:
        """Report that a provider is starting an irreversible action against the host."""

    def command_finished(self, name: str, provider: str, action: str, result: str) -> None:
        """Report the result of one command that a provider ran against node `name`."""


def reason_to_spare(ask: Fence, now_ms: int) -> NotConfirmed | None:
    """Return `NotConfirmed` if the host must be spared for now, or None if providers may act on it."""
    if ask.successor_seen_ms != NEVER:
        return NotConfirmed(f"{ask.name} has restarted since, and is left alone")
    if ask.restart_ms and (left_ms := ask.last_request_ms + ask.restart_ms - now_ms) > 0:
        return NotConfirmed(
            f"the daemon of {ask.name} is restarting, and has {left_ms} ms left", left_ms
        )
    left_ms = ask.last_request_ms + RESTART_GRACE_MS - now_ms
    if ask.daemon_exited and left_ms > 0:
        return NotConfirmed(
            f"only the daemon of {ask.name} has exited: it may start for {left_ms} ms", left_ms
        )
    if ask.delay_ms:
        text = f"{ask.name} has {ask.delay_ms} ms left to answer (timing.fence_delay_ms)"
        return NotConfirmed(text, ask.delay_ms)
    return None
