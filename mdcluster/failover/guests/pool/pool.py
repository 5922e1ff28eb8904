"""Keeps a failover's guest area and this host's libvirt equal, while this host holds the failover.

There is one rule. The host on which a guest is *resident* has the area follow its libvirt, and any
other host restores the guest from the area before it can start. A guest is resident where it was
last restored, where it has arrived and run, or where somebody has added it.

* A host restores only the guests that are placed on it, and only from a reading of this turn.
* Only the owner adds a guest, and not during a move.
* A guest that moves without running stays resident until the area has its last bundle.
* The pool lists every UUID of the area. A guest whose name is taken has its UUID as its name.
* A host's own files add a guest that the area has already only if that guest runs on the arrays.
* The daemon stores whatever the notes name, for as long as they name it. So if the previous
  host's bundle arrives late, the present host overwrites it.
* Secrets that the area has unencrypted are kept up to date that way until there is a key. To
  withhold them would hide nothing, and keep the guest from starting on another host.

`watch` runs beside the failover's other steps, which can take minutes. After a pivot to another
disk, a takeover would use the old disk until the new bundle is stored.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Iterator
from contextlib import asynccontextmanager, closing, suppress
from functools import cached_property, partial
from pathlib import Path
from typing import Final

from mdcluster.core.model.failover import GUESTS_MAX, GuestState
from mdcluster.failover.guests.checks import checks
from mdcluster.failover.guests.libvirt.domain import Domain, GuestError
from mdcluster.failover.guests.libvirt.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.libvirt.local import LocalGuest, LocalGuests, Scan
from mdcluster.failover.guests.libvirt.virsh import Virsh
from mdcluster.failover.guests.notes import WITH_QEMU, GuestKeeper, assignment_of, note, notes_of
from mdcluster.failover.guests.permits import GuestMark, Permits
from mdcluster.failover.guests.pool.blobs import Blobs
from mdcluster.failover.guests.pool.bundles import Bundle, decode
from mdcluster.failover.guests.pool.packing import Packer, restore_state
from mdcluster.failover.guests.pool.receipts import Newer, Receipts
from mdcluster.failover.guests.pool.sealing import has_secrets
from mdcluster.failover.guests.pool.sealing_keys import Sealing, SealingKeys
from mdcluster.failover.host.directory_watch import DirectoryWatch
from mdcluster.failover.host.host import Host
from mdcluster.failover.model.records import (
    Assignment,
    GuestProgress,
    HostSetup,
    PoolMember,
    PoolOrder,
)
from mdcluster.scheduling.workers import IoTimeoutError

log = logging.getLogger("mdcluster.daemon")

POLL_S: Final = 2.0
ROUND_MIN_S: Final = 0.05
"""The least time between two rounds, which a busy TPM would otherwise cause without end."""
STORE_POLL_S: Final = 0.02
STORE_WAIT_MS: Final = 10_000
"""How long a stop or a migration waits for the daemon to store the last bundles."""
FILES_DEADLINE_MS: Final = 20_000
_ENDED: Final = (GuestState.OFF, GuestState.CRASHED)
_RECORDS: Final = "--managed-save", "--snapshots-metadata", "--checkpoints-metadata"


def libvirt_files(host: Host, setup: HostSetup) -> LibvirtFiles:
    return LibvirtFiles(host.root / setup.libvirt_root.lstrip("/"))


class _SharedLock:
    """A lock that several tasks can share. All get it in the order in which they have asked."""

    def __init__(self) -> None:
        self._turn, self._unshared, self._sharers = asyncio.Lock(), asyncio.Event(), 0

    @asynccontextmanager
    async def alone(self) -> AsyncIterator[None]:
        async with self._turn:
            if self._sharers:
                await self._unshared.wait()
            yield

    @asynccontextmanager
    async def shared(self) -> AsyncIterator[None]:
        async with self._turn:
            self._sharers += 1
            self._unshared.clear()
        try:
            yield
        finally:
            self._sharers -= 1
            if not self._sharers:
                self._unshared.set()


class Pool:
    """It lasts for one epoch of the failover, or until the agent ends."""

    def __init__(self, host: Host, keeper: GuestKeeper) -> None:
        self._host, self._keeper = host, keeper
        self._blobs, self._permits = Blobs(host.mailbox.directory), Permits(host.mailbox.directory)
        self._lock, self._wake = _SharedLock(), asyncio.Event()
        self._is_open = False
        self._scan = Scan({}, {})
        self._bundles: dict[str, Bundle] = {}  # by digest
        self._stored: dict[str, Bundle | None] = {}  # by UUID; None if it cannot be read
        self._on_arrays: dict[str, tuple[LocalGuest, bool]] = {}
        self._packed: set[str] = set()  # the UUIDs whose notes name their newest bundles
        self._keys = SealingKeys(host, keeper)
        self._sealings: dict[str, Sealing] = {}  # by UUID, for the bundle that was last packed
        self._unencrypted: set[str] = set()  # the digests of the bundles with readable secrets
        self._tidied: object = None
        self.has_read = False
        self._directories: list[Path] = []

    @cached_property
    def files(self) -> LibvirtFiles:
        return libvirt_files(self._host, self._keeper.progress.setup)

    @cached_property
    def _local(self) -> LocalGuests:
        return LocalGuests(self.files)

    @cached_property
    def _packer(self) -> Packer:
        return Packer(self.files, self._keeper.progress.setup.node)

    @cached_property
    def _receipts(self) -> Receipts:
        progress = self._keeper.progress
        return Receipts(Path(progress.setup.state_dir), progress.job.group)

    @property
    def _latest_order(self) -> PoolOrder | None:
        job, orders = self._keeper.progress.job, self._host.mailbox.plan().pools
        return next((x for x in orders if (x.group, x.epoch) == (job.group, job.epoch)), None)

    @property
    def order(self) -> PoolOrder | None:
        """The guest area's contents, or None until the daemon has read them in the present turn."""
        order = self._latest_order
        return order if order and order.turn == self._assignment.turn else None

    @property
    def _assignment(self) -> Assignment:
        return assignment_of(self._host, self._keeper)

    def versions_of(self, uuid: str) -> tuple[Bundle | None, LocalGuest | None]:
        """Return the guest as the area has it, and as it is here if it is resident here."""
        is_resident = any(
            one.is_resident and one.uuid == uuid for one in self._keeper.progress.guests
        )
        return self._stored.get(uuid), self._scan.guests.get(uuid) if is_resident else None

    async def in_thread[T](self, work: Callable[[], T]) -> T:
        key = f"the guests' files of {self._keeper.progress.job.spec.name}"
        try:
            return await self._host.check_threads.run(key, FILES_DEADLINE_MS, work)
        except (OSError, IoTimeoutError) as error:
            raise GuestError(f"cannot use libvirt's files: {error}") from None

    # --- following libvirt ---------------------------------------------------------------------

    async def watch(self, on_change: Callable[[], None]) -> None:
        """Follow libvirt's files for ever. Call back if a guest is defined, starts or ends."""
        await self._wake.wait()  # Most failovers have no guests.
        with closing(DirectoryWatch(self._wake.set)) as directories:
            while True:
                self._wake.clear()
                if self._is_open:
                    before = self._scan
                    await self._round()
                    directories.add(self._directories)
                    if self._scan != before:
                        on_change()
                await asyncio.sleep(ROUND_MIN_S)
                with suppress(TimeoutError):
                    async with asyncio.timeout(POLL_S if self._is_open else None):
                        await self._wake.wait()

    async def follow(self) -> PoolOrder | None:
        """Bring the notes up to date, and keep them so until `close`. The failover's layers and
        mounts must be up. Return the order that the notes now agree with, if there is one."""
        self._is_open = True
        self._wake.set()
        return await self._round()

    async def refresh(self) -> None:
        """Bring the notes up to date for a stop, in which the layers and mounts may be gone."""
        if self._is_open or any(one.is_resident for one in self._keeper.progress.guests):
            await self._round()

    def close(self) -> None:
        self._is_open = False

    async def _round(self) -> PoolOrder | None:
        async with self._lock.alone():
            order, problems = self.order, list[str]()
            order = None if order and order.error else order
            self._packed = set()
            try:
                self._scan = await self.in_thread(partial(self._load_bundles_and_scan, order))
                await self._unseal()
                assignment = self._assignment
                order = order if order and order.turn == assignment.turn else None
                self._forget_foreign(assignment, order)
                self._forget_and_rename()
                self._note_editions()
                if order:
                    problems += await self._add(order)
                shadowed = await self._shadowed()
                if order:
                    problems += self._note_stored(order, assignment)
                self._note_shadowed(shadowed)
                problems += await self._pack_all()
                problems += await self._make_key()
            except GuestError as error:
                order, problems = None, [str(error)]
            self._save(order, problems)
            return order

    def _load_bundles_and_scan(self, order: PoolOrder | None) -> Scan:
        if order:
            self._stored = {uuid: self._bundle(uuid, digest) for uuid, digest in order.bundles}
            self.has_read = True
            self._receipts.add(self._stored.keys() - {*self._keeper.progress.deleted})
        scan = self._local.scan()
        residents = (x for one in self._keeper.progress.guests if (x := scan.guests.get(one.uuid)))
        own = (path for guest in residents for path in self._packer.directories(guest.domain))
        self._directories = [*self._local.directories, *own]
        return scan

    def _bundle(self, uuid: str, digest: str) -> Bundle | None:
        if digest and digest not in self._bundles:
            with suppress(GuestError, FileNotFoundError):
                bundle = self._bundles[digest] = decode(self._blobs.get(digest), uuid)
                if has_secrets(bundle) and not bundle.is_stub:
                    self._unencrypted.add(digest)
        return self._bundles.get(digest)

    async def _unseal(self) -> None:
        for known in self._keeper.progress.guests:
            self._bundle(known.uuid, known.digest)
        for digest, bundle in [*self._bundles.items()]:
            if bundle.sealed:
                opened = self._bundles[digest] = await self._keys.opened(bundle)
                if self._stored.get(uuid := bundle.domain.uuid) is bundle:
                    self._stored[uuid] = opened

    async def seal(self, uuid: str, digest: str) -> str:
        """Encrypt a bundle in the mailbox, and return the result's digest. Return '' until the
        failover's layers and mounts are up."""
        async with self._lock.alone():
            if not self._is_open:
                return ""
            bundle = await self.in_thread(lambda: decode(self._blobs.get(digest), uuid))
            sealing = await self._keys.sealing_for(bundle, is_alone=self._assignment.may_change)
            if sealing.problem:
                raise GuestError(f"guest {bundle.domain.name}: {sealing.problem}")
            return await self.in_thread(lambda: self._blobs.put(sealing.encode(bundle)))

    async def _make_key(self) -> list[str]:
        """Make the key that any holder needs for its unencrypted bundles. Return why that fails."""
        bundle = next((self._bundles[x] for x in self._unencrypted), None)
        if not (bundle and self._host.mailbox.plan().may_seal and self._assignment.may_change):
            return []
        try:
            problem = (await self._keys.sealing_for(bundle, is_alone=True)).problem
        except GuestError as error:
            problem = str(error)
        return [f"{bundle.domain.name} stays unencrypted on the array: {problem}"] * bool(problem)

    def _last_bundle(self, known: GuestProgress) -> Bundle | None:
        return self._bundle(known.uuid, known.digest) or self._stored.get(known.uuid)

    def _may_take(self, guest: LocalGuest) -> bool:
        """Return whether the guest may become resident with the files in this host's libvirt.

        It may not if the guest was admitted for a migration, since that copy may never have run.
        During a move, the owner adds a guest only if the hook may have let one start just before.
        """
        uuid, assignment, progress = guest.domain.uuid, self._assignment, self._keeper.progress
        if not assignment.is_placed(uuid) or progress.duty.has_admitted(guest.name):
            return False
        is_in_pool = uuid in self._stored and uuid not in progress.deleted
        may_add = assignment.may_change or (assignment.is_owner and progress.duty.is_adding)
        return is_in_pool or may_add

    def _named(self, name: str) -> LocalGuest | None:
        return next((one for one in self._scan.guests.values() if one.name == name), None)

    def _forget_foreign(self, assignment: Assignment, order: PoolOrder | None) -> None:
        """Have no say on another host's guests, nor on those that the owner may add again."""
        progress, listed = (
            self._keeper.progress,
            assignment.share.foreign if assignment.share else (),
        )

        def is_left(one: GuestProgress) -> bool:
            has_ended = assignment.is_foreign(one.uuid) and one.state not in WITH_QEMU
            return one.is_resident and (one.uuid in listed or has_ended)

        settled = {*listed, *(order.deleted if order else ())}
        self._keeper.note_guests(
            tuple(one for one in progress.guests if not is_left(one)),
            deleted=tuple(uuid for uuid in progress.deleted if uuid not in settled),
        )

    def _forget_and_rename(self) -> None:
        """Between two rounds, a guest may have taken the name of a deleted or renamed one."""
        renamed = {}
        for known in self._keeper.progress.guests:
            if not known.is_resident or known.name in self._scan.errors:
                continue
            guest = self._scan.guests.get(known.uuid) if known.uuid else self._named(known.name)
            if guest:
                if (guest.name, guest.domain.uuid) != (known.name, known.uuid):
                    renamed[known.name] = known._replace(name=guest.name, uuid=guest.domain.uuid)
            elif known.uuid and known.name not in self._keeper.progress.duty.in_transit:
                # libvirt forgets a transient guest whenever it ends, also in a crash.
                last = self._last_bundle(known)
                if last and (last.xml or known.state in _ENDED or self._named(known.name)):
                    self._remove(known, "it is no longer defined")
        taken = {
            one.name for one in self._keeper.progress.guests if one.is_resident
        } - renamed.keys()
        if renamed and taken.isdisjoint(one.name for one in renamed.values()):
            self._replace(renamed.keys(), renamed.values())

    def _replace(self, old_names: Iterable[str], new: Collection[GuestProgress]) -> None:
        """The permit comes first, since the hook asks for it as soon as the guest is listed."""
        progress, names = self._keeper.progress, [one.name for one in new]
        takes_guests = self._permits.has(progress.job.spec.name, GuestMark.TAKES_GUESTS)
        permitted = [x for x in new if takes_guests or self._permits.may_start(x.name, x.uuid)]
        for one in permitted:
            if self._assignment.is_placed(one.uuid):
                self._permits.give(one.name, GuestMark.MAY_START, one.uuid)
        gone, uuids = {*old_names, *names}, {one.uuid for one in new}
        members = [
            one._replace(name=one.uuid) if one.name in names else one
            for one in progress.members
            if one.uuid not in (*uuids, *progress.deleted) and (one.uuid or one.name not in gone)
        ]
        members += (self._member(one.name, one.uuid) for one in new)
        self._keeper.note_guests(
            (*(one for one in progress.guests if one.name not in gone), *new),
            deleted=tuple(uuid for uuid in progress.deleted if uuid not in uuids),
            **({} if progress.pool is None else _listing(members)),
        )

    def _remove(self, known: GuestProgress, why: str) -> None:
        if self._latest_order is None:
            return
        log.info("guest %s: it leaves the failover, because %s", known.name, why)
        progress = self._keeper.progress
        self._permits.withdraw_starts({known.name: known.uuid})
        self._keeper.note_guests(
            tuple(one for one in progress.guests if one.name != known.name),
            deleted=(*progress.deleted, known.uuid)[-2 * GUESTS_MAX :],
        )
        self._receipts.remove(known.uuid)

    # --- new guests ----------------------------------------------------------------------------

    def _note_editions(self) -> None:
        """Record the definitions that are no wish to add a guest: those from before this epoch,
        and those of guests in the area, which another host may yet delete."""
        progress = self._keeper.progress
        whole = {uuid for uuid, one in self._stored.items() if one and not one.is_stub}
        editions = tuple(
            guest.edition
            for uuid, guest in self._scan.guests.items()
            if progress.editions is None
            or guest.edition in progress.editions
            or (uuid in whole and uuid not in progress.deleted)
        )
        self._keeper.note_guests(progress.guests, editions=editions)

    async def _add(self, order: PoolOrder) -> list[str]:
        """Make the guests resident that this host adds or finds running. Return why a guest is left
        out."""
        problems, stored_names = [], self._stored_names()
        for uuid, guest in self._scan.guests.items():
            notes = self._keeper.progress.guests
            if any(
                one.is_resident and (one.name == guest.name or one.uuid == uuid) for one in notes
            ):
                continue
            if not (
                self._may_take(guest) and await self.in_thread(partial(self._joins, guest, order))
            ):
                continue
            if (other := stored_names.get(guest.name, uuid)) != uuid:
                if not self._assignment.is_placed(other):
                    cause = "a guest on another host has its name; rename it with virsh domrename"
                    problems.append(f"{guest.name} is not protected, because {cause}")
                continue
            if not self._may_take(guest):
                continue
            if len({*self._names(), guest.name}) > GUESTS_MAX:
                cause = f"a failover has at most {GUESTS_MAX} guests"
                problems.append(f"{guest.name} is not protected, because {cause}")
                continue
            log.info("guest %s: it is taken from libvirt on this host", guest.name)
            # A new guest may have the name of one that ran when the order was given.
            is_known = order.is_import or uuid in self._stored
            state = _first_state(order, uuid, guest.name) if is_known else GuestState.OFF
            state = GuestState.RUNNING if guest.is_running else state
            self._replace((), [GuestProgress(guest.name, state, is_resident=True, uuid=uuid)])
        return problems

    def _joins(self, guest: LocalGuest, order: PoolOrder) -> bool:
        uuid, progress = guest.domain.uuid, self._keeper.progress
        stored = self._stored.get(uuid)
        is_named = order.is_import and guest.name in progress.job.spec.guests
        if not (is_named or guest.name in newly_named(self._keeper) or self._is_ours(guest)):
            return False
        if order.is_import:
            digest = dict(order.bundles).get(uuid, "")
            if self._receipts.newer(guest, self._packer, digest) is Newer.HOST:
                return True
        if guest.is_running or (stored and stored.is_stub and stored.author == progress.setup.node):
            return True
        is_edited = progress.editions is not None and guest.edition not in progress.editions
        is_wanted = is_edited or guest.name in newly_named(self._keeper)
        return is_wanted and (stored is None or stored.is_stub)

    def _is_ours(self, guest: LocalGuest) -> bool:
        stored = self._stored.get(guest.domain.uuid)
        if stored and not stored.is_stub and stored.domain.disks == guest.domain.disks:
            return True
        known, verdict = self._on_arrays.get(guest.domain.uuid, (None, False))
        if known is not guest:
            verdict = self._uses_arrays(guest.domain)
            self._on_arrays[guest.domain.uuid] = guest, verdict
        return verdict

    # --- the guests that are not resident -------------------------------------------------------

    def _stored_names(self) -> dict[str, str]:
        """Return the UUID of each guest in the area that is not resident here, nor deleted."""
        progress, assignment, names = self._keeper.progress, self._assignment, dict[str, str]()
        residents = {one.name: one.uuid for one in progress.guests if one.is_resident}
        uuids = self._stored.keys() - {*progress.deleted, *residents.values()}
        for uuid in sorted(uuids, key=lambda one: (not assignment.is_placed(one), one)):
            name = self._stored_name(uuid)
            names[uuid if name in names or name in residents else name] = uuid
        return names

    def _stored_name(self, uuid: str) -> str:
        known = self._stored[uuid] or self._scan.guests.get(uuid)
        return known.domain.name if known else uuid

    def _note_stored(self, order: PoolOrder, assignment: Assignment) -> list[str]:
        """Note the guests that this host has yet to restore. Return a message for each name clash.

        A guest is noted under the name in its definition (`own_name`), or its UUID if that name
        is taken.
        """
        before, problems = notes_of(self._keeper), list[str]()
        notes = {name: one for name, one in before.items() if one.is_resident}
        for name, uuid in self._stored_names().items():
            known, own_name = before.get(name), self._stored_name(uuid)
            known = known._replace(uuid=uuid) if known and known.uuid in ("", uuid) else None
            if known and known.state in WITH_QEMU:
                notes[name] = known
            elif assignment.is_placed(uuid):
                fresh = GuestProgress(name, _first_state(order, uuid, own_name), uuid=uuid)
                notes[name] = known if known and not known.is_away else fresh
            elif known and assignment.peer and assignment.is_moving(uuid):
                notes[name] = known._replace(is_away=True)  # The next host needs its state.
            if name != own_name and own_name in notes:
                problems.append(_name_clash(own_name))
        for name in {*order.known} - notes.keys() if order.is_import else ():
            notes[name] = before.get(name) or GuestProgress(name)  # Its start will say why not.
        self._keeper.note_guests((*notes.values(),))
        return problems

    async def _shadowed(self) -> dict[str, str]:
        """Return the guests of the area with whose name or UUID another guest runs here."""
        found = {}
        for name, uuid in self._stored_names().items():
            for other in (self._scan.guests.get(uuid), self._named(name)):
                if other and other.is_running:
                    is_same = (other.name, other.domain.uuid) == (name, uuid)
                    if not (is_same and await self.in_thread(partial(self._is_ours, other))):
                        found[name] = uuid
        return found

    def _note_shadowed(self, shadowed: dict[str, str]) -> None:
        notes = {x: GuestProgress(x, uuid=uuid, is_away=True) for x, uuid in shadowed.items()}
        notes |= notes_of(self._keeper)
        self._keeper.note_guests(
            tuple(
                x._replace(is_shadowed=x.name in shadowed and not x.is_resident)
                for x in notes.values()
            )
        )

    async def second_copies(self, assignment: Assignment) -> list[str]:
        """Return the guests that run here on the arrays, although another host has their place."""
        found = map(self._scan.guests.get, assignment.share.foreign if assignment.share else ())
        running = [one for one in found if one and one.is_running]
        with suppress(GuestError):
            return [x.name for x in running if await self._stays(x.domain)]
        return []

    # --- the bundles ---------------------------------------------------------------------------

    async def _pack_all(self) -> list[str]:
        problems = []
        for known in self._keeper.progress.guests:
            guest, error = self._scan.guests.get(known.uuid), self._scan.errors.get(known.name)
            is_sent = known.name in self._keeper.progress.duty.in_transit
            if known.is_resident and is_sent and not (guest and guest.is_running):
                note(self._keeper, known.name, is_resident=False, digest="")
            elif known.is_resident and guest:
                try:
                    await self._pack(known, guest)
                except GuestError as failure:
                    error = str(failure)
                    # A takeover can do with old UEFI variables, but not with old disks.
                    with suppress(GuestError):
                        if (last := self._last_bundle(known)) and not last.is_stub:
                            await self._pack(known, guest, reads_state=False)
            if known.is_resident and error:
                problems.append(f"cannot store the guest {known.name}: {error}")
            elif known.is_resident:
                self._packed.add(known.uuid)
        return problems

    async def _pack(
        self, known: GuestProgress, guest: LocalGuest, *, reads_state: bool = True
    ) -> None:
        last, is_off = self._last_bundle(known), known.state is GuestState.OFF
        pack = partial(self._packer.pack, guest, last, is_off=is_off, reads_state=reads_state)
        bundle = await self.in_thread(pack)
        sealing = Sealing(is_needed=False)
        if self._host.mailbox.plan().may_seal:
            sealing = await self._keys.sealing_for(bundle, is_alone=self._assignment.may_change)
        if sealing.problem and any(self._bundles[x] is last for x in self._unencrypted):
            sealing = Sealing(is_needed=False)
        if not (known.digest and bundle is last and sealing == self._sealings.get(known.uuid)):
            await self._store(known, bundle, last, sealing)
        if sealing.problem:
            raise GuestError(sealing.problem)

    async def _store(
        self, known: GuestProgress, bundle: Bundle, last: Bundle | None, sealing: Sealing
    ) -> None:
        is_named = known.name in self._keeper.progress.job.spec.guests
        has_other_disks = last is not None and last.domain.disks != bundle.domain.disks
        if has_other_disks and not is_named and not await self._stays(bundle.domain):
            self._remove(known, "it has no disk on the arrays any more")
            return
        digest = await self.in_thread(lambda: self._blobs.put(sealing.encode(bundle)))
        self._bundles[digest], self._sealings[known.uuid] = bundle, sealing
        if has_secrets(bundle) and not sealing.is_needed:
            self._unencrypted.add(digest)
        note(self._keeper, known.name, digest=digest)
        await self.in_thread(partial(self._receipts.put, bundle, digest))

    async def _stays(self, domain: Domain) -> bool:
        return await self.in_thread(partial(self._uses_arrays, domain))

    def _uses_arrays(self, domain: Domain) -> bool:
        spec, names = self._keeper.progress.job.spec, self._host.mailbox.plan().array_names
        return checks.uses_arrays(self.files, domain, spec, names)

    def _names(self) -> tuple[str, ...]:
        names = {*self._stored_names(), *notes_of(self._keeper)}
        first = [name for name in self._keeper.progress.job.spec.guests if name in names]
        return (*first, *sorted(names - {*first}))

    def _save(self, order: PoolOrder | None, problems: Iterable[str]) -> None:
        progress = self._keeper.progress
        used = {one.digest for one in progress.guests}
        used |= {one.digest for one in order.bundles} if order else self._bundles.keys()
        self._bundles = {digest: one for digest, one in self._bundles.items() if digest in used}
        self._unencrypted &= self._bundles.keys()
        uuids = self._stored_names() | {one.name: one.uuid for one in progress.guests}
        listing = _listing([self._member(x, uuids[x]) for x in self._names()]) if order else {}
        self._keeper.note_guests(progress.guests, pool_problems=(*problems,), **listing)

    def _member(self, name: str, uuid: str) -> PoolMember:
        stored, local = self.versions_of(uuid)
        known = local or stored or self._scan.guests.get(uuid)
        return PoolMember(name, uuid, -(-known.domain.memory_kib // 1024) if known else 0)

    async def release(self, names: Collection[str]) -> None:
        """Give up the resident guests that had ended before the last `follow`, as far as the area
        has their last bundles."""
        async with self._lock.alone():
            stored = self._packed - {*self._unstored()}
            for known in self._keeper.progress.guests:
                if known.name in names and known.uuid in stored:
                    note(self._keeper, known.name, is_resident=False, is_away=True, digest="")

    async def wait_until_stored(self, is_wanted: Callable[[], bool]) -> None:
        """Wait for a limited time, since the daemon reports a bundle that it cannot store."""
        deadline_ms = self._host.now_ms() + STORE_WAIT_MS
        while any(self._unstored()):
            if self._host.now_ms() >= deadline_ms or not is_wanted():
                return
            await asyncio.sleep(STORE_POLL_S)

    def _unstored(self) -> Iterator[str]:
        order, progress = self._latest_order, self._keeper.progress
        stored = dict(order.bundles if order else ())
        yield from (uuid for uuid in progress.deleted if uuid in stored)
        yield from (x.uuid for x in progress.guests if x.digest and x.digest != stored.get(x.uuid))

    # --- restoring -----------------------------------------------------------------------------

    async def remove_leftovers(self, virsh: Virsh, order: PoolOrder) -> None:
        """Undefine the guests that were deleted or renamed since they were last on this host.

        libvirt would refuse another guest with that name or UUID, and a user could start them.
        """
        subject = order.turn, order.known, {x: self._stored_name(x) for x in self._stored}
        if self._tidied == subject:
            return
        async with self._lock.alone():
            names, removed = self._stored_names(), list[bool]()
            for uuid, guest in self._scan.guests.items():
                stored, resident = self.versions_of(uuid)
                if guest.is_running or resident:
                    continue
                if stored and not stored.is_stub:
                    if stored.domain.name != guest.name or not stored.xml:
                        removed.append(await _undefine(virsh, guest, "--keep-nvram"))
                elif uuid not in self._stored and await self._is_leftover(guest):
                    # The cluster's state must agree, so that a damaged area deletes nothing.
                    is_unknown = guest.name not in order.known and not order.is_import
                    if guest.name in names or is_unknown:
                        removed.append(await _undefine(virsh, guest, "--nvram"))
                        if removed[-1]:
                            self._receipts.remove(uuid)
            if all(removed):
                self._tidied = subject

    async def _is_leftover(self, guest: LocalGuest) -> bool:
        with suppress(GuestError):
            is_on_arrays = await self._stays(guest.domain)
            return self._receipts.is_leftover(guest, is_on_arrays=is_on_arrays)
        return False

    async def restore(self, name: str, virsh: Virsh) -> Bundle:
        """Make the guest resident here, if it is not yet, and return its bundle.

        Call this only for a guest that is placed here, after `follow` has returned an order.
        Different guests can be restored side by side.
        """
        async with self._lock.shared():
            known = notes_of(self._keeper).get(name, GuestProgress(name))
            bundle = self._usable(known)
            await self.in_thread(
                partial(restore_state, self.files, bundle, only_missing=known.is_resident)
            )
            if known.is_resident:
                return bundle
            if bundle.xml not in ("", await self.in_thread(partial(self.files.definition, name))):
                await virsh.define(bundle.xml)
            note(self._keeper, name, is_resident=True)
            self._wake.set()
            return bundle

    def _usable(self, known: GuestProgress) -> Bundle:
        if known.is_shadowed:
            cause = "a guest with its name or UUID runs on this host, with other disks"
            raise GuestError(f"{cause}; shut that one down")
        if not known.uuid:
            raise GuestError("it is not defined on this host; see virsh list --all")
        bundle = self._last_bundle(known)
        if (bundle is None or bundle.is_stub) and known.is_resident:
            raise GuestError("; ".join(self._keeper.progress.pool_problems) or "it has no bundle")
        if bundle is None:
            raise GuestError("its definition on the array is damaged; define it with virsh define")
        if bundle.is_stub:
            cure = f"move it to {bundle.author}, where it last ran"
            if bundle.sealed:
                raise GuestError(f"the array has no key for its TPM and passwords; {cure}")
            raise GuestError(f"the array had no room for its definition; {cure}")
        if not known.is_resident and bundle.domain.name != known.name:
            raise GuestError(_name_clash(bundle.domain.name))
        return bundle


def newly_named(keeper: GuestKeeper) -> set[str]:
    """Return the guests that the present change of the failover's settings adds to `--guest`."""
    change = keeper.progress.change
    return (
        {*change.target.guests} - {*change.former.guests} if change and not change.error else set()
    )


def _first_state(order: PoolOrder, uuid: str, name: str) -> GuestState:
    name = uuid if uuid in order.known else name
    return GuestState.UNSTARTED if name in order.known and name not in order.off else GuestState.OFF


def _listing(members: Collection[PoolMember]) -> dict[str, object]:
    return {"pool": tuple(one.name for one in members), "members": (*members,)}


def _name_clash(name: str) -> str:
    return f"two of the failover's guests are called {name}; rename one with virsh domrename"


async def _undefine(virsh: Virsh, guest: LocalGuest, variables_option: str) -> bool:
    try:
        await virsh.call_on("undefine", guest.name, variables_option, *_RECORDS)
    except GuestError:
        return False  # A start that the definition hinders says so.
    log.info("guest %s: its outdated definition on this host is removed", guest.name)
    return True
