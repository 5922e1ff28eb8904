"""Data of a commit pipeline: queued proposals, the current stage and each node's progress."""

from collections import deque
from dataclasses import dataclass, field
from enum import StrEnum
from functools import wraps
from typing import Any, TypeVar

from mdcluster.core.model import (
    ZERO,
    ArrayState,
    Change,
    ClusterState,
    DeviceId,
    Entry,
    LeaveRecord,
    Life,
    MarkMembers,
    NodeId,
    Stamp,
)
from mdcluster.core.rules.old_copies import Accepted

QUEUE_MAX = 64
"""Most proposals that may be queued for one entry. Further proposals are refused."""

OPEN_MAX = 64
"""Most commits of one entry that may be waiting for nodes to apply them."""

_T = TypeVar("_T")
_BLOCKS_WRITES_INDEX = 16


@dataclass(slots=True)
class Ask:
    """A proposal that the writer has received or made."""

    proposal: str
    change: Change
    force: bool
    origin: NodeId | None  # the node that gets the reply; None for the writer's own proposals
    old_copies: Accepted = ()  # the outdated members that a forced start accepts


class Stage(StrEnum):
    IDLE = "idle"
    ROUND = "waiting for nodes to prepare"
    REPLICATING = "waiting for a quorum to store the change"
    PROJECTING = "waiting for superblock writes"


@dataclass(slots=True)
class Commit:
    """A committed entry that not every node has applied yet.

    `must` lists the incarnations that have to apply it. `removed` lists the devices that it takes
    out of the array, or is None if they are unknown. `applied_ms` is when the first node applied
    it. While that is None, the commit may be impossible to apply, so no deadline runs.
    """

    entry: Entry
    must: frozenset[Life]
    ask: Ask | None
    removed: frozenset[DeviceId] | None = None
    applied_ms: int | None = None

    @property
    def is_mark(self) -> bool:
        """Whether the commit only advances the commit version and leaves the state unchanged."""
        return self.ask is not None and isinstance(self.ask.change, MarkMembers)


def _with_old_argument_order(cls: type[_T]) -> type[_T]:
    """Also accept the positional arguments of version 0.2, which had no `blocks_writes`.

    The type of the next argument tells the orders apart: it is `reproject` now, and was `again_ms`.
    Without a next argument the value sets both flags, which only makes the writer more careful.
    """
    init, index = cls.__init__, _BLOCKS_WRITES_INDEX

    @wraps(init)
    def either_order(self: _T, *args: Any, **keywords: Any) -> None:
        if len(args) == index + 1:
            keywords.setdefault("reproject", args[index])
        elif len(args) > index + 1 and not isinstance(args[index + 1], bool):
            args = (*args[:index], False, *args[index:])
        init(self, *args, **keywords)

    cls.__init__ = either_order  # type: ignore[method-assign, assignment]
    return cls


@_with_old_argument_order
@dataclass(slots=True)
class Track:
    """The commit pipeline of one entry."""

    key: str
    queue: deque[Ask] = field(default_factory=deque)
    stage: Stage = Stage.IDLE
    ask: Ask | None = None
    entry: Entry | None = None  # the entry being replicated or written to the superblocks
    before: ArrayState | ClusterState | None = None
    acks: set[NodeId] = field(default_factory=set)
    committed: Entry | None = None  # the newest entry committed in this term
    held_by: set[NodeId] = field(default_factory=set)  # the nodes known to have stored `committed`
    open: list[Commit] = field(default_factory=list)
    leaving: list[Ask] = field(default_factory=list)  # answered when the array is forgotten
    applied_by: dict[Life, Stamp] = field(default_factory=dict)
    problems: dict[Life, str] = field(default_factory=dict)
    under_way: dict[Life, Stamp] = field(default_factory=dict)  # the commit each node is applying
    at_it_ms: dict[Life, int] = field(default_factory=dict)  # time of each node's progress report
    released: Stamp = ZERO
    blocks_writes: bool = False  # a node may suspend writes until all open commits are applied
    reproject: bool = False
    again_ms: int = 0  # current backoff for retrying failed superblock writes
    writing: bool = False  # superblocks are being written
    refused: str = ""  # the reason why the superblock writes are stalled
    wait_ms: int = 0  # current backoff for resending messages
    # For each member that failed in this term, the commit that failed it.
    failed_at: dict[DeviceId, Stamp] = field(default_factory=dict)
    sent: dict[Life, Stamp] = field(default_factory=dict)  # the newest commit sent to each node
    departed: dict[Life, LeaveRecord] = field(default_factory=dict)
    unwritten: tuple[tuple[DeviceId, str], ...] = ()  # errors of the latest superblock writes

    def awaits(self, life: Life, state: ArrayState) -> bool:
        """Return False if a leave record shows that the incarnation has stopped the array."""
        return life not in self.departed or not self.departed[life].is_about(state)

    def unaware_of(self, life: Life) -> tuple[DeviceId, ...]:
        """Return the failed members whose failure was never sent to the incarnation."""
        sent = self.sent.get(life, ZERO)
        return tuple(sorted(device for device, at in self.failed_at.items() if at > sent))

    def note_failures(self, before: ArrayState, entry: Entry) -> None:
        assert isinstance(entry.state, ArrayState)
        was, now = ({m.device for m in state.writable} for state in (before, entry.state))
        known = {m.device for m in (*entry.state.members, *entry.state.removed)} - now
        self.failed_at = {d: at for d, at in self.failed_at.items() if d in known}
        self.failed_at |= {m.device: entry.stamp for m in before.in_sync if m.device in known & was}
        self.sent = {life: at for life, at in self.sent.items() if life in before.running}

    @property
    def is_told(self) -> bool:
        """Whether the newest commit has been sent to all nodes and no later commit is in flight."""
        return self.committed is not None and self.stage in (Stage.IDLE, Stage.ROUND)
