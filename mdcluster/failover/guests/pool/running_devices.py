"""The XML with which a guest starts again as it runs now, made from libvirt's status file.

A hot-plug without `--config`, a pivot or a backup's overlay changes only the running guest. Its
disks, network cards and shared directories therefore replace those of the definition. All else
comes from the definition, as at any boot. That includes the CPU model, which libvirt has expanded
to this host's in the status file, and the medium in a CD drive, which another host may lack.
"""

from collections.abc import Hashable, Iterator
from typing import Final
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

_SOURCE_KEYS: Final = "dev", "file", "dir", "pool", "volume", "protocol", "name"
_RUNTIME_TAGS: Final = "actual", "mirror", "privateData"
_RUNTIME_ATTRIBUTES: Final = "index", "portid"
_GENERATED_INTERFACES: Final = "vnet", "macvtap"


def running_xml(definition: str, status: str) -> str:
    """Return '' if the definition already has the running devices.

    Both texts must have passed `parse_domain`. `definition` is empty for a transient guest.
    """
    live = ElementTree.fromstring(status).find("domain")
    assert live is not None
    if not definition:
        live.attrib.pop("id", None)
        _remove_runtime_details(live)
        return ElementTree.tostring(live, "unicode")
    domain = ElementTree.fromstring(definition)
    defined = {_identity(one): one for one in _followed(domain)}
    running = {_identity(one): one for one in _followed(live)}
    if defined.keys() == running.keys() or (devices := domain.find("devices")) is None:
        return ""
    for key in defined.keys() - running.keys():
        devices.remove(defined[key])
    controllers = {_slot(one) for one in devices.iterfind("controller")}
    added = [one for key, one in running.items() if key not in defined]
    added += [x for x in live.iterfind("devices/controller") if _slot(x) not in controllers]
    for device in added:
        _remove_runtime_details(device)
        devices.append(device)
    return ElementTree.tostring(domain, "unicode")


def carried_over(running: str, old_definition: str, definition: str) -> str:
    """Return the result of `running_xml` for a new definition of a guest that no longer runs.

    `running` is the result for the old one. An edit of the devices themselves replaces it.
    """
    if not running or old_definition == definition:
        return running
    if old_definition and _identities(old_definition) != _identities(definition):
        return ""
    return running_xml(definition, f"<domstatus>{running}</domstatus>")


def _identities(xml: str) -> set[Hashable]:
    return {*map(_identity, _followed(ElementTree.fromstring(xml)))}


def _followed(domain: Element) -> Iterator[Element]:
    for one in domain.iterfind("devices/*"):
        is_drive = one.get("device") in ("cdrom", "floppy")
        if one.tag in ("disk", "interface", "filesystem") and not is_drive:
            yield one


def _identity(device: Element) -> Hashable:
    def values(path: str, *keys: str) -> Hashable:
        return tuple(one.get(key) for one in device.iterfind(path) for key in keys)

    if device.tag == "interface":
        source = device.find("source")
        link = source is not None and (source.get("network") or source.get("bridge"))
        return device.tag, values("mac", "address"), link
    # The sources include the backing files, which libvirt finds only when it starts the guest.
    chain = values("source", *_SOURCE_KEYS), values(".//backingStore/source", *_SOURCE_KEYS)
    return device.tag, values("target", "dev", "dir"), chain


def _slot(controller: Element) -> Hashable:
    return controller.get("type"), controller.get("index")


def _remove_runtime_details(root: Element) -> None:
    for element in [*root.iter()]:
        if element.tag in ("source", "backingStore"):
            for key in _RUNTIME_ATTRIBUTES:
                element.attrib.pop(key, None)
        for child in [*element]:
            is_alias = child.tag == "alias" and not child.get("name", "").startswith("ua-")
            is_tap = child.tag == "target" and element.tag == "interface"
            is_generated = is_tap and child.get("dev", "").startswith(_GENERATED_INTERFACES)
            is_label = child.tag == "seclabel" and child.get("type") == "dynamic"
            if child.tag in _RUNTIME_TAGS or is_alias or is_generated or is_label:
                element.remove(child)
