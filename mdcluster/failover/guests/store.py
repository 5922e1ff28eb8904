"""Stores a failover's bundles in the state directory, readable only by root. All calls block.

guests/FAILOVER/DIGEST/GUEST    A set has a bundle for each guest, and appears all at once.
guests/FAILOVER/applied/GUEST   libvirt's files here are at least as new as the bundle with
                             this stamp, because they were packed into it or restored from it.
"""

import json
import os
import shutil
import time
from collections.abc import Container, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from mdcluster.failover.guests.bundles import (
    DIGEST,
    ENCODED_MAX_BYTES,
    Bundle,
    Stamp,
    decode,
    digest_of,
    encode,
    parse_stamp,
)
from mdcluster.failover.guests.domain import GuestError
from mdcluster.failover.model.guests import is_guest_name
from mdcluster.host.files import Sync, read_bounded, replace_file, sync_dir

UNCOMMITTED_S: Final = 600
"""How long an unused set is kept after its last change. A command may have distributed the set, and
not have committed it yet."""

BundleSet = Mapping[str, Bundle]


class BundleStore:
    def __init__(self, state_dir: Path, failover: str) -> None:
        self._directory = state_dir / "guests" / _plain(failover)
        self._cache: dict[str, tuple[int, BundleSet]] = {}

    def bundle(self, digest: str, guest: str) -> Bundle | None:
        """Return the guest's bundle (its definition, UEFI variables and TPM state) from the stored
        set that `digest` names, or None.

        A damaged bundle counts as missing, so that it is fetched again.
        """
        with suppress(OSError, GuestError):
            data = read_bounded(self._set(digest) / _plain(guest), ENCODED_MAX_BYTES)
            return decode(data.decode(errors="replace"), guest)
        return None

    def bundles(self, digest: str) -> BundleSet:
        """Return each guest's bundle (its definition, UEFI variables and TPM state) from the stored
        set that `digest` names. The result is empty if any bundle is missing or damaged."""
        with suppress(OSError, GuestError):
            version = self._set(digest).stat().st_ctime_ns
            if (cached := self._cache.get(digest)) and cached[0] == version:
                return cached[1]
            names = sorted(filter(is_guest_name, os.listdir(self._set(digest))))
            found = {name: bundle for name in names if (bundle := self.bundle(digest, name))}
            if digest_of(found.values()) == digest:
                self._cache[digest] = version, found
                return found
        return {}

    def put(self, bundles: BundleSet) -> str:
        """Store each guest's bundle (its definition, UEFI variables and TPM state) as one set, and
        return the digest that names the set.

        The digest covers only the definitions, so a set with that digest may be stored already.
        Then only the bundles that differ are written.
        """
        digest = digest_of(bundles.values())
        if self.bundles(digest) == bundles:
            return digest
        self._cache.pop(digest, None)
        final = self._set(digest)
        target = final if final.exists() else final.with_name(".staged")
        if target != final:
            shutil.rmtree(target, ignore_errors=True)
            _make_private(target)
        for guest, bundle in bundles.items():
            if target != final or self.bundle(digest, guest) != bundle:
                write_private(target / _plain(guest), encode(bundle).encode())
        if target != final:
            target.rename(final)
            sync_dir(self._directory)
        return digest

    def applied(self, guest: str) -> Stamp | None:
        with suppress(OSError, ValueError):
            return parse_stamp(json.loads(self._marker(guest).read_bytes()))
        return None

    def set_applied(self, guest: str, stamp: Stamp) -> None:
        if self.applied(guest) != stamp:
            _make_private(self._marker(guest).parent)
            write_private(self._marker(guest), json.dumps(stamp).encode())

    def prune(self, kept: Container[str]) -> None:
        self._cache = {digest: one for digest, one in self._cache.items() if digest in kept}
        for path in self._directory.glob("*"):
            if DIGEST.fullmatch(path.name) and path.name not in kept and _is_old(path):
                shutil.rmtree(path, ignore_errors=True)

    def _set(self, digest: str) -> Path:
        if not DIGEST.fullmatch(digest):
            raise GuestError("no definitions are recorded for the failover")
        return self._directory / digest

    def _marker(self, guest: str) -> Path:
        return self._directory / "applied" / _plain(guest)


def has_failovers(state_dir: Path) -> bool:
    return any((state_dir / "guests").glob("*"))


def prune_failovers(state_dir: Path, kept: Container[str]) -> None:
    for path in (state_dir / "guests").glob("*"):
        if path.name not in kept and all(map(_is_old, (path, *path.glob("*")))):
            shutil.rmtree(path, ignore_errors=True)


def write_private(path: Path, data: bytes, owner: tuple[int, int] | None = None) -> None:
    """Durably replace a file that only `owner` (a user ID and a group ID) or root may read."""
    staged = f".{path.name}.{os.getpid()}"
    replace_file(path, data, Sync.ALL, mode=0o600, owner=owner, staged_name=staged)


def _make_private(directory: Path) -> None:
    if not directory.exists():
        _make_private(directory.parent)
        directory.mkdir(mode=0o700, exist_ok=True)
        sync_dir(directory.parent)


def _plain(name: str) -> str:
    if not is_guest_name(name):
        raise GuestError(f"{name!r} cannot be the name of a file")
    return name


def _is_old(path: Path) -> bool:
    return abs(time.time() - path.stat().st_mtime) > UNCOMMITTED_S
