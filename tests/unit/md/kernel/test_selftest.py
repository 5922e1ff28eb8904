"""Tests of the self-test's reporting. `tests/vm/test_selftest.py` runs it on real kernels."""

import json

import pytest

from mdcluster.md.kernel.selftest import checks
from mdcluster.md.kernel.selftest.checks import CheckOutcome, as_json, passed
from mdcluster.md.kernel.selftest.fixtures import Fault, trial_state
from mdcluster.md.raid import geometry_of
from mdcluster.md.results import DriverError

GOOD = CheckOutcome("holds hold", True, "12 ms")
BAD = CheckOutcome("frozen stays frozen", False, "md has begun a resync")
UNKNOWN = CheckOutcome("failed writes wait", None, "dmsetup is not installed")


def test_one_line_a_check() -> None:
    assert [str(outcome) for outcome in (GOOD, BAD, UNKNOWN)] == [
        "ok      holds hold: 12 ms",
        "FAILED  frozen stays frozen: md has begun a resync",
        "skipped failed writes wait: dmsetup is not installed",
    ]


def test_json_names_the_kernel() -> None:
    told = json.loads(as_json([UNKNOWN]))
    assert told["kernel"]
    assert told["checks"] == [
        {"check": "failed writes wait", "passed": None, "detail": "dmsetup is not installed"}
    ]


@pytest.mark.parametrize(
    ("outcomes", "good"),
    [
        ([GOOD], True),
        ([GOOD, UNKNOWN], True),
        ([GOOD, BAD], False),
        ([UNKNOWN], False),
        ([], False),
    ],
)
def test_skipped_checks_alone_do_not_pass(outcomes: list[CheckOutcome], good: bool) -> None:
    assert passed(outcomes) is good


def test_a_check_that_hangs_is_the_last(monkeypatch: pytest.MonkeyPatch) -> None:
    tried = []

    def in_time(name: str, check: checks.Check, *, breakable: bool) -> CheckOutcome:
        tried.append(name)
        return checks.HungOutcome(name, False, "any words")

    monkeypatch.setattr(checks, "_missing_prerequisite", lambda: None)
    monkeypatch.setattr(checks, "is_installed", lambda tool: True)
    monkeypatch.setattr(checks, "_run_with_timeout", in_time)
    assert len(list(checks.self_test())) == len(tried) == 1


def test_a_check_that_fails_says_why(monkeypatch: pytest.MonkeyPatch) -> None:
    def no_bench(**_: object) -> None:
        raise DriverError("losetup: no free loop device")

    monkeypatch.setattr(checks, "_trial_array", no_bench)
    outcome = checks._run_with_timeout(
        "holds hold", checks.suspended_range_blocks_writes, breakable=False
    )
    assert outcome == CheckOutcome("holds hold", False, "losetup: no free loop device")


def test_trial_arrays_have_a_geometry() -> None:
    assert geometry_of(trial_state(4096)).array_sectors == 4096
    assert geometry_of(trial_state(4096, level=10)).array_sectors == 4096
    assert Fault(0, 8).hi_sectors == 8
