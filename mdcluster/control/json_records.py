"""Conversion between records and JSON values, with validation of every field.

The supported types are `bool`, `int` (64 bits), `float`, `str`, string enums, named tuples,
dataclasses, `tuple[X, ...]` and `X | None`. Fields with defaults are optional.
"""

# `mdcadm` rarely needs it, and the daemon has loaded it already. The fuzzer lacks `lazy import`.
__lazy_modules__ = ["inspect"]

import types
from collections.abc import Callable
from enum import StrEnum
from functools import cache
from inspect import signature
from typing import Any, get_args, get_origin, get_type_hints

from mdcluster.control.errors import ProtocolError

STR_MAX = 8192
ITEMS_MAX = 4096
INT_MAX = (1 << 64) - 1
"""The largest accepted integer. Sector numbers need all 64 unsigned bits."""

_type_hints: Callable[[type], dict[str, Any]] = cache(get_type_hints)

_TYPE_NAMES = {bool: "true or false", int: "an integer", float: "a number", str: "a string"}


def to_json(value: Any, *, omit_defaults: bool = False) -> Any:
    """Recursively convert named tuples and dataclasses to values that `json.dumps` accepts."""
    names = getattr(value, "_fields", getattr(value, "__dataclass_fields__", None))
    if names is not None:
        if omit_defaults and (defaults := getattr(value, "_field_defaults", None)):
            names = [x for x in names if x not in defaults or getattr(value, x) != defaults[x]]
        return {name: to_json(getattr(value, name), omit_defaults=omit_defaults) for name in names}
    if isinstance(value, tuple | list):
        return [to_json(item, omit_defaults=omit_defaults) for item in value]
    if isinstance(value, dict):
        return {key: to_json(item) for key, item in value.items()}
    return value


def from_json[T](cls: type[T], raw: object, where: str, *, strict: bool = True) -> T:
    """Build a `cls` from parsed JSON, or raise a ProtocolError that names the invalid field.

    `strict` refuses unknown keys, so that no part of a request is silently ignored. Replies are
    parsed without it, so that an older client understands a newer daemon.
    """
    if not isinstance(raw, dict):
        raise ProtocolError(f"{where}: expected an object, got {_describe_value(raw)}")
    # The records of `named_tuples.py` have their types at hand, which saves resolving them.
    kinds = getattr(cls, "_field_types", None) or _type_hints(cls)
    optional = getattr(cls, "_field_defaults", None) or _dataclass_defaults(cls)
    unknown = sorted(key for key in raw if key not in kinds)
    if strict and unknown:
        known = ", ".join(kinds) or "none"
        raise ProtocolError(f"{where}: unknown field {unknown[0][:80]!r}; the fields are: {known}")
    values = {}
    for name, kind in kinds.items():
        if name in raw:
            values[name] = _decode_value(kind, raw[name], f"{where}.{name}", strict)
        elif name not in optional:
            raise ProtocolError(f"{where}: field {name!r} is missing")
    return cls(**values)


def _dataclass_defaults(cls: type) -> set[str]:
    if not hasattr(cls, "__dataclass_fields__"):
        return set()
    return {name for name, one in signature(cls).parameters.items() if one.default is not one.empty}


def _decode_value(kind: Any, raw: object, where: str, strict: bool) -> Any:
    if isinstance(kind, types.UnionType):
        if raw is None:
            return None
        (kind,) = (part for part in get_args(kind) if part is not types.NoneType)
    if get_origin(kind) is tuple:
        if not isinstance(raw, list):
            raise ProtocolError(f"{where}: expected a list, got {_describe_value(raw)}")
        if len(raw) > ITEMS_MAX:
            raise ProtocolError(f"{where}: {len(raw)} items, at most {ITEMS_MAX} are allowed")
        item = get_args(kind)[0]
        return tuple(_decode_value(item, one, f"{where}[{i}]", strict) for i, one in enumerate(raw))
    if hasattr(kind, "_fields") or hasattr(kind, "__dataclass_fields__"):
        return from_json(kind, raw, where, strict=strict)
    kind = getattr(kind, "__supertype__", kind)  # A `NewType` is not a class.
    if issubclass(kind, StrEnum):
        if raw not in tuple(kind):
            raise ProtocolError(
                f"{where}: expected one of {', '.join(kind)}, got {_describe_value(raw)}"
            )
        return kind(raw)
    return _decode_scalar(kind, raw, where)


def _decode_scalar(kind: type, raw: object, where: str) -> object:
    if kind is float and type(raw) is int:
        raw = float(max(-INT_MAX, min(raw, INT_MAX)))
    if type(raw) is not kind:
        raise ProtocolError(f"{where}: expected {_TYPE_NAMES[kind]}, got {_describe_value(raw)}")
    if isinstance(raw, str) and len(raw) > STR_MAX:
        raise ProtocolError(f"{where}: {len(raw)} characters, at most {STR_MAX} are allowed")
    if isinstance(raw, int) and not -INT_MAX <= raw <= INT_MAX:
        raise ProtocolError(f"{where}: {raw:#x} does not fit 64 bits")
    return raw


def _describe_value(raw: object) -> str:
    if isinstance(raw, dict):
        return "an object"
    if isinstance(raw, list):
        return "a list"
    text = "null" if raw is None else repr(raw)
    return text if len(text) <= 80 else text[:77] + "..."
