"""The reading of a provider's answer as a success or a failure of its method.

Only the fence agent and reservations act on a node, so only they can fail. A provider that merely
waits says for how long. The core decides which failures to remember (`writer/failed_fences.py`).
"""

from mdcluster.core.effects import NEVER, Fence
from mdcluster.core.model.fence_attempts import FenceAttempt, Result
from mdcluster.core.rules.forecast.facts import Provider
from mdcluster.fence.provider import Confirmed, NotConfirmed


def attempt_of(name: str, request: Fence, answer: Confirmed | NotConfirmed) -> FenceAttempt | None:
    """Return None if the answer says nothing about whether the method works."""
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
