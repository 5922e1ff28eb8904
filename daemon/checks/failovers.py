"""The dangers among the stored failovers."""

import os
import shlex
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from mdcluster.control.checkup import Finding, Topic, errors
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.rules.failover import nesting
from mdcluster.core.rules.failover.lifecycle import nesting_refusal
from mdcluster.failover.guests.domain import GuestError, parse_domain
from mdcluster.failover.guests.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.locations import array_of
from mdcluster.failover.guests.safeguards import HOOK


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
    cluster: ClusterState | None, states: Iterable[ArrayState], root: Path
) -> Iterator[Finding]:
    """Yield each guest that a failover may start by a unit or a program, instead of by `--guest`.

    That works only until the installation brings libvirt's hook, and the next takeover would fail.
    """
    if cluster is None or os.access(root / HOOK, os.X_OK):
        return
    names = {state.uuid: state.name for state in states}
    listed = {guest for one in cluster.failovers for guest in one.config.services.guests}
    failover_of = {
        names.get(array): names.get(one.key, one.key)
        for one in cluster.failovers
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


def _guest_disks(files: LibvirtFiles) -> Iterator[tuple[str, str]]:
    domains = [*map(files.live_domain, files.started_guests())]
    for path in files.definition_file("any").parent.glob("*.xml"):
        with suppress(GuestError, OSError):
            domains.append(parse_domain(files.definition(path.stem)))
    return ((one.name, disk.source) for one in domains if one for disk in one.disks)
