"""--history, which shows the same commits and requesters on every node and survives restarts."""

import json
import os
from pathlib import Path
from typing import Any

import pytest

from mdcluster.control.credentials import own_credentials, safe_name, user_name
from mdcluster.tools import mdcadm
from tests.cluster.harness import Daemon
from tests.cluster.traced import FULL_SPEED, TracedCluster

pytestmark = pytest.mark.cluster

Capture = pytest.CaptureFixture[str]
IMAGE_MIB = 13
ME = f"{user_name(own_credentials().login_uid)}@{safe_name(os.uname().nodename)}"


def run_mdcadm(daemon: Daemon, capsys: Capture, *words: str) -> str:
    assert mdcadm.main([*words, f"--socket={daemon.socket}"]) == 0, capsys.readouterr().err
    return capsys.readouterr().out


def entries(daemon: Daemon, capsys: Capture, *words: str) -> list[dict[str, Any]]:
    document = json.loads(run_mdcadm(daemon, capsys, "--history", "--json", *words))
    assert document["dropped"] == 0
    found: list[dict[str, Any]] = document["entries"]
    return found


def test_every_node_shows_the_same_history_even_after_a_restart(
    tmp_path: Path, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        cluster.start_all()
        writer = cluster.writer()
        follower, other = (daemon for daemon in cluster.live_daemons if daemon is not writer)
        images = [str(cluster.image(f"m{leg}", IMAGE_MIB)) for leg in range(2)]
        monkeypatch.setenv("SUDO_USER", "ann")  # The history must not trust this variable.
        run_mdcadm(follower, capsys, "--create", "/dev/md/r", "-l1", "-n2", *images)
        cluster.until_in_sync("r")
        run_mdcadm(other, capsys, "/dev/md/r", "--fail", images[0])
        told = {}
        for daemon in cluster.live_daemons:
            daemon.until_line(lambda line: "-> faulty" in line.get("what", ""), "the failure")
            found = [e for e in entries(daemon, capsys, "r") if e["event"] == "changed"]
            told[daemon.name] = [(e["term"], e["by"], e["text"]) for e in found]
            assert all(e["on"] == daemon.name and e["array"] == "r" for e in found)
        assert told["a"] == told["b"] == told["c"]
        first, *middle, last = told["a"]
        assert first[1] == ME and first[2].startswith("new array r: raid1")
        assert any(by == writer.name and "sync: none -> resync" in text for _, by, text in middle)
        assert last[1] == ME and "in sync, role 0 -> faulty" in last[2]

        assert mdcadm.main(["/dev/md/r", "--fail", images[1], f"--socket={other.socket}"]) == 1
        capsys.readouterr()
        asked, refused = entries(other, capsys, "r")[-2:]
        assert (asked["event"], refused["event"]) == ("asked", "refused")
        assert asked["by"] == refused["by"] == ME
        assert images[1] in asked["text"] and "last" in refused["text"]

        before = entries(follower, capsys)
        follower.kill()
        follower.start()
        follower.until_event("writer_changed")
        after = entries(follower, capsys)
        assert after[: len(before)] == before
        assert [e["number"] for e in after] == list(range(1, len(after) + 1))
        assert [e["event"] for e in after].count("daemon_started") == 2
        lines = run_mdcadm(follower, capsys, "--history", "/dev/md/r").splitlines()
        assert sum(f"(requested by {ME})" in line and "faulty" in line for line in lines) == 1
