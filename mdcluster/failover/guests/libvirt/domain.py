"""The facts in a guest's XML that matter for a takeover. The XML may come from another host."""

import uuid
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final, NamedTuple
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from mdcluster.errors import MdclusterError

XML_MAX_BYTES: Final = 1 << 20
_CPUS_MAX: Final = 16384  # as in libvirt


class GuestError(MdclusterError):
    """A step for one guest has failed. The other guests may still work."""


class SourceKind(Enum):
    PATH = auto()
    POOL = auto()  # a volume of one of libvirt's storage pools
    NETWORK = auto()
    DEVICE = auto()  # QEMU drives a controller of the host


class DiskImage(NamedTuple):
    kind: SourceKind
    name: str  # for a pool's volume, POOL/VOLUME


@dataclass(frozen=True, slots=True)
class GuestDisk:
    target: str
    kind: SourceKind
    source: str
    cache: str
    is_readonly: bool
    is_optional: bool  # the guest also starts without it
    # The images below it. A definition often omits them, but a running guest's XML has them all.
    backing: tuple[DiskImage, ...] = field(default=(), compare=False)

    @property
    def images(self) -> tuple[DiskImage, ...]:
        """The disk's own image, and then those below it."""
        return DiskImage(self.kind, self.source), *self.backing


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
    # The parts of that memory in huge pages, by the pages' size. The size 0 is the host's default.
    huge_kib: Mapping[int, int] = field(hash=False)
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
    xml: str = field(repr=False)  # the <domain> element, which may hold passwords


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
    networks = values(nic.format("network"), "network")
    networks += values("devices/graphics/listen[@type='network']", "network")
    secrets = values("devices/tpm/backend/encryption", "secret")
    secrets += values("devices/disk//secret", "uuid")
    secrets += values("os/nvram//secret", "uuid")
    arch, machine = value("os/type", "arch"), value("os/type", "machine")
    variables = text("os/nvram") or value("os/nvram/source", "file")
    variables = variables or value("os/nvram[@type='network']/source", "protocol")
    passed = "hostdev", "interface[@type='hostdev']", "tpm/backend[@type='passthrough']"
    return Domain(
        name=root.findtext("name", ""),
        uuid=str(uuid.UUID(text("uuid"))),
        memory_kib=int(text("memory")),  # libvirt always writes KiB.
        huge_kib=_huge_kib(root, int(text("memory"))),
        machine=Machine(root.get("type", ""), text("devices/emulator"), arch, machine),
        cpu=_named_cpu(root.find("cpu")),
        disks=tuple(one for disk in root.iterfind("devices/disk") for one in _disks(disk)),
        bridges=tuple(bridges),
        networks=tuple(networks),
        boot_files=tuple(filter(None, map(text, ("os/loader", "os/kernel", "os/initrd")))),
        needs_uefi=value("os", "firmware") == "efi" and not text("os/loader"),
        variables=variables or value("os/nvram/source", "dev"),
        tpm_source=value("devices/tpm/backend[@type='emulator']/source", "path"),
        secrets=tuple(str(uuid.UUID(one)) for one in secrets),
        has_host_devices=any(root.find(f"devices/{path}") is not None for path in passed),
        xml=ElementTree.tostring(root, "unicode"),
    )


def number_set(text: str) -> set[int]:
    """Parse a list of CPUs or NUMA nodes, such as "0-7,^2". Raise `ValueError` if it is none."""
    found = set[int]()
    for part in text.replace(" ", "").split(","):
        first, _, last = part.removeprefix("^").partition("-")
        numbers = range(int(first), min(int(last or first), _CPUS_MAX) + 1) or [int(first)]
        found = found - {*numbers} if part.startswith("^") else found | {*numbers}
    return found


def _huge_kib(root: Element, memory_kib: int) -> dict[int, int]:
    if (backing := root.find("memoryBacking/hugepages")) is None:
        return {}
    # A page without a node set is for all of the guest's NUMA cells that no other page names.
    sizes = {one.get("nodeset"): int(one.get("size", "")) for one in backing} or {None: 0}
    by_cell = {cell: size for cells, size in sizes.items() if cells for cell in number_set(cells)}
    found = Counter[int]()
    for cell in root.iterfind("cpu/numa/cell"):
        if size := by_cell.get(int(cell.get("id", ""))):
            found[size] += int(cell.get("memory", ""))
    if None in sizes:
        found[sizes[None]] += memory_kib - found.total()
    return dict(found)


def _named_cpu(cpu: Element | None) -> str:
    if cpu is None or cpu.get("mode", "custom") != "custom" or not cpu.findtext("model"):
        return ""
    # With this value, libvirt starts the guest whatever the host's CPU lacks.
    return "" if cpu.get("check") == "none" else ElementTree.tostring(cpu, "unicode").strip()


def _disks(disk: Element) -> Iterator[GuestDisk]:
    """Parse a <disk> element. An empty drive yields nothing. An image whose data is in a separate
    file yields that file too."""
    driver, target = disk.find("driver"), disk.find("target")
    policy = disk.find("source[@startupPolicy='optional']")
    # A transient disk's writes go to an overlay that libvirt discards.
    is_readonly = disk.find("readonly") is not None or disk.find("transient") is not None
    own = [disk, *disk.iterfind("source/dataStore")]
    chain = [*disk.iterfind("backingStore"), *disk.iterfind("backingStore//backingStore")]
    chain += disk.iterfind("backingStore//dataStore")
    for kind, name in filter(None, map(_source, own)):
        yield GuestDisk(
            target="" if target is None else target.get("dev", ""),
            kind=kind,
            source=name,
            cache="default" if driver is None else driver.get("cache", "default"),
            is_readonly=is_readonly,
            is_optional=policy is not None,
            backing=tuple(filter(None, map(_source, chain))),
        )


def _source(image: Element) -> DiskImage | None:
    if (source := image.find("source")) is None:
        return None
    match image.get("type"):
        case "network":
            return DiskImage(
                SourceKind.NETWORK, f"{source.get('protocol')}:{source.get('name', '')}"
            )
        case "volume" if source.get("pool"):
            return DiskImage(SourceKind.POOL, f"{source.get('pool')}/{source.get('volume')}")
        case "nvme":
            return DiskImage(SourceKind.DEVICE, "an NVMe namespace")
    name = next(filter(None, map(source.get, ("dev", "file", "dir", "path"))), None)
    return DiskImage(SourceKind.PATH, name) if name else None
