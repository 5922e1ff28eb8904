"""Applying commits to this node's arrays, and unblocking the writes that waited for them."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from mdcluster.core import effects, events
from mdcluster.core.backoff import doubled
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.foreign_writes import ForeignWrite
from mdcluster.core.model.ids import ZERO_VERSION, ArrayId, CommitVersion
from mdcluster.md import results as md
from mdcluster.md.driver import Driver
from mdcluster.members.errors import AdoptedByOtherClusterError, WrongDeviceError
from mdcluster.runtime.effects.array_records import EXPECTED_ERRORS, error_text
from mdcluster.runtime.effects.copy_checks import CopyChecks
from mdcluster.runtime.effects.ownership import OwnershipGuard
from mdcluster.runtime.effects.reservations import MemberReservations
from mdcluster.runtime.effects.runner import Handlers, Runner, logging_errors
from mdcluster.runtime.effects.start_turns import StartTurns
from mdcluster.runtime.interfaces import Applier

GATES_RETRY_MIN_S: Final = 1.0
GATES_RETRY_MAX_S: Final = 60.0


@dataclass
class CommitEffects:
    _run: Runner
    _driver: Driver
    _applier: Applier
    _ownership: OwnershipGuard
    _copy_checks: CopyChecks
    _reservations: MemberReservations | None
    _on_applied: Callable[[ArrayState], Awaitable[None]]
    _start_turns: StartTurns = field(default_factory=StartTurns)
    _gates_due: set[ArrayId] = field(default_factory=set)
    _gate_retries: dict[ArrayId, tuple[asyncio.TimerHandle, float]] = field(default_factory=dict)
    _newest_queued: dict[str, CommitVersion] = field(default_factory=dict)

    def handlers(self) -> Handlers:
        return {
            effects.Apply: self._begin_apply,
            effects.LeaveArray: self._run.in_array_queue(self._leave),
            effects.UnblockMembers: self._begin_unblock,
            effects.SampleMemberStates: self._run.in_array_queue(self._sample_member_states),
            effects.ResumeWrites: self._run.in_array_queue(self._activate),
            effects.FailEarly: self._queue_early_member_failure,
        }

    def _begin_apply(self, effect: effects.Apply) -> None:
        state = effect.entry.state
        with logging_errors("close an error gate", state.uuid):
            self._driver.committed(state)
        self._newest_queued[effect.entry.key] = effect.entry.version
        self._run.put(effect.entry.key, partial(self._apply_unless_superseded, effect))

    async def _apply_unless_superseded(self, effect: effects.Apply) -> None:
        """The core ignores the result of an older entry, which may use a disk that hangs."""
        state = effect.entry.state
        is_start = self._applier.wants(state) and not self._run.is_running(state.uuid)
        needs_turn = is_start and not self._is_superseded(effect)
        async with self._start_turns.turn() if needs_turn else nullcontext():
            if not self._is_superseded(effect):
                self._newest_queued.pop(effect.entry.key, None)
                await self._apply(effect)

    def _is_superseded(self, effect: effects.Apply) -> bool:
        return effect.entry.version < self._newest_queued.get(effect.entry.key, ZERO_VERSION)

    async def _apply(self, effect: effects.Apply) -> None:
        entry, problem, lost, block_bytes = effect.entry, "", False, 0
        await self._run.wait_idle((entry.key, "reads"))
        array = ArrayId(entry.key)
        await self._ownership.before_apply(array)
        try:
            if old := await self._find_old_copy(effect):
                self._run.feed(
                    events.Applied(entry.key, entry.version, old.text, found_old_copy=True)
                )
                return
            await self._refuse_unclaimed_members(effect)
            await self._run.arrays.apply(entry)
            if self._run.is_running(array):
                block_bytes = self._driver.status(array).block_bytes
            if self._reservations:
                self._reservations.forget_if_released(entry.state)
        except AdoptedByOtherClusterError as error:
            problem = error_text(error)
            self._ownership.on_adopted(array, problem)
        except EXPECTED_ERRORS as error:
            problem, lost = error_text(error), isinstance(error, md.MemberLostError)
        if problem and self._is_superseded(effect):
            return  # The writer would blame the newer entry's apply, and stop extending its time.
        if not problem:
            await self._on_applied(entry.state)
        self._run.feed(events.Applied(entry.key, entry.version, problem, lost, block_bytes))
        if not problem:
            await self._add_gates(array)

    def add_gates_soon(self, array: ArrayId) -> None:
        """Queue the call once, since a failing disk can cause a flood of reports."""
        if array not in self._gates_due:
            self._gates_due.add(array)
            self._run.put(array, partial(self._add_gates, array))

    async def _add_gates(self, array: ArrayId) -> None:
        self._gates_due.discard(array)
        if self._run.is_running(array):
            with logging_errors("add error gates", array):
                await self._driver.add_gates(array)
        self._retry_missing_gates(array)

    def _retry_missing_gates(self, array: ArrayId) -> None:
        """A member without its gate or guard can lose writes, and no other commit may ever come."""
        delay_s = GATES_RETRY_MIN_S
        if last := self._gate_retries.pop(array, None):
            last[0].cancel()
            delay_s = doubled(last[1], GATES_RETRY_MAX_S)
        if any(one == array for one, _ in self._driver.ungated()):
            timer = asyncio.get_running_loop().call_later(delay_s, self.add_gates_soon, array)
            self._gate_retries[array] = timer, delay_s

    def close(self) -> None:
        for timer, _ in self._gate_retries.values():
            timer.cancel()

    async def _find_old_copy(self, effect: effects.Apply) -> ForeignWrite | None:
        state, version = effect.entry.state, effect.entry.version
        if effect.on_members == ZERO_VERSION:
            return None
        if not self._applier.wants(state):
            return None
        return await self._copy_checks.find_old_copy(state, version, effect.on_members)

    async def _refuse_unclaimed_members(self, effect: effects.Apply) -> None:
        """Keep md off disks that were claimed for a dead writer's commit, and used otherwise since.
        The commit that fails such a recovery target supersedes this one."""
        state = effect.entry.state
        if not self._applier.wants(state):
            return
        if refusal := await self._copy_checks.first_start_refusal(state):
            raise WrongDeviceError(str(refusal))
        if targets := await self._copy_checks.find_unclaimed_targets(state):
            self._ownership.report_unopened(state.uuid, targets)
            raise WrongDeviceError("; ".join(one.text for one in targets.values()))

    async def _leave(self, effect: effects.LeaveArray) -> None:
        """Stop the array. A failed forced stop is fatal, since peers assume that it has stopped."""
        try:
            clean = await self._run.arrays.leave(effect.array, force=effect.force)
        except EXPECTED_ERRORS as error:
            if effect.force:
                raise
            self._run.feed(events.ArrayInUse(effect.array, error_text(error)))
            return
        self._run.feed(events.ArrayLeft(effect.array, clean))

    def _begin_unblock(self, effect: effects.UnblockMembers) -> None:
        """Unblock members. Release the error gates in a separate queue, because work in the array's
        queue may be waiting for them."""

        async def release_gates() -> None:
            with logging_errors("release an error gate", effect.array):
                if self._run.is_running(effect.array):
                    await self._driver.release_gates(effect.array, effect.devices)

        self._run.put((effect.array, "gates"), release_gates)
        self._run.put(effect.array, partial(self._unblock, effect))

    async def _unblock(self, effect: effects.UnblockMembers) -> None:
        for device in effect.devices if self._run.is_running(effect.array) else ():
            unblock = partial(self._driver.unblock, effect.array, device)
            await self._run.retry_on_timeout("unblock", effect.array, unblock)

    async def _sample_member_states(self, effect: effects.SampleMemberStates) -> None:
        array = effect.array
        try:
            what = (
                why_writes_stay_blocked(self._driver.status(array))
                if self._run.is_running(array)
                else None
            )
        except EXPECTED_ERRORS as error:
            what = error_text(error)
        self._run.feed(events.MemberStatesSampled(array, what is None, what or ""))

    async def _activate(self, effect: effects.ResumeWrites) -> None:
        activate = partial(self._run.arrays.activate, effect.array)
        await self._run.retry_on_timeout("activate", effect.array, activate)

    def _queue_early_member_failure(self, effect: effects.FailEarly) -> None:
        """Start `FailEarly` in its own queue, since the array's queue may be stuck in `Apply`."""
        self._run.queue_unless_busy(
            (effect.array, "hasten"), partial(self._fail_members_early, effect)
        )

    async def _fail_members_early(self, effect: effects.FailEarly) -> None:
        with logging_errors("hasten", effect.array):
            if self._run.is_running(effect.array):
                await self._driver.hasten(
                    effect.array, effect.failed, free=effect.applied_everywhere
                )


def why_writes_stay_blocked(status: md.ArrayStatus) -> str | None:
    """Return why the array's writes must stay blocked, or None. This ignores md's write-pending
    state, which ends on activation, and I/O on members whose failure is committed."""
    for member in status.members:
        if member.blocked or (member.unacknowledged_errors and not member.faulty):
            return f"member {member.device} is blocked until every node has applied its failure"
    if not status.thread_idle:
        return "an I/O request is being retried"
    if status.writes_in_flight:
        return f"writes in flight on remaining members: {status.writes_in_flight}"
    return None
