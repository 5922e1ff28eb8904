"""Commands for timers, scripts and Pacemaker: scheduled checks, the health test, the OCF agent."""

import json
import os
import subprocess
import tempfile
from pathlib import Path

import pytest

from mdcluster import hostfiles
from mdcluster.metadata.scan import read_member
from mdcluster.tools import ocf
from mdcluster.tools.mdcadm import main
from tests.cluster.support.harness import TIMEOUT_S
from tests.cluster.support.traced import TracedCluster
from tests.nbd_client import NbdClient
from tests.unit.tools import schemas

pytestmark = pytest.mark.cluster


@pytest.fixture
def cluster(tmp_path):
    with TracedCluster(tmp_path) as made:
        for daemon in made.daemons.values():
            daemon.start()
        made.writer()
        for name in "rs":
            made.create(name, [made.image(f"{name}{leg}", 13) for leg in range(2)])
            made.until_in_sync(name)
        for daemon in made.live_daemons:
            daemon.until_event("io_resumed")  # The first I/O lease takes two heartbeats.
        yield made


def test_scheduled_checks_and_health(cluster, capsys):
    def run(daemon, *words, code=0):
        assert main([*words, f"--socket={daemon.socket}"]) == code
        return capsys.readouterr().out

    def check(daemon, *words, code=0):
        document = json.loads(run(daemon, "--scheduled-check", "--json", *words, code=code))
        schemas.check("scheduled-check", document)
        return [result["state"] for result in document["results"]]

    first = cluster.writer()
    second, third = (daemon for daemon in cluster.live_daemons if daemon is not first)
    assert "ms left (I/O lease)" in run(second, "--cluster", "--test")
    damaged = cluster.images / "s1"
    with damaged.open("r+b") as image:
        image.seek(read_member(str(damaged)).superblock.data_offset_sectors * 512)
        image.write(b"rot")

    assert check(second) == []
    assert check(first, "--dry-run") == ["due", "due"]
    assert check(first) == ["clean", "mismatches"]
    history = json.loads(run(first, "--history", "--json"))["entries"]
    syncs = [(e["array"], e["event"]) for e in history if e["event"].startswith("sync_")]
    assert syncs[-4:] == [(a, e) for a in "rs" for e in ("sync_started", "sync_finished")]

    run(first, "--transfer", second.name)
    assert cluster.writer() is second
    assert check(second) == ["not_due", "not_due"]
    cluster.until_applied("s")
    assert "1 sector differs" in run(third, "--detail", "--test", "s")
    schemas.check("detail", json.loads(run(second, "--detail", "--json", "s")))

    run(second, "r", "--fail", str(cluster.images / "r1"))
    assert check(second, "--older-than=0", code=1) == ["failed", "mismatches"]
    run(second, "--cluster", "--test", code=1)
    first.kill()
    second.kill()
    run(first, "--cluster", "--test", code=4)
    cluster.until(lambda: not third.status().writer, "the writer is lost")
    run(third, "--cluster", "--test", code=2)


async def test_resource_agent(cluster, monkeypatch):
    with tempfile.TemporaryDirectory() as root:
        os.chmod(root, 0o755)  # ocf-tester also runs the agent as the user nobody.
        (script,) = (path for path in hostfiles.install(Path(root), None) if path.name == "array")
        options = ["-o", "array=/dev/md/r", "-o", f"socket={cluster['a'].socket}"]
        subprocess.run(["/usr/sbin/ocf-tester", "-n", "r", *options, script], check=True)  # noqa: ASYNC221

    def agent(action, nodes, timeout_ms=TIMEOUT_S * 1000):
        monkeypatch.setenv("OCF_RESKEY_array", "r")
        monkeypatch.setenv("OCF_RESKEY_CRM_meta_timeout", str(timeout_ms))
        codes = []
        for node in nodes:
            monkeypatch.setenv("OCF_RESKEY_socket", str(cluster[node].socket))
            codes.append(ocf.main(action))
        return codes

    assert agent("stop", "a") + agent("monitor", "abc") == [0, 7, 0, 0]
    assert agent("stop", "bc") + agent("start", "a") == [0, 0, 0]
    assert agent("monitor", "abc") == [0, 7, 7]
    client = await NbdClient.connect(cluster.sockets("r")["a"], "r")
    assert agent("stop", "a", timeout_ms=1) == [1], "in use"
    await client.close()

    cluster["a"].kill()
    assert agent("monitor", "a") + agent("stop", "a") == [7, 0]
    assert agent("start", "b") == [0]
    assert agent("monitor", "abc") == [7, 0, 7]
