"""Tests of the raid1 and raid10 (near) address mapping against a simple reference layout."""

import itertools
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mdcluster.core.rules import geometry as core
from mdcluster.md.raid import Geometry, GeometryError, differing_sectors, geometry_of
from tests.unit.md.driver_suite import array


def reference_layout(geometry: Geometry) -> list[tuple[tuple[int, int], ...]]:
    """Return each chunk's copies as (role, row) pairs, by filling the devices row by row."""
    rows, copies = geometry.size_sectors // geometry.chunk_sectors, geometry.copies
    cells = [(role, row) for row in range(rows) for role in range(geometry.raid_disks)]
    return [tuple(cells[i : i + copies]) for i in range(0, len(cells) - copies + 1, copies)]


geometries = st.builds(
    lambda disks, rows, chunk, odd, copies: Geometry(
        10, disks, chunk, rows * chunk + odd % chunk, min(copies, disks)
    ),
    st.integers(2, 9),
    st.integers(1, 12),
    st.sampled_from([8, 64, 1024]),
    st.integers(0, 1023),
    st.integers(2, 4),
)


@given(geometries, st.data())
def test_raid10_places_match_the_reference(geometry: Geometry, data: st.DataObject) -> None:
    chunk = geometry.chunk_sectors
    table = reference_layout(geometry)
    assert geometry.array_sectors == len(table) * chunk
    lo = data.draw(st.integers(0, geometry.array_sectors))
    hi = data.draw(st.integers(lo, geometry.array_sectors))
    at = lo
    for piece in geometry.pieces(lo, hi):
        assert piece.lo_sectors == at
        at = piece.hi_sectors
        for sector in range(piece.lo_sectors, piece.hi_sectors, 4):
            places = [(c.role, c.offset_sectors + sector - piece.lo_sectors) for c in piece.copies]
            expected = [
                (role, row * chunk + sector % chunk) for role, row in table[sector // chunk]
            ]
            assert places == expected
    assert at == hi


@given(geometries, st.data())
def test_windows_partition_the_array_and_are_suspended(
    geometry: Geometry, data: st.DataObject
) -> None:
    size, chunk = geometry.size_sectors, geometry.chunk_sectors
    rows = size // chunk
    cuts = sorted(data.draw(st.lists(st.integers(0, rows), max_size=4)))
    edges = [0, *(cut * chunk for cut in cuts), size]
    table = reference_layout(geometry)
    reached = 0
    for lo, hi in itertools.pairwise(edges):
        first, end = geometry.range_to_copy(lo, hi)
        if first == end:
            continue
        assert first == reached
        reached = end
        held_lo, held_hi = geometry.range_to_suspend(lo, hi)
        assert held_lo <= first and end <= held_hi
        for number, places in enumerate(table):
            touched = any(lo <= row * chunk < hi for _, row in places)
            inside = held_lo <= number * chunk < held_hi
            assert inside or not touched  # Every chunk with a copy in the window is suspended.
            complete = number * chunk < reached
            assert complete or not any(row * chunk < hi for _, row in places)
    assert reached == geometry.array_sectors


@given(geometries, st.data())
def test_sync_position_never_skips(geometry: Geometry, data: st.DataObject) -> None:
    sector = data.draw(st.integers(0, geometry.array_sectors))
    position = geometry.sync_position(sector)
    first, _ = geometry.range_to_copy(position, geometry.size_sectors)
    assert first <= sector
    if sector == geometry.array_sectors:
        assert position == geometry.size_sectors


def test_groups_share_data() -> None:
    assert Geometry(1, 3, 0, 8).mirror_sets == {frozenset({0, 1, 2})}
    assert Geometry(10, 4, 8, 8).mirror_sets == {frozenset({0, 1}), frozenset({2, 3})}
    pairs = {frozenset({0, 1}), frozenset({1, 2}), frozenset({0, 2})}
    assert Geometry(10, 3, 8, 8).mirror_sets == pairs


@given(geometries, st.sampled_from([8, 64, 1024, 8192]), st.data())
def test_the_core_computes_the_same_geometry(
    geometry: Geometry, bits: int, data: st.DataObject
) -> None:
    state = replace(
        array(10, geometry.raid_disks, geometry.chunk_sectors),
        layout=0x100 + geometry.copies,
        size_sectors=geometry.size_sectors,
        bitmap_chunk_sectors=bits,
    )
    assert geometry_of(state) == geometry
    assert core.array_size_sectors(state) == geometry.array_sectors
    assert frozenset(core.mirror_sets(10, state.layout, state.raid_disks)) == geometry.mirror_sets
    chunk = geometry.chunk_sectors
    lo, hi = sorted(data.draw(st.integers(0, geometry.size_sectors // chunk)) for _ in range(2))
    assert core.range_to_suspend(state, lo * chunk, hi * chunk) == geometry.range_to_suspend(
        lo * chunk, hi * chunk
    )
    # A sync that restarts at `bitmap_chunk_start` must cover the whole bitmap chunk.
    begun = core.bitmap_chunk_start(state, lo * chunk)
    assert begun <= lo * chunk
    first = geometry.range_to_copy(lo * chunk, geometry.size_sectors)[0]
    assert geometry.range_to_copy(begun, geometry.size_sectors)[0] <= first // bits * bits
    grain = core.bitmap_chunk_period_sectors(state)
    end = geometry.range_to_copy(0, grain)[1]
    assert end % bits == 0 or end == geometry.array_sectors
    # Real arrays consist of whole chunks. After a grow, the resync must cover all the new space.
    if geometry.size_sectors % chunk == 0:
        larger = replace(geometry, size_sectors=geometry.size_sectors + 4 * chunk)
        from_sectors = core.growth_resync_start(state)
        added = larger.range_to_copy(from_sectors, larger.size_sectors)[0]
        assert added <= geometry.array_sectors


@given(st.integers(1, 400), st.sets(st.integers(0, 399)))
def test_sectors_that_differ_are_counted(length: int, differ: set[int]) -> None:
    one, two = bytearray(length * 512), bytearray(length * 512)
    for sector in (places := {n for n in differ if n < length}):
        two[sector * 512 + sector % 512] = 1
    assert differing_sectors(memoryview(one), memoryview(two)) == len(places)


def test_raid1_positions_are_array_sectors() -> None:
    state = array()
    geometry = geometry_of(state)
    assert geometry.range_to_suspend(100, 200) == (100, 200)
    assert geometry.range_to_suspend(100, 10**9) == (100, state.size_sectors)
    assert geometry.sync_position(77) == 77


@pytest.mark.parametrize(
    "state",
    [
        replace(array(), level=5),
        replace(array(10, 4), layout=0x201),
        replace(array(10, 4), layout=0x10002),
        replace(array(10, 4), layout=0x101),
        replace(array(10, 4), layout=0x105),
        replace(array(10, 4), chunk_sectors=0),
        replace(array(10, 4), chunk_sectors=24),
        replace(array(10, 2), raid_disks=1),
        replace(array(), raid_disks=0),
    ],
)
def test_unsupported_geometries_are_refused(state: object) -> None:
    with pytest.raises(GeometryError):
        geometry_of(state)  # type: ignore[arg-type]
