"""Failed starts on real daemons: repeated drains, the reports, and `--clear-failures`."""

import json

import pytest

from tests.cluster.support.admin import Admin
from tests.cluster.support.traced import TracedCluster
from tests.unit.tools import schemas

pytestmark = pytest.mark.cluster


def script(path, text):
    path.write_text(text)
    path.chmod(0o755)


@pytest.fixture
def admin(tmp_path, capsys):
    """The failover of r runs on a. It does not start on b while the file `broken-b` exists."""
    text = f"#!/bin/sh\ncd {tmp_path}; echo $MDCLUSTER_NODE >>starts\n"
    script(start := tmp_path / "start", text + "! test -e broken-$MDCLUSTER_NODE\n")
    settings = f"[failover]\nstart_program = '{start}'\nstop_program = '/bin/true'\n"
    with TracedCluster(tmp_path, settings=settings) as cluster:
        made = Admin(cluster, capsys)
        made.create("--exclusive")
        made("a", "--failover", "r", "--candidates=a,b", "--prefer=a")
        (tmp_path / "broken-b").touch()
        yield made


def failed_starts(admin):
    schemas.check("cluster", status := json.loads(admin("a", "--quiet", "--json", "--cluster")))
    return status["failovers"][0]["failed_starts"]


def test_a_repeated_drain_tries_the_standby_again(admin, tmp_path):
    for _ in range(2):
        assert "runs on a again" in admin("a", "--drain", "a", code=1)
    for words in (("--drain", "a"), ("--failover-resume", "r")):
        assert "the services of r stop on a" in admin("a", *words, "--dry-run")
    (tmp_path / "broken-b").unlink()
    assert "is running on b" in admin("a", "--drain", "a")
    assert (tmp_path / "starts").read_text().split() == [*"ababab"]
    assert failed_starts(admin) == []


def test_a_failed_start_is_shown_until_it_is_cleared(admin):
    admin("a", "--failover-move", "r", "b", code=1)
    (entry,) = failed_starts(admin)
    assert entry["cures"][0]["commands"] == [["mdcadm", "--clear-failures", "b"]]
    for words in (("--cluster",), ("--detail", "r")):
        assert "run mdcadm --clear-failures b" in admin("a", *words)
    assert "Would forget" in admin("a", "--clear-failures", "b", "--dry-run")
    admin("a", "--clear-failures", "absent", code=1)
    admin("a", "--clear-failures", "c")
    assert failed_starts(admin) == [entry]
    schemas.check("change", json.loads(admin("a", "--quiet", "--json", "--clear-failures", "b")))
    assert failed_starts(admin) == []
    assert "the failed start on b is forgotten" in admin("a", "--history", "r")
