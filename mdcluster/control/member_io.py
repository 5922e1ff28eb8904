"""Reply data of the `member_io` verb. The counters never decrease while a node uses a member."""

from mdcluster.control.named_tuples import NamedTuple


class MemberCounters(NamedTuple):
    """One member's I/O counters. `array` and `member` are UUIDs."""

    array: str
    member: str
    requests: int
    time_ms: float  # the total duration of all requests
    errors: int


class NodeCounters(NamedTuple):
    node: str
    members: tuple[MemberCounters, ...]


class MemberIoData(NamedTuple):
    """The members' I/O counters from each node that answered in time."""

    nodes: tuple[NodeCounters, ...] = ()
