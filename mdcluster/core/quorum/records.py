"""What a witness stores: one record per node, written by that node alone."""

from dataclasses import dataclass

from mdcluster.core.model import U32, Entry, NodeId, Stamp


@dataclass(frozen=True, slots=True)
class WitnessRecord:
    """A node's promise and lease.

    term: the highest it has campaigned or led in. lease_ms: how long others must see this record
    unchanged before the witness votes for them; 0 once the node has stepped down. sent_ms: the
    node's own clock, which only serves to make each renewal differ from the last.
    """

    node: NodeId
    name: str
    term: U32
    lease_ms: int
    sent_ms: int


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The whole ledger of the writer of `term`."""

    term: U32
    entries: tuple[Entry, ...]
    projected: tuple[tuple[str, Stamp], ...]
