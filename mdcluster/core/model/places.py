"""Where each guest of a failover runs. Field order is part of the protocol.

`core/rules/failover/holders.py` and `moves.py` have the rules.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from mdcluster.core.model.ids import NodeId

TRIED_MAX: Final = 2
"""A guest that this many nodes have failed to take gets no further holder until the next command.
That also keeps the cluster entry small."""


@dataclass(frozen=True, slots=True)
class GuestFacts:
    """What a holder knows of one guest of the pool."""

    uuid: str
    memory_mib: int = 0
    is_anchored: bool = False  # Only the owner can have its disks, as with a snapshot.
    is_live: bool = False  # The reporting host has its memory.


@dataclass(frozen=True, slots=True)
class GuestPlace:
    """The one holder that may start a guest, and where the guest is to go."""

    uuid: str  # A guest can be renamed at any time, so its name never decides who starts it.
    node: NodeId | None = None  # None means the owner
    is_stranded: bool = False  # Its holder has ended, and nobody may start it yet.
    is_moving: bool = False  # It is part of the failover's `Move`, and nobody may start it.
    memory_mib: int = 0
    is_anchored: bool = False
    home: str = ""  # the node that an administrator has chosen; '' while the guests stay together
    target: str = ""  # the node that a pending move names
    is_leaving: bool = False  # A pending move may choose any other node.
    is_cold: bool = False  # The pending move shuts it down.
    tried: tuple[str, ...] = ()  # the nodes that have failed to take it since the last command


class MovePhase(StrEnum):
    PREPARING = "preparing"  # The source stops starting the guests, and the owner locks LVM.
    OPENING = "opening"  # The target gets the arrays, and admits the guests.
    SENDING = "sending"
    HALTING = "halting"  # The source breaks off, since the move is no longer wanted.
    SETTLING = "settling"  # The target kills its stale copies, and both list their guests.


@dataclass(frozen=True, slots=True)
class Move:
    """A planned move of some guests, or of the owner's role, from one holder to another."""

    source: NodeId
    target: NodeId
    phase: MovePhase = MovePhase.PREPARING
    is_cold: bool = False
    takes_ownership: bool = False


@dataclass(frozen=True, slots=True)
class Share:
    """A holder's part of the guests, while other hosts may have the failover's arrays too.

    Each guest is in at most one list, by its UUID. A guest in none belongs to the owner, unless
    that yields.
    """

    owner: str
    placed: tuple[str, ...] = ()  # Only this host may start them.
    moving: tuple[str, ...] = ()  # This host sends or receives them, and starts none.
    foreign: tuple[str, ...] = ()
    is_owner: bool = False
    may_change: bool = False  # It may change the volume groups, and add guests to the pool.
    is_cold: bool = False  # The sender shuts the moving guests down.
