"""The `--examine` text of a superblock, compared byte for byte with the installed mdadm's."""

from __future__ import annotations

import socket
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from mdcluster.core.model.ids import CommitVersion
from mdcluster.formatting import printable
from mdcluster.metadata import examine
from mdcluster.metadata import superblock as sb
from mdcluster.metadata.superblock import Superblock
from tests.real_mdadm import needs_mdadm, run
from tests.unit.metadata import images

GIB = 1 << 30
HOST = socket.gethostname()
FAULTY_TWO = (0, sb.ROLE_FAULTY, *[sb.ROLE_SPARE] * 126)

STATES: dict[str, Callable[[Superblock], Superblock]] = {
    "resyncing": lambda one: replace(one, resync_offset_sectors=4096),
    "clean": lambda one: replace(one, resync_offset_sectors=sb.MAX_SECTOR),
    "recovering": lambda one: one.with_recovery(8192),
    "faulty other": lambda one: replace(one, dev_roles=FAULTY_TWO),
    "faulty itself": lambda one: replace(one, dev_roles=FAULTY_TWO, dev_number=1),
    "spare": lambda one: replace(one, dev_number=64),
    "journal": lambda one: replace(one, dev_roles=(sb.ROLE_JOURNAL, *one.dev_roles[1:])),
    "guard off": lambda one: one.with_guard_bit(False),
    "replacement": lambda one: replace(
        one.with_recovery(0),
        feature_map=one.feature_map | sb.FEATURE_REPLACEMENT | sb.FEATURE_RECOVERY,
        dev_roles=(0, 1, 0, *one.dev_roles[3:]),
        dev_number=2,
    ),
    "inconsistent": lambda one: replace(one, dev_roles=(0, 0, 0, 9, sb.ROLE_FAULTY)),
    "write-mostly": lambda one: replace(one, devflags=sb.WRITE_MOSTLY | sb.FAIL_FAST),
    "bad blocks": lambda one: replace(
        one,
        feature_map=one.feature_map | sb.FEATURE_BAD_BLOCKS,
        bblog_size_sectors=8,
        bblog_offset_sectors=16,
    ),
    "local name": lambda one: replace(one, set_name=f"{HOST}:data"[:32]),
    "no name": lambda one: replace(one, set_name=""),
    "late term": lambda one: replace(one, events=CommitVersion(900, 12).events),
    "reshaping": lambda one: replace(
        one,
        feature_map=one.feature_map | sb.FEATURE_RESHAPE | sb.FEATURE_NEW_OFFSET,
        reshape_position_sectors=1 << 20,
        delta_disks=-1,
        new_level=5,
        new_layout=2,
        new_chunk_sectors=64,
        new_offset_sectors=-2048,
    ),
}


def run_mdadm(path: Path, *options: str) -> str:
    done = run("--examine", *options, str(path))
    assert done.returncode == 0, done.stderr
    return done.stdout


def assert_matches_mdadm(path: Path, one: Superblock, size_bytes: int) -> None:
    with path.open("wb") as file:
        file.truncate(size_bytes)
        file.seek(sb.SUPER_OFFSET_BYTES)
        file.write(sb.encode(one))
    ours = f"{path}:\n" + examine.examine_text(one, size_bytes, HOST)
    assert ours == run_mdadm(path)
    assert " - correct" in ours
    assert examine.export_text(one) == run_mdadm(path, "--export").replace("(null)", "'(null)'")


def sample_superblock(level: int, size_bytes: int) -> Superblock:
    return images.superblock(level, 2 if level == 1 else 4, size_bytes=size_bytes)


@needs_mdadm
@pytest.mark.parametrize("level", [1, 10])
@pytest.mark.parametrize("state", STATES)
def test_agrees_with_mdadm_in_every_state(tmp_path: Path, level: int, state: str) -> None:
    one = STATES[state](sample_superblock(level, 16 * images.MIB))
    assert_matches_mdadm(tmp_path / "image", one, 16 * images.MIB)


@needs_mdadm
@pytest.mark.parametrize("level", [1, 10])
@pytest.mark.parametrize("size_bytes", [10 * images.MIB, GIB, 3 * GIB, 3000 * GIB])
def test_agrees_with_mdadm_on_every_size(tmp_path: Path, level: int, size_bytes: int) -> None:
    assert_matches_mdadm(tmp_path / "image", sample_superblock(level, size_bytes), size_bytes)


@needs_mdadm
@pytest.mark.parametrize(
    ("level", "layouts"), [(0, 2), (4, 0), (5, 2), (5, 99), (6, 10), (-1, 0), (77, 0)]
)
def test_other_levels_are_read_as_mdadm_reads_them(
    tmp_path: Path, level: int, layouts: int
) -> None:
    one = replace(
        sample_superblock(10, GIB),
        level=level,
        layout=layouts,
        feature_map=sb.FEATURE_RAID0_LAYOUT if level == 0 else 0,
    )
    assert_matches_mdadm(tmp_path / "image", one, GIB)


@needs_mdadm
@settings(
    max_examples=25,
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(
    level=st.sampled_from([1, 10]),
    extra_sectors=st.integers(0, 1 << 22),
    resync=st.integers(0, (1 << 64) - 1),
    version=st.integers(0, (1 << 33) - 1),
    events=st.integers(0, (1 << 64) - 1),
    roles=st.lists(st.sampled_from([0, 1, 2, 3, 0xFFFD, 0xFFFE, 0xFFFF]), max_size=9),
)
def test_agrees_with_mdadm_on_random_arrays(
    tmp_path: Path,
    level: int,
    extra_sectors: int,
    resync: int,
    version: int,
    events: int,
    roles: list[int],
) -> None:
    size_bytes = 16 * images.MIB + 512 * extra_sectors
    one = replace(
        sample_superblock(level, size_bytes),
        resync_offset_sectors=resync,
        utime=version,
        events=events,
        dev_roles=tuple(roles),
    )
    assert_matches_mdadm(tmp_path / "image", one, size_bytes)


def test_a_name_cannot_act_on_the_terminal() -> None:
    one = replace(images.superblock(), set_name="a\x1b[2J\udcff\nMD_UUID=0")
    assert "a\\x1b[2J\\udcff\\nMD_UUID=0\n" in examine.examine_text(one, images.SIZE_BYTES)
    assert "MD_NAME='a\\x1b[2J\\udcff'\n" in examine.export_text(one)
    assert printable("Grün 1") == "Grün 1"


def test_dictionary_for_json() -> None:
    facts = examine.as_dict(images.superblock().with_recovery(8))
    assert facts["array_uuid"] == "aaaaaaaa:bbbbcccc:ddddeeee:eeeeeeee"
    assert facts["recovery_offset_sectors"] == 8
    assert facts["resync_offset_sectors"] == 0
    assert (facts["term"], facts["seq"], facts["guarded"]) == (1, 2, True)
    assert (facts["level"], facts["array_state"], facts["state"]) == ("raid1", "AA", "active")


def test_absurd_values_are_shown_without_an_exception() -> None:
    one = replace(
        images.superblock(10),
        layout=0,
        ctime=(1 << 64) - 1,
        raid_disks=sb.MAX_DEVS,
        delta_disks=-(1 << 31),
        feature_map=(1 << 32) - 1,
    )
    assert "Raid Level : raid10" in examine.examine_text(one, 0)
    assert "MD_LEVEL=raid10" in examine.export_text(one)
