"""The watch over this node's right to write: its I/O lease, its key, and the members' headers."""

from collections.abc import Iterable
from contextlib import suppress
from functools import partial

from mdcluster.core import effects, events
from mdcluster.core.model.foreign_writes import ForeignWrite
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.md.driver import Driver
from mdcluster.runtime.effects.array_records import EXPECTED_ERRORS
from mdcluster.runtime.effects.header_poll import HeaderPoller
from mdcluster.runtime.effects.reservations import MemberReservations
from mdcluster.runtime.effects.runner import Handlers, Runner, logging_errors


class OwnershipGuard:
    def __init__(
        self,
        run: Runner,
        driver: Driver,
        reservations: MemberReservations | None,
        header_poller: HeaderPoller,
        inherited: Iterable[ArrayId],
    ) -> None:
        self._run, self._driver = run, driver
        self._reservations, self._header_poller = reservations, header_poller
        self._unchecked = set(inherited)  # Another cluster may have adopted these arrays.
        # Writes to arrays that another cluster has adopted stay suspended until the arrays stop.
        self._adopted_elsewhere: set[ArrayId] = set()
        header_poller.on_adopted = self.on_adopted
        header_poller.on_foreign_writes = self._on_overwritten
        header_poller.on_polled = self._count_writes
        run.put(("ownership",), header_poller.poll)
        driver.check_sources_with(header_poller.find_foreign_write)

    def handlers(self) -> Handlers:
        return {effects.SuspendAllWrites: self._suspend_all}

    def close(self) -> None:
        self._header_poller.on_adopted = lambda _array, _why: None
        self._header_poller.on_foreign_writes = lambda _array, _found: None

    async def before_apply(self, array: ArrayId) -> None:
        if array in self._unchecked:
            await self.check_for_adoption(array)
            self._unchecked.discard(array)
        if not self._run.is_running(array):
            self._adopted_elsewhere.discard(array)

    def report_unless_preempted(self, failure: events.MemberFailed) -> None:
        async def report() -> None:
            if not await self.is_preempted():
                self._run.feed(failure)

        if self._reservations is None:
            self._run.feed(failure)
        else:
            self._run.put(("failed", failure.array, failure.device), report)

    async def is_preempted(self) -> bool:
        """Return whether this node's reservation key was preempted, and notify the core if so."""
        path = await self._reservations.find_preempted_member() if self._reservations else ""
        if path:
            self._run.feed(events.Preempted(path))
        return bool(path)

    async def check_for_adoption(self, array: ArrayId) -> None:
        await self._header_poller.check_for_adoption(array)

    def on_adopted(self, array: ArrayId, why: str) -> None:
        if self._run.is_running(array) and array not in self._adopted_elsewhere:
            self._adopted_elsewhere.add(array)
            self._queue_suspend_array(array)
        self._run.feed(events.AdoptedElsewhere(array, why))

    def report_unopened(self, array: ArrayId, found: dict[DeviceId, ForeignWrite]) -> None:
        self._header_poller.report_unopened(array, found)

    def _on_overwritten(self, array: ArrayId, found: dict[DeviceId, ForeignWrite]) -> None:
        texts = tuple((device, found[device].text) for device in sorted(found))
        kinds = tuple((device, found[device].kind) for device in sorted(found))
        self._run.feed(events.MembersOverwritten(array, texts, kinds))

    def _count_writes(self, arrays: Iterable[ArrayId]) -> None:
        counts: dict[ArrayId, int | None] = {}
        for array in filter(frozenset(self._driver.arrays()).__contains__, arrays):
            counts[array] = None
            with suppress(*EXPECTED_ERRORS):
                counts[array] = self._driver.write_count(array)
        if counts:
            self._run.feed(events.WritesCounted(tuple(counts.items())))

    def _suspend_all(self, effect: effects.SuspendAllWrites) -> None:
        """Suspend or resume the writes of every array, without waiting for the arrays' queues."""
        records = self._run.arrays
        was_spared = records.spared
        records.all_suspended, records.spared = effect.on, set(effect.spared)
        for array in self._driver.arrays():
            if array in records.spared or (array in was_spared and not effect.on):
                continue  # Its writes have not stopped, and need not.
            if effect.on:
                self._queue_suspend_array(array)
            else:
                self._run.put((array, "resume"), partial(self._resume_writes, array))

    async def _resume_writes(self, array: ArrayId) -> None:
        """Resume writes, unless another cluster adopted the members while they were suspended."""
        await self.check_for_adoption(array)
        self._queue_suspend_array(array)

    def _queue_suspend_array(self, array: ArrayId) -> None:
        self._run.put((array, "all"), partial(self._suspend_array, array))

    async def _suspend_array(self, array: ArrayId) -> None:
        """Apply the latest `SuspendAllWrites`, also to an array that has started meanwhile."""
        with logging_errors("suspend all writes", array):
            if self._run.is_running(array):
                on = self._run.arrays.must_hold(array) or array in self._adopted_elsewhere
                await self._driver.suspend_all(array, on)
