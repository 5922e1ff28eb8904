"""Leave records: blocks on the members by which a node reports that it has stopped an array.

Each voter alone writes its own block, so no write gate applies. Claiming a disk erases all records,
since a released or forked array restarts its `join_epoch` count and old records could match again.
"""

import struct
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Final

from mdcluster.core.model.array import ArrayState, LeaveRecord
from mdcluster.core.model.ids import DeviceId, Incarnation
from mdcluster.errors import MdclusterError
from mdcluster.members.nonce_format import NONCE_OFFSET_BYTES
from mdcluster.members.superblocks import require_uuid
from mdcluster.members.verification import verify_member
from mdcluster.metadata.cluster_area import digest
from mdcluster.metadata.device import DeviceReader, DeviceWriter
from mdcluster.metadata.layout import MAX_NODES
from mdcluster.metadata.superblock import BLOCK
from mdcluster.scheduling.scheduler import Urgency
from mdcluster.scheduling.workers import Workers

RECORDS_OFFSET_BYTES: Final = NONCE_OFFSET_BYTES - MAX_NODES * BLOCK
DEADLINE_MS: Final = 2000
_MAGIC: Final = b"MDCLLEFT"
_VERSION: Final = 1
_RECORD_FORMAT: Final = struct.Struct("<8sI?3x16s16s16sQ")


def encode_record(record: LeaveRecord) -> bytes:
    ids = (
        require_uuid(record.array, "array").bytes,
        require_uuid(record.incarnation.node, "node").bytes,
    )
    incarnation = digest(record.incarnation.boot_id.encode())
    head = _RECORD_FORMAT.pack(_MAGIC, _VERSION, record.clean, *ids, incarnation, record.join_epoch)
    return (head + digest(head)).ljust(BLOCK, b"\0")


def _offset_bytes(path: str, device: DeviceId, record: LeaveRecord) -> int | None:
    """Return the offset of this node's record, or None if the disk cannot hold one now."""
    proof = verify_member(path, require_uuid(record.array, "array"), require_uuid(device, "device"))
    if proof.header is None or proof.has_nonce or not proof.is_cluster_member:
        return None
    node = require_uuid(record.incarnation.node, "node")
    index = next((one.voter_index for one in proof.header.nodes if one.node_uuid == node), None)
    return None if index is None or index >= MAX_NODES else RECORDS_OFFSET_BYTES + index * BLOCK


def write_record(path: str, device: DeviceId, record: LeaveRecord) -> bool:
    """Write the record with blocking I/O. Return False if the disk has no block for this node."""
    if (offset_bytes := _offset_bytes(path, device, record)) is None:
        return False
    with DeviceWriter(path, lambda: None) as writer:
        writer.write(offset_bytes, encode_record(record))
    return True


def read_record(
    path: str, device: DeviceId, state: ArrayState, incarnation: Incarnation
) -> LeaveRecord | None:
    """Return proof that the incarnation has stopped the array since it last joined, or None."""
    slot = state.slot_of(incarnation)
    wanted = [
        LeaveRecord(state.uuid, incarnation, slot.join_epoch if slot else 0, x)
        for x in (True, False)
    ]
    if (offset_bytes := _offset_bytes(path, device, wanted[0])) is None:
        return None
    with DeviceReader(path) as reader:
        block = reader.read(offset_bytes, BLOCK)
    return next((record for record in wanted if encode_record(record) == block), None)


class LeaveRecordStore:
    """I/O of `LeaveRecord`s in separate threads, so that a hung member cannot delay a failover."""

    def __init__(self, path_of: Callable[[DeviceId], str | None]) -> None:
        self._path_of = path_of
        self._workers = Workers(urgency=Urgency.WRITES)

    async def write(self, state: ArrayState, record: LeaveRecord) -> bool:
        """Write the record to all in-sync members, and return whether any write succeeded."""
        written = False
        for device, path in self._paths(state):
            with suppress(MdclusterError):
                call = partial(write_record, path, device, record)
                written |= await self._workers.run(path, DEADLINE_MS, call)
        return written

    async def read(
        self, states: Iterable[ArrayState], incarnation: Incarnation
    ) -> tuple[LeaveRecord, ...]:
        """Read the incarnation's leave record for each array that it ran, until one is missing."""
        found = []
        for state in (state for state in states if incarnation in state.running):
            if (record := await self._read_one(state, incarnation)) is None:
                break  # The node must be fenced anyway.
            found.append(record)
        return tuple(found)

    async def _read_one(self, state: ArrayState, incarnation: Incarnation) -> LeaveRecord | None:
        for device, path in self._paths(state):
            with suppress(MdclusterError):
                call = partial(read_record, path, device, state, incarnation)
                if record := await self._workers.run(path, DEADLINE_MS, call):
                    return record
        return None

    def _paths(self, state: ArrayState) -> list[tuple[DeviceId, str]]:
        return [(m.device, path) for m in state.in_sync if (path := self._path_of(m.device))]
