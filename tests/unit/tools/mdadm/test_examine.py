"""`mdcadm --examine` on several members, compared byte for byte with the installed mdadm."""

import os
import shutil
import struct
from dataclasses import replace
from pathlib import Path

import pytest

from mdcluster.metadata import superblock as sb
from mdcluster.tools import mdcadm, mdcinspect
from tests import plain_images
from tests.real_mdadm import assert_same_output, needs_mdadm
from tests.unit.metadata import images


@pytest.fixture
def members(tmp_path: Path) -> list[str]:
    """Create the two members of a raid1, and a spare."""
    made = images.write_images(tmp_path)
    spare = tmp_path / "spare.img"
    shutil.copy(made.paths[0], spare)
    one = made.superblocks[0]
    one = replace(one, dev_number=64, device_uuid=images.device_uuid(9))
    with spare.open("r+b") as file:
        file.seek(sb.SUPER_OFFSET_BYTES)
        file.write(sb.encode(one))
    return [*made.paths, str(spare)]


@needs_mdadm
@pytest.mark.parametrize(
    "options", [[], ["--export"], ["--brief"], ["-bv"], ["--metadata=1.2"], ["--scan"]]
)
def test_agrees_with_mdadm(
    members: list[str], options: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    assert assert_same_output(capsys, "--examine", *options, *members)


@needs_mdadm
@pytest.mark.parametrize("option", ["-s", "-sv", "-svv"])
def test_scan_looks_where_device_lines_say(
    members: list[str], option: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    conf = tmp_path / "conf"
    conf.write_text(f"DEVICE {Path(members[0]).parent}/m*\nDEV {members[-1]} {tmp_path}/none*\n")
    assert assert_same_output(capsys, "--examine", option, f"--config={conf}")


@needs_mdadm
@pytest.mark.parametrize("options", [["--examine"], ["-E", "--brief"]])
def test_a_member_truncated_to_one_mib_can_be_examined(
    members: list[str], options: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    with open(members[0], "r+b") as file:
        file.truncate(images.MIB)
    assert assert_same_output(capsys, *options, members[0])


@needs_mdadm
def test_a_write_journal_is_smaller_than_the_members(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    array = plain_images.plain_array(tmp_path, disks=3, bitmap=False)
    roles = (0, 1, sb.ROLE_JOURNAL, *array.superblocks[0].dev_roles[3:])
    for number in range(3):
        array.rewrite_superblock(
            number, lambda one: replace(one, level=5, raid_disks=2, dev_roles=roles)
        )
    os.truncate(array.paths[2], 8 * plain_images.MIB)
    assert "Device Role : Journal" in assert_same_output(capsys, "-E", array.paths[2])
    assert mdcadm.main(["-E", array.paths[2]]) == 0
    assert capsys.readouterr().err == ""
    assert mdcinspect.main(["compare", *array.paths]) == 0
    assert "a write journal: it may hold writes" in capsys.readouterr().out


@needs_mdadm
def test_a_member_of_an_md_cluster(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    array = plain_images.plain_array(tmp_path)
    head = struct.pack(
        "<II16sQQQIIIIII64s",
        *(
            0x6D746962,
            5,
            plain_images.ARRAY.bytes,
            18,
            18,
            22528,
            0,
            65536,
            5,
            0,
            8,
            2,
            b"hacluster",
        ),
    )
    plain_images.patch(
        array.paths[0], sb.SUPER_OFFSET_BYTES + plain_images.BITMAP_AT_SECTORS * 512, head
    )
    assert "Cluster Name : hacluster" in assert_same_output(capsys, "-E", array.paths[0])


def test_one_bad_device_does_not_hide_the_others(
    members: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    torn = Path(members[1])
    raw = bytearray(torn.read_bytes())
    raw[sb.SUPER_OFFSET_BYTES + 100] ^= 1
    torn.write_bytes(raw)
    assert mdcadm.main(["--examine", *members]) == 0  # mdadm also exits with 0 here.
    captured = capsys.readouterr()
    assert captured.out.count("Magic : a92b4efc") == 3
    assert " - expected " in captured.out
    told = [line for line in captured.err.splitlines() if str(torn) in line]
    assert len(told) == 1
    assert told[0].startswith(f"mdcadm: {torn} at byte 4096: superblock checksum")
