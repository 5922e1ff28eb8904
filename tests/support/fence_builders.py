"""Fence providers with harmless stand-ins for the arguments that a test does not care about."""

from mdcluster.fence.agent.logins import Logins
from mdcluster.fence.agent.metadata import AgentMetadata
from mdcluster.fence.agent.monitor import TURN_MS, AgentMonitor
from mdcluster.fence.agent.provider import AgentFence
from mdcluster.fence.provider import FenceObserver
from mdcluster.fence.reservations.provider import ReservationFence
from mdcluster.scheduling.clock import boottime_ms


def build_agent_fence(agent, settle_ms, clock_ms=boottime_ms, observer=None, reads_metadata=False):
    """The tests' scripts have no `action=metadata`, so by default it counts as read."""
    fence = AgentFence(agent, lambda: settle_ms, observer or FenceObserver(), clock_ms)
    if not reads_metadata:
        fence._metadata = AgentMetadata()
    return fence


def build_agent_monitor(status, connected, term, clock_ms, watched=tuple):
    return AgentMonitor(status, connected, term, clock_ms, watched, Logins(str, clock_ms), TURN_MS)


def build_reservation_fence(*args, **options):
    """By default, the host is up and has not rebooted, and each path leads to the real member."""

    async def agree(*_):
        return True

    defaults = {
        "is_host_up": agree,
        "abort": None,
        "has_rebooted": lambda _: False,
        "require_member": agree,
    }
    return ReservationFence(*args, **defaults | options)
