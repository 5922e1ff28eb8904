"""Periodic reads of member headers, to detect adoption, foreign writes and unreadable members.

Each node reads the members of the arrays that it runs, since md writes data without asking the
writer. The writer also reads the members of all other arrays.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from mdcluster.blockdev import DiskIdentity
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.md.driver import MdDriver
from mdcluster.members.discovery.device_scan import identity_of
from mdcluster.members.discovery.registry import DeviceRegistry
from mdcluster.members.errors import AdoptedByOtherClusterError, MembersError
from mdcluster.members.foreign_writes import (
    ExpectedMetadata,
    find_foreign_write,
    read_superblock_and_headers,
)
from mdcluster.members.ownership import Ownership
from mdcluster.metadata.errors import MetadataError
from mdcluster.runtime._poll_budget import PollBudget
from mdcluster.runtime.health_samples import HealthSampler
from mdcluster.status.measurements import SuperblockProbe
from mdcluster.workers import IoTimeoutError, Workers

POLL_S: Final = 1.0
_POLL_PERIOD_FACTOR_MAX: Final = 10
"""To limit CPU use, the polling period may grow to this multiple of `POLL_S`."""
ARRAYS_PER_POLL: Final = 16
BATCH_TIMEOUT_MS: Final = 250
_BATCH_KEY: Final = "ownership poll"
_OverwriteReasons = dict[DeviceId, str]


class _PollResults(NamedTuple):
    """The results of reading one array's member headers, filled in by the reading threads."""

    overwritten: _OverwriteReasons
    header_reads: dict[DeviceId, SuperblockProbe]
    intact: set[DeviceId]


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
        ownership: Ownership,
        driver: MdDriver,
        registry: DeviceRegistry,
        deadline_ms: int,
        health_sampler: HealthSampler | None = None,
        all_arrays_if_writer: Callable[[], Iterable[ArrayId]] = tuple,
    ) -> None:
        self._health_sampler = health_sampler
        self._all_arrays_if_writer = all_arrays_if_writer
        self._ownership = ownership
        self._driver = driver
        self._registry = registry
        self._deadline_ms = deadline_ms
        # The poll has its own threads, so that a slow read cannot make a superblock write time out.
        self._workers = Workers()
        self.on_adopted: Callable[[ArrayId, str], None] = lambda _array, _why: None
        self.expected_metadata: Callable[[ArrayId], Mapping[DeviceId, ExpectedMetadata]] = (
            lambda _array: {}
        )
        self.on_overwritten: Callable[[ArrayId, _OverwriteReasons], None] = lambda _array, _found: (
            None
        )
        self.on_polled: Callable[[Sequence[ArrayId]], None] = lambda _arrays: None
        # Results are kept between polls, because a slow read may complete after its poll.
        self._header_reads: dict[ArrayId, dict[DeviceId, SuperblockProbe]] = {}
        self._overwritten_arrays: set[ArrayId] = set()  # as last reported to `on_overwritten`
        self._loop = asyncio.get_running_loop()
        ownership.on_write_refused = self._report_adopted_soon

    async def poll(self) -> None:
        """Check a batch of arrays per period, forever. Every batch includes arrays with errors."""
        due: list[ArrayId] = []
        budget = PollBudget()
        while True:
            await asyncio.sleep(budget.period_s(POLL_S, _POLL_PERIOD_FACTOR_MAX * POLL_S))
            budget = PollBudget()
            arrays = dict.fromkeys((*self._driver.arrays(), *self._all_arrays_if_writer()))
            due = due or list(arrays)
            batch, due = due[:ARRAYS_PER_POLL], due[ARRAYS_PER_POLL:]
            self._header_reads = {array: self._header_reads.get(array, {}) for array in arrays}
            if self._health_sampler:
                self._health_sampler.keep_only(arrays)
                batch += self._health_sampler.arrays_with_errors()[:ARRAYS_PER_POLL]
            batch = [array for array in dict.fromkeys(batch) if array in arrays]
            for array, results in (await self._check_arrays(batch)).items():
                probes = {
                    device: results.header_reads.pop(device) for device in [*results.header_reads]
                }
                if self._health_sampler:
                    self._health_sampler.record_poll(array, probes)
            self.on_polled(batch)

    async def check_for_adoption(self, array: ArrayId) -> None:
        """Check now whether another cluster has adopted a member, and call `on_adopted` if so."""
        await self._check_open_members(array)

    async def find_foreign_write(self, array: ArrayId, sources: Collection[DeviceId] = ()) -> str:
        """Return a description of any write by another program to a member's headers, or ''.

        Each member in `sources` must be found intact. An overwritten disk may be too slow to
        answer, or may have been failed since the caller read its data.
        """
        results = await self._check_open_members(array)
        unproven = (
            f"cannot confirm that {self._registry.path_of(device) or device} is intact"
            for device in sources
            if device not in results.intact
        )
        return next(iter(results.overwritten.values()), "") or next(unproven, "")

    async def _check_open_members(self, array: ArrayId) -> _PollResults:
        results = _PollResults({}, {}, set())
        opened = (one for one in self._members(array, results) if one.identity is not None)
        await asyncio.gather(*map(self._check_member, opened))
        self._report_overwritten(array, results.overwritten)
        return results

    async def _check_arrays(self, arrays: Sequence[ArrayId]) -> dict[ArrayId, _PollResults]:
        found = {
            array: _PollResults({}, self._header_reads.get(array, {}), set()) for array in arrays
        }
        await self._check_batch(deque(m for one in arrays for m in self._members(one, found[one])))
        for array in arrays:
            self._report_overwritten(array, found[array].overwritten)
        return found

    def _report_overwritten(self, array: ArrayId, found: _OverwriteReasons) -> None:
        if found or array in self._overwritten_arrays:
            self.on_overwritten(array, dict(found))
        (self._overwritten_arrays.add if found else self._overwritten_arrays.discard)(array)

    def _members(self, array: ArrayId, results: _PollResults) -> Iterator[_PolledMember]:
        expected, opened = self.expected_metadata(array), self._driver.in_use_by(array)
        for device in opened or expected:
            path = self._registry.path_of(device)
            if path is None and opened:
                path = self._registry.former_paths.get(device)
            if path is None:
                results.header_reads[device] = SuperblockProbe(
                    "it is not found; check its path and [driver] members"
                )
            else:
                yield _PolledMember(device, path, opened.get(device), expected.get(device), results)

    async def _check_batch(self, unread: deque[_PolledMember]) -> None:
        """Read all members in one thread, since a thread switch costs more than a read. If a member
        blocks that thread, each remaining member gets its own thread."""

        def read_all() -> None:
            for member in _drain(unread):
                self._read(member)

        if unread:
            with suppress(IoTimeoutError):
                await self._workers.run(_BATCH_KEY, BATCH_TIMEOUT_MS, read_all)
        await asyncio.gather(*map(self._check_member, _drain(unread)))

    async def _check_member(self, member: _PolledMember) -> None:
        try:
            await self._workers.run(member.path, self._deadline_ms, partial(self._read, member))
        except IoTimeoutError:
            member.results.header_reads[member.device] = SuperblockProbe("it does not answer")

    def _read(self, member: _PolledMember) -> None:
        began_s = time.monotonic()
        try:
            headers = read_superblock_and_headers(member.path)
            took_ms = (time.monotonic() - began_s) * 1000 / (1 + len(headers[1]))  # mean per read
            read = SuperblockProbe(self._why_wrong_device(member, headers), took_ms)
        except MembersError:
            read = SuperblockProbe("it is gone")
        except MetadataError as error:
            read = SuperblockProbe(error.what)
            self._is_adopted(member)  # The cluster area may be readable despite the error.
        member.results.header_reads[member.device] = read

    def _why_wrong_device(self, member: _PolledMember, headers: tuple[bytes, list[bytes]]) -> str:
        """Return why the device is not the expected member, or ''. If md has the member open, an
        adoption or overwritten headers are reported to the core instead of being returned."""
        if self._is_adopted(member, headers[1]):
            return "another cluster has adopted it" * (member.identity is None)
        why = find_foreign_write(member.path, member.expected, headers) if member.expected else None
        if member.identity is None:
            return why or ""
        if why:
            member.results.overwritten[member.device] = why
        if identity_of(member.path) != member.identity:
            return "another device has its name now"
        if why == "":
            member.results.intact.add(member.device)
        return ""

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
