"""`mdcadm --events`: a stream of cluster events, with one JSON object per line."""

from collections.abc import Collection

from mdcluster.control.arrays import ArrayList
from mdcluster.control.client import Client
from mdcluster.control.event_kinds import KINDS
from mdcluster.control.protocol import EventLine
from mdcluster.control.verbs import NoArgs, Verb
from mdcluster.tools.cli.command import Command
from mdcluster.tools.cli.values import UsageError
from mdcluster.tools.live.stream import STREAM_BEGUN, STREAM_LOST, STREAM_RESUMED, EventSubscription
from mdcluster.tools.output import Output, discard_stdout

STDOUT_CHECK_INTERVAL_S = 1.0


def run(command: Command, path: str, output: Output) -> int:
    """Print events until interrupted, stdout is closed, or the daemon is unreachable for long."""
    kinds = parse_kinds(command.options.get("kinds", ""))
    wanted = resolve_names(command.named_devices, path)
    subscription = EventSubscription(path, kinds)
    try:
        while output.stdout_has_reader():
            lines, _ = subscription.wait_for_events(STDOUT_CHECK_INTERVAL_S)
            for line in lines:
                if matches_arrays(line, wanted):
                    output.print_json_line({"event": line.event, **line.fields})
    except BrokenPipeError:
        discard_stdout()
    except KeyboardInterrupt:
        return 130
    finally:
        subscription.close()
    return 0


def parse_kinds(text: str) -> tuple[str, ...]:
    kinds = tuple(dict.fromkeys(filter(None, text.split(","))))
    unknown = [kind for kind in kinds if kind not in KINDS]
    if unknown:
        raise UsageError(f"unknown event kind {unknown[0]!r}; the kinds are: {', '.join(KINDS)}")
    return kinds


def resolve_names(given: tuple[str, ...], path: str) -> frozenset[str]:
    """Resolve array UUIDs to names. Unknown names are kept, since the array may appear later."""
    if not given:
        return frozenset()
    with Client(path) as client:
        known = client.query(Verb.ARRAYS, NoArgs(), ArrayList).arrays
    names = {array.uuid: array.name for array in known}
    return frozenset(names.get(name.lower(), name) for name in given)


def matches_arrays(line: EventLine, arrays: Collection[str]) -> bool:
    """Return whether to print the event. Events about the connection itself are always printed."""
    if not arrays or line.event in (STREAM_BEGUN, STREAM_LOST, STREAM_RESUMED):
        return True
    return line.fields.get("array") in arrays
