"""The changes that `mdclusterd --provision` offers to `mdcadm --doctor --fix` and `--setup`."""

from enum import StrEnum
from typing import Final

from mdcluster.control.named_tuples import NamedTuple

TRANSPORT_TIMEOUT_S: Final = 15
MULTIPATH_TIMEOUT_S: Final = 5  # multipathd's own default


class HostRemedy(StrEnum):
    """A kind of change to a host. The administrator consents to each kind separately."""

    TRANSPORT = "transport"
    PATH_TIMEOUT = "path-timeout"
    QUEUEING = "queueing"
    GATE_TIMEOUT = "gate-timeout"
    PANIC = "panic"
    COMMAND_TIMEOUT = "command-timeout"
    WATCHDOG = "watchdog"


class RemedyOffer(NamedTuple):
    remedy: HostRemedy
    member: str  # '' for a setting of the whole host
    file: str  # the file that makes the change last; it also identifies the offer


class Offers(NamedTuple):
    """One host's offers."""

    offers: tuple[RemedyOffer, ...]
    wwids: tuple[str, ...]  # of the disks that were examined
    command_timeout_ms: int  # the longest of those disks, once the offers are accepted
    advice: tuple[str, ...]  # risks that only the administrator can cure
