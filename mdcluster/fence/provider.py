"""The interface of fence providers, each of which implements one fencing method.

An incarnation is *fenced* when it has certainly stopped and none of its writes can still land. A
provider in doubt returns `NotConfirmed`, because a timeout alone never proves a node dead.
"""

from dataclasses import dataclass, field
from typing import Protocol

from mdcluster.core.effects import NEVER, Fence
from mdcluster.core.model.ids import DeviceId

RESTART_GRACE_MS = 15_000
"""How long fencing waits for an exited daemon to return: systemd's restart delay plus start-up."""


@dataclass(frozen=True, slots=True)
class Confirmed:
    evidence: str  # a sentence for the log that says how the incarnation was fenced


@dataclass(frozen=True, slots=True)
class NotConfirmed:
    """The incarnation is not known to be fenced yet. `retry_ms` is the time until that may change,
    or 0 if unknown. The later fields are copied into `FencePending`.

    An answer with nothing but `why` counts as a failure of the method (`chain.py`)."""

    why: str
    retry_ms: int = field(default=0, compare=False)
    stopped: bool = field(default=False, compare=False)  # The host is powered off.
    unreachable: tuple[DeviceId, ...] = field(default=(), compare=False)
    locked_out: tuple[DeviceId, ...] = field(default=(), compare=False)
    host_up: bool = field(default=False, compare=False)


class FenceProvider(Protocol):
    """A method of stopping an incarnation, or of proving that it has stopped."""

    @property
    def name(self) -> str: ...

    @property
    def deadline_s(self) -> float:
        """The time that `fence` may take before `FenceChain` tries the next fencing method."""

    async def fence(self, ask: Fence) -> Confirmed | NotConfirmed:
        """Try once to fence the incarnation. The core asks again until the fence is confirmed."""


class FenceObserver:
    """Receives reports of fencing actions. This base class ignores them."""

    def action_started(self, ask: Fence, what: str) -> None:
        """Report the start of an irreversible action against a host, such as a power-off."""

    def command_finished(self, name: str, provider: str, action: str, result: str) -> None:
        """Report the result of one fencing command against node `name`."""


def reason_to_postpone(request: Fence, now_ms: int) -> NotConfirmed | None:
    """Return why the node must not be powered off or preempted yet, or None if it may be."""
    if request.successor_seen_ms != NEVER:
        return NotConfirmed(f"{request.name} has restarted since, and is left alone")
    if (
        request.restart_ms
        and (left_ms := request.last_request_ms + request.restart_ms - now_ms) > 0
    ):
        return NotConfirmed(
            f"the daemon of {request.name} is restarting, and has {left_ms} ms left", left_ms
        )
    left_ms = request.last_request_ms + RESTART_GRACE_MS - now_ms
    if request.daemon_exited and left_ms > 0:
        return NotConfirmed(
            f"only the daemon of {request.name} has exited: it may start for {left_ms} ms", left_ms
        )
    if request.delay_ms:
        text = f"{request.name} has {request.delay_ms} ms left to answer (timing.fence_delay_ms)"
        return NotConfirmed(text, request.delay_ms)
    return None
