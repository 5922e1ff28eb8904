"""`mdcadm --migrate-guest` and libvirt's hook, with a mock of libvirt and no failover."""

import json
import signal
import subprocess
import sys

import pytest

from tests.cluster.support.commands import assert_succeeded, mdcadm, refusal
from tests.cluster.support.guests import Hypervisors
from tests.cluster.support.harness import TIMEOUT_S
from tests.support import mock_libvirt
from tests.unit.tools import schemas

pytestmark = pytest.mark.cluster


@pytest.fixture
def cluster(tmp_path):
    with Hypervisors(tmp_path) as made:
        made.start_all()
        for libvirt in made.libvirt.values():
            libvirt.switch("mdcadm")
        made.libvirt["a"].virsh("start", "web")
        yield made


def words(cluster, source, target):
    return "--migrate-guest", "web", target, f"--config={cluster[source].config}"


def assert_only_on(cluster, node):
    count = len(mock_libvirt.writes(cluster.logs_dir, "web"))
    cluster.until(lambda: mock_libvirt.writes(cluster.logs_dir, "web")[count:], "web writes")
    assert cluster.running() == {"web": node}
    exports = {x: one.socket.parent / "nbd/r.sock" for x, one in cluster.daemons.items()}
    cluster.until(lambda: [x for x in exports if exports[x].exists()] == [node], "one host has r")


def test_only_the_command_migrates_a_guest(cluster):
    a, b, _ = cluster.libvirt.values()
    refused = a.virsh("migrate", "--suspend", "web", "qemu+ssh://b/system", check=False)
    assert "run mdcadm --migrate-guest web b" in refused.stderr
    assert "there is no node z" in refusal(cluster, "a", *words(cluster, "a", "z"))
    assert "does not run on this host" in refusal(cluster, "b", *words(cluster, "b", "c"))
    assert_succeeded(mdcadm(cluster, "a", *words(cluster, "a", "b"), "--dry-run"))
    assert_only_on(cluster, "a")

    a.define(a.definition("web").replace("</name>", "</name><title>for the next boot</title>"))
    done = mdcadm(cluster, "a", *words(cluster, "a", "b"), "--json")
    assert_succeeded(done)
    schemas.check("change", json.loads(done.stdout))
    assert_only_on(cluster, "b")
    assert b.boots("web") == 0 and "mdcluster:migration" not in b.definition("web")
    assert "for the next boot" in b.definition("web")

    # A copy of the running guest's XML has the used ticket, which admits nothing.
    a.define(b.virsh("dumpxml", "web").stdout)
    assert "active on b" in a.virsh("start", "web", check=False).stderr
    b.virsh("destroy", "web")
    a.virsh("start", "web")
    assert a.virsh("migrate", "web", "qemu+ssh://b/system", check=False).returncode
    assert_only_on(cluster, "a")


def test_a_migration_that_fails_leaves_one_copy(cluster):
    a, _, _ = cluster.libvirt.values()
    a.switch("web.loses-reply")
    assert "web did not migrate" in refusal(cluster, "a", *words(cluster, "a", "b"))
    assert_only_on(cluster, "a")

    a.switch("web.held-copying")
    argv = [sys.executable, "-m", "mdcluster.tools.mdcadm", f"--socket={cluster['a'].socket}"]
    with subprocess.Popen([*argv, *words(cluster, "a", "b")], stderr=subprocess.PIPE) as first:
        try:
            cluster.until(lambda: a.migration_step("web") == "copying", "web is leaving")
            assert "another command" in refusal(cluster, "a", *words(cluster, "a", "c"))
        finally:
            first.send_signal(signal.SIGHUP)
        assert b"was called off" in first.communicate(timeout=TIMEOUT_S)[1]
    assert_only_on(cluster, "a")
