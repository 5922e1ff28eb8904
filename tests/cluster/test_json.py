"""The --json output of commands on a working cluster, checked against the schemas in docs/json."""

import json
import subprocess
import sys
from itertools import cycle
from pathlib import Path

import pytest

from tests.cluster.support import fork_server
from tests.cluster.support.harness import TIMEOUT_S, Daemon
from tests.cluster.support.traced import FULL_SPEED, TracedCluster
from tests.unit.tools import schemas

pytestmark = pytest.mark.cluster

SCRIPT = """
change   --create /dev/md/r -l1 -n2 -x1 A B C --dry-run
change   --create /dev/md/r -l1 -n2 -x1 A B C
wait     --wait r
detail   --detail r
mdstat   --mdstat
cluster  --cluster
why      --why
change   /dev/md/r --fail A --dry-run
change   /dev/md/r --fail A --remove A
monitor  --monitor --oneshot --scan --test
detail   --detail --scan
wait     --wait r
wait-clean --wait-clean r
change   /dev/md/r --add A
change   r --fail B C
change   --pause r
change   --action=check r
why      --why r
detail   --detail r
change   --resume r
change   --stop r --dry-run
change   --stop r
mdstat   --mdstat
change   --stop none
history  --history
history  --history r
check-timing --check-timing
"""
REFUSED = {"--stop none": "not_found", "r --fail B C": "last_copy", "--action=check r": "conflict"}
"""The reason code of each command in `SCRIPT` that fails. The writer refuses the last two."""


def expected_exit(line, document):
    if line.startswith("wait "):
        return 0 if document["results"][0]["waited"] else 1
    code = REFUSED.get(line.split(maxsplit=1)[1])
    if line.startswith("change "):
        assert document["results"][-1].get("code") == code, document
    return 1 if code else 0


def mdcadm(daemon: Daemon, words: list[str]) -> list[str]:
    return [sys.executable, "-m", "mdcluster.tools.mdcadm", *words, f"--socket={daemon.socket}"]


def test_every_document_fits_its_schema(tmp_path: Path) -> None:
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        cluster.start_all()
        images = {name: str(cluster.image(name, 16)) for name in "ABC"}
        source = cluster.writer()
        events = subprocess.Popen(mdcadm(source, ["--events"]), stdout=subprocess.PIPE, text=True)
        assert events.stdout is not None
        told = [json.loads(events.stdout.readline())]
        nodes = cycle(cluster.live_daemons)
        for line in SCRIPT.strip().splitlines():
            name, *words = (images.get(word, word) for word in line.split())
            done = fork_server.run(mdcadm(next(nodes), [*words, "--json"]))
            documents = done.stdout.splitlines() if name == "monitor" else [done.stdout]
            for document in documents:
                schemas.check(name, json.loads(document))
            assert documents, line
            assert done.returncode == expected_exit(line, json.loads(documents[0])), (
                line,
                done.stderr,
            )
        next(daemon for daemon in cluster.live_daemons if daemon is not source).kill()
        while told[-1]["event"] != "node_down":
            told.append(json.loads(events.stdout.readline()))
        events.terminate()
        events.communicate(timeout=TIMEOUT_S)
        for one in told:
            schemas.check("events", one)
        assert {"stream_begun", "committed", "sync_started"} <= {one["event"] for one in told}
