"""`mdcadm --scheduled-check`: periodic checks of the arrays, one array at a time.

A timer runs the command on every node, but it acts only on the writer. The time of the last check
is part of the committed state, so a later writer does not repeat the work.
"""

import time

from mdcluster.control.client import Client, RefusedError
from mdcluster.errors import MdclusterError
from mdcluster.tools import queries
from mdcluster.tools.cli import values
from mdcluster.tools.cli.command import Command
from mdcluster.tools.commands import check_run
from mdcluster.tools.output import Output, array_path

DEFAULT_INTERVAL_DAYS = "25"
"""Days between checks. A weekly timer then checks every fourth week, even if run 3 days late."""


def run(command: Command, client: Client, output: Output) -> int:
    """Check every array that is due. Return 1 if a check could not be completed."""
    days = values.parse_count(command.options.get("older-than", DEFAULT_INTERVAL_DAYS), "days", 0)
    duration = command.options.get("duration")
    until_s = int(time.time()) + 1 + values.duration_s(duration) if duration else 0
    status = queries.status(client)
    if not status.writer:
        raise MdclusterError("cannot check arrays without a writer; see mdcadm --why")
    results = []
    if status.writer != status.node:
        output.info(f"nothing to do: scheduled checks run on the writer, {status.writer}")
    else:
        checks = check_run.CheckRun(client, output, until_s)
        for name in (array.name for array in checks.arrays()):
            try:
                state, text = checks.check_if_due(name, days, dry_run=command.has("dry-run"))
            except RefusedError as error:
                state, text = "failed", f"not checked: {error}"
            report = output.error if state in ("failed", "mismatches") else output.info
            report(f"{array_path(name)}: {text}")
            results.append({"array": name, "state": state, "text": text})
    if command.has("json"):
        output.print_json({"writer": status.writer, "results": results})
    return int(any(result["state"] == "failed" for result in results))
