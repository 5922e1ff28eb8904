"""Checks and repairs that are interrupted, confined to a time window, or held up by stuck syncs."""

import json
from unittest.mock import patch

import pytest

from mdcluster.tools.commands import check_run, reports
from mdcluster.tools.mdcadm import main
from tests.cluster.support.images import superblock
from tests.cluster.support.traced import TracedCluster
from tests.unit.tools import schemas

pytestmark = pytest.mark.cluster


class Host:
    def __init__(self, cluster, capsys):
        self.cluster, self._capsys = cluster, capsys

    def run(self, line, code=0):
        found = main([*line.split(), f"--socket={self.cluster.writer().socket}"])
        printed = self._capsys.readouterr()
        assert code in (None, found), printed
        return printed.out if "--json" in line else " ".join("".join(printed).split())

    def until_detail_has(self, text):
        self.cluster.until(lambda: text in self.run("-D r"), text)

    def scheduled(self, options="", code=0):
        document = json.loads(self.run(f"--scheduled-check --json {options}", code))
        schemas.check("scheduled-check", document)
        return {result["array"]: result["state"] for result in document["results"]}

    def wait_during(self, line, code=2):
        """Run the command once `--wait` has begun to wait, and return the output of `--wait`."""

        def interfere(*args):
            self.run(line)
            return make_progress(*args)

        make_progress = reports.make_progress
        with patch.object(reports, "make_progress", interfere):
            return self.run("--wait r", code)


@pytest.fixture
def host(tmp_path, capsys):
    """Two arrays whose syncs stand still after one window. The copies of r differ in sector 0."""
    with TracedCluster(tmp_path) as cluster:
        for daemon in cluster.daemons.values():
            daemon.start()
        cluster.writer()
        for name in "rs":
            cluster.create(name, [cluster.image(f"{name}{leg}", 32) for leg in range(2)])
            cluster.until_in_sync(name)
        with (cluster.images / "r1").open("r+b") as image:
            image.seek(superblock(cluster.images / "r1").data_offset_sectors * 512)
            image.write(b"rot")
        made = Host(cluster, capsys)
        made.run("--sync-speed=1K")
        yield made


def test_interrupted_work_is_reported_and_continues(host):
    host.run("--action=check r")
    host.cluster.until(lambda: "speed limit" in host.run("--why"), "a window is checked")
    assert "the array is paused" in host.wait_during("--pause r")
    assert "check is interrupted" in host.run("--why r")
    assert "check is interrupted" in host.run("--wait r", code=1)
    host.run("--wait --test r", code=2)
    doctor = host.run("--doctor", code=None)
    assert "check is interrupted" in doctor and "its copies differ" in doctor
    diagnosis = json.loads(host.run("--doctor --json", code=None))
    assert "interrupted" in str(diagnosis["advice"])
    assert "interrupted" not in str(diagnosis["findings"])
    schemas.check("detail", json.loads(host.run("-D --json r")))
    schemas.check("wait", json.loads(host.run("--wait --json r", code=1)))
    host.run("--resume r")
    host.wait_during("--sync-speed=max", code=0)
    host.until_detail_has("1 sector differs")

    host.run("--sync-speed=1K")
    for line in ("--action=repair", "--pause", "--resume", "--action=check"):
        host.run(f"{line} r")
    assert "the check was cancelled" in host.wait_during("--action=idle r")
    trusted = host.cluster.images / "r0"
    host.run(f"--action=repair --trust={trusted} r")
    assert "repair is abandoned" in host.wait_during(f"r --fail {trusted}")
    assert "mdcadm --action=idle r" in host.run("--why r")
    host.run("--action=idle r")
    assert "abandoned" not in host.run("--why r")
    history = host.run("--history r")
    assert "repair is replaced" in history and "check continues" in history
    assert history.count("check is cancelled") == 1 and "repair is abandoned" in history


def test_a_scheduled_check_keeps_to_its_window_and_passes_a_stuck_sync(host):
    assert "such as 6h" in host.run("--scheduled-check --duration=soon", code=2)
    host.cluster.until(
        lambda: host.scheduled("--duration=1s") == {"r": "postponed", "s": "due"},
        "a check has begun",
    )
    host.until_detail_has("check is postponed")
    host.run(f"r --fail {host.cluster.images}/r1 --re-add {host.cluster.images}/r1")
    host.cluster.until_in_sync("r")
    assert "check is postponed" in host.run("--why r")

    with patch.object(check_run, "STUCK_AFTER_S", 0):
        assert host.scheduled(code=1) == {"r": "failed", "s": "failed"}
    assert "checking" in host.run("-D s")
    host.run("--pause r")
    host.run("--sync-speed=max")
    assert host.scheduled(code=1) == {"r": "failed", "s": "not_due"}
    host.run("--resume r")
    host.until_detail_has("Last Check")


def test_a_scheduled_check_does_not_replace_a_repair(host):
    host.run("--stop s")
    host.run(f"--action=repair --trust={host.cluster.images}/r1 r")
    host.run("--pause r")
    assert "repair is unfinished" in host.run("--scheduled-check", code=1)
    host.run("--resume r")
    with patch.object(check_run, "STUCK_AFTER_S", 0):
        assert host.scheduled(code=1) == {"r": "failed"}
    assert "repair is replaced" not in host.run("--history r")
