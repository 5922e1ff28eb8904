"""Everything that can happen to a node. Time comes beside the event, never inside it."""

from dataclasses import dataclass

from mdcluster.core.features import LEVEL
from mdcluster.core.messages import Message
from mdcluster.core.model import (
    ArrayId,
    Change,
    DeviceId,
    Doubt,
    LeaveRecord,
    Life,
    NodeId,
    Stamp,
    SyncLimits,
    Witness,
)
from mdcluster.core.quorum.records import Snapshot, WitnessRecord
from mdcluster.core.ranges import Ranges
from mdcluster.core.timing import Timing


@dataclass(frozen=True, slots=True)
class Line:
    """One line of clusterips, as far as the core cares."""

    name: str
    spectator: bool
    priority: int
    site: str = ""
    preferred: bool = False  # its site is


# --- the mesh ----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class PeerUp:
    """start: which start of its daemon this is. The same life with another one was restarted."""

    life: Life
    name: str
    start: int = 0
    level: int = LEVEL  # the highest feature level that it supports


@dataclass(frozen=True, slots=True)
class PeerDown:
    node: NodeId


@dataclass(frozen=True, slots=True)
class Received:
    """A message of a peer; also the node's own, which comes back once what it says is durable."""

    sender: Life
    message: Message


# --- time, files, people -----------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Tick:
    """The time asked for by the latest SetTimer has come (early or late is fine)."""


@dataclass(frozen=True, slots=True)
class LinesChanged:
    """clusterips was read again."""

    lines: tuple[Line, ...]
    digest: str


@dataclass(frozen=True, slots=True)
class KeysRevoked:
    """The names of all nodes whose keys this node no longer accepts."""

    names: frozenset[str]


@dataclass(frozen=True, slots=True)
class TimingChanged:
    """The timings in this node's settings file were read again."""

    timing: Timing


@dataclass(frozen=True, slots=True)
class LimitsChanged:
    """How fast arrays may be resynced by this node was read again."""

    limits: SyncLimits


@dataclass(frozen=True, slots=True)
class SitesFound:
    """The members that this node has found, each with the site that its settings give it."""

    sites: tuple[tuple[DeviceId, str], ...]


@dataclass(frozen=True, slots=True)
class Asked:
    """A client of this node's control socket proposes a change (same id: a retry)."""

    proposal: str
    change: Change
    force: bool = False


@dataclass(frozen=True, slots=True)
class Wondered:
    """A client asks what these changes of one entry would do; none of them is made."""

    proposal: str
    changes: tuple[Change, ...]
    force: bool = False


@dataclass(frozen=True, slots=True)
class FenceAcked:
    """An administrator vouches that this node is dead and nothing of it can still land."""

    node: NodeId


@dataclass(frozen=True, slots=True)
class ShutdownAsked:
    """The daemon is to stop in order: hand over, stop arrays, say goodbye."""


@dataclass(frozen=True, slots=True)
class RestartAsked:
    """ShutdownAsked follows. Another daemon will be started, and may take so long."""

    window_ms: int


@dataclass(frozen=True, slots=True)
class PersistFailed:
    """The state directory refuses: nothing after it in the lane has been sent."""

    why: str


@dataclass(frozen=True, slots=True)
class PersistRecovered:
    """What was held up by PersistFailed has been stored after all."""


# --- completions of effects --------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class SuperblocksWritten:
    """refused: why this node writes to none, whatever the member; a shut gate leaves all empty."""

    array: ArrayId
    stamp: Stamp
    written: tuple[DeviceId, ...]
    failed: tuple[tuple[DeviceId, str], ...]
    refused: str = ""


@dataclass(frozen=True, slots=True)
class NoncesWritten:
    """problem: why the devices cannot be taken ('' if all nonces were written)."""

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
    found: tuple[tuple[DeviceId, Stamp], ...]
    missing: tuple[tuple[DeviceId, str], ...]


@dataclass(frozen=True, slots=True)
class Applied:
    """member_lost: the problem is that md has dropped a member here which the entry relies on."""

    key: str
    stamp: Stamp
    problem: str
    member_lost: bool = False
    block_bytes: int = 0  # the array's logical block size on this node; 0 if it does not run


@dataclass(frozen=True, slots=True)
class StoppedUncleanly:
    """A prepared stop found that the members may differ. The array stays down until it is left."""

    array: ArrayId


@dataclass(frozen=True, slots=True)
class ArrayLeft:
    """The array is stopped here. clean: every write was finished on every member."""

    array: ArrayId
    clean: bool


@dataclass(frozen=True, slots=True)
class ArrayKept:
    """It was to be stopped without force, but is in use (why says by whom): it runs on."""

    array: ArrayId
    why: str


@dataclass(frozen=True, slots=True)
class Held:
    """The range is held and in-flight writes have drained.

    clean: no member is blocked or has unacknowledged errors, no raid thread at work, not
    write-pending. Only then may the core confirm the hold. hung: md will not come back from it
    (nor from much else) before this host is restarted: the node counts as dead from now on.
    """

    array: ArrayId
    lo_sectors: int
    hi_sectors: int
    clean: bool
    problem: str
    hung: bool = False
    write_count: int | None = None  # see MdDriver.write_count


@dataclass(frozen=True, slots=True)
class Sampled:
    """One sample of all member states: is anything still held by a failure?"""

    array: ArrayId
    clean: bool
    what: str


@dataclass(frozen=True, slots=True)
class SyncReached:
    """Copied and flushed on every target up to `position`; the copying thread sleeps there.

    planned/copied: sectors of this step, as counted. next_dirty: where the next sector to
    copy lies (the end of the array if none): the clean range before it needs no window.
    mismatched: what a check or a repair found different in this step; a check copies nothing,
    its sectors count as copied once they were compared.
    """

    array: ArrayId
    serial: int
    position_sectors: int
    planned_sectors: int
    copied_sectors: int
    next_dirty_sectors: int
    problem: str
    mismatched_sectors: int = 0
    write_count: int | None = None  # see MdDriver.write_count
    unreadable: Ranges = ()  # see SyncStep


@dataclass(frozen=True, slots=True)
class BadSectors:
    """A member could not read these sectors of the array, or unreadable ones were rewritten."""

    array: ArrayId
    ranges: Ranges
    device: DeviceId | None = None  # which md has failed for them


@dataclass(frozen=True, slots=True)
class SyncStopped:
    array: ArrayId
    serial: int


@dataclass(frozen=True, slots=True)
class BitsSet:
    """Durable in the own slot: a range that was set, or the bits of other slots."""

    array: ArrayId
    serial: int
    next_dirty_sectors: int
    problem: str


@dataclass(frozen=True, slots=True)
class SlotZeroed:
    array: ArrayId
    life: Life
    problem: str


@dataclass(frozen=True, slots=True)
class Probed:
    op: int
    problem: str


@dataclass(frozen=True, slots=True)
class MemberFailed:
    """md reports a failed write (held until released) or a failed read of a member.

    doubt: what is to be thought of its contents.
    """

    array: ArrayId
    device: DeviceId
    why: str
    doubt: Doubt = Doubt.NONE


@dataclass(frozen=True, slots=True)
class Fenced:
    """Stopped for certain, and nothing that life sent can still land.

    heard_ms: that of the Fence; what is confirmed is void if the life was heard since.
    """

    life: Life
    how: str
    heard_ms: int
    deferred: bool = False  # as in the Fence


@dataclass(frozen=True, slots=True)
class FenceWaits:
    """No provider could fence it yet; the text says what each waits for."""

    life: Life
    why: str
    heard_ms: int
    retry_ms: int = 0  # when a provider's wait ends; 0: unknown
    stopped: bool = False  # the host is off or reset, but its last writes may still land
    unreachable: tuple[DeviceId, ...] = ()  # members on which preemption met a path error
    locked_out: tuple[DeviceId, ...] = ()  # members on which it is preempted
    host_up: bool = False  # with `unreachable`: its kernel answers on the cluster network


@dataclass(frozen=True, slots=True)
class FenceStarted:
    """A provider acts on the host and cannot be called back. Fenced or FenceWaits follows."""

    life: Life
    what: str


@dataclass(frozen=True, slots=True)
class ArrayAdopted:
    """Another cluster has adopted a member that this array has not failed."""

    array: ArrayId
    why: str


@dataclass(frozen=True, slots=True)
class MembersOverwritten:
    """All members of a running array that someone else has written to, each with the evidence."""

    array: ArrayId
    members: tuple[tuple[DeviceId, str], ...]


@dataclass(frozen=True, slots=True)
class Preempted:
    """A reservation locks this host out of a member: its I/O errors say nothing of members."""

    path: str


# --- quorum ------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class WitnessConfigured:
    """The witness that this node's settings lead to. problem: why it cannot be identified."""

    witness: Witness | None
    problem: str = ""


@dataclass(frozen=True, slots=True)
class WitnessAccessed:
    """With a problem, the write may or may not have been stored."""

    witness: NodeId
    problem: str
    records: tuple[WitnessRecord, ...] = ()
    snapshot: Snapshot | None = None


@dataclass(frozen=True, slots=True)
class PeerWaived:
    """--continue-without: the other of two voters is dead. term: when the members were checked."""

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
    | LinesChanged
    | KeysRevoked
    | LimitsChanged
    | SitesFound
    | LeaveRecordsRead
    | TimingChanged
    | Asked
    | Wondered
    | FenceAcked
    | ShutdownAsked
    | RestartAsked
    | PersistFailed
    | PersistRecovered
    | SuperblocksWritten
    | NoncesWritten
    | Erased
    | Prepared
    | Applied
    | StoppedUncleanly
    | ArrayLeft
    | ArrayKept
    | Held
    | Sampled
    | SyncReached
    | SyncStopped
    | BitsSet
    | SlotZeroed
    | Probed
    | MemberFailed
    | BadSectors
    | Fenced
    | FenceWaits
    | WitnessConfigured
    | WitnessAccessed
    | PeerWaived
    | FenceStarted
    | ArrayAdopted
    | MembersOverwritten
    | Preempted
)
