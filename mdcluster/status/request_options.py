"""A control request written as the options of `mdcadm`, for the history and the log."""

import shlex
from collections.abc import Iterator
from typing import Any, Final

from mdcluster.control.verbs import (
    ActionArgs,
    ChangeArgs,
    CreateArgs,
    ManageArgs,
    RenameArgs,
    Scope,
    SyncSpeedArgs,
    Verb,
)
from mdcluster.core.rules.geometry import copies_of

_OPTION_BY_VERB: Final = {
    Verb.ATTACH: "add",
    Verb.ADD: "add-spare",
    Verb.READD: "re-add",
    Verb.ERASE: "zero-superblock",
    Verb.GUEST_STOP: "failover-stop",
    Verb.GUEST_START: "failover-resume",
}
_OPTION_BY_FIELD: Final = {
    "raid_disks": "raid-devices",
    "spare_disks": "spare-devices",
    "set_name": "name",
    "by": "with",
    "syncs_max": "max-syncs",
    "speed_max_kib": "sync-speed",
}
_UNLISTED_FIELDS: Final = ("proposal", "array", "node", "clone")
"""The ID means nothing to a reader, and an event has fields of its own for the array and node.
`clone` changes the verb instead."""


def request_options(verb: Verb, args: ChangeArgs) -> str:
    """Return the verb and each argument that is not at its default, as in "--grow --size=8K"."""
    words = [] if isinstance(args, ManageArgs | ActionArgs | SyncSpeedArgs) else [_option(verb)]
    if getattr(args, "clone", False):
        words = ["--import-clone"]
    if isinstance(args, ActionArgs) and (args.until_s or args.resume):
        return "--scheduled-check"
    if isinstance(args, RenameArgs):
        in_superblocks = f" --name={args.set_name}" if args.set_name else ""
        return f"{_option(Verb.ASSEMBLE)} {args.name} --update=name{in_superblocks}"
    for field in args._fields:
        value = getattr(args, field)
        if field in _UNLISTED_FIELDS or (field == "name" and isinstance(args, CreateArgs)):
            continue
        if field in ("guest", "guests") and verb is not Verb.FAILOVER:
            words += map(shlex.quote, [value] if field == "guest" else value or ())
        elif field == "speed_max_kib" or value != args._field_defaults.get(field):
            words += (_failover_words if verb is Verb.FAILOVER else _field_words)(field, value)
    return " ".join(words)


def _option(verb: Verb) -> str:
    return f"--{_OPTION_BY_VERB.get(verb, verb.replace('_', '-'))}"


def _field_words(field: str, value: Any) -> Iterator[str]:
    name = field.removesuffix("_sectors").removesuffix("_kib").replace("_", "-")
    option = f"--{_OPTION_BY_FIELD.get(field, name)}"
    match field:
        case "steps":
            for step in value:
                words = f"{_option(step.verb)} {step.device}"
                yield f"{words} --with {step.by}" if step.by else words
        case "device":
            yield value
        case "devices":
            yield from value
        case "accept_risk" | "protected_cache" | "volatile_cache":
            yield from (f"{option}={one}" for one in value)
        case "by":
            yield f"{option} {value}"
        case "write_mostly" | "readwrite":
            yield from (option, *value)
        case "scope":
            yield "--local" if value is Scope.NODE else "--all-nodes"
        case "exclusive":
            yield option if value else "--shared"
        case "size_max":
            yield "--size=max"
        case "parallel":
            yield f"--same-disk={'parallel' if value else 'turns'}"
        case _:
            yield option if value is True else f"{option}={_value_text(field, value)}"


def _failover_words(field: str, value: Any) -> Iterator[str]:
    if field == "guests":
        yield from (f"--guest={one.replace(',', ',,')}" for one in value or ("",))
    elif field in ("units", "with_arrays"):
        yield from (f"--{field[:-1].replace('_', '-')}={one}" for one in value or ("",))
    elif field == "drop_mounts":
        yield from (f"--drop-mount={one}" for one in value)
    elif field == "accept_risk":
        yield from _field_words(field, value)
    elif value is False:
        yield f"--no-{field}"
    else:
        yield from _field_words(field, ",".join(value) if isinstance(value, tuple) else value)


def _value_text(field: str, value: Any) -> str:
    if field.endswith("_sectors"):
        return f"{value}s" if value % 2 else f"{value // 2}K"
    if field.endswith("_kib"):
        return {None: "default", 0: "max"}.get(value, f"{value}K")
    if field == "layout":
        return f"n{copies_of(value)}"
    return "max" if (field, value) == ("syncs_max", 0) else str(value)
