"""`mdcinspect verify`: each kind of damaged or inconsistent metadata is reported in one line."""

from __future__ import annotations

import json
import struct
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from uuid import UUID

import pytest

from mdcluster.core.model.cluster import Entry
from mdcluster.members.records import ENTRY_CODEC
from mdcluster.metadata import superblock as sb
from mdcluster.metadata.cluster_area import AreaHeader, NodeEntry, encode_header
from mdcluster.tools import mdcinspect
from mdcluster.tools.inspection import verify as inspect_verify
from tests.plain_images import (
    BITMAP_AT_SECTORS,
    patch,
    plain_array,
    write_bad_block_log,
    write_bitmap,
)
from tests.unit.tools.committed import CommittedArray, create_committed_array
from tests.unit.variants import extended_except

pytestmark = pytest.mark.extended

BITMAP_AT_BYTES = sb.SUPER_OFFSET_BYTES + BITMAP_AT_SECTORS * sb.SECTOR


@pytest.fixture
def array(tmp_path: Path) -> CommittedArray:
    return create_committed_array(tmp_path)


def test_a_sound_array(array: CommittedArray, capsys: pytest.CaptureFixture[str]) -> None:
    assert mdcinspect.main(["verify", *array.paths]) == 0
    out, err = capsys.readouterr()
    assert err == ""
    assert "newest commit: (term, seq) = (1, 8)" in out
    assert out.count("wrong") == 0
    assert mdcinspect.main(["--json", "verify", array.paths[0]]) == 0
    (one,) = json.loads(capsys.readouterr().out)["verify"]
    assert one["newest"] == {"term": 1, "seq": 8}
    assert one["members"][0]["findings"] == dict.fromkeys(inspect_verify.METADATA_PARTS, 0)
    assert [absent["role"] for absent in one["absent"]] == [1]


def test_a_plain_array_is_sound_without_an_area(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    plain = plain_array(tmp_path)
    assert mdcinspect.main(["--json", "verify", *plain.paths]) == 0
    out, err = capsys.readouterr()
    assert err == ""
    findings = json.loads(out)["verify"][0]["members"][1]["findings"]
    assert {part for part, count in findings.items() if count == 0} == {
        *("device", "superblock", "bitmaps", "places", "array")
    }


def test_an_internal_bitmap_that_md_would_refuse(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    array = plain_array(tmp_path, disks=4)
    patch(array.paths[0], BITMAP_AT_BYTES, bytes(4096))
    write_bitmap(array.paths[1], array.superblocks[1], uuid=UUID(int=1))
    patch(array.paths[2], BITMAP_AT_BYTES + 4, b"\x06")  # Only later kernels use bitmap version 6.
    roles = (0, 1, 2, *[sb.ROLE_SPARE] * 125)
    array.rewrite_superblock(3, lambda one: replace(one, dev_roles=roles))
    patch(array.paths[3], BITMAP_AT_BYTES, bytes(4096))  # `mdadm --grow` gives spares no bitmap.
    assert mdcinspect.main(["--json", "verify", *array.paths]) == 1
    document = json.loads(capsys.readouterr().out)
    found = [(one["device"], one["kind"]) for one in document["problems"]]
    assert found == list(zip(array.paths, ("damaged", "damaged", "unsupported"), strict=False))
    members = document["verify"][0]["members"]
    assert [member["findings"]["bitmaps"] for member in members] == [1, 1, 1, 0]


def test_bad_blocks_that_md_has_noted(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    array = plain_array(tmp_path)
    write_bad_block_log(array.paths[1], struct.pack("<QQ", 100 << 10 | 8, 5000 << 10 | 3))
    assert mdcinspect.main(["verify", *array.paths]) == 0  # The superblock does not enable the log.
    capsys.readouterr()
    features = sb.FEATURE_BITMAP | sb.FEATURE_BAD_BLOCKS
    array.rewrite_superblock(1, lambda one: replace(one, feature_map=features))
    assert mdcinspect.main(["verify", *array.paths]) == 1
    err = capsys.readouterr().err
    assert err.count("\n") == 1
    assert f"{array.paths[1]} at byte" in err
    assert "its bad block log lists 11 sectors, which are not read" in err


def damage_superblock(**changes: object) -> Callable[[CommittedArray], object]:
    return lambda array: array.change(1, lambda one: replace(one, **changes))  # type: ignore[arg-type]


def damage_header(change: Callable[[AreaHeader], AreaHeader]) -> Callable[[CommittedArray], object]:
    def damage(array: CommittedArray) -> None:
        now = array.member(1).header
        assert now is not None
        made = change(replace(now, generation=now.generation + 1))
        array.patch(1, made.area.header_offset_bytes(made.copy_index), encode_header(made))

    return damage


def damage_node_table(*changes: dict[str, object]) -> Callable[[CommittedArray], object]:
    def change(one: AreaHeader) -> AreaHeader:
        made = [
            replace(node, **fields)  # type: ignore[arg-type]
            for node, fields in zip(one.nodes, (*changes, {}, {}), strict=False)
        ]
        return replace(one, nodes=tuple(made))

    return damage_header(change)


def damage_bitmap(slot: int, at_byte: int) -> Callable[[CommittedArray], object]:
    def damage(array: CommittedArray) -> None:
        now = array.member(1).header
        assert now is not None
        array.patch(1, now.area.slot_offset_bytes(slot) + at_byte, b"\x01")

    return damage


DAMAGES: list[tuple[str, str, Callable[[CommittedArray], object], str]] = [
    ("bad-checksum", "superblock", lambda a: a.patch(1, 4200, b"\xff"), "checksum"),
    ("unfinished", "superblock", damage_superblock(events=(1 << 32) + 6), "a ring has (1, 8)"),
    (
        "damaged",
        "superblock",
        damage_superblock(dev_number=500),
        "is not in its table of 128 roles",
    ),
    ("damaged", "superblock", damage_superblock(data_size_sectors=20000), "are used of"),
    (
        "damaged",
        "superblock",
        damage_superblock(resync_offset_sectors=9 << 30),
        "resync is at sector",
    ),
    (
        "damaged",
        "superblock",
        damage_superblock(
            feature_map=sb.GUARD_BIT | sb.FEATURE_RECOVERY, recovery_offset_sectors=1 << 40
        ),
        "recovery is at sector 1099511627776 of 22528",
    ),
    (
        "damaged",
        "superblock",
        damage_superblock(dev_roles=(0, 1, 7, *[sb.ROLE_SPARE] * 125)),
        "role 7 is assigned in an array of 2 devices",
    ),
    (
        "damaged",
        "superblock",
        damage_superblock(dev_roles=(0, 1, 1, 1, *[sb.ROLE_SPARE] * 124)),
        "role 1 is assigned 3 times",
    ),
    ("damaged", "array", damage_superblock(layout=7), "not match its commit (1, 8): layout"),
    ("damaged", "array", damage_superblock(devflags=1), "not match its commit (1, 8): devflags"),
    ("damaged", "array", damage_superblock(set_name="other"), "but a different set_name"),
    ("foreign", "array", damage_superblock(dev_number=0), "device number 0 is also used by "),
    (
        "foreign",
        "array",
        damage_superblock(dev_roles=(0, 0, *[sb.ROLE_SPARE] * 126)),
        "role 0 is also used by ",
    ),
    ("unfinished", "area", damage_superblock(feature_map=0), "the superblock is plain md"),
    ("overlap", "places", damage_superblock(data_size_sectors=1 << 30), "the data ends at byte"),
    (
        "overlap",
        "places",
        damage_superblock(bblog_size_sectors=8, bblog_offset_sectors=4),
        "the bad block log begins within the superblock",
    ),
    (
        "foreign",
        "area",
        damage_header(lambda h: replace(h, device_uuid=UUID(int=1))),
        "area of device",
    ),
    (
        "damaged",
        "area",
        damage_header(lambda h: replace(h, bitmap_covered_sectors=128)),
        "bitmaps cover 128",
    ),
    ("damaged", "area", damage_node_table({"bitmap_slot": 1}), "bitmap slot 1 occurs 2 times"),
    ("damaged", "area", damage_node_table({"voter_index": 2}), "ring 2 occurs 2 times"),
    ("misplaced", "area", damage_node_table({"bitmap_slot": 64}), "bitmap slot 64 does not exist"),
    ("bad-checksum", "area", lambda a: a.patch(1, 262144 - 4096, b"MDCLNONC"), "nonce block"),
    ("torn", "rings", lambda a: a.patch(1, 270336 + 16384 * 5 - 8, b"\xff"), "torn"),
    (
        "stale",
        "rings",
        lambda a: a.change_record(1, 8, term=0),
        "has (term, seq) (0, 8)",
    ),
    ("unsupported", "rings", lambda a: a.change_record(1, 4, payload=b"\x01"), "this version"),
    ("damaged", "rings", lambda a: a.change_record(1, 4, seq=5), "holds the state of"),
    ("damaged", "bitmaps", damage_bitmap(1, 4000), "has 1 bits set beyond its 176 chunks"),
]
ONE_PER_PART = {damage[1]: damage for damage in DAMAGES}.values()


def _test_id(one: object) -> str:
    """Return a test ID without memory addresses, so that parallel test workers agree on the IDs."""
    return "" if callable(one) else str(one)[:50]


@pytest.mark.parametrize(
    ("kind", "part", "damage", "text"), extended_except(DAMAGES, *ONE_PER_PART), ids=_test_id
)
def test_damage_is_found(
    kind: str,
    part: str,
    damage: Callable[[CommittedArray], object],
    text: str,
    array: CommittedArray,
    capsys: pytest.CaptureFixture[str],
) -> None:
    damage(array)
    assert mdcinspect.main(["--json", "verify", *array.paths]) == 1
    out, err = capsys.readouterr()
    document = json.loads(out)
    found = [one for one in document["problems"] if text in one["what"]]
    assert [one["kind"] for one in found] == [kind], document["problems"]
    assert err.count("\n") == len(document["problems"])
    counts = [
        member["findings"][part]
        for one in document["verify"]
        for member in one["members"]
        if member["device"] == found[0]["device"]
    ]
    assert counts[0] >= 1


def test_two_states_of_one_commit(
    array: CommittedArray, capsys: pytest.CaptureFixture[str]
) -> None:
    (other,) = [one for ring in array.member(0).rings for one in ring.records if one.seq == 4]
    array.change_record(1, 4, payload=other.payload.replace(b"data", b"atad"))
    assert mdcinspect.main(["verify", *array.paths]) == 1
    err = capsys.readouterr().err
    assert "commit (1, 4) of aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee differs from the copy at" in err


@pytest.mark.parametrize(
    "changes",
    [
        {"next_dev_number": 0},
        {"next_dev_number": 1 << 40},
        {"level": 10, "layout": 0x102},
        {"raid_disks": 1 << 60},
    ],
    ids=("none", "absurd", "no-chunk", "disks"),
)
def test_an_invalid_state_is_reported(
    changes: dict[str, object], array: CommittedArray, capsys: pytest.CaptureFixture[str]
) -> None:
    """Every member has the invalid state in a record whose checksum is correct."""
    state = replace(array.state, resync_sectors=0, **changes)  # type: ignore[arg-type]
    payload = ENTRY_CODEC.encode(Entry(state.uuid, array.version, state))
    for number in (0, 1):
        array.change_record(number, 8, payload=payload)
    assert mdcinspect.main(["verify", *array.paths]) == 1
    assert capsys.readouterr().err.count("holds an invalid state") == 2
    assert mdcinspect.main(["checkpoint", *array.paths]) == 0
    assert "no, " not in capsys.readouterr().out  # By their superblocks, all members are current.


def test_a_member_that_was_removed(
    array: CommittedArray, capsys: pytest.CaptureFixture[str]
) -> None:
    array.fail(1)
    array.remove(1)
    assert mdcinspect.main(["verify", *array.paths]) == 1
    assert "does not list this device: it was removed" in capsys.readouterr().err
    assert mdcinspect.main(["verify", array.paths[0]]) == 0


def test_clones_and_arrays_of_one_name(
    array: CommittedArray, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    clone = tmp_path / "clone.img"
    clone.write_bytes(Path(array.paths[0]).read_bytes())
    assert mdcinspect.main(["verify", *array.paths, str(clone)]) == 1
    assert "same device UUID" in capsys.readouterr().err
    (tmp_path / "plain").mkdir()
    plain = plain_array(tmp_path / "plain", name="data")
    assert mdcinspect.main(["verify", *array.paths, *plain.paths]) == 1
    err = capsys.readouterr().err
    assert err.count("\n") == 1
    assert "they are two arrays" in err


def test_an_area_with_fewer_rings_than_voters(
    array: CommittedArray, capsys: pytest.CaptureFixture[str]
) -> None:
    """The writer always takes a ring, so a superblock newer than all rings is still an error."""
    for number in (0, 1):
        member = array.member(number)
        assert member.header is not None
        table = (*member.header.nodes, NodeEntry(UUID(int=9), "n9", 32))
        made = replace(member.header, generation=2, nodes=table)
        array.patch(number, made.area.header_offset_bytes(0), encode_header(made))
        array.change(number, lambda one: replace(one, events=one.events + 2))
    assert mdcinspect.main(["verify", *array.paths]) == 1
    assert "a ring was damaged or restored from an old copy" in capsys.readouterr().err
