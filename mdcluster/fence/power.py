"""A read-only test of a fence agent, which must report a running node as powered on."""

from mdcluster.control.checkup import Power
from mdcluster.fence.agent import AgentFence
from mdcluster.fence.monitor import STATUS_OFF, STATUS_ON

POWER: dict[int | None, str] = {STATUS_ON: "on", STATUS_OFF: "off"}


async def power_of(fence: AgentFence, node: str, *, alive: bool) -> Power:
    status, cure = await fence.status(node), f"check [fence.agent.nodes.{node}]"
    if status.code not in POWER:
        return Power(node, "unknown", f"{status.told}; {cure}")
    if status.code == STATUS_OFF and alive:
        return Power(node, "off", f"it is reported as off while it runs; {cure}")
    return Power(node, POWER[status.code])
