"""`mdcinspect compare`: how an array's members differ, and which of them have current data."""

from typing import Final

from mdcluster.metadata import examine
from mdcluster.metadata.errors import DeviceLocation, ForeignError
from mdcluster.metadata.scan import ArrayMembers, ScannedDevice, ScanResult
from mdcluster.metadata.superblock import SUPER_OFFSET_BYTES, md_uuid
from mdcluster.tools.inspection.report import (
    InspectionReport,
    Section,
    absent_member_lines,
    absent_members_json,
    array_title,
)
from mdcluster.tools.inspection.verdicts import (
    ArrayVerdicts,
    MemberVerdict,
    judge_members,
    problems_of,
)

_PER_MEMBER_FIELDS: Final = frozenset(
    {"device_uuid", "device_number", "device_role", "role", "checksum"}
)
"""Superblock fields that are expected to differ between members."""


def compare(found: ScanResult) -> InspectionReport:
    """Report how members differ and which are current. Members of two arrays are a problem."""
    report = InspectionReport(problems=problems_of(found))
    for array in found.arrays:
        judged, differing = judge_members(array), differences(array)
        report.sections.append(_verdict_section(array, judged))
        report.sections.append(_difference_section(array, differing))
        report.json_items.append(_array_json(array, judged, differing))
    for array in found.arrays[1:]:
        first = found.arrays[0]
        location = DeviceLocation(array.freshest.path, SUPER_OFFSET_BYTES)
        uuid, other = md_uuid(array.set_uuid), md_uuid(first.set_uuid)
        text = f"member of array {uuid}, but {first.freshest.path} is a member of {other}"
        report.problems.append(
            ForeignError(location, text, "only members of the same array can be compared")
        )
    return report


def differences(array: ArrayMembers) -> dict[str, list[object]]:
    """Map each metadata field in which the members differ to its values, one per member."""
    facts = [_comparable_fields(device) for device in array.members]
    names = dict.fromkeys(name for one in facts for name in one)
    table = {name: [one.get(name) for one in facts] for name in names}
    return {name: row for name, row in table.items() if any(value != row[0] for value in row)}


def _comparable_fields(device: ScannedDevice) -> dict[str, object]:
    assert device.superblock is not None
    facts = examine.as_dict(device.superblock)
    facts = {name: value for name, value in facts.items() if name not in _PER_MEMBER_FIELDS}
    header = device.header
    if header is not None:
        facts |= {
            "area.cluster_uuid": str(header.cluster_uuid),
            "area.cluster_name": header.cluster_name.encode("utf-8", "replace").decode(),
            "area.generation": header.generation,
            "area.size_bytes": header.area.size_bytes,
            "area.bitmap_chunk_sectors": header.bitmap_chunk_sectors,
            "area.covered_sectors": header.bitmap_covered_sectors,
            "area.nodes": [node.name.encode("utf-8", "replace").decode() for node in header.nodes],
        }
    if device.superblock.has_guard_bit:
        facts["newest_commit"] = list(device.newest_version)
    return facts | {"device_size_bytes": device.size_bytes}


def _verdict_section(array: ArrayMembers, judged: ArrayVerdicts) -> Section:
    lines = (f"  {judged.rule}", *absent_member_lines(judged.absent))
    rows = []
    for device in array.all_members:
        one, verdict = device.display_superblock, judged.verdicts[device.path]
        facts = (examine.device_role(one), str(one.events)) if one is not None else ("-", "-")
        at = (
            str(device.newest_version) if device.newest_version != (0, 0) and device.header else "-"
        )
        rows.append((device.path, *facts, at, verdict.word, verdict.why))
    columns = ("MEMBER", "ROLE", "EVENTS", "NEWEST COMMIT", "VERDICT", "WHY")
    return Section(array_title(array), lines, columns, tuple(rows))


def _difference_section(array: ArrayMembers, differing: dict[str, list[object]]) -> Section:
    if not differing:
        return Section("  nothing else differs in superblocks and cluster areas")
    columns = ("FIELD", *(device.path for device in array.members))
    rows = tuple(
        (name, *("-" if value is None else str(value) for value in values))
        for name, values in differing.items()
    )
    return Section("  differences:", (), columns, rows)


def _array_json(
    array: ArrayMembers, judged: ArrayVerdicts, differing: dict[str, list[object]]
) -> dict[str, object]:
    return {
        "array_uuid": md_uuid(array.set_uuid),
        "rule": "events" if judged.newest is None else "commits",
        "rule_text": judged.rule,
        "members": [_member_json(one, judged.verdicts[one.path]) for one in array.all_members],
        "absent": absent_members_json(judged.absent),
        "differences": [
            {
                "field": name,
                "values": [
                    {"device": device.path, "value": value}
                    for device, value in zip(array.members, values, strict=True)
                ],
            }
            for name, values in differing.items()
        ],
    }


def _member_json(scanned_device: ScannedDevice, verdict: MemberVerdict) -> dict[str, object]:
    one, device = scanned_device.display_superblock, scanned_device.device_uuid
    assert device is not None
    term, seq = scanned_device.newest_version
    return {
        "device": scanned_device.path,
        "device_uuid": md_uuid(device),
        "device_role": None if one is None else examine.device_role(one),
        "events": None if one is None else one.events,
        "newest": {"term": term, "seq": seq},
        **verdict._asdict(),
    }
