"""Brings the guests that release 0.9 has stored in the state directory into the guest area.

While the cluster's state names a set for a failover, this stands in for that failover's guest area.

* No guest starts on a host that lacks the named set. A newer bundle from another set counts too.
* libvirt's files replace a bundle if they are current: the guest runs here, or has a mark that is
  at least as new.
* The agent's own bundles may be encrypted or renamed, which no set allows. They are kept in memory,
  where they count in place of the sets' for as long as their guests are at home.
* The owner copies the bundles to the guest area. It reports the pool only when all are there, and
  that commit makes the area count. So after a power cut, the next owner simply begins again.
* A host deletes its sets only when it has applied that commit.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from mdcluster.config.settings import Settings
from mdcluster.core.model.failover import Failover, GuestState
from mdcluster.core.model.feature_table import Feature
from mdcluster.core.model.ids import CLUSTER_KEY, ArrayId, NodeId
from mdcluster.core.node import Node
from mdcluster.core.rules.failover.guests import guests_off
from mdcluster.core.rules.failover.lifecycle import clipped, failover_of
from mdcluster.core.rules.failover.places import as_seen_by
from mdcluster.errors import MdclusterError
from mdcluster.failover.guests.bundles import decode, encode
from mdcluster.failover.guests.domain import GuestError
from mdcluster.failover.guests.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.local import LocalGuests
from mdcluster.failover.guests.packing import Packer
from mdcluster.failover.guests.sealing import WITHHELD, has_luks, has_secrets
from mdcluster.failover.guests.sets import (
    BundleSet,
    Stamped,
    StoredSets,
    delete_sets,
    failovers_with_sets,
)
from mdcluster.failover.model.records import GuestProgress, Mailbox, Progress
from mdcluster.metadata.guest_area import digest_of
from mdcluster.runtime.guest_area import AreaLostError, GuestArea, Index, NoRoomError
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.scheduling.tasks import every, start_monitor
from mdcluster.scheduling.workers import Workers

log = logging.getLogger("mdcluster.daemon")

FILES_DEADLINE_MS: Final = 30_000
DELETE_PERIOD_S: Final = 1.0
NO_ROOM_RETRY_MS: Final = 30_000
_WITH_QEMU: Final = (GuestState.RUNNING, GuestState.IO_ERROR)


@dataclass(slots=True)
class Shelf:
    """What this host has of one failover's guests."""

    sets: StoredSets
    local: LocalGuests
    packer: Packer
    latest: str = ""  # the digest of the set with each guest's newest bundle
    newest: BundleSet = field(default_factory=dict)
    encoded: dict[str, bytes] = field(default_factory=dict)  # the newest bundles, by UUID
    written: dict[str, bytes] = field(default_factory=dict)  # the agent's bundles, by UUID
    errors: dict[str, str] = field(default_factory=dict)  # why a guest's files cannot be packed
    is_copied: bool = False
    no_room: str = ""
    copy_due_ms: int = 0

    @property
    def blobs(self) -> dict[str, bytes]:
        return self.encoded | self.written


class SetMigration:
    def __init__(
        self, node: Node, area: GuestArea, mailbox: Mailbox, settings: Callable[[], Settings]
    ) -> None:
        self._node, self._area, self._mailbox, self._settings = node, area, mailbox, settings
        self._workers = Workers()
        self._shelves: dict[str, Shelf] = {}
        self._has_sets = bool(failovers_with_sets(settings().paths.state_dir))
        self._task: asyncio.Task[None] | None = None

    def start_if_needed(self) -> None:
        if self._task is None and (self._has_sets or self._shelves):
            self._task = start_monitor("deletion of guests' sets", self._delete_unused)

    def close(self) -> None:
        if self._task:
            self._task.cancel()

    def is_copied(self, key: ArrayId) -> bool:
        """Return whether the guest area has all that `index` has last returned."""
        return key in self._shelves and self._shelves[key].is_copied

    def problems(self, failover: Failover) -> Iterator[str]:
        """Yield why another host would start a guest from outdated files."""
        shelf, run = self._shelf(failover.key), self._run_of(failover)
        yield from (f"cannot store the guest {x}: {error}" for x, error in shelf.errors.items())
        for name in sorted({x.name for x in (run.guests if run else ())} - _listed(failover)):
            yield f"a takeover would undo the renaming of {name} until every node is upgraded"

    def hazards(self, key: ArrayId) -> Iterator[str]:
        if no_room := self._shelf(key).no_room:
            yield f"no guest can join or leave, because {no_room}"

    # --- in place of the guest area ------------------------------------------------------------

    async def index(self, array: ArrayId) -> Index:
        failover, shelf = self._failover(array), self._shelf(array)
        await self._refresh(failover, is_last_home=self._holds(failover))
        run = self._run_of(failover)
        homes = {one.uuid for one in (run.guests if run else ()) if one.is_home}
        shelf.written = {uuid: blob for uuid, blob in shelf.written.items() if uuid in homes}
        blobs = shelf.blobs
        await self._copy(self._failover(array), blobs)
        return Index({uuid: digest_of(blob) for uuid, blob in blobs.items()}, True, 0)

    async def read(self, array: ArrayId, guest: str, digest: str) -> bytes:
        if digest_of(blob := self._shelf(array).blobs.get(guest, b"")) != digest:
            raise GuestError("its bundle has changed")
        return blob

    async def write(self, array: ArrayId, changes: Mapping[str, bytes | None]) -> None:
        failover, shelf = self._failover(array), self._shelf(array)
        shelf.written = shelf.written | {uuid: blob for uuid, blob in changes.items() if blob}
        await self._refresh(failover, is_last_home=self._holds(failover))

    # --- this host's files ---------------------------------------------------------------------

    async def _refresh(self, failover: Failover, *, is_last_home: bool) -> None:
        """Make the latest set. With `is_last_home`, libvirt's files count if they are current."""
        shelf, epoch = self._shelf(failover.key), self._stamp_epoch(failover)

        def refresh() -> None:
            run = self._run_of(failover) if epoch is not None else None
            newest = shelf.sets.newest(listed := _listed(failover))
            is_whole = bool(shelf.sets.get(failover.definitions))
            if not (is_whole or (run and all(_is_here(run, name) for name in listed))):
                raise GuestError("this host lacks them; start a host that has them")
            errors = {}
            for name in sorted(listed) if is_last_home else ():
                try:
                    if one := self._packed(failover, run, name, newest.get(name), epoch or 0):
                        newest[name] = one
                except (GuestError, OSError) as error:
                    errors[name] = str(error)
            if missing := {*failover.config.services.guests} - newest.keys():
                raise GuestError(f"this host lacks that of {min(missing)}")
            shelf.latest, shelf.errors = shelf.sets.put(newest), errors
            shelf.sets.prune({failover.definitions, shelf.latest})
            if newest != shelf.newest:
                shelf.encoded = {one.domain.uuid: encode(one) for _, one in newest.values()}
                shelf.newest = newest

        await self._in_thread(failover.key, refresh)

    def _packed(
        self,
        failover: Failover,
        run: Progress | None,
        name: str,
        stored: Stamped | None,
        epoch: int,
    ) -> Stamped | None:
        """Return a new bundle if the guest's files here are current, and differ from `stored`."""
        shelf = self._shelf(failover.key)
        applied, is_here = shelf.sets.applied(name), run is not None and _is_here(run, name)
        is_marked = bool(stored and applied and applied >= stored.stamp)
        # Until an arriving guest is resumed, its files may be blank, or left from an earlier run.
        may_be_arriving = run is not None and run.duty.is_admitting
        if not (is_here or (is_marked and not may_be_arriving)):
            return None
        if (guest := shelf.local.read(name)) is None:
            return None
        before = None
        if stored and stored.bundle.domain.uuid == guest.domain.uuid:
            before = replace(stored.bundle, author=stored.bundle.author or self._node.config.name)
        is_off = _note(run, name).state is GuestState.OFF if run else name in guests_off(failover)
        bundle = shelf.packer.pack(guest, before, is_off=is_off)
        if stored and is_marked and bundle == stored.bundle:
            return None
        return Stamped(shelf.sets.stamp(name, stored, epoch), bundle)

    # --- the guest area ------------------------------------------------------------------------

    async def _copy(self, failover: Failover, blobs: Mapping[str, bytes]) -> None:
        shelf, is_copied = self._shelf(failover.key), False
        if not self._may_copy(failover, blobs):
            shelf.no_room, shelf.copy_due_ms = "", 0
        elif boottime_ms() >= shelf.copy_due_ms:
            try:
                await self._write_area(failover.key, blobs)
                is_copied, shelf.no_room = True, ""
            except NoRoomError as error:
                if not shelf.no_room:
                    log.warning("the guests stay in the state directory, because %s", error)
                shelf.no_room = clipped(str(error))
                shelf.copy_due_ms = boottime_ms() + NO_ROOM_RETRY_MS
            except MdclusterError as error:  # The sets still protect the guests.
                log.debug("the guests are not copied to the guest area yet: %s", error)
        shelf.is_copied = is_copied

    def _may_copy(self, failover: Failover, blobs: Mapping[str, bytes]) -> bool:
        is_ready = self._node.stable_state.cluster.supports(Feature.GUEST_AREA)
        run = self._run_of(failover)
        # An agent of release 0.9 reports no pool, and could not start a guest from the area.
        if not (is_ready and run and run.pool is not None) or failover.migration:
            return False
        # The area lies outside LUKS, so it must wait until the agent has encrypted all secrets.
        found = (decode(blob, uuid) for uuid, blob in blobs.items() if has_luks(run.job.spec))
        return all(x.sealed != WITHHELD if x.sealed else not has_secrets(x) for x in found)

    async def _write_area(self, key: ArrayId, blobs: Mapping[str, bytes]) -> None:
        stored: Mapping[str, str] = {}
        with suppress(AreaLostError):
            stored = (await self._area.index(key)).digests
        changes: dict[str, bytes | None] = dict.fromkeys(stored.keys() - blobs.keys())
        changes |= {x: blob for x, blob in blobs.items() if stored.get(x) != digest_of(blob)}
        # An earlier attempt may have reached only some members.
        if changes or not self.is_copied(key):
            await self._area.write(key, changes)

    async def _delete_unused(self) -> None:
        state_dir = self._settings().paths.state_dir
        async for _ in every(DELETE_PERIOD_S):
            with suppress(MdclusterError):  # The next round tries again.
                keys = await self._in_thread("", partial(failovers_with_sets, state_dir))
                for key in filter(self._is_unused, keys):
                    self._shelves.pop(key, None)
                    await self._in_thread(key, partial(delete_sets, state_dir, key))
                if not (keys or self._shelves):
                    self._task, self._has_sets = None, False
                    return

    def _is_unused(self, key: str) -> bool:
        """A stored state that this host has not applied may never be committed."""
        stable_state, applied = self._node.stable_state, self._node.replica.applied.get(CLUSTER_KEY)
        if applied is None or applied != stable_state.entries[CLUSTER_KEY].version:
            return False
        failover = failover_of(stable_state.cluster, key)
        return not (failover and failover.definitions)

    # --- the state -----------------------------------------------------------------------------

    @property
    def _me(self) -> NodeId:
        return self._node.env.me.node

    def _failover(self, key: str) -> Failover:
        failover = failover_of(self._node.stable_state.cluster, key)
        if not (failover and failover.definitions):
            raise GuestError("the failover has no set of definitions")
        return failover

    def _holds(self, failover: Failover) -> bool:
        held = as_seen_by(failover, self._me).ownership
        return held is not None and held.owner.node == self._me

    def _stamp_epoch(self, failover: Failover) -> int | None:
        """Return None unless this host has the failover and its first array."""
        state = self._node.stable_state.array(failover.key)
        if not (self._holds(failover) and state and self._me in (x.node for x in state.running)):
            return None
        return 2 * state.last_join_epoch + (0 if failover.migration else 1)

    def _run_of(self, failover: Failover) -> Progress | None:
        """Return the agent's record of the failover, if this host holds that."""
        if not (self._holds(failover) and (held := as_seen_by(failover, self._me).ownership)):
            return None
        runs = self._mailbox.report().runs
        return next((one for one in runs if one.job[:2] == (failover.key, held.epoch)), None)

    def _shelf(self, key: str) -> Shelf:
        if key not in self._shelves:
            settings = self._settings()
            files = LibvirtFiles(settings.failover.libvirt_root)
            sets = StoredSets(settings.paths.state_dir, key)
            self._shelves[key] = Shelf(
                sets, LocalGuests(files), Packer(files, self._node.config.name)
            )
            self.start_if_needed()
        return self._shelves[key]

    async def _in_thread[T](self, key: str, work: Callable[[], T]) -> T:
        """All work on a failover's sets has one queue, so each step sees the earlier ones."""
        try:
            return await self._workers.run(f"guests' sets {key}", FILES_DEADLINE_MS, work)
        except OSError as error:
            raise GuestError(f"cannot use the state directory: {error}") from None


def _listed(failover: Failover) -> set[str]:
    """Include the guests that a change drops, since the change may be undone."""
    both = failover.config.services, failover.former_services
    return {name for services in both if services for name in services.guests}


def _note(run: Progress, name: str) -> GuestProgress:
    return next((one for one in run.guests if one.name == name), GuestProgress(name))


def _is_here(run: Progress, name: str) -> bool:
    note = _note(run, name)
    return (note.is_home or note.state in _WITH_QEMU) and name != run.duty.guest
