"""An array's health, on which all reports and exit codes must agree."""

import shutil
import socket

import pytest

from tests.cluster.support.pattern_io import pattern_io

pytestmark = pytest.mark.cluster


def test_after_a_power_cut(admin):
    cluster = admin.cluster
    admin.create()
    admin.until_all_show("healthy")
    for daemon in cluster.live_daemons:
        daemon.freeze()
    for daemon in cluster.live_daemons:
        daemon.kill()
    shutil.rmtree(cluster.base / "lock")  # A reboot clears /run, so no lock proves a daemon dead.
    for name in "ab":
        cluster[name].start()
    cluster.writer()
    admin.until_all_show("blocked")
    for node in "ab":
        detail = admin(node, "--detail", "r")
        assert "Running On" not in detail and "Not Fenced Yet : a, b, c" in detail
        why = admin(node, "--why")
        assert "mdcadm --fence-ack c" in why
        assert f"--fence-ack {node}" not in detail + why + admin(node, "--cluster")
        assert "Blocked" in admin(node, "--monitor", "--oneshot", "--config=/dev/null", "r")
        copy = cluster[node].base / "run/mdstat"
        cluster.until(lambda copy=copy: "blocked: " in copy.read_text(), "the copy shows it")

    for node, dead in ("ab", "ba", "ac"):
        assert "is declared fenced." in admin(node, "--fence-ack", dead)
    assert "needs no fencing" in admin("a", "--fence-ack", "c")
    cluster["c"].start()
    admin.verify(*"abc")
    admin.until_all_show("healthy")


def test_lost_redundancy_of_running_and_stopped_arrays(admin):
    admin.create()
    for cure, damage in enumerate([("--fail",), ("--fail", admin.legs[1], "--remove")]):
        admin("b", "r", *damage, admin.legs[1])
        admin.until_all_show("degraded")
        if cure:
            admin.cluster.stop_array("r")
        admin.cure("c")
        if cure:
            admin.until_degraded("a")
            admin.cure("c")
        admin.verify(*"abc")
        admin.until_all_show("healthy")
    admin("b", "--split", "r", "--name=snap", "--force")
    admin.until_all_show("degraded")
    admin.cure("b")
    admin("b", "--pause", "r")
    admin.cure("a")
    admin.verify(*"abc")
    admin.until_all_show("healthy")


@pytest.mark.soak
def test_an_exclusive_array_without_an_owner(admin):
    admin.create("--exclusive")
    assert "not active on this node; it is active on a" in admin("b", "--deactivate", "r")
    admin.cluster.until(
        lambda: "deactivated" in admin("a", "--deactivate", "r", code=None), "closed"
    )
    assert "run mdcadm r --fail" in admin("b", "r", "--remove", admin.legs[1], code=1)
    admin.until_all_show("healthy")
    admin("b", "r", "--fail", admin.legs[1], "--remove", admin.legs[1])
    admin.until_all_show("degraded")
    admin("b", "--stop", "r")
    admin("b", "r", "--add", admin.legs[2])
    admin.cure("c")
    admin.verify("c")
    admin.until_all_show("healthy")


@pytest.mark.parametrize("one_command", [pytest.param(False, marks=pytest.mark.soak), True])
def test_a_cleanly_stopped_node_needs_no_fencing(admin, one_command):
    cluster = admin.cluster
    admin.create()
    if one_command:
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(cluster.traced("c").nbd_socket("r")))
            assert client.recv(1)  # The daemon has accepted the client.
            assert "cannot shut down: c: r: " in admin("a", "--shutdown", code=1)
        cluster.until(
            lambda: "Would stop the" in admin("a", "--shutdown", "--dry-run", code=None), "closed"
        )
        assert "a, b, c" in admin("b", "--shutdown")
    for name in "abc":
        assert (cluster[name].wait_exit() if one_command else cluster[name].stop()) == 0
    shutil.rmtree(cluster.base / "lock")
    for name in "ab":
        cluster[name].start()
    admin.verify(*"ab")
    assert pattern_io(cluster, "write -P 7 0 4k")
    assert "c: the node does not answer" in admin.until_degraded("a")
    assert all(line["event"] != "node_fenced" for d in cluster.live_daemons for line in d.log_lines)
    cluster["c"].start()
    admin.verify(*"abc")
    admin.until_all_show("healthy")
