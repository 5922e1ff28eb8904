"""`mdcinspect extract`: copying a cluster array's data from its members to a new image file."""

import os
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from dataclasses import replace
from typing import Final

from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.rules.copies import survivors
from mdcluster.core.rules.copies.reads import demotions
from mdcluster.core.rules.copies.records import Copies
from mdcluster.core.rules.geometry import survives_without, visible_array_sectors
from mdcluster.core.rules.sync.bad_sectors import format_ranges, unreadable_ranges
from mdcluster.errors import MdclusterError
from mdcluster.md.raid import geometry_of
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import DeviceLocation, MetadataError
from mdcluster.metadata.scan import ScanResult
from mdcluster.metadata.superblock import SECTOR
from mdcluster.tools.inspection.report import InspectionReport, Section
from mdcluster.tools.inspection.verdicts import judge_members

COPY_STEP_SECTORS: Final = 8192


class ExtractError(MdclusterError):
    """The array's data could not be copied out. `mdcinspect extract` leaves no image file."""


class UnreadableSectorsError(MetadataError):
    """The image file was written, but lacks sectors that no member could supply."""

    kind = "unreadable-sectors"


def extract(found: ScanResult, output: str) -> InspectionReport:
    """Copy the array's data to the new file `output`. On failure, remove the file and raise."""
    state, paths, stand_ins = _best_copies(found)
    size_bytes = visible_array_sectors(state) * SECTOR
    try:
        image = os.fdopen(os.open(output, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb")
    except OSError as error:
        raise ExtractError(f"cannot create {output}: {error.strerror}; name a new file") from None
    try:
        with image:
            for offset_bytes, data in _read_array(state, paths):
                if data != bytes(len(data)):  # Skip zeros to keep the image sparse.
                    image.seek(offset_bytes)
                    image.write(data)
            image.truncate(size_bytes)
            image.flush()
            os.fsync(image.fileno())
    except BaseException as error:
        os.unlink(output)
        if isinstance(error, OSError):
            raise ExtractError(f"cannot write {output}: {error.strerror}") from None
        raise
    members = sorted(paths.values())
    text = f"copied {size_bytes} bytes of {state.name} from {', '.join(members)} to {output}"
    text += "".join(f"; {path} {survivors.STAND_IN_WARNING}" for path in stand_ins)
    entry = {"name": state.name, "members": members, "output": output, "size_bytes": size_bytes}
    report = InspectionReport(sections=[Section(text)], json_items=[entry])
    if unreadable := unreadable_ranges(state):
        what = f"sectors {format_ranges(unreadable)} were unreadable in the array"
        advice = "they hold filler, not data: restore the files that use them from a backup"
        report.problems.append(UnreadableSectorsError(DeviceLocation(output), what, advice))
    return report


def state_and_member_paths(found: ScanResult) -> tuple[ArrayState, dict[str, str]]:
    """Return the newest committed state, and the paths of its in-sync members by device UUID."""
    return _best_copies(found, may_stand_in=False)[:2]


def _best_copies(
    found: ScanResult, *, may_stand_in: bool = True
) -> tuple[ArrayState, dict[str, str], list[str]]:
    """Also return the paths of half re-added members that replace missing ones."""
    for device in found.ungrouped:
        raise ExtractError(str(device.problems[0]) if device.problems else device.path)
    if len(found.arrays) != 1:
        raise ExtractError("these are members of several arrays; name those of one")
    (array,) = found.arrays
    judged = judge_members(array)
    if any(verdict.word == "forked" for verdict in judged.verdicts.values()):
        raise ExtractError("the array is forked; name the members of one half (see compare)")
    state = judged.newest.array if judged.newest else None
    if state is None:
        raise ExtractError("the members hold no readable commit; for a plain array use mdadm")
    paths = {str(m.device_uuid): m.path for m in array.members if judged.verdicts[m.path].in_sync}
    named = {DeviceId(str(m.device_uuid)): m.path for m in array.members}
    stand_ins = survivors.stand_ins(Copies(state), named) if may_stand_in else ()
    for member in (m for m in state.members if m.device in stand_ins):
        state = state.with_member(replace(member, state=MemberState.IN_SYNC))
        paths[member.device] = named[member.device]
    missing = [member.device for member in state.in_sync if member.device not in paths]
    if not survives_without(state, *missing):
        raise ExtractError(f"some data is only on {', '.join(missing)}; name more members")
    return state, paths, [named[device] for device in stand_ins]


def _read_array(state: ArrayState, paths: Mapping[str, str]) -> Iterator[tuple[int, bytes]]:
    """Yield (byte offset, data) from the best available copy."""
    geometry, end = geometry_of(state), visible_array_sectors(state)
    later = demotions(Copies(state))
    by_role = {member.role: later.get(member.device, 0) for member in state.in_sync}
    with ExitStack() as stack:
        sources = {
            m.role: (stack.enter_context(DeviceReader(paths[m.device])), m.data_offset_sectors)
            for m in state.in_sync
            if m.device in paths
        }
        for lo in range(0, end, COPY_STEP_SECTORS):
            for piece in geometry.pieces(lo, min(lo + COPY_STEP_SECTORS, end)):
                available = (copy for copy in piece.copies if copy.role in sources)
                copy = min(available, key=lambda copy: by_role[copy.role])
                reader, start = sources[copy.role]
                at_bytes = (start + copy.offset_sectors) * SECTOR
                yield (
                    piece.lo_sectors * SECTOR,
                    reader.read(at_bytes, piece.length_sectors * SECTOR),
                )
