"""Reply data of the `history` verb: the events that this node has recorded, oldest first."""

from typing import NamedTuple

PAGE_MAX = 100
"""The most entries in one reply. This many fit in a line even if every character is escaped."""
TEXT_MAX = 1024
"""The maximum length of an entry's `text`, in characters. Longer texts are truncated."""
NAME_MAX = 64
"""The maximum length of an entry's other string fields."""


class HistoryEntry(NamedTuple):
    """One recorded event. `number` counts from 1, with gaps only where entries could not be saved.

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
    """Up to `PAGE_MAX` entries that follow the requested number.

    `first` and `last` number the oldest and newest entry that the daemon keeps, or are 0 if none.
    """

    entries: tuple[HistoryEntry, ...]
    first: int
    last: int
