"""--history, which shows the same commits and requesters on every node and survives restarts."""

import json
import os
import re
from pathlib import Path
from typing import Any

import pytest

from mdcluster.control.client import Client
from mdcluster.control.credentials import own_credentials, safe_name, user_name
from mdcluster.control.errors import ControlError
from mdcluster.control.verbs import StopArgs, Verb
from mdcluster.tools import mdcadm
from tests.cluster.support.harness import Daemon
from tests.cluster.support.traced import FULL_SPEED, TracedCluster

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
        assert any(
            by in cluster.daemons and "sync: none -> resync" in text for _, by, text in middle
        )
        assert last[1] == ME and "in sync, role 0 -> faulty" in last[2]

        assert mdcadm.main(["/dev/md/r", "--fail", images[1], f"--socket={other.socket}"]) == 1
        capsys.readouterr()
        asked, refused = [
            e for e in entries(other, capsys, "r") if e["event"] in ("asked", "refused")
        ][-2:]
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


def test_plans_and_history_have_values_outcomes_and_only_names(
    tmp_path: Path, capsys: Capture
) -> None:
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        cluster.start_all()
        writer = cluster.writer()
        a, b, c = (str(cluster.image(f"m{leg}", IMAGE_MIB)) for leg in range(3))
        lines = (
            f"--create r -l1 -n2 --assume-clean {a} {b}",
            f"--grow r --raid-devices=3 --add {c}",
            f"r --fail {b} --remove {b}",
            f"r --re-add {b}",
            "--split r --name=snap",
            "--rejoin snap",
            "--grow r --size=4M --accept-risk=r",
            "--action=check r",
            "--sync-speed=7M",
            "--sync-budget --max-syncs=2",
            "--exclusive r",
            "--release r",
        )
        text = ""
        for line in lines:
            text += run_mdcadm(writer, capsys, *line.split(), "--dry-run", "-v")
            run_mdcadm(writer, capsys, *line.split())
            mdcadm.main(["--wait", "r", f"--socket={writer.socket}"])
        text += run_mdcadm(writer, capsys, "--history").replace(ME, "")
        text = text.replace(str(tmp_path), "")
        assert re.findall(r".*(?:[0-9a-f]{8}-[0-9a-f]{4}|[A-Z][a-z]+[A-Z][a-z]|_).*", text) == []
        found = entries(writer, capsys)
        asked = [e["text"] for e in found if e["event"] == "asked"]
        assert asked == [e["text"] for e in found if e["event"] == "completed"]
        assert len(asked) == len(lines)
        shrink = "--grow --size=4096K --accept-risk=r"
        assert {lines[2][2:], shrink, "--sync-speed=7168K"} <= set(asked)


@pytest.mark.soak
def test_the_outcome_is_recorded_after_the_client_has_gone(tmp_path: Path, capsys: Capture) -> None:
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        cluster.start_all()
        cluster.create("r", [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(2)])
        cluster.until_in_sync("r")
        writer = cluster.writer()
        next(daemon for daemon in cluster.live_daemons if daemon is not writer).freeze()
        with (
            pytest.raises(ControlError),
            Client(writer.socket, silence_timeout_s=0.2, reconnect_timeout_s=0) as client,
        ):
            client.call(Verb.STOP, StopArgs("stop-1", "r"))
        writer.until_event("refused", change="stop")
        (refused,) = (e for e in entries(writer, capsys, "r") if e["event"] == "refused")
        assert refused["text"].startswith("--stop: cannot stop r")
