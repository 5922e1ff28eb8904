"""The messages between nodes.

Every message carries a term. The codec accepts only the classes in the `Message` union.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import ClassVar, get_args

from mdcluster.core.model import failover
from mdcluster.core.model.changes import Change, DeviceClaim, DryRunPlan
from mdcluster.core.model.cluster import Entry, Witness
from mdcluster.core.model.cures import WireCures
from mdcluster.core.model.features import added
from mdcluster.core.model.hazards import Hazards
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
    """Ask whether the receiver would vote for the sender in `term`. No state changes."""

    term: U32
    clusterips_digest: str


@dataclass(frozen=True, slots=True)
class PreVoteReply:
    term: U32
    granted: bool
    why: Text


@dataclass(frozen=True, slots=True)
class RequestVote:
    term: U32
    clusterips_digest: str
    transfer_term: int  # the term of a writer that is transferring its role, or 0


@dataclass(frozen=True, slots=True)
class Vote:
    """The reply to `RequestVote`. A granted vote is persisted, and carries the voter's entries."""

    term: U32
    granted: bool
    why: Text
    entries: tuple[Entry, ...]
    on_members: tuple[tuple[str, CommitVersion], ...]  # the members' version, by entry key
    total_entries: int = added(0, since=4)  # the entry count of a vote sent in parts; else 0


@dataclass(frozen=True, slots=True)
class Transfer:
    """Tell `target` to campaign now. The sender's write gate stays closed in this term."""

    term: U32
    target: NodeId
    writing: bool = added(False, since=10)  # a write that has passed that gate may still land


# --- liveness ----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Heartbeat:
    """The writer's heartbeat to every node."""

    TAG: ClassVar[str] = "Beat"
    term: U32
    round: int  # numbers the writer's heartbeats
    granted_request: int  # the number of the receiver's I/O lease request that is granted, or 0
    suspects: tuple[NodeId, ...]  # the nodes that the writer suspects to be dead
    # The receiver may lack a commit, or may be named in a change that is not committed yet.
    behind: bool = added(False, since=5, optional=True)


@dataclass(frozen=True, slots=True)
class HeartbeatAck:
    """The reply to a heartbeat. It also requests an I/O lease."""

    TAG: ClassVar[str] = "BeatAck"
    term: U32
    round: int  # copied from the heartbeat
    lease_request: int  # the number of this I/O lease request
    digest: int  # a hash of the commit versions that the sender has applied
    clusterips_digest: str
    storage_error: Text = ""  # why the state directory is unwritable; delays non-urgent messages
    # The sender has a metadata or resync write in flight that passed its write gate.
    writing: bool = added(False, since=6, optional=True)
    # The arrays of those writes. With `writing`, an empty list stands for any array.
    writing_to: tuple[ArrayId, ...] = added((), since=10, optional=True)


@dataclass(frozen=True, slots=True)
class WitnessReport:
    """Tell the writer which witness the sender is configured with, and which it can use."""

    SINCE: ClassVar[int] = 3
    term: U32
    wanted: Witness | None  # the witness in the sender's settings
    verified: NodeId | None  # the witness on which the sender sees the writer's heartbeats


@dataclass(frozen=True, slots=True)
class ReportRequest:
    TAG: ClassVar[str] = "Query"
    term: U32


@dataclass(frozen=True, slots=True)
class SuspendedRangeReport:
    array: ArrayId
    serial: int  # the number of the sync operation
    lo_sectors: int
    hi_sectors: int
    complete_sectors: int  # the sync is complete and flushed below this position


@dataclass(frozen=True, slots=True)
class NodeReport:
    """A node's report to a new writer. It covers only arrays whose sync has stopped on the node.

    Of the nodes that set `serial_suspend`, only one at a time may move a suspended range. Kernels
    before 6.7 drain writes with the array's `reconfig_mutex` held (`mddev_suspend` in
    drivers/md/md.c), and an I/O error at that moment hangs md forever.
    """

    TAG: ClassVar[str] = "Report"
    term: U32
    applied: tuple[tuple[str, CommitVersion], ...]  # the commit version applied, by entry key
    running: tuple[ArrayId, ...]
    suspended_ranges: tuple[SuspendedRangeReport, ...]
    serial_suspend: bool  # nodes must move suspended ranges one at a time
    uses_reservations: bool = added(False, optional=True)  # the sender has a key on the members
    unfinished: tuple[ArrayId, ...] = added((), since=10)  # these are left to a later report


# --- commits -----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Propose:
    term: U32
    proposal: str  # the proposal's ID
    change: Change
    force: bool = False


@dataclass(frozen=True, slots=True)
class ProposeReply:
    term: U32
    proposal: str  # the proposal's ID
    state: str  # the value of a `ReplyState`
    text: Text  # the reason for `state`
    code: str = added("", optional=True)  # the reason code of a refusal (`reasons.py`)
    cures: WireCures = added((), since=6, optional=True)


@dataclass(frozen=True, slots=True)
class DryRun:
    """A request for a dry run of these changes, in order. They all concern the same entry."""

    TAG: ClassVar[str] = "Consult"
    term: U32
    proposal: str  # the proposal's ID
    changes: tuple[Change, ...]
    force: bool


@dataclass(frozen=True, slots=True)
class DryRunReply:
    TAG: ClassVar[str] = "Advice"
    term: U32
    proposal: str  # the proposal's ID
    refusal: Text
    plan: DryRunPlan | None  # None if the changes would be refused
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
    key: str  # the entry's key: an array's UUID or `CLUSTER_KEY`
    version: CommitVersion


@dataclass(frozen=True, slots=True)
class Prepare:
    """Ask a node to open and verify the devices in `claims`, or to prepare another change."""

    term: U32
    op: int  # the ID that pairs a request with its result
    array: ArrayId
    claims: tuple[DeviceClaim, ...]  # the devices to open and verify
    stopping: bool = False  # stop the array, or refuse if it is in use
    readonly: bool = False  # admit no more writes, or refuse if the array is in use
    paths_are_local: bool = False  # the user typed the paths on the receiver, so they must match
    check_unused: bool = added(False)  # change nothing, but refuse if the array is in use
    size_sectors: int = added(0, since=5)  # for a reshape, the size that every member must have


@dataclass(frozen=True, slots=True)
class PrepareReply:
    term: U32
    op: int  # the ID that pairs a request with its result
    problem: Text
    found: tuple[tuple[DeviceId, CommitVersion], ...]  # each device's version; zero if new
    missing: tuple[tuple[DeviceId, Text], ...]
    pause_ms: int = added(0, since=4, optional=True)  # how long --split paused the sender's writes


@dataclass(frozen=True, slots=True)
class Abandon:
    """Tell a node to undo a `Prepare`, because the change will not be committed."""

    term: U32
    op: int  # the ID that pairs a request with its result


class PeerProgress(StrEnum):
    """How far the other nodes are in applying an entry. `FailEarly` needs more than `BEHIND`."""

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
    on_members: CommitVersion  # the version known to be on all members
    peer_progress: PeerProgress = PeerProgress.BEHIND


@dataclass(frozen=True, slots=True)
class ApplyAck:
    term: U32
    key: str  # the entry's key: an array's UUID or `CLUSTER_KEY`
    version: CommitVersion
    problem: Text  # why the sender cannot apply the entry, or ''
    in_progress: CommitVersion = ZERO_VERSION  # the version that is still being applied
    disk_error: Text = added("", since=10, optional=True)  # of a member that holds up that version


@dataclass(frozen=True, slots=True)
class UnblockWrites:
    """Unblock writes, because every node that runs the array has applied `version` or is fenced.

    With `early`, some node has done neither, but can no longer complete a write. Then only writes
    blocked by a member failure resume. Ranges stay suspended, as that node's copying may land late.
    """

    TAG: ClassVar[str] = "Release"
    term: U32
    key: str  # the entry's key: an array's UUID or `CLUSTER_KEY`
    version: CommitVersion
    early: bool = added(False, since=5)  # a node is unfenced, but can complete no write


# --- members and resync ------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Probe:
    """Ask a node to test a member by writing and reading the node's own block on it."""

    term: U32
    op: int  # the ID that pairs a request with its result
    array: ArrayId
    device: DeviceId


@dataclass(frozen=True, slots=True)
class ProbeReply:
    term: U32
    op: int  # the ID that pairs a request with its result
    problem: Text


@dataclass(frozen=True, slots=True)
class SuspendRange:
    """Suspend writes in exactly [`lo_sectors`, `hi_sectors`). An empty range suspends nothing."""

    TAG: ClassVar[str] = "Hold"
    term: U32
    array: ArrayId
    serial: int  # the number of the sync operation
    lo_sectors: int
    hi_sectors: int
    complete_sectors: int  # the sync is complete and flushed below this position


@dataclass(frozen=True, slots=True)
class SuspendRangeAck:
    TAG: ClassVar[str] = "HoldAck"
    term: U32
    array: ArrayId
    serial: int  # the number of the sync operation
    lo_sectors: int
    hi_sectors: int
    problem: Text  # '', or 'failure pending' if a write has failed
    idle: bool = added(False, since=4, optional=True)  # the sender has not written recently


# --- administration ---------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class ConfirmFence:
    """Tell the writer that an administrator has confirmed `incarnation` as dead (--fence-ack)."""

    TAG: ClassVar[str] = "Vouch"
    term: U32
    incarnation: Incarnation  # named so that a late message cannot end the next incarnation


@dataclass(frozen=True, slots=True)
class NodeProfile:
    TAG: ClassVar[str] = "Profile"
    SINCE: ClassVar[int] = 3
    term: U32
    version: Text
    timing: TimingValues
    hazards: Hazards = added((), since=10, optional=True)


# --- failover ----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class ServiceReport:
    """A node's answer to each heartbeat while there are failovers. It is also sent on any
    change."""

    SINCE: ClassVar[int] = 7
    term: U32
    readiness: failover.Readiness
    statuses: tuple[failover.ServiceStatus, ...]
    unfit: tuple[failover.Unfitness, ...] = added((), since=8, optional=True)
    failing: tuple[ArrayId, ...] = added((), since=9, optional=True)  # their start would fail
    memory_mib: int = added(0, since=10, optional=True)  # as in `ServicesObserved`


@dataclass(frozen=True, slots=True)
class HostFenced:
    """The writer's answer to the `ServiceReport` of a host that it has fenced."""

    SINCE: ClassVar[int] = 7
    term: U32
    incarnation: Incarnation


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
    | ServiceReport
    | HostFenced
)
MESSAGES: tuple[type, ...] = get_args(Message)
