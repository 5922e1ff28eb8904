"""The priority that a busy daemon lends to ksoftirqd."""

import os

import pytest

from mdcluster.daemon.softirq_priority import LOAN_S, PriorityLoan, find_ksoftirqd

NORMAL, LENT, TUNED = (os.SCHED_OTHER, 0), (os.SCHED_RR, 2), (os.SCHED_FIFO, 50)


@pytest.fixture
def priorities(monkeypatch):
    """The policies and priorities that ksoftirqd has had."""
    history = []
    monkeypatch.setattr(os, "sched_getscheduler", lambda _: history[-1][0])
    monkeypatch.setattr(os, "sched_getparam", lambda _: os.sched_param(history[-1][1]))
    monkeypatch.setattr(
        os, "sched_setscheduler", lambda _, policy, x: history.append((policy, x.sched_priority))
    )
    return history


@pytest.mark.parametrize(
    ("first", "expected"),
    [
        (NORMAL, [NORMAL, LENT, LENT, NORMAL]),
        (LENT, [NORMAL, LENT, LENT, NORMAL]),
        (TUNED, [TUNED] * 4),
    ],
    ids=["normal", "left_by_a_killed_daemon", "chosen_by_the_administrator"],
)
def test_the_loan_ends_some_time_after_the_load(priorities, first, expected):
    priorities.append(first)
    loan, seen = PriorityLoan(10, 0, 0), []
    for now_s, cpu_s in (1, 0.1), (2, 1.0), (1 + LOAN_S, 1.1), (2 + LOAN_S, 1.1):
        loan.update(now_s, cpu_s)
        seen.append(priorities[-1])
    assert seen == expected


def test_a_program_of_that_name_is_not_ksoftirqd(tmp_path):
    def add(pid, name, flags):
        (tmp_path / str(pid)).mkdir()
        (tmp_path / f"{pid}/stat").write_text(f"{pid} ({name}) S 2 0 0 0 -1 {flags} 0 0\n")

    add(2, "kthreadd", 0x208040)
    add(7, "ksoftirqd/0", 0x400100)
    (tmp_path / "8").mkdir()
    assert find_ksoftirqd(tmp_path) is None
    add(10, "ksoftirqd/0", 0x4208040)
    assert find_ksoftirqd(tmp_path) == 10
