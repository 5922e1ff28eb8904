"""The changes for `--grow --size`, based on the disks' current sizes. This module does no I/O."""

from collections.abc import Collection, Iterable
from dataclasses import replace

from mdcluster.control.verbs import GrowArgs
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import SetBitmap, SetSize
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.rules.bitmaps import CHUNK_MAX_SECTORS
from mdcluster.core.rules.data_loss import shrink_refusal
from mdcluster.core.rules.geometry import bitmap_pages_needed
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.metadata.layout import component_sectors
from mdcluster.metadata.superblock import SECTOR
from mdcluster.requests.acceptance import require_acceptance


def resize(
    args: GrowArgs, state: ArrayState, scans: Iterable[DeviceScan]
) -> tuple[SetBitmap | SetSize, ...]:
    """Build the resize. If the bitmap slots are too small, first switch to larger bitmap chunks."""
    rooms = _room_sectors(state, scans)
    size = _new_size(args, state, min(rooms.values()))
    # If a small spare or faulty member alone prevents growth, let the writer's refusal name it.
    if size == state.size_sectors:
        size = _new_size(args, state, min(rooms[m.device] for m in state.members if m.role >= 0))
    require_acceptance(shrink_refusal(state, size), state, args.accept_risk)
    small = (m for m in state.members if m.data_size_sectors < size <= rooms[m.device])
    grown = tuple((m.device, rooms[m.device]) for m in small)
    change = SetSize(state.uuid, size, grown)
    wanted = replace(state, size_sectors=size)
    while size > state.size_sectors and bitmap_pages_needed(wanted) > state.slot_pages:
        wanted = replace(wanted, bitmap_chunk_sectors=2 * wanted.bitmap_chunk_sectors)
    chunk = wanted.bitmap_chunk_sectors
    # With no bitmap (after an interrupted `--grow`) or no fitting chunk size, the writer decides.
    if not (state.writes_bitmap and state.bitmap_chunk_sectors < chunk <= CHUNK_MAX_SECTORS):
        return (change,)
    return SetBitmap(state.uuid, False), SetBitmap(state.uuid, True, chunk), change


def unused_room_warning(state: ArrayState, scans: Collection[DeviceScan]) -> str:
    """Name the members that keep `--size=max` from using the others' room, or return ''."""
    rooms, paths = _room_sectors(state, scans), {seen.device: seen.path for seen in scans}
    sizes = {
        paths.get(m.device, m.device): component_sectors(rooms[m.device], state.chunk_sectors)
        for m in state.members
        if m.role >= 0
    }
    largest = max(sizes.values())
    small = [f"{path} has room for {size // 2}K" for path, size in sizes.items() if size < largest]
    if not small:
        return ""
    return (
        f"{', '.join(small)}; to use the {largest // 2}K of the largest member, enlarge each "
        "smaller one and rescan it on every host"
    )


def _room_sectors(state: ArrayState, scans: Iterable[DeviceScan]) -> dict[DeviceId, int]:
    disks = {seen.device: seen.size_bytes // SECTOR for seen in scans}
    return {
        m.device: max(m.data_size_sectors, disks.get(m.device, 0) - m.data_offset_sectors)
        for m in state.members
    }


def _new_size(args: GrowArgs, state: ArrayState, room_sectors: int) -> int:
    """Round the size down to whole chunks, as mdadm does. `--size=max` never shrinks the array."""
    if args.size_sectors is not None:
        rounding = state.chunk_sectors or 8
        return args.size_sectors // rounding * rounding
    return max(component_sectors(room_sectors, state.chunk_sectors), state.size_sectors)
