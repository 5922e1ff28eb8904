"""`mdcinspect bitmap`: dirty chunks per member and bitmap slot, and their union.

A member has up to 64 slots of 1 MiB, which are read one at a time to limit memory use. A running
array updates its slots constantly, so a slot that changes between two reads is marked "changing".
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Final

from mdcluster.core.rules.geometry import has_redundancy
from mdcluster.formatting import printable
from mdcluster.metadata import bitmap
from mdcluster.metadata.bitmap_slot import strip_header
from mdcluster.metadata.cluster_area import AreaHeader
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import DeviceError, MetadataError
from mdcluster.metadata.scan import ArrayMembers, ScannedDevice, ScanResult
from mdcluster.metadata.superblock import md_uuid
from mdcluster.tools.inspection.commits import RingCommit
from mdcluster.tools.inspection.report import (
    InspectionReport,
    Section,
    array_title,
    plain_member_note,
)
from mdcluster.tools.inspection.verdicts import ArrayVerdicts, judge_members, problems_of

TEXT_EXTENTS_MAX: Final = 16
JSON_EXTENTS_MAX: Final = 1024
"""The most extents that `--json` lists per bitmap slot. Alternating bits would give millions."""


@dataclass(frozen=True, slots=True)
class SlotBits:
    index: int
    bits: bytes
    stable: bool = True  # Two consecutive reads of the slot were equal.


def bitmap_report(found: ScanResult) -> InspectionReport:
    report = InspectionReport(problems=problems_of(found))
    for array in found.arrays:
        _report_array(array, report)
    return report


def describe_possible_mismatch(
    array: ArrayMembers, judged: ArrayVerdicts, problems: list[MetadataError]
) -> str:
    """Describe how many chunks may differ between in-sync members, or return "" if none can.

    If all hosts crash at once, no commit records the crash, so only dirty bitmap bits reveal it.
    An array without redundancy gives "", as its bits only mark chunks that a failed member lacks.
    """
    top, owners = array.freshest.superblock, _slot_owners(array, judged)
    if owners is None or top is None or not top.has_guard_bit:
        return ""
    state = judged.newest.array if judged.newest is not None else None
    if state is not None and not has_redundancy(state):
        return ""
    merged, found = b"", len(problems)
    for device in array.all_members:
        if device.header is not None and judged.verdicts[device.path].in_sync:
            slots = read_slots(device, device.header, problems, owners.is_in_use)
            merged = bitmap.union((merged, *(slot.bits for slot in slots)))
    dirty, complete = (
        bitmap.count_set_bits(merged, _chunk_count(owners.header)),
        len(problems) == found,
    )
    if complete and not dirty:
        return ""
    return _note_if_incomplete(f"if no host runs it, {dirty} chunks may differ", complete=complete)


def _report_array(array: ArrayMembers, report: InspectionReport) -> None:
    judged = judge_members(array)
    rows: list[tuple[str, ...]] = []
    data: list[dict[str, object]] = []
    merged, complete = b"", True
    owners = _slot_owners(array, judged)
    for device in array.all_members:
        counts = judged.verdicts[device.path].in_sync
        if (header := device.header) is None or owners is None:
            report.sections += plain_member_note(device)
            complete = complete and not counts
            continue
        found = len(report.problems)
        for slot in read_slots(device, header, report.problems):
            if counts and owners.is_in_use(slot.index):
                merged = bitmap.union((merged, slot.bits))
            rows.append(_slot_row(device.path, slot, header, owners))
            data.append(_slot_json(device.path, slot, header, owners))
        complete = complete and not (counts and len(report.problems) > found)
    if owners is None:
        return
    header = owners.header
    columns = ("MEMBER", "SLOT", "NODE", "DIRTY CHUNKS", "DIRTY SECTORS [LO, HI)")
    lines = (_merged_bitmap_summary(merged, header, complete=complete),)
    report.sections.append(Section(array_title(array), lines, columns, tuple(rows)))
    report.json_items.append(
        {
            "array_uuid": md_uuid(array.set_uuid),
            "chunk_sectors": header.bitmap_chunk_sectors,
            "covered_sectors": header.bitmap_covered_sectors,
            "slots": data,
            "union": _dirty_chunks_json(merged, header) | {"complete": complete},
        }
    )


class _SlotOwners:
    """The owner of each bitmap slot, from the newest commit or else the cluster area's header."""

    def __init__(self, header: AreaHeader, newest: RingCommit | None) -> None:
        self.header = header
        self._state = newest.array if newest is not None else None

    def is_in_use(self, slot: int) -> bool:
        """Return whether the newest commit assigns this bitmap slot; True without a commit."""
        return self._state is None or any(one.index == slot for one in self._state.slots)

    def owner_name(self, slot: int) -> str:
        nodes = self.header.nodes
        if self._state is None:
            names = [node.name for node in nodes if node.bitmap_slot == slot]
            return printable(",".join(names)) or "-"
        owner = next((one for one in self._state.slots if one.index == slot), None)
        if owner is None:
            return "-"
        names = [node.name for node in nodes if str(node.node_uuid) == owner.incarnation.node]
        name = names[0] if names else str(owner.incarnation.node)
        return printable(f"{name}, ended" if owner.dirty else name)


def _slot_owners(array: ArrayMembers, judged: ArrayVerdicts) -> _SlotOwners | None:
    headers = [device.header for device in array.all_members if device.header is not None]
    if not headers:
        return None
    return _SlotOwners(max(headers, key=lambda one: one.generation), judged.newest)


def read_slots(
    scanned_device: ScannedDevice,
    header: AreaHeader,
    problems: list[MetadataError],
    wanted: Callable[[int], bool] = lambda _: True,
) -> Iterator[SlotBits]:
    """Yield the bitmap slots that have an owner or a set bit. Append read errors to `problems`."""
    owned = {node.bitmap_slot for node in header.nodes}
    area = header.area
    try:
        with DeviceReader(scanned_device.path) as device:
            for index in filter(wanted, range(area.slot_count)):
                slot = _read_slot(device, area.slot_offset_bytes(index), area.slot_bytes, problems)
                if slot is not None and (index in owned or any(slot[0])):
                    yield SlotBits(index, slot[1], slot[0] == slot[1])
    except MetadataError as exc:
        problems.append(exc)


def _read_slot(
    device: DeviceReader, at_bytes: int, size_bytes: int, problems: list[MetadataError]
) -> tuple[bytes, bytes] | None:
    """Read a bitmap slot twice (once if it is empty). Return both reads, or None on an error."""
    try:
        bits = strip_header(device.read(at_bytes, size_bytes))
        return bits, strip_header(device.read(at_bytes, size_bytes)) if any(bits) else bits
    except DeviceError as exc:
        problems.append(exc)
        return None


def _chunk_count(header: AreaHeader) -> int:
    return bitmap.chunk_count(header.bitmap_covered_sectors, header.bitmap_chunk_sectors)


def _extents(bits: bytes, header: AreaHeader, limit: int) -> list[tuple[int, int]]:
    found = bitmap.sector_extents(bits, header.bitmap_covered_sectors, header.bitmap_chunk_sectors)
    return list(islice(found, limit))


def _dirty_chunks_json(bits: bytes, header: AreaHeader) -> dict[str, object]:
    return {
        "dirty_chunks": bitmap.count_set_bits(bits, _chunk_count(header)),
        "extents": bitmap.extent_count(bits, _chunk_count(header)),
        "extents_sectors": [list(one) for one in _extents(bits, header, JSON_EXTENTS_MAX)],
    }


def _slot_row(
    path: str, slot: SlotBits, header: AreaHeader, owners: _SlotOwners
) -> tuple[str, ...]:
    shown = _extents(slot.bits, header, TEXT_EXTENTS_MAX)
    text = " ".join(f"[{lo}, {hi})" for lo, hi in shown)
    if more := bitmap.extent_count(slot.bits, _chunk_count(header)) - len(shown):
        text += f" and {more} more"
    dirty = f"{bitmap.count_set_bits(slot.bits, _chunk_count(header))} of {_chunk_count(header)}"
    if not slot.stable:
        dirty += ", changing"
    return path, str(slot.index), owners.owner_name(slot.index), dirty, text or "-"


def _slot_json(
    path: str, slot: SlotBits, header: AreaHeader, owners: _SlotOwners
) -> dict[str, object]:
    owner = {"device": path, "slot": slot.index, "node": owners.owner_name(slot.index)}
    return owner | {"steady": slot.stable} | _dirty_chunks_json(slot.bits, header)


def _merged_bitmap_summary(merged: bytes, header: AreaHeader, *, complete: bool) -> str:
    dirty = bitmap.count_set_bits(merged, _chunk_count(header))
    size_kib = header.bitmap_chunk_sectors // 2
    text = f"  {dirty} of {_chunk_count(header)} chunks of {size_kib} KiB dirty on members in sync"
    return _note_if_incomplete(text, complete=complete)


def _note_if_incomplete(text: str, *, complete: bool) -> str:
    return text if complete else f"{text}, and perhaps more: not all of their bitmaps can be read"
