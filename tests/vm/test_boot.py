"""The fstab line of `EXCLUSIVE.md` mounts an array after a full reboot and a fence drill."""

import json

import pytest

from tests.vm.cluster.installed import FileLoad, installed_lab_args
from tests.vm.cluster.recipes import code_blocks, run_recipe, shell

LAB = installed_lab_args(48)
MOUNTED = "mountpoint /srv/data"
pytestmark = pytest.mark.kernel("6.12")


def test_recipe(lab, hosts):
    node1, node2 = lab.guests
    ((_, commands),) = code_blocks("INSTALL.md", "4. Create and mount an array")
    create, make_file_system, _failover = commands.replace("node1# ", "").splitlines()
    shell(node1, f"{create}; {make_file_system}")
    run_recipe(lab, "EXCLUSIVE.md", "Mount it at boot")
    hosts.until_in_sync()
    before = FileLoad(hosts, node1)
    before.stop()
    hosts.shut_down()
    hosts.power_on()
    hosts.wait_for(node1, MOUNTED)
    before.verify(node1)

    node2.run("mdcadm --doctor --json >/tmp/doctor", check=False, timeout_s=200)
    found = json.loads(node2.read_text("/tmp/doctor"))
    assert found["examined"] == ["node1", "node2"], found
    assert not found["findings"], found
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
