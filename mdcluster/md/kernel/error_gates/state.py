"""The state machine of one member's error gate. It does no I/O and reads no clock.

Guarantee: md sees no path error of a mirrored member's write until no node uses the member.
Otherwise md would acknowledge writes that miss a disk from which other nodes still read.

* A path error closes the gate (`OUTAGE`), which retries the I/O whenever the disk answers a probe.
* md sees a rejected data write, and blocks it. But it drops the member once its list of bad blocks
  is full, so the first such write closes the gate too (`REJECTING`). A rejected bitmap write counts
  as a path error (`guard.py`).
* A committed failure keeps the gate closed (`ISOLATED`). md gets the errors only after the other
  nodes have closed their gates too (`RELEASED`). No transition leads back from these two phases.
* Only a last copy passes errors without a commit (`PASSING_ERRORS`, `FAILING`). It has no mirror on
  which the write could succeed, so the application gets the error.
* A mirrored member that takes its writes may pass the errors of its reads (`read_errors.py`).
* A node that is leaving the array releases its gates without a commit, but only while no
  application write is in flight.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

SLOW_PROBE_MS: Final = 2000
"""A test read slower than both this and `path_retry_ms` means that the disk was unreachable."""
PASS_ERRORS_WINDOW_MS: Final = 30_000
"""Once an error of the only remaining copy has reached md, further errors pass at once for this
long. md retries a failed request sector by sector, and each retry would wait `path_retry_ms`."""
_RETRY_SETTLE_MS: Final = 2000
"""A kernel thread resubmits the held requests. Real-time tasks can delay it for about a second."""


class GatePhase(Enum):
    IN_USE = auto()
    OUTAGE = auto()
    RETRYING = auto()
    REJECTING = auto()  # A mirrored member has rejected a data write, and its failure is proposed.
    PASSING_ERRORS = auto()  # The only copy is reachable, and the requests that it rejects fail.
    FAILING = auto()  # The only copy is unreachable, and the policy is to fail its I/O.
    INHERITED = auto()  # An earlier daemon left the error gate closed. The next commit decides.
    ISOLATED = auto()  # The member's failure is committed, but other nodes may still read it.
    RELEASED = auto()  # No node uses the member, so md may see errors.


class GateEvent(Enum):
    PATH_ERROR = auto()
    PROBE_ANSWERED = auto()
    RETRY_SUCCEEDED = auto()
    WRITE_REJECTED = auto()
    MEMBER_STAYS = auto()
    LAST_COPY_REJECTS_IO = auto()
    ERRORS_PASSED_TO_MD = auto()
    LAST_COPY_UNREACHABLE = auto()
    COMMITTED_IN_USE = auto()
    COMMITTED_FAULTY = auto()
    FAULTY_ON_ALL_NODES = auto()


class GatePosition(Enum):
    OPEN = auto()
    CLOSED = auto()
    RETRY = auto()
    PASS_ERRORS = auto()  # The I/O is retried once, and its errors reach md.
    FAIL_IO = auto()


_COMMITTED_FAULTY_TRANSITION = {GateEvent.COMMITTED_FAULTY: GatePhase.ISOLATED}
_MIRROR_TRANSITIONS = {
    GateEvent.WRITE_REJECTED: GatePhase.REJECTING,
    **_COMMITTED_FAULTY_TRANSITION,
}
_LAST_COPY_TRANSITIONS = {
    GateEvent.LAST_COPY_REJECTS_IO: GatePhase.PASSING_ERRORS,
    GateEvent.LAST_COPY_UNREACHABLE: GatePhase.FAILING,
}
TRANSITIONS: Final[dict[GatePhase, dict[GateEvent, GatePhase]]] = {
    GatePhase.IN_USE: {GateEvent.PATH_ERROR: GatePhase.OUTAGE, **_MIRROR_TRANSITIONS},
    GatePhase.OUTAGE: {
        GateEvent.PROBE_ANSWERED: GatePhase.RETRYING,
        **_LAST_COPY_TRANSITIONS,
        **_MIRROR_TRANSITIONS,
    },
    GatePhase.RETRYING: {
        GateEvent.PATH_ERROR: GatePhase.OUTAGE,
        GateEvent.RETRY_SUCCEEDED: GatePhase.IN_USE,
        **_MIRROR_TRANSITIONS,
    },
    GatePhase.REJECTING: {GateEvent.MEMBER_STAYS: GatePhase.OUTAGE, **_COMMITTED_FAULTY_TRANSITION},
    GatePhase.PASSING_ERRORS: {
        GateEvent.ERRORS_PASSED_TO_MD: GatePhase.IN_USE,
        **_COMMITTED_FAULTY_TRANSITION,
    },
    GatePhase.FAILING: {GateEvent.PROBE_ANSWERED: GatePhase.IN_USE, **_COMMITTED_FAULTY_TRANSITION},
    GatePhase.INHERITED: {
        GateEvent.COMMITTED_IN_USE: GatePhase.OUTAGE,
        **_COMMITTED_FAULTY_TRANSITION,
    },
    GatePhase.ISOLATED: {GateEvent.FAULTY_ON_ALL_NODES: GatePhase.RELEASED},
    GatePhase.RELEASED: {},
}
POSITION_BY_PHASE: Final = {
    GatePhase.IN_USE: GatePosition.OPEN,
    GatePhase.OUTAGE: GatePosition.CLOSED,
    GatePhase.RETRYING: GatePosition.RETRY,
    GatePhase.REJECTING: GatePosition.CLOSED,
    GatePhase.PASSING_ERRORS: GatePosition.PASS_ERRORS,
    GatePhase.FAILING: GatePosition.FAIL_IO,
    GatePhase.INHERITED: GatePosition.CLOSED,
    GatePhase.ISOLATED: GatePosition.CLOSED,
    GatePhase.RELEASED: GatePosition.FAIL_IO,
}
_OUTAGE_PHASES: Final = (
    GatePhase.OUTAGE,
    GatePhase.RETRYING,
    GatePhase.REJECTING,
    GatePhase.PASSING_ERRORS,
)
INITIAL_PHASE_BY_POSITION: Final = {
    GatePosition.OPEN: GatePhase.IN_USE,
    GatePosition.CLOSED: GatePhase.INHERITED,
    GatePosition.FAIL_IO: GatePhase.RELEASED,
}


@dataclass(frozen=True, slots=True)
class GatePolicy:
    """The settings `[policy] path_retry_ms` and `no_path` ("queue" sets `queue_if_no_path`)."""

    retry_ms: int = 5000
    queue_if_no_path: bool = True


@dataclass(slots=True)
class Reachability:
    """The start and end of the latest unbroken series of successful test reads of a disk."""

    answering_since_ms: int | None = None
    last_probe_ms: int = 0

    def record(self, began_ms: int, ended_ms: int, *, answered: bool, retry_ms: int) -> None:
        if not answered:
            self.answering_since_ms = None
        elif self.answering_since_ms is None or ended_ms - began_ms > max(retry_ms, SLOW_PROBE_MS):
            self.answering_since_ms = ended_ms
        self.last_probe_ms = ended_ms

    def has_answered_for(self, span_ms: int) -> bool:
        return (
            self.answering_since_ms is not None
            and self.last_probe_ms - self.answering_since_ms >= span_ms
        )


@dataclass(slots=True)
class GateState:
    policy: GatePolicy
    phase: GatePhase = GatePhase.IN_USE
    phase_start_ms: int = 0
    outage_start_ms: int = 0  # `path_retry_ms` is counted from this time.
    retried: bool = False  # The delayed I/O has been retried since the path error, and failed.
    failure_reported: bool = False  # The member's failure has been proposed to the cluster.
    pass_errors_until_ms: int = 0
    is_leaving_array: bool = False  # A node that is leaving must not ask to fail the member.
    paused: bool = False  # This node has no I/O lease.

    @property
    def position(self) -> GatePosition:
        position = POSITION_BY_PHASE[self.phase]
        flows = position in (GatePosition.OPEN, GatePosition.RETRY, GatePosition.PASS_ERRORS)
        return GatePosition.CLOSED if self.paused and flows else position

    @property
    def in_outage(self) -> bool:
        return self.phase in _OUTAGE_PHASES

    def apply(self, event: GateEvent, now_ms: int) -> bool:
        """Apply `event`. Return False if the current phase has no transition for it."""
        phase = TRANSITIONS[self.phase].get(event)
        if phase is None or (phase is GatePhase.REJECTING and self.is_leaving_array):
            return False
        if event in (GateEvent.WRITE_REJECTED, GateEvent.MEMBER_STAYS):
            self.failure_reported = event is GateEvent.WRITE_REJECTED
        if phase is GatePhase.OUTAGE:
            self.retried = self.phase is GatePhase.RETRYING
            self.outage_start_ms = self.outage_start_ms if self.retried else now_ms
        self.failure_reported &= phase is not GatePhase.RELEASED
        self.phase, self.phase_start_ms = phase, now_ms
        return True

    def event_after_probe(
        self, now_ms: int, own: Reachability, *, is_last: bool, gone: bool = False
    ) -> GateEvent | None:
        """Return the event that the member's latest test read causes, if any. `is_last` means that
        some of its data has no other copy, and `gone` that the host has deleted the device."""
        if self.paused or (own.last_probe_ms <= self.phase_start_ms and not gone):
            return None
        retry_ms, answers = self.policy.retry_ms, own.has_answered_for(0) and not gone
        is_over = now_ms >= self.outage_start_ms + retry_ms
        if self.phase is GatePhase.OUTAGE and is_last:
            # If test reads succeed but the disk still rejects a request, waiting cannot help.
            refuses = is_over and self.retried and own.has_answered_for(retry_ms)
            if answers and (refuses or now_ms < self.pass_errors_until_ms):
                self.pass_errors_until_ms = now_ms + PASS_ERRORS_WINDOW_MS
                return GateEvent.LAST_COPY_REJECTS_IO
            if is_over and not answers and (gone or not self.policy.queue_if_no_path):
                return GateEvent.LAST_COPY_UNREACHABLE
        return GateEvent.PROBE_ANSWERED if answers else None

    def has_retry_succeeded(self, now_ms: int, *, is_idle: bool) -> bool:
        """Return whether a retry without errors has succeeded. Unless the gate `is_idle`, some held
        requests may not have reached the disk yet. Their errors must not begin a new outage, or
        `path_retry_ms` would never run out."""
        is_settled = is_idle or now_ms >= self.phase_start_ms + _RETRY_SETTLE_MS
        return self.phase is GatePhase.RETRYING and is_settled

    def should_propose_failure(
        self, now_ms: int, own: Reachability, mirrors: Sequence[Sequence[Reachability]]
    ) -> bool:
        """Return whether to ask the cluster to fail the member. `mirrors` has the other copies of
        each part of its data. Each part needs a copy that has been readable for `path_retry_ms`.
        Without that rule, an outage of all disks would fail whichever member returns last."""
        retry_ms = self.policy.retry_ms
        if (
            self.phase is not GatePhase.OUTAGE
            or self.failure_reported
            or now_ms < self.outage_start_ms + retry_ms
        ):
            return False
        if (
            self.is_leaving_array
            or not all(mirrors)
            or (own.has_answered_for(0) and not self.retried)
        ):
            return False
        answered = all(any(one.has_answered_for(retry_ms) for one in group) for group in mirrors)
        return answered or not self.policy.queue_if_no_path

    def on_failure_proposal_refused(self, now_ms: int) -> None:
        """Wait `path_retry_ms` again, as the cluster has refused to fail the only copy."""
        if self.failure_reported:
            self.failure_reported, self.outage_start_ms = False, now_ms
