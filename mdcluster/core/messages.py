"""The messages between nodes.

Every message carries a term. The codec accepts only the classes in the `Message` union.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import ClassVar, get_args

from mdcluster.core.cures import WireCures
from mdcluster.core.features import added
from mdcluster.core.model import (
    U32,
    ZERO,
    ArrayId,
    Change,
    Claim,
    DeviceId,
    Entry,
    Life,
    NodeId,
    Plan,
    Stamp,
    TimingValues,
    Witness,
    Words,
)

# --- election ----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class PreVote:
    """Ask whether the receiver would vote for the sender in `term`, without changing its state."""

    term: U32
    lines_digest: str


@dataclass(frozen=True, slots=True)
class PreVoteReply:
    term: U32
    granted: bool
    why: Words


@dataclass(frozen=True, slots=True)
class RequestVote:
    """A request for a vote. `transfer` is the term of the writer that named the sender, or 0."""

    term: U32
    lines_digest: str
    transfer: int


@dataclass(frozen=True, slots=True)
class Vote:
    """The reply to `RequestVote`. A granted vote is persisted, and carries the voter's entries."""

    term: U32
    granted: bool
    why: Words
    vector: tuple[Entry, ...]
    projected: tuple[tuple[str, Stamp], ...]
    total: int = added(0, since=4)  # the number of entries in all parts of a split vote, or 0


@dataclass(frozen=True, slots=True)
class Transfer:
    """Tell the successor to campaign now. The writer's write gate stays closed in this term."""

    term: U32
    target: NodeId


# --- liveness ----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Beat:
    """The writer's heartbeat to every node.

    `granted_ask` is the number of the receiver's I/O lease request that is granted, or 0. `behind`
    means that the receiver's daemon has not caught up yet, or that a pending change may list it.
    """

    term: U32
    round: int
    granted_ask: int
    suspects: tuple[NodeId, ...]
    behind: bool = added(False, since=5, optional=True)


@dataclass(frozen=True, slots=True)
class BeatAck:
    """The reply to a heartbeat, which is also I/O lease request number `ask`.

    `digest` is a hash of the commit versions that the sender has applied. `trouble` says why the
    sender cannot write its state directory, which delays all its non-urgent messages.
    """

    term: U32
    round: int
    ask: int
    digest: int
    file_digest: str
    trouble: Words = ""
    writing: bool = added(False, since=6, optional=True)  # the sender has a gated write in flight


@dataclass(frozen=True, slots=True)
class WitnessReport:
    """A node's view of the witness, sent to the writer.

    Its settings name the witness `wanted`, and it sees the writer's heartbeats on `verified`.
    """

    SINCE: ClassVar[int] = 3
    term: U32
    wanted: Witness | None
    verified: NodeId | None


@dataclass(frozen=True, slots=True)
class Query:
    """The writer's request for a `Report`, sent to each node that has not reported in this term."""

    term: U32


@dataclass(frozen=True, slots=True)
class HoldReport:
    array: ArrayId
    serial: int
    lo_sectors: int
    hi_sectors: int
    complete_sectors: int


@dataclass(frozen=True, slots=True)
class Report:
    """A node's arrays, commit versions and suspended ranges, sent once its own copying has ended.

    Of the nodes that set `serial_holds`, only one at a time may move a suspended range. Kernels
    before 6.7 drain writes with the array's `reconfig_mutex` held (`mddev_suspend` in
    drivers/md/md.c), and an I/O error at that moment hangs md forever.
    """

    term: U32
    applied: tuple[tuple[str, Stamp], ...]
    running: tuple[ArrayId, ...]
    holds: tuple[HoldReport, ...]
    serial_holds: bool
    registers: bool = added(False, optional=True)  # the sender has a reservation key on its members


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
    text: Words
    code: str = added("", optional=True)  # the reason code of a refusal (`reasons.py`)
    cures: WireCures = added((), since=6, optional=True)


@dataclass(frozen=True, slots=True)
class Consult:
    """A request for a dry run of these changes, in order. They all concern the same entry."""

    term: U32
    proposal: str
    changes: tuple[Change, ...]
    force: bool


@dataclass(frozen=True, slots=True)
class Advice:
    """The result of a dry run. If the changes would be refused, `plan` is None."""

    term: U32
    proposal: str
    refusal: Words
    plan: Plan | None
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
    stamp: Stamp


@dataclass(frozen=True, slots=True)
class Prepare:
    """Ask a node to open and verify the devices in `claims`, or to prepare another change."""

    term: U32
    op: int
    array: ArrayId
    claims: tuple[Claim, ...]
    stopping: bool = False  # stop the array, or refuse if it is in use
    readonly: bool = False  # admit no more writes, or refuse if the array is in use
    named: bool = False  # the user gave the paths on the receiver, so each must lead to its device
    check_unused: bool = added(False)  # change nothing, but refuse if the array is in use
    size_sectors: int = added(0, since=5)  # for a reshape, the size that every member must have


@dataclass(frozen=True, slots=True)
class PrepareReply:
    """The reply to `Prepare`. `found` has each device's commit version, or `ZERO` if it is new."""

    term: U32
    op: int
    problem: Words
    found: tuple[tuple[DeviceId, Stamp], ...]
    missing: tuple[tuple[DeviceId, Words], ...]
    pause_ms: int = added(0, since=4, optional=True)  # how long a split paused the sender's writes


@dataclass(frozen=True, slots=True)
class Abandon:
    """Tell a node to undo a `Prepare`, because the change will not be committed."""

    term: U32
    op: int


class Others(StrEnum):
    """How far the other nodes are in applying an entry. This decides on the `Hasten` effect."""

    BEHIND = ""
    AT_IT = "at it"
    """All other nodes are applying the same state, however long that takes."""
    DONE = "done"


@dataclass(frozen=True, slots=True)
class ApplyEntry:
    """Tell a node to apply a committed entry.

    The superblock of every non-faulty member has at least version `projected`. `others` is the
    progress of the array's other nodes with this commit and all earlier commits.
    """

    term: U32
    entry: Entry
    projected: Stamp
    others: Others = Others.BEHIND


@dataclass(frozen=True, slots=True)
class ApplyAck:
    """The reply to `ApplyEntry`. `problem` says why the sender cannot apply the entry, or is ''."""

    term: U32
    key: str
    stamp: Stamp
    problem: Words
    under_way: Stamp = ZERO  # the version still being applied, which a slow disk can delay for long


@dataclass(frozen=True, slots=True)
class Release:
    """Unblock writes, because every node that runs the array has applied `stamp` or is fenced.

    With `early`, some node has done neither but can no longer complete a write. Writes that a
    member failure blocked continue, but ranges stay suspended, as that node's copying may yet land.
    """

    term: U32
    key: str
    stamp: Stamp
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
    problem: Words


@dataclass(frozen=True, slots=True)
class Hold:
    """Suspend writes in exactly [`lo_sectors`, `hi_sectors`). An empty range suspends nothing.

    The sync is complete and flushed below `complete_sectors`.
    """

    term: U32
    array: ArrayId
    serial: int
    lo_sectors: int
    hi_sectors: int
    complete_sectors: int


@dataclass(frozen=True, slots=True)
class HoldAck:
    """The reply to `Hold`. `problem` is '' on success, or 'failure pending' if a write failed."""

    term: U32
    array: ArrayId
    serial: int
    lo_sectors: int
    hi_sectors: int
    problem: Words
    idle: bool = added(False, since=4, optional=True)  # the sender has not written recently


# --- administration ---------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Vouch:
    """An administrator's confirmation that `life` is dead (--fence-ack), relayed to the writer.

    It names an incarnation, so that a late message cannot end the node's next incarnation.
    """

    term: U32
    life: Life


@dataclass(frozen=True, slots=True)
class Profile:
    """The sender's program version and configured timings, sent to every peer."""

    SINCE: ClassVar[int] = 3
    term: U32
    version: Words
    timing: TimingValues


Message = (
    PreVote
    | PreVoteReply
    | RequestVote
    | Vote
    | Transfer
    | Beat
    | BeatAck
    | WitnessReport
    | Query
    | Report
    | Propose
    | ProposeReply
    | Consult
    | Advice
    | Replicate
    | ReplicateAck
    | Prepare
    | PrepareReply
    | Abandon
    | ApplyEntry
    | ApplyAck
    | Release
    | Probe
    | ProbeReply
    | Hold
    | HoldAck
    | Vouch
    | Profile
)
MESSAGES: tuple[type, ...] = get_args(Message)
