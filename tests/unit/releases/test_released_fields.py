"""Compatibility of every message and journal field with the bytes recorded from each release."""

import dataclasses
import json
import lzma
from pathlib import Path
from typing import get_args, get_type_hints

import pytest

from mdcluster.core.model.features import tag_of
from mdcluster.metadata.errors import DeviceLocation
from mdcluster.tools.inspection.payload import STATE_KEYS, committed_state
from mdcluster.wire.codec import Codec
from tests.fixtures.record_fields import ROOTS, by_name
from tests.support.fingerprint import RELEASED_CLASS_NAMES

FOLDERS = {5: "fc30869", 6: "level-6", 7: "level-7", 8: "level-8", 9: "level-9", 10: "level-10"}
pytestmark = [pytest.mark.extended, pytest.mark.parametrize("level", FOLDERS)]


def recorded(name, level):
    fixture = Path(__file__).parents[2] / "fixtures" / FOLDERS[level] / "fields.jsonl.xz"
    lines = map(json.loads, lzma.decompress(fixture.read_bytes()).splitlines())
    return [(bytes.fromhex(x["bytes"]), x["value"]) for x in lines if x["codec"] == name]


def names_of(cls):
    """Return the names that a fixture may have for this class."""
    return cls.__name__, tag_of(cls), RELEASED_CLASS_NAMES.get(tag_of(cls))


def assert_same(value, expected):
    """Assert that `value` matches the fixture. As in the codec, fields count by their position."""
    if isinstance(expected, dict):
        assert expected["class"].partition(":")[2] in names_of(type(value))
        items = [getattr(value, field.name) for field in dataclasses.fields(value)]
        assert_same(items[: len(expected["fields"])], list(expected["fields"].values()))
    elif isinstance(expected, list):
        for item, expected_item in zip(value, expected, strict=True):
            assert_same(item, expected_item)
    else:
        assert by_name(value) == expected


@pytest.mark.parametrize("name", ROOTS)
def test_recorded_bytes_give_the_recorded_values_and_back(name, level):
    newest, released = Codec(ROOTS[name]), Codec(ROOTS[name], level=level)
    assert recorded(name, level)
    for data, expected in recorded(name, level):
        value = newest.decode(data)
        assert_same(value, expected)
        assert released.encode(value) == data


def fields_in_use(value):
    if isinstance(value, tuple):
        for item in value:
            yield from fields_in_use(item)
    elif dataclasses.is_dataclass(value):
        yield type(value), ""
        for field in dataclasses.fields(type(value)):
            if (item := getattr(value, field.name)) != field.default:
                yield type(value), field.name
                yield from fields_in_use(item)


def fields_of(hint, level):
    for part in get_args(getattr(hint, "__bound__", hint)):
        yield from fields_of(part, level)
    if dataclasses.is_dataclass(hint) and getattr(hint, "SINCE", 0) <= level:
        yield hint, ""
        hints = get_type_hints(hint)
        for field in dataclasses.fields(hint):
            if field.metadata.get("since", 0) <= level:
                yield hint, field.name
                yield from fields_of(hints[field.name], level)


@pytest.mark.parametrize("name", ROOTS)
def test_the_fixture_uses_every_field_of_its_level(name, level):
    codec = Codec(ROOTS[name])
    used = fields_in_use(tuple(codec.decode(data) for data, _ in recorded(name, level)))
    assert set(used) == {field for root in ROOTS[name] for field in fields_of(root, level)}


def as_json(expected):
    if isinstance(expected, dict):
        fields = expected["fields"].items()  # Level 6 has records with today's field names.
        return {STATE_KEYS.get(name, name): as_json(item) for name, item in fields}
    return [*map(as_json, expected)] if isinstance(expected, list) else expected


def test_mdcinspect_shows_the_released_field_names(level):
    entries = recorded("ring", level)
    assert entries
    for data, expected in entries:
        shown = committed_state(data, DeviceLocation("disk"))
        assert_contains(shown, as_json(expected["fields"]["state"]))


def assert_contains(shown, expected):
    if isinstance(expected, dict):
        for name, item in expected.items():
            assert_contains(shown[name], item)
    elif isinstance(expected, list):
        for item, expected_item in zip(shown, expected, strict=True):
            assert_contains(item, expected_item)
    else:
        assert shown == expected
