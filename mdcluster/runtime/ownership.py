"""Watches the members of running arrays for adoption by another cluster, and for foreign writes.

Each node reads the headers itself: its md writes without asking the writer.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from mdcluster.core.model import ArrayId, DeviceId
from mdcluster.md.driver import Identity, MdDriver
from mdcluster.members.errors import AdoptedError
from mdcluster.members.evidence import Expected, foreign_write
from mdcluster.members.ownership import Ownership
from mdcluster.members.registry import Registry
from mdcluster.workers import AccessLateError, Workers

POLL_S: Final = 1.0
ARRAYS_PER_POLL: Final = 16
BATCH_MS: Final = 250
_BATCH_KEY: Final = "ownership poll"
_Overwritten = dict[DeviceId, str]


class _Member(NamedTuple):
    """found: takes the evidence; all members of the array share it."""

    path: str
    identity: Identity
    expected: Expected | None
    found: _Overwritten


class OwnershipWatch:
    """Lives in the event loop. The executor sets `on_adopted`, `expected` and `on_overwritten`."""

    def __init__(
        self, ownership: Ownership, driver: MdDriver, registry: Registry, deadline_ms: int
    ) -> None:
        self._ownership = ownership
        self._driver = driver
        self._registry = registry
        self._deadline_ms = deadline_ms
        self._workers = Workers()  # a late read here must not fail a superblock write
        self.on_adopted: Callable[[ArrayId, str], None] = lambda _array, _why: None
        self.expected: Callable[[ArrayId], Mapping[DeviceId, Expected]] = lambda _array: {}
        self.on_overwritten: Callable[[ArrayId, _Overwritten], None] = lambda _array, _found: None
        self._overwritten: set[ArrayId] = set()  # as last reported
        self._loop = asyncio.get_running_loop()
        ownership.on_refused = self._report_soon

    async def poll(self) -> None:
        """Check all running arrays in turn, until cancelled."""
        due: list[ArrayId] = []
        while True:
            await asyncio.sleep(POLL_S)
            due = due or list(self._driver.arrays())
            batch, due = due[:ARRAYS_PER_POLL], due[ARRAYS_PER_POLL:]
            await self._check_arrays(batch)

    async def check(self, array: ArrayId) -> None:
        """Read the members that md has open now; an adoption is reported before this returns."""
        found: _Overwritten = {}
        await asyncio.gather(*map(self._check_member, self._members(array, found)))
        self._report_overwritten(array, found)

    async def overwritten(self, array: ArrayId) -> str:
        """Check the array now. Returns the evidence of a foreign write to any member, or ''."""
        found = (await self._check_arrays([array]))[array]
        return next(iter(found.values()), "")

    async def _check_arrays(self, arrays: Sequence[ArrayId]) -> dict[ArrayId, _Overwritten]:
        found: dict[ArrayId, _Overwritten] = {array: {} for array in arrays}
        await self._check_batch(deque(m for one in arrays for m in self._members(one, found[one])))
        for array in arrays:
            self._report_overwritten(array, found[array])
        return found

    def _report_overwritten(self, array: ArrayId, found: _Overwritten) -> None:
        if found or array in self._overwritten:
            self.on_overwritten(array, dict(found))
        (self._overwritten.add if found else self._overwritten.discard)(array)

    def _members(self, array: ArrayId, found: _Overwritten) -> Iterator[_Member]:
        expected = self.expected(array)
        for device, identity in self._driver.in_use_by(array).items():
            path = self._registry.path_of(device) or self._registry.former_paths.get(device)
            if path is not None:
                yield _Member(path, identity, expected.get(device), found)

    async def _check_batch(self, unread: deque[_Member]) -> None:
        """One thread reads them all, since a hand-off costs more than a read. If a member holds
        it up, the rest get a thread each."""

        def read_all() -> None:
            for member in _drain(unread):
                self._read(member)

        if unread:
            with suppress(AccessLateError):
                await self._workers.run(_BATCH_KEY, BATCH_MS, read_all)
        await asyncio.gather(*map(self._check_member, _drain(unread)))

    async def _check_member(self, member: _Member) -> None:
        with suppress(AccessLateError):
            await self._workers.run(member.path, self._deadline_ms, partial(self._read, member))

    def _read(self, member: _Member) -> None:
        try:
            self._ownership.check(member.path, member.identity)
        except AdoptedError as error:
            self._report_soon(member.identity, str(error))
            return
        if member.expected and (why := foreign_write(member.path, member.expected)):
            member.found[DeviceId(member.expected.device)] = why

    def _report_soon(self, identity: Identity, why: str) -> None:
        self._loop.call_soon_threadsafe(self._report, identity, why)

    def _report(self, identity: Identity, why: str) -> None:
        for array in self._driver.arrays():
            if identity in self._driver.in_use_by(array).values():
                self.on_adopted(array, why)


def _drain(members: deque[_Member]) -> Iterator[_Member]:
    """Safe while another thread drains it too."""
    with suppress(IndexError):
        while True:
            yield members.popleft()
