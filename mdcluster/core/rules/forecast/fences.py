"""The second question: whether the writer can still fence a lost node, and how long that takes."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.rules.cluster import fence_waits as waits
from mdcluster.core.rules.failover.lifecycle import takeover_delay_ms
from mdcluster.core.rules.forecast.cables import VARIANTS
from mdcluster.core.rules.forecast.facts import FenceMethod, Flaw, Provider
from mdcluster.core.rules.forecast.index import Index
from mdcluster.core.rules.forecast.outcomes import Loss, LossKind, Obstacle, OutcomeCause
from mdcluster.core.rules.forecast.quorum import (
    Term,
    failing_members,
    term_after_handover,
    unstorable,
)
from mdcluster.core.rules.geometry import survives_without
from mdcluster.core.timing import Timing
from mdcluster.core.watchdog_wait import spared_ms

_REFUSE_PREEMPTION = (Flaw.UNRESERVABLE, Flaw.OLD_COPY)
_DEFEATED_BY = {
    Provider.AGENT: (LossKind.SITE, LossKind.SITE_LINK),  # The power switch is lost too.
    Provider.PROCESS: (LossKind.HOST_LINK, *VARIANTS, LossKind.SITE_LINK),  # The process lives on.
}


@dataclass(frozen=True, slots=True)
class FenceResult:
    """How far the fencing of one lost node gets, and when.
    Times count from the loss, and None means never."""

    cause: OutcomeCause  # what to report if a needed time is None
    fenced_ms: int | None = None
    reset_ms: int | None = None  # the node completes no more writes, but some may still land
    locked_out_ms: Mapping[ArrayId, int] = field(default_factory=dict)
    # When the writer gives up each member on which it cannot preempt the node's key.
    failed_ms: Mapping[DeviceId, int] = field(default_factory=dict)

    @property
    def failed(self) -> frozenset[DeviceId]:
        """The members that the writer marks as failed before any method has fenced the lost node,
        because it cannot preempt that node's key on them."""
        ended_ms = self.fenced_ms
        return frozenset(
            x for x, ms in self.failed_ms.items() if ended_ms is None or ms <= ended_ms
        )

    def unblocked_ms(self, array: ArrayId) -> int | None:
        """Return how long after the loss the array's writes can go on, or None if they never can.

        After a member's failure, they wait until the lost node can no longer write to the array.
        """
        return _earliest(self.fenced_ms, self.reset_ms, self.locked_out_ms.get(array))


def confirmed_ms(
    timing: Timing, method: FenceMethod, elected_ms: int, *, was_writer: bool, spared_ms: int
) -> int:
    """Return the time from a host's loss until a working method has fenced it.

    `elected_ms` is the time until there is a writer, and `was_writer` says whether the lost host
    was the writer. `spared_ms` is the part of the wait for a watchdog that the writer may skip.
    """
    if method.provider is Provider.WATCHDOG:
        return elected_ms + (timing.watchdog_fence_ms or 0) - spared_ms
    by_lock = method.provider is Provider.PROCESS
    wait_ms = waits.eviction_wait_ms(timing, has_process_ended=by_lock)
    before_ms = waits.silence_before_term_ms(timing, elected_ms) if was_writer else 0
    if by_lock:
        return elected_ms + max(wait_ms - before_ms, 0)
    wait_ms = max(max(wait_ms, timing.fence_delay_ms) - before_ms, timing.suspect_ms)
    return elected_ms + wait_ms + method.action_ms


def released_ms(timing: Timing, elected_ms: int, fenced_ms: int) -> int:
    """Return the time from an owner's loss until its failovers may start on another node.

    `elected_ms` is the time until there is a writer, and `fenced_ms` until the owner is fenced.
    """
    return max(fenced_ms, elected_ms + takeover_delay_ms(timing))


class Fences:
    """Predicts how the writer of one term would fence each lost node.
    A node's result is computed on first use, and then kept."""

    def __init__(self, index: Index, loss: Loss, term: Term) -> None:
        self._index = index
        self._loss = loss
        self._term = term
        self._results: dict[str, FenceResult] = {}

    def of(self, node: str) -> FenceResult:
        if node not in self._results:
            self._results[node] = self._with_handover(node, self.in_this_term(node))
        return self._results[node]

    def _with_handover(self, node: str, first: FenceResult) -> FenceResult:
        """Return `first`, unless the writer hands over its role before that fence has finished.
        The new writer then begins the fence again, and its result is returned."""
        term = term_after_handover(self._index, self._term)
        if term and first.fenced_ms is not None and first.fenced_ms > term.elected_ms:
            return Fences(self._index, self._loss, term).in_this_term(node)
        return first

    def in_this_term(self, node: str) -> FenceResult:
        index, writer = self._index, self._term.writer
        if node not in index.alive:
            return self._failure(node, f"{node} is down, and has not been fenced so far")
        if writer in index.without_facts:
            return FenceResult(OutcomeCause(Obstacle.OLD_FACTS, (writer,)), fenced_ms=0)
        results = [self._try(node, method) for method in index.facts[writer].fencing]
        causes = (one.cause for one in results if one.cause.detail or one.cause.devices)
        return FenceResult(
            next(causes, self._failure(node).cause),
            _earliest(*(one.fenced_ms for one in results)),
            _earliest(*(one.reset_ms for one in results)),
            {array: ms for one in results for array, ms in one.locked_out_ms.items()},
            {device: ms for one in results for device, ms in one.failed_ms.items()},
        )

    def _failure(self, node: str, detail: str = "", *devices: DeviceId) -> FenceResult:
        return FenceResult(
            OutcomeCause(Obstacle.NO_FENCE, (self._term.writer, node), devices, detail)
        )

    def _try(self, node: str, method: FenceMethod) -> FenceResult:
        situation, elected_ms = self._index.situation, self._term.elected_ms
        # A survivor to which the writer has no link is as good as cut off.
        is_unlinked = self._loss.name != node and not self._index.are_linked(
            self._term.writer, node
        )
        kind = LossKind.HOST_LINK if is_unlinked else self._loss.kind
        if {kind, self._loss.kind}.intersection(_DEFEATED_BY.get(method.provider, ())):
            return self._failure(node)
        if defects := [one for one in method.defects if one.target in ("", node)]:
            cause = self._failure(node, defects[0].detail).cause
            return FenceResult(replace(cause, was_seen=defects[0].was_seen))
        timing = situation.timing
        was_writer = node == situation.writer and not self._term.is_handover
        expired_ms = timing.io_lease_ms if was_writer and self._term.has_outlasted_lease else 0
        less_ms = spared_ms(timing, situation.cluster.level, expired_ms=expired_ms)
        fenced_ms = confirmed_ms(
            timing, method, elected_ms, was_writer=was_writer, spared_ms=less_ms
        )
        if method.provider is Provider.RESERVATION:
            return self._preempt(node, fenced_ms - method.action_ms, method.action_ms)
        if method.provider is Provider.WATCHDOG:
            reset_ms = elected_ms + timing.watchdog_reset_ms - less_ms
        else:
            reset_ms = fenced_ms - min(method.action_ms, timing.write_settle_ms)
        return replace(self._failure(node), fenced_ms=fenced_ms, reset_ms=reset_ms)

    def _preempt(self, node: str, start_ms: int, settle_ms: int) -> FenceResult:
        """Predict a fence by reservations, which locks the node out of each array that it runs.
        The node counts as fenced `settle_ms` after it is locked out of the last one."""
        index, term = self._index, self._term
        # A new writer waits for each node's report, which needs the new term in the journal.
        if term.elected_ms and (cause := unstorable(index, sorted(term.side.nodes))):
            return FenceResult(cause)
        for name in sorted(term.side.nodes - index.without_facts):
            if all(one.provider is not Provider.RESERVATION for one in index.facts[name].fencing):
                return self._failure(node, f"{name} does not use reservations")
        failure, locked_out_ms, failed_ms = None, {}, dict[DeviceId, int]()
        for state in index.situation.arrays.values():
            if node not in map(index.name_of, state.running):
                continue
            devices = [member.device for member in state.writable]
            left = [device for device in devices if device not in term.side.lost]
            missing = index.defects(term.writer, left, Flaw.UNREACHABLE)
            away = term.side.lost.intersection(devices).union(one.device for one in missing)
            is_deferrable = not away or survives_without(state, *away)
            deferred_ms = self._deferred_ms(node, state, away - term.side.given_up, start_ms)
            failed_ms.update(dict.fromkeys(away if is_deferrable else (), deferred_ms))
            if refusing := index.defects(term.writer, left, *_REFUSE_PREEMPTION):
                failure = failure or self._failure(node, refusing[0].detail, refusing[0].device)
            elif not is_deferrable:
                named = [one.device for one in missing] or sorted(away)
                detail = f"{term.writer} would reach no full copy of {state.name} to preempt it on"
                failure = failure or self._failure(node, detail, *named)
            else:
                locked_out_ms[state.uuid] = deferred_ms
        fenced_ms = None if failure else max(locked_out_ms.values(), default=start_ms) + settle_ms
        cause = (failure or self._failure(node)).cause
        return FenceResult(cause, fenced_ms, None, locked_out_ms, failed_ms)

    def _deferred_ms(
        self, node: str, state: ArrayState, away: frozenset[DeviceId], start_ms: int
    ) -> int:
        """Return when the writer, which begins to fence `node` at `start_ms`, stops waiting for
        `away`, the array's members that it cannot reach. Times count from the loss."""
        if not away:
            return start_ms
        index, term = self._index, self._term
        timing, retry_ms = index.situation.timing, index.situation.path_retry_ms
        if away <= failing_members(index, term.side, state):
            return max(start_ms, retry_ms or 0)  # A survivor reports the failure first.
        sites = index.sites[node], index.sites[term.writer]
        members = [one for one in state.members if one.device in away]
        # The writer does not run the array. While the fence waits for the unreachable members, the
        # writer cannot tell whether the lost node still uses a member that failed earlier. So a
        # second wait follows, for the faulty members at the lost sites.
        lost_sites = {one.site for one in members if one.device in term.side.lost} - {""}
        faulty = [
            x for x in state.members if x.state is MemberState.FAULTY and x.site in lost_sites
        ]
        return start_ms + sum(
            max(waits.deferral_wait_ms(timing, retry_ms, one, *sites) for one in batch)
            for batch in filter(None, (members, faulty))
        )


def _earliest(*times_ms: int | None) -> int | None:
    return min((one for one in times_ms if one is not None), default=None)
