"""The failure handling of one gated member, as a state machine. Pure: no I/O and no clock.

md must not see a path error before every node has stopped using the member. Until then the gate
holds the failed I/O, and retries it whenever the member answers a probe.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

SLOW_PROBE_MS: Final = 2000
"""A probe that takes longer than this and than the retry time shows an outage, even if it works."""
PASSING_MS: Final = 30_000
"""For this long after one error of the last copy, the next ones pass without a retry time: md
retries a failed request sector by sector."""


class Phase(Enum):
    IN_USE = auto()
    OUTAGE = auto()
    RETRYING = auto()
    PASSING = auto()  # the last copy answers, but refuses some requests: those fail
    FAILING = auto()  # the last copy is unreachable, and the policy is to fail its I/O
    INHERITED = auto()  # an earlier daemon left the gate closed; only a commit tells why
    ISOLATED = auto()  # its failure is committed; other nodes may still read it
    RELEASED = auto()  # no node uses it, so md may see errors


class Event(Enum):
    PATH_ERROR = auto()
    PROBE_ANSWERED = auto()
    RETRY_SUCCEEDED = auto()
    PASS_ERRORS = auto()
    ERRORS_PASSED = auto()
    GIVE_UP = auto()
    COMMITTED_IN_USE = auto()
    COMMITTED_FAULTY = auto()
    DROPPED_EVERYWHERE = auto()


class Position(Enum):
    """What the gate does with I/O."""

    OPEN = auto()
    CLOSED = auto()
    RETRY = auto()
    PASS = auto()  # one retry, whose errors reach md
    ERROR = auto()


_COMMITTED = {Event.COMMITTED_FAULTY: Phase.ISOLATED}
_LAST_COPY = {Event.PASS_ERRORS: Phase.PASSING, Event.GIVE_UP: Phase.FAILING}
TRANSITIONS: Final[dict[Phase, dict[Event, Phase]]] = {
    Phase.IN_USE: {Event.PATH_ERROR: Phase.OUTAGE, **_COMMITTED},
    Phase.OUTAGE: {Event.PROBE_ANSWERED: Phase.RETRYING, **_LAST_COPY, **_COMMITTED},
    Phase.RETRYING: {
        Event.PATH_ERROR: Phase.OUTAGE,
        Event.RETRY_SUCCEEDED: Phase.IN_USE,
        **_COMMITTED,
    },
    Phase.PASSING: {Event.ERRORS_PASSED: Phase.IN_USE, **_COMMITTED},
    Phase.FAILING: {Event.PROBE_ANSWERED: Phase.IN_USE, **_COMMITTED},
    Phase.INHERITED: {Event.COMMITTED_IN_USE: Phase.OUTAGE, **_COMMITTED},
    Phase.ISOLATED: {Event.DROPPED_EVERYWHERE: Phase.RELEASED},
    Phase.RELEASED: {},
}
POSITIONS: Final = {
    Phase.IN_USE: Position.OPEN,
    Phase.OUTAGE: Position.CLOSED,
    Phase.RETRYING: Position.RETRY,
    Phase.PASSING: Position.PASS,
    Phase.FAILING: Position.ERROR,
    Phase.INHERITED: Position.CLOSED,
    Phase.ISOLATED: Position.CLOSED,
    Phase.RELEASED: Position.ERROR,
}
INHERITED_AS: Final = {
    Position.OPEN: Phase.IN_USE,
    Position.CLOSED: Phase.INHERITED,
    Position.ERROR: Phase.RELEASED,
}


@dataclass(frozen=True, slots=True)
class GatePolicy:
    """`[policy] path_retry_ms`, and whether `no_path` is "queue"."""

    retry_ms: int = 5000
    queue: bool = True


@dataclass(slots=True)
class Reachability:
    """The latest unbroken series of probes that a disk has answered."""

    first_ms: int | None = None
    last_ms: int = 0

    def record(self, began_ms: int, ended_ms: int, *, answered: bool, retry_ms: int) -> None:
        if not answered:
            self.first_ms = None
        elif self.first_ms is None or ended_ms - began_ms > max(retry_ms, SLOW_PROBE_MS):
            self.first_ms = ended_ms
        self.last_ms = ended_ms

    def lasted(self, span_ms: int) -> bool:
        return self.first_ms is not None and self.last_ms - self.first_ms >= span_ms


@dataclass(slots=True)
class MemberFailure:
    policy: GatePolicy
    phase: Phase = Phase.IN_USE
    entered_ms: int = 0  # the present phase
    outage_ms: int = 0  # when the retry time began to run
    retried: bool = False  # in this outage
    reported: bool = False  # the cluster is deciding on its failure
    passing_until_ms: int = 0
    leaving: bool = False  # this node is leaving the array, and proposes nothing
    paused: bool = False  # this node has no I/O lease

    @property
    def position(self) -> Position:
        position = POSITIONS[self.phase]
        flows = position in (Position.OPEN, Position.RETRY, Position.PASS)
        return Position.CLOSED if self.paused and flows else position

    @property
    def in_outage(self) -> bool:
        return self.phase in (Phase.OUTAGE, Phase.RETRYING, Phase.PASSING)

    def on(self, event: Event, now_ms: int) -> bool:
        """False if the event means nothing in this phase."""
        phase = TRANSITIONS[self.phase].get(event)
        if phase is None:
            return False
        if phase is Phase.OUTAGE:
            self.retried = self.phase is Phase.RETRYING
            self.outage_ms = self.outage_ms if self.retried else now_ms
        self.reported &= phase is not Phase.RELEASED
        self.phase, self.entered_ms = phase, now_ms
        return True

    def after_probe(
        self, now_ms: int, own: Reachability, *, is_last: bool, gone: bool = False
    ) -> Event | None:
        """What follows from the member's latest probe. is_last: md has no other copy of some of its
        data. gone: the host has lost the device, so waiting cannot help."""
        if self.paused or (own.last_ms <= self.entered_ms and not gone):
            return None
        retry_ms, answers = self.policy.retry_ms, own.lasted(0) and not gone
        is_over = now_ms >= self.outage_ms + retry_ms
        if self.phase is Phase.OUTAGE and is_last:
            # A disk that answers, and still refuses some request, has no outage to wait out.
            refuses = is_over and self.retried and own.lasted(retry_ms)
            if answers and (refuses or now_ms < self.passing_until_ms):
                self.passing_until_ms = now_ms + PASSING_MS
                return Event.PASS_ERRORS
            if is_over and not answers and (gone or not self.policy.queue):
                return Event.GIVE_UP
        return Event.PROBE_ANSWERED if answers else None

    def is_due(
        self, now_ms: int, own: Reachability, mirrors: Sequence[Sequence[Reachability]]
    ) -> bool:
        """Whether to propose the failure now. mirrors: for each part of the member's data, the
        other members that have it.

        They must have answered for the whole retry time. Otherwise an outage of all storage would
        fail whichever member returns last.
        """
        retry_ms = self.policy.retry_ms
        if self.phase is not Phase.OUTAGE or self.reported or now_ms < self.outage_ms + retry_ms:
            return False
        if self.leaving or not all(mirrors) or (own.lasted(0) and not self.retried):
            return False
        answered = all(any(one.lasted(retry_ms) for one in group) for group in mirrors)
        return answered or not self.policy.queue

    def refused(self, now_ms: int) -> None:
        """The cluster keeps the member: it has become the last copy since it was reported."""
        if self.reported:
            self.reported, self.outage_ms = False, now_ms
