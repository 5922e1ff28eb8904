"""The facts in a guest's XML that matter for a takeover. The XML may come from another host."""

import uuid
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from mdcluster.errors import MdclusterError

XML_MAX_BYTES: Final = 1 << 20


class GuestError(MdclusterError):
    """A step for one guest has failed. The other guests may still work."""


class SourceKind(Enum):
    PATH = auto()
    POOL = auto()  # a volume of one of libvirt's storage pools
    NETWORK = auto()


@dataclass(frozen=True, slots=True)
class GuestDisk:
    target: str
    kind: SourceKind
    source: str
    cache: str
    is_readonly: bool
    is_optional: bool  # the guest also starts without it


@dataclass(frozen=True, slots=True)
class Machine:
    """The arguments by which libvirt looks up an emulator's capabilities."""

    virt_type: str
    emulator: str
    arch: str
    type: str


@dataclass(frozen=True, slots=True)
class Domain:
    name: str
    uuid: str
    memory_kib: int
    machine: Machine
    cpu: str  # the XML of a named CPU model, or '' if the guest takes the host's
    disks: tuple[GuestDisk, ...]
    bridges: tuple[str, ...]  # and the interfaces to which the guest attaches directly
    networks: tuple[str, ...]
    boot_files: tuple[str, ...]  # the firmware, and a kernel that QEMU loads itself
    needs_uefi: bool  # libvirt chooses the firmware at the start
    variables: str  # the path of the UEFI variables, or '' for libvirt's default
    tpm_source: str  # the path of the TPM's state, or '' for libvirt's default
    secrets: tuple[str, ...]
    has_host_devices: bool


def parse_domain(xml: str) -> Domain:
    """Read a definition, or libvirt's status file of a running guest."""
    # libvirt writes no document type, and only that could declare entities that expand.
    if len(xml) > XML_MAX_BYTES or "<!DOCTYPE" in xml:
        raise GuestError("its definition is not one that libvirt has written")
    try:
        root = ElementTree.fromstring(xml)
        domain = root.find("domain") if root.tag == "domstatus" else root
        if domain is None or domain.tag != "domain":
            raise ValueError("it describes no domain")
        return _domain(domain)
    except (ElementTree.ParseError, ValueError, RecursionError) as error:
        raise GuestError(f"its definition cannot be read: {error}") from None


def _domain(root: Element) -> Domain:
    def values(path: str, attribute: str) -> list[str]:
        return [value for one in root.iterfind(path) if (value := one.get(attribute))]

    def value(path: str, attribute: str) -> str:
        return next(iter(values(path, attribute)), "")

    def text(path: str) -> str:
        return root.findtext(path, "").strip()

    nic = "devices/interface[@type='{}']/source"
    bridges = values(nic.format("bridge"), "bridge") + values(nic.format("direct"), "dev")
    secrets = values("devices/tpm/backend/encryption", "secret")
    secrets += values("devices/disk//secret", "uuid")
    arch, machine = value("os/type", "arch"), value("os/type", "machine")
    variables = text("os/nvram") or value("os/nvram/source", "file")
    passed = "hostdev", "interface[@type='hostdev']", "tpm/backend[@type='passthrough']"
    return Domain(
        name=root.findtext("name", ""),
        uuid=str(uuid.UUID(text("uuid"))),
        memory_kib=int(text("memory")),  # libvirt always writes KiB.
        machine=Machine(root.get("type", ""), text("devices/emulator"), arch, machine),
        cpu=_named_cpu(root.find("cpu")),
        disks=tuple(filter(None, map(_disk, root.iterfind("devices/disk")))),
        bridges=tuple(bridges),
        networks=tuple(values(nic.format("network"), "network")),
        boot_files=tuple(filter(None, map(text, ("os/loader", "os/kernel", "os/initrd")))),
        needs_uefi=value("os", "firmware") == "efi" and not text("os/loader"),
        variables=variables or value("os/nvram/source", "dev"),
        tpm_source=value("devices/tpm/backend[@type='emulator']/source", "path"),
        secrets=tuple(str(uuid.UUID(one)) for one in secrets),
        has_host_devices=any(root.find(f"devices/{path}") is not None for path in passed),
    )


def _named_cpu(cpu: Element | None) -> str:
    if cpu is None or cpu.get("mode", "custom") != "custom" or not cpu.findtext("model"):
        return ""
    # With this value, libvirt starts the guest whatever the host's CPU lacks.
    return "" if cpu.get("check") == "none" else ElementTree.tostring(cpu, "unicode").strip()


def _disk(disk: Element) -> GuestDisk | None:
    """Parse a <disk> element. Return None for an empty drive."""
    source, driver, target = disk.find("source"), disk.find("driver"), disk.find("target")
    if source is None:
        return None
    if disk.get("type") == "network":
        kind, name = SourceKind.NETWORK, f"{source.get('protocol')}:{source.get('name', '')}"
    elif disk.get("type") == "volume":
        kind, name = SourceKind.POOL, f"{source.get('pool')}/{source.get('volume')}"
    else:
        kind, name = SourceKind.PATH, source.get("dev") or source.get("file") or ""
        name = name or source.get("dir") or source.get("path") or ""
    if not name:
        return None
    return GuestDisk(
        target="" if target is None else target.get("dev", ""),
        kind=kind,
        source=name,
        cache="default" if driver is None else driver.get("cache", "default"),
        is_readonly=disk.find("readonly") is not None,
        is_optional=source.get("startupPolicy") in ("optional", "requisite"),
    )
