"""The file in /run from which a new daemon takes over a running kernel array.

The kernel knows members only by device name, and the superblocks with their UUIDs may become
unreadable. So the driver notes each member that it attaches, in a file kept until the next boot.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.host.files import Sync, replace_file
from mdcluster.md.results import DriverError

FILE_BYTES_MAX: Final = 64 * 1024


@dataclass(frozen=True, slots=True)
class TakeoverFile:
    """The contents of one array's takeover file. `members` maps kernel names to (device number,
    UUID, path). For the error gates in `gate_names`, the number and path describe the disk below.
    `TakeoverState`, `MemberTable` and `AttachedMember` explain the other fields."""

    array: ArrayId
    slot_offset_sectors: int
    read_only: bool
    members: Mapping[str, tuple[tuple[int, int], DeviceId, str]]
    full_sync: bool = False
    gate_names: tuple[str, ...] = ()
    failed_since_unblock: tuple[DeviceId, ...] = ()
    blocked_for_other: tuple[DeviceId, ...] = ()
    has_no_marks: bool = False  # Only an exiting daemon sets this (`stale_marks.py`).


def write_takeover_file(path: Path, notes: TakeoverFile) -> None:
    text = json.dumps(
        {
            # Format 3 keeps older daemons from taking over gates whose guards they would not reset.
            "format": 3 if notes.gate_names else 1,
            "array": notes.array,
            "slot_offset_sectors": notes.slot_offset_sectors,
            "read_only": notes.read_only,
            "members": notes.members,
            "copies_all": notes.full_sync,
            "gated": notes.gate_names,
            "just_failed": notes.failed_since_unblock,
            "standing_in": notes.blocked_for_other,
        }
        | ({"unmarked": True} if notes.has_no_marks else {})
    )
    try:
        path.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
        replace_file(path, text.encode(), Sync.NOTHING)
    except OSError as error:
        raise DriverError(f"{path} cannot be written: {error.strerror}") from None


def read_takeover_file(path: Path) -> TakeoverFile | None:
    try:
        with path.open("rb") as file:
            raw = json.loads(file.read(FILE_BYTES_MAX))
        if raw.get("format", 1) not in (1, 2, 3):
            raise DriverError(
                f"{path} was written by a newer version of mdcluster; install that version again"
            )
        return _from_json(raw)
    except FileNotFoundError:
        return None
    except (OSError, ValueError, TypeError, KeyError, AttributeError) as error:
        raise DriverError(f"{path}: cannot read the record of a running array: {error}") from None


def _from_json(raw: Any) -> TakeoverFile:
    members = {
        str(name): ((int(major), int(minor)), DeviceId(str(device)), str(path))
        for name, ((major, minor), device, path) in raw["members"].items()
    }
    return TakeoverFile(
        ArrayId(str(raw["array"])),
        int(raw["slot_offset_sectors"]),
        bool(raw["read_only"]),
        members,
        bool(raw.get("copies_all", True)),  # Older files lack this key, so assume a full sync.
        tuple(map(str, raw.get("gated", ()))),
        tuple(DeviceId(str(device)) for device in raw.get("just_failed", ())),
        tuple(DeviceId(str(device)) for device in raw.get("standing_in", ())),
        bool(raw.get("unmarked", False)),
    )
