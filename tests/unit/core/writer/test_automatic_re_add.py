"""The schedule of automatic re-adds, and the precedence of an administrator's commands."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from mdcluster.core.config import NodeConfig
from mdcluster.core.model import changes as m
from mdcluster.core.model.ids import CommitVersion, Incarnation
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.rules.arrays import apply_change
from mdcluster.core.timing import Timing
from mdcluster.core.writer.auto_re_add import BAD_SECTOR_RE_ADD_DELAY_MS, ReAdder

DISKS = tuple(m.NewMember(f"d{n}", f"/dev/d{n}", 65536, 65536, n) for n in range(2))
CREATE = m.CreateArray("r", "r", 1, 0, 0, 2, 65536, 2048, DISKS, True, 1)
FAIL_BY_IO_ERROR = m.FailMember("r", "d1", "write error", io_error=True)
FAIL_BY_COMMAND = m.FailMember("r", "d1", "--fail")


def state_after(*changes, seq=2):
    state = apply_change(None, CREATE, others=(), prepared=(Incarnation("a", "1"),))
    for change in changes:
        state = apply_change(state, change, others=(), on_members=CommitVersion(1, seq))
    return state


class ReAddSchedule:
    def __init__(self, delay_ms=5000):
        config = NodeConfig(Incarnation("a", "boot"), "a", Timing(), 0, re_add_delay_ms=delay_ms)
        self.env = SimpleNamespace(config=config, now_ms=0, notify=lambda *args, **facts: None)
        self.adder = ReAdder(self.env)

    def seconds_to_next_attempt(self, state):
        """Advance the clock to the next attempt and return the seconds waited, or None if never."""
        for waited_s in range(4000):
            if self.adder.next_attempt(state):
                return waited_s
            self.env.now_ms += 1000
        return None


def test_attempts_slow_down_to_one_a_minute():
    clock, state = ReAddSchedule(), state_after(FAIL_BY_IO_ERROR)
    assert [clock.seconds_to_next_attempt(state) for _ in range(6)] == [5, 10, 20, 40, 60, 60]


def test_flapping_doubles_the_delay_until_a_quiet_hour():
    clock = ReAddSchedule(600_000)
    assert [
        clock.seconds_to_next_attempt(state_after(FAIL_BY_IO_ERROR, seq=n)) for n in range(5)
    ] == [600, 1200, 2400, 3600, 3600]
    clock.env.now_ms += 3_600_000
    assert clock.seconds_to_next_attempt(state_after(FAIL_BY_IO_ERROR, seq=9)) == 600


def test_one_attempt_if_the_bitmaps_cannot_help():
    clock, state = ReAddSchedule(), state_after(replace(FAIL_BY_IO_ERROR, rewritten=True))
    assert [clock.seconds_to_next_attempt(state), clock.seconds_to_next_attempt(state)] == [5, None]


def test_off_without_the_policy():
    assert ReAddSchedule(None).seconds_to_next_attempt(state_after(FAIL_BY_IO_ERROR)) is None


@pytest.mark.parametrize(
    "changes",
    [
        (FAIL_BY_COMMAND,),
        (FAIL_BY_IO_ERROR, FAIL_BY_COMMAND),
        (FAIL_BY_COMMAND, FAIL_BY_IO_ERROR),
        (FAIL_BY_IO_ERROR, m.RemoveMember("r", "d1")),
    ],
)
def test_a_command_wins_even_over_a_queued_attempt(changes):
    assert ReAddSchedule().seconds_to_next_attempt(state_after(*changes)) is None
    assert isinstance(state_after(*changes, m.ReAddMember("r", "d1", "", automatic=True)), Refusal)
    assert not state_after(*changes, m.ReAddMember("r", "d1", "/dev/d1")).member("d1").io_error


def test_the_newest_copy_is_re_added_first():
    clock, state = ReAddSchedule(0), state_after(FAIL_BY_IO_ERROR)
    newer = replace(state.member("d1"), device="newer", version_at_failure=CommitVersion(1, 9))
    state = replace(state, members=(*state.members, newer))
    assert clock.adder.next_attempt(state).device == "newer"


@pytest.mark.parametrize(("bad_sectors", "is_postponed"), [(False, True), (True, False)])
def test_a_further_failure_postpones_all_but_a_bad_sector(bad_sectors, is_postponed):
    clock, state = ReAddSchedule(), state_after(FAIL_BY_IO_ERROR)
    good, failed = state.members
    first = replace(state, members=(good, replace(failed, bad_sectors=bad_sectors)))
    second = replace(state, members=(good, replace(failed, device="other")))
    due_ms = BAD_SECTOR_RE_ADD_DELAY_MS if bad_sectors else 5000
    assert clock.adder.next_attempt(first) is None
    clock.env.now_ms = due_ms - 1
    assert clock.adder.next_attempt(second) is None
    clock.env.now_ms = due_ms
    assert (clock.adder.next_attempt(first) is None) == is_postponed
