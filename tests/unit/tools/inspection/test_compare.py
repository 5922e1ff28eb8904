"""`mdcinspect compare`: the members that win by the daemon's rules, and the fields that differ."""

from __future__ import annotations

import json
import os
from dataclasses import replace
from pathlib import Path

import pytest

from mdcluster.metadata.superblock import (
    FEATURE_RECOVERY,
    ROLE_FAULTY,
    ROLE_SPARE,
    SUPER_OFFSET_BYTES,
)
from mdcluster.tools import mdcinspect
from tests.plain_images import plain_array
from tests.unit.tools.committed import CommittedArray, create_committed_array

pytestmark = pytest.mark.extended

Capture = pytest.CaptureFixture[str]


def run_compare(capsys: Capture, *paths: str, code: int) -> dict[str, object]:
    assert mdcinspect.main(["--json", "compare", *paths]) == code
    (array,) = json.loads(capsys.readouterr().out)["compare"]
    assert isinstance(array, dict)
    return array


def verdicts(array: dict[str, object]) -> list[tuple[str, bool]]:
    members = array["members"]
    assert isinstance(members, list)
    return [(member["word"], member["wins"]) for member in members]


def fields(array: dict[str, object]) -> set[str]:
    rows = array["differences"]
    assert isinstance(rows, list)
    return {row["field"] for row in rows}


@pytest.fixture
def array(tmp_path: Path) -> CommittedArray:
    return create_committed_array(tmp_path, 3)


def test_members_of_one_commit(array: CommittedArray, capsys: Capture) -> None:
    found = run_compare(capsys, *array.paths, code=0)
    assert found["rule"] == "commits"
    assert verdicts(found) == [("wins", True), ("wins", True), ("spare", False)]
    assert fields(found) == set()
    assert mdcinspect.main(["compare", *array.paths]) == 0
    out = capsys.readouterr().out
    assert "nothing else differs" in out
    assert "in sync by commit (1, 8)" in out


def test_an_old_copy_loses(array: CommittedArray, capsys: Capture) -> None:
    array.commit(skip=(1,))
    found = run_compare(capsys, *array.paths, code=1)
    assert verdicts(found)[1] == ("behind", False)
    assert {"events", "newest_commit"} <= fields(found)


def test_a_failed_member_loses(array: CommittedArray, capsys: Capture) -> None:
    array.fail(1)
    found = run_compare(capsys, *array.paths, code=1)
    assert verdicts(found)[:2] == [("wins", True), ("faulty", False)]
    assert verdicts(found)[2] == ("recovering", False)  # The spare took the failed member's role.


def test_a_removed_member_is_no_member(array: CommittedArray, capsys: Capture) -> None:
    array.fail(1)
    array.remove(1)
    assert verdicts(run_compare(capsys, *array.paths, code=1))[1] == ("removed", False)


def test_a_member_whose_superblock_lags_its_rings_still_wins(
    array: CommittedArray, capsys: Capture
) -> None:
    """A former writer's late write can restore an old superblock, but the ring keeps the commit."""
    array.change(1, lambda one: replace(one, events=one.events - 2))
    assert mdcinspect.main(["compare", *array.paths]) == 0
    out = capsys.readouterr().out
    assert "in sync by commit (1, 8); its superblock is older than its rings" in out


def test_without_the_commit_the_events_count(array: CommittedArray, capsys: Capture) -> None:
    for number in range(3):
        array.change(number, lambda one: replace(one, events=one.events + 2))
    found = run_compare(capsys, *array.paths, code=0)
    assert found["rule"] == "events"
    assert verdicts(found) == [("wins", True), ("wins", True), ("spare", False)]


def test_plain_members_by_events(tmp_path: Path, capsys: Capture) -> None:
    plain = plain_array(tmp_path, disks=3)
    plain.rewrite_superblock(1, lambda one: replace(one, events=one.events - 1))
    plain.rewrite_superblock(2, lambda one: replace(one, events=one.events - 2))
    found = run_compare(capsys, *plain.paths, code=1)
    assert found["rule"] == "events"
    assert verdicts(found) == [("wins", True), ("wins", True), ("behind", False)]
    assert {"events", "seq"} == fields(found)


def test_a_damaged_superblock_does_not_make_a_failed_member_win(
    array: CommittedArray, capsys: Capture
) -> None:
    """The rings of the damaged member are still readable, and they record the failure."""
    array.fail(1)
    array.patch(0, SUPER_OFFSET_BYTES + 193, b"?")
    found = run_compare(capsys, *array.paths, code=1)
    assert verdicts(found) == [("faulty", False), ("recovering", False), ("damaged", False)]


def test_a_writer_killed_between_two_superblocks(array: CommittedArray, capsys: Capture) -> None:
    """Rings are written first, so the member with the older superblock has all the commits."""
    old = array.member(0).superblock
    array.commit()
    array.commit()
    array.change(0, lambda _: old)  # type: ignore[arg-type, return-value]
    found = run_compare(capsys, *array.paths, code=0)
    assert verdicts(found)[:2] == [("wins", True), ("wins", True)]
    assert mdcinspect.main(["--json", "checkpoint", *array.paths]) == 0
    (one,) = json.loads(capsys.readouterr().out)["checkpoint"]
    assert [member["up_to_date"] for member in one["members"]] == [True, True, False]


@pytest.mark.parametrize("level", [1, 10])
def test_only_the_first_copy_wins_while_a_resync_is_open(
    tmp_path: Path, capsys: Capture, level: int
) -> None:
    array = create_committed_array(tmp_path, level=level, clean=False)
    found = run_compare(capsys, *array.paths, code=0)
    assert verdicts(found) == [("wins", True), ("resyncing", False)]
    assert mdcinspect.main(["--json", "checkpoint", *array.paths]) == 0
    (one,) = json.loads(capsys.readouterr().out)["checkpoint"]
    assert one["resync"] == "position"


@pytest.mark.parametrize("guarded", [True, False], ids=("cluster", "plain"))
def test_a_device_that_was_cut_short(tmp_path: Path, capsys: Capture, guarded: bool) -> None:
    """The superblock of the truncated device is intact and still identifies the array."""
    paths = create_committed_array(tmp_path).paths if guarded else plain_array(tmp_path).paths
    os.truncate(paths[1], 9 << 20)
    found = run_compare(capsys, *paths, code=1)
    assert verdicts(found) == [("wins", True), ("damaged", False)]
    assert found["absent"] == []
    for view in ("compare", "checkpoint"):
        assert mdcinspect.main([view, *paths]) == 1
        assert "truncated: part of its data is missing" in capsys.readouterr().out
    assert mdcinspect.main(["verify", paths[1]]) == 1
    assert f"{paths[1]}: a member of array" in capsys.readouterr().out


def test_a_device_that_was_cut_short_may_have_the_newest_data(
    tmp_path: Path, capsys: Capture
) -> None:
    plain = plain_array(tmp_path)
    plain.rewrite_superblock(1, lambda one: replace(one, events=one.events + 9))
    os.truncate(plain.paths[1], 9 << 20)
    assert mdcinspect.main(["compare", *plain.paths]) == 1
    assert "is missing; the remaining data is the newest" in capsys.readouterr().out


def test_a_plain_array_in_use_is_not_at_the_beginning_of_a_resync(
    tmp_path: Path, capsys: Capture
) -> None:
    """md stores a resync offset of 0 while an array is being written to."""
    plain = plain_array(tmp_path, resync=0)
    assert verdicts(run_compare(capsys, *plain.paths, code=0)) == [
        ("wins", True),
        ("resyncing", False),
    ]
    assert mdcinspect.main(["checkpoint", *plain.paths]) == 0
    out = capsys.readouterr().out
    assert "equal if the array is in use" in out
    assert (out.count("  active  "), "0.0%" in out) == (2, False)


def test_each_of_three_raid10_members_has_first_copies(tmp_path: Path, capsys: Capture) -> None:
    """With two copies on three disks, the second chunk's first copy is on the last disk."""
    plain = plain_array(tmp_path, level=10, disks=3, resync=1024)
    assert verdicts(run_compare(capsys, *plain.paths, code=0)) == [("wins", True)] * 3
    assert verdicts(run_compare(capsys, *plain.paths[1:], code=0)) == [("wins", True)] * 2
    (tmp_path / "4").mkdir()
    plain = plain_array(tmp_path / "4", level=10, disks=4, resync=1024)
    found = verdicts(run_compare(capsys, *plain.paths, code=0))
    assert found == [("wins", True), ("resyncing", False)] * 2


def test_dirty_chunks_may_differ_after_all_hosts_crash(
    array: CommittedArray, capsys: Capture
) -> None:
    """If all hosts crash at once, no commit records the crash. Only the bitmaps show it."""
    header = array.member(1).header
    assert header is not None
    (slot, *_), nobodys = array.state.slots, header.area.slot_count - 1
    array.patch(1, header.area.slot_offset_bytes(nobodys), b"\xff")
    assert checkpoint(capsys, *array.paths) == ("done", "")
    array.patch(1, header.area.slot_offset_bytes(slot.index), b"\x07")
    assert checkpoint(capsys, *array.paths) == ("bitmap", "if no host runs it, 3 chunks may differ")


def test_dirty_chunks_need_no_resync_without_redundancy(tmp_path: Path, capsys: Capture) -> None:
    array = create_committed_array(tmp_path)
    array.fail(1)
    header = array.member(0).header
    assert header is not None
    array.patch(0, header.area.slot_offset_bytes(array.state.slots[0].index), b"\x07")
    assert checkpoint(capsys, array.paths[0]) == ("done", "")


def checkpoint(capsys: Capture, *paths: str) -> tuple[str, str]:
    """Return the checkpoint view's resync state, and its "if no host runs it" line or ""."""
    assert mdcinspect.main(["--json", "checkpoint", *paths]) == 0
    (one,) = json.loads(capsys.readouterr().out)["checkpoint"]
    assert mdcinspect.main(["checkpoint", *paths]) == 0
    lines = [line.strip() for line in capsys.readouterr().out.splitlines()]
    return one["resync"], "".join(line for line in lines if line.startswith("if no host"))


def test_members_not_given_are_named(array: CommittedArray, capsys: Capture) -> None:
    assert mdcinspect.main(["compare", array.paths[1]]) == 0
    assert "not given: role 0, device" in capsys.readouterr().out


@pytest.mark.parametrize("view", ["compare", "checkpoint", "verify"])
def test_a_lone_plain_member_gets_a_hint_about_the_missing_one(
    tmp_path: Path, capsys: Capture, view: str
) -> None:
    """The missing member may be newer, which the given member's superblock cannot show."""
    plain = plain_array(tmp_path)
    assert mdcinspect.main([view, plain.paths[1]]) == 0
    hint = "not given, or not readable: role 0; it may be newer"
    assert hint in capsys.readouterr().out
    assert mdcinspect.main([view, *plain.paths]) == 0
    assert hint not in capsys.readouterr().out


def test_a_plain_member_that_is_recovering_is_not_read(tmp_path: Path, capsys: Capture) -> None:
    plain = plain_array(tmp_path)
    part = {"feature_map": FEATURE_RECOVERY, "recovery_offset_sectors": 2048}
    plain.rewrite_superblock(1, lambda one: replace(one, **part))  # type: ignore[arg-type]
    assert verdicts(run_compare(capsys, *plain.paths, code=0)) == [
        ("wins", True),
        ("recovering", False),
    ]


@pytest.mark.parametrize("away", [ROLE_FAULTY, ROLE_SPARE], ids=("old-md", "md"))
@pytest.mark.parametrize("behind", [0, 2])
def test_neither_half_of_a_forked_plain_array_wins(
    tmp_path: Path, capsys: Capture, behind: int, away: int
) -> None:
    """Each half lists the other as failed, so neither half may win."""
    plain = plain_array(tmp_path)
    others = plain.superblocks[0].dev_roles[2:]
    for number, roles in ((0, (0, away)), (1, (away, 1))):
        events = plain.superblocks[number].events - behind * number
        facts = {"dev_roles": (*roles, *others), "events": events}
        plain.rewrite_superblock(number, lambda one, facts=facts: replace(one, **facts))  # type: ignore[misc]
    for paths in (plain.paths, plain.paths[::-1]):
        assert verdicts(run_compare(capsys, *paths, code=1)) == [
            ("forked", False),
            ("forked", False),
        ]


def test_members_of_two_arrays_are_told_apart(tmp_path: Path, capsys: Capture) -> None:
    (tmp_path / "a").mkdir()
    paths = [*create_committed_array(tmp_path / "a").paths, *plain_array(tmp_path).paths]
    assert mdcinspect.main(["compare", *paths]) == 1
    err = capsys.readouterr().err
    assert err.count("\n") == 1
    assert "only members of the same array can be compared" in err
