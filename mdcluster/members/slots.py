"""Locating, importing and zeroing bitmap slots, with blocking I/O.

All members of an array have the same cluster area layout. It follows from the committed state
alone, so no member has to be read to find a slot.
"""

from collections.abc import Callable
from contextlib import suppress

from mdcluster.core.model.array import ArrayState, Member
from mdcluster.core.rules.adoption import ADOPTED_BITMAP_SLOT
from mdcluster.core.rules.geometry import array_size_sectors
from mdcluster.members.errors import MembersError
from mdcluster.members.superblocks import require_uuid
from mdcluster.members.verification import verify_member
from mdcluster.metadata import md_cluster_bitmaps
from mdcluster.metadata.device import DeviceReader, DeviceWriter
from mdcluster.metadata.errors import DeviceError, MetadataError
from mdcluster.metadata.layout import AreaLayout, area_for_slots
from mdcluster.metadata.superblock import BLOCK, SECTOR, Superblock


def area_layout(state: ArrayState) -> AreaLayout:
    """Return the layout of the members' cluster area. Raise MembersError if it does not fit."""
    data_start_bytes = min(m.data_offset_sectors for m in state.members) * SECTOR
    try:
        area = area_for_slots(state.slot_count, state.slot_pages * BLOCK)
    except MetadataError as error:
        raise MembersError(f"array {state.name}: {error}") from None
    if area.end_bytes > data_start_bytes:
        raise MembersError(
            f"array {state.name}: no room for the cluster area before the data at byte "
            f"{data_start_bytes}"
        )
    return area


def slot_offset_sectors(state: ArrayState, index: int) -> int:
    """Return the member sector where bitmap slot `index` starts, or raise MembersError."""
    area = area_layout(state)
    if not 0 <= index < area.slot_count:
        raise MembersError(
            f"array {state.name}: bitmap slot {index} does not exist, its members have "
            f"{area.slot_count}"
        )
    return area.slot_offset_bytes(index) // SECTOR


def import_md_cluster_bitmaps(
    path: str, state: ArrayState, member: Member, superblock: Superblock, gated: DeviceWriter
) -> None:
    """Copy the dirty bits of an adopted kernel md-cluster array to `ADOPTED_BITMAP_SLOT`.

    Call this before replacing the superblock, so that the next writer can redo an unfinished copy.
    """
    if ADOPTED_BITMAP_SLOT not in state.slots or not md_cluster_bitmaps.is_clustered(superblock):
        return
    if member not in state.in_sync:
        return  # A spare's bitmap is meaningless, because mdadm fills it with ones.
    with DeviceReader(path) as reader:
        extents = md_cluster_bitmaps.dirty_extents(reader, superblock)
    area, size_sectors = area_layout(state), array_size_sectors(state)
    bits = md_cluster_bitmaps.bitmap_from_extents(
        extents, size_sectors, state.bitmap_chunk_sectors, area.slot_bytes
    )
    gated.write(area.slot_offset_bytes(ADOPTED_BITMAP_SLOT.index), bits)


def zero_slot(
    path: str, state: ArrayState, member: Member, index: int, check: Callable[[], None]
) -> None:
    """Durably zero a bitmap slot on one member, or raise WrongDeviceError or MetadataError."""
    verify_member(path, require_uuid(state.uuid, "array"), require_uuid(member.device, "device"))
    area = area_layout(state)
    at_bytes = slot_offset_sectors(state, index) * SECTOR
    slot = at_bytes, area.slot_bytes
    with DeviceReader(path, [slot]) as reader, suppress(DeviceError):  # Unreadable is not zero.
        if reader.read(*slot) == bytes(area.slot_bytes):
            return
    with DeviceWriter(path, check, bypass_udev=True) as writer:
        writer.write(at_bytes, bytes(area.slot_bytes))
