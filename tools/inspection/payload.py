"""Size-limited decoding of commit payloads for display, including payloads of other versions."""

import math
from collections.abc import Mapping
from typing import Final

import msgpack  # type: ignore[import-untyped]

from mdcluster.control.json_records import to_json
from mdcluster.core.model.cluster import Entry
from mdcluster.errors import MdclusterError
from mdcluster.members.records import ENTRY_CODEC
from mdcluster.metadata.errors import DamagedError, DeviceLocation
from mdcluster.metadata.rings import PAYLOAD_BYTES_MAX

ITEMS_MAX: Final = 4096
DEPTH_MAX: Final = 16

JsonValue = None | bool | int | float | str | list["JsonValue"] | dict[str, "JsonValue"]

STATE_KEYS = {
    "version_at_re_add": "returned_after",
    "version_at_failure": "left_at",
    "bitmap_covered": "by_bitmap",
    "incarnation": "life",
    "join_epoch": "stay",
    "suspect_ranges": "suspect",
    "old_size_sectors": "former_sectors",
    "paused_since_s": "paused_s",
    "last_sync_serial": "last_serial",
    "last_join_epoch": "stays",
    "deferred_fences": "unfenced",
    "next_dev_number": "next_number",
    "reserved_slots": "kept_slots",
    "version": "stamp",
    "start_number": "start",
    "tombstones": "gone",
}
"""The JSON keys of renamed fields, which keep their released names in `mdcinspect`."""


def committed_state(payload: bytes, location: DeviceLocation) -> JsonValue:
    """Decode a commit's state with field names, or else as raw msgpack, or raise DamagedError."""
    try:
        state = ENTRY_CODEC.decode_as(Entry, payload).state
        return _to_json_value(to_json(state), DEPTH_MAX, STATE_KEYS)
    except MdclusterError, ValueError:
        return decode_payload(payload, location)


def decode_payload(payload: bytes, location: DeviceLocation) -> JsonValue:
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
        return _to_json_value(value, DEPTH_MAX, {})
    except ValueError as exc:
        raise DamagedError(
            location,
            f"cannot decode the commit's state as msgpack: {exc}",
            "the record is intact; another version may have written it",
        ) from exc


def _to_json_value(value: object, depth: int, keys: Mapping[str, str]) -> JsonValue:
    """Convert `value` to JSON types, renaming `keys`. Raise ValueError if nested beyond `depth`."""
    if depth == 0:
        raise ValueError(f"nested deeper than {DEPTH_MAX}")
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, list):
        return [_to_json_value(item, depth - 1, keys) for item in value]
    if isinstance(value, dict):
        return {
            _key_text(keys.get(key, key)): _to_json_value(item, depth - 1, keys)
            for key, item in value.items()
        }
    if isinstance(value, float):
        return value if math.isfinite(value) else str(value)
    if value is None or isinstance(value, (bool, int, str)):
        return value
    raise ValueError(f"unexpected {type(value).__name__}")


def _key_text(key: object) -> str:
    return key.hex() if isinstance(key, bytes) else str(key)


def indented_lines(value: JsonValue, indent: str = "") -> list[str]:
    if isinstance(value, dict):
        pairs = [(f"{key}:", item) for key, item in value.items()]
    elif isinstance(value, list):
        pairs = [("-", item) for item in value]
    else:
        return [f"{indent}{_format_scalar(value)}"]
    lines: list[str] = []
    for label, item in pairs:
        if isinstance(item, (dict, list)) and item:
            lines.append(f"{indent}{_format_scalar(label)}")
            lines += indented_lines(item, indent + "  ")
        else:
            lines.append(f"{indent}{_format_scalar(label)} {_format_scalar(item)}")
    return lines


def _format_scalar(value: JsonValue) -> str:
    if isinstance(value, bool) or value is None:
        return {True: "yes", False: "no", None: "-"}[value]
    text = str(value)
    return "".join(char if char.isprintable() else ascii(char)[1:-1] for char in text)
