"""Messages and journal records of a released feature level never change."""

import dataclasses
import enum
from typing import Any

import pytest

from mdcluster.mesh.hello import Greeting
from mdcluster.runtime.journal.store import Batch
from mdcluster.runtime.loop import WIRE_CLASSES
from tests.support.fingerprint import fingerprint
from tests.unit.wire import samples as s

PROTOCOLS = {
    2: "36e9bc65cc1d",
    3: "a43a5796ea21",
    4: "0ff0b361f801",
    5: "1231650cb9d6",
    6: "cba01ab35471",
    7: "fcacf8d5ac44",
    8: "b94a0e64cf39",
    9: "17a66ed8b6ae",
    10: "3b7d5b0a8eb1",
}
JOURNALS = {
    2: "8eea1d36b1cd",
    3: "a0e216d83c9f",
    4: "b6bb560a80c2",
    5: "41b299308590",
    6: "e6652686531f",
    7: "4ff5e2c809ff",
    8: "2a94152ae97b",
    9: "1562635ec783",
    10: "04516edd5407",
}
"""The fingerprint of the classes at each feature level. A released level must never change."""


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
