"""The watch over the disks of snapshots.

To the driver and the header poll, a snapshot is an array with one member. The core knows no such
array, so the events of a snapshot end here. Once its disk is overwritten, its reads fail.
"""

import logging
from collections.abc import Callable, Iterator
from functools import partial

from mdcluster.core import events
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.rules.snapshots import snapshot_array
from mdcluster.md.driver import Driver
from mdcluster.members.disks.member_disks import MemberDisks
from mdcluster.members.foreign_writes import ExpectedMetadata
from mdcluster.runtime.effects.array_records import EXPECTED_ERRORS
from mdcluster.runtime.effects.work_queues import WorkQueues

log = logging.getLogger(__name__)

_DiskEvent = (
    events.MemberFailed
    | events.BadSectors
    | events.StoppedUncleanly
    | events.MembersOverwritten
    | events.AdoptedElsewhere
)


class SnapshotWatch:
    def __init__(
        self,
        driver: Driver,
        disks: MemberDisks,
        stored_array: Callable[[ArrayId], ArrayState | None],
        feed_core: Callable[[events.Event], None],
        queues: WorkQueues,
    ) -> None:
        self._driver, self._disks, self._queues = driver, disks, queues
        self._stored_array, self._feed_core = stored_array, feed_core

    def arrays_and_snapshots(self) -> Iterator[ArrayId]:
        for state in self._disks.access.arrays():
            yield state.uuid
            if state.snapshot is not None and state.snapshot.ready:
                yield state.snapshot.uuid

    def state_of(self, array: ArrayId) -> ArrayState | None:
        origin = self._origin_of(array)
        return snapshot_array(origin) if origin else self._stored_array(array)

    def expected_metadata(self, array: ArrayId) -> dict[DeviceId, ExpectedMetadata]:
        if (origin := self._origin_of(array)) is None:
            return self._disks.expected_metadata(array)
        (member,) = snapshot_array(origin).members
        device, opened = member.device, self._driver.in_use_by(array).get(member.device)
        return {device: ExpectedMetadata(origin.uuid, device, member.version_at_failure, opened)}

    def _origin_of(self, snapshot: ArrayId) -> ArrayState | None:
        states = () if self._stored_array(snapshot) else self._disks.access.arrays()
        return next((one for one in states if one.snapshot and one.snapshot.uuid == snapshot), None)

    def feed(self, event: events.Event) -> None:
        """Pass an event to the core, unless it is about a snapshot, which may have just ended."""
        if not isinstance(event, _DiskEvent) or self._stored_array(event.array):
            self._feed_core(event)
        elif isinstance(event, events.AdoptedElsewhere):
            self._fail_reads_soon(event.array, event.why)
        elif isinstance(event, events.MembersOverwritten) and event.members:
            self._fail_reads_soon(event.array, event.members[0][1])

    def _fail_reads_soon(self, snapshot: ArrayId, why: str) -> None:
        if not self._queues.busy(snapshot):
            self._queues.put(snapshot, partial(self._fail_reads, snapshot, why))

    async def _fail_reads(self, snapshot: ArrayId, why: str) -> None:
        for device in self._driver.in_use_by(snapshot):
            log.error("snapshot %s: %s; discard the data that was read from it", snapshot, why)
            try:
                await self._driver.fail(snapshot, device)
            except EXPECTED_ERRORS as error:
                log.error("snapshot %s: cannot make its reads fail: %s", snapshot, error)
