"""Marks, by which a node shows other nodes the disk that it uses as a member. All calls block.

A node writes its mark to the block of its leave record, which is unused until its daemon exits.
Only that node writes there, so no write gate applies. A clone that is older than the mark lacks it.
"""

import struct
from collections.abc import Callable
from typing import Final, NamedTuple

from mdcluster.core.model.ids import ArrayId, DeviceId, NodeId
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.members.leave_records import RECORDS_OFFSET_BYTES
from mdcluster.metadata.device import DeviceReader, DeviceWriter
from mdcluster.metadata.layout import MAX_NODES
from mdcluster.metadata.superblock import BLOCK

_MAGIC: Final = b"MDCLMARK"
_FORMAT: Final = struct.Struct("<8sQQ")


class MarkRequest(NamedTuple):
    array: ArrayId
    device: DeviceId


class Mark(NamedTuple):
    block: int  # the index of the node's leave record
    series: int  # random for each start of the daemon
    number: int  # rises with each mark

    @property
    def offset_bytes(self) -> int:
        return RECORDS_OFFSET_BYTES + self.block * BLOCK


def users_of(seen: DeviceScan) -> list[NodeId]:
    """Return the nodes that ran the array when this disk got its last commit."""
    nodes = seen.header.nodes if seen.header else ()
    return [NodeId(str(one.node_uuid)) for one in nodes if one.bitmap_slot is not None]


def write_mark(
    seen: DeviceScan, me: NodeId, series: int, number: int, check: Callable[[], None]
) -> Mark | None:
    """Return None if the disk has no block for this node, or a nonce that the mark would spoil."""
    nodes = seen.header.nodes if seen.header else ()
    block = next((one.voter_index for one in nodes if str(one.node_uuid) == me), None)
    if block is None or block >= MAX_NODES or seen.is_claimed:
        return None
    mark = Mark(block, series, number)
    with DeviceWriter(seen.path, check, bypass_udev=True) as writer:
        writer.write(mark.offset_bytes, _FORMAT.pack(_MAGIC, series, number).ljust(BLOCK, b"\0"))
    return mark


def shows_mark(path: str, mark: Mark) -> bool:
    """A later mark of the same series counts too, since several nodes may ask at once."""
    with DeviceReader(path) as reader:
        magic, series, number = _FORMAT.unpack_from(reader.read(mark.offset_bytes, BLOCK))
    return bool((magic, series) == (_MAGIC, mark.series) and number >= mark.number)
