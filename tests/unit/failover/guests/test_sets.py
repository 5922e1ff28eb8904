"""The sets of bundles in the state directory, as release 0.9 has stored them."""

import base64
import json
import zlib
from pathlib import Path

import pytest

from mdcluster.failover.guests.pool.bundles import Bundle, expanded
from mdcluster.failover.guests.pool.sets import StoredSets
from tests.support.mock_libvirt import guest_xml
from tests.support.stored_sets import store_set

WEB, DB = (Bundle("", guest_xml(name, "/dev/md/r1")) for name in ("web", "db"))


def test_the_sets_of_release_0_9_open():
    sets = StoredSets(Path(__file__).parents[3] / "fixtures/guest-bundles-1", "group")
    stamp, bundle = sets.whole["cd40af24d069e18b"]["web"]
    assert (bundle.domain.name, stamp, sets.applied("web")) == ("web", (4, 7), (4, 6))
    assert expanded(bundle.variables) == b"variables"
    assert expanded(bundle.tpm["tpm2/tpm2-00.permall"]) == b"tpm"
    assert sets.newest("web") == (stamp, bundle)


def test_each_guest_has_its_newest_bundle_from_any_whole_set(tmp_path):
    edited = Bundle("", guest_xml("web", "/dev/md/r7"))
    store_set(tmp_path, "r", WEB, DB, stamp=(3, 9))
    digest = store_set(tmp_path, "r", edited, stamp=(5, 1))
    found = map(StoredSets(tmp_path, "r").newest, ("web", "db", "mail"))
    assert [*found] == [((5, 1), edited), ((3, 9), DB), None]

    (tmp_path / "guests/r" / digest / "web").write_text("{")
    assert StoredSets(tmp_path, "r").newest("web") == ((3, 9), WEB)


def changed(state_dir, change):
    path = state_dir / "guests/r" / store_set(state_dir, "r", WEB) / "web"
    path.write_text(json.dumps(json.loads(path.read_text()) | change))
    return StoredSets(state_dir, "r").newest("web")


def test_the_keys_that_release_0_10_has_added_are_read(tmp_path):
    defined = guest_xml("web", "/dev/md/r2")
    text = base64.b64encode(zlib.compress(defined.encode())).decode()
    found = changed(tmp_path, {"author": "a", "definition": text})
    assert found.bundle == Bundle("a", defined, WEB.xml)


@pytest.mark.parametrize(
    "change", [{"stamp": [1]}, {"xml": "!"}, {"tpm": {"../../x": ""}}, {"author": 1}, {"tpm": 1}]
)
def test_a_bad_bundle_is_refused(tmp_path, change):
    assert changed(tmp_path, change) is None


def test_a_bundle_must_have_the_name_of_its_file(tmp_path):
    folder = tmp_path / "guests/r" / store_set(tmp_path, "r", WEB)
    (folder / "web").rename(folder / "db")
    assert StoredSets(tmp_path, "r").whole == {}
