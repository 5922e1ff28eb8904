"""What a process that takes over a running array of the kernel must know of it, below /run.

The kernel shows members by their names; which device (UUID) each is was read from superblocks
that may be unreadable by now, or gone with the disk. So it is noted when a member is attached, in a
file that lives as long as the array can: until the host is booted again.
"""

import json
import os
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from mdcluster.core.model import ArrayId, DeviceId
from mdcluster.md.driver import DriverError

NOTES_BYTES_MAX: Final = 64 * 1024


@dataclass(frozen=True, slots=True)
class Notes:
    """Of one array. members: (major, minor), device and path, by the kernel's names. copies_all:
    see :class:`mdcluster.md.kernel.record.Record`. gated: the names that are error gates; the
    number and path are those of the member below. Others: see `MemberTable`, `Attached`."""

    array: ArrayId
    slot_offset_sectors: int
    read_only: bool
    members: Mapping[str, tuple[tuple[int, int], DeviceId, str]]
    copies_all: bool = False
    gated: tuple[str, ...] = ()
    just_failed: tuple[DeviceId, ...] = ()
    standing_in: tuple[DeviceId, ...] = ()


def write_notes(path: Path, notes: Notes) -> None:
    """Replaced whole, or not at all. DriverError if that cannot be done."""
    text = json.dumps(
        {
            # A daemon that knows no gates would never release one, so it must refuse these.
            "format": 2 if notes.gated else 1,
            "array": notes.array,
            "slot_offset_sectors": notes.slot_offset_sectors,
            "read_only": notes.read_only,
            "members": notes.members,
            "copies_all": notes.copies_all,
            "gated": notes.gated,
            "just_failed": notes.just_failed,
            "standing_in": notes.standing_in,
        }
    )
    fresh = path.with_name(path.name + ".new")
    try:
        path.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
        fresh.write_text(text)
        os.replace(fresh, path)
    except OSError as error:
        raise DriverError(f"{path} cannot be written: {error.strerror}") from None


def read_notes(path: Path) -> Notes | None:
    """None if there are none; DriverError if they cannot be understood."""
    try:
        with path.open("rb") as file:
            raw = json.loads(file.read(NOTES_BYTES_MAX))
        if raw.get("format", 1) not in (1, 2):
            raise DriverError(
                f"{path} was written by a newer version of mdcluster; install that version again"
            )
        return _parsed(raw)
    except FileNotFoundError:
        return None
    except (OSError, ValueError, TypeError, KeyError, AttributeError) as error:
        raise DriverError(f"{path}: cannot read the record of a running array: {error}") from None


def _parsed(raw: Any) -> Notes:
    members = {
        str(name): ((int(major), int(minor)), DeviceId(str(device)), str(path))
        for name, ((major, minor), device, path) in raw["members"].items()
    }
    return Notes(
        ArrayId(str(raw["array"])),
        int(raw["slot_offset_sectors"]),
        bool(raw["read_only"]),
        members,
        bool(raw.get("copies_all", True)),  # an earlier version did not know
        tuple(map(str, raw.get("gated", ()))),
        tuple(DeviceId(str(device)) for device in raw.get("just_failed", ())),
        tuple(DeviceId(str(device)) for device in raw.get("standing_in", ())),
    )
