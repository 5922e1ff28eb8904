"""Messages and journal records of a released feature level never change."""

import dataclasses
import enum
import hashlib
from collections.abc import Iterable
from typing import Any, NewType, get_args, get_origin, get_type_hints

import pytest

from mdcluster.mesh.hello import Greeting
from mdcluster.runtime.loop import WIRE_CLASSES
from mdcluster.runtime.store import Batch
from tests.unit.wire import samples as s

PROTOCOLS = {
    2: "36e9bc65cc1d",
    3: "a43a5796ea21",
    4: "0ff0b361f801",
    5: "1231650cb9d6",
    6: "1873378c01fa",
}
JOURNALS = {
    2: "8eea1d36b1cd",
    3: "a0e216d83c9f",
    4: "b6bb560a80c2",
    5: "41b299308590",
    6: "5a1d147cf43e",
}
"""The fingerprint of the classes at each feature level. A released level must never change."""


def fingerprint(roots: Iterable[type], level: int = 2) -> str:
    """Hash the names, ordered fields, types and enum values of `roots` and all nested classes."""
    lines: dict[type, str] = {}

    def known(hints):
        return [hint for hint in hints if getattr(hint, "SINCE", 0) <= level]

    def text(hint: Any) -> str:
        while isinstance(hint, NewType):
            hint = hint.__supertype__
        if parts := get_args(hint):
            kind = "tuple" if get_origin(hint) is tuple else ""
            return f"{kind}[{', '.join(map(text, known(parts)))}]"
        if not isinstance(hint, type):
            return repr(hint)  # a `Literal` value, `Annotated` metadata, or a tuple's ellipsis
        name: str = hint.__name__
        if dataclasses.is_dataclass(hint) and hint not in lines:
            hints = get_type_hints(hint, include_extras=True)
            fields = [
                f"{f.name}: {text(hints[f.name])}"
                for f in dataclasses.fields(hint)
                if f.metadata.get("since", 0) <= level
            ]
            lines[hint] = f"{name}({', '.join(fields)})"
        elif issubclass(hint, enum.Enum):
            lines[hint] = f"{name}{[member.value for member in hint]}"
        return name

    for root in known(roots):
        text(root)
    return hashlib.sha256("\n".join(sorted(lines.values())).encode()).hexdigest()[:12]


ADVICE = (
    "Declare new fields with added() and new classes with SINCE: mdcluster/core/model/features.py."
)


@pytest.mark.parametrize("level", PROTOCOLS)
def test_released_messages_are_unchanged(level):
    assert fingerprint([Greeting, *WIRE_CLASSES], level) == PROTOCOLS[level], ADVICE


@pytest.mark.parametrize("level", JOURNALS)
def test_released_journal_records_are_unchanged(level):
    assert fingerprint([Batch], level) == JOURNALS[level], ADVICE


FIELDS = {"lo": int, "hi": int | None, "state": s.MemberState}


@pytest.mark.parametrize(
    "other",
    [
        {"hi": int | None, "lo": int, "state": s.MemberState},
        {"lo": int, "end": int | None, "state": s.MemberState},
        {"lo": int, "hi": int, "state": s.MemberState},
        {**FIELDS, "state": enum.StrEnum("MemberState", ["active", "away"])},
        {**FIELDS, "more": tuple[s.Member, ...]},
    ],
)
def test_any_schema_change_alters_the_fingerprint(other: dict[str, Any]) -> None:
    before, after = (
        fingerprint([dataclasses.make_dataclass("Sample", fields.items())])
        for fields in (FIELDS, other)
    )
    assert before != after
