"""Identities, commit versions and the cluster's size limits."""

from dataclasses import dataclass
from typing import Annotated, NewType

NodeId = NewType("NodeId", str)
DeviceId = NewType("DeviceId", str)
ArrayId = NewType("ArrayId", str)
U32 = Annotated[int, "u32"]
"""A term or a sequence number. Each fills half of md's 64-bit event count."""
Text = Annotated[str, "cut"]
"""Human-readable text, which the codec truncates if it is too long for a message."""
TimingValues = tuple[tuple[str, int], ...]
"""Timings as (name, value) pairs, so that a later release can add a timing."""

CLUSTER_KEY = "cluster"
"""The key of the cluster entry. Every other entry is keyed by its array's UUID."""

NODES_MAX = 32
ARRAYS_MAX = 512
ARRAYS_PER_MESSAGE_MAX = 64
"""Up to this many arrays, all entries together fit into one message."""
MEMBERS_MAX = 32
TOMBSTONES_MAX = 2 * ARRAYS_MAX
"""The number of tombstones that the cluster entry keeps."""

RECENT_PROPOSALS_MAX = 64
"""How many proposal IDs an entry keeps, so that a retried proposal is not executed twice."""
ENDED_ROUNDS_KEPT_MAX = 4 * ARRAYS_MAX
"""How many ended prepare rounds a node remembers, so that it recognises their late messages."""


@dataclass(frozen=True, slots=True, order=True)
class CommitVersion:
    """A commit's position in the history of its entry, ordered by `term` and then `seq`."""

    term: U32
    seq: U32

    @property
    def events(self) -> int:
        """This commit version as the event count of an md superblock."""
        return self.term << 32 | self.seq

    @classmethod
    def from_event_count(cls, events: int) -> CommitVersion:
        return cls(events >> 32, events & 0xFFFFFFFF)

    def next(self, term: int) -> CommitVersion:
        """Return the next version. `seq` rises by 2, as mdadm treats counts 1 apart as equal."""
        return CommitVersion(term, self.seq + 2 if term == self.term else 2)


ZERO_VERSION = CommitVersion(0, 0)


@dataclass(frozen=True, slots=True, order=True)
class Incarnation:
    """One boot of a node, or one daemon process with the embedded driver."""

    node: NodeId
    boot_id: str
