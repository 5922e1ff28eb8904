"""`mdcinspect copies`: every member's copy of a range of array sectors."""

import hashlib
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ranges import Range
from mdcluster.core.rules.geometry import visible_array_sectors
from mdcluster.md.raid import Piece, geometry_of
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import MetadataError
from mdcluster.metadata.scan import ScanResult
from mdcluster.metadata.superblock import SECTOR
from mdcluster.tools.inspection.extract import ExtractError, state_and_member_paths
from mdcluster.tools.inspection.report import InspectionReport, Section

RANGE_MAX_SECTORS: Final = 16 * 2048
LINE_BYTES: Final = 16
DIFFERING_LINES_MAX: Final = 8


class _Copy(NamedTuple):
    number: int  # the member's number, as in `mdcadm --detail`
    path: str
    offset_bytes: int  # from the start of the member
    data: bytes


def show_copies(found: ScanResult, sectors: str, folder: str | None) -> InspectionReport:
    """Report the copies of the range `sectors`, and write each to a new file in `folder`."""
    state, paths = state_and_member_paths(found)
    report = InspectionReport()
    for piece in geometry_of(state).pieces(*_parse_range(sectors, visible_array_sectors(state))):
        copies = list(_read_copies(state, paths, piece, report.problems))
        entries = [
            {
                "member": one.path,
                "number": one.number,
                "offset_bytes": one.offset_bytes,
                "sha256": hashlib.sha256(one.data).hexdigest(),
                "file": folder and _write(folder, f"{piece.lo_sectors}.{one.number}", one.data),
            }
            for one in copies
        ]
        span = {"start_sectors": piece.lo_sectors, "length_sectors": piece.length_sectors}
        report.json_items.append({"name": state.name, **span, "copies": entries})
        columns: tuple[str, ...] = ("MEMBER", "NUMBER", "OFFSET", "SHA-256")
        if folder:
            columns += ("FILE",)
        cells = (x | {"sha256": str(x["sha256"])[:16]} for x in entries)
        rows = tuple(tuple(map(str, x.values()))[: len(columns)] for x in cells)
        title = f"Sectors {piece.lo_sectors}-{piece.hi_sectors - 1} of {state.name}:"
        report.sections.append(Section(title, (), columns, rows))
        if lines := tuple(_differing_lines(piece.lo_sectors * SECTOR, copies)):
            columns = ("ARRAY BYTE", "MEMBER", "DATA")
            report.sections.append(Section("  first differences:", (), columns, lines))
    return report


def _parse_range(text: str, size_sectors: int) -> Range:
    match = re.fullmatch(r"([0-9]{1,19})(?:-([0-9]{1,19}))?", text.strip())
    if match is None:
        raise ExtractError(f"invalid sectors: {text}; expected FIRST-LAST, as --detail lists them")
    lo, hi = int(match[1]), int(match[2] or match[1]) + 1
    if not lo < hi <= size_sectors:
        raise ExtractError(f"sectors {text} are no range within 0-{size_sectors - 1}")
    if hi - lo > RANGE_MAX_SECTORS:
        raise ExtractError(f"{hi - lo} sectors are too many; name at most {RANGE_MAX_SECTORS}")
    return lo, hi


def _read_copies(
    state: ArrayState, paths: Mapping[str, str], piece: Piece, problems: list[MetadataError]
) -> Iterator[_Copy]:
    offsets = {copy.role: copy.offset_sectors for copy in piece.copies}
    for member in (m for m in state.in_sync if m.role in offsets and m.device in paths):
        path = paths[member.device]
        at_bytes = (member.data_offset_sectors + offsets[member.role]) * SECTOR
        try:
            with DeviceReader(path) as reader:
                data = reader.read(at_bytes, piece.length_sectors * SECTOR)
        except MetadataError as error:
            problems.append(error)
        else:
            yield _Copy(member.number, path, at_bytes, data)


def _differing_lines(start_bytes: int, copies: Sequence[_Copy]) -> Iterator[tuple[str, ...]]:
    if len({one.data for one in copies}) < 2:
        return
    lines = (slice(at, at + LINE_BYTES) for at in range(0, len(copies[0].data), LINE_BYTES))
    differing = (line for line in lines if len({one.data[line] for one in copies}) > 1)
    for line in islice(differing, DIFFERING_LINES_MAX):
        for one in copies:
            yield str(start_bytes + line.start), one.path, one.data[line].hex(" ")


def _write(folder: str, name: str, data: bytes) -> str:
    target = Path(folder, name)
    try:
        target.parent.mkdir(mode=0o700, exist_ok=True)
        with os.fdopen(os.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.write(data)
    except OSError as error:
        raise ExtractError(f"cannot write {target}: {error.strerror}; name a new folder") from None
    return str(target)
