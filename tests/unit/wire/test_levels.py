"""Encoding of fields and classes that a later feature level has added."""

from dataclasses import dataclass, make_dataclass
from typing import ClassVar

import msgpack
import pytest

from mdcluster.core.model.features import added, required_level
from mdcluster.wire.codec import Codec
from mdcluster.wire.errors import FeatureLevelError, SchemaError, WireError


@dataclass(frozen=True)
class Inner:
    size: int
    flag: bool = added(False)


@dataclass(frozen=True)
class Outer:
    items: tuple[Inner, ...]
    hint: str = added("", optional=True)
    later: int = added(0, since=4)


@dataclass(frozen=True)
class Level3Message:
    SINCE: ClassVar[int] = 3


CODECS = {level: Codec([Outer, Level3Message], level=level) for level in (2, 3, 4)}


def test_defaults_give_the_bytes_of_the_old_record():
    for codec in CODECS.values():
        assert codec.encode(Outer((Inner(1),))) == msgpack.packb(["Outer", [[1]]])


@pytest.mark.parametrize(
    ("value", "level"),
    [(Level3Message(), 3), (Outer((Inner(1, True),)), 3), (Outer((), later=1), 4)],
)
def test_a_new_value_needs_its_level(value, level):
    assert required_level(value) == level
    data = CODECS[level].encode(value)
    assert CODECS[4].decode(data) == value
    with pytest.raises(FeatureLevelError):
        CODECS[level - 1].encode(value)
    with pytest.raises(WireError):
        CODECS[level - 1].decode(data)


def test_an_optional_field_is_dropped_for_an_old_peer():
    value = Outer((), "advice")
    assert required_level(value) == 2
    assert CODECS[2].decode(CODECS[2].encode(value)) == Outer(())
    assert CODECS[3].decode(CODECS[3].encode(value)) == value


def test_each_value_has_one_encoding():
    with pytest.raises(WireError, match="canonical"):
        CODECS[3].decode(msgpack.packb(["Outer", [], ""]))


def test_added_fields_must_come_last():
    wrong = make_dataclass("Wrong", [("a", int, added(0)), ("b", int, 0)], frozen=True)
    with pytest.raises(SchemaError, match="last"):
        Codec([wrong])
