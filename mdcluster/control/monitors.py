"""The reports that each `mdcadm --monitor` leaves with its daemon, for its peers and the doctor.

Times are ages, because the nodes' clocks may differ.
"""

from enum import StrEnum

from mdcluster.control.named_tuples import NamedTuple


class Channel(StrEnum):
    """The ways to deliver an alert, with the one that is least likely to hang first."""

    SYSLOG = "syslog"
    MAIL = "mail"
    PROGRAM = "program"


class Delivery(NamedTuple):
    key: str  # a digest of the alert
    age_ms: int  # counted from the poll that raised the alert


class Coverage(NamedTuple):
    """A period whose alerts have all been delivered on a channel. It may be empty."""

    channel: str  # a `Channel`, unless a later release has added one
    start_age_ms: int
    end_age_ms: int
    problem: str = ""  # why deliveries fail
    deliveries: tuple[Delivery, ...] = ()  # the latest ones, which may lie outside the period


class MonitorReport(NamedTuple):
    monitor: str  # unique to the process
    scope: str  # a digest of the watched arrays' names, or '' for `--scan`
    valid_ms: int
    channels: tuple[Coverage, ...]
    age_ms: int = 0  # set by the daemon


class NodeMonitors(NamedTuple):
    node: str
    reports: tuple[MonitorReport, ...]


class MonitorsData(NamedTuple):
    nodes: tuple[NodeMonitors, ...]  # only those whose daemons have answered
