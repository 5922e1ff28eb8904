"""This host's copies of one failover's bundles, and their transfer between hosts.

A host offers the stamps of its sets, and the other fetches each bundle that is newer than its own.
So a bundle may come from any host, in any order, and an older one never replaces a newer one.
"""

import zlib
from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

from mdcluster.core.model.failover import GUESTS_MAX
from mdcluster.failover.guests.bundles import Bundle, Stamp, decode, digest_of, encode
from mdcluster.failover.guests.domain import GuestError
from mdcluster.failover.guests.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.packing import Packer, is_applied
from mdcluster.failover.guests.processes import find_qemu
from mdcluster.failover.guests.store import BundleSet, BundleStore
from mdcluster.scheduling.workers import Workers

FILES_DEADLINE_MS: Final = 30_000
SETS_MAX: Final = 2
"""The most sets in one offer: the committed set, and the offering host's latest one."""
BUNDLES_MAX: Final = 2 * GUESTS_MAX
"""The most bundles in one set. During a change, a set has both the former and the new guests."""
_T = TypeVar("_T")


class OfferedBundle(NamedTuple):
    guest: str
    epoch: int
    serial: int


class OfferedSet(NamedTuple):
    digest: str
    bundles: tuple[OfferedBundle, ...]


class Offer(NamedTuple):
    sets: tuple[OfferedSet, ...] = ()  # the latest comes last
    problems: tuple[str, ...] = ()  # those that only the owner can see


class Holding(NamedTuple):
    """A summary of the set of bundles that a host has last packed or fetched, short enough for the
    argument of a remote call.

    A standby sends it to the owner, which thus learns whether the standby is up to date.
    """

    digest: str = ""
    stamps: str = ""  # their checksum


Fetch = Callable[[str, str], Awaitable[str]]
"""A function that fetches one bundle from the offering host, given a set's digest and a guest."""


class BundleCopies:
    """Packs, offers and fetches one failover's bundles on this host. A bundle holds a guest's
    definition, UEFI variables and TPM state, and a set has one bundle for each guest.

    All work on the files runs in one queue, so each step sees the results of the earlier ones.
    """

    def __init__(
        self,
        state_dir: Path,
        failover: str,
        files: LibvirtFiles,
        workers: Workers,
        may_be_arriving: Callable[[str], bool],
    ) -> None:
        """`may_be_arriving` tells whether a guest's QEMU on this host may be a copy from a live
        migration that was never resumed. It may block."""
        self.files, self._workers, self._failover = files, workers, failover
        self._may_be_arriving = may_be_arriving
        self._store = BundleStore(state_dir, failover)
        self._packer = Packer(files, self._store)
        self.latest = ""
        """The digest of the set that was last packed here, or last fetched from another host."""

    async def in_thread(self, work: Callable[[], _T]) -> _T:
        try:
            return await self._workers.run(f"guests/{self._failover}", FILES_DEADLINE_MS, work)
        except OSError as error:
            raise GuestError(f"cannot copy the guests' files: {error}") from None

    async def bundles(self, digest: str) -> BundleSet:
        return await self.in_thread(partial(self._store.bundles, digest))

    async def holding(self) -> Holding:
        stamps = sorted((name, *x.stamp) for name, x in (await self.bundles(self.latest)).items())
        return Holding(self.latest, str(zlib.crc32(repr(stamps).encode()))) if stamps else Holding()

    async def is_latest_newer(self, committed: str, guests: Collection[str]) -> bool:
        """Return whether the set of bundles that this host has last packed or fetched can replace
        the set that the cluster has committed, whose digest is `committed`.

        Both sets must be on this host. The latest must have exactly `guests`, and none of its
        bundles may be older than the same guest's bundle in the committed set.
        """
        old, new = await self.bundles(committed), await self.bundles(self.latest)
        is_whole = bool(old) and new.keys() == {*guests}
        return is_whole and all(new[x].stamp >= old[x].stamp for x in old.keys() & new.keys())

    async def prune(self, kept: Collection[str]) -> None:
        await self.in_thread(partial(self._store.prune, {*kept, self.latest}))

    async def pack(
        self,
        guests: Sequence[str],
        basis: str,
        epoch: int,
        taken: Collection[str] = (),
        leaving: Collection[str] = (),
    ) -> str:
        """Pack the definition, UEFI variables and TPM state of each of `guests` into a bundle,
        store the bundles as a set, and return the set's digest. `epoch` is from `stamp_epoch`.

        A guest whose files on this host are not current keeps its bundle from the set `basis`,
        unless it is in `taken`, the guests whose files a command takes from this host. The guests
        in `leaving`, which are being removed from the failover, also keep their bundles, since the
        removal may be undone.
        """

        def pack_one(guest: str, earlier: BundleSet, latest: BundleSet) -> Bundle:
            stored, own = earlier.get(guest), latest.get(guest)
            if own and is_applied(self._store.applied(guest), own):
                stored = own if stored is None or stored.stamp < own.stamp else stored
            return self._pack_guest(guest, stored, epoch, is_taken=guest in taken)

        def pack_all() -> str:
            earlier, latest = self._store.bundles(basis), self._store.bundles(self.latest)
            kept = {guest: earlier[guest] for guest in leaving if guest in earlier}
            return self._store.put(kept | {x: pack_one(x, earlier, latest) for x in guests})

        return await self.in_thread(pack_all)

    async def pack_shared(
        self, guests: Sequence[str], digests: Sequence[str], epoch: int, taken: Collection[str] = ()
    ) -> str:
        """On either host of a live migration, pack a bundle for each of `guests`, store the bundles
        as a set, and return the set's digest.

        Each host has the current files of only some guests, among them those in `taken`. Every
        other guest gets its newest bundle from the sets that `digests` names.
        """

        def pack_one(guest: str, sets: Sequence[BundleSet]) -> Bundle:
            stored = _newest(guest, sets)
            # A later epoch shows that the migration has ended. A QEMU that is still here is stale.
            if stored and stored.stamp.epoch > epoch:
                return stored
            return self._pack_guest(guest, stored, epoch, is_taken=guest in taken)

        def pack_all() -> str:
            sets = [self._store.bundles(digest) for digest in digests]
            return self._store.put({guest: pack_one(guest, sets) for guest in guests})

        return await self.in_thread(pack_all)

    async def combine(self, guests: Sequence[str], committed: str, others: Sequence[str]) -> None:
        """Make the latest set from each guest's newest bundle in the sets with these digests.

        The set `committed` is used as it is if it has all those bundles. Nothing changes if a guest
        has no bundle at all.
        """

        def combined() -> str:
            sets = [self._store.bundles(digest) for digest in (committed, *others)]
            newest = {guest: bundle for guest in guests if (bundle := _newest(guest, sets))}
            if len(newest) < len(guests):
                return self.latest
            is_committed = all(sets[0].get(guest) == newest[guest] for guest in guests)
            return committed if is_committed else self._store.put(newest)

        self.latest = await self.in_thread(combined)

    def _pack_guest(
        self, guest: str, stored: Bundle | None, epoch: int, *, is_taken: bool
    ) -> Bundle:
        # Until an arriving copy is resumed, its files may be blank, or left from an earlier run.
        is_arriving = self._may_be_arriving(guest)
        if stored and is_arriving and not is_taken:
            return stored
        # QEMU is looked for last, because the agent stops admitting only after it has killed it.
        is_home = is_taken or (not is_arriving and find_qemu(self.files, guest) is not None)
        try:
            return self._packer.pack(guest, stored, epoch, is_home=is_home)
        except GuestError as error:
            raise GuestError(f"cannot copy the guest {guest}: {error}") from None

    async def offer(self, digests: Sequence[str]) -> tuple[OfferedSet, ...]:
        sets = {digest: await self.bundles(digest) for digest in digests}
        return tuple(
            OfferedSet(digest, tuple(OfferedBundle(x, *one.stamp) for x, one in bundles.items()))
            for digest, bundles in sets.items()
            if bundles
        )

    async def encoded(self, digest: str, guest: str) -> str:
        if (bundle := (await self.bundles(digest)).get(guest)) is None:
            raise GuestError(f"it no longer has that definition of {guest}")
        return await self.in_thread(partial(encode, bundle))

    async def take(self, offer: Offer, fetch: Fetch) -> None:
        """Fetch and store each bundle of another host's offer that this host lacks, or has in an
        older version."""
        if len(offer.sets) > SETS_MAX or any(len(one.bundles) > BUNDLES_MAX for one in offer.sets):
            raise GuestError("its offer of definitions is too large")
        for digest, offered in offer.sets:
            own, fetched = await self.bundles(digest), {}
            for guest, *stamp in offered:
                if guest not in own or own[guest].stamp < Stamp(*stamp):
                    text = await fetch(digest, guest)
                    fetched[guest] = await self.in_thread(partial(decode, text, guest))
            if fetched:
                await self.in_thread(partial(self._merge, digest, fetched))

    def _merge(self, digest: str, fetched: BundleSet) -> None:
        own = self._store.bundles(digest)
        newer = {x: one for x, one in fetched.items() if x not in own or own[x].stamp < one.stamp}
        if digest_of((merged := {**own, **newer}).values()) != digest:
            raise GuestError("its definitions do not match their digest")
        self._store.put(merged)


def _newest(guest: str, sets: Sequence[BundleSet]) -> Bundle | None:
    known = (one[guest] for one in sets if guest in one)
    return max(known, key=lambda bundle: bundle.stamp, default=None)
