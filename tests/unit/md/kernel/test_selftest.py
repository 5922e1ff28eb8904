"""Tests of the self-test's reporting. `tests/vm/test_selftest.py` runs it on real kernels."""

import json
import signal
from contextlib import contextmanager

import pytest

from mdcluster.md.kernel.selftest import checks
from mdcluster.md.kernel.selftest.checks import CheckOutcome, UnsafeOutcome, as_json, passed
from mdcluster.md.kernel.selftest.fixtures import Fault, trial_state
from mdcluster.md.kernel.selftest.record import RECORD_FILE, read_record
from mdcluster.md.raid import geometry_of
from mdcluster.md.results import DriverError

GOOD = CheckOutcome("holds hold", True, "12 ms")
BAD = UnsafeOutcome("frozen stays frozen", False, "md has begun a resync")
SLOW = CheckOutcome("failed writes wait", False, "writes were not sent")


def test_one_line_a_check() -> None:
    assert [str(outcome) for outcome in (GOOD, BAD)] == [
        "ok      holds hold: 12 ms",
        "FAILED  frozen stays frozen: md has begun a resync",
    ]


def test_json_names_the_kernel() -> None:
    told = json.loads(as_json([SLOW]))
    assert told["kernel"]
    assert told["checks"] == [
        {"check": "failed writes wait", "passed": False, "detail": "writes were not sent"}
    ]


@pytest.mark.parametrize(
    ("outcomes", "good"),
    [
        ([GOOD], True),
        ([GOOD, SLOW], False),
        ([GOOD, BAD], False),
        ([], False),
    ],
)
def test_every_check_must_pass(outcomes: list[CheckOutcome], good: bool) -> None:
    assert passed(outcomes) is good


def test_a_stop_signal_ends_the_test_after_its_check_and_is_no_pass(monkeypatch) -> None:
    def signalled(name: str, check: checks.Check, *, gated: bool) -> CheckOutcome:
        signal.raise_signal(signal.SIGTERM)
        return CheckOutcome(name, True, "")

    monkeypatch.setattr(checks, "_missing_prerequisite", lambda: None)
    monkeypatch.setattr(checks, "remove_leftovers", lambda: None)
    monkeypatch.setattr(checks, "_run_with_timeout", signalled)
    assert [outcome.passed for outcome in checks.self_test()] == [True, False]


def test_a_check_that_hangs_is_the_last(monkeypatch: pytest.MonkeyPatch) -> None:
    tried = []

    def in_time(name: str, check: checks.Check, *, gated: bool) -> CheckOutcome:
        tried.append(name)
        return checks.HungOutcome(name, False, "any words")

    monkeypatch.setattr(checks, "_missing_prerequisite", lambda: None)
    monkeypatch.setattr(checks, "remove_leftovers", lambda: None)
    monkeypatch.setattr(checks, "_run_with_timeout", in_time)
    assert len(list(checks.self_test())) == len(tried) == 1


def test_a_check_that_fails_says_why(monkeypatch: pytest.MonkeyPatch) -> None:
    def no_bench(**_: object) -> None:
        raise DriverError("losetup: no free loop device")

    monkeypatch.setattr(checks, "_trial_array", no_bench)
    outcome = checks._run_with_timeout(
        "holds hold", checks.suspended_range_blocks_writes, gated=False
    )
    assert outcome == CheckOutcome("holds hold", False, "losetup: no free loop device")


def test_a_fault_counts_even_if_the_array_then_cannot_be_stopped(monkeypatch):
    @contextmanager
    def unstoppable(**_):
        yield None
        raise DriverError("busy")

    def check(_):
        raise checks.UnexpectedBehaviourError("a write slipped")

    monkeypatch.setattr(checks, "_trial_array", unstoppable)
    outcome = checks._run_with_timeout("holds hold", check, gated=False)
    assert outcome == UnsafeOutcome("holds hold", False, "a write slipped")


def test_only_a_pass_or_a_fault_is_recorded(tmp_path):
    def fault_after(*outcomes):
        checks.record_verdict(tmp_path, outcomes)
        return getattr(read_record(tmp_path), "fault", "no record")

    assert fault_after(GOOD, SLOW) == "no record"
    assert fault_after(GOOD) is fault_after(SLOW) is None
    assert fault_after(SLOW, BAD) == fault_after(SLOW) == f"{BAD.check}: {BAD.detail}"
    assert fault_after(GOOD) is None


@pytest.mark.parametrize("text", ["", "[]", "{}", "\xff", '{"kernel": "6.0 #1", "fault": null}'])
def test_a_damaged_record_or_another_kernels_does_not_count(tmp_path, text):
    (tmp_path / RECORD_FILE).write_text(text)
    assert read_record(tmp_path) is None


def test_trial_arrays_have_a_geometry() -> None:
    assert geometry_of(trial_state(4096)).array_sectors == 4096
    assert geometry_of(trial_state(4096, level=10)).array_sectors == 4096
    assert Fault(0, 8).hi_sectors == 8
