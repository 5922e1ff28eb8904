"""`mdcinspect` on failing disks: one unreadable sector must not hide the remaining metadata."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from mdcluster.metadata.layout import AREA_OFFSET_BYTES, RECORD_BYTES
from mdcluster.tools import mdcinspect
from tests.unit.limits import LIMIT_S
from tests.unit.members.kit import BreakSector, bad_sectors
from tests.unit.tools.committed import CommittedArray, create_committed_array

Capture = pytest.CaptureFixture[str]


@pytest.fixture
def array(tmp_path: Path) -> CommittedArray:
    return create_committed_array(tmp_path)


@pytest.fixture
def break_sector(array: CommittedArray, monkeypatch: pytest.MonkeyPatch) -> BreakSector:
    """Return a function that makes the first member's sector at a given byte offset unreadable."""
    monkeypatch.setattr(mdcinspect, "SCAN_PAUSE_S", 0.0)
    return bad_sectors(array.paths[0], monkeypatch)


def run_view(capsys: Capture, view: str, *paths: str) -> dict[str, object]:
    """Run a view, expect exit code 2 and one I/O error, and return the view's first JSON entry."""
    assert mdcinspect.main(["--json", view, *paths]) == 2
    out, err = capsys.readouterr()
    assert err.count("Input/output error") == err.count("\n") == 1
    (first, *_) = json.loads(out)[view]
    assert isinstance(first, dict)
    return first


def test_one_copy_of_the_header(
    array: CommittedArray, break_sector: BreakSector, capsys: Capture
) -> None:
    break_sector(AREA_OFFSET_BYTES)
    assert run_view(capsys, "verify", *array.paths)["newest"] == {"term": 1, "seq": 8}


def test_one_record_of_a_ring(
    array: CommittedArray, break_sector: BreakSector, capsys: Capture
) -> None:
    member = array.member(0)
    assert member.header is not None
    break_sector(member.header.area.ring_offset_bytes(0) + RECORD_BYTES)
    assert mdcinspect.main(["--json", "rings", array.paths[0]]) == 2
    commits = json.loads(capsys.readouterr().out)["rings"]
    assert [one["seq"] for one in commits] == [2, 4, 6, 8]


def test_one_bitmap_slot(array: CommittedArray, break_sector: BreakSector, capsys: Capture) -> None:
    member = array.member(0)
    assert member.header is not None
    area = member.header.area
    array.patch(0, area.slot_offset_bytes(1), b"\x07")
    break_sector(area.slot_offset_bytes(0))
    union = run_view(capsys, "bitmap", array.paths[0])["union"]
    assert isinstance(union, dict)
    assert (union["dirty_chunks"], union["complete"]) == (3, False)


def test_the_superblock(array: CommittedArray, break_sector: BreakSector, capsys: Capture) -> None:
    break_sector(4096)
    found = run_view(capsys, "compare", *array.paths)
    members = found["members"]
    assert isinstance(members, list)
    assert [one["word"] for one in members] == ["wins", "damaged"]


def test_output_that_cannot_be_written_is_no_damage(array: CommittedArray) -> None:
    command = [sys.executable, "-m", "mdcluster.tools.mdcinspect", "verify", array.paths[0]]
    with open("/dev/full", "w", encoding="utf-8") as full:
        done = subprocess.run(
            command, stdout=full, stderr=subprocess.PIPE, text=True, timeout=LIMIT_S, check=False
        )
    assert done.returncode == 2
    assert done.stderr == "mdcinspect: cannot write the output: No space left on device\n"
