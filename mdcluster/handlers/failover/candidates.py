"""The check that every candidate can run a failover's services."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from mdcluster.core.model.cluster import ClusterState, Voter
from mdcluster.core.model.failover import Bind, FailoverConfig, Services, Volume
from mdcluster.core.model.ids import NodeId
from mdcluster.core.rules.failover import places
from mdcluster.core.rules.failover.lifecycle import failover_of
from mdcluster.errors import MdclusterError
from mdcluster.failover.model import layout
from mdcluster.failover.model.values import NFS_UNIT
from mdcluster.runtime.calls import (
    FAILOVER_ADDRESS_CHECK,
    FAILOVER_CHECK,
    FAILOVER_LAYER_CHECK,
    FAILOVER_NFS_CHECK,
    FAILOVER_PROGRAM_CHECK,
)
from mdcluster.runtime.remote import RemoteCall, RemoteCalls
from mdcluster.wire.schema import STR_MAX_BYTES

_CHECK_TIMEOUT_S: Final = 90.0  # for the start of the candidate's agent, and then its check


async def problems(calls: RemoteCalls, cluster: ClusterState, config: FailoverConfig) -> list[str]:
    """Ask the candidates whether they could run `config`, and return each problem once, with the
    names of the nodes that have it. A holder is asked only if its services would change."""
    failover = failover_of(cluster, config.services.volumes[0].array)
    is_same = failover and failover.config.services == config.services
    holders = places.holder_nodes(failover) if is_same and failover else ()
    voters = [voter for voter in candidates_of(cluster, config) if voter.node not in holders]
    answers = await asyncio.gather(*(_ask(calls, voter, config.services) for voter in voters))
    return merged(voters, answers)


async def warnings(calls: RemoteCalls, cluster: ClusterState, config: FailoverConfig) -> list[str]:
    """Return the candidates' warnings about scripts whose interpreter is missing, and about the
    LVM and LUKS layers. These can keep a start from working, but lose nothing."""
    services, voters = config.services, candidates_of(cluster, config)
    found = await _findings(calls, voters, FAILOVER_PROGRAM_CHECK, None)
    # The check needs all layers at once. If they do not fit, the doctor and the forecast remain.
    if services.layers and len(storage := portions(_storage_only(services))) == 1:
        found += await _findings(calls, voters, FAILOVER_LAYER_CHECK, storage[0])
    return found


async def lost_locks(
    calls: RemoteCalls, cluster: ClusterState, config: FailoverConfig
) -> list[str]:
    """Return why NFS clients would lose their locks in a move, if the failover gains the server."""
    services, old = config.services, failover_of(cluster, config.services.arrays[0])
    if NFS_UNIT not in services.units or (old and NFS_UNIT in old.config.services.units):
        return []
    voters = candidates_of(cluster, config)
    return await _findings(calls, voters, FAILOVER_NFS_CHECK, services.mount_points)


async def address_claims(
    calls: RemoteCalls, cluster: ClusterState, config: FailoverConfig, accepted: Sequence[str]
) -> dict[str, list[str]]:
    """Return the findings for each address for which another host answers, unless it is accepted.

    The owner of a failover answers for its address, so only a new address has to be free.
    """
    known = [x for one in cluster.failovers for x in one.config.services.addresses]
    skipped = {one.partition("/")[0] for one in (*known, *accepted)}
    new = [one for one in config.services.addresses if one.partition("/")[0] not in skipped]
    voters = candidates_of(cluster, config)
    probes = (_only_addresses(config.services, [one]) for one in new)
    found = await asyncio.gather(
        *(_findings(calls, voters, FAILOVER_ADDRESS_CHECK, probe) for probe in probes)
    )
    return {one.partition("/")[0]: texts for one, texts in zip(new, found, strict=True) if texts}


async def _findings[A](
    calls: RemoteCalls, voters: list[Voter], call: RemoteCall[A, list[str]], argument: A
) -> list[str]:
    async def ask(node: NodeId | None) -> list[str]:
        try:
            return await calls.call(node, call, argument, _CHECK_TIMEOUT_S) if node else []
        except MdclusterError:  # `problems` reports a node that does not answer.
            return []

    return merged(voters, await asyncio.gather(*(ask(voter.node) for voter in voters)))


def candidates_of(cluster: ClusterState, config: FailoverConfig) -> list[Voter]:
    return [voter for voter in cluster.voters if not config.nodes or voter.name in config.nodes]


def merged(voters: list[Voter], answers: list[list[str]]) -> list[str]:
    nodes: dict[str, list[str]] = {}
    for voter, texts in zip(voters, answers, strict=True):
        for text in dict.fromkeys(texts):
            nodes.setdefault(text, []).append(voter.name)
    return [f"{', '.join(names)}: {text}" for text, names in nodes.items()]


async def _ask(calls: RemoteCalls, voter: Voter, services: Services) -> list[str]:
    if voter.node is None:
        return ["not checked: it has never connected"]
    found: list[str] = []
    try:
        for portion in portions(services):
            found += await calls.call(voter.node, FAILOVER_CHECK, portion, _CHECK_TIMEOUT_S)
    except MdclusterError as error:
        found.append(f"not checked: {error}")
    return found


def portions(services: Services) -> list[Services]:
    """Return the services without their guests: as a whole if that fits into a remote call, or
    else in one portion for each volume, layer, mount, address and unit."""
    services = replace(services, guests=(), libvirt=False)  # They have a check of their own.
    if len(FAILOVER_CHECK.argument.write(services).encode()) <= STR_MAX_BYTES:
        return [services]
    bare = (Volume(services.volumes[0].array),)
    arrays = tuple(Volume(volume.array) for volume in services.volumes)
    return [
        *(Services((volume,)) for volume in services.volumes),
        *(Services(arrays, layers=(layer,)) for layer in services.layers),
        *(Services(bare, mapped=(one,)) for one in services.mapped),
        *(Services(arrays, array_parts=(one,)) for one in services.array_parts),
        *(_only_bind(services, one) for one in services.binds),
        *(_only_addresses(services, [one]) for one in services.addresses),
        *(Services(bare, units=(unit,)) for unit in services.units),
    ]


def _storage_only(services: Services) -> Services:
    return Services(services.volumes, layers=services.layers, mapped=services.mapped)


def _only_bind(services: Services, bind: Bind) -> Services:
    """Return the services reduced to `bind` and the file system that has its source.

    A candidate can check a bind mount only together with that file system.
    """
    holder = layout.holder_of(bind, services)
    needed = {bind.mount_point, holder.mount_point if holder else ""}
    kept = layout.without_mounts(services, {*services.mount_points} - needed)
    return Services(kept.volumes, mapped=kept.mapped, array_parts=kept.array_parts, binds=(bind,))


def _only_addresses(services: Services, addresses: Sequence[str]) -> Services:
    bare, more = (Volume(services.volumes[0].array),), tuple(addresses[1:])
    return Services(bare, addresses[0], services.interface, more_addresses=more)
