"""Data of a commit pipeline: queued proposals, the current stage and each node's progress."""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum

from mdcluster.core.model.array import ArrayState, LeaveRecord
from mdcluster.core.model.changes import BumpEventCount, Change
from mdcluster.core.model.cluster import (
    ArrayEntry,
    ClusterState,
    Entry,
)
from mdcluster.core.model.ids import ZERO_VERSION, CommitVersion, DeviceId, Incarnation, NodeId
from mdcluster.core.model.reasons import Answer
from mdcluster.core.rules.copies.verdicts import FailedWrites
from mdcluster.core.rules.old_copies import AcceptedOldCopies
from mdcluster.core.writer.commit.dropped_members import DroppedMembers

QUEUE_MAX = 64  # proposals per entry; further proposals are refused
UNAPPLIED_COMMITS_MAX = 64  # per entry; further proposals stay queued


@dataclass(slots=True)
class Proposal:
    proposal_id: str
    change: Change
    force: bool
    origin: NodeId | None  # the node that gets the reply; None for the writer's own proposals
    outdated_members: AcceptedOldCopies = ()  # the outdated members that a forced start accepts


@dataclass(slots=True, kw_only=True)
class FailoverProposal(Proposal):
    """A start or stop that a failover makes itself."""

    on_answer: Callable[[Answer], None]


class CommitStage(StrEnum):
    IDLE = "idle"
    ROUND = "waiting for nodes to prepare"
    REPLICATING = "waiting for a quorum to store the change"
    WRITING_SUPERBLOCKS = "waiting for superblock writes"


@dataclass(slots=True)
class UnappliedCommit:
    entry: Entry
    must_apply: frozenset[Incarnation]
    proposal: Proposal | None
    removed_members: frozenset[DeviceId] | None = None  # None if unknown
    first_applied_ms: int | None = None  # the other nodes' deadline to apply runs from this time
    starts_on: frozenset[Incarnation] = frozenset()  # the nodes on which it starts the array
    previous_state: ArrayState | ClusterState | None = None

    @property
    def is_version_bump(self) -> bool:
        return self.proposal is not None and isinstance(self.proposal.change, BumpEventCount)


@dataclass(slots=True)
class Pipeline:
    """One entry's queued proposals, its commit in progress, and those not applied everywhere.

    The fields are released in this order, so they cannot be grouped. These belong to one stage:

        ROUND                proposal
        REPLICATING          proposal, entry, previous_state, acks
        WRITING_SUPERBLOCKS  entry, writing_superblocks, stall_reason
    """

    key: str
    queue: deque[Proposal] = field(default_factory=deque)
    stage: CommitStage = CommitStage.IDLE
    proposal: Proposal | None = None
    entry: Entry | None = None  # the entry being replicated or written to the superblocks
    previous_state: ArrayState | ClusterState | None = None
    acks: set[NodeId] = field(default_factory=set)
    committed: Entry | None = None  # the newest entry committed in this term
    stored_by: set[NodeId] = field(default_factory=set)  # nodes known to have stored `committed`
    unapplied: list[UnappliedCommit] = field(default_factory=list)
    # Proposals for a released array, which are answered once its tombstone is committed.
    awaiting_tombstone: list[Proposal] = field(default_factory=list)
    applied_by: dict[Incarnation, CommitVersion] = field(default_factory=dict)
    apply_errors: dict[Incarnation, str] = field(default_factory=dict)
    applying_versions: dict[Incarnation, CommitVersion] = field(default_factory=dict)
    # When each node last reported that it is still applying a commit.
    progress_reported_ms: dict[Incarnation, int] = field(default_factory=dict)
    unblocked_version: CommitVersion = ZERO_VERSION
    blocks_writes: bool = False  # a node may suspend writes until `unapplied` is empty
    rewrite_superblocks: bool = False
    superblock_retry_ms: int = 0  # current backoff for retrying failed superblock writes
    writing_superblocks: bool = False
    stall_reason: str = ""  # why the superblock writes are stalled
    resend_ms: int = 0  # current backoff for resending messages
    failure_versions: dict[DeviceId, CommitVersion] = field(default_factory=dict)  # this term only
    sent_versions: dict[Incarnation, CommitVersion] = field(default_factory=dict)  # newest per node
    leave_records: dict[Incarnation, LeaveRecord] = field(default_factory=dict)
    superblock_errors: FailedWrites = ()  # from the latest superblock write
    dropped_members: DroppedMembers = field(default_factory=DroppedMembers)
    # When each node last reported that a disk holds up its apply, and the disk's error.
    disk_waits: dict[Incarnation, tuple[int, str]] = field(default_factory=dict)

    def must_apply_on(self, incarnation: Incarnation, state: ArrayState) -> bool:
        """Return whether the node must apply `state`. It need not if it has stopped and exited."""
        return incarnation not in self.leave_records or not self.leave_records[
            incarnation
        ].applies_to(state)

    def unsent_failures(self, incarnation: Incarnation) -> tuple[DeviceId, ...]:
        sent = self.sent_versions.get(incarnation, ZERO_VERSION)
        return tuple(sorted(device for device, at in self.failure_versions.items() if at > sent))

    def note_failures(self, before: ArrayState, entry: ArrayEntry) -> None:
        was, now = ({m.device for m in state.writable} for state in (before, entry.state))
        known = {m.device for m in (*entry.state.members, *entry.state.removed)} - now
        self.failure_versions = {d: at for d, at in self.failure_versions.items() if d in known}
        self.failure_versions |= {
            m.device: entry.version for m in before.in_sync if m.device in known & was
        }
        self.sent_versions = {x: at for x, at in self.sent_versions.items() if x in before.running}
        self.dropped_members.on_committed(entry.state, now - was)

    @property
    def is_sent_to_all(self) -> bool:
        """Whether the newest commit has been sent to all nodes and no later commit is in flight."""
        return self.committed is not None and self.stage in (CommitStage.IDLE, CommitStage.ROUND)
