"""The `Fix` record, and the parts of udev rules."""

import re
from pathlib import Path
from typing import Final, NamedTuple

from mdcluster.control.remedies import HostRemedy
from mdcluster.host.blockdev import read_attribute

RELOAD_UDEV: Final = ("udevadm", "control", "--reload")


class Fix(NamedTuple):
    """A file that makes a setting at each boot, and the means to make the setting now."""

    remedy: HostRemedy
    file: str  # relative to the root directory
    text: str
    reload: tuple[str, ...] = ()  # the command that loads the file
    attribute: Path | None = None  # in /sys or /proc
    value: str = ""
    shown_as: str = ""  # how the attribute shows `value`, if it does so differently


class Stall(NamedTuple):
    """A setting that makes I/O wait for a dead storage box."""

    setting: str
    wait_s: float  # may be infinite
    fix: Fix | None  # None if the disk has no ID by which a rule could find it


class Deletion(NamedTuple):
    """An NVMe controller that Linux deletes, with its disks, if its box stays away."""

    after_s: int
    fixes: tuple[Fix, ...]  # empty if the box has no name by which a rule could find it


def file_stem(remedy: HostRemedy, subject: str) -> str:
    return f"mdcluster-{remedy}-{re.sub(r'[^A-Za-z0-9.-]+', '_', subject)[-180:]}"


def udev_fix(remedy: HostRemedy, subject: str, rules: str, attribute: Path, value: str) -> Fix:
    file = f"etc/udev/rules.d/90-{file_stem(remedy, subject)}.rules"
    return Fix(remedy, file, rules, RELOAD_UDEV, attribute, value)


def udev_pattern(device: Path, attribute: str) -> str:
    """Return a pattern for an ID. The storage chooses its IDs, so they can hold any character."""
    return re.sub(r"[^A-Za-z0-9 .:_-]", "?", read_attribute(device, attribute))


def udev_write(glob: str, value: str) -> str:
    """Return a rule's action that writes to the attributes `glob` of the event's device."""
    return f"RUN+=\"/bin/sh -c 'echo {value} | tee /sys%p/{glob}'\""


def on_new_disk(wwid: str) -> str:
    return f'ACTION=="add", SUBSYSTEM=="block", ATTR{{device/wwid}}=="{wwid}"'
