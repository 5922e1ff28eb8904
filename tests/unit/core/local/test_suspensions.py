"""Suspended ranges on a follower, and the position at which a new writer resumes a sync."""

from dataclasses import replace

import pytest

from mdcluster.core.config import NodeConfig
from mdcluster.core.effects import Send as SendEffect
from mdcluster.core.effects import SetSuspendedRange
from mdcluster.core.env import Env
from mdcluster.core.events import RangeSuspended
from mdcluster.core.local.suspensions import FAILURE_PENDING, Suspensions, pack_request_serial
from mdcluster.core.messages import SuspendedRangeReport, SuspendRange, SuspendRangeAck
from mdcluster.core.model.array import ArrayState, SyncKind
from mdcluster.core.model.changes import Checkpoint, EndSync, StopArray
from mdcluster.core.model.ids import ArrayId
from mdcluster.core.timing import Timing
from mdcluster.core.writer.sync.windows import resume_point
from tests.unit.core.samples import (
    ARRAY,
    MIB_SECTORS,
    N1,
    N2,
    N3,
    apply_changes,
    begin_sync,
    running_array,
)


class Follower:
    """The suspended ranges of node N2, which follows the writer N1."""

    def __init__(self) -> None:
        self.env = Env(NodeConfig(N2, "two", Timing(), seed=2))
        self.holds = Suspensions(self.env)
        self.acks: list[SuspendRangeAck] = []

    def take_ranges(self) -> list[tuple[int, int]]:
        """Return the ranges that the driver was told to suspend, and collect replies in `acks`."""
        asked = []
        for effect in self.env.take_effects():
            if isinstance(effect, SetSuspendedRange):
                asked.append((effect.lo_sectors, effect.hi_sectors))
            elif isinstance(effect, SendEffect) and isinstance(effect.message, SuspendRangeAck):
                assert effect.to in (N1.node, N3.node)
                self.acks.append(effect.message)
        return asked

    def receive_request(self, hold: SuspendRange) -> list[tuple[int, int]]:
        self.holds.on_suspend_range(N1, hold)
        return self.take_ranges()

    def complete_suspension(
        self, lo: int, hi: int, *, clean: bool = True, problem: str = ""
    ) -> list[tuple[int, int]]:
        self.holds.on_range_suspended(RangeSuspended(ARRAY, lo, hi, clean, problem))
        return self.take_ranges()


def suspend_request(
    number: int, lo: int, hi: int, *, serial: int = 1, term: int = 5
) -> SuspendRange:
    return SuspendRange(term, ARRAY, pack_request_serial(serial, number), lo, hi, lo)


def resyncing_array() -> ArrayState:
    return begin_sync(running_array(clean=False), SyncKind.RESYNC)


def test_a_range_is_confirmed_once_it_is_suspended_and_clean() -> None:
    one = Follower()
    assert one.receive_request(suspend_request(1, 0, 8)) == [(0, 8)]
    assert one.acks == []
    one.complete_suspension(0, 8)
    assert one.acks == [SuspendRangeAck(5, ARRAY, pack_request_serial(1, 1), 0, 8, "")]


@pytest.mark.parametrize(
    ("clean", "problem", "answer"), [(False, "", FAILURE_PENDING), (True, "no array", "no array")]
)
def test_a_range_with_a_failed_write_is_not_confirmed_until_sampled_clean(
    clean: bool, problem: str, answer: str
) -> None:
    one = Follower()
    one.receive_request(suspend_request(1, 0, 8))
    one.complete_suspension(0, 8, clean=clean, problem=problem)
    assert [ack.problem for ack in one.acks] == [answer]
    assert one.receive_request(suspend_request(1, 0, 8)) == [
        (0, 8)
    ]  # the resent request causes a new sample
    one.complete_suspension(0, 8)
    assert [ack.problem for ack in one.acks] == [answer, ""]


def test_a_duplicate_request_is_confirmed_without_another_sample() -> None:
    one = Follower()
    one.receive_request(suspend_request(1, 0, 8))
    assert (
        one.receive_request(suspend_request(1, 0, 8)) == []
    )  # the driver is still working on the first request
    one.complete_suspension(0, 8)
    assert one.receive_request(suspend_request(1, 0, 8)) == []
    assert [ack.problem for ack in one.acks] == ["", ""]


@pytest.mark.parametrize(
    "late",
    [
        suspend_request(1, 0, 8),
        suspend_request(2, 0, 0),
        suspend_request(9, 0, 0, term=4),
        suspend_request(3, 0, 0),
        suspend_request(9, 0, 0, serial=0),
        replace(suspend_request(9, 8, 0), hi_sectors=4),
        suspend_request(9, -8, 8),
    ],
)
def test_late_foreign_and_broken_announcements_change_nothing(late: SuspendRange) -> None:
    one = Follower()
    one.receive_request(suspend_request(3, 8, 16))
    one.complete_suspension(8, 16)
    before = one.holds.reports()
    assert one.receive_request(late) == []
    assert len(one.acks) == 1 and one.holds.reports() == before


def test_only_the_outcome_of_the_last_request_counts() -> None:
    """A range is suspended, lifted and suspended again. The first result must not confirm it."""
    one = Follower()
    one.receive_request(suspend_request(1, 0, 8))
    one.receive_request(suspend_request(2, 0, 0))
    one.receive_request(suspend_request(3, 0, 8))
    one.complete_suspension(0, 8)
    one.complete_suspension(0, 0)
    assert one.acks == []
    one.complete_suspension(0, 8)
    assert [ack.serial for ack in one.acks] == [pack_request_serial(1, 3)]


def test_a_suspended_range_survives_a_change_of_writer() -> None:
    one = Follower()
    one.receive_request(suspend_request(50, 8, 16))
    one.complete_suspension(8, 16)
    one.holds.lift_if_sync_ended(resyncing_array())
    assert one.take_ranges() == []
    assert one.receive_request(suspend_request(1, 8, 24, term=6)) == [(8, 24)]
    one.holds.on_suspend_range(N3, suspend_request(2, 16, 32, term=6))
    one.take_ranges()
    one.complete_suspension(8, 24)
    one.complete_suspension(16, 32)
    assert one.acks[-1].term == 6 and one.holds.reports()[0].complete_sectors == 16


def test_the_end_of_the_sync_lifts_the_range_for_good() -> None:
    one = Follower()
    one.receive_request(suspend_request(1, 0, 8))
    one.complete_suspension(0, 8)
    ended = apply_changes(resyncing_array(), EndSync(ARRAY, 1))
    one.holds.lift_if_sync_ended(ended)
    assert one.take_ranges() == [(0, 0)]
    assert (
        one.receive_request(suspend_request(2, 8, 16)) == []
    )  # a late request from the finished sync
    assert one.holds.reports() == ()
    again = pack_request_serial(2, 1)
    assert one.receive_request(replace(suspend_request(1, 0, 8), serial=again)) == [(0, 8)]
    one.complete_suspension(0, 0)
    assert len(one.acks) == 1
    one.complete_suspension(0, 8)
    assert one.acks[-1].serial == again


def test_a_stopped_array_has_no_suspended_range() -> None:
    one = Follower()
    one.receive_request(suspend_request(1, 0, 8))
    one.holds.lift_if_sync_ended(apply_changes(resyncing_array(), StopArray(ARRAY)))
    assert one.take_ranges() == [] and one.holds.reports() == ()


def test_reports_include_the_range_and_the_complete_position() -> None:
    one = Follower()
    one.receive_request(suspend_request(1, 8, 16))
    assert one.holds.reports() == (SuspendedRangeReport(ARRAY, 1, 8, 16, 8),)
    one.receive_request(replace(suspend_request(2, 8, 24), complete_sectors=4))
    assert one.holds.reports() == (SuspendedRangeReport(ARRAY, 1, 8, 24, 8),)


def test_a_former_writer_keeps_reporting_its_progress() -> None:
    one = Follower()
    one.holds.note_own_sync_progress(SuspendedRangeReport(ARRAY, 1, 0, 0, 40))
    assert one.holds.reports() == (SuspendedRangeReport(ARRAY, 1, 0, 0, 40),)
    one.receive_request(suspend_request(1, 8, 16))
    one.holds.note_own_sync_progress(SuspendedRangeReport(ARRAY, 1, 0, 0, 24))
    assert one.holds.reports() == (SuspendedRangeReport(ARRAY, 1, 8, 16, 40),)
    one.holds.note_own_sync_progress(SuspendedRangeReport(ARRAY, 2, 0, 0, 4))
    assert one.holds.reports() == (SuspendedRangeReport(ARRAY, 2, 8, 16, 4),)


def test_a_new_writer_goes_on_at_the_highest_position_known_complete() -> None:
    state = apply_changes(resyncing_array(), Checkpoint(ARRAY, 1, 4 * MIB_SECTORS))
    reports = [
        SuspendedRangeReport(ARRAY, 1, 0, 0, 8 * MIB_SECTORS),
        SuspendedRangeReport(ARRAY, 0, 0, 0, 50 * MIB_SECTORS),
        SuspendedRangeReport(ArrayId("else"), 1, 0, 0, 50 * MIB_SECTORS),
    ]
    assert resume_point(state, ()) == 4 * MIB_SECTORS
    assert resume_point(state, reports) == 8 * MIB_SECTORS
    assert (
        resume_point(state, [*reports, SuspendedRangeReport(ARRAY, 1, 0, 0, 9 * MIB_SECTORS)])
        == 9 * MIB_SECTORS
    )
    assert resume_point(state, [SuspendedRangeReport(ARRAY, 1, 0, 0, 1 << 60)]) == 64 * MIB_SECTORS
    assert resume_point(running_array(), reports) == 0
