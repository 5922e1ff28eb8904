"""`mdcinspect bitmap`: dirty chunks per member and bitmap slot, and their union.

A member has up to 64 slots of 1 MiB, which are read one at a time to limit memory use. A running
array updates its slots constantly, so a slot that changes between two reads is marked "changing".
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Final

from mdcluster.core.rules.geometry import redundant
from mdcluster.metadata import bitmap
from mdcluster.metadata.cluster_area import Header
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import DeviceError, MetadataError
from mdcluster.metadata.scan import ArrayMembers, Member, Scan
from mdcluster.metadata.slot import bits_of
from mdcluster.metadata.superblock import md_uuid
from mdcluster.texts import printable
from mdcluster.tools.inspection.commits import Commit
from mdcluster.tools.inspection.report import Report, Section, array_title, no_area
from mdcluster.tools.inspection.standing import Standing, problems_of, standing

EXTENTS_PRINTED: Final = 16
EXTENTS_MAX: Final = 1024
"""Extents listed per slot in `--json`. An alternating bit pattern would produce millions."""


@dataclass(frozen=True, slots=True)
class Slot:
    """The content of one bitmap slot. `steady` means that two consecutive reads were equal."""

    index: int
    bits: bytes
    steady: bool = True


def bitmaps(found: Scan) -> Report:
    """Report the dirty chunks of each member's slots, and their union over the in-sync members."""
    report = Report(problems=problems_of(found))
    for array in found.arrays:
        _array_bitmaps(array, report)
    return report


def perhaps_unequal(array: ArrayMembers, judged: Standing, problems: list[MetadataError]) -> str:
    """Describe how many chunks may differ although the commits say "in sync", or return "".

    If all hosts crash at once, only their bitmaps show the crash, and these look like the bitmaps
    of running hosts. Without redundancy, the bits only mark chunks that a failed member lacks.
    """
    top, names = array.freshest.superblock, _names_of(array, judged)
    if names is None or top is None or not top.guarded:
        return ""
    state = judged.newest.array if judged.newest is not None else None
    if state is not None and not redundant(state):
        return ""
    merged, found = b"", len(problems)
    for member in array.all_members:
        if member.header is not None and judged.verdicts[member.path].in_sync:
            slots = read_slots(member, member.header, problems, names.uses)
            merged = bitmap.union((merged, *(slot.bits for slot in slots)))
    dirty, complete = bitmap.count(merged, _chunks(names.header)), len(problems) == found
    if complete and not dirty:
        return ""
    return _perhaps_more(f"if no host runs it, {dirty} chunks may differ", complete=complete)


def _array_bitmaps(array: ArrayMembers, report: Report) -> None:
    judged = standing(array)
    rows: list[tuple[str, ...]] = []
    data: list[dict[str, object]] = []
    merged, complete = b"", True
    names = _names_of(array, judged)
    for member in array.all_members:
        counts = judged.verdicts[member.path].in_sync
        if (header := member.header) is None or names is None:
            report.sections += no_area(member)
            complete = complete and not counts
            continue
        found = len(report.problems)
        for slot in read_slots(member, header, report.problems):
            if counts and names.uses(slot.index):
                merged = bitmap.union((merged, slot.bits))
            rows.append(_row(member.path, slot, header, names))
            data.append(_data(member.path, slot, header, names))
        complete = complete and not (counts and len(report.problems) > found)
    if names is None:
        return
    header = names.header
    columns = ("MEMBER", "SLOT", "NODE", "DIRTY CHUNKS", "DIRTY SECTORS [LO, HI)")
    lines = (_union_line(merged, header, complete=complete),)
    report.sections.append(Section(array_title(array), lines, columns, tuple(rows)))
    report.data.append(
        {
            "array_uuid": md_uuid(array.set_uuid),
            "chunk_sectors": header.bitmap_chunk_sectors,
            "covered_sectors": header.covered_sectors,
            "slots": data,
            "union": _dirty(merged, header) | {"complete": complete},
        }
    )


class _Names:
    """The owners of the bitmap slots, from the newest commit or else the newest node table."""

    def __init__(self, header: Header, newest: Commit | None) -> None:
        self.header = header
        self._state = newest.array if newest is not None else None

    def uses(self, slot: int) -> bool:
        """Return whether the slot's bits count. A slot that the commit does not list is ignored."""
        return self._state is None or any(one.index == slot for one in self._state.slots)

    def of(self, slot: int) -> str:
        """Return the name of the slot's owner, or "-" if the slot is free."""
        nodes = self.header.nodes
        if self._state is None:
            names = [node.name for node in nodes if node.bitmap_slot == slot]
            return printable(",".join(names)) or "-"
        owner = next((one for one in self._state.slots if one.index == slot), None)
        if owner is None:
            return "-"
        names = [node.name for node in nodes if str(node.node_uuid) == owner.life.node]
        name = names[0] if names else str(owner.life.node)
        return printable(f"{name}, ended" if owner.dirty else name)


def _names_of(array: ArrayMembers, judged: Standing) -> _Names | None:
    """Return the slot owners, or None if no member has a cluster area."""
    headers = [member.header for member in array.all_members if member.header is not None]
    if not headers:
        return None
    return _Names(max(headers, key=lambda one: one.generation), judged.newest)


def read_slots(
    member: Member,
    header: Header,
    problems: list[MetadataError],
    wanted: Callable[[int], bool] = lambda _: True,
) -> Iterator[Slot]:
    """Yield the slots that have an owner or a set bit. Read errors are appended to `problems`."""
    owned = {node.bitmap_slot for node in header.nodes}
    area = header.area
    try:
        with DeviceReader(member.path) as device:
            for index in filter(wanted, range(area.slot_count)):
                slot = _read_slot(device, area.slot_offset_bytes(index), area.slot_bytes, problems)
                if slot is not None and (index in owned or any(slot[0])):
                    yield Slot(index, slot[1], slot[0] == slot[1])
    except MetadataError as exc:
        problems.append(exc)


def _read_slot(
    device: DeviceReader, at_bytes: int, size_bytes: int, problems: list[MetadataError]
) -> tuple[bytes, bytes] | None:
    """Return two consecutive reads of a slot, or None on an error. An empty slot is read once."""
    try:
        bits = bits_of(device.read(at_bytes, size_bytes))
        return bits, bits_of(device.read(at_bytes, size_bytes)) if any(bits) else bits
    except DeviceError as exc:
        problems.append(exc)
        return None


def _chunks(header: Header) -> int:
    return bitmap.chunk_count(header.covered_sectors, header.bitmap_chunk_sectors)


def _extents(bits: bytes, header: Header, limit: int) -> list[tuple[int, int]]:
    found = bitmap.sector_extents(bits, header.covered_sectors, header.bitmap_chunk_sectors)
    return list(islice(found, limit))


def _dirty(bits: bytes, header: Header) -> dict[str, object]:
    return {
        "dirty_chunks": bitmap.count(bits, _chunks(header)),
        "extents": bitmap.extent_count(bits, _chunks(header)),
        "extents_sectors": [list(one) for one in _extents(bits, header, EXTENTS_MAX)],
    }


def _row(path: str, slot: Slot, header: Header, names: _Names) -> tuple[str, ...]:
    shown = _extents(slot.bits, header, EXTENTS_PRINTED)
    text = " ".join(f"[{lo}, {hi})" for lo, hi in shown)
    more = bitmap.extent_count(slot.bits, _chunks(header)) - len(shown)
    if more:
        text += f" and {more} more"
    dirty = f"{bitmap.count(slot.bits, _chunks(header))} of {_chunks(header)}"
    if not slot.steady:
        dirty += ", changing"
    return path, str(slot.index), names.of(slot.index), dirty, text or "-"


def _data(path: str, slot: Slot, header: Header, names: _Names) -> dict[str, object]:
    owner = {"device": path, "slot": slot.index, "node": names.of(slot.index)}
    return owner | {"steady": slot.steady} | _dirty(slot.bits, header)


def _union_line(merged: bytes, header: Header, *, complete: bool) -> str:
    dirty = bitmap.count(merged, _chunks(header))
    size_kib = header.bitmap_chunk_sectors // 2
    text = f"  {dirty} of {_chunks(header)} chunks of {size_kib} KiB dirty on members in sync"
    return _perhaps_more(text, complete=complete)


def _perhaps_more(text: str, *, complete: bool) -> str:
    return text if complete else f"{text}, and perhaps more: not all of their bitmaps can be read"
