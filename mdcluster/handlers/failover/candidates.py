"""The check that every candidate can run a failover's services."""

import asyncio
import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from mdcluster.control.json_records import to_json
from mdcluster.core.model.cluster import ClusterState, Voter
from mdcluster.core.model.failover import Bind, FailoverConfig, Services, Volume
from mdcluster.core.rules.failover.lifecycle import failover_of
from mdcluster.errors import MdclusterError
from mdcluster.failover.model import layout
from mdcluster.failover.model.values import NFS_UNIT
from mdcluster.runtime.remote import RemoteCalls
from mdcluster.wire.schema import STR_MAX_BYTES

_CHECK_TIMEOUT_S: Final = 30.0


async def problems(calls: RemoteCalls, cluster: ClusterState, config: FailoverConfig) -> list[str]:
    """Ask the candidates whether they could run `config`, and return each problem once, with the
    names of the nodes that have it. The owner is asked only if its services would change."""
    failover = failover_of(cluster, config.services.volumes[0].array)
    is_same = failover and failover.config.services == config.services
    owners = (failover.ownership.owner.node,) if is_same and failover and failover.ownership else ()
    voters = [voter for voter in candidates_of(cluster, config) if voter.node not in owners]
    answers = await asyncio.gather(*(_ask(calls, voter, config.services) for voter in voters))
    return merged(voters, answers)


async def warnings(calls: RemoteCalls, cluster: ClusterState, config: FailoverConfig) -> list[str]:
    """Return the candidates' warnings about scripts whose interpreter is missing, the NFS setup,
    the LVM and LUKS layers, and new addresses that are in use already.

    None of these makes `--failover` refuse the settings.
    """
    services, questions = config.services, {"failover_program_check": ""}
    if NFS_UNIT in services.units:
        questions["failover_nfs_check"] = "\n".join(services.mount_points)
    # The check needs all layers at once. If they do not fit, the doctor and the forecast remain.
    if services.layers and len(parts := arguments(_storage_only(services))) == 1:
        questions["failover_layer_check"] = parts[0]
    # The owner of a failover answers for its address, so only a new address has to be free.
    known = {
        x.partition("/")[0] for one in cluster.failovers for x in one.config.services.addresses
    }
    if new := [one for one in services.addresses if one.partition("/")[0] not in known]:
        questions["failover_address_check"] = _json(_only_addresses(services, new))

    async def ask(voter: Voter) -> list[str]:
        found: list[str] = []
        for method, argument in questions.items():
            # `problems` reports a node that is down, and an older daemon may lack the method.
            with suppress(MdclusterError):
                if voter.node:
                    found += await calls.call(voter.node, method, argument, _CHECK_TIMEOUT_S)
        return found

    voters = candidates_of(cluster, config)
    return merged(voters, await asyncio.gather(*map(ask, voters)))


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
        for argument in arguments(services):
            found += await calls.call(voter.node, "failover_check", argument, _CHECK_TIMEOUT_S)
    except MdclusterError as error:
        found.append(f"not checked: {error}")
    return found


def arguments(services: Services) -> list[str]:
    """Return the services without their guests as JSON: in one text if that fits into a remote
    call, or else in one text for each volume, layer, mount, address and unit."""
    services = replace(services, guests=())  # They have a check of their own.
    if len((whole := _json(services)).encode()) <= STR_MAX_BYTES:
        return [whole]
    bare = (Volume(services.volumes[0].array),)
    arrays = tuple(Volume(volume.array) for volume in services.volumes)
    return [
        *(_json(Services((volume,))) for volume in services.volumes),
        *(_json(Services(arrays, layers=(layer,))) for layer in services.layers),
        *(_json(Services(bare, mapped=(one,))) for one in services.mapped),
        *(_json(Services(arrays, array_parts=(one,))) for one in services.array_parts),
        *(_json(_only_bind(services, one)) for one in services.binds),
        *(_json(_only_addresses(services, [one])) for one in services.addresses),
        *(_json(Services(bare, units=(unit,))) for unit in services.units),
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


def _json(services: Services) -> str:
    """Return the services as compact JSON, without the fields that are empty as by default."""
    fields = {key: value for key, value in to_json(services).items() if value}
    return json.dumps(fields, ensure_ascii=False, separators=(",", ":"))
