"""Latency and errors per member and node, computed from two readings of the I/O counters."""

from collections.abc import Iterator
from typing import NamedTuple

from mdcluster.control.member_io import MemberIoData
from mdcluster.formatting import plural


class MemberLatency(NamedTuple):
    member: str
    node: str
    latency_ms: float | None  # the node's mean for this member, or None without I/O
    errors: int

    def __str__(self) -> str:
        mean = "idle" if self.latency_ms is None else f"{self.latency_ms:.1f} ms"
        errors = f" ({plural(self.errors, 'error')})" if self.errors else ""
        return f"{self.node} {mean}{errors}"


def latencies(before: MemberIoData, now: MemberIoData) -> Iterator[MemberLatency]:
    earlier = {(node.node, one.member): one for node in before.nodes for one in node.members}
    for node in sorted(now.nodes):
        for one in node.members:
            old = earlier.get((node.node, one.member))
            requests, time_ms = one.requests, one.time_ms
            if old is not None and old.requests <= requests:  # A lower count means a counter reset.
                requests, time_ms = requests - old.requests, max(time_ms - old.time_ms, 0)
            yield MemberLatency(
                one.member, node.node, time_ms / requests if requests else None, one.errors
            )
