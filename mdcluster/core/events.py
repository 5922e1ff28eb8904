"""Events: the inputs of the core. The current time is passed to `Node.step` separately."""

from dataclasses import dataclass, field
from typing import NamedTuple

from mdcluster.core.effects import ReadSlot
from mdcluster.core.messages import Message
from mdcluster.core.model import failover, fence_attempts
from mdcluster.core.model.array import LeaveRecord, Mismatch, SyncLimits
from mdcluster.core.model.changes import Change, FailureKind
from mdcluster.core.model.checks import Checks
from mdcluster.core.model.cluster import Witness
from mdcluster.core.model.features import MAX_FEATURE_LEVEL
from mdcluster.core.model.foreign_writes import ForeignWrite, ForeignWriteKind
from mdcluster.core.model.hazards import Hazards
from mdcluster.core.model.ids import ArrayId, CommitVersion, DeviceId, Incarnation, NodeId
from mdcluster.core.model.ranges import Ranges
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.model.witness import WitnessRecord, WitnessSnapshot
from mdcluster.core.rules.copies.verdicts import FailedWrites
from mdcluster.core.timing import Timing


@dataclass(frozen=True, slots=True)
class NodeSpec:
    """A node's line in clusterips, reduced to the fields that the core needs."""

    name: str
    spectator: bool
    priority: int  # a voter with a lower priority campaigns later
    site: str = ""
    preferred: bool = False  # the node is at the preferred site


# --- connections and messages ------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class PeerUp:
    incarnation: Incarnation
    name: str
    start_number: int = 0  # rises with each start of the peer's daemon
    level: int = MAX_FEATURE_LEVEL  # the highest feature level that the peer supports


@dataclass(frozen=True, slots=True)
class PeerDown:
    node: NodeId


@dataclass(frozen=True, slots=True)
class Received:
    """A message has arrived. A message to self arrives only after earlier journal writes."""

    sender: Incarnation
    message: Message


# --- timers, configuration and clients ---------------------------------------------------


@dataclass(frozen=True, slots=True)
class Tick:
    """The timer of the latest `SetTimer` has fired. An early or late tick is harmless."""


@dataclass(frozen=True, slots=True)
class ClusteripsChanged:
    node_specs: tuple[NodeSpec, ...]
    digest: str


@dataclass(frozen=True, slots=True)
class KeysRevoked:
    names: frozenset[str]


@dataclass(frozen=True, slots=True)
class CarrierChanged:
    """Whether any of this node's addresses in clusterips is on an interface with a link."""

    has_carrier: bool


@dataclass(frozen=True, slots=True)
class SelfChecked:
    """The node's periodic checks of itself have new results."""

    checks: Checks


@dataclass(frozen=True, slots=True)
class TimingChanged:
    timing: Timing


@dataclass(frozen=True, slots=True)
class HazardsChanged:
    hazards: Hazards  # of this host


@dataclass(frozen=True, slots=True)
class LimitsChanged:
    limits: SyncLimits


@dataclass(frozen=True, slots=True)
class SitesFound:
    """The members that this node has found, each with its configured site (data centre)."""

    sites: tuple[tuple[DeviceId, str], ...]


@dataclass(frozen=True, slots=True)
class SharedDisksFound:
    """The members that share a disk with another array, each with that disk's name on this host."""

    disks: tuple[tuple[DeviceId, str], ...]


@dataclass(frozen=True, slots=True)
class ChangeRequested:
    """A local client proposes a change. A repeated `proposal` ID is a retry."""

    proposal: str  # the proposal's ID
    change: Change
    force: bool = False


@dataclass(frozen=True, slots=True)
class DryRunRequested:
    """A local client requests a dry run of these changes, which all concern the same entry."""

    proposal: str  # the proposal's ID
    changes: tuple[Change, ...]
    force: bool = False


@dataclass(frozen=True, slots=True)
class FenceAcked:
    """An administrator confirms that the node is dead and none of its writes can still land."""

    node: NodeId


@dataclass(frozen=True, slots=True)
class ShutdownRequested:
    """The daemon must shut down cleanly: transfer the writer role and stop its arrays."""


@dataclass(frozen=True, slots=True)
class RestartRequested:
    """The daemon will restart. A `ShutdownRequested` follows."""

    window_ms: int  # how long the restart may take


@dataclass(frozen=True, slots=True)
class PersistFailed:
    """A write to the state directory has failed, so all later effects are still queued."""

    why: str


@dataclass(frozen=True, slots=True)
class PersistRecovered:
    """The write that caused `PersistFailed` has now succeeded."""


# --- completions of effects --------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class SuperblocksWritten:
    """The result of `WriteSuperblocks`. With the write gate closed, it has no results or reason."""

    array: ArrayId
    version: CommitVersion
    written: tuple[DeviceId, ...]
    failed: FailedWrites
    refused: str = ""  # why no write was attempted, or ''


@dataclass(frozen=True, slots=True)
class NoncesWritten:
    op: int  # the ID that pairs a request with its result
    problem: Refusal | None  # why the devices cannot be used
    nonces: tuple[tuple[DeviceId, bytes], ...]


@dataclass(frozen=True, slots=True)
class Erased:
    op: int  # the ID that pairs a request with its result
    problem: str


@dataclass(frozen=True, slots=True)
class Prepared:
    op: int  # the ID that pairs a request with its result
    problem: str
    found: tuple[tuple[DeviceId, CommitVersion], ...]
    missing: tuple[tuple[DeviceId, str], ...]


@dataclass(frozen=True, slots=True)
class Applied:
    key: str  # the entry's key: an array's UUID or `CLUSTER_KEY`
    version: CommitVersion
    problem: str
    member_lost: bool = False  # md has dropped a member that the committed state still uses
    block_bytes: int = 0  # the array's logical block size on this node; 0 if it is not running
    found_old_copy: bool = False  # `problem` is that a member's disk lacks the writer's commit


@dataclass(frozen=True, slots=True)
class StoppedUncleanly:
    """The driver found that members may differ as it prepared a stop, so the node must stop it."""

    array: ArrayId


@dataclass(frozen=True, slots=True)
class ArrayLeft:
    """The array has stopped on this node. `clean` means that every write reached every member."""

    array: ArrayId
    clean: bool


@dataclass(frozen=True, slots=True)
class ArrayInUse:
    """The array is in use, so a stop without force left it running. `why` says what uses it."""

    array: ArrayId
    why: str


@dataclass(frozen=True, slots=True)
class RangeSuspended:
    """The range is suspended, and the writes that were in flight have drained.

    The core may acknowledge this to the writer only if `clean` is set: no member is blocked or has
    unacknowledged errors, md's raid thread is idle, and the array is not `write-pending`. `hung`
    means that md will not recover before a reboot, so the node must be fenced.
    """

    array: ArrayId
    lo_sectors: int
    hi_sectors: int
    clean: bool  # no member failure blocks writes
    problem: str
    hung: bool = False  # md will not recover before a reboot
    write_count: int | None = None  # application writes so far on this node; None if unknown


@dataclass(frozen=True, slots=True)
class MemberStatesSampled:
    array: ArrayId
    clean: bool  # no member failure blocks writes
    what: str  # describes the failure that blocks writes, or ''


class BlankSpace(NamedTuple):
    """A driver's report on space that is unmapped on all members, and needs no copying."""

    skipped_sectors: int = 0  # the part of the window's copied sectors that was skipped unread
    end_sectors: int = 0  # the sync position up to which the next space seems blank, or 0


@dataclass(frozen=True, slots=True)
class SyncReached:
    """The sync has copied and flushed everything below `position_sectors`.

    The sector counts cover only the latest `LimitSync`. A check counts compared sectors as copied.
    `next_dirty_sectors` is the next position that needs copying, or the end of the array. The clean
    range before that position needs no window.
    """

    array: ArrayId
    serial: int  # the number of the sync operation
    position_sectors: int
    planned_sectors: int  # how many sectors were due to be copied or compared
    copied_sectors: int
    next_dirty_sectors: int
    problem: str
    mismatched_sectors: int = 0
    write_count: int | None = None  # application writes so far on this node; None if unknown
    unreadable: Ranges = ()  # array sectors that no in-sync member could supply
    mismatches: tuple[Mismatch, ...] = ()  # where a check has found the copies to differ
    blank: BlankSpace | None = None  # None unless a member is thin


@dataclass(frozen=True, slots=True)
class BadSectors:
    """These array sectors need a repair: a read failed, or a write hit an unreadable range."""

    array: ArrayId
    ranges: Ranges
    device: DeviceId | None = None  # the member that md has failed because of these sectors


@dataclass(frozen=True, slots=True)
class SyncStopped:
    array: ArrayId
    serial: int  # the number of the sync operation


@dataclass(frozen=True, slots=True)
class BitsSet:
    """The result of `SetBits` or `MergeBits`. Without a `problem`, the bits are durable."""

    array: ArrayId
    serial: int  # the number of the sync operation
    next_dirty_sectors: int
    problem: str


@dataclass(frozen=True, slots=True)
class SlotRead:
    request: ReadSlot
    is_blank: bool  # every member was read, and none has a bit


@dataclass(frozen=True, slots=True)
class SlotZeroed:
    array: ArrayId
    incarnation: Incarnation
    problem: str


@dataclass(frozen=True, slots=True)
class Probed:
    op: int  # the ID that pairs a request with its result
    problem: str


@dataclass(frozen=True, slots=True)
class MemberFailed:
    """md reports a failed read or write on a member. A failed write blocks until `ResumeWrites`."""

    array: ArrayId
    device: DeviceId
    why: str
    kind: FailureKind = FailureKind.NONE


@dataclass(frozen=True, slots=True)
class Fenced:
    """The incarnation has certainly stopped, and none of its writes can still land."""

    incarnation: Incarnation
    how: str  # describes the fencing method that succeeded
    last_request_ms: int  # copied from `Fence`; the fence is void if the node was heard since
    deferred: bool = False  # this completes the fence on members that were unreachable at first
    attempts: tuple[fence_attempts.FenceAttempt, ...] = field(default=(), compare=False)


@dataclass(frozen=True, slots=True)
class FencePending:
    incarnation: Incarnation
    why: str  # the condition that each fencing method is waiting for
    last_request_ms: int  # copied from `Fence`
    retry_ms: int = 0  # the time until a fencing method's wait ends; 0 if unknown
    stopped: bool = False  # the host is off or reset, but its last writes may still land
    unreachable: tuple[DeviceId, ...] = ()  # members on which preemption met a path error
    locked_out: tuple[DeviceId, ...] = ()  # members on which the node's key is preempted
    host_up: bool = False  # the host's kernel answers on the network; set only with `unreachable`
    attempts: tuple[fence_attempts.FenceAttempt, ...] = field(default=(), compare=False)


@dataclass(frozen=True, slots=True)
class FenceStarted:
    """An irrevocable action to fence the host has begun. `Fenced` or `FencePending` follows."""

    incarnation: Incarnation
    what: str  # describes the action


@dataclass(frozen=True, slots=True)
class AdoptedElsewhere:
    """Another cluster has adopted a disk that is still a non-faulty member of this array."""

    array: ArrayId
    why: str


@dataclass(frozen=True, slots=True)
class MembersOverwritten:
    """Someone else has written to these members of a running array. Each comes with evidence."""

    array: ArrayId
    members: tuple[tuple[DeviceId, str], ...]
    kinds: tuple[tuple[DeviceId, ForeignWriteKind], ...] = ()  # an omitted member is `CHANGED`

    def verdicts(self) -> dict[DeviceId, ForeignWrite]:
        kinds = dict(self.kinds)
        return {
            device: ForeignWrite(kinds.get(device, ForeignWriteKind.CHANGED), text)
            for device, text in self.members
        }


@dataclass(frozen=True, slots=True)
class WritesCounted:
    """The application writes on this node since each array started. None means unknown."""

    counts: tuple[tuple[ArrayId, int | None], ...]


@dataclass(frozen=True, slots=True)
class Preempted:
    """A reservation locks this host out of a member, so I/O errors do not mean a failed disk."""

    path: str


# --- quorum ------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class WitnessConfigured:
    """The witness in this node's settings. `problem` says why it cannot be identified."""

    witness: Witness | None
    problem: str = ""


@dataclass(frozen=True, slots=True)
class WitnessAccessed:
    """The result of `AccessWitness`. After a `problem`, the write may or may not be stored."""

    witness: NodeId
    problem: str
    records: tuple[WitnessRecord, ...] = ()
    snapshot: WitnessSnapshot | None = None


@dataclass(frozen=True, slots=True)
class PeerWaived:
    """An administrator declares the only other voter dead (--continue-without)."""

    node: NodeId
    term: int  # the term in which this node checked the disks


@dataclass(frozen=True, slots=True)
class LeaveRecordsRead:
    records: tuple[LeaveRecord, ...]


# --- the failover agent ------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class ServicesObserved:
    """The agent's state has changed. It lists each failover's latest epoch on this host."""

    readiness: failover.Readiness
    statuses: tuple[failover.ServiceStatus, ...]
    unfit: tuple[failover.Unfitness, ...] = ()
    memory_mib: int = 0  # for the guests of all failovers together; 0 if it is unknown


Event = (
    PeerUp
    | PeerDown
    | Received
    | Tick
    | ClusteripsChanged
    | KeysRevoked
    | LimitsChanged
    | CarrierChanged
    | SelfChecked
    | SitesFound
    | SharedDisksFound
    | LeaveRecordsRead
    | SlotRead
    | TimingChanged
    | HazardsChanged
    | ChangeRequested
    | DryRunRequested
    | FenceAcked
    | ShutdownRequested
    | RestartRequested
    | PersistFailed
    | PersistRecovered
    | SuperblocksWritten
    | NoncesWritten
    | Erased
    | Prepared
    | Applied
    | StoppedUncleanly
    | ArrayLeft
    | ArrayInUse
    | RangeSuspended
    | MemberStatesSampled
    | SyncReached
    | SyncStopped
    | BitsSet
    | SlotZeroed
    | Probed
    | MemberFailed
    | BadSectors
    | Fenced
    | FencePending
    | WitnessConfigured
    | WitnessAccessed
    | PeerWaived
    | FenceStarted
    | AdoptedElsewhere
    | MembersOverwritten
    | WritesCounted
    | Preempted
    | ServicesObserved
)
