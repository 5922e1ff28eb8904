"""`mdcinspect verify`: consistency checks of all metadata on each member.

The checks cover checksums, the order of commits, superblocks against headers and commits, the
bounds of bitmap slots, overlapping regions, and duplicate roles and UUIDs.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from mdcluster.metadata import bitmap, checks, native
from mdcluster.metadata.bitmap import HEAD_BYTES
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import DamagedError, ForeignError, MetadataError, Where
from mdcluster.metadata.layout import AREA_OFFSET_BYTES, HEADER_BYTES, HEADER_COPIES
from mdcluster.metadata.scan import ArrayMembers, Member, Scan
from mdcluster.metadata.superblock import (
    FEATURE_BITMAP,
    FEATURE_REPLACEMENT,
    ROLE_MAX,
    SECTOR,
    SUPER_OFFSET_BYTES,
    Superblock,
    md_uuid,
)
from mdcluster.tools.inspection import commits
from mdcluster.tools.inspection.bitmaps import read_slots
from mdcluster.tools.inspection.quorum import read_nonce
from mdcluster.tools.inspection.report import (
    Report,
    Section,
    absent_data,
    absent_lines,
    array_title,
    what_it_is,
)
from mdcluster.tools.inspection.standing import Absent, Standing, standing

PARTS: Final = ("device", "superblock", "area", "rings", "bitmaps", "places", "array")
_AREA_HEADER_END: Final = AREA_OFFSET_BYTES + HEADER_COPIES * HEADER_BYTES


@dataclass(slots=True)
class Findings:
    """One member's problems, grouped by `PARTS`. `looked` holds the parts that were checked."""

    path: str
    looked: set[str] = field(default_factory=set)
    by_part: dict[str, list[MetadataError]] = field(default_factory=dict)

    def add(self, part: str, problems: Iterator[MetadataError] | list[MetadataError]) -> None:
        self.looked.add(part)
        self.by_part.setdefault(part, []).extend(problems)

    def count(self, part: str) -> int | None:
        """Return the number of problems in `part`, or None if that part was not checked."""
        return len(self.by_part.get(part, ())) if part in self.looked else None

    @property
    def problems(self) -> list[MetadataError]:
        return [problem for part in PARTS for problem in self.by_part.get(part, ())]


def verify(found: Scan) -> Report:
    """Report all problems, with a table of the checked parts of each member."""
    report = Report()
    for member in found.others:
        findings = _read_findings(member)
        report.problems += findings.problems
        report.sections.append(Section(f"{member.path}: {what_it_is(member)}"))
        report.data.append(_data(None, [findings]))
    for array in found.arrays:
        _verify_array(array, report)
    report.problems += _namesakes(found)
    return report


def _verify_array(array: ArrayMembers, report: Report) -> None:
    newest, judged = commits.newest_commit(array), standing(array)
    members = {member.path: _member_findings(member) for member in array.all_members}
    for one in members.values():
        one.add("array", [])
    for problem in _array_problems(array, judged):
        members[problem.where.path].add("array", [problem])
    found = list(members.values())
    columns = ("MEMBER", *(part.upper() for part in PARTS))
    rows = tuple((one.path, *(_cell(one.count(part)) for part in PARTS)) for one in found)
    lines = (*_summary(newest), *absent_lines(judged.absent))
    report.sections.append(Section(array_title(array), lines, columns, rows))
    report.problems += [problem for one in found for problem in one.problems]
    report.data.append(_data(array, found, newest, judged.absent))


def _cell(count: int | None) -> str:
    return {None: "-", 0: "ok"}.get(count, f"{count} problem(s)")


def _summary(newest: commits.Commit | None) -> Iterator[str]:
    if newest is not None:
        yield f"  newest commit: (term, seq) = {newest.record.at}, on {newest.where}"


def _data(
    array: ArrayMembers | None,
    found: list[Findings],
    newest: commits.Commit | None = None,
    absent: tuple[Absent, ...] = (),
) -> dict[str, object]:
    record = newest.record if newest is not None else None
    return {
        "array_uuid": md_uuid(array.set_uuid) if array is not None else None,
        "newest": None if record is None else {"term": record.term, "seq": record.seq},
        "members": [
            {"device": one.path, "findings": {part: one.count(part) for part in PARTS}}
            for one in found
        ],
        "absent": absent_data(absent),
    }


# --- checks of a single member --------------------------------------------------------


def _read_findings(member: Member) -> Findings:
    """Return the problems that the scan already found while reading the member."""
    findings = Findings(member.path)
    findings.add("device", [])
    if member.superblock is not None:
        findings.add("superblock", [])
    if member.header is not None:
        findings.add("area", [])
        findings.add("rings", [])
    for problem in member.all_problems:
        findings.add(_part_of(problem), [problem])
    return findings


def _part_of(problem: MetadataError) -> str:
    at = problem.where.offset_bytes
    if at is None:
        return "device"
    if at == SUPER_OFFSET_BYTES:
        return "superblock"
    return "area" if at < _AREA_HEADER_END else "rings"


def _member_findings(member: Member) -> Findings:
    findings = _read_findings(member)
    one, header = member.superblock, member.header
    if one is None:  # The scan has reported this, and most other checks need the superblock.
        if header is not None:
            findings.add("rings", commits.unreadable(commits.commits_of(member)))
        return findings
    findings.add("superblock", checks.bounds(one, member.path))
    beside: list[MetadataError] = []
    head = _bitmap_head(member, beside)
    places = checks.regions(one, header, head)
    findings.add("device", beside)
    findings.add("device", _bad_blocks(member, one))
    if head is not None:
        findings.add("bitmaps", checks.internal_bitmap(one, head, member.path))
    findings.add("places", checks.overlaps(places, member.size_bytes, member.path))
    if header is None:
        return findings
    nonce: list[MetadataError] = []
    read_nonce(member, nonce)
    findings.add("area", nonce)
    findings.add("area", checks.area_agrees(one, header, member.path))
    findings.add("area", checks.node_table(header, member.path))
    findings.add("rings", commits.unreadable(commits.commits_of(member)))
    if not findings.count("rings"):  # A damaged ring would already explain a missing commit.
        findings.add("rings", commits.without_commit(member))
    findings.add("superblock", commits.behind_rings(member))
    findings.add("bitmaps", _slot_problems(member))
    return findings


def _bitmap_head(member: Member, problems: list[MetadataError]) -> native.BitmapHead | None:
    one = member.superblock
    if one is None or not one.feature_map & FEATURE_BITMAP:
        return None
    at = SUPER_OFFSET_BYTES + one.bitmap_offset * SECTOR
    if not 0 <= at <= member.size_bytes - HEAD_BYTES:
        return None
    try:
        with DeviceReader(member.path) as device:
            return native.decode_bitmap_head(device.read(at, HEAD_BYTES))
    except MetadataError as exc:
        problems.append(exc)
        return None


def _bad_blocks(member: Member, one: Superblock) -> Iterator[MetadataError]:
    """Report a non-empty md bad block log."""
    try:
        with DeviceReader(member.path) as device:
            extents = native.bad_extents(device, one)
    except MetadataError as exc:
        yield exc
        return
    if sectors := sum(length for _, length in extents or ()):
        where = Where(member.path, SUPER_OFFSET_BYTES + one.bblog_offset_sectors * SECTOR)
        text = f"its bad block log lists {sectors} sectors, which are not read"
        yield DamagedError(where, text, "mdadm --examine-badblocks lists them; replace the device")


def _slot_problems(member: Member) -> list[MetadataError]:
    """Report unreadable slots and bits beyond the last chunk. Bits in free slots are harmless."""
    header = member.header
    assert header is not None
    problems: list[MetadataError] = []
    chunks = bitmap.chunk_count(header.covered_sectors, header.bitmap_chunk_sectors)
    for slot in read_slots(member, header, problems):
        beyond = bitmap.count(slot.bits) - bitmap.count(slot.bits, chunks)
        if beyond:
            where = Where(member.path, header.area.slot_offset_bytes(slot.index))
            text = f"bitmap slot {slot.index} has {beyond} bits set beyond its {chunks} chunks"
            problems.append(
                DamagedError(where, text, "the bitmap is damaged, or the array has shrunk")
            )
    return problems


# --- checks across an array's members -------------------------------------------------


def _array_problems(array: ArrayMembers, judged: Standing) -> Iterator[MetadataError]:
    yield from array.problems
    yield from judged.problems
    yield from _twice(array)
    yield from _same_events(array)
    yield from commits.forks([one for m in array.all_members for one in commits.commits_of(m)])
    yield from commits.unlike_commit(array)


def _twice(array: ArrayMembers) -> Iterator[MetadataError]:
    """Report current members that share a device number, or a role without being a replacement."""
    numbers: dict[int, str] = {}
    roles: dict[int, Member] = {}
    for member in array.usable:
        one = member.superblock
        assert one is not None
        where = Where(member.path, SUPER_OFFSET_BYTES)
        if (other := numbers.setdefault(one.dev_number, member.path)) != member.path:
            text = f"device number {one.dev_number} is also used by {other}"
            yield ForeignError(where, text, "one of them was copied from the other")
        if one.role > ROLE_MAX or (first := roles.setdefault(one.role, member)) is member:
            continue
        assert first.superblock is not None
        if not (one.feature_map | first.superblock.feature_map) & FEATURE_REPLACEMENT:
            text = f"role {one.role} is also used by {first.path}, and neither is a replacement"
            yield ForeignError(where, text, "only one of them has its data up to date")


def _same_events(array: ArrayMembers) -> Iterator[MetadataError]:
    """Report superblocks of the same commit that disagree on array-wide fields."""
    first: dict[int, Member] = {}
    for member in array.members:
        one = member.superblock
        if one is None or not one.guarded:
            continue
        other = first.setdefault(one.events, member)
        assert other.superblock is not None
        names = ("set_name", "resync_offset_sectors", "dev_roles")
        differing = [n for n in names if getattr(one, n) != getattr(other.superblock, n)]
        if differing:
            yield DamagedError(
                Where(member.path, SUPER_OFFSET_BYTES),
                f"same commit {(one.term, one.seq)} as {other.path}, but a different "
                f"{', '.join(differing)}",
                "the next commit replaces both",
            )


def _namesakes(found: Scan) -> Iterator[MetadataError]:
    """Report arrays that share a name but not a UUID, usually leftovers of an older array."""
    first: dict[str, ArrayMembers] = {}
    for array in found.arrays:
        one = array.freshest.superblock
        if one is None or not one.set_name:
            continue
        other = first.setdefault(one.set_name, array)
        if other is not array:
            yield ForeignError(
                Where(array.freshest.path, SUPER_OFFSET_BYTES),
                f"array {one.set_name!r} is {md_uuid(array.set_uuid)} here and "
                f"{md_uuid(other.set_uuid)} on {other.freshest.path}",
                "they are two arrays; the older one's members may be wiped",
            )
