"""The first array of `INSTALL.md` is mounted after a reboot of all hosts and a fence drill."""

import json

import pytest

from tests.vm.cluster.installed import FileLoad, installed_lab_args
from tests.vm.cluster.recipes import run_recipe, shell

LAB = installed_lab_args(48)
MOUNTED = "mountpoint /srv/data"
pytestmark = pytest.mark.kernel("6.12")


def test_recipe(lab, hosts):
    node1, node2 = lab.guests
    run_recipe(lab, "INSTALL.md", "3. Create and mount an array")
    hosts.until_in_sync()
    before = FileLoad(hosts, node1)
    before.stop()
    hosts.shut_down()
    hosts.power_on()
    hosts.wait_for(node1, MOUNTED)
    before.verify(node1)

    # Two findings are expected: the lab's mesh has no keys, and its disks report a volatile cache.
    node2.run("mdcadm --doctor --json >/tmp/doctor", check=False, timeout_s=200)
    found = json.loads(node2.read_text("/tmp/doctor"))
    assert found["examined"] == ["node1", "node2"], found
    assert {one["topic"] for one in found["findings"]} == {"keys", "caches"}, found
    logs = shell(node2, "mdcadm --report /tmp/r.tgz; tar xOf /tmp/r.tgz --wildcards '*1/*.log'")
    assert "daemon_started" in logs and "md/raid1" in logs
    watch = shell(node2, "mdcadm --watch | sed '/d2: node1/q'")
    assert "data d2: node1 " in watch and " ms" in watch

    during = FileLoad(hosts, node1)
    hosts.restart_daemons(during)
    hosts.each("sync -f /")
    assert "node1 was fenced after" in shell(node2, "mdcadm --fence-drill node1")
    assert hosts.fenced() == {"node1"} and not node1.alive
    hosts.power_on()
    hosts.wait_for(node1, MOUNTED)
    during.verify(node1)
