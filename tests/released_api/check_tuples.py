"""Programs unpack named tuples, so each keeps its released length."""

from pkgutil import resolve_name

from tests.released_api import api
from tests.released_api.public_names import LATEST_RELEASE


def test_every_released_named_tuple_keeps_its_length():
    released = dict(map(str.split, api.read(LATEST_RELEASE / "tuples.txt.xz")))
    assert released["mdcluster.control:WaitResult"] == "3"
    present = {name: str(len(resolve_name(name)._fields)) for name in released}
    assert present == released, "add fields as mdcluster/control/_later_fields.py describes"
