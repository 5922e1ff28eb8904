"""Parsers for option values, such as sizes and names. They raise UsageError for invalid input."""

import itertools
import os
import re
from collections.abc import Mapping
from typing import Final

from mdcluster.errors import MdclusterError
from mdcluster.host.devnames import array_name_of

USAGE_EXIT: Final = 2

NAME_MAX: Final = 32
_SECTORS_PER_UNIT: Final = {"": 2, "K": 2, "M": 2 << 10, "G": 2 << 20, "T": 2 << 30, "s": 1}
# These patterns are compiled at their first use, because most commands need none.
_SIZE: Final = r"([0-9]{1,18})([KMGTs]?)"
_UUID: Final = r"(?:[0-9a-fA-F][:. -]?){31}[0-9a-fA-F]"
_UUID_DIGITS: Final = 32
_NAME: Final = r"[A-Za-z0-9_][A-Za-z0-9_.+-]*"
_LEVELS: Final = {"raid1": 1, "1": 1, "mirror": 1, "raid10": 10, "10": 10}
_UNSUPPORTED_LEVELS: Final = (
    *("linear", "raid0", "0", "stripe", "raid4", "4", "raid5", "5", "raid6", "6"),
    *("multipath", "mp", "faulty", "container"),
)
_SYNC_ACTIONS: Final = ("check", "repair", "idle")
_UNSUPPORTED_SYNC_ACTIONS: Final = ("resync", "recover")
_SUPPORTED_METADATA: Final = ("1.2", "1", "default")
_UNSUPPORTED_METADATA: Final = ("0", "0.90", "1.0", "1.1", "ddf", "imsm")


class UsageError(MdclusterError):
    def __init__(self, text: str, exit_code: int = USAGE_EXIT) -> None:
        self.exit_code = exit_code
        super().__init__(text)


def parse_size(text: str) -> int | None:
    """Convert a size such as `64K`, `2G` or `8s` to sectors. Return None if it is invalid or 0.
    A number without a suffix is in KiB, as in mdadm's parse_size (util.c)."""
    match = re.fullmatch(_SIZE, text)
    if match is None or int(match[1]) == 0:
        return None
    sectors = int(match[1]) * _SECTORS_PER_UNIT[match[2]]
    return sectors if sectors < 1 << 55 else None  # The size in bytes must fit in 64 bits.


def chunk_sectors(text: str) -> int:
    return _power_of_two_sectors(text, "chunk/rounding value", "512K")


def bitmap_chunk_sectors(text: str) -> int:
    return _power_of_two_sectors(text, "bitmap chunksize", "64M")


def _power_of_two_sectors(text: str, what: str, example: str) -> int:
    sectors = parse_size(text)
    if sectors is None or sectors < 8 or sectors & sectors - 1:
        raise UsageError(f"invalid {what}: {text}; expected a power of two, such as {example}")
    return sectors


def device_sectors(text: str) -> int | None:
    """Parse `--size`, the space to use on each member. Return None for `max`."""
    if text == "max":
        return None
    sectors = parse_size(text)
    if sectors is None or sectors < 8:
        raise UsageError(f"invalid size: {text}; expected KiB, or a number with K, M, G or T")
    return sectors


def speed_kib(text: str) -> int | None:
    """Parse `--sync-speed`. Return 0 (no limit) for `max`, and None for `default`."""
    if text in ("max", "default", "0"):
        return None if text == "default" else 0
    sectors = parse_size(text)
    if sectors is None or sectors < 2:
        raise UsageError(
            f"invalid speed: {text}; expected KiB a second, a number with K, M or G, max or default"
        )
    return sectors // 2


def sync_budget(options: Mapping[str, str]) -> dict[str, int | bool]:
    """Parse the options of `--sync-budget` into the fields of its request."""
    fields: dict[str, int | bool] = {}
    if (text := options.get("total-speed")) is not None:
        fields["total_speed_kib"] = speed_kib(text) or 0
    if (text := options.get("max-syncs")) is not None:
        fields["syncs_max"] = 0 if text in ("max", "default") else parse_count(text, "syncs", 0)
    if (text := options.get("same-disk")) is not None:
        if text not in ("turns", "parallel"):
            raise UsageError(f"invalid --same-disk: {text}; expected turns or parallel")
        fields["parallel"] = text == "parallel"
    if not fields:
        raise UsageError(
            "--sync-budget needs --total-speed, --max-syncs or --same-disk; --cluster shows them"
        )
    return fields


def level(text: str) -> int:
    if text in _LEVELS:
        return _LEVELS[text]
    if text in _UNSUPPORTED_LEVELS:
        raise UsageError(f"raid level {text} cannot be shared by nodes: use raid1 or raid10")
    hint = ", write -l1 or --level=1" if text.startswith("=") else ", expected raid1 or raid10"
    raise UsageError(f"invalid raid level: {text}{hint}")


def raid10_layout(text: str) -> int:
    """Convert a near layout such as `n2` to md's layout number. Refuse far and offset layouts."""
    match = re.fullmatch(r"([nfo])([0-9]{1,3})", text)
    if match is None or not 1 <= int(match[2]) <= 200:
        raise UsageError(f"layout for raid10 must be 'nNN' where NN is a number, not {text}")
    if match[1] != "n":
        raise UsageError(
            f"layout {text}: far and offset cannot be shared by nodes: use near, such as "
            f"n{match[2]}"
        )
    return 0x100 + int(match[2])


def parse_count(text: str, what: str, least: int, digits_max: int = 4) -> int:
    if not re.fullmatch(r"[0-9]+", text) or len(text) > digits_max or int(text) < least:
        raise UsageError(f"invalid number of {what}: {text}")
    return int(text)


def duration_s(text: str) -> int:
    """Parse a time such as 6h, or "6 hours" as for mdcheck."""
    found = re.fullmatch(r"([1-9][0-9]{0,5}) ?(h|hours?|m|min|minutes?|s|seconds?)", text)
    if found is None:
        raise UsageError(f"invalid duration: {text}; expected a time such as 6h or 90min")
    return int(found[1]) * {"h": 3600, "m": 60, "s": 1}[found[2][0]]


def _is_uuid(text: str) -> bool:
    return len(text) >= _UUID_DIGITS and re.fullmatch(_UUID, text) is not None


def uuid(text: str) -> str:
    """Convert any UUID form that mdadm accepts to the canonical form (8-4-4-4-12)."""
    if not _is_uuid(text):
        raise UsageError(f"Bad uuid: {text}; expected 32 hexadecimal digits")
    digits = re.sub(r"[:. -]", "", text).lower()
    cuts = (0, 8, 12, 16, 20, 32)
    return "-".join(digits[low:high] for low, high in itertools.pairwise(cuts))


def is_member_id(text: str) -> bool:
    return _is_uuid(text) or re.fullmatch(r"[0-9]{1,4}", text) is not None


def absolute_path(path: str) -> str:
    """Make a relative path absolute. Resolve symlinks, except in the last component."""
    if path.startswith("/"):
        return path
    folder, name = os.path.split(path)
    try:
        return os.path.join(os.path.realpath(folder), name)
    except OSError:
        raise UsageError(
            f"{path}: the working directory no longer exists; give an absolute path", 1
        ) from None


def parse_metadata_version(text: str) -> str:
    if text in _SUPPORTED_METADATA:
        return "1.2"
    if text in _UNSUPPORTED_METADATA:
        raise UsageError(f"metadata {text} cannot be shared by nodes: use 1.2")
    raise UsageError(f"unrecognised metadata identifier: {text}; expected 1.2")


def parse_sync_action(text: str) -> str:
    if text in _SYNC_ACTIONS:
        return text
    hint = "the writer does that automatically; " if text in _UNSUPPORTED_SYNC_ACTIONS else ""
    if text == "frozen":
        hint = "--pause holds a sync; "
    raise UsageError(f"invalid action {text}: {hint}expected {', '.join(_SYNC_ACTIONS)}")


def bitmap(text: str) -> str:
    """Parse `--bitmap` to "internal" or "none". "clustered" is a synonym of "internal"."""
    if text in ("internal", "clustered"):
        return "internal"
    if text == "none":
        return "none"
    if "/" in text:
        raise UsageError(f"bitmap file {text}: a file cannot be shared by nodes: use internal")
    raise UsageError(f"bitmap must be 'internal' or 'none', not '{text}'")


NO_HOMEHOST_VALUES: Final = ("any", "<none>", "<ignore>", "")
NODES_MAX: Final = 32
"""The most nodes that an array has room for. This equals `metadata.layout.MAX_NODES`."""


def superblock_name(name: str, homehost: str | None, array: str) -> str:
    """Return the name for the superblocks (HOST:NAME or NAME), or '' if it equals `array`. Unlike
    mdadm's init_super1 (super1.c), add no default host: the array is local to every node."""
    if name.partition(":")[0] in NO_HOMEHOST_VALUES:
        name = without_host(name)
    with_host = f"{homehost}:{name}"
    if homehost is not None and homehost not in NO_HOMEHOST_VALUES and ":" not in name:
        name = with_host if len(with_host) < NAME_MAX else name
    return "" if name == array else name


def without_host(text: str) -> str:
    return text.rpartition(":")[2]


def parse_node_count(text: str) -> int:
    if not re.fullmatch(r"[0-9]{1,9}", text) or int(text) < 2:
        raise UsageError(f"clustered array needs two nodes at least: {text}")
    if int(text) > NODES_MAX:
        raise UsageError(f"{text} nodes: at most {NODES_MAX} are supported")
    return int(text)


def data_offset(text: str) -> int:
    if text == "variable":
        raise UsageError("data-offset variable is not supported: all members use the same offset")
    sectors = parse_size(text)
    if sectors is None or sectors % 8:
        raise UsageError(f"invalid data-offset: {text}; expected a multiple of 4K, such as 128M")
    return sectors


def check_consistency_policy(text: str) -> None:
    if text in ("journal", "ppl"):
        raise UsageError(f"consistency policy {text} cannot be shared by nodes: use bitmap")
    if text not in ("bitmap", "resync"):
        raise UsageError(f"Invalid consistency policy: {text}; expected bitmap or resync")


def bitmap_kind(given: dict[str, str]) -> str:
    policy = given.get("consistency-policy")
    implied = "none" if policy == "resync" else "internal"
    kind = bitmap(given.get("bitmap", implied))
    if policy and kind != implied:
        raise UsageError(f"--bitmap={kind} contradicts --consistency-policy={policy}: give one")
    return kind


def is_short_md_name(text: str) -> bool:
    return text.startswith("md") and re.fullmatch(r"md_?[0-9]+", text) is not None


def array_name(text: str) -> str:
    """Return NAME for `/dev/md/NAME` or a link to it, N for `/dev/mdN`, or a canonical UUID.
    This does not validate the name of a new array; `check_new_name` does."""
    path = os.path.realpath(text) if "/" in text and not text.startswith("/dev/md/") else text
    name = (
        text.removeprefix("md").removeprefix("_") if is_short_md_name(text) else array_name_of(path)
    )
    if not name or "/" in name:
        raise UsageError(f"{text} does not appear to be an md device: give /dev/md/NAME", 1)
    return uuid(name) if _is_uuid(name) else name


def check_new_name(text: str) -> str:
    if len(text) > NAME_MAX:
        raise UsageError(f"name '{text}' is too long, {NAME_MAX} chars max.")
    if re.fullmatch(_NAME, text) is None:
        raise UsageError(
            f"name '{text}' is not a valid device name: use letters, digits, '_', '.', '+' and "
            "'-', and begin with a letter, a digit or '_'"
        )
    return text
