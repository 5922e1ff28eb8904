"""Whether another host's CPU can take over running guests.

libvirt compares nothing for a guest that has its host's CPU, which is virt-install's default. Such
a guest migrates, and may then crash. It needs the same model of CPU, and all of its features. The
target may have more, as it does after an update of its microcode or QEMU.

Any other running guest has a named model, also one that was started with `host-model`.
"""

from collections.abc import AsyncIterator, Sequence
from typing import Final
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from mdcluster.failover.guests.libvirt.domain import Domain, Machine
from mdcluster.failover.guests.libvirt.virsh import Virsh, VirshError

_HOST_MODES: Final = ("host-passthrough", "maximum")
_CURE: Final = "give it a named CPU model that both hosts have, and start it anew"


async def obstacles(
    here: Virsh, there: Virsh, peer: str, domains: Sequence[Domain]
) -> AsyncIterator[str]:
    """`domains` are from the guests' status files. Raise `VirshError` if `here` does not answer."""
    for machine in dict.fromkeys(one.machine for one in domains):
        guests = [one for one in domains if one.machine == machine]
        try:
            offered = _host_model(await there.capabilities(machine))
        except VirshError as error:
            yield f"{guests[0].name} needs the machine type {machine.type} on {peer}: {error}"
            continue
        own = _host_model(await here.capabilities(machine))
        takers = [one.name for one in guests if _has_host_cpu(one)]
        # An emulated CPU does not depend on the host's model.
        if takers and machine.virt_type == "kvm" and not await _is_same_model(here, there):
            yield f"{takers[0]} has its host's CPU, and {peer} has another model; {_CURE}"
        elif takers and own != offered and (lack := await _lack(there, machine, own)):
            yield f"{takers[0]} has its host's CPU, which {peer} cannot offer ({lack}); {_CURE}"
        if own == offered:  # libvirt's comparison can reject a model that the host itself runs.
            continue
        for cpu, name in {one.cpu: one.name for one in reversed(guests)}.items():
            if lack := await _lack(there, machine, cpu):
                yield f"{name} runs with a CPU that {peer} cannot offer ({lack}); {_CURE}"


def _has_host_cpu(domain: Domain) -> bool:
    cpus = ElementTree.fromstring(domain.xml).iterfind("cpu")
    return any(one.get("mode") in _HOST_MODES for one in cpus)


async def _lack(virsh: Virsh, machine: Machine, cpu: str) -> VirshError | None:
    try:
        if cpu:
            await virsh.require_cpu(machine, cpu)
    except VirshError as error:
        return error
    return None


def _host_model(capabilities: Element) -> str:
    """Return the XML of a named CPU with all that the host offers, or '' if libvirt has none."""
    mode = "cpu/mode[@name='host-model']"
    if capabilities.find(f"{mode}/model") is None:
        return ""
    cpu = Element("cpu", mode="custom", match="exact")
    for tag in ("model", "vendor", "feature"):
        cpu.extend(capabilities.iterfind(f"{mode}/{tag}"))
    return ElementTree.tostring(cpu, "unicode")


async def _is_same_model(here: Virsh, there: Virsh) -> bool:
    """Compare the CPUs' own numbers, since libvirt's names for them change with its version.

    An old libvirt reports no such numbers. Then only the features decide.
    """
    own, other = [await one.host_capabilities() for one in (here, there)]
    return len({one for one in map(_signature, (own, other)) if one}) <= 1


def _signature(capabilities: Element) -> tuple[str | None, ...] | None:
    if (found := capabilities.find("host/cpu/signature")) is None:
        return None
    return capabilities.findtext("host/cpu/vendor"), found.get("family"), found.get("model")
