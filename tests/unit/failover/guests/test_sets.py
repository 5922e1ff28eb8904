"""The sets of bundles in the state directory, as release 0.9 has stored them."""

import json
import stat
from pathlib import Path

import pytest

from mdcluster.failover.guests.bundles import Bundle, expanded
from mdcluster.failover.guests.domain import GuestError
from mdcluster.failover.guests.sets import Stamp, Stamped, StoredSets, decode, encode
from tests.support.mock_libvirt import guest_xml


def stamped(name, stamp, disk="/dev/md/r1"):
    return Stamped(Stamp(*stamp), Bundle("a", guest_xml(name, disk)))


def test_the_sets_of_release_0_9_open():
    sets = StoredSets(Path(__file__).parents[3] / "fixtures/guest-bundles-1", "group")
    stamp, bundle = sets.get("cd40af24d069e18b")["web"]
    assert (bundle.domain.name, stamp, sets.applied("web")) == ("web", (4, 7), (4, 6))
    assert expanded(bundle.variables) == b"variables"
    assert expanded(bundle.tpm["tpm2/tpm2-00.permall"]) == b"tpm"
    assert sets.newest(["web"]) == {"web": (stamp, bundle)}


def test_each_guest_has_its_newest_bundle_from_any_whole_set(tmp_path):
    sets = StoredSets(tmp_path, "r")
    web, db = stamped("web", (5, 1), "/dev/md/r7"), stamped("db", (3, 2))
    sets.put({"web": stamped("web", (3, 9)), "db": db})
    digest = sets.put({"web": web, "db": stamped("db", (3, 1))})
    assert sets.newest(["web", "db", "mail"]) == {"web": web, "db": db}
    assert {stat.S_IMODE(one.stat().st_mode) for one in tmp_path.rglob("*")} == {0o600, 0o700}

    (tmp_path / "guests/r" / digest / "db").write_text("{")
    assert StoredSets(tmp_path, "r").get(digest) == {}


def test_a_new_stamp_exceeds_the_stored_one_and_marks_the_files_as_current(tmp_path):
    sets, before = StoredSets(tmp_path, "r"), stamped("web", (7, 1 << 60))
    assert sets.stamp("web", before, 3) == sets.applied("web") == (7, (1 << 60) + 1)
    assert sets.stamp("web", None, 9) == (9, (1 << 60) + 2)


@pytest.mark.parametrize("definition", [guest_xml("web", "/dev/md/r1"), ""])
def test_release_0_9_gets_the_devices_that_a_guest_runs_with(definition):
    running = guest_xml("web", "/dev/md/r2")
    record = json.loads(
        text := encode(one := Stamped(Stamp(1, 2), Bundle("a", definition, running)))
    )
    assert decode(text, "web") == one
    known = {key: record[key] for key in ("stamp", "xml", "variables", "tpm")}
    assert decode(json.dumps(known), "web").bundle == Bundle("", running)


@pytest.mark.parametrize(
    "change", [{"stamp": [1]}, {"xml": "!"}, {"tpm": {"../../x": ""}}, {"author": 1}, {"tpm": 1}]
)
def test_a_bad_bundle_is_refused(change):
    with pytest.raises(GuestError):
        decode(json.dumps(json.loads(encode(stamped("web", (1, 1)))) | change), "web")


def test_a_bundle_must_have_the_name_of_its_file():
    with pytest.raises(GuestError, match="another guest"):
        decode(encode(stamped("web", (1, 1))), "db")
