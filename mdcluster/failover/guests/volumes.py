"""Tells `parts/volumes.py` which logical volumes each guest uses, and finds the anchored guests.

An *anchored* guest can run only on the owner, and never migrates live.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache, partial

from mdcluster.core.model.failover import GUESTS_MAX
from mdcluster.failover.guests.checks import checks
from mdcluster.failover.guests.libvirt.domain import Domain, GuestError, parse_domain
from mdcluster.failover.guests.moves.obstacles import PROGRAM_OBSTACLE
from mdcluster.failover.guests.notes import GuestKeeper, note, notes_of
from mdcluster.failover.guests.pool.pool import Pool
from mdcluster.failover.host.host import Host
from mdcluster.failover.host.lvm_locks import groups_of
from mdcluster.failover.model.records import Assignment
from mdcluster.failover.parts.part import PartError
from mdcluster.failover.parts.volumes import VolumeName, Volumes, VolumeUse

_parsed = lru_cache(maxsize=2 * GUESTS_MAX)(parse_domain)


@dataclass(slots=True)
class _Batch:
    """The volumes of the guests that wait for the same run of LVM."""

    names: set[VolumeName] = field(default_factory=set)
    is_mapped: bool = False


class GuestVolumes:
    """It lasts as long as its `Pool`."""

    def __init__(self, host: Host, keeper: GuestKeeper, pool: Pool) -> None:
        self._keeper, self._pool, self._volumes = keeper, pool, Volumes(host, keeper)
        self._by_uuid: Mapping[str, frozenset[VolumeName]] = {}
        self._wanted: Assignment | None = None
        self._next_batch, self._mapping = _Batch(), asyncio.Lock()

    async def watch(self, wake: Callable[[], None]) -> None:
        await self._volumes.watch(wake)

    def rest(self) -> None:
        self._volumes.rest()

    async def lock(self) -> bool:
        return await self._volumes.lock()

    @property
    def is_settled(self) -> bool:
        """Whether LVM is as the last `follow` wants it, or has failed with `error`."""
        return self._wanted is not None and self._volumes.is_settled

    @property
    def error(self) -> str:
        return self._volumes.error

    async def follow(self, assignment: Assignment) -> None:
        """Ask for the volumes that the assignment needs, and note which guests are anchored."""
        self._wanted = None
        # The owner must know the volumes of the other hosts' guests, in order to guard them.
        if assignment.share and assignment.may_change and not self._pool.has_read:
            return
        uuids = {one.uuid for one in self._keeper.progress.members}
        uuids |= {one.uuid for one in self._keeper.progress.guests}
        try:
            self._by_uuid = await self._find({x: self._texts_of(x) for x in uuids})
        except GuestError:  # `Pool` reports libvirt's files that cannot be read.
            await self.lock()
            return

        def of(is_in_list: Callable[[str], bool]) -> frozenset[VolumeName]:
            return frozenset().union(*(x for uuid, x in self._by_uuid.items() if is_in_list(uuid)))

        lists = map(of, (assignment.is_placed, assignment.is_moving, assignment.is_foreign))
        self._volumes.want(VolumeUse(assignment._replace(refusals=()), *lists))
        self._wanted = assignment
        for guest in notes_of(self._keeper) if self.is_settled else ():
            note(self._keeper, guest, is_anchored=bool(self.anchor(guest)))

    def _texts_of(self, uuid: str) -> set[str]:
        """Return the XML with which the guest runs, and that with which it would start."""
        stored, local = self._pool.versions_of(uuid)
        texts = {stored.xml, stored.running_xml} if stored else set()
        return (texts | {local.xml, local.domain.xml} if local else texts) - {""}

    async def _find(self, texts: Mapping[str, set[str]]) -> dict[str, frozenset[VolumeName]]:
        spec, files = self._keeper.progress.job.spec, self._pool.files

        def of(own: Iterable[str]) -> frozenset[VolumeName]:
            return frozenset().union(
                *(checks.logical_volumes(files, _parsed(x), spec) for x in own)
            )

        if not groups_of(spec):
            return {}
        return await self._pool.in_thread(lambda: {x: of(own) for x, own in texts.items()})

    async def prepare(self, domain: Domain) -> None:
        """Map the volumes of a guest that is about to start or arrive, or raise `GuestError`."""
        if not groups_of(spec := self._keeper.progress.job.spec):
            return
        find = partial(checks.logical_volumes, self._pool.files, domain, spec)
        found = await self._pool.in_thread(find)
        try:
            await self._map({one for one, is_required in found.items() if is_required})
        except PartError as error:
            raise GuestError(str(error)) from None
        for optional in (one for one, is_required in found.items() if not is_required):
            with suppress(PartError):
                await self._volumes.prepare([optional])

    async def _map(self, names: set[VolumeName]) -> None:
        """LVM runs one command at a time, so the guests that wait for it share the next one.

        If that fails, each guest tries alone, and gets only its own error.
        """
        batch = self._next_batch
        batch.names |= names
        async with self._mapping:
            if batch is self._next_batch:
                self._next_batch = _Batch()
                if batch.names != names:
                    with suppress(PartError):
                        await self._volumes.prepare(batch.names)
                        batch.is_mapped = True
            if not batch.is_mapped:
                await self._volumes.prepare(names)

    async def prepare_arrival(self, uuid: str) -> None:
        if stored := self._pool.versions_of(uuid)[0]:
            await self.prepare(stored.domain)

    def anchor(self, guest: str) -> str | None:
        """Return why the guest is anchored, or None."""
        progress = self._keeper.progress
        if progress.setup.start_program:
            return PROGRAM_OBSTACLE
        return self._volumes.anchor(self._by_uuid.get(progress.uuids.get(guest, ""), ()))
