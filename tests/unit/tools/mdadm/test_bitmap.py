"""`--examine-bitmap`, `--examine-badblocks` and `--query`, compared with the installed mdadm."""

from __future__ import annotations

import json
import os
import shutil
import struct
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from mdcluster.metadata import superblock as sb
from mdcluster.tools import mdcadm
from tests import plain_images
from tests.real_mdadm import assert_same_output, needs_mdadm
from tests.unit.limits import LIMIT_S
from tests.unit.metadata import images

Capture = pytest.CaptureFixture[str]
needs_loop_devices = pytest.mark.skipif(
    os.geteuid() != 0 or not Path("/dev/loop-control").exists(), reason="loop devices need root"
)


@contextmanager
def loop(path: str) -> Iterator[str]:
    """Attach a read-only loop device. mdadm looks for a member's bitmap only on block devices."""
    made = subprocess.run(
        ["losetup", "--read-only", "--find", "--show", path],
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
        check=True,
    )
    device = made.stdout.strip()
    try:
        yield device
    finally:
        subprocess.run(["losetup", "-d", device], timeout=LIMIT_S, check=True)


@needs_mdadm
@needs_loop_devices
@pytest.mark.parametrize("options", [["-X"], ["-X", "--brief"], ["--examine-bitmap"]])
def test_a_plain_members_bitmap(options: list[str], tmp_path: Path, capsys: Capture) -> None:
    array = plain_images.plain_array(tmp_path)
    plain_images.write_bitmap(array.paths[0], array.superblocks[0], b"\x07\x80", state=2)
    with loop(array.paths[0]) as device:
        out = assert_same_output(capsys, *options, device)
    assert ("4 dirty" in out) == ("--brief" not in options)
    assert "State : Out of date" in out


@needs_mdadm
@needs_loop_devices
@pytest.mark.parametrize(("chunk_bytes", "blocks"), [(65536, 1), (512, 2)])
def test_bitmaps_of_md_cluster(
    chunk_bytes: int, blocks: int, tmp_path: Path, capsys: Capture
) -> None:
    """md-cluster stores the nodes' bitmaps consecutively, each padded to whole 4 KiB blocks."""
    array = plain_images.plain_array(tmp_path, log=False)
    for slot in range(3):
        head = struct.pack(
            "<II16sQQQIIIIII64s",
            *(
                0x6D746962,
                5,
                plain_images.ARRAY.bytes,
                18 + slot,
                17,
                40000,
                0,
                chunk_bytes,
                5,
                0,
                8,
                3,
            ),
            b"lab",
        )
        at = sb.SUPER_OFFSET_BYTES + 4096 * (1 + slot * blocks)
        plain_images.patch(array.paths[0], at, head.ljust(256, b"\0") + bytes([1 << slot, slot]))
    with loop(array.paths[0]) as device:
        out = assert_same_output(capsys, "-X", device)
    assert "Cluster nodes : 3" in out
    assert "Node Slot : 2" in out


@needs_mdadm
def test_a_bitmap_file(tmp_path: Path, capsys: Capture) -> None:
    array = plain_images.plain_array(tmp_path)
    raw = Path(array.paths[0]).read_bytes()[8192 : 8192 + 4096]
    file = tmp_path / "bitmap"
    file.write_bytes(raw)
    assert "176 bits (chunks), 0 dirty" in assert_same_output(capsys, "-X", str(file))


def test_the_slots_of_all_nodes(tmp_path: Path, capsys: Capture) -> None:
    pair = images.write_images(tmp_path)
    assert mdcadm.main(["-X", pair.paths[0]]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert [line for line in lines if "Cluster n" in line] == [
        "   Cluster nodes : 3",
        f"    Cluster name : {'lab':<64}",
    ]
    at = lines.index("       Node Slot : 1")
    assert lines[at + 1 : at + 4] == [
        "       Node Name : node1",
        "           State : OK",
        "          Bitmap : 176 bits (chunks), 6 dirty (3.4%)",
    ]
    assert mdcadm.main(["-X", "--json", pair.paths[0]]) == 0
    (one,) = json.loads(capsys.readouterr().out)["bitmaps"]
    assert [(slot["slot"], slot["dirty"]) for slot in one["slots"]] == [(0, 0), (1, 6), (2, 0)]


def test_without_a_bitmap(tmp_path: Path, capsys: Capture) -> None:
    array = plain_images.plain_array(tmp_path, bitmap=False)
    noise = tmp_path / "noise"
    noise.write_bytes(b"?" * 8192)
    assert mdcadm.main(["-X", array.paths[0], str(noise), str(tmp_path / "absent")]) == 1
    out, err = capsys.readouterr()
    assert out == ""
    assert err.count("\n") == 3


@needs_mdadm
def test_bad_blocks(tmp_path: Path, capsys: Capture) -> None:
    array = plain_images.plain_array(tmp_path)
    assert "is empty" in assert_same_output(capsys, "--examine-badblocks", array.paths[0])
    entries = struct.pack("<QQ", 100 << 10 | 8, 5000 << 10 | 3)
    plain_images.write_bad_block_log(array.paths[0], entries)
    for shift in (0, 1):
        array.rewrite_superblock(
            0,
            lambda one, shift=shift: replace(  # type: ignore[misc]
                one, feature_map=one.feature_map | sb.FEATURE_BAD_BLOCKS, bblog_shift=shift
            ),
        )
        assert f"{5000 << shift} for {3 << shift} sectors" in assert_same_output(
            capsys, "--examine-badblocks", array.paths[0]
        )
    array.rewrite_superblock(1, lambda one: replace(one, bblog_size_sectors=0))
    assert "No bad-blocks list" in assert_same_output(capsys, "--examine-badblocks", array.paths[1])
    mdcadm.main(["--examine-badblocks", "--json", *array.paths])
    first, second = json.loads(capsys.readouterr().out)["members"]
    assert first["extents_sectors"] == [[200, 16], [10000, 6]]
    assert second["extents_sectors"] is None
    capsys.readouterr()
    assert mdcadm.main(["--examine-badblocks", str(tmp_path / "absent")]) == 1
    assert "cannot open it: No such file" in capsys.readouterr().err


@needs_mdadm
def test_query(tmp_path: Path, capsys: Capture) -> None:
    array = plain_images.plain_array(tmp_path, level=10, disks=4)
    noise = tmp_path / "noise"
    noise.write_bytes(b"?" * 8192)
    out = assert_same_output(capsys, "--query", array.paths[3], str(noise))
    assert "device 3 in 4 device inactive raid10 array." in out
    assert assert_same_output(capsys, "-Q", str(tmp_path / "absent")) == ""
    assert mdcadm.main(["-Q", "--json", array.paths[0], str(noise)]) == 0
    member, other = json.loads(capsys.readouterr().out)["devices"]
    assert (member["member"]["device_number"], member["used_by"]) == (0, None)
    assert (other["array"], other["member"]) == (None, None)


def test_query_of_a_cluster_that_does_not_answer(tmp_path: Path, capsys: Capture) -> None:
    """The array must not be called inactive, because other hosts may be running it."""
    member = images.write_images(tmp_path).paths[0]
    assert mdcadm.main(["-Q", "--socket", str(tmp_path / "none"), member]) == 0
    assert "device undetected raid1 array." in capsys.readouterr().out


@needs_mdadm
@pytest.mark.parametrize("options", [[], ["-b"], ["-bv"], ["--scan"], ["--export"]])
def test_examine_of_plain_torn_and_foreign_devices(
    options: list[str], tmp_path: Path, capsys: Capture
) -> None:
    (tmp_path / "other").mkdir()
    array = plain_images.plain_array(tmp_path)
    other = plain_images.plain_array(tmp_path / "other", level=10, disks=4, name="x")
    torn = tmp_path / "torn"
    shutil.copy(array.paths[0], torn)
    plain_images.patch(str(torn), sb.SUPER_OFFSET_BYTES + 190, b"\x77")
    noise = tmp_path / "noise"
    noise.write_bytes(b"?" * 8192)
    paths = [*array.paths, *other.paths, str(torn), str(noise), str(tmp_path / "absent")]
    assert_same_output(capsys, "--examine", *options, *paths)
