"""The findings that would break a guest's takeover. A `Hazard` would still let the guest start."""

from collections.abc import AsyncIterator, Collection, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import Final
from xml.etree import ElementTree

from mdcluster.failover.guests.domain import (
    Domain,
    GuestDisk,
    GuestError,
    Source,
    SourceKind,
    parse_domain,
)
from mdcluster.failover.guests.libvirt_files import VARIABLES_DIRECTORY, LibvirtFiles
from mdcluster.failover.guests.locations import Location, Locator
from mdcluster.failover.guests.safeguards import has_obstructive_hook
from mdcluster.failover.guests.virsh import Virsh, VirshError
from mdcluster.failover.model.records import Blocker, Hazard, Problem, Spec

_THIS_HOST: Final = LibvirtFiles(Path("/"))
_DIRECT_CACHE_MODES: Final = ("none", "directsync")
_SET_CACHE: Final = "set cache='none' with virsh edit"


def uses_arrays(
    files: LibvirtFiles, domain: Domain, spec: Spec, array_names: Collection[str] = ()
) -> bool:
    """Return whether a writable disk of the guest, or an image below one, is on the failover's
    arrays. This blocks, but does not wait for their I/O.

    Here and below, `array_names` are the names of all the cluster's arrays.
    """
    locator = Locator(files.root, spec, array_names)
    disks = (one for one in domain.disks if not one.is_readonly)
    sources = (one for x in disks for one in (Source(x.kind, x.source), *x.backing))
    paths = filter(None, (path_of(files, one) for one in sources))
    return any(locator.locate(path) is not Location.OUTSIDE for path in paths)


def start_refusal(
    files: LibvirtFiles,
    domain: Domain,
    spec: Spec,
    array_names: Collection[str] = (),
    *,
    is_author: bool,
) -> str | None:
    """Return why the guest must not start on this host, or None. This can wait for the arrays.

    `is_author` says that this host has written the guest's bundle. Only then are the guest's files
    outside the arrays the ones that it last used.
    """
    locator = Locator(files.root, spec, array_names, may_wait=True)
    found = chain(
        () if is_author else _stranded_data(files, domain, locator),
        _host_problems(files, domain, spec, locator),
    )
    return next((one.text for one in found if isinstance(one, Blocker)), None)


def storage_problems(
    domain: Domain, spec: Spec, files: LibvirtFiles = _THIS_HOST, array_names: Collection[str] = ()
) -> Iterator[Problem]:
    """Yield the problems that a guest's writable data would cause in a takeover, such as an unsafe
    cache mode or a place outside the arrays of `spec`. This blocks."""
    locator = Locator(files.root, spec, array_names)
    yield from _stranded_data(files, domain, locator)
    yield from _unsafe_disks(files, domain, locator)


def file_problems(
    files: LibvirtFiles, domain: Domain, spec: Spec, array_names: Collection[str] = ()
) -> Iterator[Problem]:
    """Yield this host's problems with starting the guest that can be found without libvirtd.

    A `Hazard` among them would still let the guest start. This reads files, and so blocks.
    """
    yield from storage_problems(domain, spec, files, array_names)
    yield from _host_problems(files, domain, spec, Locator(files.root, spec, array_names))


def path_of(files: LibvirtFiles, source: Source) -> str | None:
    """Return the path of an image on this host, or None if it has none."""
    if source.kind is not SourceKind.POOL:
        return source.name if source.kind is SourceKind.PATH else None
    pool, _, volume = source.name.partition("/")
    for directory in ("run", "etc"):
        with suppress(OSError, ElementTree.ParseError):
            root = ElementTree.parse(files.root / directory / f"libvirt/storage/{pool}.xml")
            if target := root.findtext(".//target/path"):
                return f"{target}/{volume}"
    return None


def _writable_disks(domain: Domain) -> Iterator[tuple[str, GuestDisk]]:
    disks = (one for one in domain.disks if not one.is_readonly)
    return ((f"the disk {one.target} of {domain.name}", one) for one in disks)


def _stranded_data(files: LibvirtFiles, domain: Domain, locator: Locator) -> Iterator[Blocker]:
    """Yield a problem for all data that the guest writes, and that another host would not get."""
    name, names = domain.name, "/dev/md/ARRAY, or an open volume group or mount on them"
    for subject, disk in _writable_disks(domain):
        path = path_of(files, Source(disk.kind, disk.source))
        location = locator.locate(path) if path else Location.OUTSIDE
        if disk.kind is SourceKind.NETWORK:
            cure = "move it to an array"
            yield Blocker(f"{subject} is on the network, where no fence protects it; {cure}")
        elif location is Location.OUTSIDE:
            yield Blocker(
                f"{subject}, {disk.source}, is outside the failover's arrays; use {names}"
            )
        elif location is Location.ON_ARRAYS_HERE:
            cause = "is on the failover's arrays, but has that path only on its present host"
            yield Blocker(f"{subject}, {disk.source}, {cause}; use {names}")
    variables = "" if files.variables_file(domain) else domain.variables
    if variables and locator.locate(variables) is not Location.ON_ARRAYS:
        cure = f"move them to {VARIABLES_DIRECTORY}"
        yield Blocker(f"the UEFI variables of {name} in {variables} are not copied; {cure}")
    if domain.tpm_source and locator.locate(domain.tpm_source) is not Location.ON_ARRAYS:
        yield Blocker(
            f"the TPM state of {name} in {domain.tpm_source} is not copied; use libvirt's default"
        )


def _unsafe_disks(files: LibvirtFiles, domain: Domain, locator: Locator) -> Iterator[Problem]:
    """Yield what endangers a takeover with the disks on the arrays. To refuse a start for one of
    these would protect nothing."""
    for subject, disk in _writable_disks(domain):
        path = path_of(files, Source(disk.kind, disk.source))
        if not path or locator.locate(path) is not Location.ON_ARRAYS:
            continue
        if disk.kind is SourceKind.POOL:
            cause = "is named through a storage pool, which a takeover does not start"
            yield Blocker(f"{subject} {cause}; name it as {path}")
        elif disk.cache == "unsafe":  # The other modes pass the guest's flushes on to the arrays.
            cause = "has the cache mode unsafe, so a takeover would lose writes"
            yield Blocker(f"{subject} {cause}; {_SET_CACHE}")
        elif disk.cache not in _DIRECT_CACHE_MODES:
            yield Hazard(f"{subject} has the cache mode {disk.cache}; {_SET_CACHE}")


def _host_problems(
    files: LibvirtFiles, domain: Domain, spec: Spec, locator: Locator
) -> Iterator[Problem]:
    name = domain.name
    for subject, disk in _writable_disks(domain):
        if spec.layers and [disk.source] == [f"/dev/md/{array}" for array in spec.arrays]:
            cure = "close it, and keep the host from opening a guest's volumes"
            yield Blocker(
                f"{subject} holds the {spec.layers[0]}, which the host has opened too; {cure}"
            )
    media = (x for x in domain.disks if x.is_readonly and x.kind is SourceKind.PATH)
    for path in (*domain.boot_files, *(x.source for x in media if not x.is_optional)):
        if not locator.exists(path):
            yield Blocker(f"{name} needs {path}, which is missing; install or copy it")
    for bridge in domain.bridges:
        if not (files.root / "sys/class/net" / bridge).exists():
            yield Blocker(
                f"{name} needs the bridge or interface {bridge}, which is missing; create it"
            )
    for secret in domain.secrets:
        if not files.has_secret(secret):
            yield Blocker(
                f"{name} needs libvirt's secret {secret}; add it with virsh secret-define"
            )
    with suppress(GuestError):
        if parse_domain(files.definition(name)).uuid != domain.uuid:
            yield Blocker(f"another guest is also called {name}; rename it with virsh domrename")
    if old := files.other_name(domain):
        yield Blocker(f"{name} is still defined here as {old}; run virsh domrename {old} {name}")
    is_on_md = any(one.source.startswith("/dev/md") for one in domain.disks)
    if is_on_md and has_obstructive_hook(files.root):
        yield Blocker(f"libvirt's hook is too old to let a failover start {name}; install it again")
    yield from _hazards(files, domain)


def _hazards(files: LibvirtFiles, domain: Domain) -> Iterator[Hazard]:
    name = domain.name
    if domain.has_host_devices:
        yield Hazard(f"{name} uses a device of its host, which cannot move; detach it")
    if files.has_autostart(name):
        yield Hazard(f"{name} starts at boot; run virsh autostart --disable {name}")
    if files.has_saved_state(name):
        cure = f"start it and shut it down, or run virsh managedsave-remove {name}"
        yield Hazard(f"{name} has a saved state, which the failover would discard; {cure}")


async def libvirt_problems(virsh: Virsh, domains: Sequence[Domain]) -> AsyncIterator[str]:
    """Yield a problem for each network of the guests that is missing or inactive, and for a machine
    type, firmware or CPU model that this host lacks.

    Guests with the same machine type, firmware and CPU model are checked only once. If libvirt does
    not answer, that is the only problem.
    """
    try:
        await virsh.conditions()
        networks = await virsh.active_networks() if any(x.networks for x in domains) else set()
    except VirshError as error:
        yield f"libvirt does not answer: {error}"
        return
    for domain in domains:
        for network in sorted({*domain.networks} - networks):
            cure = f"run virsh net-start {network}, and virsh net-autostart {network}"
            yield f"{domain.name} needs the network {network}, which is not active; {cure}"
    for domain in {(x.machine, x.needs_uefi, x.cpu): x for x in reversed(domains)}.values():
        if problem := await _machine_problem(virsh, domain):
            yield problem


async def _machine_problem(virsh: Virsh, domain: Domain) -> str | None:
    machine, name = domain.machine, domain.name
    try:
        has_uefi = await virsh.has_uefi(machine)
    except VirshError as error:
        return f"{name} needs the machine type {machine.type} with {machine.virt_type}: {error}"
    if domain.needs_uefi and not has_uefi:
        return f"{name} needs UEFI firmware, which is missing; install ovmf"
    try:
        if domain.cpu:
            await virsh.require_cpu(machine, domain.cpu)
    except VirshError as error:
        return f"{name} needs a CPU model that this host lacks: {error}"
    return None
