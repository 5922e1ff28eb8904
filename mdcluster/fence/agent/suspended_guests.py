"""Fence agents that report a suspended or saved virtual machine as off.

Such an agent's `off` succeeds without doing anything (`fence_action` in ClusterLabs' fencing
library), and no other action tells the two states apart. When the machine is resumed, its kernel
sends the writes that it had queued before its daemon can notice anything.

`[fence.agent] power_on_first` destroys that state: `on` resumes the machine, so that `off` really
cuts its power. The machine's writes are harmless in between, because it is not fenced yet. That
holds only if no watchdog's wait can confirm the fence meanwhile, so the settings exclude one.
"""

from collections.abc import Iterator
from typing import Final

from mdcluster.config.settings import Settings

_AGENTS: Final = frozenset(
    {"fence_vmware", "fence_vmware_rest", "fence_vmware_soap", "fence_vmware_vcloud"}
    | {"fence_virsh", "fence_virt", "fence_xvm", "fence_vbox"}
    | {"fence_nutanix_ahv", "fence_ovm", "fence_skalar"}
)


def suspended_guest_advice(settings: Settings) -> Iterator[str]:
    agent, order = settings.fence.agent, settings.fence.providers(settings.driver.kind)
    if agent is None or agent.power_on_first or agent.command.name not in _AGENTS:
        return
    if "reservation" not in order[: order.index("agent")]:
        yield (
            f"{agent.command.name} reports a suspended or saved virtual machine as off, so it "
            "could write after it counts as fenced; fence by [fence] reservations first, or set "
            "[fence.agent] power_on_first = true and use no watchdog"
        )
