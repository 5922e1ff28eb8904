"""`mdcinspect verify`: consistency checks of all metadata on each member.

The checks cover checksums, the order of commits, superblocks against headers and commits, the
bounds of bitmap slots, overlapping regions, and duplicate roles and UUIDs.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from mdcluster.formatting import plural
from mdcluster.metadata import bitmap, checks, plain_md
from mdcluster.metadata import superblock as sb
from mdcluster.metadata.bitmap import BITMAP_HEADER_BYTES
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import DamagedError, DeviceLocation, ForeignError, MetadataError
from mdcluster.metadata.layout import AREA_OFFSET_BYTES, HEADER_BYTES, HEADER_COPIES
from mdcluster.metadata.scan import ArrayMembers, ScannedDevice, ScanResult
from mdcluster.tools.inspection import commits
from mdcluster.tools.inspection.bitmaps import read_slots
from mdcluster.tools.inspection.report import (
    InspectionReport,
    Section,
    absent_member_lines,
    absent_members_json,
    array_title,
    describe_ungrouped_device,
)
from mdcluster.tools.inspection.verdicts import AbsentMember, ArrayVerdicts, judge_members
from mdcluster.tools.inspection.voters import read_nonce

METADATA_PARTS: Final = ("device", "superblock", "area", "rings", "bitmaps", "places", "array")
_AREA_HEADER_END: Final = AREA_OFFSET_BYTES + HEADER_COPIES * HEADER_BYTES


@dataclass(slots=True)
class MemberProblems:
    """One member's problems, grouped by the part of its metadata (a name in `METADATA_PARTS`)."""

    path: str
    checked_parts: set[str] = field(default_factory=set)
    by_part: dict[str, list[MetadataError]] = field(default_factory=dict)

    def add(self, part: str, problems: Iterator[MetadataError] | list[MetadataError]) -> None:
        self.checked_parts.add(part)
        self.by_part.setdefault(part, []).extend(problems)

    def count(self, part: str) -> int | None:
        """Return the number of problems in `part`, or None if that part was not checked."""
        return len(self.by_part.get(part, ())) if part in self.checked_parts else None

    @property
    def problems(self) -> list[MetadataError]:
        return [problem for part in METADATA_PARTS for problem in self.by_part.get(part, ())]


def verify(found: ScanResult) -> InspectionReport:
    report = InspectionReport()
    for device in found.ungrouped:
        findings = _scan_findings(device)
        report.problems += findings.problems
        report.sections.append(Section(f"{device.path}: {describe_ungrouped_device(device)}"))
        report.json_items.append(_array_json(None, [findings]))
    for array in found.arrays:
        _verify_array(array, report)
    report.problems += _duplicate_names(found)
    return report


def _verify_array(array: ArrayMembers, report: InspectionReport) -> None:
    newest, judged = commits.newest_commit(array), judge_members(array)
    members = {device.path: _member_findings(device) for device in array.all_members}
    for one in members.values():
        one.add("array", [])
    for problem in _array_problems(array, judged):
        members[problem.location.path].add("array", [problem])
    found = list(members.values())
    columns = ("MEMBER", *(part.upper() for part in METADATA_PARTS))
    rows = tuple(
        (one.path, *(_count_cell(one.count(part)) for part in METADATA_PARTS)) for one in found
    )
    lines = (*_newest_commit_line(newest), *absent_member_lines(judged.absent))
    report.sections.append(Section(array_title(array), lines, columns, rows))
    report.problems += [problem for one in found for problem in one.problems]
    report.json_items.append(_array_json(array, found, newest, judged.absent))


def _count_cell(count: int | None) -> str:
    return {None: "-", 0: "ok"}.get(count, plural(count or 0, "problem"))


def _newest_commit_line(newest: commits.RingCommit | None) -> Iterator[str]:
    if newest is not None:
        yield f"  newest commit: (term, seq) = {newest.record.version}, on {newest.where}"


def _array_json(
    array: ArrayMembers | None,
    found: list[MemberProblems],
    newest: commits.RingCommit | None = None,
    absent: tuple[AbsentMember, ...] = (),
) -> dict[str, object]:
    record = newest.record if newest is not None else None
    return {
        "array_uuid": sb.md_uuid(array.set_uuid) if array is not None else None,
        "newest": None if record is None else {"term": record.term, "seq": record.seq},
        "members": [
            {"device": one.path, "findings": {part: one.count(part) for part in METADATA_PARTS}}
            for one in found
        ],
        "absent": absent_members_json(absent),
    }


def _scan_findings(device: ScannedDevice) -> MemberProblems:
    findings = MemberProblems(device.path)
    findings.add("device", [])
    if device.superblock is not None:
        findings.add("superblock", [])
    if device.header is not None:
        findings.add("area", [])
        findings.add("rings", [])
    for problem in device.all_problems:
        findings.add(_metadata_part_of(problem), [problem])
    return findings


def _metadata_part_of(problem: MetadataError) -> str:
    at = problem.location.offset_bytes
    if at is None:
        return "device"
    if at == sb.SUPER_OFFSET_BYTES:
        return "superblock"
    return "area" if at < _AREA_HEADER_END else "rings"


def _member_findings(device: ScannedDevice) -> MemberProblems:
    findings = _scan_findings(device)
    one, header = device.superblock, device.header
    if one is None:  # The scan has reported this, and most other checks need the superblock.
        if header is not None:
            findings.add("rings", commits.check_commit_states(commits.commits_of(device)))
        return findings
    findings.add("superblock", checks.check_bounds(one, device.path))
    read_errors: list[MetadataError] = []
    head = _read_bitmap_header(device, read_errors)
    regions = checks.regions(one, header, head)
    findings.add("device", read_errors)
    findings.add("device", _bad_blocks(device, one))
    if head is not None:
        findings.add("bitmaps", checks.check_internal_bitmap(one, head, device.path))
    findings.add("places", checks.check_overlaps(regions, device.size_bytes, device.path))
    if header is None:
        return findings
    nonce: list[MetadataError] = []
    read_nonce(device, nonce)
    findings.add("area", nonce)
    findings.add("area", checks.check_area_matches_superblock(one, header, device.path))
    findings.add("area", checks.check_node_table(header, device.path))
    findings.add("rings", commits.check_commit_states(commits.commits_of(device)))
    if not findings.count("rings"):  # Skip this for a damaged ring, which may have lost commits.
        findings.add("rings", commits.check_superblock_ahead(device))
    findings.add("superblock", commits.check_superblock_behind(device))
    findings.add("bitmaps", _slot_problems(device))
    return findings


def _read_bitmap_header(
    scanned_device: ScannedDevice, problems: list[MetadataError]
) -> plain_md.BitmapHeader | None:
    one = scanned_device.superblock
    if one is None or not one.feature_map & sb.FEATURE_BITMAP:
        return None
    at = sb.SUPER_OFFSET_BYTES + one.bitmap_offset * sb.SECTOR
    if not 0 <= at <= scanned_device.size_bytes - BITMAP_HEADER_BYTES:
        return None
    try:
        with DeviceReader(scanned_device.path) as device:
            return plain_md.decode_bitmap_header(device.read(at, BITMAP_HEADER_BYTES))
    except MetadataError as exc:
        problems.append(exc)
        return None


def _bad_blocks(scanned_device: ScannedDevice, one: sb.Superblock) -> Iterator[MetadataError]:
    try:
        with DeviceReader(scanned_device.path) as device:
            extents = plain_md.bad_extents(device, one)
    except MetadataError as exc:
        yield exc
        return
    if sectors := sum(length for _, length in extents or ()):
        location = DeviceLocation(
            scanned_device.path, sb.SUPER_OFFSET_BYTES + one.bblog_offset_sectors * sb.SECTOR
        )
        text = f"its bad block log lists {sectors} sectors, which are not read"
        yield DamagedError(
            location, text, "mdadm --examine-badblocks lists them; replace the device"
        )


def _slot_problems(device: ScannedDevice) -> list[MetadataError]:
    """Report unreadable bitmaps and bits past the last chunk. Bits in free slots are harmless."""
    header = device.header
    assert header is not None
    problems: list[MetadataError] = []
    chunks = bitmap.chunk_count(header.bitmap_covered_sectors, header.bitmap_chunk_sectors)
    for slot in read_slots(device, header, problems):
        if beyond := bitmap.count_set_bits(slot.bits) - bitmap.count_set_bits(slot.bits, chunks):
            location = DeviceLocation(device.path, header.area.slot_offset_bytes(slot.index))
            text = f"bitmap slot {slot.index} has {beyond} bits set beyond its {chunks} chunks"
            problems.append(
                DamagedError(location, text, "the bitmap is damaged, or the array has shrunk")
            )
    return problems


def _array_problems(array: ArrayMembers, judged: ArrayVerdicts) -> Iterator[MetadataError]:
    yield from array.problems
    yield from judged.problems
    yield from _duplicate_roles(array)
    yield from _superblock_disagreements(array)
    yield from commits.check_conflicts(
        [one for m in array.all_members for one in commits.commits_of(m)]
    )
    yield from commits.check_superblocks_match(array)


def _duplicate_roles(array: ArrayMembers) -> Iterator[MetadataError]:
    """Report current members that share a device number, or a role without being a replacement."""
    numbers: dict[int, str] = {}
    roles: dict[int, ScannedDevice] = {}
    for device in array.usable:
        one = device.superblock
        assert one is not None
        location = DeviceLocation(device.path, sb.SUPER_OFFSET_BYTES)
        if (other := numbers.setdefault(one.dev_number, device.path)) != device.path:
            text = f"device number {one.dev_number} is also used by {other}"
            yield ForeignError(location, text, "one of them was copied from the other")
        if one.role > sb.ROLE_MAX or (first := roles.setdefault(one.role, device)) is device:
            continue
        assert first.superblock is not None
        if not (one.feature_map | first.superblock.feature_map) & sb.FEATURE_REPLACEMENT:
            text = f"role {one.role} is also used by {first.path}, and neither is a replacement"
            yield ForeignError(location, text, "only one of them has its data up to date")


def _superblock_disagreements(array: ArrayMembers) -> Iterator[MetadataError]:
    first: dict[int, ScannedDevice] = {}
    for device in array.members:
        one = device.superblock
        if one is None or not one.has_guard_bit:
            continue
        other = first.setdefault(one.events, device)
        assert other.superblock is not None
        names = ("set_name", "resync_offset_sectors", "dev_roles")
        differing = [n for n in names if getattr(one, n) != getattr(other.superblock, n)]
        if differing:
            yield DamagedError(
                DeviceLocation(device.path, sb.SUPER_OFFSET_BYTES),
                f"same commit {(one.term, one.seq)} as {other.path}, but a different "
                f"{', '.join(differing)}",
                "the next commit replaces both",
            )


def _duplicate_names(found: ScanResult) -> Iterator[MetadataError]:
    """Report arrays that share a name but not a UUID, usually leftovers of an older array."""
    first: dict[str, ArrayMembers] = {}
    for array in found.arrays:
        one = array.freshest.superblock
        if one is None or not one.set_name:
            continue
        other = first.setdefault(one.set_name, array)
        if other is not array:
            yield ForeignError(
                DeviceLocation(array.freshest.path, sb.SUPER_OFFSET_BYTES),
                f"array {one.set_name!r} is {sb.md_uuid(array.set_uuid)} here and "
                f"{sb.md_uuid(other.set_uuid)} on {other.freshest.path}",
                "they are two arrays; the older one's members may be wiped",
            )
