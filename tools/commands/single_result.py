"""The report of a command that makes one change by itself, instead of asking the daemon for it."""

from collections.abc import Callable

from mdcluster.errors import MdclusterError
from mdcluster.tools.cli.command import Command
from mdcluster.tools.output import Output


def report_result(
    command: Command, output: Output, subject: dict[str, str], act: Callable[[], str]
) -> int:
    """Call `act`, print its text or its error, and return the exit code. `subject` has the fields
    of the JSON result that name the action and its object."""
    try:
        result = {"state": "planned" if command.has("dry-run") else "done", "text": act()}
        output.info(result["text"])
    except MdclusterError as error:
        result = {"state": "refused", "text": str(error), "code": error.refusal.code}
        output.error(str(error))
    if command.has("json"):
        output.print_json({"results": [subject | result]})
    return int(result["state"] == "refused")
