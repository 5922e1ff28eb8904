"""The findings that would break a guest's takeover. A `Hazard` would still let the guest start."""

from collections.abc import AsyncIterator, Collection, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from shlex import quote
from typing import Final
from xml.etree import ElementTree

from mdcluster.failover.guests.checks.locations import Location, Locator
from mdcluster.failover.guests.checks.needs import Need, Resource, needs_of
from mdcluster.failover.guests.checks.resources import Resources
from mdcluster.failover.guests.checks.safeguards import has_obstructive_hook
from mdcluster.failover.guests.checks.validation import Validator
from mdcluster.failover.guests.libvirt.domain import (
    DiskImage,
    Domain,
    GuestDisk,
    SourceKind,
)
from mdcluster.failover.guests.libvirt.libvirt_files import VARIABLES_DIRECTORY, LibvirtFiles
from mdcluster.failover.guests.libvirt.virsh import Virsh, VirshError
from mdcluster.failover.model.records import Blocker, Hazard, Problem, Spec

_DIRECT_CACHE_MODES: Final = ("none", "directsync")
_SET_CACHE: Final = "set cache='none' for that disk"


def uses_arrays(
    files: LibvirtFiles, domain: Domain, spec: Spec, array_names: Collection[str] = ()
) -> bool:
    """Return whether a writable disk of the guest, or an image below one, is on the failover's
    arrays. This blocks, but does not wait for their I/O.

    Here and below, `array_names` are the names of all the cluster's arrays.
    """
    locator = Locator(files.root, spec, array_names)
    sources = (one for disk in domain.disks if not disk.is_readonly for one in disk.images)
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
    # After a takeover, another path for the disk would lose what the guest has written to it.
    cure = "move the failover to the host where the guest last ran"
    found = chain(
        () if is_author else _stranded_data(files, domain, locator, cure),
        _host_problems(files, domain, spec, locator),
    )
    return next((one.text for one in found if isinstance(one, Blocker)), None)


def storage_problems(
    domain: Domain, spec: Spec, files: LibvirtFiles, array_names: Collection[str] = ()
) -> Iterator[Problem]:
    """Yield the problems that a guest's writable data would cause in a takeover, such as an unsafe
    cache mode or a place outside the arrays of `spec`. This blocks."""
    locator = Locator(files.root, spec, array_names)
    cure = "use /dev/md/ARRAY, or an open volume group or mount on them"
    yield from _stranded_data(files, domain, locator, cure)
    yield from _unsafe_disks(files, domain, locator)


def file_problems(
    files: LibvirtFiles, domain: Domain, spec: Spec, array_names: Collection[str] = ()
) -> Iterator[Problem]:
    """Yield this host's problems with starting the guest that can be found without libvirtd.

    A `Hazard` among them would still let the guest start. This reads files, and so blocks.
    """
    yield from storage_problems(domain, spec, files, array_names)
    yield from _host_problems(files, domain, spec, Locator(files.root, spec, array_names))


def straddling_problems(
    files: LibvirtFiles, domain: Domain, spec: Spec, other: Spec, array_names: Collection[str]
) -> Iterator[Blocker]:
    """Yield a problem for each writable disk of the guest that the failover `other` has in place of
    the guest's own. This blocks."""
    own, foreign = (Locator(files.root, one, array_names) for one in (spec, other))
    for subject, disk in _writable_disks(domain):
        path = path_of(files, disk.images[0])
        is_outside = path and own.locate(path) is Location.OUTSIDE
        if path and is_outside and foreign.locate(path) is not Location.OUTSIDE:
            cause = f"is on the failover of {other.name}, which can move to another host"
            yield Blocker(f"{subject}, {path}, {cause}; move it to the arrays of {spec.name}")


def logical_volumes(files: LibvirtFiles, domain: Domain, spec: Spec) -> dict[tuple[str, str], bool]:
    """Return the failover's logical volumes that the guest uses, as (volume group, name), and
    whether it needs each in order to start. This blocks."""
    locator, found = Locator(files.root, spec), dict[tuple[str, str], bool]()
    for disk in domain.disks:
        paths = filter(None, (path_of(files, one) for one in disk.images))
        for volume in filter(None, map(locator.logical_volume, paths)):
            found[volume] = found.get(volume, False) or not disk.is_optional
    return found


def path_of(files: LibvirtFiles, source: DiskImage) -> str | None:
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


def _stranded_data(
    files: LibvirtFiles, domain: Domain, locator: Locator, disk_cure: str
) -> Iterator[Blocker]:
    """Yield a problem for all data that the guest writes, and that another host would not get."""
    name = domain.name
    for subject, disk in _writable_disks(domain):
        path = path_of(files, disk.images[0])
        location = locator.locate(path) if path else Location.OUTSIDE
        if disk.kind is SourceKind.NETWORK:
            cure = "move it to an array"
            yield Blocker(f"{subject} is on the network, where no fence protects it; {cure}")
        elif location is Location.OUTSIDE:
            yield Blocker(
                f"{subject}, {disk.source}, is outside the failover's arrays; {disk_cure}"
            )
        elif location is Location.ON_ARRAYS_HERE:
            cause = "is on the failover's arrays, but has that path only on its present host"
            yield Blocker(f"{subject}, {disk.source}, {cause}; {disk_cure}")
    variables = "" if files.variables_file(domain) else domain.variables
    if variables and locator.locate(variables) is not Location.ON_ARRAYS:
        cure = f"move them to {VARIABLES_DIRECTORY}"
        yield Blocker(f"the UEFI variables of {name} in {variables} are not copied; {cure}")
    if domain.tpm_source and locator.locate(domain.tpm_source) is not Location.ON_ARRAYS:
        yield Blocker(
            f"the TPM state of {name} in {domain.tpm_source} is not copied; use libvirt's default"
        )
    for path in (one.value for one in needs_of(domain) if one.resource is Resource.SHARE):
        if locator.locate(path) is not Location.ON_ARRAYS and not locator.is_shared(path):
            cure = "move it to a mount of the failover, or to a network file system"
            yield Blocker(f"{name} writes to {path}, which stays behind on its host; {cure}")


def _unsafe_disks(files: LibvirtFiles, domain: Domain, locator: Locator) -> Iterator[Problem]:
    """Yield what endangers a takeover with the disks on the arrays. To refuse a start for one of
    these would protect nothing."""

    def path_on_arrays(source: DiskImage) -> str | None:
        path = path_of(files, source)
        return path if path and locator.locate(path) is Location.ON_ARRAYS else None

    written = ((disk, disk.images[0]) for _, disk in _writable_disks(domain))
    for disk, source in (*written, *_read_images(domain)):
        if source.kind is SourceKind.POOL and (path := path_on_arrays(source)):
            subject = f"the disk {disk.target} of {domain.name}"
            cause = "is named through a storage pool, which a takeover does not start"
            yield Blocker(f"{subject} {cause}; name it as {path}")
    for subject, disk in _writable_disks(domain):
        if not path_on_arrays(disk.images[0]):
            continue
        if disk.cache == "unsafe":  # The other modes pass the guest's flushes on to the arrays.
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
    yield from _image_problems(files, domain, locator)
    resources = Resources(files, domain, spec, locator)
    for need in (*(Need(Resource.FILE, one) for one in domain.boot_files), *needs_of(domain)):
        yield from resources.problems(need)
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
    is_on_md = any(one.source.startswith("/dev/md") for one in domain.disks)
    if is_on_md and has_obstructive_hook(files.root):
        yield Blocker(f"libvirt's hook is too old to let a failover start {name}; install it again")
    yield from _hazards(files, domain)


def _read_images(domain: Domain) -> Iterator[tuple[GuestDisk, DiskImage]]:
    """Yield the images that the guest only reads, and without which it does not start."""
    for disk in domain.disks:
        if not (disk.is_readonly and disk.is_optional):
            yield from ((disk, one) for one in disk.images[0 if disk.is_readonly else 1 :])


def _image_problems(files: LibvirtFiles, domain: Domain, locator: Locator) -> Iterator[Problem]:
    name = domain.name
    for disk, source in _read_images(domain):
        path, pool = path_of(files, source), source.name.partition("/")[0]
        if path and locator.locate(path) is Location.ON_ARRAYS:
            continue
        is_active = (files.root / f"run/libvirt/storage/{pool}.xml").exists
        if source.kind is SourceKind.POOL and not is_active():
            cure = f"run virsh pool-start {quote(pool)}, and virsh pool-autostart {quote(pool)}"
            cure = cure if path else "add it with virsh pool-define"
            yield Blocker(f"{name} needs the storage pool {pool}, which is not active; {cure}")
        elif not path:
            if source.kind is not SourceKind.NETWORK:  # `needs.py` lists those.
                yield Hazard(f"{name} reads {source.name}, which no check can verify; give a path")
        elif not locator.exists(path):
            cure = "install or copy it" if disk.is_readonly else "move it onto the arrays"
            yield Blocker(f"{name} needs {path}, which is missing; {cure}")
        elif not (disk.is_readonly or locator.is_shared(path)):
            subject = f"the disk {disk.target} of {name} is based on {path}"
            cause = "a host with a different copy would corrupt that disk"
            yield Hazard(f"{subject}, and {cause}; move it onto the arrays")


def _hazards(files: LibvirtFiles, domain: Domain) -> Iterator[Hazard]:
    name = domain.name
    if domain.has_host_devices:
        yield Hazard(f"{name} uses a device of its host, which cannot move; detach it")
    if files.has_autostart(name):
        yield Hazard(f"{name} starts at boot; run virsh autostart --disable {quote(name)}")
    if files.has_saved_state(name):
        cure = f"start it and shut it down, or run virsh managedsave-remove {quote(name)}"
        yield Hazard(f"{name} has a saved state, which the failover would discard; {cure}")


async def libvirt_problems(
    virsh: Virsh, domains: Sequence[Domain], validator: Validator | None = None
) -> AsyncIterator[str]:
    """Yield a problem for each network of the guests that is missing or inactive, for a machine
    type, firmware or CPU model that this host lacks, and for each other definition that libvirt
    rejects. A caller that repeats this keeps a `validator`.

    Guests with the same machine type, firmware and CPU model are checked only once. If libvirt does
    not answer, that is the only problem.
    """
    try:
        versions = await virsh.versions()
        networks = await virsh.active_networks() if any(x.networks for x in domains) else set()
    except VirshError as error:
        yield f"libvirt does not answer: {error}"
        return
    for domain in domains:
        for network in sorted({*domain.networks} - networks):
            cure = f"run virsh net-start {quote(network)}, and virsh net-autostart {quote(network)}"
            yield f"{domain.name} needs the network {network}, which is not active; {cure}"
    kinds, fitting = dict[object, list[Domain]](), list[Domain]()
    for domain in domains:
        kinds.setdefault((domain.machine, domain.needs_uefi, domain.cpu), []).append(domain)
    for alike in kinds.values():
        if problem := await _machine_problem(virsh, alike[0]):
            yield problem
        else:
            fitting += alike
    try:
        for domain, words in await (validator or Validator()).rejections(virsh, fitting, versions):
            cure = "upgrade libvirt and QEMU on this host, or change the guest"
            yield f"libvirt rejects the definition of {domain.name}: {words}; {cure}"
    except VirshError as error:
        yield f"libvirt does not answer: {error}"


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
