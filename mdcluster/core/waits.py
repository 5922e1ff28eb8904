"""What does not go on: since it is the core that waits, it is the core that says for what."""

from dataclasses import dataclass
from enum import StrEnum


class Cause(StrEnum):
    """What is waited for. Programs may tell waits apart by it; texts are for people."""

    WRITER = "writer"  # there is none
    LEASE = "lease"  # this node has no I/O lease
    REFUSED = "refused"  # two nodes do not let each other in
    FILES = "clusterips"  # it does not say the same on all nodes
    TIMING = "timing"  # changed timings are not in force yet
    VOTE = "vote"  # a node has none, as it is not the one that a line was bound to
    QUORUM = "quorum"  # a commit is not stored by enough voters yet
    PREPARE = "prepare"  # nodes do what has to be done before a commit
    SUPERBLOCKS = "superblocks"  # a commit is being written to the members
    APPLY = "apply"  # a listed node has not applied a commit
    ANSWER = "answer"  # a listed node has not answered the writer of this term
    FENCING = "fencing"  # a listed node is silent, and not known to be dead
    MEMBER = "member"  # a node cannot use a member
    PATH = "path"  # a member's I/O is failing on this node, and its error gate retries it
    IO_ERROR = "io_error"  # a last copy has refused requests lately
    REQUESTS = "requests"  # requests of applications have lately failed or stalled on a node
    SLOW = "slow"  # a member answers much more slowly than it used to, and than its mirrors
    UNGATED = "ungated"  # a member waits for its error gate
    FORK = "fork"  # two halves of an array were each used without the other
    RUNNER = "runner"  # no node runs the array
    TWO_OWNERS = "two_owners"  # an exclusive array is active on two nodes, for a migration
    RELEASE = "release"  # an array is being given back
    HOLDS = "holds"  # a pass waits for nodes to hold their writes
    SUSPENDED = "suspended"  # a suspended range has not moved for a long time
    CHANGE = "change"  # a pass waits for a change that goes first
    PACE = "pace"  # a pass is kept to its speed limit
    PASS = "pass"  # a pass does what is not copying
    RETRY = "retry"  # a pass failed, and is tried again
    HUNG = "md_hangs"  # md of this host answers no more
    CATCHING_UP = "catching_up"  # an array that ran before the daemon did
    UNKNOWN = "unknown"  # an array of ours that no commit known here is about
    LEAVING = "leaving"  # this host stops its part of an array
    LEFT = "left"  # this host stays out of an array
    PAUSED = "paused"
    READONLY = "readonly"
    STATE_DIRECTORY = "state_directory"  # it cannot be written
    UNRELEASED = "unreleased"  # writes wait until all nodes have applied a start or a failure
    DEGRADED = "degraded"  # these four only among the problems of an array or the cluster
    UNREADABLE = "unreadable"
    LINK = "link"
    WITNESS = "witness"


@dataclass(frozen=True, slots=True)
class Wait:
    """key: UUID of an array or a node, or CLUSTER_KEY. by: who is waited for, names of nodes and
    UUIDs of devices. ends: completes "this ends when ..."."""

    key: str
    cause: Cause
    text: str
    by: tuple[str, ...]
    ends: str
    since_ms: int = 0  # for how long, if the core knows
