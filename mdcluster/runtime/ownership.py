"""Polls the members' headers: for adoption by another cluster, foreign writes, and health.

Each node reads the members of its arrays itself, since its md writes without asking the writer.
The writer also reads those of all other arrays.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Final, NamedTuple

from mdcluster.core.model import ArrayId, DeviceId
from mdcluster.md.driver import Identity, MdDriver
from mdcluster.members.errors import AdoptedError, MembersError
from mdcluster.members.evidence import Expected, foreign_write, read_front
from mdcluster.members.look import identity_of
from mdcluster.members.ownership import Ownership
from mdcluster.members.registry import Registry
from mdcluster.metadata.errors import MetadataError
from mdcluster.requests.evidence import Probe
from mdcluster.runtime.evidence import Evidence
from mdcluster.workers import AccessLateError, Workers

POLL_S: Final = 1.0
ARRAYS_PER_POLL: Final = 16
BATCH_MS: Final = 250
_BATCH_KEY: Final = "ownership poll"
_NO_ANSWER: Final = Probe("it does not answer")
_Overwritten = dict[DeviceId, str]


class _Found(NamedTuple):
    """The threads that read the members of one array fill this in."""

    overwritten: _Overwritten
    probes: dict[DeviceId, Probe]


class _Member(NamedTuple):
    """identity: None unless md has the member open."""

    device: DeviceId
    path: str
    identity: Identity | None
    expected: Expected | None
    found: _Found


class OwnershipWatch:
    """Lives in the event loop. The executor sets `on_adopted`, `expected` and `on_overwritten`.

    as_writer: all arrays while this node is the writer, else none.
    """

    def __init__(
        self,
        ownership: Ownership,
        driver: MdDriver,
        registry: Registry,
        deadline_ms: int,
        evidence: Evidence | None = None,
        as_writer: Callable[[], Iterable[ArrayId]] = tuple,
    ) -> None:
        self._evidence = evidence
        self._as_writer = as_writer
        self._ownership = ownership
        self._driver = driver
        self._registry = registry
        self._deadline_ms = deadline_ms
        self._workers = Workers()  # a late read here must not fail a superblock write
        self.on_adopted: Callable[[ArrayId, str], None] = lambda _array, _why: None
        self.expected: Callable[[ArrayId], Mapping[DeviceId, Expected]] = lambda _array: {}
        self.on_overwritten: Callable[[ArrayId, _Overwritten], None] = lambda _array, _found: None
        self._probes: dict[ArrayId, dict[DeviceId, Probe]] = {}  # a slow one ends after its turn
        self._overwritten: set[ArrayId] = set()  # as last reported
        self._loop = asyncio.get_running_loop()
        ownership.on_refused = self._report_soon

    async def poll(self) -> None:
        """Check all arrays in turn, until cancelled. Those that lack evidence come every time."""
        due: list[ArrayId] = []
        while True:
            await asyncio.sleep(POLL_S)
            arrays = dict.fromkeys((*self._driver.arrays(), *self._as_writer()))
            due = due or list(arrays)
            batch, due = due[:ARRAYS_PER_POLL], due[ARRAYS_PER_POLL:]
            self._probes = {array: self._probes.get(array, {}) for array in arrays}
            if self._evidence:
                self._evidence.keep_only(arrays)
                batch += self._evidence.lacking()[:ARRAYS_PER_POLL]
            batch = [array for array in dict.fromkeys(batch) if array in arrays]
            for array, found in (await self._check_arrays(batch)).items():
                probes = {device: found.probes.pop(device) for device in [*found.probes]}
                if self._evidence:
                    self._evidence.polled(array, probes)

    async def check(self, array: ArrayId) -> None:
        """Read the members that md has open now; an adoption is reported before this returns."""
        await self._check_opened(array)

    async def overwritten(self, array: ArrayId, sources: Collection[DeviceId] = ()) -> str:
        """Check the array now. Returns the evidence of a foreign write to any member, or ''.

        A member in `sources` must also answer, since a disk that is being formatted is slow.
        """
        found = await self._check_opened(array)
        silent = (
            f"{self._registry.path_of(device) or device} does not answer"
            for device in sources
            if found.probes.get(device) is _NO_ANSWER
        )
        return next(chain(found.overwritten.values(), silent), "")

    async def _check_opened(self, array: ArrayId) -> _Found:
        """Unlike a batch, this waits for every read until its deadline."""
        found = _Found({}, {})
        opened = (one for one in self._members(array, found) if one.identity is not None)
        await asyncio.gather(*map(self._check_member, opened))
        self._report_overwritten(array, found.overwritten)
        return found

    async def _check_arrays(self, arrays: Sequence[ArrayId]) -> dict[ArrayId, _Found]:
        found = {array: _Found({}, self._probes.get(array, {})) for array in arrays}
        await self._check_batch(deque(m for one in arrays for m in self._members(one, found[one])))
        for array in arrays:
            self._report_overwritten(array, found[array].overwritten)
        return found

    def _report_overwritten(self, array: ArrayId, found: _Overwritten) -> None:
        if found or array in self._overwritten:
            self.on_overwritten(array, dict(found))
        (self._overwritten.add if found else self._overwritten.discard)(array)

    def _members(self, array: ArrayId, found: _Found) -> Iterator[_Member]:
        expected, opened = self.expected(array), self._driver.in_use_by(array)
        for device in opened or expected:
            path = self._registry.path_of(device)
            if path is None and opened:
                path = self._registry.former_paths.get(device)
            if path is None:
                found.probes[device] = Probe("it is not found; check its path and [driver] members")
            else:
                yield _Member(device, path, opened.get(device), expected.get(device), found)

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
        try:
            await self._workers.run(member.path, self._deadline_ms, partial(self._read, member))
        except AccessLateError:
            member.found.probes[member.device] = _NO_ANSWER

    def _read(self, member: _Member) -> None:
        began_s = time.monotonic()
        try:
            front = read_front(member.path)
            took_ms = (time.monotonic() - began_s) * 1000 / (1 + len(front[1]))  # for each read
            probe = Probe(self._examine(member, front), took_ms)
        except MembersError:
            probe = Probe("it is gone")
        except MetadataError as error:
            probe = Probe(error.what)
            self._is_adopted(member)  # the header may be readable without the superblock
        member.found.probes[member.device] = probe

    def _examine(self, member: _Member, front: tuple[bytes, list[bytes]]) -> str:
        """Why the read is no evidence, or ''. The core deals with an open member that others
        have written to."""
        if self._is_adopted(member, front[1]):
            return "another cluster has adopted it" * (member.identity is None)
        why = foreign_write(member.path, member.expected, front) if member.expected else ""
        if member.identity is None:
            return why
        if why:
            member.found.overwritten[member.device] = why
        return "another device has its name now" * (identity_of(member.path) != member.identity)

    def _is_adopted(self, member: _Member, headers: list[bytes] | None = None) -> bool:
        try:
            self._ownership.check(member.path, member.identity, headers)
        except AdoptedError as error:
            if member.identity is not None:
                self._report_soon(member.identity, str(error))
            return True
        return False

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
