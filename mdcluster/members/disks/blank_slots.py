"""Finding out whether a bitmap slot has any bit, without the md driver."""

from functools import partial

from mdcluster.core.model.array import ArrayState
from mdcluster.core.rules.copies.records import DiskFinding
from mdcluster.core.rules.geometry import array_size_sectors
from mdcluster.errors import MdclusterError
from mdcluster.members.discovery.device_scan import identity_of
from mdcluster.members.disks.access import DiskAccess
from mdcluster.members.foreign_writes import ExpectedMetadata, expected_metadata, judge_metadata
from mdcluster.members.slots import area_layout
from mdcluster.metadata.bitmap_slot import strip_header
from mdcluster.metadata.device import DeviceReader


async def is_slot_blank(disks: DiskAccess, state: ArrayState, index: int) -> bool:
    """Return True only if every in-sync member that md has open is intact, and has no bit."""
    opened, version = disks.in_use_by(state.uuid), disks.version_on_members(state.uuid)
    for member in state.in_sync:
        if (path := disks.registry.path_of(member.device)) is None:
            return False
        expected = expected_metadata(state, member, version, opened.get(member.device))
        read = partial(_is_blank_on, path, expected, state, index)
        try:
            if not await disks.workers.run(path, disks.timing.probe_deadline_ms, read):
                return False
        except MdclusterError:
            return False
    return True


def _is_blank_on(path: str, expected: ExpectedMetadata, state: ArrayState, index: int) -> bool:
    area = area_layout(state)
    with DeviceReader(path) as reader:
        bits = strip_header(reader.read(area.slot_offset_bytes(index), area.slot_bytes))
    # md may fill the rest of a bitmap's last page with ones.
    chunks = -(-array_size_sectors(state) // state.bitmap_chunk_sectors)
    if int.from_bytes(bits, "little") & ((1 << chunks) - 1):
        return False
    # The slot would also be blank on a clone, or on a disk that was erased.
    return (
        identity_of(path) == expected.identity
        and judge_metadata(path, expected) is DiskFinding.INTACT
    )
