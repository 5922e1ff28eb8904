"""The kernel driver on stock kernels. Each test runs a suite of `tests/vm/guest` in a guest."""

import pytest

from tests.vm.lab import Lab
from tests.vm.suite import run_pytest_in_guest

LAB = {"nodes": 1, "memory_mib": 768}
QUICK = (
    "no_write_in_flight or exactly_the_range or only_dirty_chunks or chunk_that_was_interrupted "
    "or its_lead or interrupted_growth or returns-plain"
)


@pytest.mark.fixed
@pytest.mark.smoke
def test_a_sample_of_the_driver_suite(lab: Lab, capsys: pytest.CaptureFixture[str]) -> None:
    suites = "tests/vm/guest/test_kernel.py", "tests/vm/guest/test_guard.py"
    output = run_pytest_in_guest(lab["node1"], capsys, *suites, "-k", QUICK, limit_s=240)

    assert "9 passed" in output


@pytest.mark.fixed
@pytest.mark.smoke
def test_members_are_locked_exclusively(lab: Lab, capsys: pytest.CaptureFixture[str]) -> None:
    output = run_pytest_in_guest(lab["node1"], capsys, "tests/vm/guest/test_claims.py", limit_s=120)

    assert "3 passed" in output


def test_batched_writes(lab, capsys):
    assert "2 passed" in run_pytest_in_guest(
        lab["node1"], capsys, "tests/vm/guest/test_aio.py", limit_s=240
    )


def test_error_gates(lab, capsys):
    run_pytest_in_guest(lab["node1"], capsys, "-rP", "tests/vm/guest/test_gates.py", limit_s=900)


def test_rejected_writes(lab, capsys):
    run_pytest_in_guest(lab["node1"], capsys, "tests/vm/guest/test_guard.py", limit_s=600)


def test_redirected_reads(lab, capsys):
    assert "6 passed" in run_pytest_in_guest(
        lab["node1"], capsys, "tests/vm/guest/test_redirects.py", limit_s=240
    )


def test_the_whole_driver_suite(lab: Lab, capsys: pytest.CaptureFixture[str]) -> None:
    run_pytest_in_guest(lab["node1"], capsys, "tests/vm/guest/test_kernel.py", limit_s=1800)


@pytest.mark.long
def test_the_whole_driver_suite_without_gates(lab, capsys):
    suite = "tests/vm/guest/test_kernel.py"
    run_pytest_in_guest(lab["node1"], capsys, suite, limit_s=1800, env={"ERROR_GATE": "off"})


@pytest.mark.long
def test_what_this_kernel_does(lab: Lab, capsys: pytest.CaptureFixture[str]) -> None:
    """Measure and check the behaviour of md that `docs/reference/RISKS.md` states."""
    run_pytest_in_guest(
        lab["node1"], capsys, "-s", "tests/vm/guest/test_open_questions.py", limit_s=1800
    )


def test_no_command_is_a_barrier_on_the_iscsi_target(lab, capsys):
    suite = "tests/vm/guest/test_lio_barriers.py"
    try:
        assert "4 passed" in run_pytest_in_guest(lab["node1"], capsys, suite, limit_s=400)
    finally:
        lab.reset()  # The last LUN hangs for good.
