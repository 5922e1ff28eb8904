"""The list of mismatches, and the backups of a repair."""

from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mdcluster.core.model import ranges
from mdcluster.core.model.array import Mismatch
from mdcluster.core.rules.sync.mismatches import MEMBER_NUMBERS_MAX, MISMATCHES_MAX, merged
from mdcluster.md.results import DriverError
from mdcluster.members import sector_backups
from mdcluster.members.sector_backups import SectorBackups
from tests.unit.md.driver_suite import array

STATE = replace(array(), name="r")


@settings(derandomize=True, max_examples=60)
@given(st.lists(st.sets(st.integers(0, 300), max_size=60), max_size=4), st.integers(2, 70))
def test_the_list_is_bounded_and_covers_every_difference(windows, members):
    listed, every = (), []
    for sectors in windows:
        for n in sectors:
            groups = (tuple(x for x in range(members) if x != n % members), (n % members,))
            listed += (Mismatch(n, n + 1, groups),)
        listed = merged(listed)
        every += [(n, n + 1) for n in sectors]
    assert len(listed) <= MISMATCHES_MAX
    assert sum(len(group) for one in listed for group in one.groups) <= MEMBER_NUMBERS_MAX
    assert not ranges.difference(
        ranges.union(every), [(x.lo_sectors, x.hi_sectors) for x in listed]
    )
    exact = [(x.lo_sectors, x.hi_sectors) for x in listed if x.groups]
    assert not ranges.difference(ranges.union(exact), ranges.union(every))


def test_repairs_stop_saving_when_the_folder_is_full(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(sector_backups, "REPAIR_BACKUPS_MAX_BYTES", 3 * (64 << 10))
    for first in (0, 10):
        save = SectorBackups(tmp_path).saver_for_sync(lambda: STATE)
        for sector in range(first, first + 2 + first):
            save("d", sector, b"x" * 512)
    assert sorted(x.name for x in tmp_path.glob("overwritten/*")) == ["r.0.d", "r.1.d", "r.10.d"]
    assert caplog.text.count("saves nothing from sector 11 on") == 1


def test_a_repair_that_cannot_save_does_not_overwrite(tmp_path):
    (tmp_path / "overwritten").touch()
    with pytest.raises(DriverError, match="cannot save"):
        SectorBackups(tmp_path).saver_for_sync(lambda: STATE)("d", 0, b"x" * 512)
