"""Data of the answer to `member_io`: counters that only rise while a node uses a member."""

from typing import NamedTuple


class MemberCounters(NamedTuple):
    """array, member: UUIDs. time_ms: of all requests together."""

    array: str
    member: str
    requests: int
    time_ms: float
    errors: int


class NodeCounters(NamedTuple):
    node: str
    members: tuple[MemberCounters, ...]


class MemberIoData(NamedTuple):
    """Of the nodes that answered in time."""

    nodes: tuple[NodeCounters, ...] = ()
