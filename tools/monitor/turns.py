"""Whether this monitor sends an alert, or leaves it to another node's.

An alert arrives if any node can send it. For each channel the nodes stand in one line: the writer,
then the others by name. A monitor drops an alert only when one ahead of it reports that all alerts
of that time were delivered. It sends the alert once none of those can still report that, because
they are absent, have started too late, or have had a failure. Every wait has a limit, so a doubt
causes a duplicate.

Monitors compare periods, not alerts, because paths, texts and percentages differ between nodes.
That is not enough when the writer changes, so `deliveries.py` then compares alerts as well.
"""

from collections.abc import Iterable
from enum import Enum, auto
from typing import Final, NamedTuple

from mdcluster.control.monitors import Channel, NodeMonitors
from mdcluster.control.status import ClusterStatus

LAG_MAX_MS: Final = 10_000
"""How much later than another a monitor may raise the same alert."""
UNKNOWN_WAIT_MS: Final = 30_000
"""The wait for a node whose daemon is silent."""
BUSY_WAIT_MS: Final = 300_000
"""The wait for each monitor that keeps reporting, but has not come to the alert."""


class DeliveryTurn(Enum):
    SEND = auto()
    WAIT = auto()
    DROP = auto()


class ChangeWindow(NamedTuple):
    """The polls between which a change happened. An alert about a lasting state has no start."""

    start_ms: int | None
    end_ms: int


class PeerMonitor(NamedTuple):
    """Another monitor's `Coverage`, on this host's clock."""

    start_ms: int
    end_ms: int
    is_failing: bool

    def can_cover(self, seen: ChangeWindow) -> bool:
        # Each monitor reports a lasting state at its own times, so the period says nothing of it.
        return not self.is_failing if seen.start_ms is None else self.start_ms <= seen.start_ms


class Ahead(NamedTuple):
    """The monitors that are ahead of this one in a channel's line."""

    peers: tuple[PeerMonitor, ...] = ()
    is_complete: bool = False

    def turn(self, seen: ChangeWindow, now_ms: int) -> DeliveryTurn:
        able = [peer for peer in self.peers if peer.can_cover(seen)]
        if any(peer.end_ms >= seen.end_ms + LAG_MAX_MS for peer in able):
            return DeliveryTurn.DROP
        wait_ms = len(able) * BUSY_WAIT_MS + (0 if self.is_complete else UNKNOWN_WAIT_MS)
        return DeliveryTurn.WAIT if now_ms - seen.end_ms < wait_ms else DeliveryTurn.SEND


def monitors_ahead(
    status: ClusterStatus, nodes: Iterable[NodeMonitors], channel: Channel, scope: str, now_ms: int
) -> Ahead:
    names = {status.node, status.writer, *(node.name for node in status.nodes if node.alive)} - {""}
    line = sorted(names, key=lambda name: (name != status.writer, name))
    ahead, reports = line[: line.index(status.node)], dict(nodes)
    peers = tuple(
        PeerMonitor(
            now_ms - report.age_ms - covered.start_age_ms,
            now_ms - report.age_ms - covered.end_age_ms,
            bool(covered.problem),
        )
        for name in ahead
        for report in reports.get(name, ())
        for covered in report.channels
        if covered.channel == channel and report.scope in ("", scope)
    )
    return Ahead(peers, all(name in reports for name in ahead))
