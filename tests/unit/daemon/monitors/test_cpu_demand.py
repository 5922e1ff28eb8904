"""Detection of scarce CPU time: no CPU is idle, and programs other than the daemon are busy."""

import pytest

from mdcluster.daemon.monitors.cpu_demand import CpuTicks, read_ticks


@pytest.mark.parametrize(
    ("idle", "others", "is_scarce"), [(0, 28, True), (0, 90, True), (0, 3, False), (40, 50, False)]
)
def test_scarcity(idle, others, is_scarce):
    before = CpuTicks(1000, 500, 300)
    assert CpuTicks(1100, 500 + idle, 300 + others).was_scarce_since(before) == is_scarce


@pytest.mark.parametrize(
    ("idle", "others", "is_scarce"), [(0, 5, True), (5, 0, False), (0, 3, False)]
)
def test_a_daemon_that_starves_other_programs_notices_them(idle, others, is_scarce):
    now = CpuTicks(100, idle, others, daemon=95)
    assert now.was_scarce_since(CpuTicks(0, 0, 0)) == is_scarce


def test_this_hosts_ticks_add_up():
    ticks = read_ticks()
    assert 0 < ticks.idle + ticks.other_programs <= ticks.total
