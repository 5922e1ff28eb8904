"""`mdcinspect rings`: committed states are shown with their field names."""

import json
from pathlib import Path

import pytest

from mdcluster.tools import mdcinspect
from tests.unit.tools.committed import create_committed_array


def test_a_committed_state_has_names(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = create_committed_array(tmp_path, 3).paths[0]
    assert mdcinspect.main(["rings", path]) == 0
    assert "    raid_disks: 2\n" in capsys.readouterr().out
    assert mdcinspect.main(["--json", "rings", path]) == 0
    state = json.loads(capsys.readouterr().out)["rings"][-1]["state"]
    assert [member["state"] for member in state["members"]] == ["in_sync", "in_sync", "spare"]
