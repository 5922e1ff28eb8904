"""`mdcadm --what-if`, and the forecast with which other commands end."""

from typing import Final

from mdcluster.control.client import Client
from mdcluster.control.errors import ControlError
from mdcluster.control.forecast import WhatIfData
from mdcluster.control.verbs import Verb, WhatIfArgs
from mdcluster.tools.cli.command import Command
from mdcluster.tools.commands.reports import EXIT_TEST_ERROR
from mdcluster.tools.layout import terminal_width
from mdcluster.tools.output import Output
from mdcluster.tools.render.forecast import what_if_text

_EXIT_CODES: Final = {"survives": 0, "stops": 1}


def run(command: Command, client: Client, output: Output) -> int:
    data = client.query(Verb.WHAT_IF, WhatIfArgs(command.devices[0]), WhatIfData)
    if command.has("json"):
        output.print_json(data)
    else:
        output.print(what_if_text(data, terminal_width(output.out)))
    return 0 if data.is_example else _EXIT_CODES.get(data.verdict, EXIT_TEST_ERROR)


def show_after_change(client: Client, output: Output, array: str) -> None:
    """Print one array's forecast on stderr, as scripts may read the change's standard output."""
    try:
        data = client.query(Verb.WHAT_IF, WhatIfArgs(array=array), WhatIfData)
    except ControlError:  # The daemon has ended, or the array does not run.
        return
    output.err.write(f"\n{what_if_text(data, terminal_width(output.err))}")
