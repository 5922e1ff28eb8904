"""Typed JSON formats, for the values that a daemon exchanges with its peers and its agent.

Unlike a record's fields, the texts and lists here have no size limit of their own.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from mdcluster.control.errors import ProtocolError
from mdcluster.control.json_records import from_json, to_json


@dataclass(frozen=True)
class JsonFormat[T]:
    """Converts between a type and parsed JSON. `read` validates, and raises `ProtocolError`."""

    read: Callable[[object], T]
    write: Callable[[T], object]


def record[T](kind: type[T]) -> JsonFormat[T]:
    """Return the format of a record. The fields that a later release has added are ignored."""
    return JsonFormat(lambda raw: from_json(kind, raw, kind.__name__, strict=False), to_json)


def optional[T](inner: JsonFormat[T]) -> JsonFormat[T | None]:
    return JsonFormat(
        lambda raw: None if raw is None else inner.read(raw),
        lambda value: None if value is None else inner.write(value),
    )


def keyed[T](key: str, inner: JsonFormat[T]) -> JsonFormat[T]:
    """Return the format of a value that is wrapped in an object with one key."""

    def read(raw: object) -> T:
        if not isinstance(raw, dict) or key not in raw:
            raise ProtocolError(f"expected an object with the field {key!r}")
        return inner.read(raw[key])

    return JsonFormat(read, lambda value: {key: inner.write(value)})


def _read_flag(raw: object) -> bool:
    if not isinstance(raw, bool):
        raise ProtocolError("expected true or false")
    return raw


def _read_number(raw: object) -> int:
    if type(raw) is not int:
        raise ProtocolError("expected an integer")
    return raw


def _read_text(raw: object) -> str:
    if not isinstance(raw, str):
        raise ProtocolError("expected a string")
    return raw


def _read_texts(raw: object) -> list[str]:
    if not isinstance(raw, list):
        raise ProtocolError("expected a list")
    return [_read_text(item) for item in raw]


NOTHING: Final = JsonFormat[None](lambda _: None, lambda _: None)
FLAG: Final = JsonFormat[bool](_read_flag, to_json)
NUMBER: Final = JsonFormat[int](_read_number, to_json)
TEXT: Final = JsonFormat[str](_read_text, to_json)
TEXTS: Final = JsonFormat[list[str]](_read_texts, to_json)
FINDING: Final = JsonFormat[str | None](
    lambda raw: _read_text(raw) or None, lambda text: text or ""
)
"""The description of a problem. On the wire, an empty text means that there is none."""
