"""Reply data of the `history` verb: the events that this node has recorded, oldest first."""

from typing import NamedTuple

PAGE_MAX = 100
"""The most events in one reply, chosen so that a fully escaped reply fits in `LINE_MAX_BYTES`."""
TEXT_MAX = 1024
"""The maximum length of `HistoryEntry.text`, in characters. Longer texts are truncated."""
NAME_MAX = 64
"""The maximum length of each string in a `HistoryEntry`, except for `text`."""


class HistoryEntry(NamedTuple):
    """One recorded event. `number` counts from 1, with gaps only where events could not be saved.

    `event` is a key of `KINDS`, and `time` is in UTC. `on` is the node that saw the event. `array`
    and `node` name its subject. `by` is the requester: USER@HOST, or a node's name if a daemon made
    the request. A string is empty if it is unknown or does not apply.
    """

    number: int
    time: str
    on: str
    event: str
    term: int
    array: str = ""
    array_uuid: str = ""
    node: str = ""
    by: str = ""
    text: str = ""


class HistoryData(NamedTuple):
    """A page of events. `first` and `last` number the oldest and newest event kept, or are 0."""

    entries: tuple[HistoryEntry, ...]
    first: int
    last: int
