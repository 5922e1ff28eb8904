"""No write slips into a suspended range on a kernel that preempts."""

import pytest

from tests.vm.lab.accelerator import uses_uml
from tests.vm.suite import run_pytest_in_guest

LAB = {"nodes": 1, "cpus": 2, "memory_mib": 768}
pytestmark = pytest.mark.skipif(
    uses_uml(), reason="User-Mode Linux has one CPU, and never preempts"
)


def test_a_preempted_write(lab, capsys):
    suite = "tests/vm/guest/test_preempted_write.py"
    assert "1 passed" in run_pytest_in_guest(lab["node1"], capsys, suite, limit_s=300)
