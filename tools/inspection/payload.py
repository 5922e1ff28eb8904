"""Size-limited decoding of commit payloads for display, including payloads of other versions."""

from __future__ import annotations

import math
from typing import Final

import msgpack  # type: ignore[import-untyped]

from mdcluster.control.shape import plain
from mdcluster.core.model import Entry
from mdcluster.errors import MdclusterError
from mdcluster.members.records import ENTRY_CODEC
from mdcluster.metadata.errors import DamagedError, Where
from mdcluster.metadata.rings import PAYLOAD_BYTES_MAX

ITEMS_MAX: Final = 4096
DEPTH_MAX: Final = 16

Plain = None | bool | int | float | str | list["Plain"] | dict[str, "Plain"]


def committed_state(payload: bytes, where: Where) -> Plain:
    """Decode the state with field names, or as raw msgpack if its format is unknown.
    Raise DamagedError if both fail."""
    try:
        return _plain(plain(ENTRY_CODEC.decode_as(Entry, payload).state), DEPTH_MAX)
    except (MdclusterError, ValueError):
        return decode_payload(payload, where)


def decode_payload(payload: bytes, where: Where) -> Plain:
    """Decode raw msgpack, turning bytes into hex strings. Raise DamagedError if it is invalid."""
    try:
        value = msgpack.unpackb(
            payload,
            raw=False,
            strict_map_key=True,
            max_str_len=PAYLOAD_BYTES_MAX,
            max_bin_len=PAYLOAD_BYTES_MAX,
            max_array_len=ITEMS_MAX,
            max_map_len=ITEMS_MAX,
            max_ext_len=0,
        )
        return _plain(value, DEPTH_MAX)
    except ValueError as exc:
        raise DamagedError(
            where,
            f"cannot decode the commit's state as msgpack: {exc}",
            "the record is intact; another version may have written it",
        ) from exc


def _plain(value: object, depth: int) -> Plain:
    """Convert `value` to JSON types. Raise ValueError if it is nested deeper than `depth`."""
    if depth == 0:
        raise ValueError(f"nested deeper than {DEPTH_MAX}")
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, list):
        return [_plain(item, depth - 1) for item in value]
    if isinstance(value, dict):
        return {_key(key): _plain(item, depth - 1) for key, item in value.items()}
    if isinstance(value, float):
        return value if math.isfinite(value) else str(value)
    if value is None or isinstance(value, (bool, int, str)):
        return value
    raise ValueError(f"unexpected {type(value).__name__}")


def _key(key: object) -> str:
    return key.hex() if isinstance(key, bytes) else str(key)


def outline(value: Plain, indent: str = "") -> list[str]:
    """Format `value` as indented lines, with one scalar per line."""
    if isinstance(value, dict):
        pairs = [(f"{key}:", item) for key, item in value.items()]
    elif isinstance(value, list):
        pairs = [("-", item) for item in value]
    else:
        return [f"{indent}{_scalar(value)}"]
    lines: list[str] = []
    for label, item in pairs:
        if isinstance(item, (dict, list)) and item:
            lines.append(f"{indent}{_scalar(label)}")
            lines += outline(item, indent + "  ")
        else:
            lines.append(f"{indent}{_scalar(label)} {_scalar(item)}")
    return lines


def _scalar(value: Plain) -> str:
    """Format a scalar on one line, escaping control characters."""
    if isinstance(value, bool) or value is None:
        return {True: "yes", False: "no", None: "-"}[value]
    text = str(value)
    return "".join(char if char.isprintable() else ascii(char)[1:-1] for char in text)
