"""Reading the internal bitmap and the bad block log of a plain md member."""

from __future__ import annotations

import struct
from dataclasses import replace
from pathlib import Path
from uuid import UUID

import pytest

from mdcluster.metadata import plain_md
from mdcluster.metadata import superblock as sb
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import UnsupportedError
from mdcluster.metadata.plain_md import (
    BitmapAndBadBlocks,
    check_features,
    read_bitmap_and_bad_blocks,
)
from tests import plain_images
from tests.real_mdadm import needs_mdadm, run


def read_native_metadata(path: str, superblock: sb.Superblock) -> BitmapAndBadBlocks:
    with DeviceReader(path) as device:
        return read_bitmap_and_bad_blocks(device, superblock)


def test_an_array_that_was_stopped_is_clean(tmp_path: Path) -> None:
    array = plain_images.plain_array(tmp_path)
    assert read_native_metadata(array.paths[0], array.superblocks[0]) == BitmapAndBadBlocks()


@pytest.mark.parametrize("bits", [b"\x01", b"\x00\x10", bytes(20) + b"\x01"])
def test_a_set_bit_makes_the_bitmap_dirty(tmp_path: Path, bits: bytes) -> None:
    array = plain_images.plain_array(tmp_path)
    one = array.superblocks[0]
    plain_images.write_bitmap(array.paths[0], one, bits)
    assert read_native_metadata(array.paths[0], one).bitmap_dirty


def test_bits_behind_the_end_do_not_count(tmp_path: Path) -> None:
    """Only 9 chunks exist. md may leave the bits beyond them set, as `write_bitmap` does."""
    array = plain_images.plain_array(tmp_path, mib=17)
    one = replace(array.superblocks[0], size_sectors=128 * 9)
    plain_images.write_bitmap(array.paths[0], one, b"\x00\xfe")
    assert not read_native_metadata(array.paths[0], one).bitmap_dirty
    plain_images.write_bitmap(array.paths[0], one, b"\x00\x01")
    assert read_native_metadata(array.paths[0], one).bitmap_dirty


def test_a_bitmap_that_md_would_not_trust_is_dirty(tmp_path: Path) -> None:
    array = plain_images.plain_array(tmp_path)
    path, one = array.paths[0], array.superblocks[0]
    plain_images.write_bitmap(path, one, uuid=UUID(int=1))
    assert read_native_metadata(path, one).bitmap_dirty
    plain_images.write_bitmap(path, one, events=plain_images.EVENTS - 1)
    assert read_native_metadata(path, one).bitmap_dirty
    plain_images.write_bitmap(path, one, state=2)
    assert read_native_metadata(path, one).bitmap_dirty
    plain_images.patch(path, 8192, bytes(512))
    assert read_native_metadata(path, one).bitmap_dirty


def test_entries_of_the_bad_block_log_are_counted(tmp_path: Path) -> None:
    array = plain_images.plain_array(tmp_path)
    path = array.paths[0]
    one = replace(array.superblocks[0], feature_map=sb.FEATURE_BITMAP | sb.FEATURE_BAD_BLOCKS)
    assert read_native_metadata(path, one).bad_blocks == 0
    plain_images.write_bad_block_log(path, struct.pack("<QQ", 100 << 10 | 8, 300 << 10 | 1))
    assert read_native_metadata(path, one).bad_blocks == 2


@pytest.mark.parametrize(
    "changes",
    [
        {"bitmap_offset": 600},
        {"bitmap_offset": -16},
        {"bitmap_offset": 2},
        {"bblog_offset_sectors": 500, "feature_map": sb.FEATURE_BAD_BLOCKS},
    ],
)
def test_native_metadata_inside_the_cluster_area_is_refused(
    tmp_path: Path, changes: dict[str, int]
) -> None:
    array = plain_images.plain_array(tmp_path)
    with pytest.raises(UnsupportedError, match="where the cluster area would be"):
        read_native_metadata(array.paths[0], replace(array.superblocks[0], **changes))  # type: ignore[arg-type]


@pytest.mark.parametrize("bit", [2, 4, 16, 64, 128, 512, 1024, sb.GUARD_BIT])
def test_features_that_cannot_be_adopted(tmp_path: Path, bit: int) -> None:
    one = replace(plain_images.plain_array(tmp_path).superblocks[0], feature_map=bit | 1)
    with pytest.raises(UnsupportedError, match="it has"):
        check_features(one, "/dev/x")
    if bit == sb.GUARD_BIT:
        check_features(one, "/dev/x", allow_guard_bit=True)


@needs_mdadm
def test_mdadm_accepts_the_test_images(tmp_path: Path) -> None:
    """mdadm confirms that the test images have a valid bitmap and bad block log."""
    array = plain_images.plain_array(tmp_path)
    plain_images.write_bitmap(array.paths[0], array.superblocks[0], b"\x07")
    alone = tmp_path / "bitmap"  # mdadm treats a regular file as a bitmap file, not as a member.
    alone.write_bytes(Path(array.paths[0]).read_bytes()[8192 : 8192 + 4096])
    said = [
        run(*words).stdout
        for words in (("--examine", array.paths[0]), ("--examine-bitmap", str(alone)))
    ]
    assert "Internal Bitmap : 8 sectors from superblock" in said[0]
    assert "Bad Block Log : 512 entries available at offset 16 sectors" in said[0]
    assert "State : clean" in said[0]
    assert "3 dirty" in said[1]
    assert plain_md.PLAIN_METADATA_END_BYTES == 258048
