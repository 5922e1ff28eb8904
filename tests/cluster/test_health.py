"""An array's health, on which all reports and exit codes must agree."""

import json
import shutil
import socket

import pytest

from tests.cluster.pattern_io import pattern_io
from tests.cluster.test_dry_run import InProcessMdcadm
from tests.cluster.traced import TracedCluster

pytestmark = pytest.mark.cluster

CODES = {"healthy": 0, "degraded": 1, "blocked": 2}


class Admin:
    def __init__(self, cluster, capsys):
        self.cluster, self._mdcadm = cluster, InProcessMdcadm(capsys)
        self.legs = [cluster.image(f"m{leg}", 13) for leg in range(3)]

    def __call__(self, node, *words, code=0):
        got, out, err = self._mdcadm(self.cluster[node], *map(str, words))
        assert code in (None, got), out + err
        return out + err

    def create(self, *options):
        self.cluster.start_all()
        self("a", "-CR", "r", "-l1", "-n2", "--assume-clean", *options, *self.legs[:2])
        assert pattern_io(self.cluster, "write -P 7 0 4M")

    def _shows(self, node, health):
        def code(*words):
            return self._mdcadm(self.cluster[node], *words)[0]

        detail = json.loads(self(node, "--detail", "r", "--json"))["arrays"][0]
        return (
            detail["health"] == json.loads(self(node, "--mdstat", "--json"))["arrays"][0]["health"]
            and detail["health"] == health
            and code("--cluster", "--test") == CODES[health]
            and code("--detail", "--test", "r") == (4 if detail["stopped_here"] else CODES[health])
            and ("nothing is blocked" in self(node, "--why")) == (health == "healthy")
            and ("State : clean \n" in self(node, "--detail", "r")) <= (health == "healthy")
        )

    def until_all_show(self, health):
        for daemon in self.cluster.live_daemons:
            self.cluster.until(lambda d=daemon: self._shows(d.name, health), f"all say {health}")

    def waits(self, node):
        why = json.loads(self(node, "--why", "--json"))
        return why["waiting"] + why["problems"]

    def cure(self, node, cause=""):
        """Run the first cure that --why prints for `cause`, or for any cause if it is empty."""
        cures = []

        def is_printed():
            waits = [wait for wait in self.waits(node) if cause in ("", wait["cause"])]
            cures.extend(cure for wait in waits for cure in wait["cures"])
            return bool(cures)

        self.cluster.until(is_printed, f"{node} prints a cure")
        for command in cures[0]["commands"]:
            self(cures[0]["node"] or node, *command[1:])

    def verify(self, *nodes):
        self.cluster.until_running("r", nodes)
        assert all(pattern_io(self.cluster, "read -P 7 0 4M", node) for node in nodes)


@pytest.fixture
def admin(tmp_path, capsys):
    with TracedCluster(tmp_path) as cluster:
        yield Admin(cluster, capsys)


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
        assert "Running On" not in detail and "Not Answering : a, b, c" in detail
        assert "mdcadm --fence-ack c" in admin(node, "--why")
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
            assert admin("a", "--cluster", "--test", code=1)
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


@pytest.mark.parametrize("one_command", [False, True])
def test_a_cleanly_stopped_node_needs_no_fencing(admin, one_command):
    cluster = admin.cluster
    admin.create()
    if one_command:
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(cluster.traced("c").nbd_socket("r")))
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
    assert "c: does not answer" in admin("a", "--cluster", "--test", code=1)
    assert all(line["event"] != "node_fenced" for d in cluster.live_daemons for line in d.log_lines)
    cluster["c"].start()
    admin.verify(*"abc")
    admin.until_all_show("healthy")
