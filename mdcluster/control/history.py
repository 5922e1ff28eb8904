"""Reply data of the `history` verb: the events that this node has recorded, oldest first."""

from mdcluster.control.named_tuples import NamedTuple

EVENTS_PER_PAGE_MAX = 100
"""The most events in one reply, chosen so that a fully escaped reply fits in `LINE_MAX_BYTES`."""
TEXT_MAX = 1024
"""The maximum length of `HistoryEntry.text`, in characters. Longer texts are truncated."""
NAME_MAX = 64
"""The maximum length of each string in a `HistoryEntry`, except for `text`."""


class HistoryEntry(NamedTuple):
    """One recorded event. `array` and `node` name its subject, and are empty if it has none."""

    number: int  # counts from 1, with gaps only where events could not be saved
    time: str  # in UTC
    on: str  # the node that saw the event
    event: str  # a key of `event_kinds.KINDS`
    term: int
    array: str = ""
    array_uuid: str = ""
    node: str = ""
    by: str = ""  # the requester, if known: USER@HOST, or a node's name for a daemon
    text: str = ""


class HistoryData(NamedTuple):
    entries: tuple[HistoryEntry, ...]
    first: int  # the number of the oldest event that the node keeps, or 0
    last: int  # the number of the newest event, or 0
