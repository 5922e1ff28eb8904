"""Events: the inputs of the core. The current time is passed to `Node.step` separately."""

from dataclasses import dataclass

from mdcluster.core.messages import Message
from mdcluster.core.model.array import LeaveRecord, SyncLimits
from mdcluster.core.model.changes import Change, FailureKind
from mdcluster.core.model.cluster import Witness
from mdcluster.core.model.features import LEVEL
from mdcluster.core.model.ids import ArrayId, CommitVersion, DeviceId, Incarnation, NodeId
from mdcluster.core.model.ranges import Ranges
from mdcluster.core.model.witness import WitnessRecord, WitnessSnapshot
from mdcluster.core.timing import Timing


@dataclass(frozen=True, slots=True)
class NodeSpec:
    """A node's line in clusterips, reduced to the fields that the core needs."""

    name: str
    spectator: bool
    priority: int
    site: str = ""
    preferred: bool = False  # the node is at the preferred site


# --- connections and messages ------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class PeerUp:
    """A peer has connected. `start_number` rises with each start of the peer's daemon."""

    incarnation: Incarnation
    name: str
    start_number: int = 0
    level: int = LEVEL  # the highest feature level that the peer supports


@dataclass(frozen=True, slots=True)
class PeerDown:
    node: NodeId


@dataclass(frozen=True, slots=True)
class Received:
    """A message has arrived. A node's message to itself arrives once earlier state is durable."""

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
    """The names of all nodes whose keys this node no longer accepts."""

    names: frozenset[str]


@dataclass(frozen=True, slots=True)
class TimingChanged:
    timing: Timing


@dataclass(frozen=True, slots=True)
class LimitsChanged:
    limits: SyncLimits


@dataclass(frozen=True, slots=True)
class SitesFound:
    """The members that this node has found, each with its configured site (data centre)."""

    sites: tuple[tuple[DeviceId, str], ...]


@dataclass(frozen=True, slots=True)
class ChangeRequested:
    """A local client proposes a change. A repeated `proposal` ID is a retry."""

    proposal: str
    change: Change
    force: bool = False


@dataclass(frozen=True, slots=True)
class DryRunRequested:
    """A local client requests a dry run of these changes, which all concern the same entry."""

    proposal: str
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
    """The daemon will restart, which may take `window_ms`. A `ShutdownRequested` follows."""

    window_ms: int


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
    """The result of `WriteSuperblocks`.

    `refused` says why no write was attempted. If the write gate was closed, `written`, `failed`
    and `refused` are all empty.
    """

    array: ArrayId
    version: CommitVersion
    written: tuple[DeviceId, ...]
    failed: tuple[tuple[DeviceId, str], ...]
    refused: str = ""


@dataclass(frozen=True, slots=True)
class NoncesWritten:
    """The result of `WriteNonces`. `problem` says why the devices cannot be used, or is ''."""

    op: int
    problem: str
    nonces: tuple[tuple[DeviceId, bytes], ...]


@dataclass(frozen=True, slots=True)
class Erased:
    op: int
    problem: str


@dataclass(frozen=True, slots=True)
class Prepared:
    op: int
    problem: str
    found: tuple[tuple[DeviceId, CommitVersion], ...]
    missing: tuple[tuple[DeviceId, str], ...]


@dataclass(frozen=True, slots=True)
class Applied:
    """The result of `Apply`. `member_lost` means that md has dropped a member still in use."""

    key: str
    version: CommitVersion
    problem: str
    member_lost: bool = False
    block_bytes: int = 0  # the array's logical block size on this node; 0 if it is not running


@dataclass(frozen=True, slots=True)
class StoppedUncleanly:
    """While preparing to stop, the driver found that members may differ. The node must leave."""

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
    clean: bool
    problem: str
    hung: bool = False
    write_count: int | None = None  # application writes so far on this node; None if unknown


@dataclass(frozen=True, slots=True)
class MemberStatesSampled:
    """The result of `SampleMemberStates`. `clean` means that no member failure blocks writes."""

    array: ArrayId
    clean: bool
    what: str


@dataclass(frozen=True, slots=True)
class SyncReached:
    """The sync has copied and flushed everything below `position_sectors`.

    The sector counts cover only the latest `LimitSync`. A check counts compared sectors as copied.
    `next_dirty_sectors` is the next position that needs copying, or the end of the array. The clean
    range before that position needs no window.
    """

    array: ArrayId
    serial: int
    position_sectors: int
    planned_sectors: int
    copied_sectors: int
    next_dirty_sectors: int
    problem: str
    mismatched_sectors: int = 0
    write_count: int | None = None  # application writes so far on this node; None if unknown
    unreadable: Ranges = ()  # array sectors that no in-sync member could supply


@dataclass(frozen=True, slots=True)
class BadSectors:
    """A member could not read these array sectors, or unreadable sectors were rewritten."""

    array: ArrayId
    ranges: Ranges
    device: DeviceId | None = None  # the member that md has failed because of these sectors


@dataclass(frozen=True, slots=True)
class SyncStopped:
    array: ArrayId
    serial: int


@dataclass(frozen=True, slots=True)
class BitsSet:
    """The result of `SetBits` or `MergeBits`. Without a `problem`, the bits are durable."""

    array: ArrayId
    serial: int
    next_dirty_sectors: int
    problem: str


@dataclass(frozen=True, slots=True)
class SlotZeroed:
    array: ArrayId
    incarnation: Incarnation
    problem: str


@dataclass(frozen=True, slots=True)
class Probed:
    op: int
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
    """The incarnation has certainly stopped, and none of its writes can still land.

    `last_request_ms` is copied from `Fence`. The result is void if the node has been heard since.
    """

    incarnation: Incarnation
    how: str
    last_request_ms: int
    deferred: bool = False  # this completes the fence on members that were unreachable at first


@dataclass(frozen=True, slots=True)
class FencePending:
    """The incarnation is not fenced yet. `why` says what each fencing method is waiting for."""

    incarnation: Incarnation
    why: str
    last_request_ms: int
    retry_ms: int = 0  # the time until a fencing method's wait ends; 0 if unknown
    stopped: bool = False  # the host is off or reset, but its last writes may still land
    unreachable: tuple[DeviceId, ...] = ()  # members on which preemption met a path error
    locked_out: tuple[DeviceId, ...] = ()  # members on which the node's key is preempted
    host_up: bool = False  # the host's kernel answers on the network; set only with `unreachable`


@dataclass(frozen=True, slots=True)
class FenceStarted:
    """An irrevocable action to fence the host has begun. `Fenced` or `FencePending` follows."""

    incarnation: Incarnation
    what: str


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
    """An administrator declares the only other voter dead, after checking the disks in `term`."""

    node: NodeId
    term: int


@dataclass(frozen=True, slots=True)
class LeaveRecordsRead:
    records: tuple[LeaveRecord, ...]


Event = (
    PeerUp
    | PeerDown
    | Received
    | Tick
    | ClusteripsChanged
    | KeysRevoked
    | LimitsChanged
    | SitesFound
    | LeaveRecordsRead
    | TimingChanged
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
    | Preempted
)
