"""A check that the version changes whenever a stored format or a wire format changes.

Otherwise pip would not upgrade the old build, and a refusal could not name the required version.
"""

import json
import re
from pathlib import Path
from uuid import UUID

from packaging.version import Version

from mdcluster.config import keystore
from mdcluster.config.identity import render_identity
from mdcluster.core.model.features import FLOOR_FEATURE_LEVEL, MAX_FEATURE_LEVEL
from mdcluster.md.kernel.device.takeover_file import TakeoverFile, write_takeover_file
from mdcluster.members import leave_records, nonce_format
from mdcluster.metadata import cluster_area
from mdcluster.witness import disk
from tests.fixtures.record_fields import ROOTS
from tests.released import RELEASES
from tests.support.fingerprint import fingerprint

ROOT = Path(__file__).parents[3]
VERSION = re.search(r"^version = (.*)", (ROOT / "setup.cfg").read_text(), re.M)[1]

FORMATS = {}
FORMATS["0.5.0"] = {
    "feature level": 5,
    "records": "4dec4ff2feac",
    "cluster area": 1,
    "identity": 1,
    "leave-record": 1,
    "nonce": 1,
    "notes": 2,
    "poison": 1,
    "quorum-disk": 1,
    "revoked": 1,
    "secret-key": 1,
}
FORMATS["0.6.0"] = FORMATS["0.5.0"] | {"feature level": 6, "records": "12b260656f0d"}
FORMATS["0.7.0"] = FORMATS["0.6.0"] | {"feature level": 7, "records": "87a4a0f75d5b"}
FORMATS["0.7.0"]["witness-log"] = 1
FORMATS["0.8.0"] = FORMATS["0.7.0"] | {"feature level": 8, "records": "b3ffa77fd064"}
FORMATS["0.8.0"]["member-mark"] = 1
FORMATS["0.9.0"] = FORMATS["0.8.0"] | {"feature level": 9, "records": "ffe005ffa777"}
FORMATS["0.9.0"]["guest-bundles"] = 1
FORMATS["0.10.0"] = FORMATS["0.9.0"] | {"feature level": 10, "records": "1cb1cc023a4d", "notes": 3}
FORMATS["0.10.0"] |= {"quorum-disk": 2, "guest-area": 1, "guest-bundles": 2, "sealed-bundle": 2}
FORMATS["0.11.0"] = FORMATS["0.10.0"] | {"feature level": 11}
"""The formats of each version. Never edit a released version's row. Add a new row instead."""


def formats_of_this_build(folder):
    """Return this build's format numbers, including any that a fixture named FORMAT-NUMBER has."""
    found = {}
    for path in (ROOT / "tests/fixtures").iterdir():
        if named := re.fullmatch(r"(?!level)([a-z-]+)-(\d+)(\..*)?", path.name):
            found[named[1]] = max(found.get(named[1], 0), int(named[2]))
    write_takeover_file(
        folder / "notes", TakeoverFile("array", 24, False, {}, gate_names=("dm-3",))
    )
    return found | {
        "feature level": MAX_FEATURE_LEVEL,
        "records": fingerprint(
            [root for roots in ROOTS.values() for root in roots], MAX_FEATURE_LEVEL
        ),
        "cluster area": cluster_area.VERSION,
        "identity": int(render_identity(UUID(int=1)).split()[1]),
        "leave-record": leave_records._VERSION,
        "nonce": nonce_format._VERSION,
        "notes": json.loads((folder / "notes").read_text())["format"],
        "quorum-disk": max(disk._FORMATS),
        "secret-key": int(keystore._KEY_FILE_PREFIX.split()[1]),
    }


def test_no_format_changes_without_the_version(tmp_path):
    advice = "Raise the version in setup.cfg, and add its row to FORMATS."
    assert formats_of_this_build(tmp_path) == FORMATS.get(VERSION), advice


def test_the_version_is_newer_than_every_other():
    others = {*FORMATS} - {VERSION} | {version for version, _ in RELEASES.values()}
    assert Version(VERSION) > max(map(Version, others))


def test_the_changelog_and_the_manual_have_the_version():
    assert re.search(r"^## (\S+)", (ROOT / "CHANGELOG.md").read_text(), re.M)[1] == VERSION
    manual = (ROOT / "docs/guide/UPGRADE.md").read_text()
    levels = f"level {MAX_FEATURE_LEVEL}, and connects to daemons from level {FLOOR_FEATURE_LEVEL}."
    assert f"mdcluster {VERSION.rpartition('.')[0]} has feature {levels}" in manual
    assert f"cannot upgrade to {VERSION} " in manual
