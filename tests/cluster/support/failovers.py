"""A cluster with real agents, whose services are a start and a stop program."""

import os
from pathlib import Path

from mdcluster.failover.model.records import Mailbox
from mdcluster.host.processes import stat_fields
from tests.cluster.support.commands import assert_succeeded, create, mdcadm
from tests.cluster.support.harness import Cluster

PROGRAM = """#!/bin/sh
cd "${0%/*}"
test ! -e "fail-$MDCLUSTER_ACTION" || exit 3
rm -f "running/$MDCLUSTER_NODE"
test "$MDCLUSTER_ACTION" = start || exit 0
ls running >>twice
test -S "$MDCLUSTER_DEVICES" && : >"running/$MDCLUSTER_NODE"
"""
SETTINGS = """
[failover]
start_program = "{program}"
stop_program = "{program}"
timeout_ms = {timeout_ms}
{timing}
"""


class Failover(Cluster):
    def __init__(self, base, timeout_ms=60_000, timing=""):
        self.program = base / "service"
        self.program.write_text(PROGRAM)
        self.program.chmod(0o755)
        (base / "running").mkdir()
        settings = SETTINGS.format(program=self.program, timeout_ms=timeout_ms, timing=timing)
        super().__init__(base, settings=settings)

    def __exit__(self, *error):
        super().__exit__(*error)
        self.until(lambda: not any(map(self.agent_pid, "abc")), "the agents end")

    def start_all(self):
        super().start_all()
        create(self, "a", "r", [self.image(x, 8) for x in "xy"], "--assume-clean", "--exclusive")

    def mailbox(self, node):
        return Mailbox(self[node].socket.parent)

    def agent_pid(self, node):
        file = self.mailbox(node).directory / "pid"
        pid = int(file.read_text() or 0) if file.exists() else 0
        return pid if stat_fields(Path(f"/proc/{pid}"))[:1] not in ([], ["Z"]) else 0

    def command(self, *words):
        assert_succeeded(mdcadm(self, "c", *words))

    def group(self):
        return self["c"].status().failovers[0]

    def running(self):
        assert (self.base / "twice").read_text() == ""
        return "".join(os.listdir(self.base / "running"))

    def until_runs_on(self, node=None):
        """Wait until the services run on `node`, or by default on whichever node is chosen."""

        def runs():
            group = self.group()
            wanted = node or group.owner
            return (group.state, group.owner, self.running()) == ("running", wanted, wanted)

        self.until(runs, f"it runs on {node or 'its owner'}")
