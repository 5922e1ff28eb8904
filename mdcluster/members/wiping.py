"""Erasure of other software's signatures from a disk that becomes a member. Calls block.

Firmware may restore a GPT from its backup at the end of the disk, and so overwrite the superblock.
Signatures that could be part of the array's data are never erased. A partition table is never such
data, because libblkid accepts a GPT header only at the disk sector that the header names.
"""

from collections.abc import Sequence
from contextlib import suppress

from mdcluster.core.model.array import ArrayState, Member, MemberState
from mdcluster.members.discovery.signatures import Signature, describe_contents, find_signatures
from mdcluster.members.nonce_format import NONCE_OFFSET_BYTES
from mdcluster.members.slots import area_layout
from mdcluster.members.verification import VerifiedMember
from mdcluster.metadata.device import DeviceReader, DeviceWriter
from mdcluster.metadata.superblock import SECTOR, SUPER_OFFSET_BYTES


def wipe_after_cluster_area(
    state: ArrayState, member: Member, proof: VerifiedMember, gated: DeviceWriter
) -> bool:
    """Erase signatures after the cluster area. Return whether any remain at the disk's start.

    The caller wipes the start as it writes the superblock, as doing so now would void the nonce.
    """
    found: Sequence[Signature] = ()
    with suppress(OSError):  # If probing fails, go on: the user has agreed to lose the disk's data.
        found = find_signatures(gated.path)
    has_md = any(one.offset_bytes == SUPER_OFFSET_BYTES for one in found)
    was_member = has_md or proof.header is not None
    data_bytes = range(
        member.data_offset_sectors * SECTOR,
        (member.data_offset_sectors + state.used_sectors) * SECTOR,
    )
    with DeviceReader(gated.path) as reader:
        for one in found:
            is_data = member.state is MemberState.IN_SYNC and one.offset_bytes in data_bytes
            unwanted = one.is_partition_table or not (was_member or is_data)
            if unwanted and one.offset_bytes >= area_layout(state).end_bytes:
                _wipe(one, reader, gated)
        return any(one.is_partition_table for one in found) or (
            not was_member and bool(describe_contents(reader))
        )


def zeroed_start_with_superblock(superblock: bytes) -> bytes:
    return (bytes(SUPER_OFFSET_BYTES) + superblock).ljust(NONCE_OFFSET_BYTES, b"\0")


def _wipe(signature: Signature, reader: DeviceReader, gated: DeviceWriter) -> None:
    unit_bytes = reader.block_bytes
    within = signature.offset_bytes % unit_bytes
    start_bytes = signature.offset_bytes - within
    block = bytearray(reader.read(start_bytes, min(unit_bytes, reader.size_bytes - start_bytes)))
    magic = slice(within, within + signature.length_bytes)
    block[magic] = bytes(len(block[magic]))
    gated.write_sectors(start_bytes, bytes(block))
