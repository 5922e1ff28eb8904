"""mdcadm --wait-ready and `[policy] degraded_wait_ms` during a cold start."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from mdcluster.tools.mdcadm import main
from tests.cluster.support.commands import run_mdcadm
from tests.cluster.support.harness import TIMEOUT_S
from tests.cluster.support.traced import TracedCluster
from tests.unit.tools import schemas

pytestmark = pytest.mark.cluster


def test_a_cold_start_with_a_late_node_and_a_late_member(tmp_path, capsys):
    def causes(timeout, array="/dev/md/r"):
        words = ["--wait-ready", array, f"--timeout={timeout}", f"--socket={cluster['a'].socket}"]
        code = main([*words, "--json"])
        printed = capsys.readouterr()
        document = json.loads(printed.out)
        schemas.check("wait-ready", document)
        assert code == (not document["ready"]) == ("not ready after" in printed.err)
        assert document["ready"] or document["waited_ms"] >= timeout * 1000
        return {wait["cause"] for wait in document["waiting"]}

    with TracedCluster(tmp_path, 2, settings="[policy]\ndegraded_wait_ms = 600000\n") as cluster:
        assert causes(0) == {"daemon"}
        cluster.start_all()
        images = [cluster.image(f"m{leg}", 13) for leg in range(2)]
        cluster.create("r", images)
        cluster.until_in_sync("r")
        assert causes(TIMEOUT_S) == set()
        assert "unknown" in causes(0, "typo")
        for daemon in cluster.live_daemons:
            daemon.kill()
        away = images[1].rename(tmp_path / "away")
        cluster["a"].start()
        cluster.until(lambda: {"writer", "lease"} <= causes(0), "it waits for a quorum")
        cluster["b"].start()
        cluster.until(lambda: "member" in causes(0), "it waits for the member")
        assert causes(4), "started degraded, as with the default wait"
        away.rename(images[1])
        assert causes(TIMEOUT_S) == set()
        assert [member.state for member in cluster.detail("r").members] == ["in_sync"] * 2


@pytest.mark.parametrize("words", [[], ["r", "--timeout=soon"], ["r", "--dry-run"]])
def test_usage_errors(words, tmp_path):
    assert main(["--wait-ready", *words, f"--socket={tmp_path}/none"]) == 2


def test_an_activation_at_boot_waits_for_the_daemon_and_a_quorum(tmp_path):
    with TracedCluster(tmp_path) as cluster:
        cluster.start_all()
        a, b = cluster["a"], cluster["b"]
        cluster.create("r", [cluster.image(f"m{leg}", 13) for leg in range(2)], assume_clean=True)
        assert run_mdcadm(a, "--exclusive", "r").returncode == 0
        assert "active on a" in run_mdcadm(b, "--activate", "r", "--timeout=infinity").stderr
        for daemon in cluster.live_daemons:
            daemon.kill()
        late = run_mdcadm(a, "--activate", "r", "--timeout=0")
        assert late.returncode == 1 and "timed out: no daemon" in late.stderr
        with ThreadPoolExecutor() as pool:
            activation = pool.submit(run_mdcadm, a, "--activate", "r", "--timeout=infinity")
            a.start()
            a.until_event("daemon_started")
            assert not activation.done()
            b.start()
            assert activation.result().returncode == 0, activation.result().stderr
        assert cluster.detail("r", a).running == ("a",)
