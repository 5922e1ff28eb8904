"""The report structure of `mdcinspect`, and text that several subcommands share."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from mdcluster.metadata.errors import MetadataError
from mdcluster.metadata.scan import ArrayMembers, ScannedDevice
from mdcluster.metadata.superblock import md_uuid
from mdcluster.tools.inspection.verdicts import TRUNCATED_TEXT, AbsentMember


@dataclass(frozen=True, slots=True)
class Section:
    """A title, lines of text and an optional table. Control characters are escaped on output."""

    title: str
    lines: tuple[str, ...] = ()
    columns: tuple[str, ...] = ()
    rows: tuple[tuple[str, ...], ...] = ()


@dataclass(slots=True)
class InspectionReport:
    sections: list[Section] = field(default_factory=list)  # the text output
    json_items: list[dict[str, object]] = field(default_factory=list)
    problems: list[MetadataError] = field(default_factory=list)  # These decide the exit code.
    witnesses: list[dict[str, object]] = field(default_factory=list)  # JSON for quorum disks


def array_title(array: ArrayMembers) -> str:
    superblock = array.freshest.superblock
    name = superblock.set_name if superblock else ""
    return f"Array {md_uuid(array.set_uuid)} {name}".rstrip() + ":"


def describe_ungrouped_device(device: ScannedDevice) -> str:
    if device.array_uuid is None:
        return "not a member of an array"
    uuid = md_uuid(device.array_uuid)
    if device.truncated_superblock is not None:
        return f"a member of array {uuid}, {TRUNCATED_TEXT}"
    return f"a member of array {uuid} according to its cluster area; its superblock cannot be read"


def format_optional(value: int | None, none: str = "-") -> str:
    return none if value is None else str(value)


def absent_member_lines(members: Iterable[AbsentMember]) -> Iterator[str]:
    for one in members:
        role = f"role {one.role}" if one.role >= 0 else "no role"
        if one.device is None:
            yield f"  not given, or not readable: {role}; it may be newer"
        else:
            yield (
                f"  not given: {role}, device {one.device} ({one.state}); it may hold a newer "
                "commit"
            )


def absent_members_json(members: Iterable[AbsentMember]) -> list[dict[str, object]]:
    return [{"device_uuid": m.device, "role": m.role, "state": m.state} for m in members]


def plain_member_note(device: ScannedDevice) -> list[Section]:
    if device.superblock is None or device.superblock.has_guard_bit:
        return []  # The scan has already reported why the cluster area is missing.
    return [Section(f"{device.path}: a member of a plain md array, without a cluster area")]
