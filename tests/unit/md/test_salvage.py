"""Tests of sector ranges, and of salvaging data from damaged copies."""

import random

import pytest

from mdcluster.core.model import ranges
from mdcluster.core.model.array import SyncKind
from mdcluster.md.salvage import (
    PartialRead,
    has_poison,
    poison,
    salvage,
)


def sectors(found):
    return {n for lo, hi in found for n in range(lo, hi)}


@pytest.mark.parametrize("seed", range(3))
def test_ranges_behave_as_sets(seed):
    rng = random.Random(seed)
    for _ in range(200):
        one, two = (
            [(lo, lo + rng.randrange(6)) for lo in rng.sample(range(40), rng.randrange(6))]
            for _ in range(2)
        )
        merged = ranges.union(one)
        assert sectors(ranges.union(one, two)) == sectors(one) | sectors(two)
        assert sectors(ranges.difference(one, two)) == sectors(one) - sectors(two)
        assert sectors(ranges.intersection(two, merged)) == sectors(one) & sectors(two)
        assert ranges.total_sectors(merged) == len(sectors(one))
        coarse = ranges.merged_to_count(merged, 2)
        assert len(coarse) <= 2 and sectors(coarse) >= sectors(one)


def copy(text):
    """Return one sector per character of `text`, starting at sector 100. A dot is a bad sector."""
    parts = (poison(n, n + 1) if c == "." else c.encode() * 512 for n, c in enumerate(text, 100))
    return b"".join(parts)


@pytest.mark.parametrize(
    ("kind", "second", "mismatched"),
    [
        (SyncKind.REPAIR, ((101, 102), (103, 104)), 1),
        (SyncKind.RESYNC, ((101, 102), (103, 104)), 0),
        (SyncKind.CHECK, ((101, 102),), 1),
        (SyncKind.RECOVER, ((101, 102),), 0),
    ],
)
def test_each_sector_comes_from_the_first_copy_that_has_it(kind, second, mismatched):
    found = salvage(100, [copy(".b.d"), copy("a..x")], kind, 1)
    assert found == (copy("ab.d"), ((102, 103),), [((100, 101),), second], mismatched)


def test_writes_are_whole_blocks():
    found = salvage(100, [copy("abc."), copy("abcd")], SyncKind.CHECK, 2)
    assert found.rewrites_per_copy == [((102, 104),), ()]


def test_poison_counts_only_in_its_own_sector():
    assert has_poison(100, copy("a.")) and not has_poison(101, copy("a."))


def test_poison_outside_the_listed_ranges_is_data():
    data = poison(8, 10)
    assert salvage(8, [data, data], SyncKind.CHECK, 1, unreadable=((9, 10),)).unreadable == (
        (9, 10),
    )
    repaired = salvage(8, [PartialRead.all_poison(8, 10), data], SyncKind.CHECK, 1, unreadable=())
    assert (repaired.unreadable, repaired.rewrites_per_copy) == ((), [((8, 10),), ()])
