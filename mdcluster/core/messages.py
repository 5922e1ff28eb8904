"""What nodes say to each other. Each message is stamped with the sender's term.

The list of classes at the end is the closed set the wire codec knows.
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
    """Would you vote for me in `term`? Changes nothing at the receiver."""

    term: U32
    lines_digest: str


@dataclass(frozen=True, slots=True)
class PreVoteReply:
    term: U32
    granted: bool
    why: Words


@dataclass(frozen=True, slots=True)
class RequestVote:
    """transfer: the term of the writer that named the sender its successor, 0 otherwise."""

    term: U32
    lines_digest: str
    transfer: int


@dataclass(frozen=True, slots=True)
class Vote:
    """A durable promise to refuse terms below, with all that the voter has persisted."""

    term: U32
    granted: bool
    why: Words
    vector: tuple[Entry, ...]
    projected: tuple[tuple[str, Stamp], ...]
    total: int = added(0, since=4)  # if this is one part of a vote: the entries of all parts


@dataclass(frozen=True, slots=True)
class Transfer:
    """The writer's gate is shut for good in this term: stand for election now."""

    term: U32
    target: NodeId


# --- liveness ----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Beat:
    """Writer -> everybody. granted_ask renews the I/O lease the receiver asked for in that ask.

    behind: the receiver's daemon has yet to catch up, or a change under way may list it.
    """

    term: U32
    round: int
    granted_ask: int
    suspects: tuple[NodeId, ...]
    behind: bool = added(False, since=5, optional=True)


@dataclass(frozen=True, slots=True)
class BeatAck:
    """ask: serial of the I/O lease request that this ack is; digest: of what is applied here.

    trouble: why the sender stores nothing, so that all else it has to say waits.
    """

    term: U32
    round: int
    ask: int
    digest: int
    file_digest: str
    trouble: Words = ""
    writing: bool = added(False, since=6, optional=True)  # it has a gated write under way


@dataclass(frozen=True, slots=True)
class WitnessReport:
    """Node -> writer. wanted: the witness of its settings. verified: the one on which it sees the
    writer's heartbeats."""

    SINCE: ClassVar[int] = 3
    term: U32
    wanted: Witness | None
    verified: NodeId | None


@dataclass(frozen=True, slots=True)
class Query:
    """Writer -> a node whose state it does not know in this term: report."""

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
    """What a node runs, has applied, holds, and knows of a resync; its own copying has ended.

    serial_holds: of the nodes that say so only one may move a hold at a time: in kernels before
    6.7 a move drains writes with the array's reconfig_mutex held (mddev_suspend of
    drivers/md/md.c), and an error at that very moment hangs md for ever.
    """

    term: U32
    applied: tuple[tuple[str, Stamp], ...]
    running: tuple[ArrayId, ...]
    holds: tuple[HoldReport, ...]
    serial_holds: bool
    registers: bool = added(False, optional=True)  # it has a reservation key on all its members


# --- commits -----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Propose:
    term: U32
    proposal: str
    change: Change
    force: bool = False


@dataclass(frozen=True, slots=True)
class ProposeReply:
    """state: 'done', 'refused' or 'waiting'; text says why, or what it waits for."""

    term: U32
    proposal: str
    state: str
    text: Words
    code: str = added("", optional=True)  # of a refusal: see reasons.py
    cures: WireCures = added((), since=6, optional=True)


@dataclass(frozen=True, slots=True)
class Consult:
    """A dry run: what would these changes of one entry do, made in this order? None is made."""

    term: U32
    proposal: str
    changes: tuple[Change, ...]
    force: bool


@dataclass(frozen=True, slots=True)
class Advice:
    """plan: None if they would be refused, as `refusal` says."""

    term: U32
    proposal: str
    refusal: Words
    plan: Plan | None
    code: str = added("", optional=True)  # of a refusal: see reasons.py
    cures: WireCures = added((), since=6, optional=True)


@dataclass(frozen=True, slots=True)
class Replicate:
    term: U32
    entry: Entry


@dataclass(frozen=True, slots=True)
class ReplicateAck:
    """The entry is on stable storage here."""

    term: U32
    key: str
    stamp: Stamp


@dataclass(frozen=True, slots=True)
class Prepare:
    """Open the devices and read back the nonces, or (stopping) make ready to stop."""

    term: U32
    op: int
    array: ArrayId
    claims: tuple[Claim, ...]
    stopping: bool = False  # instead: make ready to stop; refuse while in use
    readonly: bool = False  # instead: admit no more writes; refuse while in use
    named: bool = False  # the paths were named on this node: each must lead to its device
    check_unused: bool = added(False)  # instead: change nothing; refuse while in use
    size_sectors: int = added(0, since=5)  # without claims: refuse unless all members have that


@dataclass(frozen=True, slots=True)
class PrepareReply:
    """found: per device the stamp that it shows (ZERO for one that was no member)."""

    term: U32
    op: int
    problem: Words
    found: tuple[tuple[DeviceId, Stamp], ...]
    missing: tuple[tuple[DeviceId, Words], ...]
    pause_ms: int = added(0, since=4, optional=True)  # of writes on the sender, after a split


@dataclass(frozen=True, slots=True)
class Abandon:
    """The prepared operation will not be committed: close, forget."""

    term: U32
    op: int


class Others(StrEnum):
    """What a node may count on that applies an entry: see effects.py, Hasten."""

    BEHIND = ""
    AT_IT = "at it"
    """Their md is brought to the same state, however long it takes."""
    DONE = "done"


@dataclass(frozen=True, slots=True)
class ApplyEntry:
    """The entry is committed. projected: every writable member's superblock is at least there.

    others: how far all others that are listed are, with it and all before it.
    """

    term: U32
    entry: Entry
    projected: Stamp
    others: Others = Others.BEHIND


@dataclass(frozen=True, slots=True)
class ApplyAck:
    """problem: '' if applied; else what stands against it (the node holds its I/O)."""

    term: U32
    key: str
    stamp: Stamp
    problem: Words
    under_way: Stamp = ZERO  # being applied; a device may keep md waiting for long


@dataclass(frozen=True, slots=True)
class Release:
    """All listed nodes have applied `stamp` or are fenced: held writes may go on.

    early: a node that has done neither can complete no write. Only writes that a member's failure
    has blocked go on; suspended ranges stay, since that node's copying may still land.
    """

    term: U32
    key: str
    stamp: Stamp
    early: bool = added(False, since=5)


# --- members and resync ------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Probe:
    """Can you still write and read this member? (A write of the node's own block.)"""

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
    """Hold writes in [lo, hi), and only there; the pass is complete and flushed below `complete`.

    lo == hi: hold nothing.
    """

    term: U32
    array: ArrayId
    serial: int
    lo_sectors: int
    hi_sectors: int
    complete_sectors: int


@dataclass(frozen=True, slots=True)
class HoldAck:
    """problem: '' once confirmed; 'failure pending' if a failed write is held here."""

    term: U32
    array: ArrayId
    serial: int
    lo_sectors: int
    hi_sectors: int
    problem: Words
    idle: bool = added(False, since=4, optional=True)  # no recent writes: windows may be large


# --- people -----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Vouch:
    """Relayed to the writer: an administrator vouches that `life` is dead (--fence-ack).

    A life, not a node: a word that comes late must not end the next life of the node.
    """

    term: U32
    life: Life


@dataclass(frozen=True, slots=True)
class Profile:
    """To every peer: the sender's program version, and the timings in its settings file."""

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
