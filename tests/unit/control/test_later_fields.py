"""A named tuple that has gained a field since its release."""

import copy
import pickle
from typing import NamedTuple

import pytest

from mdcluster.control._later_fields import tuple_length
from mdcluster.control.errors import ProtocolError
from mdcluster.control.json_records import from_json, to_json
from mdcluster.control.verbs import ARGS, Verb, build_request


@tuple_length(2)
class Disk(NamedTuple):
    name: str
    size: int = 0
    site: str = ""

    @property
    def label(self):
        return f"{self.name}@{self.site}"


class Shelf(NamedTuple):
    disks: tuple[Disk, ...]


DISK = Disk("a", 8, site="east")


def test_an_old_program_sees_the_released_tuple():
    name, size = DISK
    assert DISK == (name, size) == ("a", 8) and DISK in {("a", 8)}
    assert DISK._asdict() == dict(zip(Disk._fields, DISK, strict=True))


@pytest.mark.parametrize("rebuilt", [Disk._make(DISK), Disk(*DISK), Disk(**DISK._asdict())])
def test_a_record_equals_one_that_is_rebuilt_from_its_items(rebuilt):
    assert (rebuilt.site, DISK.site) == ("", "east")
    assert rebuilt == DISK and Shelf((rebuilt,)) == Shelf((DISK,))
    assert (rebuilt != DISK) is False
    assert len({rebuilt, DISK}) == 1
    assert rebuilt._replace(size=9) != DISK


def test_the_later_field_is_part_of_the_record():
    assert DISK._replace(name="b").label == "b@east"
    assert to_json(DISK._replace(site="west")) != to_json(DISK)
    assert repr(DISK) == "Disk(name='a', size=8, site='east')"
    assert copy.deepcopy(DISK).site == pickle.loads(pickle.dumps(DISK)).site == "east"
    with pytest.raises(AttributeError):
        DISK.site = "west"


def test_it_goes_through_json():
    document = to_json(Shelf((DISK,)))
    assert document == {"disks": [{"name": "a", "size": 8, "site": "east"}]}
    assert from_json(Shelf, document, "reply").disks[0].site == "east"
    assert from_json(Disk, {"name": "a"}, "reply").site == ""
    with pytest.raises(ProtocolError, match="site"):
        from_json(Disk, {"name": "a", "site": 1}, "reply")


def test_a_request_omits_its_default_for_an_older_daemon(monkeypatch):
    monkeypatch.setitem(ARGS, Verb.DETAIL, Disk)
    assert build_request(1, Verb.DETAIL, Disk("a")).args == {"name": "a"}
    assert build_request(1, Verb.DETAIL, DISK).args["site"] == "east"


def test_a_subclass_may_have_its_own_constructor_and_attributes():
    class Noted(Disk):
        def __new__(cls, note):
            disk = super().__new__(cls, "a", 8, "east")
            disk.note = note
            return disk

    assert Noted("spare") == DISK
    assert Noted("spare")._replace(name="b").label == "b@east"
