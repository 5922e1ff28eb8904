"""A record must behave as one of `typing.NamedTuple` does, however it is first used."""

import copy
import inspect
import typing

import pytest

from mdcluster.control import named_tuples


def declare(base):
    class Disk(base):
        """A disk."""

        name: str
        index: int = 3
        paths: tuple[str, ...] = ()

        @property
        def label(self):
            return f"{self.name}{self.index}"

    return Disk


def matched(disk):
    cls = type(disk)
    match disk:
        case cls(name, index):
            return name, index


@pytest.mark.parametrize(
    "use",
    [
        lambda cls: (cls._fields, cls._field_defaults, typing.get_type_hints(cls)),
        lambda cls: (cls.__mro__[1:], type(cls), hasattr(cls("a"), "__dict__"), cls.__doc__),
        lambda cls: (repr(cls("a", paths=("p",))), cls("a", 4).label, cls("a")._asdict()),
        lambda cls: repr(cls._make(["a", 1, ()])._replace(index=2)),
        lambda cls: repr(copy.deepcopy(copy.replace(cls("a"), name="b"))),
        lambda cls: repr(type("Spare", (cls,), {})("a")),
        lambda cls: list(inspect.signature(cls).parameters),
        lambda cls: matched(cls("a")),
    ],
)
def test_a_record_behaves_as_the_standard_one(use):
    assert use(declare(named_tuples.NamedTuple)) == use(declare(typing.NamedTuple))


@pytest.mark.parametrize("use", [lambda cls: cls(), lambda cls: cls._make(["a"])])
def test_missing_fields_are_refused(use):
    with pytest.raises(TypeError):
        use(declare(named_tuples.NamedTuple))


def test_a_required_field_cannot_follow_a_default():
    class Disk(named_tuples.NamedTuple):
        index: int = 3
        name: str

    with pytest.raises(TypeError, match="follows one with a default"):
        Disk(1, "a")
