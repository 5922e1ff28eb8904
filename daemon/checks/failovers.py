"""The dangers among the stored failovers."""

import os
import shlex
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from mdcluster.control.checkup import Finding, Topic, errors
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.failover import Failover
from mdcluster.core.model.feature_table import Feature
from mdcluster.core.rules.failover import nesting
from mdcluster.core.rules.failover.guests import guest_names
from mdcluster.core.rules.failover.lifecycle import nesting_refusal
from mdcluster.failover.guests.checks.locations import array_of
from mdcluster.failover.guests.checks.safeguards import HOOK
from mdcluster.failover.guests.libvirt.domain import Domain, GuestError, parse_domain
from mdcluster.failover.guests.libvirt.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.pool.bundles import encode
from mdcluster.failover.guests.pool.sealing import sealing_problems
from mdcluster.failover.guests.pool.sets import StoredSets
from mdcluster.failover.model.records import MAPPER, Spec, VolumeSpec
from mdcluster.members.guest_area import region_of
from mdcluster.metadata.guest_area import Directory, plan_changes
from mdcluster.metadata.superblock import BLOCK


def nested_mounts(cluster: ClusterState | None, states: Iterable[ArrayState]) -> Iterator[Finding]:
    """Yield each pair of failovers that have nested mount points and a node in common.

    The writer keeps such a pair apart, so one of them could find no node to take it over.
    """
    if cluster is None:
        return
    arrays = {state.uuid: state for state in states}
    for failover in cluster.failovers:
        clashes = [x for x in nesting.clashes(cluster, failover) if x.nesting.other > failover.key]
        name = arrays[failover.key].name if failover.key in arrays else failover.key
        for nested in {one.nesting.other: one.nesting for one in clashes}.values():
            nodes = [one.node for one in clashes if one.nesting == nested]
            refusal = nesting_refusal(nested, nodes, arrays)
            yield from errors(Topic.HOST, f"the failover of {name}: {refusal}")


def unlisted_guests(
    cluster: ClusterState | None,
    states: Iterable[ArrayState],
    root: Path,
    *,
    has_start_program: bool,
) -> Iterator[Finding]:
    """Yield each guest that a failover may start by a unit or a program, instead of by `--guest`.

    That works only until the installation brings libvirt's hook, and the next takeover would fail.
    A failover that runs nothing but guests takes in any further guest that starts on its arrays.
    """
    if cluster is None or os.access(root / HOOK, os.X_OK):
        return
    names = {state.uuid: state.name for state in states}
    listed = {guest for one in cluster.failovers for guest in guest_names(one)}
    failover_of = {
        names.get(array): names.get(one.key, one.key)
        for one in cluster.failovers
        if has_start_program or one.config.services.units or not one.config.services.runs_guests
        for array in one.config.services.arrays
    }
    for guest, source in sorted(set(_guest_disks(LibvirtFiles(root)))):
        failover = failover_of.get(array_of(source, names.values()) or "")
        if failover and guest not in listed:
            yield from errors(
                Topic.HOST,
                f"libvirt's hook will no longer let the guest {guest} start, because the failover "
                f"of {failover} has its disk {source} but does not name it; run mdcadm --failover "
                f"{failover} with --guest for each of its guests, in place of a unit that starts "
                f"them, or run virsh undefine {shlex.quote(guest)} if it is unused",
            )


def unstorable_guests(
    cluster: ClusterState | None, states: Iterable[ArrayState], state_dir: Path
) -> Iterator[Finding]:
    """Yield why the guests that release 0.9 has stored could not move into the guest area."""
    arrays = {state.uuid: state for state in states}
    for failover in cluster.failovers if cluster else ():
        if not failover.definitions or (state := arrays.get(failover.key)) is None:
            continue
        found = map(StoredSets(state_dir, failover.key).newest, guest_names(failover))
        stored = [one.bundle for one in found if one]
        blobs = {one.domain.uuid: encode(one) for one in stored}
        yield from _sealing_dangers(failover, state.name, (one.domain for one in stored))
        block_count = region_of(state).block_count
        if plan_changes(Directory(), blobs, block_count, 1).without_room:
            needed_kib = sum(-(-len(blob) // BLOCK) for blob in blobs.values()) * BLOCK // 1024
            yield from errors(
                Topic.HOST,
                f"the guests of the failover of {state.name} need {needed_kib} KiB on its members, "
                f"which have {block_count * BLOCK // 1024} KiB before their data; move some guests "
                "to another failover, or set the failover up again with a first array that was "
                "created with a larger --data-offset",
            )


def unsealable_guests(
    cluster: ClusterState | None, states: Iterable[ArrayState], root: Path
) -> Iterator[Finding]:
    """Yield why the secrets that the guest area has unencrypted could not be encrypted.

    Only a host that has run a guest has its definition, but that host keeps the level from rising.
    """
    if cluster is None or cluster.supports(Feature.SEALED_BUNDLES):
        return
    names = {state.uuid: state.name for state in states}
    domains = {one.name: one for one in _domains(LibvirtFiles(root))}
    for failover in (one for one in cluster.failovers if not one.definitions):
        own = (domains[guest] for guest in guest_names(failover) if guest in domains)
        yield from _sealing_dangers(failover, names.get(failover.key, failover.key), own)


def _sealing_dangers(failover: Failover, name: str, domains: Iterable[Domain]) -> Iterator[Finding]:
    services = failover.config.services
    mapped = (VolumeSpec(MAPPER + one.name, one.mount_point) for one in services.mapped)
    problems = sealing_problems(Spec((*mapped,), layers=services.layers), domains)
    yield from errors(Topic.HOST, *(f"the failover of {name}: {x.text}" for x in problems))


def _guest_disks(files: LibvirtFiles) -> Iterator[tuple[str, str]]:
    return ((one.name, disk.source) for one in _domains(files) for disk in one.disks)


def _domains(files: LibvirtFiles) -> list[Domain]:
    domains = [*map(files.live_domain, files.started_guests())]
    for path in files.definition_file("any").parent.glob("*.xml"):
        with suppress(GuestError, OSError):
            domains.append(parse_domain(files.definition(path.stem)))
    return [one for one in domains if one]
