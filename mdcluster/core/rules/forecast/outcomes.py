"""The questions and answers of a forecast: losses, and their outcomes for an array."""

from dataclasses import dataclass
from enum import IntEnum, StrEnum

from mdcluster.core.model.ids import ArrayId, DeviceId


class LossKind(StrEnum):
    HOST = "host"  # a power cut
    DISK = "disk"
    SITE = "site"  # its hosts, their power switches, and its disks
    SITE_DISKS = "site_disks"
    WITNESS = "witness"
    HOST_LINK = "host_link"  # a host loses the other hosts, but keeps its carrier and its disks
    HOST_CABLE = "host_cable"  # the same, but the host also loses its carrier
    HOST_UPLINK = "host_uplink"  # a host loses the other hosts and its disks, but keeps its carrier
    SITE_LINK = "site_link"  # a site and the rest lose each other's hosts, switches and disks


@dataclass(frozen=True, slots=True)
class Loss:
    kind: LossKind
    name: str = ""  # of the node or the site, or the UUID of the disk


class Verdict(IntEnum):
    """What a loss, such as that of a host, would do to an array. A greater verdict is worse."""

    CONTINUES = 0
    PAUSES = 1
    MOVES = 2
    UNKNOWN = 3
    STOPS = 4


class Obstacle(StrEnum):
    """The kinds of reason why a loss, such as that of a host, would end badly for an array. The
    comment on each kind says which nodes `OutcomeCause.nodes` then holds."""

    NO_QUORUM = "no_quorum"  # the voters that are down already
    NO_WITNESS = "no_witness"  # the survivors that need the witness, and cannot use it
    NO_JOURNAL = "no_journal"  # the survivor that could store no vote and no commit
    NO_LINK = "no_link"  # two survivors that need each other's votes, and have no link
    NO_FENCE = "no_fence"  # the next writer, then the node that it cannot fence
    NO_COPY = "no_copy"  # none: the loss takes the last copy of some data
    UNUSABLE_COPY = "unusable_copy"  # the survivor that cannot use `devices`
    NO_FAILOVER = "no_failover"  # the lost nodes, which are the only ones that run the array
    NO_CANDIDATE = "no_candidate"  # the candidates that are down already
    NOT_A_VOTER = "not_a_voter"  # the candidates that were renamed or removed
    UNFIT = "unfit"  # the candidate that could not start or serve the failover
    NO_ROOM = "no_room"  # none; the detail names the guests for which no survivor has the memory
    UNRECORDED = "unrecorded"  # the owner, on which the failover differs from its record
    DRAINED = "drained"  # the drained candidates
    SUSPENDED = "suspended"  # none
    OLD_FACTS = "old_facts"  # the survivors whose facts are missing or have expired


@dataclass(frozen=True, slots=True)
class OutcomeCause:
    obstacle: Obstacle
    nodes: tuple[str, ...] = ()
    devices: tuple[DeviceId, ...] = ()
    detail: str = ""  # the node's own words, from its facts
    was_seen: bool = False  # the defect showed in a real start or fence, not in a check
    by_hand: OutcomeCause | None = (
        None  # with `NO_FAILOVER`: why no command could move the array either
    )


class GuestFate(StrEnum):
    STAYS = "stays"
    RESTARTS = "restarts"
    NO_ROOM = "no_room"  # The writer still gives it to a node, which lacks the memory.


@dataclass(frozen=True, slots=True)
class GuestOutcome:
    name: str
    fate: GuestFate
    node: str


@dataclass(frozen=True, slots=True)
class Outcome:
    verdict: Verdict
    time_ms: int = 0  # until writes resume, or until the successor begins to start the services
    nodes: tuple[str, ...] = ()  # the nodes that use the array afterwards
    copies: int = 0  # the fewest in-sync copies that any data has afterwards
    cause: OutcomeCause | None = (
        None  # why it stops, is `UNKNOWN`, loses a copy, or moves only in part
    )
    is_worst_case: bool = False  # the election of another writer would end differently
    guests: tuple[GuestOutcome, ...] = ()  # all that run now, if any of them loses its host

    @property
    def survives(self) -> bool:
        return self.verdict < Verdict.UNKNOWN


Forecast = dict[Loss, dict[ArrayId, Outcome]]
"""The outcomes for the arrays that are in use. A disk's row has only the arrays that it affects."""


@dataclass(frozen=True, slots=True)
class Shortfall:
    """The predicted `outcome` of `loss` for an array, where it is worse than `promised`, the
    outcome that the same configuration would have without defects or maintenance."""

    loss: Loss
    array: ArrayId
    outcome: Outcome
    promised: Outcome
    is_maintenance: bool  # only drains, suspensions and defects of drained nodes are to blame
