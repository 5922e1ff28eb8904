"""Applying commits to this host's md arrays, by running the steps from `mdcluster.md.plan`."""

import asyncio
from collections.abc import Iterable, Iterator

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import ARRAYS_MAX, ArrayId, Incarnation
from mdcluster.core.rules.geometry import survives_without
from mdcluster.host.caches.members import WRITES_WAIT_MS, switch_off
from mdcluster.md.driver import Driver
from mdcluster.md.kernel.linux.page_cache import PageCaches
from mdcluster.md.plan import Add, BeforeRunHook, MissingMemberError, Start, Step, plan, run_steps
from mdcluster.md.results import DriverError
from mdcluster.members.disks.member_disks import MemberDisks
from mdcluster.members.slots import slot_offset_sectors
from mdcluster.scheduling.workers import Workers


class LocalArrays:
    def __init__(
        self,
        me: Incarnation,
        driver: Driver,
        disks: MemberDisks,
        *,
        spectator: bool,
        known: Iterable[ArrayState],
    ) -> None:
        """`known` has the array states that were stored when this daemon started.

        This incarnation's bitmap slots in those states are never cleared here: an earlier daemon
        may have used them, and they may be the only record of the chunks that differ."""
        self._me = me
        self._driver = driver
        self._disks = disks
        self._spectator = spectator
        self._page_caches = PageCaches()
        self._cache_workers = Workers(4 * ARRAYS_MAX)
        slots = ((state.uuid, state.slot_of(me)) for state in known)
        self._used_slots = {(array, slot.index) for array, slot in slots if slot is not None}

    def wants(self, state: ArrayState) -> bool:
        if self._spectator:
            return bool(state.running) and not state.exclusive
        return self._me in state.running

    async def apply(self, state: ArrayState, before_run: BeforeRunHook) -> None:
        """Bring the array to `state`. A repeated call continues where a failed call stopped."""
        try:
            await self._apply(state, before_run)
        except DriverError:
            # md refuses some changes to a spectator's read-only array, so restart the array.
            runs = self._spectator and state.uuid in self._driver.arrays()
            if not runs or await self._driver.why_in_use(state.uuid):
                raise
            await self._driver.stop(state.uuid)
            await self._apply(state, before_run)

    async def _apply(self, state: ArrayState, before_run: BeforeRunHook) -> None:
        here = state.uuid in self._driver.arrays()
        wanted, verifier = self.wants(state), self._disks.verifier
        paths = await verifier.paths_of(state, finds_open=self._spectator) if wanted else {}
        missing = [m.device for m in state.in_sync if m.device not in paths]
        if wanted and self._spectator and missing and not survives_without(state, *missing):
            raise MissingMemberError(
                f"array {state.name}: not found on this node: {', '.join(missing)}; make the disks "
                "visible here"
            )
        if here and wanted:
            self._driver.raise_if_call_is_late(state.uuid)  # A plan would take its work for done.
        slot_sectors = -1
        status = self._driver.status(state.uuid) if here else None
        adds_bitmap = status is not None and state.writes_bitmap and not status.has_bitmap
        if wanted and not self._spectator and (adds_bitmap or not here):
            slot_sectors = await self._prepare_own_slot(state, stale=adds_bitmap)
            status = self._driver.status(state.uuid) if here else None
        steps = plan(
            status,
            state,
            self._me,
            paths,
            slot_offset_sectors=slot_sectors,
            spectator=self._spectator,
        )
        if not self._spectator:  # A cache that stays on must not keep an array from starting.
            exposed = _new_paths_with_unprotected_cache(steps)
            await asyncio.gather(
                *(switch_off(path, self._cache_workers, WRITES_WAIT_MS) for path in exposed)
            )
        await run_steps(self._driver, steps, before_run)
        self._disks.membership.note_attached(state.uuid)
        device = self._driver.status(state.uuid).device if wanted and state.exclusive else ""
        await self._page_caches.drop_if_due(state, device)

    async def _prepare_own_slot(self, state: ArrayState, *, stale: bool) -> int:
        """Return the offset of this incarnation's bitmap slot, clearing it before its first use."""
        slot = state.slot_of(self._me)
        if slot is None:
            raise DriverError(f"array {state.name}: the commit lists no bitmap slot for this node")
        if stale or (state.uuid, slot.index) not in self._used_slots:
            if problem := await self._disks.writer.clear_own_slot(state, slot.index):
                raise DriverError(f"array {state.name}: bitmap slot {slot.index}: {problem}")
            self._used_slots.add((state.uuid, slot.index))
        return slot_offset_sectors(state, slot.index)

    async def leave(self, array: ArrayId, *, force: bool) -> bool:
        """Stop the array, wait until no write can still land, and return whether it was clean."""
        if array not in self._driver.arrays():
            return True
        return await self._driver.stop(array, force=force)


def _new_paths_with_unprotected_cache(steps: Iterable[Step]) -> Iterator[str]:
    for step in steps:
        if isinstance(step, Start):
            protected = {m.device for m in step.state.members if m.protected_cache}
            yield from (path for device, path in step.paths if device not in protected)
        elif isinstance(step, Add) and not step.member.protected_cache:
            yield step.path
