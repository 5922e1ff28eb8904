"""The findings that would break a guest's takeover. A `Hazard` would still let the guest start."""

import os
import re
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import suppress
from typing import Final

from mdcluster.core.model.failover import LayerKind
from mdcluster.failover.guests.domain import Domain, GuestDisk, GuestError, SourceKind, parse_domain
from mdcluster.failover.guests.libvirt_files import VARIABLES_DIRECTORY, LibvirtFiles
from mdcluster.failover.guests.safeguards import has_obstructive_hook
from mdcluster.failover.guests.virsh import Virsh, VirshError
from mdcluster.failover.model.records import MAPPER, Blocker, Hazard, Problem, Spec

_DIRECT_CACHE_MODES: Final = ("none", "directsync")
_SET_CACHE: Final = "set cache='none' with virsh edit"


def is_on_arrays(path: str, spec: Spec) -> bool:
    """Return whether the path is on the failover's arrays, layers or mounts.

    Only the path's name is examined, since a standby has none of the devices.
    """
    patterns = [
        rf"/dev/md[/_]{re.escape(x)}({'p' if x[-1].isdigit() else ''}\d+)?" for x in spec.arrays
    ]
    patterns += [f"{re.escape(x.mount_point)}/.+" for x in spec.volumes if x.mount_point]
    for layer in spec.layers:
        if layer.kind is LayerKind.LVM:
            mapped = re.escape(MAPPER + layer.name.replace("-", "--"))
            patterns += [f"/dev/{re.escape(layer.name)}/[^/]+", f"{mapped}-[^-/][^/]*"]
        else:
            patterns.append(re.escape(MAPPER + layer.name))
    return any(re.fullmatch(pattern, os.path.normpath(path)) for pattern in patterns)


def storage_problems(domain: Domain, spec: Spec) -> Iterator[Problem]:
    """Yield the problems that a guest's writable disks would cause in a takeover, such as an unsafe
    cache mode or a place outside the arrays of `spec`. They are the same on every host."""
    for disk in domain.disks:
        if not disk.is_readonly:
            yield from _disk_problems(f"the disk {disk.target} of {domain.name}", disk, spec)


def _disk_problems(subject: str, disk: GuestDisk, spec: Spec) -> Iterator[Problem]:
    if disk.kind is SourceKind.NETWORK:
        yield Hazard(
            f"{subject} is on the network, where no fence protects it; move it to an array"
        )
    elif disk.kind is SourceKind.POOL:
        yield Blocker(f"{subject} is named through a storage pool; give its path with virsh edit")
    elif not is_on_arrays(disk.source, spec):
        names = "/dev/md/ARRAY, or an open volume group or mount on them"
        yield Blocker(f"{subject}, {disk.source}, is outside the failover's arrays; use {names}")
    elif spec.layers and [disk.source] == [f"/dev/md/{array}" for array in spec.arrays]:
        cure = "close it, and keep the host from opening a guest's volumes"
        yield Blocker(
            f"{subject} holds the {spec.layers[0]}, which the host has opened too; {cure}"
        )
    elif disk.cache == "unsafe":  # The other modes pass the guest's flushes on to the arrays.
        yield Blocker(
            f"{subject} has the cache mode unsafe, so a takeover would lose writes; {_SET_CACHE}"
        )
    elif disk.cache not in _DIRECT_CACHE_MODES:
        yield Hazard(f"{subject} has the cache mode {disk.cache}; {_SET_CACHE}")


def file_problems(files: LibvirtFiles, domain: Domain, spec: Spec) -> Iterator[Problem]:
    """Yield this host's problems with starting the guest that can be found without libvirtd.

    They concern its disks, boot files, bridges, secrets and name, and libvirt's hook. A `Hazard`
    among them would still let the guest start. This reads files, and so blocks.
    """
    name = domain.name
    yield from storage_problems(domain, spec)
    variables = "" if files.variables_file(domain) else domain.variables
    if variables and not is_on_arrays(variables, spec):
        cure = f"move them to {VARIABLES_DIRECTORY}"
        yield Blocker(f"the UEFI variables of {name} in {variables} are not copied; {cure}")
    if domain.tpm_source and not is_on_arrays(domain.tpm_source, spec):
        yield Blocker(
            f"the TPM state of {name} in {domain.tpm_source} is not copied; use libvirt's default"
        )
    media = (x for x in domain.disks if x.is_readonly and x.kind is SourceKind.PATH)
    for path in (*domain.boot_files, *(x.source for x in media if not x.is_optional)):
        if not (is_on_arrays(path, spec) or files.path(path).exists()):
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
