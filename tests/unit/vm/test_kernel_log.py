"""The check of the guests' consoles."""

from unittest.mock import Mock

from tests.vm.lab.kernel_log import KernelLog


def test_each_new_problem_is_reported_once(tmp_path):
    guest = Mock(machine=Mock(console=tmp_path / "console"))
    guest.name = "node1"
    guest.machine.console.write_text("BUG: of an earlier test\n")
    log = KernelLog(Mock(guests=[guest]))
    hung = "INFO: task md_a_raid1:7 blocked for more than 120 seconds."
    with guest.machine.console.open("a") as console:
        console.write(f"WARNING: CPU: 0 at blk_rq_set_mixed_merge+0x1\n[ 1.0] {hung}\r\n")
    assert (log.new_problems(), log.new_problems()) == ([f"node1: {hung}"], [])
