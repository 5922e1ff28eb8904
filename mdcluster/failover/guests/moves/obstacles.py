"""The reasons why some of a failover's guests cannot migrate live."""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Final
from xml.etree import ElementTree

from mdcluster.failover.guests import bounds
from mdcluster.failover.guests.checks import checks
from mdcluster.failover.guests.checks.locations import Locator
from mdcluster.failover.guests.libvirt.domain import Domain, GuestError, SourceKind
from mdcluster.failover.guests.libvirt.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.libvirt.virsh import State, Virsh, VirshError, command
from mdcluster.failover.guests.moves import cpus, migratable
from mdcluster.failover.guests.moves.sending import GuestJob, job_of, uri_of
from mdcluster.failover.host.commands import Commands
from mdcluster.failover.host.host import MIGRATIONS_MAX, Host
from mdcluster.failover.model.guests import GuestObstacle, MoveOutlook
from mdcluster.failover.model.records import Blocker, Progress, Spec
from mdcluster.scheduling.workers import IoTimeoutError

PROGRAM_OBSTACLE: Final = "[failover] start_program cannot run on two hosts"
_FILES_DEADLINE_MS: Final = 10_000
_NAMED_MAX: Final = 4
_JOB_LABELS: Final = {
    GuestJob.MIGRATION: "another migration",
    GuestJob.BACKUP: "a backup",
    GuestJob.OTHER: "a job",
}


def of_state(guest: str, state: State) -> str | None:
    """A paused guest cannot migrate, because the migration would resume it."""
    return f"the guest {guest} is paused" if state.is_active and not state.is_running else None


async def of_departure(
    host: Host,
    commands: Commands,
    progress: Progress,
    move: tuple[Iterable[str], str],
    anchor_of: Callable[[str], str | None],
) -> MoveOutlook:
    """Return what in the running guests, or in libvirt on the peer, would make their migration fail
    or harm them. `move` has the guests and the peer. `of_arrival` examines the peer's files."""
    (guests, peer), setup, spec = move, progress.setup, progress.job.spec
    here = Virsh(commands.run, setup.virsh_program)
    there = Virsh(commands.run, setup.virsh_program, uri_of(peer))
    files, found = LibvirtFiles(host.root / setup.libvirt_root.lstrip("/")), list[GuestObstacle]()
    try:
        states, names = await here.states(), progress.guest_names
        if not (own := [x for x in guests if x in names and x in states and states[x].is_active]):
            return MoveOutlook()
        for guest in own:
            if paused := of_state(guest, states[guest]):
                found.append(GuestObstacle(guest, paused))
            if anchor := anchor_of(guest):
                found.append(GuestObstacle(guest, f"{guest} cannot migrate, because {anchor}"))
        read = partial(_running, files, own, spec)
        key = f"the running guests of {spec.name}"
        domains, of_files = await host.check_threads.run(key, _FILES_DEADLINE_MS, read)
        # One question for all guests saves most of the calls through ssh.
        jobs, reached, lacks = await asyncio.gather(
            _jobs(here, files, domains),
            there.states(),
            of_target(here, there, peer, domains),
            return_exceptions=True,
        )
        found += [*of_files, *_result(jobs)]
        try:
            _result(reached)
        except VirshError as error:
            cause = f"root on {setup.node} does not reach libvirt on {peer} by ssh: {error}"
            return MoveOutlook(cause, (*found,))
        for domain in domains if _result(lacks) else ():
            texts = await of_target(here, there, peer, [domain])
            found += (GuestObstacle(domain.name, text) for text in texts)
    except (GuestError, OSError, IoTimeoutError) as error:
        return MoveOutlook(str(error))
    return MoveOutlook(guests=(*found,))


def _result[T](outcome: T | BaseException) -> T:
    if isinstance(outcome, BaseException):
        raise outcome
    return outcome


def _running(
    files: LibvirtFiles, guests: Iterable[str], spec: Spec
) -> tuple[list[Domain], list[GuestObstacle]]:
    """Return the guests as they run now, and the obstacles in their files."""
    domains, found = [*filter(None, map(files.live_domain, guests))], list[GuestObstacle]()
    for domain in domains:
        problems = checks.storage_problems(domain, spec, files)
        blockers = (one.text for one in problems if isinstance(one, Blocker))
        texts = *migratable.obstacles(files, domain), *blockers
        found += (GuestObstacle(domain.name, text) for text in texts)
    return domains, found


async def _jobs(
    virsh: Virsh, files: LibvirtFiles, domains: Sequence[Domain]
) -> list[GuestObstacle]:
    found = list[GuestObstacle]()

    async def ask(domain: Domain) -> None:
        try:
            job = job_of(await virsh.call("domjobinfo", "--domain", domain.uuid))
        except VirshError:
            if (state := (await virsh.states()).get(domain.name)) and state.is_active:
                raise
            return  # The guest has just ended.
        if job:
            see = command("domjobinfo", domain.name, domain.uuid)
            text = f"{domain.name} is busy with {_JOB_LABELS[job]}; wait for its end, and see {see}"
            found.append(GuestObstacle(domain.name, text))

    asked = [one for one in domains if not files.has_push_backup(one.name)]
    await bounds.side_by_side(ask, asked, MIGRATIONS_MAX)
    return sorted(found)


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
