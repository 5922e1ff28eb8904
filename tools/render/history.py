"""`mdcadm --history`: the events that the local daemon has recorded."""

from collections.abc import Iterator
from datetime import datetime
from typing import Final, NamedTuple

from mdcluster.control.client import Client
from mdcluster.control.event_kinds import title
from mdcluster.control.history import HistoryData, HistoryEntry
from mdcluster.control.verbs import HistoryArgs, Verb
from mdcluster.tools.output import one_line

PAGES_MAX: Final = 64
"""A safety limit on the pages of events that `--history` requests. A full history needs fewer."""
ENTRY_NUMBER_MAX: Final = 1 << 53


class HistoryListing(NamedTuple):
    dropped: int  # the number of older entries that the daemon has discarded
    entries: tuple[HistoryEntry, ...]


def fetch(client: Client) -> HistoryListing:
    entries: list[HistoryEntry] = []
    first = 0
    for _ in range(PAGES_MAX):
        after = entries[-1].number if entries else 0
        page = client.query(Verb.HISTORY, HistoryArgs(after), HistoryData)
        first = first or page.first
        entries += (entry for entry in page.entries if entry.number > after)
        if not page.entries or entries[-1].number >= page.last:
            break
    return HistoryListing(max(first - 1, 0), tuple(entries))


def fetch_latest(client: Client, count: int) -> tuple[HistoryEntry, ...]:
    last = client.query(Verb.HISTORY, HistoryArgs(ENTRY_NUMBER_MAX), HistoryData).last
    return client.query(Verb.HISTORY, HistoryArgs(max(last - count, 0)), HistoryData).entries


def filter_by_arrays(history: HistoryListing, arrays: tuple[str, ...]) -> HistoryListing:
    """Keep only the entries about `arrays` (names or UUIDs). The arrays need not exist any more."""
    wanted = {name.lower() for name in arrays} | set(arrays)
    found = (e for e in history.entries if e.array in wanted or e.array_uuid in wanted)
    return history._replace(entries=tuple(found))


def history_text(history: HistoryListing) -> str:
    lines = []
    if history.dropped:
        lines.append(f"({history.dropped} older entries are no longer kept)")
    lines += _entry_lines(history.entries)
    return "".join(f"{line}\n" for line in lines) or "no events recorded\n"


def _entry_lines(entries: tuple[HistoryEntry, ...]) -> Iterator[str]:
    for entry in entries:
        yield one_line(
            f"{local_time(entry.time)} {entry.on} term {entry.term} "
            f"{describe_event(entry.event, entry.array, entry.node, entry.text, entry.by)}"
        )


def describe_event(event: str, array: str, node: str, text: str, by: str) -> str:
    about = ", ".join(filter(None, (array, node)))
    requester = f" (requested by {by})" if by else ""
    return f"{title(event)}{' ' if about else ''}{about}{': ' if text else ''}{text}{requester}"


def local_time(text: str, time_format: str = "%Y-%m-%d %H:%M:%S") -> str:
    try:
        return datetime.fromisoformat(text).astimezone().strftime(time_format)
    except ValueError, OverflowError, OSError:
        return "?"
