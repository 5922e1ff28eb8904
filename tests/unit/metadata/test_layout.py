"""The layout of a member: mdadm's data offsets, space for the cluster area, and minimum sizes."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mdcluster.metadata import bitmap, layout
from mdcluster.metadata import superblock as sb
from mdcluster.metadata.errors import DeviceLocation, TooSmallError, UnsupportedError
from tests.unit.metadata import images

GIB = 1 << 30
WHERE = DeviceLocation("/dev/x")


@given(st.integers(6 * images.MIB, 1 << 48), st.sampled_from([1, 10]), st.integers(2, 64))
def test_nothing_overlaps_and_data_start_on_a_mebibyte(
    size_bytes: int, level: int, disks: int
) -> None:
    try:
        plan = layout.plan_layout(size_bytes, level, disks)
    except TooSmallError:
        assert size_bytes < 16 * images.MIB
        return
    assert plan.area.offset_bytes >= sb.SUPER_OFFSET_BYTES + sb.SUPER_BYTES
    assert plan.area.end_bytes <= plan.data_offset_sectors * 512
    assert plan.data_offset_sectors % layout.MIB_SECTORS == 0
    assert plan.component_size_sectors > 0
    assert plan.data_offset_sectors + plan.component_size_sectors <= size_bytes // 512
    covered = layout.array_size_sectors(
        level, layout.RAID10_NEAR2, disks, plan.component_size_sectors
    )
    assert plan.area.slot_bytes * 8 * plan.bitmap_chunk_sectors >= covered


def test_offsets_inside_the_area_follow_each_other() -> None:
    area = layout.AreaLayout(layout.AREA_OFFSET_BYTES, 4, 8, 8192)
    assert area.header_offset_bytes(1) == 256 * 1024 + 4096
    assert area.ring_offset_bytes(0) == 256 * 1024 + 8192
    assert area.ring_offset_bytes(1) - area.ring_offset_bytes(0) == 128 * 1024
    assert area.slot_offset_bytes(0) == area.ring_offset_bytes(3) + 128 * 1024
    assert area.slot_offset_bytes(7) + 8192 == area.end_bytes
    with pytest.raises(IndexError, match="ring 4 does not exist, there are 4"):
        area.ring_offset_bytes(4)
    with pytest.raises(IndexError):
        area.slot_offset_bytes(-1)


@pytest.mark.parametrize(
    ("device_bytes", "chunk", "offset_sectors"),
    [
        (64 * images.MIB, 0, 2048),
        (GIB, 0, 4096),
        (20 * GIB, 0, 34816),
        (256 * GIB, 0, 264192),
        (64 * images.MIB, 1024, 4096),
    ],
)
def test_data_offset_is_that_of_mdadm(device_bytes: int, chunk: int, offset_sectors: int) -> None:
    assert layout.mdadm_data_offset_sectors(device_bytes // 512, chunk) == offset_sectors


def test_too_small_says_how_much_is_needed() -> None:
    with pytest.raises(TooSmallError, match=r"at least (\d+) bytes are needed") as caught:
        layout.plan_layout(4 * images.MIB, 1, name="/dev/small")
    assert "/dev/small" in str(caught.value)
    need = int(str(caught.value).split("at least ")[1].split()[0])
    assert layout.plan_layout(need, 1).component_size_sectors == 128
    with pytest.raises(TooSmallError):
        layout.plan_layout(need - 512, 1)


def test_adoption_takes_the_largest_area_that_fits() -> None:
    covered = images.superblock().size_sectors
    area, chunk = layout.plan_adoption_area(1 << 20, covered, WHERE)
    assert (area.ring_count, area.slot_count) == (4, 8)
    assert area.end_bytes <= 1 << 20 and chunk == bitmap.choose_chunk_sectors(covered)
    large, _ = layout.plan_adoption_area(129 << 20, covered, WHERE)
    assert (large.ring_count, large.slot_count) == layout.RING_AND_SLOT_COUNTS[0]
    assert layout.area_for_slots(8, area.slot_bytes) == area
    with pytest.raises(TooSmallError, match=r"begins 512 KiB .* needs 808 KiB"):
        layout.plan_adoption_area(512 << 10, covered, WHERE)
    with pytest.raises(UnsupportedError, match="7 bitmap slots"):
        layout.area_for_slots(7, area.slot_bytes)


@pytest.mark.parametrize("tib", [16, 64])
def test_adoption_takes_a_coarser_bitmap_where_there_is_little_room(tib: int) -> None:
    """mdadm before 3.3 left 1 MiB before the data, however large the device."""
    covered = tib << 31
    area, chunk = layout.plan_adoption_area(1 << 20, covered, WHERE)
    assert area.end_bytes <= 1 << 20
    assert chunk > bitmap.choose_chunk_sectors(covered)
    assert bitmap.slot_bytes(covered, chunk) == area.slot_bytes


def test_bitmaps_cover_whole_chunks() -> None:
    """An odd total of chunks leaves half a mirrored pair, which md excludes from the array."""
    shape = replace(images.superblock(), level=10, raid_disks=3, size_sectors=71 << 10)
    for layout_, chunks in ((0x102, 106), (0x103, 71)):
        made = replace(shape, layout=layout_, chunksize_sectors=1 << 10)
        assert layout.bitmap_covered_sectors(made) == chunks << 10
