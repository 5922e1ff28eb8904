"""Whether this host's libvirt accepts a definition, which a newer libvirt may have written.

`virsh domxml-to-native` parses and validates the XML as a start does, and builds QEMU's command
line. It opens no disk, calls no hook and defines nothing.
"""

import hashlib
import time
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple
from xml.etree import ElementTree

from mdcluster.failover.guests.libvirt.domain import Domain
from mdcluster.failover.guests.libvirt.virsh import Virsh, VirshError, as_file

VALID_S: Final = 3600.0
"""How long a verdict lasts. An upgrade of libvirt or QEMU ends it earlier."""

_LEFT_OUT: Final = (
    "interface",  # libvirt would create a tap device, and run the interface's script.
    "tpm/backend[@type='passthrough']/..",  # It would open the host's TPM.
    # It would look these up on the host, and other checks report them.
    "hostdev",
    "disk[@type='volume']",
    "disk[@type='network']",
)


class _Verdict(NamedTuple):
    at_s: float
    error: str | None


class Validator:
    """Remembers libvirt's verdicts, so that an unchanged definition costs no process."""

    def __init__(self, now_s: Callable[[], float] = time.monotonic) -> None:
        self._now_s = now_s
        self._verdicts: dict[bytes, _Verdict] = {}

    async def rejections(
        self, virsh: Virsh, domains: Sequence[Domain], versions: str
    ) -> list[tuple[Domain, str]]:
        """Return the guests that libvirt rejects, each with its words. Raise `VirshError` if
        libvirt does not answer. `versions` is the present result of `Virsh.versions`.

        A rejection can end without an upgrade. So the old ones are put to libvirt again, the oldest
        first, until one is confirmed.
        """
        since_s = self._now_s() - VALID_S
        known = {key: one for key, one in self._verdicts.items() if one.at_s > since_s}
        self._verdicts = known
        keys = {hashlib.sha256((versions + one.xml).encode()).digest(): one for one in domains}
        verdicts = {key: known[key] for key in keys if key in known}
        for key in sorted((x for x in verdicts if verdicts[x].error), key=verdicts.__getitem__):
            verdicts[key] = await self._ask(virsh, key, keys[key])
            if verdicts[key].error:
                break
        for key in [one for one in keys if one not in verdicts]:
            verdicts[key] = await self._ask(virsh, key, keys[key])
        return [(one, error) for key, one in keys.items() if (error := verdicts[key].error)]

    async def _ask(self, virsh: Virsh, key: bytes, domain: Domain) -> _Verdict:
        error = None
        try:
            async with as_file(trial_xml(domain)) as path:
                await virsh.call("domxml-to-native", "--format", "qemu-argv", "--xml", path)
        except VirshError as rejection:
            await virsh.versions()  # A libvirtd that has stopped rejects nothing.
            error = str(rejection)
        verdict = self._verdicts[key] = _Verdict(self._now_s(), error)
        return verdict


def trial_xml(domain: Domain) -> str:
    """Return the guest's XML without the parts that would have an effect or raise a false alarm."""
    root = ElementTree.fromstring(domain.xml)
    for devices in root.iterfind("devices"):
        for device in {one for path in _LEFT_OUT for one in devices.iterfind(path)}:
            devices.remove(device)
    # Automatic placement needs numad's advice, for which only a real start asks.
    for placed in (*root.iterfind("vcpu"), *root.iterfind("numatune/memory")):
        if placed.get("placement") == "auto":
            del placed.attrib["placement"]
            for tuning in root.findall("numatune"):
                root.remove(tuning)
    return ElementTree.tostring(root, "unicode")
