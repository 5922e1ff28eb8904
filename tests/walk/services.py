"""The start and stop program of the walks' failovers. A file named after a node is its service."""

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
