"""Effects: the actions that the core asks the runtime to perform.

* Effects run in order, from one queue. An effect behind a `PersistHardState` or `PersistEntry`
  waits until that record is durable, so a node never sends state that it could forget.
* `SetTimer`, `OpenWriteGate`, `CloseWriteGate`, `AllowFeeding`, `AllowReads`, urgent sends and
  refusals bypass the queue. Urgent messages, such as heartbeats, promise nothing durable.
* Slow effects (driver calls, fencing) start in order, and each ends with an event. The slow effects
  of one array run one at a time. The exceptions are `SetSuspendedRange`, which drains writes that
  may need the next `Apply`, and `LimitSync`, which copies for a long time.
* A `Send` to the node itself returns as `Received` when it reaches the head of the queue.
"""

from dataclasses import dataclass, field

from mdcluster.core.messages import Message
from mdcluster.core.model import failover
from mdcluster.core.model.array import ArrayState, BitmapSlot, LeaveRecord, RepairPolicy, SyncKind
from mdcluster.core.model.changes import AdoptArray, DeviceClaim, DryRunPlan, NewMember
from mdcluster.core.model.cluster import (
    ArrayEntry,
    Entry,
    HardState,
)
from mdcluster.core.model.hazards import Hazards
from mdcluster.core.model.ids import (
    ZERO_VERSION,
    ArrayId,
    CommitVersion,
    DeviceId,
    Incarnation,
    NodeId,
)
from mdcluster.core.model.reasons import Refusal, ReplyState
from mdcluster.core.model.witness import WitnessRecord, WitnessSnapshot

NEVER = -1
ALWAYS = 1 << 62
"""`NEVER` and `ALWAYS` are clock times in milliseconds, before and after any real time."""

# --- messages, persistence and timers ----------------------------------------------------


@dataclass(frozen=True, slots=True)
class Send:
    to: NodeId
    message: Message
    urgent: bool = False


@dataclass(frozen=True, slots=True)
class PersistHardState:
    hard_state: HardState


@dataclass(frozen=True, slots=True)
class PersistEntry:
    entry: Entry
    on_members: CommitVersion  # the version known to be on all members


@dataclass(frozen=True, slots=True)
class AccessWitness:
    """Write `record` and `snapshot` to the witness, if given, and then read all nodes' records.

    This effect does not wait for the journal, and ends with `WitnessAccessed`.
    """

    witness: NodeId
    record: WitnessRecord | None
    snapshot: WitnessSnapshot | None
    fetch: bool  # also read the snapshot of all entries that has the highest term


@dataclass(frozen=True, slots=True)
class SetTimer:
    """Deliver a `Tick` at this time. This replaces the previous timer."""

    at_ms: int


# --- the write gate, the watchdog and read leases ------------------------------------------


@dataclass(frozen=True, slots=True)
class OpenWriteGate:
    """Keep the write gate open for `term` until `until_ms` on this node's clock."""

    term: int
    until_ms: int


@dataclass(frozen=True, slots=True)
class CloseWriteGate:
    pass


@dataclass(frozen=True, slots=True)
class ExtendWatchdog:
    """Set the watchdog's timeout to `timeout_ms`, unless the `AllowFeeding` deadline has passed."""

    timeout_ms: int


@dataclass(frozen=True, slots=True)
class AllowFeeding:
    """Allow feeding this host's watchdog until `until_ms`. `ALWAYS` means without a limit."""

    until_ms: int


@dataclass(frozen=True, slots=True)
class AllowReads:
    """Let a spectator serve reads from the array until `until_ms`. 0 blocks reads.

    This takes effect before any later `Apply`, even if the array is not running yet.
    """

    array: ArrayId
    until_ms: int


# --- the writer's metadata writes, which pass the write gate ------------------------------


@dataclass(frozen=True, slots=True)
class WriteSuperblocks:
    """Write the commit to the commit ring, and then the superblock, on every non-faulty member.

    An in-sync or partly recovered member whose newest commit is older than `on_members` is
    outdated. It is reported as failed, since writing to it would make it look current
    (`rules/old_copies.py` has the exception for a forced start). A released array gets plain
    superblocks and loses its cluster area. A member that is already plain counts as written.

    `late_writes` means that a former writer may still write. A disk with that writer's nonce then
    fails with `Code.BUSY`. A member that someone else has overwritten fails with `Code.INVALID`.
    """

    entry: ArrayEntry
    on_members: CommitVersion = ZERO_VERSION  # the version known to be on all members
    late_writes: bool = False  # a former writer's metadata writes may still land


@dataclass(frozen=True, slots=True)
class WriteNonces:
    """Write a nonce to each device, if it is large enough and either free or part of `adopt`."""

    op: int  # the ID that pairs a request with its result
    array: ArrayId
    members: tuple[NewMember, ...]
    force: bool
    adopt: AdoptArray | None = None  # set if the devices are an existing array's members


@dataclass(frozen=True, slots=True)
class DropNonces:
    """Restore the data that the nonces of an abandoned round overwrote."""

    op: int  # the ID that pairs a request with its result


@dataclass(frozen=True, slots=True)
class EraseSuperblock:
    """Erase md's and mdcluster's metadata from a device that is in no array; report `Erased`."""

    op: int  # the ID that pairs a request with its result
    array: ArrayId
    device: DeviceId
    path: str
    force: bool  # erase even a device that belongs to another cluster
    absent: tuple[NodeId, ...] = ()  # a reservation stays if it locks out one of these voters


# --- the md driver -----------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class PrepareDevices:
    """Open and verify devices, or prepare to stop or go read-only. This ends with `Prepared`.

    With no devices in `claims` and no flag set, the driver only checks that it can do a `--grow`.
    """

    op: int  # the ID that pairs a request with its result
    array: ArrayId
    claims: tuple[DeviceClaim, ...]  # the devices to open and verify
    stopping: bool  # prepare to stop the array
    readonly: bool = False
    paths_are_local: bool = False  # the user typed the paths on this node
    check_unused: bool = False  # only report whether the array is in use
    size_sectors: int = 0  # for a reshape, the size that every member must have on this node


@dataclass(frozen=True, slots=True)
class ForgetPrepared:
    op: int  # the ID that pairs a request with its result


@dataclass(frozen=True, slots=True)
class Apply:
    """Bring the local md array to the entry's state. This ends with `Applied`.

    The array runs if the entry lists this incarnation as running, and stops otherwise. md stops
    using failed members, but blocked writes stay blocked until `UnblockMembers` and `ResumeWrites`.

    With `on_members`, the disks that md would open are checked first. If one is an old copy
    (`rules/copies/views.py`), nothing is done, and the result has `found_old_copy`.
    """

    entry: ArrayEntry
    on_members: CommitVersion = field(default=ZERO_VERSION, compare=False)


@dataclass(frozen=True, slots=True)
class LeaveArray:
    """Stop the array on this node. This ends with `ArrayLeft`.

    `force` stops it even if it is open, and blocked writes fail with an I/O error. Without `force`,
    an array in use keeps running unchanged, and the result is `ArrayInUse`.
    """

    array: ArrayId
    force: bool = True


@dataclass(frozen=True, slots=True)
class UnblockMembers:
    """Clear md's `blocked` flag on these members, whose failure is committed."""

    array: ArrayId
    devices: tuple[DeviceId, ...]


@dataclass(frozen=True, slots=True)
class SampleMemberStates:
    array: ArrayId


@dataclass(frozen=True, slots=True)
class ResumeWrites:
    """Set md's array state to `active`, which unblocks all waiting writes at once."""

    array: ArrayId


@dataclass(frozen=True, slots=True)
class SetSuspendedRange:
    """Suspend and drain writes in exactly this range, and then report `RangeSuspended`."""

    array: ArrayId
    lo_sectors: int
    hi_sectors: int  # the range may be empty


@dataclass(frozen=True, slots=True)
class FailEarly:
    """Stop waiting for I/O to these failed members, so that a running `Apply` can finish.

    A hung disk can delay requests for minutes, and all other nodes are dropping these members too.
    Once they have (`applied_everywhere`), writes that failed only on these members may complete. md
    may need that before it can move a suspended range or stop a sync.
    """

    array: ArrayId
    failed: tuple[DeviceId, ...]
    applied_everywhere: bool


@dataclass(frozen=True, slots=True)
class SuspendAllWrites:
    """Suspend all writes of all arrays when the node loses its I/O lease, or resume them."""

    on: bool
    spared: tuple[ArrayId, ...] = ()  # These keep writing, unless they are stopped and started.


@dataclass(frozen=True, slots=True)
class PinReads:
    """Read only from the first in-sync member (md's `resync_start` = 0), or balance reads again."""

    array: ArrayId
    on: bool
    avoid: tuple[DeviceId, ...] = ()  # balanced reads use these only if they have the only copy


@dataclass(frozen=True, slots=True)
class ProbeMember:
    op: int  # the ID that pairs a request with its result
    array: ArrayId
    device: DeviceId


@dataclass(frozen=True, slots=True)
class SetBits:
    """Durably set the bits of this range in this node's bitmap slot. This ends with `BitsSet`."""

    array: ArrayId
    serial: int  # the number of the sync operation
    lo_sectors: int
    hi_sectors: int


@dataclass(frozen=True, slots=True)
class MergeBits:
    """Copy the bits of these slots, from all in-sync members, into this node's bitmap slot."""

    array: ArrayId
    serial: int  # the number of the sync operation
    slots: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class ReadSlot:
    """Read a bitmap slot from every in-sync member. This ends with `SlotRead`."""

    term: int
    state: ArrayState
    slot: BitmapSlot

    @property
    def array(self) -> ArrayId:
        return self.state.uuid


@dataclass(frozen=True, slots=True)
class ZeroSlot:
    """Clear the bitmap slot of a dead incarnation. This ends with `SlotZeroed`."""

    array: ArrayId
    incarnation: Incarnation
    index: int


@dataclass(frozen=True, slots=True)
class StartSync:
    """Start a sync at `position_sectors`. Nothing is copied until `LimitSync` allows it."""

    array: ArrayId
    serial: int  # the number of the sync operation
    kind: SyncKind
    position_sectors: int
    repair: RepairPolicy | None = None  # set for a repair that does not simply keep the first copy


@dataclass(frozen=True, slots=True)
class LimitSync:
    """Copy up to `hi_sectors` (md's `sync_max`), flush, and report `SyncReached`.

    If `lead_sectors` is not 0, md may keep copying up to that position, even after the report.
    The next `LimitSync` must then end at that position, unless a `StopSync` follows.
    """

    array: ArrayId
    serial: int  # the number of the sync operation
    hi_sectors: int
    lead_sectors: int = 0  # if not 0, md may copy ahead to this position


@dataclass(frozen=True, slots=True)
class StopSync:
    """Freeze the sync, and report `SyncStopped` once its last write has returned."""

    array: ArrayId
    serial: int  # the number of the sync operation


# --- fencing, clients and shutdown -------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Fence:
    """Try the configured fencing methods on an incarnation; report `Fenced` or `FencePending`."""

    incarnation: Incarnation
    name: str  # the node's name in clusterips
    last_request_ms: int  # local time of the node's last I/O lease request that may be granted
    successor_seen_ms: int  # local time when its next incarnation was first seen, or `NEVER`
    daemon_exited: bool = False  # the node's daemon has exited, but its host kept running
    delay_ms: int = 0  # for this long, fencing methods may observe the node but not act on it
    deferred: bool = False  # only members that were unreachable remain to be fenced
    restart_ms: int = 0  # the duration of an announced daemon restart, or 0
    spared_ms: int = 0  # how much sooner than `watchdog_fence_ms` its watchdog has fenced it
    hazards: Hazards = ()  # of the node's host, as far as it has reported them


@dataclass(frozen=True, slots=True)
class ClientReply:
    proposal: str  # the proposal's ID
    state: ReplyState
    text: str  # the reason for `state`
    plan: DryRunPlan | None = None  # the result of a dry run
    refusal: Refusal | None = None

    @classmethod
    def refusing(cls, proposal: str, refusal: Refusal) -> ClientReply:
        return cls(proposal, ReplyState.REFUSED, str(refusal), refusal=refusal)

    @property
    def urgent(self) -> bool:
        """Whether the reply bypasses the effect queue. The core has forgotten a refused proposal,
        so a delayed refusal could reach a client whose retry is then committed."""
        return self.state == ReplyState.REFUSED


@dataclass(frozen=True, slots=True)
class ShutdownComplete:
    """Report that the shutdown is complete, so the process may exit.

    The arrays in `running` are in use, so md keeps running them, without a sync. Once no write is
    in flight, the runtime stores `leave_records` in the journal and then on the members.
    """

    running: tuple[ArrayId, ...] = ()
    leave_records: tuple[LeaveRecord, ...] = ()


@dataclass(frozen=True, slots=True)
class ReadLeaveRecords:
    """Read from the members whether `incarnation` stopped its arrays before its daemon exited."""

    incarnation: Incarnation
    earlier_states: tuple[ArrayState, ...] = ()  # before departures that it has not answered


@dataclass(frozen=True, slots=True)
class Notify:
    """An observation for logs, metrics and the event stream. No decision depends on it."""

    kind: str  # the event's name, such as 'writer_changed'
    facts: tuple[tuple[str, str | int], ...]  # ordered (name, value) pairs


# --- the failover agent ------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class ControlServices:
    """Pass an order to the agent, even if the agent is restarting. It is emitted once.

    The agent must answer `STOP` and `ABORT` with `DOWN`, even for an epoch that it never started.
    """

    order: failover.Order


@dataclass(frozen=True, slots=True)
class AllowServices:
    """Set the service lease, which may also shorten it. It must not wait for the journal.

    From `until_ms`, even without a daemon, the agent starts nothing, drops the addresses and
    freezes the units. It undoes that when the lease is renewed.
    """

    until_ms: int


@dataclass(frozen=True, slots=True)
class RebootHost:
    """Reboot this host, whatever hangs."""

    why: str


Effect = (
    Send
    | PersistHardState
    | PersistEntry
    | AccessWitness
    | ReadLeaveRecords
    | SetTimer
    | OpenWriteGate
    | CloseWriteGate
    | AllowFeeding
    | ExtendWatchdog
    | AllowReads
    | WriteSuperblocks
    | WriteNonces
    | DropNonces
    | EraseSuperblock
    | PrepareDevices
    | ForgetPrepared
    | Apply
    | LeaveArray
    | UnblockMembers
    | SampleMemberStates
    | ResumeWrites
    | SetSuspendedRange
    | FailEarly
    | SuspendAllWrites
    | PinReads
    | ProbeMember
    | SetBits
    | MergeBits
    | ZeroSlot
    | ReadSlot
    | StartSync
    | LimitSync
    | StopSync
    | Fence
    | ClientReply
    | ShutdownComplete
    | Notify
    | ControlServices
    | AllowServices
    | RebootHost
)
