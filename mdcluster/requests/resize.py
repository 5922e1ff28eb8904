"""The changes for `--grow --size`, from the sizes that the disks have now. Pure."""

from collections.abc import Iterable
from dataclasses import replace

from mdcluster.control.verbs import GrowArgs
from mdcluster.core.model import ArrayState, SetBitmap, SetSize
from mdcluster.core.rules.bitmaps import CHUNK_MAX_SECTORS
from mdcluster.core.rules.geometry import pages_needed
from mdcluster.members.look import Look
from mdcluster.metadata.layout import component_sectors
from mdcluster.metadata.superblock import SECTOR


def resize(
    args: GrowArgs, state: ArrayState, looks: Iterable[Look]
) -> tuple[SetBitmap | SetSize, ...]:
    """The bitmap slots cannot grow, so a size beyond their reach gets larger chunks first."""
    disks = {seen.device: seen.size_bytes // SECTOR for seen in looks}
    rooms = {
        m.device: max(m.data_size_sectors, disks.get(m.device, 0) - m.data_offset_sectors)
        for m in state.members
    }
    size = _new_size(args, state, min(rooms.values()))
    if size == state.size_sectors:  # the refusal names a spare or faulty member that is in the way
        size = _new_size(args, state, min(rooms[m.device] for m in state.members if m.role >= 0))
    small = (m for m in state.members if m.data_size_sectors < size <= rooms[m.device])
    grown = tuple((m.device, rooms[m.device]) for m in small)
    change = SetSize(state.uuid, size, grown)
    wanted = replace(state, size_sectors=size)
    while size > state.size_sectors and pages_needed(wanted) > state.slot_pages:
        wanted = replace(wanted, bitmap_chunk_sectors=2 * wanted.bitmap_chunk_sectors)
    chunk = wanted.bitmap_chunk_sectors
    # A missing bitmap may be the work of an interrupted run. The refusal names what restores it.
    if not (state.writes_bitmap and state.bitmap_chunk_sectors < chunk <= CHUNK_MAX_SECTORS):
        return (change,)
    return SetBitmap(state.uuid, False), SetBitmap(state.uuid, True, chunk), change


def _new_size(args: GrowArgs, state: ArrayState, room_sectors: int) -> int:
    """In whole chunks, as mdadm rounds it; the largest is never less than what is used now."""
    if args.size_sectors is not None:
        rounding = state.chunk_sectors or 8
        return args.size_sectors // rounding * rounding
    return max(component_sectors(room_sectors, state.chunk_sectors), state.size_sectors)
