"""The reasons why a failover's guests cannot migrate live.

All guests are examined before the first one leaves, since a later refusal would split them.
"""

from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Final
from xml.etree import ElementTree

from mdcluster.core.model.failover import LayerKind
from mdcluster.failover.guests import checks, cpus, migratable
from mdcluster.failover.guests.domain import Domain, GuestError, SourceKind
from mdcluster.failover.guests.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.locations import Locator
from mdcluster.failover.guests.sending import GuestJob, job_of, uri_of
from mdcluster.failover.guests.virsh import State, Virsh, VirshError, command
from mdcluster.failover.host.commands import Commands
from mdcluster.failover.host.host import Host
from mdcluster.failover.model.records import Blocker, Progress, Spec
from mdcluster.failover.parts.layers import VolumeGroup, devices_of
from mdcluster.failover.parts.part import PartError
from mdcluster.scheduling.workers import IoTimeoutError

PROGRAM_OBSTACLE: Final = "[failover] start_program cannot run on two hosts"
_FILES_DEADLINE_MS: Final = 10_000
_NAMED_MAX: Final = 4
_JOB_LABELS: Final = {
    GuestJob.MIGRATION: "another migration",
    GuestJob.BACKUP: "a backup",
    GuestJob.OTHER: "a job",
}


async def of_sharing(host: Host, commands: Commands, progress: Progress) -> str | None:
    """Return why the failover of `progress` cannot be started on a second host for a live
    migration, or None.

    The obstacles are a `[failover] start_program`, which cannot run on two hosts at once, a failure
    of LVM, and any logical volume that is not a plain linear or striped one.
    """
    spec, setup = progress.job.spec, progress.setup
    if setup.start_program:
        return PROGRAM_OBSTACLE
    for layer in () if setup.is_embedded else spec.layers:
        if layer.kind is not LayerKind.LVM:
            continue
        volumes = VolumeGroup(commands, devices_of(host, setup, spec), layer.name)
        try:
            found = await volumes.unshareable()
        except (PartError, OSError) as error:
            return str(error)
        if found:
            kind = "a linear or striped volume without snapshots"
            return f"{layer.name}/{found[0]} cannot be active on two hosts, since it is not {kind}"
    return None


def of_states(states: Mapping[str, State]) -> str | None:
    """Return a sentence that names a paused guest, or None if no guest is paused.

    A paused guest prevents a migration, because the migration would resume it.
    """
    paused = [guest for guest, state in states.items() if state.is_active and not state.is_running]
    return f"the guest {paused[0]} is paused" if paused else None


async def of_move(host: Host, commands: Commands, progress: Progress, peer: str) -> str | None:
    """Return why a live migration to `peer` would fail for the guests of the failover that
    `progress` records, or None. This changes nothing."""
    return await of_sharing(host, commands, progress) or await of_guests(
        host, commands, progress, peer
    )


async def of_guests(host: Host, commands: Commands, progress: Progress, peer: str) -> str | None:
    """Return what in the failover's running guests, or in libvirt on `peer`, would make their
    migration fail or harm them, or None. `of_arrival` examines the files of `peer`."""
    setup, spec = progress.setup, progress.job.spec
    here = Virsh(commands.run, setup.virsh_program)
    there = Virsh(commands.run, setup.virsh_program, uri_of(peer))
    files = LibvirtFiles(host.root / setup.libvirt_root.lstrip("/"))
    try:
        states = await here.states()
        own = {x: states[x] for x in progress.guest_names if x in states and states[x].is_active}
        if (problem := of_states(own)) or not own:
            return problem
        read = partial(_running, files, own, spec)
        key = f"the running guests of {spec.name}"
        domains, found = await host.check_threads.run(key, _FILES_DEADLINE_MS, read)
        found += [text async for text in _jobs(here, domains)]
        try:
            await there.states()
        except VirshError as error:
            return f"root on {setup.node} does not reach libvirt on {peer} by ssh: {error}"
        return summary([*found, *await of_target(here, there, peer, domains)])
    except (GuestError, OSError, IoTimeoutError) as error:
        return str(error)


def _running(
    files: LibvirtFiles, guests: Iterable[str], spec: Spec
) -> tuple[list[Domain], list[str]]:
    """Return the guests as they run now, and the obstacles in their files."""
    domains, found = [*filter(None, map(files.live_domain, guests))], list[str]()
    for domain in domains:
        found += migratable.obstacles(files, domain)
        problems = checks.storage_problems(domain, spec, files)
        found += (one.text for one in problems if isinstance(one, Blocker))
    return domains, found


async def _jobs(virsh: Virsh, domains: Sequence[Domain]) -> AsyncIterator[str]:
    for domain in domains:
        try:
            job = job_of(await virsh.call("domjobinfo", "--domain", domain.uuid))
        except VirshError:
            if (state := (await virsh.states()).get(domain.name)) and state.is_active:
                raise
            continue  # The guest has just ended.
        if job:
            see = command("domjobinfo", domain.name, domain.uuid)
            yield f"{domain.name} is busy with {_JOB_LABELS[job]}; wait for its end, and see {see}"


async def of_target(here: Virsh, there: Virsh, peer: str, domains: Sequence[Domain]) -> list[str]:
    """Return what libvirt on `peer` lacks for these running guests. This may raise `VirshError`."""
    found = [text async for text in cpus.obstacles(here, there, peer, domains)]
    active = await there.active_networks() if any(one.networks for one in domains) else set()
    for domain in domains:
        for network in sorted({*domain.networks} - active):
            found.append(f"{domain.name} needs the network {network}, which is inactive on {peer}")
    return found


def of_arrival(files: LibvirtFiles, domains: Sequence[Domain], spec: Spec) -> list[str]:
    """Return what this host lacks for guests that run elsewhere with `domains`. This blocks."""
    found = list[str]()
    for domain in domains:
        problems = (
            x.text for x in checks.file_problems(files, domain, spec) if isinstance(x, Blocker)
        )
        # The usual checks would only advise to copy a medium, which may be gone on the owner too.
        found += [*_missing_media(files, domain, spec)] or problems
    return found


def _missing_media(files: LibvirtFiles, domain: Domain, spec: Spec) -> Iterator[str]:
    locator = Locator(files.root, spec)
    drives = ElementTree.fromstring(domain.xml).iterfind("devices/disk[@device='cdrom']/target")
    targets = {one.get("dev") for one in drives}
    media = (x for x in domain.disks if x.target in targets and x.kind is SourceKind.PATH)
    for one in (x for x in media if not (x.is_optional or locator.exists(x.source))):
        eject = command("change-media", domain.name, domain.uuid, one.target, "--eject")
        yield f"{domain.name} needs {one.source}, which is missing; copy it, or run {eject}"


def summary(found: Iterable[str]) -> str | None:
    texts = [*dict.fromkeys(found)]
    more = [f"{len(texts) - _NAMED_MAX} more"] if len(texts) > _NAMED_MAX else []
    return "; ".join([*texts[:_NAMED_MAX], *more]) or None
