"""`mdcadm --events`: a stream of cluster events, with one JSON object per line."""

from __future__ import annotations

from collections.abc import Collection

from mdcluster.control.arrays import ArrayList
from mdcluster.control.client import Client
from mdcluster.control.kinds import KINDS
from mdcluster.control.protocol import EventLine
from mdcluster.control.verbs import NoArgs, Verb
from mdcluster.tools.cli.command import Command
from mdcluster.tools.cli.values import UsageError
from mdcluster.tools.live.stream import BEGUN, LOST, RESUMED, Stream
from mdcluster.tools.output import Output, nobody_reads

LOOK_S = 1.0
"""Interval between checks that stdout still has a reader."""


def run(command: Command, path: str, output: Output) -> int:
    """Print events until interrupted, until stdout is closed, or until the daemon stays away."""
    kinds = kinds_of(command.given.get("kinds", ""))
    wanted = names_of(command.names, path)
    stream = Stream(path, kinds)
    try:
        while output.read_by_somebody():
            lines, _ = stream.step(LOOK_S)
            for line in lines:
                if concerns(line, wanted):
                    output.print_json_line({"event": line.event, **line.fields})
    except BrokenPipeError:
        nobody_reads()
    except KeyboardInterrupt:
        return 130
    finally:
        stream.close()
    return 0


def kinds_of(text: str) -> tuple[str, ...]:
    """Parse comma-separated event kinds (empty means all). Raise UsageError for an unknown kind."""
    kinds = tuple(dict.fromkeys(filter(None, text.split(","))))
    unknown = [kind for kind in kinds if kind not in KINDS]
    if unknown:
        raise UsageError(f"unknown event kind {unknown[0]!r}; the kinds are: {', '.join(KINDS)}")
    return kinds


def names_of(given: tuple[str, ...], path: str) -> frozenset[str]:
    """Resolve array UUIDs to names. Unknown names are kept, since the array may appear later."""
    if not given:
        return frozenset()
    with Client(path) as client:
        known = client.ask(Verb.ARRAYS, NoArgs(), ArrayList).arrays
    names = {array.uuid: array.name for array in known}
    return frozenset(names.get(name.lower(), name) for name in given)


def concerns(line: EventLine, arrays: Collection[str]) -> bool:
    """Return whether an event passes the `arrays` filter. Stream status events always pass."""
    if not arrays or line.event in (BEGUN, LOST, RESUMED):
        return True
    return line.fields.get("array") in arrays
