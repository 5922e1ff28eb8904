"""Fence agents that report a suspended or saved virtual machine as off.

Such an agent's `off` succeeds without doing anything (`fence_action` in ClusterLabs' fencing
library), and no other action tells the two states apart. When the machine is resumed, its kernel
sends the writes that it had queued before its daemon can notice anything.

So a virtual machine is switched on first: `on` resumes it, and `off` then really cuts its power.
The machine's writes are harmless in between, because it is not fenced yet. That holds only if no
watchdog's wait can confirm the fence meanwhile. A virtual machine's watchdog never counts, and
`power_on_first`, which applies to every host, excludes a watchdog.
"""

from mdcluster.config.fencing import AgentSettings
from mdcluster.core.model.hazards import Hazards
from mdcluster.core.rules.cluster.hazards import can_be_paused
from mdcluster.fence.agent.metadata import AgentMetadata


def powers_on_first(agent: AgentSettings, metadata: AgentMetadata, hazards: Hazards) -> bool:
    """A fabric agent cuts the storage path, and one without `on` has no power state to mistake."""
    switches_power = metadata.has_on and not metadata.fabric
    return agent.power_on_first or (switches_power and can_be_paused(hazards))
