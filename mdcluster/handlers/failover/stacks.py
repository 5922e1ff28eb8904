"""The search for LVM and LUKS on the arrays of a new failover."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from enum import StrEnum
from typing import Final

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.failover import Services
from mdcluster.core.model.ids import NodeId
from mdcluster.core.rules.failover import places
from mdcluster.core.rules.failover.lifecycle import failover_of
from mdcluster.core.rules.geometry import mirror_sets
from mdcluster.errors import MdclusterError
from mdcluster.failover.model.stacks import MOUNT_FIRST, StorageStack
from mdcluster.handlers.node_access import NodeAccess
from mdcluster.metadata.device import DeviceReader
from mdcluster.runtime.calls import FAILOVER_STACK
from mdcluster.status.views import node_names

_TIMEOUT_S: Final = 15.0
_SECTOR_BYTES: Final = 512
_LABEL_SECTORS: Final = 4
"""LVM's label is in one of the first four sectors."""
_ISO_ID_AT: Final = 32769
_HEAD_BYTES: Final = 36 << 10


class ArrayContent(StrEnum):
    """The kinds of content that keep an array from being mounted as a whole."""

    LUKS = "LUKS"
    LVM = "LVM"
    PARTITIONS = "partitions"


def host_of(cluster: ClusterState, states: Sequence[ArrayState]) -> NodeId | None:
    """Return a node on which one of the arrays is active, other than for a sync. Of a failover's
    holders, only the owner has all of its volumes, and takes new guests."""
    active = [one.node for state in states if not state.sync_only for one in state.running]
    failovers = filter(None, (failover_of(cluster, state.uuid) for state in states))
    owners = [node for node in map(places.owner_node, failovers) if node in active]
    return next(iter(owners or active), None)


async def find(node: NodeAccess, states: Sequence[ArrayState]) -> StorageStack:
    """Return the LVM and LUKS layers and the mounts on the arrays, as `host_of` reports them.

    The result is empty if there is no such node. If the node does not answer, the result has only
    the error, as a problem.
    """
    if (host := host_of(node.view_without_waits().cluster, states)) is None:
        return StorageStack()
    arrays, calls = [state.name for state in states], node.runtime.remote_calls
    try:
        found = await calls.call(host, FAILOVER_STACK, arrays, _TIMEOUT_S)
    except MdclusterError as error:
        found = StorageStack(problems=(str(error),))
    name = node_names(node.view_without_waits()).get(host, host)
    problems, inactive, notes = (
        tuple(f"{name}: {text}" for text in texts)
        for texts in (found.problems, found.inactive, found.notes)
    )
    return found._replace(problems=problems, inactive=inactive, notes=notes)


async def unmountable_arrays(node: NodeAccess, services: Services) -> AsyncIterator[str]:
    """Yield a problem for each array that is to be mounted as a whole, but holds LVM, LUKS or a
    partition table. A blank array is not reported."""
    for volume in services.volumes:
        state, point = node.array(volume.array), volume.mount_point
        if point and (kind := await _lowest_layer(node, state)):
            yield f"{state.name} holds {kind}, and no volume of it is on {point}; {MOUNT_FIRST}"


async def unmanaged_layers(node: NodeAccess, services: Services) -> AsyncIterator[str]:
    """Yield a warning for each array that holds LVM or LUKS, but has no mount in `services`.

    Yield nothing if `services` has any layer, even on another array.
    """
    for volume in () if services.layers else services.volumes:
        state = node.array(volume.array)
        if volume.mount_point or any(one.array == volume.array for one in services.array_parts):
            continue
        if (kind := await _lowest_layer(node, state)) in (ArrayContent.LUKS, ArrayContent.LVM):
            yield f"{state.name} holds {kind}, which the failover opens only with --mount=auto"


async def _lowest_layer(node: NodeAccess, state: ArrayState) -> ArrayContent | None:
    # With the embedded driver, the start program decides how to mount an array.
    return layer_name(await _first_sectors(node, state)) if node.driver.outlives_daemon else None


def layer_name(head: bytes) -> ArrayContent | None:
    if head.startswith(b"LUKS\xba\xbe"):
        return ArrayContent.LUKS
    if any(head.startswith(b"LABELONE", at * _SECTOR_BYTES) for at in range(_LABEL_SECTORS)):
        return ArrayContent.LVM
    return ArrayContent.PARTITIONS if _has_partitions(head) else None


def _has_partitions(head: bytes) -> bool:
    """Return whether a device that begins with the bytes `head` has a partition table.

    FAT and NTFS have a table's signature, and an ISO image can have a table, but these count as
    file systems.
    """
    entries = [head[at : at + 16] for at in range(446, 510, 16)]
    is_file_system = head.startswith((b"\xeb", b"\xe9")) or head.startswith(b"CD001", _ISO_ID_AT)
    if not head.startswith(b"\x55\xaa", 510) or is_file_system:
        return False
    return all(one[0] in (0, 0x80) for one in entries) and any(one[4] for one in entries)


async def _first_sectors(node: NodeAccess, state: ArrayState) -> bytes:
    """Return the first 36 KiB of the data area of the member that stores the array's start.

    The array itself is not read, since it may be active on another node, or on none. Return no
    bytes if this node cannot read such a member.
    """
    roles = mirror_sets(state.level, state.layout, state.raid_disks)[0]
    for member in state.in_sync:
        if member.role in roles and (path := node.registry.path_of(member.device)):
            with suppress(MdclusterError, TimeoutError):
                async with asyncio.timeout(_TIMEOUT_S):
                    return await asyncio.to_thread(_read, path, member.data_offset_sectors)
    return b""


def _read(path: str, offset_sectors: int) -> bytes:
    with DeviceReader(path) as device:
        return device.read(offset_sectors * _SECTOR_BYTES, _HEAD_BYTES)
