"""The `--json` output about intact and damaged members, checked against `docs/json`."""

from __future__ import annotations

import json

import pytest

from mdcluster.tools import mdcadm, mdcinspect
from tests.plain_images import patch, plain_array
from tests.unit.tools import schemas
from tests.unit.tools.committed import create_committed_array

Capture = pytest.CaptureFixture[str]
ACTIONS = ("examine", "examine-bitmap", "examine-badblocks", "query")


@pytest.fixture(scope="module")
def paths(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    """Create a cluster array with a failed member, a plain array, a torn member and a junk file."""
    tmp_path = tmp_path_factory.mktemp("members")
    made = create_committed_array(tmp_path, 3)
    made.fail(1)
    (tmp_path / "torn").mkdir()
    torn = plain_array(tmp_path / "torn").paths[0]
    patch(torn, 4096 + 190, b"\x77")
    noise = tmp_path / "noise"
    noise.write_bytes(b"?" * 8192)
    return [*made.paths, *plain_array(tmp_path).paths, torn, str(noise)]


@pytest.mark.parametrize("action", ACTIONS)
def test_mdcadm(action: str, paths: list[str], capsys: Capture) -> None:
    mdcadm.main([f"--{action}", "--json", *paths])
    schemas.check(action, json.loads(capsys.readouterr().out))


@pytest.mark.parametrize("view", mdcinspect.VIEWS)
def test_mdcinspect(view: str, paths: list[str], capsys: Capture) -> None:
    assert mdcinspect.main(["--json", view, *paths]) == 1
    document = json.loads(capsys.readouterr().out)
    schemas.check(f"mdcinspect-{view}", document)
    assert document[view]
    for alone in (paths[0], paths[3]):
        assert mdcinspect.main(["--json", view, alone]) == 0
        schemas.check(f"mdcinspect-{view}", json.loads(capsys.readouterr().out))


def test_each_has_its_schema() -> None:
    wanted = {*ACTIONS, *(f"mdcinspect-{view}" for view in mdcinspect.VIEWS)}
    assert wanted <= set(schemas.names())
