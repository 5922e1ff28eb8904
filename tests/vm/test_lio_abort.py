"""The effect of PREEMPT AND ABORT on the survivor's own session with Linux's iSCSI target."""

import time

import pytest

from tests.vm.cluster.harness import TIMEOUT_S
from tests.vm.cluster.iscsi import CONFIG, IQN
from tests.vm.cluster.site_loss import LAB  # noqa: F401 - for conftest
from tests.vm.cluster.sites import TwoSiteCluster

pytestmark = [pytest.mark.kernel("6.12"), pytest.mark.long]
ACL = f"{CONFIG}/iscsi/{IQN}:d1/tpgt_1/acls/{IQN}:node2/attrib"
LUN = "from mdcluster.fence.reservations.commands import Lun; lun = Lun('/dev/mapper/d1')"
WAITERS = "for p in /proc/[0-9]*; do grep -qs 'State:.D' $p/status && cat $p/stack; done; true"


@pytest.mark.parametrize("nopin_s", [5, 0])
def test_an_abort_blocks_the_session_until_the_target_drops_the_victim(lab, nopin_s):
    """The victim is cut off while the target is still processing the victim's write."""
    cluster, (survivor, victim) = TwoSiteCluster(lab), lab.guests
    lab.each(cluster.export)
    survivor.run(f"echo {nopin_s} >{ACL}/nopin_timeout; echo 5 >{ACL}/nopin_response_timeout")
    lab.each(cluster.log_in)
    for guest, key in ((victim, 2), (survivor, 1)):
        script = f"{LUN}; assert lun.register(0, {key}) and lun.reserve({key})"
        guest.run(["python3", "-c", script], timeout_s=TIMEOUT_S)
    survivor.run("mkfifo /run/go; dmsetup suspend --nolockfs box")
    script = f"{LUN}; open('/run/go').read(); print(lun.preempt(1, 2))"
    preempt = survivor.spawn("preempt", ["python3", "-c", script])
    victim.spawn("dd", "dd if=/dev/zero of=/dev/mapper/d1 bs=4K count=1 oflag=direct")
    time.sleep(3)
    lab.network.split(["node1"], ["node2"])
    survivor.run("echo >/run/go; sleep 1; dmsetup resume box", timeout_s=TIMEOUT_S)
    try:
        cluster.until(lambda: not cluster.reaches("node1", "node1"), "the session is lost", 20)
        if nopin_s:
            cluster.until(lambda: cluster.reaches("node1", "node1"), "the session is back", 60)
        else:
            time.sleep(30)
            assert not cluster.reaches("node1", "node1")
            assert "core_tmr_lun_reset" in survivor.run(WAITERS).out
    finally:
        print(preempt.output(), survivor.run(f"{WAITERS}; dmesg | tail -n 15").out)
        lab.reset()
