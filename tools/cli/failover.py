"""The command line of `--failover` and `--failover-move`. The daemon validates the values."""

import re
from typing import Final

from mdcluster.tools.cli.command import Command
from mdcluster.tools.cli.values import UsageError

LIST_OPTIONS: Final = ("unit", "with-array", "address", "drop-mount", "guest")
SEPARATOR: Final = "\0"
"""Joins the values of a repeated option, since no argument can contain it."""
SETTING_OPTIONS: Final = (
    *LIST_OPTIONS,
    *("mount", "mount-options", "interface", "candidates", "reboot", "no-reboot", "libvirt"),
)


def check(command: Command, action: str) -> None:
    if action == "failover-move" and len(command.named_devices) != 2:
        raise UsageError("give one array and one node: --failover-move ARRAY NODE")
    if action == "failover" and len(command.named_devices) != 1:
        raise UsageError("--failover takes one array; name further ones with --with-array")
    if action.startswith("failover-") and command.has("prefer"):
        raise UsageError("--prefer is only meaningful with --failover")
    if command.has("reboot") and command.has("no-reboot"):
        raise UsageError("--reboot and --no-reboot contradict each other: give one of them")


def settings(command: Command) -> dict[str, object]:
    """Return the fields of `FailoverArgs` that hold the failover's settings, by name.

    A field is None if its option is not given, except for `drop_mounts`, which is then empty.
    """
    given = command.options
    return {
        "mount": given.get("mount"),
        "mount_options": given.get("mount-options"),
        "drop_mounts": _split(given.get("drop-mount"), SEPARATOR) or (),
        "address": given["address"].replace(SEPARATOR, ",") if "address" in given else None,
        "interface": given.get("interface"),
        "units": _split(given.get("unit"), ","),
        "guests": _guests(given.get("guest")),
        "libvirt": command.has("libvirt") or None,
        "prefer": _split(given.get("prefer"), ","),
        "candidates": _split(given.get("candidates"), ","),
        "with_arrays": _split(given.get("with-array"), SEPARATOR),
        "reboot": command.has("reboot") if given.keys() & {"reboot", "no-reboot"} else None,
    }


def _guests(text: str | None) -> tuple[str, ...] | None:
    """Split the values of `--guest` at their commas. As in QEMU's options, a comma that belongs to
    a name is doubled. Spaces belong to a name too, except those after a separating comma."""
    if text is None:
        return None
    separated = re.sub(",,|, *", lambda comma: "," if comma[0] == ",," else SEPARATOR, text)
    return tuple(filter(None, separated.split(SEPARATOR)))


def _split(text: str | None, separator: str) -> tuple[str, ...] | None:
    if text is None:
        return None
    words = text.replace(separator, SEPARATOR).split(SEPARATOR)
    return tuple(filter(None, map(str.strip, words)))
