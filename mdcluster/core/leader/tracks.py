"""The pipeline of one entry at the writer, as data: what waits, what is under way, who has what."""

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
"""Proposals that may wait for one entry; a further one is refused."""

OPEN_MAX = 64
"""Commits of one entry that may wait for their application at a time."""

_T = TypeVar("_T")
_BLOCKS_WRITES_INDEX = 16


@dataclass(slots=True)
class Ask:
    """A proposal at the writer. origin: the node to answer, None for the writer's own."""

    proposal: str
    change: Change
    force: bool
    origin: NodeId | None
    old_copies: Accepted = ()  # that a forced start has found


class Stage(StrEnum):
    IDLE = "idle"
    ROUND = "waiting for nodes to prepare"
    REPLICATING = "waiting for a quorum to store the change"
    PROJECTING = "waiting for superblock writes"


@dataclass(slots=True)
class Commit:
    """A committed entry that is being applied: who must still apply it, who waits for it.

    removed: the devices that it takes out of the array; None if more was taken out before, by
    what those who must apply it may not have applied. applied_ms: when the first life had applied
    it; None: it may be one that nobody can.
    """

    entry: Entry
    must: frozenset[Life]
    ask: Ask | None
    removed: frozenset[DeviceId] | None = None
    applied_ms: int | None = None

    @property
    def is_mark(self) -> bool:
        """Nothing but a new stamp: whoever has not applied it lacks nothing."""
        return self.ask is not None and isinstance(self.ask.change, MarkMembers)


def _with_old_argument_order(cls: type[_T]) -> type[_T]:
    """Also accept the positional arguments of version 0.2, which had no `blocks_writes`.

    The type of the next argument tells the orders apart: `reproject` now, `again_ms` then. Without
    a next argument, the value sets both flags; each only makes the writer more careful.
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
    """The pipeline of one entry."""

    key: str
    queue: deque[Ask] = field(default_factory=deque)
    stage: Stage = Stage.IDLE
    ask: Ask | None = None
    entry: Entry | None = None  # replicating or projecting
    before: ArrayState | ClusterState | None = None
    acks: set[NodeId] = field(default_factory=set)
    committed: Entry | None = None  # newest committed in this term
    held_by: set[NodeId] = field(default_factory=set)  # who is known to have stored that
    open: list[Commit] = field(default_factory=list)
    leaving: list[Ask] = field(default_factory=list)  # more who wait for the array to be forgotten
    applied_by: dict[Life, Stamp] = field(default_factory=dict)
    problems: dict[Life, str] = field(default_factory=dict)
    under_way: dict[Life, Stamp] = field(
        default_factory=dict
    )  # what it was at when it last said so
    at_it_ms: dict[Life, int] = field(default_factory=dict)  # when that was
    released: Stamp = ZERO
    blocks_writes: bool = False  # some node may suspend writes until all of `open` is released
    reproject: bool = False
    again_ms: int = 0  # present backoff of failed superblocks
    writing: bool = False  # superblocks are being written
    refused: str = ""  # why this node may write none
    wait_ms: int = 0  # present backoff
    failed_at: dict[DeviceId, Stamp] = field(default_factory=dict)  # failures of this term
    sent: dict[Life, Stamp] = field(default_factory=dict)  # the newest that each was told to apply
    departed: dict[Life, LeaveRecord] = field(default_factory=dict)
    unwritten: tuple[tuple[DeviceId, str], ...] = ()  # superblocks, at the last attempt, and why

    def awaits(self, life: Life, state: ArrayState) -> bool:
        """Whether a life that this state lists has to apply the commits."""
        return life not in self.departed or not self.departed[life].is_about(state)

    def unaware_of(self, life: Life) -> tuple[DeviceId, ...]:
        """The failed members that the life cannot have stopped writing to."""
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
        """Whether the newest commit was sent to all, and none follows yet: a round may fail."""
        return self.committed is not None and self.stage in (Stage.IDLE, Stage.ROUND)
