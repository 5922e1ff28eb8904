"""The changes that can be proposed, and the result of a dry run.

Messages store these fields by position, so field order is part of the protocol.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import ClassVar

from mdcluster.core.model import failover
from mdcluster.core.model.array import ArrayState, Mismatch, SyncKind
from mdcluster.core.model.cluster import ClusterState, Restart, Witness
from mdcluster.core.model.features import added
from mdcluster.core.model.hazards import Hazards
from mdcluster.core.model.ids import (
    ZERO_VERSION,
    ArrayId,
    CommitVersion,
    DeviceId,
    Incarnation,
    NodeId,
    Text,
    TimingValues,
)
from mdcluster.core.model.ranges import Ranges


@dataclass(frozen=True, slots=True)
class NewMember:
    """A device that is to become a member. `device` is its new UUID, and `path` is the user's."""

    device: DeviceId
    path: str
    data_offset_sectors: int
    data_size_sectors: int
    role: int = -1  # -1 means a spare
    site: str = added("", since=5)
    write_mostly: bool = added(False, since=5)
    protected_cache: bool = added(False, since=10)


@dataclass(frozen=True, slots=True)
class CreateArray:
    array: ArrayId
    name: str
    level: int
    layout: int
    chunk_sectors: int
    raid_disks: int
    size_sectors: int
    bitmap_chunk_sectors: int
    members: tuple[NewMember, ...]
    assume_clean: bool
    now_s: int
    set_name: str = ""
    bitmap: bool = added(True)
    owner: NodeId | None = added(None, since=4)  # if set, the array runs exclusively on this node
    slot_count: int = added(64, since=5)  # fewer than 64 if the data offset leaves too little room
    unreadable: Ranges = added((), since=6)  # sectors that an earlier array left poisoned


@dataclass(frozen=True, slots=True)
class AdoptArray:
    """Convert a plain md array to a cluster array, as its superblocks describe it (--adopt).

    `paths` has the user's path for each of `state.members`, in order. `events` is the members'
    highest event count, which the array's commit versions must exceed. If `state` is stopped, it
    describes the split-brain half of an existing array, and replaces that array (`rules/forks.py`).
    """

    array: ArrayId
    state: ArrayState
    paths: tuple[str, ...]
    events: int  # the members' highest md event count
    # Older releases would lose the bitmaps of an md-cluster array.
    clustered: bool = added(False)  # the array was made by the kernel's md-cluster

    @property
    def members(self) -> tuple[NewMember, ...]:
        pairs = zip(self.state.members, self.paths, strict=True)
        return tuple(
            NewMember(
                *(m.device, path, m.data_offset_sectors, m.data_size_sectors, m.role),
                protected_cache=m.protected_cache,
            )
            for m, path in pairs
        )


@dataclass(frozen=True, slots=True)
class ReleaseArray:
    """Stop the array on all nodes, convert it to plain md, and then forget it (--release)."""

    array: ArrayId


@dataclass(frozen=True, slots=True)
class RenameArray:
    """Give a stopped array another name (--assemble --update=name)."""

    SINCE: ClassVar[int] = 10
    array: ArrayId
    name: str
    set_name: str = ""  # as in `ArrayState`


@dataclass(frozen=True, slots=True)
class StartArray:
    """Mark the array as started (--assemble). Each live node then runs it as soon as it can."""

    array: ArrayId
    force: bool = False
    run: bool = False  # start even if the array would be degraded
    readonly: bool = False
    omit: tuple[DeviceId, ...] = added(())  # unlisted by the user, so treated as missing
    node: NodeId | None = added(None)  # the only node to start on; None means all nodes
    exclusive: bool = added(False, since=4)  # refuse the change unless the array is exclusive
    migrate: bool = added(False, since=4)  # let an exclusive array run on two nodes, to move a VM
    # After waiting `degraded_wait_ms` for missing members, start the array degraded.
    run_after_wait: bool = added(False, since=5, optional=True)
    sync_only: bool = added(False, since=5)  # the writer starts the array only to sync it
    spread: bool = added(False, since=10)  # like `migrate`, for any number of a failover's holders


@dataclass(frozen=True, slots=True)
class StopArray:
    array: ArrayId
    node: NodeId | None = added(None)  # the only node to stop on; None means all nodes


@dataclass(frozen=True, slots=True)
class SetExclusive:
    """Restrict the array to one node at a time, starting with `node`, or make it shared again."""

    SINCE: ClassVar[int] = 4
    array: ArrayId
    on: bool
    node: NodeId


class FailureKind(StrEnum):
    """How a member failed on this node. If only this node is affected, it may stop the array."""

    NONE = ""
    MISSED_WRITES = "missed"
    """md set the member faulty by itself, and may have acknowledged writes that the disk lacks."""
    REWRITTEN = "rewritten"
    """md copied data to the member without passing the write gate, so it needs a full recovery."""
    UNREACHABLE = "unreachable"
    """The error gate has paused I/O. If the member has the only copy, the node waits for it."""
    REFUSED = "refused"
    """The member answers, but rejected an I/O request. With no other copy, the request fails."""


@dataclass(frozen=True, slots=True)
class SetReadonly:
    """Forbid or allow application writes to the array on all nodes (--readonly, --readwrite)."""

    array: ArrayId
    on: bool


@dataclass(frozen=True, slots=True)
class SetPaused:
    """Pause or resume the array's syncs and the activation of spares (--pause, --resume)."""

    array: ArrayId
    on: bool
    now_s: int = 0


@dataclass(frozen=True, slots=True)
class FailMember:
    array: ArrayId
    device: DeviceId
    why: Text
    seen_by: NodeId | None = None  # the reporting node; None fails the member without a probe
    rewritten: bool = False  # the member needs a full recovery (`FailureKind.REWRITTEN`)
    io_error: bool = added(False, since=4, optional=True)  # an I/O error allows an automatic re-add
    unreachable: bool = added(False, since=5, optional=True)  # the member's error gate pauses I/O
    site_loss: bool = added(False, since=5)  # lost together with a node or an inter-site link
    bad_sectors: Ranges = added((), since=5, optional=True)  # array sectors whose reads failed


@dataclass(frozen=True, slots=True)
class RemoveMember:
    """Remove a faulty member or a spare, or any redundant member if no node runs the array."""

    array: ArrayId
    device: DeviceId


@dataclass(frozen=True, slots=True)
class AddMember:
    array: ArrayId
    member: NewMember


@dataclass(frozen=True, slots=True)
class ReAddMember:
    """Bring back a former member, copying only the chunks that changed since it failed."""

    array: ArrayId
    device: DeviceId
    path: str
    automatic: bool = added(False, since=4)  # an automatic re-add finds the disk by UUID, not path
    snapshot: ArrayId | None = added(None, since=4)  # for --rejoin, the snapshot on this member
    write_mostly: bool | None = added(None, since=5)  # None keeps the member's setting


@dataclass(frozen=True, slots=True)
class SplitMember:
    SINCE: ClassVar[int] = 4
    array: ArrayId
    device: DeviceId
    snapshot: ArrayId
    name: str
    now_s: int


@dataclass(frozen=True, slots=True)
class CompleteSplit:
    """Mark a snapshot as readable. The writer proposes this once no write to it is in flight."""

    TAG: ClassVar[str] = "SettleSplit"
    SINCE: ClassVar[int] = 4
    array: ArrayId
    snapshot: ArrayId
    pause_ms: int = 0  # the longest time for which a node suspended writes for the split


@dataclass(frozen=True, slots=True)
class SetSnapshotReader:
    """Record that `node` is about to assemble a snapshot (`on`), or has stopped using it."""

    SINCE: ClassVar[int] = 4
    array: ArrayId
    snapshot: ArrayId
    node: NodeId
    on: bool


@dataclass(frozen=True, slots=True)
class ForgetSnapshot:
    """End a snapshot and leave its member faulty (--forget)."""

    SINCE: ClassVar[int] = 4
    array: ArrayId
    snapshot: ArrayId


@dataclass(frozen=True, slots=True)
class ReplaceMember:
    array: ArrayId
    device: DeviceId
    by: DeviceId | None = None  # the spare to use; None means any spare


@dataclass(frozen=True, slots=True)
class AddRunningNode:
    """Let an incarnation that has opened the members run the array, and give it a bitmap slot."""

    TAG: ClassVar[str] = "JoinRunner"
    array: ArrayId
    incarnation: Incarnation


@dataclass(frozen=True, slots=True)
class RemoveRunningNode:
    """Remove an incarnation that has stopped the array cleanly, leaving no dirty bits."""

    TAG: ClassVar[str] = "LeaveRunner"
    array: ArrayId
    incarnation: Incarnation
    join_epoch: int = 0  # unless 0, must match the bitmap slot, so a late proposal is ignored


@dataclass(frozen=True, slots=True)
class EndIncarnation:
    """Remove a fenced or ended incarnation from the array, and mark its bitmap slot as dirty."""

    TAG: ClassVar[str] = "EndLife"
    array: ArrayId
    incarnation: Incarnation
    join_epoch: int = 0  # must match the incarnation's bitmap slot; 0 matches any
    lost_bits: bool = added(False, since=5)  # data may have reached disk before its bitmap bits
    # The members whose failure was committed without this incarnation ever being told.
    unsent_failures: tuple[DeviceId, ...] = added((), since=5)


@dataclass(frozen=True, slots=True)
class DeferFence:
    """Fail the members on which a silent incarnation could not be fenced, as after a site's loss.

    The writer proposes this so that the array can go on. The members cannot return before a
    `CompleteFence`, because the incarnation may still write to them.
    """

    SINCE: ClassVar[int] = 5
    array: ArrayId
    incarnation: Incarnation
    devices: tuple[DeviceId, ...]


@dataclass(frozen=True, slots=True)
class CompleteFence:
    """Record that `incarnation` is now also fenced from the members that `DeferFence` failed."""

    TAG: ClassVar[str] = "SettleFence"
    SINCE: ClassVar[int] = 5
    array: ArrayId
    incarnation: Incarnation


@dataclass(frozen=True, slots=True)
class CompactRoles:
    """Renumber a raid1's members from role 0, so that reads prefer them to a re-added member."""

    TAG: ClassVar[str] = "CloseRanks"
    SINCE: ClassVar[int] = 5
    array: ArrayId


@dataclass(frozen=True, slots=True)
class SetSites:
    SINCE: ClassVar[int] = 5
    array: ArrayId
    sites: tuple[tuple[DeviceId, str], ...]


@dataclass(frozen=True, slots=True)
class SetProtectedCache:
    """Declare that a member's write cache survives a power cut, or withdraw that."""

    SINCE: ClassVar[int] = 10
    array: ArrayId
    device: DeviceId
    on: bool


@dataclass(frozen=True, slots=True)
class BeginSync:
    array: ArrayId
    kind: SyncKind
    now_s: int = added(0)  # Unix time, recorded as the start of a check or repair
    background: bool = added(False, since=5)  # an automatic repair, which the writer proposes
    ranged: bool = added(False, since=5)  # repair only the first of the array's `suspect_ranges`
    trusted: DeviceId | None = added(None, since=6)  # a repair keeps this member's data
    listed_only: bool = added(False, since=6)  # repair only the array's `mismatches`
    until_s: int = added(0, since=7)  # the Unix time at which a check is postponed; 0 for never


@dataclass(frozen=True, slots=True)
class Checkpoint:
    array: ArrayId
    serial: int  # the number of the sync operation
    position_sectors: int
    mismatched_sectors: int = 0  # the differences that a check or repair has found so far
    mismatches: tuple[Mismatch, ...] = added((), since=6, optional=True)  # all found by a check


@dataclass(frozen=True, slots=True)
class EndSync:
    """End a complete and flushed sync."""

    array: ArrayId
    serial: int  # the number of the sync operation
    slots: tuple[Incarnation, ...] = ()  # the dead incarnations whose bitmap slots were zeroed
    mismatched_sectors: int = 0
    unreadable: Ranges = added((), since=5)  # bad sectors that the repair could read on no member
    mismatches: tuple[Mismatch, ...] = added((), since=6, optional=True)  # all found by a check


@dataclass(frozen=True, slots=True)
class NoteBadSectors:
    SINCE: ClassVar[int] = 5
    array: ArrayId
    ranges: Ranges  # array sectors that need a repair
    unreadable: bool = False  # no member can read them


@dataclass(frozen=True, slots=True)
class CancelScrub:
    """Cancel the unfinished check or repair (--action=idle)."""

    TAG: ClassVar[str] = "StopLooking"
    array: ArrayId
    background: bool = added(False, since=7)  # only interrupt a sync that began by itself


@dataclass(frozen=True, slots=True)
class CancelRepair:
    """Cancel the automatic repair that follows a crash, because the writer's settings forbid it."""

    SINCE: ClassVar[int] = 5
    array: ArrayId


@dataclass(frozen=True, slots=True)
class RaiseBlockSize:
    SINCE: ClassVar[int] = 5
    array: ArrayId
    block_bytes: int


@dataclass(frozen=True, slots=True)
class ResumeScrub:
    """Begin a sync for the rest of an interrupted check or repair. The writer proposes this."""

    SINCE: ClassVar[int] = 7
    array: ArrayId


@dataclass(frozen=True, slots=True)
class SetCheckWindow:
    """Open or close the time window of an unfinished check."""

    SINCE: ClassVar[int] = 7
    array: ArrayId
    until_s: int  # the window's end, which also keeps a late closing from hitting the next window
    is_open: bool


@dataclass(frozen=True, slots=True)
class MarkSyncStuck:
    """Tell later writers that the role need not hurry back for this sync."""

    SINCE: ClassVar[int] = 7
    array: ArrayId
    serial: int


@dataclass(frozen=True, slots=True)
class BumpEventCount:
    """Commit an unchanged state, so that disk images from before now are detected as outdated."""

    TAG: ClassVar[str] = "MarkMembers"
    array: ArrayId


@dataclass(frozen=True, slots=True)
class RestoreSuperblocks:
    """Rewrite superblocks that something else has overwritten (--assemble --force)."""

    SINCE: ClassVar[int] = 5
    array: ArrayId
    members: tuple[NewMember, ...]


@dataclass(frozen=True, slots=True)
class SetRaidDisks:
    """Set the number of roles of a raid1 (--grow --raid-devices). Spares fill the new roles."""

    array: ArrayId
    raid_disks: int


@dataclass(frozen=True, slots=True)
class SetSize:
    """Begin to grow or shrink the size used on each member (--grow --size).

    Until `CompleteResize`, applications see the smaller of the two sizes and md uses the larger.
    """

    array: ArrayId
    size_sectors: int
    data_sizes: tuple[tuple[DeviceId, int], ...] = added((), since=5)  # sectors of each grown disk


@dataclass(frozen=True, slots=True)
class CompleteResize:
    """Complete a resize, once every node that runs the array has applied `SetSize`."""

    TAG: ClassVar[str] = "SettleSize"
    array: ArrayId


@dataclass(frozen=True, slots=True)
class SetBitmap:
    SINCE: ClassVar[int] = 3
    array: ArrayId
    on: bool
    chunk_sectors: int = added(0, since=4)  # the new bitmaps' chunk size; 0 keeps the old size


@dataclass(frozen=True, slots=True)
class TrustBitmap:
    """Start to rely on newly added bitmaps. The writer proposes this once all nodes write them."""

    TAG: ClassVar[str] = "SettleBitmap"
    SINCE: ClassVar[int] = 3
    array: ArrayId


@dataclass(frozen=True, slots=True)
class BindVoter:
    """Record a voter's node UUID, when the node is first seen or has lost its state directory."""

    name: str
    node: NodeId
    replace: bool = False  # allow replacing a UUID that is already recorded


@dataclass(frozen=True, slots=True)
class AddVoter:
    name: str
    priority: int


@dataclass(frozen=True, slots=True)
class RemoveVoter:
    name: str


@dataclass(frozen=True, slots=True)
class SetWitness:
    """Add or remove the witness, or change its votes by one. The writer proposes each step."""

    SINCE: ClassVar[int] = 3
    witness: Witness | None


@dataclass(frozen=True, slots=True)
class ForgetArray:
    """Drop an array from the cluster. The writer proposes this once a released array is plain md.

    An array that no node runs is also dropped if its last copy is to be erased, or if no node finds
    any member (`lost`). `version` is then `ZERO_VERSION`, and leftover members belong to no array.
    """

    array: ArrayId
    version: CommitVersion = ZERO_VERSION
    serial: int = 0  # the number of the array's last sync
    lost: bool = False  # no node finds any member


@dataclass(frozen=True, slots=True)
class SetRestart:
    """Announce a restart of the proposer's daemon. A `window_ms` of 0 cancels the announcement."""

    SINCE: ClassVar[int] = 6

    restart: Restart


@dataclass(frozen=True, slots=True)
class SetSyncBudget:
    """Change the limits that all syncs share (--sync-budget). None keeps a limit as it is."""

    SINCE: ClassVar[int] = 6

    total_speed_kib: int | None = None
    syncs_max: int | None = None
    parallel: bool | None = None


@dataclass(frozen=True, slots=True)
class ForgetWriter:
    """Drop a former writer from the cluster entry, once none of its metadata writes can land."""

    SINCE: ClassVar[int] = 6

    incarnation: Incarnation


@dataclass(frozen=True, slots=True)
class EraseDevice:
    """Erase md's and mdcluster's metadata from a device that is in no array (--zero-superblock).

    The writer erases the device before the commit. `array` and `device` are the UUIDs in the
    device's own superblock, and `path` is the path that the user gave.
    """

    array: ArrayId
    device: DeviceId
    path: str


@dataclass(frozen=True, slots=True)
class TransferWriter:
    """Transfer the writer role. This is never committed; it succeeds when `target` is writer."""

    TAG: ClassVar[str] = "HandOver"
    target: NodeId


@dataclass(frozen=True, slots=True)
class Reconfigure:
    """Raise the feature level, or commit one of the two steps of a change of timeouts."""

    SINCE: ClassVar[int] = 3
    level: int
    timing: TimingValues
    next_timing: TimingValues = ()


@dataclass(frozen=True, slots=True)
class SetFailover:
    """Create or update a failover."""

    SINCE: ClassVar[int] = 7
    config: failover.FailoverConfig
    definitions: str = added("", since=9)  # unused; the format keeps it
    importer: str = added("", since=10)  # as in `Failover`


@dataclass(frozen=True, slots=True)
class SetFailoverMode:
    """Resume, suspend, stop or remove a failover. `Mode.AUTOMATIC` also forgets its failures."""

    SINCE: ClassVar[int] = 7
    group: ArrayId  # any of its arrays
    mode: failover.Mode


@dataclass(frozen=True, slots=True)
class MoveFailover:
    SINCE: ClassVar[int] = 7
    group: ArrayId  # any of its arrays
    node: str
    cold: bool = added(False, since=9)  # shut the guests down instead of migrating them
    owner_only: bool = added(False, since=10)  # make the node the owner, and move no guest


@dataclass(frozen=True, slots=True)
class MoveGuests:
    """Move some guests of a failover to a node, which becomes their home."""

    SINCE: ClassVar[int] = 10
    group: ArrayId  # any of its arrays
    guests: tuple[str, ...]
    node: str
    cold: bool = False


@dataclass(frozen=True, slots=True)
class Evacuate:
    """Migrate the guests off a node once, as far as they can. Unlike a drain, it ends."""

    SINCE: ClassVar[int] = 10
    node: str


@dataclass(frozen=True, slots=True)
class SetDrained:
    """Move all failovers off a node and keep them off, or make the node a candidate again."""

    SINCE: ClassVar[int] = 7
    node: str
    on: bool
    cold: bool = added(False, since=9)  # as in `MoveFailover`


@dataclass(frozen=True, slots=True)
class AdvanceFailover:
    """The writer's next step. It has no effect if a command has changed the failover meanwhile."""

    SINCE: ClassVar[int] = 7
    before: failover.Failover
    after: failover.Failover


@dataclass(frozen=True, slots=True)
class RecordFence:
    """Remember that a fencing method has failed on a node, or forget it. The writer proposes it."""

    SINCE: ClassVar[int] = 9
    node: str
    provider: str
    failure: str  # '' forgets the method's failure


@dataclass(frozen=True, slots=True)
class RecordHazards:
    """Record what a voter has reported about its host. The writer proposes it."""

    SINCE: ClassVar[int] = 10
    node: NodeId
    hazards: Hazards


@dataclass(frozen=True, slots=True)
class ClearFailures:
    """Forget the failed starts on a node, and the failed fences of it (--clear-failures)."""

    SINCE: ClassVar[int] = 9
    node: str


FailoverChange = (
    SetFailover
    | SetFailoverMode
    | MoveFailover
    | MoveGuests
    | Evacuate
    | SetDrained
    | AdvanceFailover
)
ArrayChange = (
    CreateArray
    | AdoptArray
    | ReleaseArray
    | RenameArray
    | StartArray
    | StopArray
    | SetExclusive
    | SetReadonly
    | SetPaused
    | FailMember
    | RemoveMember
    | AddMember
    | ReAddMember
    | ReplaceMember
    | AddRunningNode
    | RemoveRunningNode
    | EndIncarnation
    | BeginSync
    | Checkpoint
    | EndSync
    | CancelScrub
    | ResumeScrub
    | SetCheckWindow
    | MarkSyncStuck
    | BumpEventCount
    | SetRaidDisks
    | SetSize
    | CompleteResize
    | SetBitmap
    | TrustBitmap
    | SplitMember
    | CompleteSplit
    | SetSnapshotReader
    | ForgetSnapshot
    | CancelRepair
    | RaiseBlockSize
    | DeferFence
    | CompleteFence
    | CompactRoles
    | SetSites
    | SetProtectedCache
    | RestoreSuperblocks
    | NoteBadSectors
)
Reshape = SetRaidDisks | SetSize | CompleteResize
VoterChange = BindVoter | AddVoter | RemoveVoter | SetWitness
ClusterChange = (
    VoterChange
    | ForgetArray
    | EraseDevice
    | TransferWriter
    | Reconfigure
    | ForgetWriter
    | SetRestart
    | SetSyncBudget
    | FailoverChange
    | RecordFence
    | RecordHazards
    | ClearFailures
)
Change = ArrayChange | ClusterChange


@dataclass(frozen=True, slots=True)
class PlannedChange:
    before: ArrayState | ClusterState | None
    after: ArrayState | ClusterState
    round_kind: str  # the `RoundKind` of the round before the commit, or ''
    participants: tuple[Incarnation, ...]  # the incarnations that take part in that round
    must_apply: tuple[Incarnation, ...]  # these have to apply the change or be fenced


@dataclass(frozen=True, slots=True)
class DryRunPlan:
    changes: tuple[PlannedChange, ...]
    waits: tuple[Text, ...] = ()  # the waits that would delay the changes


@dataclass(frozen=True, slots=True)
class DeviceClaim:
    """A device that nodes must open, identified by the nonce that the writer wrote to it."""

    device: DeviceId
    path: str
    nonce: bytes  # empty for a known member, which nodes find by the UUID in its superblock
