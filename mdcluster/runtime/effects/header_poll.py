"""Periodic reads of member headers, to detect adoption, foreign writes and unreadable members.

Each node reads the members of the arrays that it runs, since md writes data without asking the
writer. The writer also reads the members of all other arrays. Each read yields `Evidence`.
`poll_schedule.py` chooses the arrays. A disk that hangs delays only the report of its own array.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from mdcluster.core.model.foreign_writes import ForeignWrite
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.rules.copies.records import DiskFinding, Evidence
from mdcluster.host.blockdev import DiskIdentity
from mdcluster.md.driver import Driver
from mdcluster.members.discovery.device_scan import identity_of
from mdcluster.members.discovery.registry import DeviceRegistry
from mdcluster.members.errors import AdoptedByOtherClusterError, MembersError
from mdcluster.members.foreign_writes import (
    ExpectedMetadata,
    judge_metadata,
    read_superblock_and_headers,
)
from mdcluster.members.ownership import OwnerCheck
from mdcluster.metadata.errors import MetadataError
from mdcluster.runtime.effects.poll_schedule import PollSchedule
from mdcluster.runtime.health_samples import HealthSampler
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.scheduling.scheduler import PRIORITIES, Urgency, current_priority
from mdcluster.scheduling.workers import IoTimeoutError, Workers
from mdcluster.status.measurements import SuperblockProbe

POLL_S: Final = 1.0
ARRAYS_PER_POLL: Final = 16
BATCH_TIMEOUT_MS: Final = 250
_BATCH_KEY: Final = "ownership poll"
_ForeignWrites = dict[DeviceId, ForeignWrite]


class _PollResults(NamedTuple):
    """The results of reading one array's member headers, filled in by the reading threads."""

    overwritten: _ForeignWrites
    header_reads: dict[DeviceId, SuperblockProbe]
    evidence: dict[DeviceId, Evidence]  # lacks the disks whose read was inconclusive

    def record(self, device: DeviceId, read: SuperblockProbe, finding: DiskFinding | None) -> None:
        if finding is not None:
            self.evidence[device] = Evidence(finding, boottime_ms())
        self.header_reads[device] = read


class _PolledMember(NamedTuple):
    """A member whose headers are to be read. `identity` is None unless md has the member open."""

    device: DeviceId
    path: str
    identity: DiskIdentity | None
    expected: ExpectedMetadata | None
    results: _PollResults


class HeaderPoller:
    def __init__(
        self,
        ownership: OwnerCheck,
        driver: Driver,
        registry: DeviceRegistry,
        deadline_ms: int,
        health_sampler: HealthSampler,
        all_arrays_if_writer: Callable[[], Iterable[ArrayId]],
        expected_metadata: Callable[[ArrayId], Mapping[DeviceId, ExpectedMetadata]],
    ) -> None:
        self._health_sampler = health_sampler
        self._all_arrays_if_writer = all_arrays_if_writer
        self._expected_metadata = expected_metadata
        self._ownership = ownership
        self._driver = driver
        self._registry = registry
        self._deadline_ms = deadline_ms
        # The poll has its own locks, so that a slow read cannot make a superblock write time out.
        self._workers = Workers()
        self.on_adopted: Callable[[ArrayId, str], None] = lambda _array, _why: None
        self.on_foreign_writes: Callable[[ArrayId, _ForeignWrites], None] = lambda *_: None
        self.on_polled: Callable[[Sequence[ArrayId]], None] = lambda _arrays: None
        self._schedule = PollSchedule(POLL_S, ARRAYS_PER_POLL, health_sampler.was_used)
        self._slow_arrays: set[ArrayId] = set()  # an earlier poll still waits for their members
        self._overwritten_arrays: dict[ArrayId, _ForeignWrites] = {}  # as last reported
        self._loop = asyncio.get_running_loop()
        ownership.on_write_refused = self._report_adopted_soon

    async def poll(self) -> None:
        """Check a batch of arrays per period, forever."""
        current_priority.set(PRIORITIES[Urgency.BACKGROUND])
        async with asyncio.TaskGroup() as slow_polls:
            while True:
                await asyncio.sleep(POLL_S)
                found = {array: _PollResults({}, {}, {}) for array in self._next_batch()}
                with self._schedule.counting_cost():
                    members = {array: [*self._members(array, found[array])] for array in found}
                await self._read_in_one_thread(deque(m for one in members.values() for m in one))
                for array, results in found.items():
                    if unread := [
                        m for m in members[array] if m.device not in results.header_reads
                    ]:
                        self._slow_arrays.add(array)
                        slow_polls.create_task(self._finish_slow_poll(array, unread, results))
                    else:
                        self._report(array, results)
                self.on_polled([*found])

    def _next_batch(self) -> list[ArrayId]:
        arrays = dict.fromkeys((*self._driver.arrays(), *self._all_arrays_if_writer()))
        self._health_sampler.keep_only(arrays)
        failing = self._health_sampler.arrays_with_errors()
        batch = self._schedule.next_batch(arrays, failing)
        return [array for array in batch if array not in self._slow_arrays]

    async def _finish_slow_poll(
        self, array: ArrayId, unread: Iterable[_PolledMember], results: _PollResults
    ) -> None:
        await asyncio.gather(*(self._check_member(one, self._read_for_poll) for one in unread))
        self._slow_arrays.remove(array)
        self._report(array, results)

    def _report(self, array: ArrayId, results: _PollResults) -> None:
        with self._schedule.counting_cost():
            self._report_overwritten(array, results.overwritten)
            # The sampler gets copies, as a late read may still add its result.
            self._health_sampler.record_poll(array, {**results.header_reads}, {**results.evidence})

    async def check_for_adoption(self, array: ArrayId) -> None:
        """Check now whether another cluster has adopted a member, and call `on_adopted` if so."""
        await self._check_open_members(array)

    async def find_foreign_write(
        self, array: ArrayId, sources: Collection[DeviceId] = ()
    ) -> str | None:
        """Return a description of any write by another program to a member's headers, or None.

        Each member in `sources` must be found intact. An overwritten disk may be too slow to
        answer, or may have been failed since the caller read its data.
        """
        results = await self._check_open_members(array)
        unproven = (
            f"cannot confirm that {self._registry.path_of(device) or device} is intact"
            for device in sources
            if (seen := results.evidence.get(device)) is None
            or seen.finding is not DiskFinding.INTACT
        )
        overwritten = (one.text for one in results.overwritten.values())
        return next(overwritten, None) or next(unproven, None)

    async def _check_open_members(self, array: ArrayId) -> _PollResults:
        results = _PollResults({}, {}, {})
        opened = (one for one in self._members(array, results) if one.identity is not None)
        await asyncio.gather(*(self._check_member(one, self._read) for one in opened))
        self._report_overwritten(array, results.overwritten)
        return results

    def report_unopened(self, array: ArrayId, found: _ForeignWrites) -> None:
        """Add findings on members that md has not opened, until the array's next poll."""
        self._report_overwritten(array, self._overwritten_arrays.get(array, {}) | found)

    def _report_overwritten(self, array: ArrayId, found: _ForeignWrites) -> None:
        if found or array in self._overwritten_arrays:
            self.on_foreign_writes(array, dict(found))
        if found:
            self._overwritten_arrays[array] = dict(found)
        else:
            self._overwritten_arrays.pop(array, None)

    def _members(self, array: ArrayId, results: _PollResults) -> Iterator[_PolledMember]:
        expected, opened = self._expected_metadata(array), self._driver.in_use_by(array)
        for device in opened or expected:
            path = self._registry.path_of(device)
            if path is None and opened:
                path = self._registry.former_paths.get(device)
            if path is None:
                read = SuperblockProbe("it is not found; check its path and [driver] members")
                results.record(device, read, DiskFinding.UNREACHABLE)
            else:
                yield _PolledMember(device, path, opened.get(device), expected.get(device), results)

    async def _read_in_one_thread(self, unread: deque[_PolledMember]) -> None:
        """Read members until `BATCH_TIMEOUT_MS` is over. A thread switch costs more than a read."""

        def read_all() -> None:
            for member in _drain(unread):
                self._read_for_poll(member)

        if unread:
            with suppress(IoTimeoutError):
                await self._workers.run(_BATCH_KEY, BATCH_TIMEOUT_MS, read_all)
        unread.clear()

    async def _check_member(
        self, member: _PolledMember, read: Callable[[_PolledMember], None]
    ) -> None:
        try:
            await self._workers.run(member.path, self._deadline_ms, partial(read, member))
        except IoTimeoutError:
            silent = SuperblockProbe("it does not answer")
            member.results.record(member.device, silent, DiskFinding.UNREACHABLE)

    def _read_for_poll(self, member: _PolledMember) -> None:
        with self._schedule.counting_cost():
            self._read(member)

    def _read(self, member: _PolledMember) -> None:
        began_s = time.monotonic()
        try:
            headers = read_superblock_and_headers(member.path)
            took_ms = (time.monotonic() - began_s) * 1000 / (1 + len(headers[1]))  # mean per read
            finding, problem = self._examine(member, headers)
            read = SuperblockProbe(problem, took_ms)
        except MembersError:
            finding, read = DiskFinding.UNREACHABLE, SuperblockProbe("it is gone")
        except MetadataError as error:
            finding, read = DiskFinding.UNREACHABLE, SuperblockProbe(error.what)
            self._is_adopted(member)  # The cluster area may be readable despite the error.
        member.results.record(member.device, read, finding)

    def _examine(
        self, member: _PolledMember, headers: tuple[bytes, list[bytes]]
    ) -> tuple[DiskFinding | None, str]:
        """Return the finding, and any problem for health reports. If md has the member open, an
        adoption or overwritten headers go to the core instead, which reports them itself."""
        is_open = member.identity is not None
        if self._is_adopted(member, headers[1]):
            return DiskFinding.OVERWRITTEN, "" if is_open else "another cluster has adopted it"
        verdict = judge_metadata(member.path, member.expected, headers) if member.expected else None
        if isinstance(verdict, ForeignWrite) and is_open:
            member.results.overwritten[member.device] = verdict
        if is_open and identity_of(member.path) != member.identity:
            return DiskFinding.UNREACHABLE, "another device has its name now"
        if isinstance(verdict, ForeignWrite):
            return DiskFinding.OVERWRITTEN, "" if is_open else verdict.text
        problem = "" if headers[0] else "its superblock has a bad sector"
        return verdict, problem

    def _is_adopted(self, member: _PolledMember, headers: list[bytes] | None = None) -> bool:
        try:
            self._ownership.check(member.path, member.identity, headers)
        except AdoptedByOtherClusterError as error:
            if member.identity is not None:
                self._report_adopted_soon(member.identity, str(error))
            return True
        return False

    def _report_adopted_soon(self, identity: DiskIdentity, why: str) -> None:
        self._loop.call_soon_threadsafe(self._report_adopted, identity, why)

    def _report_adopted(self, identity: DiskIdentity, why: str) -> None:
        for array in self._driver.arrays():
            if identity in self._driver.in_use_by(array).values():
                self.on_adopted(array, why)


def _drain(members: deque[_PolledMember]) -> Iterator[_PolledMember]:
    """Yield and remove the members. Several threads may drain the same deque at once."""
    with suppress(IndexError):
        while True:
            yield members.popleft()
