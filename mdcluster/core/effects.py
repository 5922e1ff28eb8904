"""Everything the core may ask its shell to do.

The contract: effects are carried out in order, in one lane. What stands behind a Persist
waits until that is durable (persist before send). Exempt, at once, are urgent sends
(heartbeats, vote requests: they promise nothing durable), SetTimer, OpenGate, ShutGate,
AllowFeeding and AllowReads.
Effects that take time (driver, fencing) are started in order and complete by an event of
their own. Those of one array run one after the other, but for two that only start in that
order: a HoldRange drains writes that may need the next Apply, a LimitSync copies for long.
A Send to the node itself comes back as Received after the lane has come to it.
"""

from dataclasses import dataclass

from mdcluster.core.messages import Message
from mdcluster.core.model import (
    ZERO,
    AdoptArray,
    ArrayId,
    Claim,
    DeviceId,
    Entry,
    LeaveRecord,
    Life,
    NewMember,
    NodeId,
    Plan,
    Promise,
    Stamp,
    SyncKind,
)
from mdcluster.core.quorum.records import Snapshot, WitnessRecord

NEVER = -1
ALWAYS = 1 << 62
"""As times of a clock in milliseconds."""

# --- messages, memory, time --------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Send:
    to: NodeId
    message: Message
    urgent: bool = False


@dataclass(frozen=True, slots=True)
class PersistPromise:
    promise: Promise


@dataclass(frozen=True, slots=True)
class PersistEntry:
    entry: Entry
    projected: Stamp


@dataclass(frozen=True, slots=True)
class AccessWitness:
    """Durably write this node's record and snapshot, if given; then read all records and, with
    `fetch`, the snapshot of the highest term. Waits for no Persist. Ends in WitnessAccessed."""

    witness: NodeId
    record: WitnessRecord | None
    snapshot: Snapshot | None
    fetch: bool


@dataclass(frozen=True, slots=True)
class SetTimer:
    """Wake the core by Tick at this time (replaces the earlier one)."""

    at_ms: int


# --- the gate, the watchdog ----------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class OpenGate:
    """Open, or keep open, for this term until this time of this node's clock."""

    term: int
    until_ms: int


@dataclass(frozen=True, slots=True)
class ShutGate:
    pass


@dataclass(frozen=True, slots=True)
class ExtendWatchdog:
    """The watchdog may get this timeout, if it may be fed now."""

    timeout_ms: int


@dataclass(frozen=True, slots=True)
class AllowFeeding:
    """The watchdog of this host may be fed until this time of its clock (ALWAYS: for good)."""

    until_ms: int


@dataclass(frozen=True, slots=True)
class AllowReads:
    """A spectator may serve reads from this array until this time of its clock; 0: block them.

    It takes effect before any later Apply, also of an array that does not run yet.
    """

    array: ArrayId
    until_ms: int


# --- members, through the gate (writer only) ----------------------------------------------


@dataclass(frozen=True, slots=True)
class WriteSuperblocks:
    """Ring record first, then the superblocks of all writable members -> SuperblocksWritten.

    A member in sync, or recovered in part, whose newest record is older than `projected` is an
    old copy: it is not written, or it would pass for the real one from then on, but reported as
    failed. `rules/old_copies.py` has the exception for a forced start.
    A released array's superblocks are plain ones, without the guard bit; its area goes. One
    that is plain already is left alone and counts as written: it is not ours any more.

    late_writes: a former writer may still write. A disk that it has claimed is then not written,
    and fails with Code.BUSY. A member that someone else has overwritten fails with Code.INVALID.
    """

    entry: Entry
    projected: Stamp = ZERO
    late_writes: bool = False


@dataclass(frozen=True, slots=True)
class WriteNonces:
    """Check that the devices are free and large enough, write nonces -> NoncesWritten.

    adopt: they are to be, unchanged, the members of a plain array that this change describes.
    """

    op: int
    array: ArrayId
    members: tuple[NewMember, ...]
    force: bool
    adopt: AdoptArray | None = None


@dataclass(frozen=True, slots=True)
class DropNonces:
    """Abandoned: put back what stood where the nonces were written."""

    op: int


@dataclass(frozen=True, slots=True)
class EraseSuperblock:
    """Take what md and a cluster left off a device, unless somebody takes it now -> Erased.

    force: although it is another cluster's.
    """

    op: int
    array: ArrayId
    device: DeviceId
    path: str
    force: bool


# --- the md driver -----------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class PrepareDevices:
    """Open and prove devices, or make ready to stop, or to be read-only -> Prepared.

    No claims and neither of these: whether the array can take another shape.
    """

    op: int
    array: ArrayId
    claims: tuple[Claim, ...]
    stopping: bool
    readonly: bool = False
    named: bool = False
    check_unused: bool = False  # only report whether the array is in use
    size_sectors: int = 0  # of that shape: each member must have room for it on this node


@dataclass(frozen=True, slots=True)
class ForgetPrepared:
    op: int


@dataclass(frozen=True, slots=True)
class Apply:
    """Bring the local md to this state: start, stop, fail, add, remove ... -> Applied.

    Runs the array if this life is among its running ones, stops it otherwise. Only stops
    the use of a failed member; held writes stay held until Unblock and Activate.
    """

    entry: Entry


@dataclass(frozen=True, slots=True)
class LeaveArray:
    """Stop the array here -> ArrayLeft.

    With force open or not, held writes fail with an I/O error; without it -> ArrayKept, and
    nothing is changed, while it is in use.
    """

    array: ArrayId
    force: bool = True


@dataclass(frozen=True, slots=True)
class Unblock:
    """-blocked on these committed-faulty members."""

    array: ArrayId
    devices: tuple[DeviceId, ...]


@dataclass(frozen=True, slots=True)
class SampleStates:
    """Read all member states again -> Sampled."""

    array: ArrayId


@dataclass(frozen=True, slots=True)
class Activate:
    """`active`: one bit that releases every held write of the array."""

    array: ArrayId


@dataclass(frozen=True, slots=True)
class HoldRange:
    """Hold writes in exactly [lo, hi) (nothing if lo == hi), drain -> Held."""

    array: ArrayId
    lo_sectors: int
    hi_sectors: int


@dataclass(frozen=True, slots=True)
class Hasten:
    """While a state is applied: its failed members are not waited for any more.

    A device that hangs may keep what is in flight to it for minutes. All other nodes are ending
    their use of it, too. free: they have ended it, and writes that these members refused, for which
    a move of a hold or the end of a sync may wait, go on.
    """

    array: ArrayId
    failed: tuple[DeviceId, ...]
    free: bool


@dataclass(frozen=True, slots=True)
class HoldAll:
    """This node lost touch (or found it again): hold all writes of all arrays, or not."""

    on: bool


@dataclass(frozen=True, slots=True)
class PinReads:
    """Serve reads from the first in-sync member only (resync_start = 0), or balance.

    avoid: members that balanced reads use only if no other has the data.
    """

    array: ArrayId
    on: bool
    avoid: tuple[DeviceId, ...] = ()


@dataclass(frozen=True, slots=True)
class ProbeMember:
    op: int
    array: ArrayId
    device: DeviceId


@dataclass(frozen=True, slots=True)
class SetBits:
    """Set the bits of [lo, hi) in the own slot, durable -> BitsSet."""

    array: ArrayId
    serial: int
    lo_sectors: int
    hi_sectors: int


@dataclass(frozen=True, slots=True)
class MergeBits:
    """Read these slots as the union over in-sync members, set them in the own slot -> BitsSet."""

    array: ArrayId
    serial: int
    slots: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class ZeroSlot:
    """-> SlotZeroed."""

    array: ArrayId
    life: Life
    index: int


@dataclass(frozen=True, slots=True)
class StartSync:
    """Begin to copy at `position`; stands still until LimitSync allows more."""

    array: ArrayId
    serial: int
    kind: SyncKind
    position_sectors: int


@dataclass(frozen=True, slots=True)
class LimitSync:
    """Copy up to here (sync_max) -> SyncReached when copied and flushed.

    lead: unless 0, copying may go on up to there, also after the answer. The next LimitSync ends
    there, or a StopSync follows.
    """

    array: ArrayId
    serial: int
    hi_sectors: int
    lead_sectors: int = 0


@dataclass(frozen=True, slots=True)
class StopSync:
    """frozen -> SyncStopped, after the last write of the copying has returned."""

    array: ArrayId
    serial: int


# --- the rest ----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Fence:
    """-> Fenced or FenceWaits, with the same heard_ms.

    name: the node's line of clusterips. heard_ms: since when, on this node's clock, it has had
    no request of that life that it could grant. succeeded_ms: when it first saw the node live
    another life, or NEVER. closed: its daemon has ended, while its host went on.
    delay_ms: the rest of the fence delay; until it is 0, providers may only observe the host.
    deferred: it is fenced already, except from members that were unreachable then.
    restart_ms: the window of the restart that it has announced, or 0.
    """

    life: Life
    name: str
    heard_ms: int
    succeeded_ms: int
    closed: bool = False
    delay_ms: int = 0
    deferred: bool = False
    restart_ms: int = 0


@dataclass(frozen=True, slots=True)
class Answer:
    """To the local client: 'done', 'refused' or 'waiting' (more will follow), and why.

    plan: what came of a dry run.
    """

    proposal: str
    state: str
    text: str
    plan: Plan | None = None


@dataclass(frozen=True, slots=True)
class Stopped:
    """All that ShutdownAsked asked for is done: the process may end.

    running: arrays in use, which md runs on without this process; nothing is copied in them.
    left: to be stored in the journal, and then on the members, once no write is under way.
    """

    running: tuple[ArrayId, ...] = ()
    left: tuple[LeaveRecord, ...] = ()


@dataclass(frozen=True, slots=True)
class ReadLeaveRecords:
    """Look on the members of the arrays that list this life. Answer: LeaveRecordsRead."""

    life: Life


@dataclass(frozen=True, slots=True)
class Notify:
    """An observation for logs, metrics, the event stream; nothing depends on it.

    kind: writer_changed, node_up, node_suspect, node_down, node_fenced, array_started,
    array_stopped, member_failed, member_added, sync_started, sync_moved, sync_finished,
    committed, waiting, refused ...; facts: names and values, in order.
    """

    kind: str
    facts: tuple[tuple[str, str | int], ...]


Effect = (
    Send
    | PersistPromise
    | PersistEntry
    | AccessWitness
    | ReadLeaveRecords
    | SetTimer
    | OpenGate
    | ShutGate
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
    | Unblock
    | SampleStates
    | Activate
    | HoldRange
    | Hasten
    | HoldAll
    | PinReads
    | ProbeMember
    | SetBits
    | MergeBits
    | ZeroSlot
    | StartSync
    | LimitSync
    | StopSync
    | Fence
    | Answer
    | Stopped
    | Notify
)
