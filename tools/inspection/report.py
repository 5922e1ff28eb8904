"""A report of mdcinspect: sections for people, data for `--json`, problems for its exit code."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from mdcluster.metadata.errors import MetadataError
from mdcluster.metadata.scan import ArrayMembers, Member
from mdcluster.metadata.superblock import md_uuid
from mdcluster.tools.inspection.standing import CUT_SHORT, Absent


@dataclass(frozen=True, slots=True)
class Section:
    """A title with lines of text below it, then a table if it has columns.

    Whoever prints it escapes what a terminal would act on.
    """

    title: str
    lines: tuple[str, ...] = ()
    columns: tuple[str, ...] = ()
    rows: tuple[tuple[str, ...], ...] = ()


@dataclass(slots=True)
class Report:
    """Filled by one view."""

    sections: list[Section] = field(default_factory=list)
    data: list[dict[str, object]] = field(default_factory=list)
    problems: list[MetadataError] = field(default_factory=list)
    witnesses: list[dict[str, object]] = field(default_factory=list)


def array_title(array: ArrayMembers) -> str:
    """`Array UUID NAME:`, the name as the freshest member has it."""
    superblock = array.freshest.superblock
    name = superblock.set_name if superblock else ""
    return f"Array {md_uuid(array.set_uuid)} {name}".rstrip() + ":"


def what_it_is(member: Member) -> str:
    """A device that is among the members of no array here."""
    if member.array_uuid is None:
        return "not a member of an array"
    uuid = md_uuid(member.array_uuid)
    if member.cut_short is not None:
        return f"a member of array {uuid}, {CUT_SHORT}"
    return f"a member of array {uuid} according to its cluster area; its superblock cannot be read"


def number_or(value: int | None, none: str = "-") -> str:
    return none if value is None else str(value)


def absent_lines(members: Iterable[Absent]) -> Iterator[str]:
    """Members that were not given."""
    for one in members:
        role = f"role {one.role}" if one.role >= 0 else "no role"
        if one.device is None:
            yield f"  not given, or not readable: {role}; it may be newer"
        else:
            yield (
                f"  not given: {role}, device {one.device} ({one.state}); it may hold a newer "
                "commit"
            )


def absent_data(members: Iterable[Absent]) -> list[dict[str, object]]:
    """The same for `--json`."""
    return [{"device_uuid": m.device, "role": m.role, "state": m.state} for m in members]


def no_area(member: Member) -> list[Section]:
    """Of a sound member of a plain array, which has nothing of a cluster."""
    if member.superblock is None or member.superblock.guarded:
        return []  # a problem says why
    return [Section(f"{member.path}: a member of a plain md array, without a cluster area")]
