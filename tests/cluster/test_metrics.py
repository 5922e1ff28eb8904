"""Three daemons scraped by a real Prometheus, with the shipped alert rules and dashboard."""

import json
import re
import subprocess
import time
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from urllib.parse import urlencode

import pytest

from mdcluster.control.verbs import Verb
from mdcluster.hostfiles import SHARE_DIR
from mdcluster.tools.mdcadm import main
from tests.cluster.support.harness import TIMEOUT_S, free_ports
from tests.cluster.support.traced import TracedCluster

pytestmark = pytest.mark.cluster

RULES = SHARE_DIR / "monitoring/alerts.yml"


def get(port, path):
    with closing(HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)) as connection:
        connection.request("GET", path)
        return connection.getresponse().read().decode()


@contextmanager
def prometheus(folder, targets):
    """Run Prometheus, and yield a function that waits until a query has a result."""
    (port,) = free_ports(1)
    static = [{"targets": [f"127.0.0.1:{target}" for target in targets]}]
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "500ms"},
        "rule_files": [str(RULES)],
        "scrape_configs": [{"job_name": "mdcluster", "static_configs": static}],
    }
    (folder / "prometheus.yml").write_text(json.dumps(config))

    def query(expression):
        deadline_s, answer = time.monotonic() + TIMEOUT_S, ""
        while time.monotonic() < deadline_s:
            with suppress(ConnectionError, json.JSONDecodeError):  # Prometheus is still starting.
                answer = get(port, "/api/v1/query?" + urlencode({"query": expression}))
                if result := json.loads(answer)["data"]["result"]:
                    return [series["metric"] for series in result]
            time.sleep(0.2)
        pytest.fail(f"{expression}: {answer}")

    command = ["prometheus", f"--web.listen-address=127.0.0.1:{port}", "--log.level=warn"]
    command += [f"--config.file={folder}/prometheus.yml", f"--storage.tsdb.path={folder}/tsdb"]
    with subprocess.Popen(command) as process:
        try:
            yield query
        finally:
            process.kill()


def test_prometheus_alerts_on_a_failed_member(tmp_path):
    ports = free_ports(3)
    with (
        prometheus(tmp_path, ports) as query,
        TracedCluster(tmp_path) as cluster,
    ):
        for daemon, port in zip(cluster.daemons.values(), ports, strict=True):
            with daemon.config.open("a") as config:
                config.write(f"[metrics]\nlisten = '127.0.0.1:{port}'\n")
            daemon.start()
        cluster.writer()
        socket = f"--socket={cluster['a'].socket}"
        images = [cluster.image(f"m{leg}", 13) for leg in range(2)]
        cluster.create("r", images)
        member = cluster.until_in_sync("r").members[1]
        assert main(["--action=check", "r", socket]) == 0
        query("count(mdcluster_array_last_check_mismatch_bytes == 0) == 3")
        query("count(mdcluster_io_lease_seconds > 0) == 3 and sum(mdcluster_is_writer) == 1")
        query("count(mdcluster_link_rtt_seconds > 0) == 6")
        query("count(mdcluster_journal_fsync_seconds_sum > 0) == 3")
        query("mdcluster_commit_seconds_sum > 0 and mdcluster_elections_total > 0")
        query("absent(ALERTS{alertstate='firing'})")

        # A slow recovery gives the sync panels something to show.
        grow = ["--grow", "r", "-n3", "--add", str(cluster.image("m2", 13))]
        for daemon in cluster.live_daemons:
            with daemon.config.open("a") as config:
                config.write("[resync]\nspeed_max_kib = 16\nwindow_max_kib = 1024\n")
            assert main(["--reload", f"--socket={daemon.socket}"]) == 0
        assert main([*grow, socket]) == 0
        cluster.change_member(Verb.FAIL, "r", member.path)
        (alert,) = query("ALERTS{alertname='MdclusterMemberFailed', alertstate='firing'}")
        assert (alert["array"], alert["member"]) == ("r", member.uuid)
        for panel in json.loads((SHARE_DIR / "monitoring/dashboard.json").read_text())["panels"]:
            for target in panel["targets"]:
                query(target["expr"].replace("$job", "mdcluster"))

        page = get(ports[0], "/metrics")
        subprocess.run(["promtool", "check", "metrics"], input=page, text=True, check=True)
        names = re.compile(r"mdcluster_\w+")
        assert set(names.findall(RULES.read_text())) <= set(names.findall(page))
        assert cluster["a"].stop() == 0
