"""The start and stop program of the walks' failovers. A file named after a node is its service."""

import re
from contextlib import contextmanager

from tests.timings import TIMEOUT_S
from tests.walk.report import Violation

PROGRAM = """\
#!/bin/sh
mkdir -p "$0.d" && cd "$0.d" || exit 1
[ "$MDCLUSTER_ACTION" = start ] || exec rm -f "$MDCLUSTER_NODE"
echo $$ >"$MDCLUSTER_NODE"
set -- ?
[ $# = 1 ] || echo "$*" >>twice
"""


def install(base):
    """Write the program, and return the settings that use it."""
    (path := base / "service").write_text(PROGRAM)
    path.chmod(0o755)
    return f"[failover]\nstart_program = '{path}'\nstop_program = '{path}'\n"


def load(nodes, node, settings):
    nodes[node].config.write_text(settings)
    ran = nodes.run_tool(node, ["mdcadm", "--reload"], TIMEOUT_S)
    if ran.returncode:
        raise Violation(f"{node} does not reload: {ran.stderr}")


@contextmanager
def left_out(nodes):
    """Take the programs from every voter, since a host that has them migrates no guest."""
    before = {node: nodes[node].config.read_text() for node in nodes.topology.voters}
    for node, settings in before.items():
        load(nodes, node, re.sub(r"(start|stop)_program = .*\n", "", settings))
    yield
    for node, settings in before.items():
        load(nodes, node, settings)
