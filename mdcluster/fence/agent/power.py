"""A read-only test of a fence agent, which must report a running node as powered on."""

from mdcluster.control.checkup import PowerStatus
from mdcluster.fence.agent.monitor import STATUS_OFF, STATUS_ON
from mdcluster.fence.agent.provider import AgentFence

POWER_STATES: dict[int | None, str] = {STATUS_ON: "on", STATUS_OFF: "off"}


async def query_power_state(fence: AgentFence, node: str, *, alive: bool) -> PowerStatus:
    status, cure = await fence.status(node), f"check [fence.agent.nodes.{node}]"
    if status.code not in POWER_STATES:
        return PowerStatus(node, "unknown", f"{status.summary}; {cure}")
    if status.code == STATUS_OFF and alive:
        return PowerStatus(node, "off", f"it is reported as off while it runs; {cure}")
    return PowerStatus(node, POWER_STATES[status.code])
