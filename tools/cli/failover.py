"""The command line of `--failover` and the commands that move, stop or start guests. The daemon
validates the values."""

import re
from typing import Final
lazy from contextlib import suppress

from mdcluster.tools.cli.command import Command
from mdcluster.tools.cli.values import UsageError, array_name

GUEST_ACTIONS: Final = ("failover-stop", "failover-resume")
"""The actions that take a guest in place of any of their arrays."""
LIST_OPTIONS: Final = ("unit", "with-array", "address", "drop-mount", "guest")
SEPARATOR: Final = "\0"
"""Joins the values of a repeated option, since no argument can contain it."""
SETTING_OPTIONS: Final = (
    *LIST_OPTIONS,
    *("mount", "mount-options", "interface", "candidates", "reboot", "no-reboot", "libvirt"),
)


def check(command: Command, action: str) -> None:
    if action == "failover-move":
        _check_move(command)
    if action == "failover" and len(command.named_devices) != 1:
        raise UsageError("--failover takes one array; name further ones with --with-array")
    if action.startswith("failover-") and command.has("prefer"):
        raise UsageError("--prefer is only meaningful with --failover")
    if command.has("reboot") and command.has("no-reboot"):
        raise UsageError("--reboot and --no-reboot contradict each other: give one of them")


def _check_move(command: Command) -> None:
    if len(command.named_devices) < 2:
        raise UsageError(
            "give one array and one node: --failover-move ARRAY NODE, or name guests in place of "
            "the array"
        )
    if command.has("owner-only") and command.has("cold"):
        raise UsageError("--owner-only moves no guest: leave out --cold")


def qualified_guest(word: str) -> tuple[str, str] | None:
    """Split ARRAY/GUEST, or return None for any other word. No guest's name has a slash."""
    with suppress(UsageError):
        array_name(word)
        return None
    array, _, guest = word.rpartition("/")
    with suppress(UsageError):
        return (array_name(array), guest) if array and guest else None
    return None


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
