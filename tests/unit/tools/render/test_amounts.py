"""Counts and sizes in reports, at the edges of their ranges."""

import pytest

from mdcluster.control.arrays import CheckInfo, SyncKindName
from mdcluster.control.event_kinds import format_fields
from mdcluster.tools.render.detail import check_result_text


@pytest.mark.parametrize(
    ("kind", "sectors", "text"),
    [
        (SyncKindName.CHECK, 0, "no mismatches"),
        (SyncKindName.CHECK, 1, "1 sector differs"),
        (SyncKindName.CHECK, 8, "8 sectors differ"),
        (SyncKindName.REPAIR, 1, "1 sector repaired"),
    ],
)
def test_the_result_of_a_check(kind, sectors, text):
    assert check_result_text(CheckInfo(kind, 0, sectors)) == text


@pytest.mark.parametrize(
    ("done", "end", "text"),
    [(0, 0, "nothing to copy"), (1, 128, "at 0.5 of 64 KiB"), (2048, 4096, "at 1 of 2 MiB")],
)
def test_the_progress_of_a_sync_in_the_history(done, end, text):
    facts = {"sync": "bitmap", "complete_sectors": done, "end_sectors": end}
    assert format_fields(facts) == f"bitmap resync, {text}"
