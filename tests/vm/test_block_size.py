"""An array's recorded block size on stock kernels."""

from tests.vm.suite import run_pytest_in_guest

LAB = {"nodes": 1, "memory_mib": 768}


def test_the_recorded_block_size(lab, capsys):
    output = run_pytest_in_guest(
        lab["node1"], capsys, "tests/vm/guest/test_block_size.py", limit_s=200
    )

    assert "5 passed" in output
