"""The failover commands and reports of `mdcadm`, on daemons whose services do nothing."""

import io
import json

import pytest

from tests.cluster.support.admin import Admin
from tests.cluster.support.traced import TracedCluster
from tests.unit.tools import schemas

pytestmark = pytest.mark.cluster


@pytest.fixture
def admin(tmp_path, capsys):
    start = tmp_path / "start"
    start.write_text(f"#!/bin/sh\n! test -e {tmp_path}/broken\n")
    start.chmod(0o755)
    settings = f"[failover]\nstart_program = '{start}'\nstop_program = '/bin/true'\n"
    with TracedCluster(tmp_path, settings=settings) as cluster:
        made = Admin(cluster, capsys)
        made.create("--exclusive")
        yield made


def test_daily_work(admin):
    def checked(schema, *words):
        schemas.check(schema, document := json.loads(admin("b", "--quiet", "--json", *words)))
        return document

    assert "units: db.service" in admin("a", "--failover", "r", "--unit=db", "--dry-run", "-v")
    said = admin("a", "--failover", "/dev/md/r", "--unit=db", "--candidates=a,b")
    assert "is running on a." in said and "--failover r --reboot" in said
    assert "db.service stops" in admin("b", "--failover", "r", "--unit=web", "--dry-run")
    assert "is running on a." in admin("b", "--failover", "r", "--unit=web")
    assert "skipped r" in admin("a", "--stop", "--scan")
    assert "running on a" in admin("b", "--wait-ready", "r", "--timeout=0", code=1)
    assert "stop on a" in admin("b", "--failover-move", "r", "b", "--dry-run")
    moved = checked("change", "--failover-move", "r", "b")["results"][0]["failovers"]
    assert moved == checked("cluster", "--cluster")["failovers"]
    assert moved == [checked("detail", "--detail", "r")["arrays"][0]["failover"]]
    admin.verify("b")

    assert "is running on a." in admin("c", "--drain", "b")
    assert ",drained" in admin("c", "--cluster")
    assert "Failover : running on a (b was drained)" in admin("c", "--detail", "r")
    assert "failover: running on a (b was drained)" in admin("c", "--history", "r")
    assert "no other candidate is ready" in admin("c", "--drain", "a", code=1)
    admin.cure("c", "moving")
    admin.verify("b")
    admin.cure("c", "maintenance")

    assert "suspended." in admin("a", "--failover-suspend", "r")
    assert "is stopped." in admin("a", "--failover-stop", "r")
    assert admin.cluster["c"].stop() == 0
    admin.cluster.writer()
    assert "c: not checked" in admin("a", "--failover", "r", "--candidates=", code=1)
    assert "--failover-resume r" in admin("a", "--failover", "r", "--candidates=", "--force")
    admin("a", "--failover-remove", "r")
    admin("a", "--activate", "r")
    admin.verify("a")


def test_commands_that_0_7_accepted_run_with_a_warning(admin):
    legs = [admin.cluster.image(name, 13) for name in ("s0", "s1")]
    # Nothing is mounted here. The cluster's directory may be under /dev, where mounts are refused.
    outer = "/srv/mdcluster-test"
    admin("a", "-CR", "s", "-l1", "-n2", "--assume-clean", "--exclusive", *legs)
    said = admin("a", "--failover", "r", "--mount=/var/log", "--address=192.0.2.10/24", "--dry-run")
    assert "the host itself uses /var/log" in said
    admin("a", "--failover", "r", f"--mount={outer}", "--candidates=a")
    words = "--failover", "s", f"--mount={outer}/www", "--candidates=b,c"
    said = admin("a", *words, "--prefer=b", "--prefer=c")
    assert "only the last --prefer counts" in said
    assert "Preferred : c\n" in admin("a", "--detail", "s")
    assert "hide the other on b;" in admin("a", "--failover", "r", "--candidates=a,b", code=1)


@pytest.mark.soak
def test_a_failover_that_keeps_failing_is_resumed(admin):
    (broken := admin.cluster.base / "broken").touch()
    assert "next try" in admin("a", "--failover", "r", "--unit=db", code=1)
    admin.until_all_show("blocked")
    assert "FailoverStuck" in admin("a", "--monitor", "--scan", "--oneshot", "--json")
    broken.unlink()
    admin.cure("b", "failover")
    admin.until_all_show("healthy")


def test_a_new_failover_offers_the_reboot_and_warns_without_fencing(tmp_path, capsys, monkeypatch):
    with TracedCluster(tmp_path, 2, settings="[fence]\norder = []\n") as cluster:
        (admin := Admin(cluster, capsys)).create("--exclusive")
        monkeypatch.setattr("os.isatty", lambda _: True)
        monkeypatch.setattr("sys.stderr.isatty", lambda: True)
        monkeypatch.setattr("sys.stdin", io.StringIO("y\n"))
        said = " ".join(admin("a", "--failover", "r").split())
        assert "reboot itself?" in said and "no fencing is configured" in said
        assert "reboot" not in admin("a", "--failover", "r")
        assert "Self-Reboot : yes" in admin("a", "--detail", "r")
