"""`mdcadm --scheduled-check`: periodic checks of the arrays, one array at a time.

A timer runs the command on every node, but it acts only on the writer. The time of the last check
is part of the committed state, so a later writer does not repeat the work.
"""

import time

from mdcluster.control.arrays import ArrayDetail, SyncState
from mdcluster.control.client import Client, RefusedError
from mdcluster.control.verbs import ActionArgs, ArrayArgs, SyncActionName, Verb
from mdcluster.errors import MdclusterError
from mdcluster.tools import queries
from mdcluster.tools.cli import values
from mdcluster.tools.cli.command import Command
from mdcluster.tools.commands.changes import new_proposal_id
from mdcluster.tools.commands.reports import wait_for_sync
from mdcluster.tools.output import Output, array_path
from mdcluster.tools.render.detail import check_result_text

DEFAULT_INTERVAL_DAYS = "25"
"""Days between checks. A weekly timer then checks every fourth week, even if run 3 days late."""
DAY_S = 86_400


def run(command: Command, client: Client, output: Output) -> int:
    """Check every array that is due. Return 1 if a check could not be completed."""
    days = values.parse_count(command.options.get("older-than", DEFAULT_INTERVAL_DAYS), "days", 0)
    status = queries.status(client)
    if not status.writer:
        raise MdclusterError("cannot check arrays without a writer; see mdcadm --why")
    if status.feature_level < 3:
        raise MdclusterError(
            "scheduled checks need feature level 3; upgrade all nodes, or use --action=check"
        )
    results = []
    if status.writer != status.node:
        output.info(f"nothing to do: scheduled checks run on the writer, {status.writer}")
    else:
        for name in _started_arrays(client):
            try:
                state, text = _check_if_due(
                    name, days, client, output, dry_run=command.has("dry-run")
                )
            except RefusedError as error:
                state, text = "failed", f"not checked: {error}"
            report = output.error if state in ("failed", "mismatches") else output.info
            report(f"{array_path(name)}: {text}")
            results.append({"array": name, "state": state, "text": text})
    if command.has("json"):
        output.print_json({"writer": status.writer, "results": results})
    return int(any(result["state"] == "failed" for result in results))


def _check_if_due(
    name: str, days: int, client: Client, output: Output, *, dry_run: bool
) -> tuple[str, str]:
    while True:
        last = _detail(name, client).last_check
        # Without abs(), a date from a clock that ran far ahead would postpone checks for years.
        if last and abs(time.time() - last.started_s) < days * DAY_S:
            return "not_due", f"checked within the last {days} days"
        if dry_run:
            return "due", "due for a check"
        if not (busy := _syncing_array(client)):
            break
        wait_for_sync(busy, client, output)
    started_s = int(time.time())
    client.call(Verb.ACTION, ActionArgs(new_proposal_id(), name, SyncActionName.CHECK))
    output.info(f"{array_path(name)}: check started")
    wait_for_sync(name, client, output)
    last = _detail(name, client).last_check
    if last is None or last.started_s < started_s:
        return "failed", "the check was interrupted; the next run repeats it"
    if last.mismatched_sectors:
        return "mismatches", f"{check_result_text(last)}; see --action=repair"
    return "clean", "no mismatches"


def _started_arrays(client: Client) -> list[str]:
    arrays = queries.arrays(client)
    return [array.name for array in arrays if array.active or array.unowned]


def _detail(name: str, client: Client) -> ArrayDetail:
    return client.query(Verb.DETAIL, ArrayArgs(name, newest=True), ArrayDetail)


def _syncing_array(client: Client) -> str | None:
    for name in _started_arrays(client):
        sync = _detail(name, client).sync
        if sync and sync.state is SyncState.RUNNING:
            return name
    return None
