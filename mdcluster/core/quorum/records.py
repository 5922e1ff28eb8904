"""The data on a witness. Each node has one record there, which no other node writes."""

from dataclasses import dataclass

from mdcluster.core.model import U32, Entry, NodeId, Stamp


@dataclass(frozen=True, slots=True)
class WitnessRecord:
    """A node's term and lease, as stored on the witness."""

    node: NodeId
    name: str
    term: U32  # the highest term that the node has written here; it never decreases
    lease_ms: int  # how long candidates must see this record unchanged; 0 after stepping down
    sent_ms: int  # the node's clock, which only makes each renewal differ from the last


@dataclass(frozen=True, slots=True)
class Snapshot:
    """All entries of the writer of `term`, as stored on the witness."""

    term: U32
    entries: tuple[Entry, ...]
    projected: tuple[tuple[str, Stamp], ...]
