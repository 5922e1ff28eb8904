"""Prepare rounds, and the reads and writes of the members' metadata."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial

from mdcluster.core import effects, events
from mdcluster.core.model.ids import ArrayId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.copies import verdicts
from mdcluster.md.driver import Driver
from mdcluster.members.disks.member_disks import MemberDisks
from mdcluster.runtime.effects.array_records import EXPECTED_ERRORS, error_text
from mdcluster.runtime.effects.copy_checks import CopyChecks
from mdcluster.runtime.effects.ownership import OwnershipGuard
from mdcluster.runtime.effects.reservations import MemberReservations
from mdcluster.runtime.effects.runner import Handlers, Runner, log, problem_text


@dataclass
class DiskEffects:
    _run: Runner
    _driver: Driver
    _disks: MemberDisks
    _ownership: OwnershipGuard
    _copy_checks: CopyChecks
    _reservations: MemberReservations | None
    _start_problem: Callable[[ArrayId], Awaitable[str | None]]  # why this host cannot start it

    def handlers(self) -> Handlers:
        return {
            effects.WriteSuperblocks: lambda e: self._run.queue_with_result(
                ("meta", e.entry.key),
                self._write_superblocks,
                e,
                lambda why: events.SuperblocksWritten(
                    ArrayId(e.entry.key), e.entry.version, (), (), why
                ),
            ),
            effects.WriteNonces: lambda e: self._run.queue_with_result(
                ("nonces", e.op),
                self._write_nonces,
                e,
                lambda why: events.NoncesWritten(e.op, Refusal(Code.PREPARE_FAILED, why), ()),
            ),
            effects.DropNonces: lambda e: self._run.put(
                ("nonces", e.op), partial(self._drop_nonces, e)
            ),
            effects.EraseSuperblock: lambda e: self._run.queue_with_error_reply(
                ("erase", e.op), self._erase_superblock, e, lambda why: events.Erased(e.op, why)
            ),
            effects.PrepareDevices: self._begin_prepare,
            effects.ForgetPrepared: lambda e: self._run.arrays.abandon_stop(e.op),
            effects.ProbeMember: lambda e: self._run.queue_with_error_reply(
                ("probe", e.array, e.device),
                lambda e: self._disks.writer.probe(self._disks.access.state(e.array), e.device),
                e,
                lambda why: events.Probed(e.op, why),
            ),
            effects.ReadLeaveRecords: self._begin_read_leave_records,
        }

    def _begin_prepare(self, effect: effects.PrepareDevices) -> None:
        op, array = effect.op, effect.array
        if effect.check_unused:
            key = ("prepare", op)
            if not self._run.busy(key):  # The writer may repeat a request that is still running.
                self._run.queue_with_error_reply(
                    key, self._why_in_use, array, lambda why: events.Prepared(op, why, (), ())
                )
        elif not effect.stopping and not effect.readonly:
            self._run.put(array, partial(self._run.arrays.discard_stop_rounds, array))
            if self._run.busy(("prepare", op)):
                return  # The writer has repeated its request, and the first scan is still running.
            self._run.queue_with_result(
                ("prepare", op),
                self._prepare_devices,
                effect,
                lambda why: events.Prepared(op, why, (), ()),
            )
        elif self._run.arrays.register_stop_round(op, array):
            self._run.put(array, partial(self._prepare_stop, effect))
        else:
            self._run.feed(events.Prepared(op, "too many stops are being prepared", (), ()))

    async def _prepare_devices(self, effect: effects.PrepareDevices) -> events.Prepared:
        """Check that this node can use the disks in `claims`, or can reshape if there are none."""
        array, reshape = effect.array, not effect.claims
        changes = reshape or any(claim.nonce for claim in effect.claims)
        if changes and self._run.is_running(array):
            why = await self._driver.why_not_change(array, reshape=reshape)
            if why:
                return events.Prepared(effect.op, str(why), (), ())
        if effect.size_sectors and (
            why := await self._disks.verifier.size_problem(array, effect.size_sectors)
        ):
            return events.Prepared(effect.op, str(why), (), ())
        result = await self._disks.verifier.prepare(effect.claims, named=effect.paths_are_local)
        # Every start begins with this round, so a refusal here leaves nothing to undo. The writer
        # still needs this node's view of the members, to recognise another node's old copies.
        is_start = not (reshape or self._run.is_running(array))
        if is_start and (unfit := await self._start_problem(array)):
            return events.Prepared(effect.op, unfit, result.found, result.missing)
        targets = {claim.device: claim.path for claim in effect.claims if claim.nonce}
        if (
            targets
            and self._run.is_running(array)
            and (refusal := await self._copy_checks.target_refusal(array, targets))
        ):
            return events.Prepared(effect.op, str(refusal), (), ())
        if self._reservations and not result.problem:
            found = [claim for claim in effect.claims if claim.device in dict(result.found)]
            if why := await self._reservations.register(found, running=self._run.is_running(array)):
                return events.Prepared(effect.op, str(why), (), ())
        problem = result.problem.text if result.problem else ""
        return events.Prepared(effect.op, problem, result.found, result.missing)

    async def _why_in_use(self, array: ArrayId) -> Refusal | None:
        return await self._driver.why_in_use(array) if self._run.is_running(array) else None

    async def _prepare_stop(self, effect: effects.PrepareDevices) -> None:
        prepare = (
            self._run.arrays.prepare_read_only if effect.readonly else self._run.arrays.prepare_stop
        )
        problem = await prepare(effect.op, effect.array)
        if self._run.arrays.stopped_uncleanly(effect.array):
            self._run.feed(events.StoppedUncleanly(effect.array))
        self._run.feed(events.Prepared(effect.op, problem_text(problem), (), ()))

    async def _write_superblocks(
        self, effect: effects.WriteSuperblocks
    ) -> events.SuperblocksWritten:
        entry = effect.entry
        written, failed = await self._disks.writer.write_superblocks(
            entry, effect.on_members, late_writes=effect.late_writes
        )
        found = [verdict for _, verdict in failed]
        if any(isinstance(one, verdicts.Overwritten) for one in found):
            # A member may have been overwritten. The periodic check may be many seconds away.
            await self._ownership.check_for_adoption(ArrayId(entry.key))
        if adopted := [one for one in found if isinstance(one, verdicts.OwnedElsewhere)]:
            self._ownership.on_adopted(ArrayId(entry.key), adopted[0].message)
        self._driver.note_unwritable(ArrayId(entry.key), dict(failed))
        if failed and await self._ownership.is_preempted():
            written, failed = (), ()
        state = entry.state
        if self._reservations and written and state.released:
            done = (m.device for m in state.members if m.device not in dict(failed))
            await self._reservations.clear(self._reservations.paths_of(done))
        return events.SuperblocksWritten(ArrayId(entry.key), entry.version, written, failed)

    async def _erase_superblock(self, effect: effects.EraseSuperblock) -> Refusal | None:
        paths = await self._reservations.verified_paths(effect.device) if self._reservations else []
        why = await self._disks.eraser.erase(effect.array, effect.device, effect.path, effect.force)
        if self._reservations and not why:
            await self._reservations.clear_unless_fencing(paths, effect.absent)
        return why

    async def _write_nonces(self, effect: effects.WriteNonces) -> events.NoncesWritten:
        targets = {} if effect.adopt else {one.device: one.path for one in effect.members}
        if targets and (refusal := await self._copy_checks.target_refusal(effect.array, targets)):
            why = await self._copy_checks.restart_advice(effect.array) or refusal
            return events.NoncesWritten(effect.op, why, ())
        nonces = await self._disks.claims.write_nonces(
            effect.op, effect.array, effect.members, effect.force, effect.adopt
        )
        if isinstance(nonces, Refusal):
            return events.NoncesWritten(effect.op, nonces, ())
        return events.NoncesWritten(effect.op, None, nonces)

    async def _drop_nonces(self, effect: effects.DropNonces) -> None:
        """Remove the nonces. A failure is only logged, since a leftover nonce is harmless."""
        try:
            await self._disks.claims.drop_nonces(effect.op)
        except EXPECTED_ERRORS as error:
            log.error(
                "cannot remove identification marks (nonces) from the devices: %s",
                error_text(error),
            )

    def _begin_read_leave_records(self, effect: effects.ReadLeaveRecords) -> None:
        async def read() -> None:
            disks = self._disks
            states = (*disks.access.arrays(), *effect.earlier_states)
            records = await disks.leave_records.read(states, effect.incarnation)
            self._run.feed(events.LeaveRecordsRead(records))

        self._run.queue_unless_busy(("leave records", effect.incarnation), read)
