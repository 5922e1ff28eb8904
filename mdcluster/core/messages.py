"""The messages between nodes.

Every message carries a term. The codec accepts only the classes in the `Message` union.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import ClassVar, get_args

from mdcluster.core.model.changes import Change, DeviceClaim, DryRunPlan
from mdcluster.core.model.cluster import Entry, Witness
from mdcluster.core.model.cures import WireCures
from mdcluster.core.model.features import added
from mdcluster.core.model.ids import (
    U32,
    ZERO_VERSION,
    ArrayId,
    CommitVersion,
    DeviceId,
    Incarnation,
    NodeId,
    Text,
    TimingValues,
)

# --- election ----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class PreVote:
    """Ask whether the receiver would vote for the sender in `term`, without changing its state."""

    term: U32
    clusterips_digest: str


@dataclass(frozen=True, slots=True)
class PreVoteReply:
    term: U32
    granted: bool
    why: Text


@dataclass(frozen=True, slots=True)
class RequestVote:
    """A vote request. `transfer_term` is the term of a writer transferring its role, or 0."""

    term: U32
    clusterips_digest: str
    transfer_term: int


@dataclass(frozen=True, slots=True)
class Vote:
    """The reply to `RequestVote`. A granted vote is persisted, and carries the voter's entries."""

    term: U32
    granted: bool
    why: Text
    entries: tuple[Entry, ...]
    on_members: tuple[tuple[str, CommitVersion], ...]
    total_entries: int = added(0, since=4)  # over all messages, if one vote needs several; else 0


@dataclass(frozen=True, slots=True)
class Transfer:
    """Tell `target` to campaign now. The sender's write gate stays closed in this term."""

    term: U32
    target: NodeId


# --- liveness ----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Heartbeat:
    """The writer's heartbeat to every node.

    `granted_request` is the number of the receiver's granted I/O lease request, or 0. `behind`
    means that the receiver's daemon may lack a commit, or that a pending change may list it.
    """

    TAG: ClassVar[str] = "Beat"
    term: U32
    round: int
    granted_request: int
    suspects: tuple[NodeId, ...]
    behind: bool = added(False, since=5, optional=True)


@dataclass(frozen=True, slots=True)
class HeartbeatAck:
    """The reply to a heartbeat. It also requests an I/O lease, under the number `lease_request`.

    `digest` is a hash of the commit versions that the sender has applied. `storage_error` says why
    the sender cannot write its state directory, which delays all its non-urgent messages.
    """

    TAG: ClassVar[str] = "BeatAck"
    term: U32
    round: int
    lease_request: int
    digest: int
    clusterips_digest: str
    storage_error: Text = ""
    # A write that has passed the sender's write gate is still in flight.
    writing: bool = added(False, since=6, optional=True)


@dataclass(frozen=True, slots=True)
class WitnessReport:
    """Tell the writer which witness is configured here (`wanted`) and which one shows its
    heartbeats (`verified`)."""

    SINCE: ClassVar[int] = 3
    term: U32
    wanted: Witness | None
    verified: NodeId | None


@dataclass(frozen=True, slots=True)
class ReportRequest:
    TAG: ClassVar[str] = "Query"
    term: U32


@dataclass(frozen=True, slots=True)
class SuspendedRangeReport:
    array: ArrayId
    serial: int
    lo_sectors: int
    hi_sectors: int
    complete_sectors: int


@dataclass(frozen=True, slots=True)
class NodeReport:
    """A node's arrays, commit versions and suspended ranges, sent once the node copies no data.

    Of the nodes that set `serial_suspend`, only one at a time may move a suspended range. Kernels
    before 6.7 drain writes with the array's `reconfig_mutex` held (`mddev_suspend` in
    drivers/md/md.c), and an I/O error at that moment hangs md forever.
    """

    TAG: ClassVar[str] = "Report"
    term: U32
    applied: tuple[tuple[str, CommitVersion], ...]
    running: tuple[ArrayId, ...]
    suspended_ranges: tuple[SuspendedRangeReport, ...]
    serial_suspend: bool
    uses_reservations: bool = added(False, optional=True)  # the sender has a key on the members


# --- commits -----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Propose:
    term: U32
    proposal: str
    change: Change
    force: bool = False


@dataclass(frozen=True, slots=True)
class ProposeReply:
    """The status of a proposal: 'done', 'refused' or 'waiting'. `text` gives the reason."""

    term: U32
    proposal: str
    state: str
    text: Text
    code: str = added("", optional=True)  # the reason code of a refusal (`reasons.py`)
    cures: WireCures = added((), since=6, optional=True)


@dataclass(frozen=True, slots=True)
class DryRun:
    """A request for a dry run of these changes, in order. They all concern the same entry."""

    TAG: ClassVar[str] = "Consult"
    term: U32
    proposal: str
    changes: tuple[Change, ...]
    force: bool


@dataclass(frozen=True, slots=True)
class DryRunReply:
    """The result of a dry run. If the changes would be refused, `plan` is None."""

    TAG: ClassVar[str] = "Advice"
    term: U32
    proposal: str
    refusal: Text
    plan: DryRunPlan | None
    code: str = added("", optional=True)  # the reason code of a refusal (`reasons.py`)
    cures: WireCures = added((), since=6, optional=True)


@dataclass(frozen=True, slots=True)
class Replicate:
    term: U32
    entry: Entry


@dataclass(frozen=True, slots=True)
class ReplicateAck:
    """Confirmation that the sender has the entry on stable storage."""

    term: U32
    key: str
    version: CommitVersion


@dataclass(frozen=True, slots=True)
class Prepare:
    """Ask a node to open and verify the devices in `claims`, or to prepare another change."""

    term: U32
    op: int
    array: ArrayId
    claims: tuple[DeviceClaim, ...]
    stopping: bool = False  # stop the array, or refuse if it is in use
    readonly: bool = False  # admit no more writes, or refuse if the array is in use
    paths_are_local: bool = False  # the user typed the paths on the receiver, so they must match
    check_unused: bool = added(False)  # change nothing, but refuse if the array is in use
    size_sectors: int = added(0, since=5)  # for a reshape, the size that every member must have


@dataclass(frozen=True, slots=True)
class PrepareReply:
    """The reply to `Prepare`. `found` has each device's commit version (`ZERO_VERSION` if new)."""

    term: U32
    op: int
    problem: Text
    found: tuple[tuple[DeviceId, CommitVersion], ...]
    missing: tuple[tuple[DeviceId, Text], ...]
    pause_ms: int = added(0, since=4, optional=True)  # how long --split paused the sender's writes


@dataclass(frozen=True, slots=True)
class Abandon:
    """Tell a node to undo a `Prepare`, because the change will not be committed."""

    term: U32
    op: int


class PeerProgress(StrEnum):
    """How far the other nodes are in applying an entry. `BEHIND` rules out a `FailEarly` effect."""

    BEHIND = ""
    APPLYING = "at it"
    """All other nodes have begun to apply the same state, but may take long to finish."""
    DONE = "done"


@dataclass(frozen=True, slots=True)
class ApplyEntry:
    """Tell a node to apply a committed entry.

    The superblock of every non-faulty member has at least version `on_members`. `peer_progress`
    says how far the array's other nodes are with this commit and all earlier commits.
    """

    term: U32
    entry: Entry
    on_members: CommitVersion
    peer_progress: PeerProgress = PeerProgress.BEHIND


@dataclass(frozen=True, slots=True)
class ApplyAck:
    """The reply to `ApplyEntry`. `problem` says why the sender cannot apply the entry, or is ''."""

    term: U32
    key: str
    version: CommitVersion
    problem: Text
    in_progress: CommitVersion = ZERO_VERSION  # still being applied, perhaps delayed by a slow disk


@dataclass(frozen=True, slots=True)
class UnblockWrites:
    """Unblock writes, because every node that runs the array has applied `version` or is fenced.

    `early` means that some node has done neither, but can no longer complete a write. Writes
    blocked by a member failure continue. Ranges stay suspended, as its sync writes may still land.
    """

    TAG: ClassVar[str] = "Release"
    term: U32
    key: str
    version: CommitVersion
    early: bool = added(False, since=5)


# --- members and resync ------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Probe:
    """Ask a node to test a member by writing and reading the node's own block on it."""

    term: U32
    op: int
    array: ArrayId
    device: DeviceId


@dataclass(frozen=True, slots=True)
class ProbeReply:
    term: U32
    op: int
    problem: Text


@dataclass(frozen=True, slots=True)
class SuspendRange:
    """Suspend writes in exactly [`lo_sectors`, `hi_sectors`). An empty range suspends nothing.

    The sync is complete and flushed below `complete_sectors`.
    """

    TAG: ClassVar[str] = "Hold"
    term: U32
    array: ArrayId
    serial: int
    lo_sectors: int
    hi_sectors: int
    complete_sectors: int


@dataclass(frozen=True, slots=True)
class SuspendRangeAck:
    """The reply to `SuspendRange`. `problem` is '', or 'failure pending' if a write has failed."""

    TAG: ClassVar[str] = "HoldAck"
    term: U32
    array: ArrayId
    serial: int
    lo_sectors: int
    hi_sectors: int
    problem: Text
    idle: bool = added(False, since=4, optional=True)  # the sender has not written recently


# --- administration ---------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class ConfirmFence:
    """Tell the writer that an administrator has confirmed `incarnation` as dead (--fence-ack).

    Naming the incarnation keeps a late message from ending the node's next incarnation.
    """

    TAG: ClassVar[str] = "Vouch"
    term: U32
    incarnation: Incarnation


@dataclass(frozen=True, slots=True)
class NodeProfile:
    """The sender's program version and configured timings, sent to every peer."""

    TAG: ClassVar[str] = "Profile"
    SINCE: ClassVar[int] = 3
    term: U32
    version: Text
    timing: TimingValues


Message = (
    PreVote
    | PreVoteReply
    | RequestVote
    | Vote
    | Transfer
    | Heartbeat
    | HeartbeatAck
    | WitnessReport
    | ReportRequest
    | NodeReport
    | Propose
    | ProposeReply
    | DryRun
    | DryRunReply
    | Replicate
    | ReplicateAck
    | Prepare
    | PrepareReply
    | Abandon
    | ApplyEntry
    | ApplyAck
    | UnblockWrites
    | Probe
    | ProbeReply
    | SuspendRange
    | SuspendRangeAck
    | ConfirmFence
    | NodeProfile
)
MESSAGES: tuple[type, ...] = get_args(Message)
