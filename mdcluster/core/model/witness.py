"""The data on a witness. Each node has one record there, which no other node writes."""

from dataclasses import dataclass
from typing import ClassVar

from mdcluster.core.model.cluster import Entry
from mdcluster.core.model.features import added
from mdcluster.core.model.ids import U32, ArrayId, CommitVersion, DeviceId, NodeId


@dataclass(frozen=True, slots=True)
class Bid:
    """A node that hears no writer is alive, and would be elected if the witness were free."""

    SINCE: ClassVar[int] = 8

    boot_id: str
    has_carrier: bool
    # The remaining fields are the bidder's `Condition` (`failover/fitness.py`).
    is_ready: bool = added(True, since=9)
    doubtful: tuple[ArrayId, ...] = added((), since=9)
    unreached: tuple[DeviceId, ...] = added((), since=9)


@dataclass(frozen=True, slots=True)
class WitnessRecord:
    node: NodeId
    name: str
    term: U32  # the highest term that the node has written here; it never decreases
    lease_ms: int  # a candidate must see no renewal for this long; 0 once the writer resigns
    sent_ms: int  # the node's clock, which only makes each renewal differ from the last
    bid: Bid | None = added(None, since=8)


@dataclass(frozen=True, slots=True)
class WitnessSnapshot:
    """All entries of the writer of `term`, as stored on the witness."""

    TAG: ClassVar[str] = "Snapshot"
    term: U32
    entries: tuple[Entry, ...]
    on_members: tuple[tuple[str, CommitVersion], ...]  # the members' version, by entry key
