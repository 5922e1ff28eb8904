"""The sets in which release 0.9 keeps a failover's bundles in the state directory. All calls block.

guests/FAILOVER/DIGEST/GUEST    A set has a bundle for each guest, and appears all at once.
guests/FAILOVER/applied/GUEST   libvirt's files here are at least as new as the bundle with this
                                stamp, because they were packed into it or restored from it.

A bundle is one JSON text. Release 0.9 ignores its keys `author` and `definition`. It defines the
guest from `xml`, which therefore has the running devices.
"""

import base64
import hashlib
import json
import os
import re
import shutil
import time
import zlib
from collections.abc import Collection, Container, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, NamedTuple

from mdcluster.failover.guests import bundles
from mdcluster.failover.guests.bundles import Bundle, expanded
from mdcluster.failover.guests.domain import XML_MAX_BYTES, GuestError, parse_domain
from mdcluster.failover.model.guests import is_guest_name
from mdcluster.host.files import Sync, read_bounded, replace_file, sync_dir

ENCODED_MAX_BYTES: Final = 700_000
UNCOMMITTED_S: Final = 600
"""How long an unused set is kept after its last change, since it may be about to be committed."""
_DIGEST: Final = re.compile(r"[0-9a-f]{16}")


class Stamp(NamedTuple):
    """The version of a guest's bundle. A later holder's is higher, whatever the clocks say."""

    epoch: int = 0  # twice the first array's last join epoch, plus 1 if the holder is alone
    serial: int = 0  # a time in milliseconds that rises with each bundle


class Stamped(NamedTuple):
    stamp: Stamp
    bundle: Bundle


BundleSet = Mapping[str, Stamped]
"""The keys are the guests' names."""


def digest_of(found: BundleSet) -> str:
    """Return the name of a set. It does not cover the UEFI variables and the TPM state."""
    definitions = sorted(one.running_xml or one.xml for _, one in found.values())
    return hashlib.sha256(json.dumps(definitions).encode()).hexdigest()[:16]


def encode(stamped: Stamped) -> str:
    stamp, bundle = stamped
    record = {
        "stamp": stamp,
        "xml": _text(zlib.compress((bundle.running_xml or bundle.xml).encode())),
        "variables": _text(bundle.variables),
        "tpm": {name: _text(data) for name, data in bundle.tpm.items()},
        "author": bundle.author,
    }
    if bundle.running_xml:
        record["definition"] = _text(zlib.compress(bundle.xml.encode()))
    if len(text := json.dumps(record)) > ENCODED_MAX_BYTES:
        raise GuestError("its definition, UEFI variables and TPM state are too large when packed")
    return text


def decode(text: str, guest: str) -> Stamped:
    try:
        record = json.loads(text)
        tpm = {name: _data(data) for name, data in record["tpm"].items()}
        xml, author = _xml(record["xml"]), record.get("author", "")
        stamp, bundle = _stamp(record["stamp"]), Bundle(author, xml, "", _data(record["variables"]))
        if "definition" in record:
            bundle = replace(bundle, xml=_xml(record["definition"]), running_xml=xml)
    except ValueError, TypeError, KeyError, AttributeError, RecursionError:
        raise GuestError("its bundle is damaged") from None
    if (domain := parse_domain(xml)).name != guest:
        raise GuestError("its bundle defines another guest")
    # The present format's reader checks the names and sizes.
    return Stamped(stamp, bundles.decode(bundles.encode(replace(bundle, tpm=tpm)), domain.uuid))


def failovers_with_sets(state_dir: Path) -> set[str]:
    return {path.name for path in (state_dir / "guests").glob("*")}


def delete_sets(state_dir: Path, failover: str) -> None:
    shutil.rmtree(state_dir / "guests" / _plain(failover))
    sync_dir(state_dir / "guests")


class StoredSets:
    def __init__(self, state_dir: Path, failover: str) -> None:
        self._directory = state_dir / "guests" / _plain(failover)
        self._cache: dict[str, tuple[int, BundleSet]] = {}

    def get(self, digest: str) -> BundleSet:
        """The result is empty if any of the set's bundles is missing or damaged."""
        with suppress(OSError, GuestError):
            version = self._set(digest).stat().st_ctime_ns
            if (cached := self._cache.get(digest)) and cached[0] == version:
                return cached[1]
            if digest_of(found := dict(self._read(digest))) == digest:
                self._cache[digest] = version, found
                return found
        return {}

    def _read(self, digest: str) -> Iterator[tuple[str, Stamped]]:
        for path in sorted(self._set(digest).iterdir()):
            with suppress(GuestError):  # A crash may have left a staged file.
                text = read_bounded(path, ENCODED_MAX_BYTES).decode(errors="replace")
                yield path.name, decode(text, path.name)

    def newest(self, guests: Collection[str]) -> dict[str, Stamped]:
        """Return the newest bundle of each of these guests that is in any set."""
        found: dict[str, Stamped] = {}
        for path in self._paths():
            for guest, one in self.get(path.name).items():
                if guest in guests and (guest not in found or found[guest].stamp < one.stamp):
                    found[guest] = one
        return found

    def put(self, found: BundleSet) -> str:
        """Store the set, and return its digest."""
        digest = digest_of(found)
        if (before := self.get(digest)) == found:
            return digest
        self._cache.pop(digest, None)
        final = self._set(digest)
        target = final if final.exists() else final.with_name(".staged")
        if target != final:
            shutil.rmtree(target, ignore_errors=True)
        for guest, one in found.items():
            if before.get(guest) != one:
                _write_private(target / _plain(guest), encode(one))
        if target != final:
            target.rename(final)
            sync_dir(self._directory)
        return digest

    def applied(self, guest: str) -> Stamp | None:
        with suppress(OSError, ValueError):
            return _stamp(json.loads(self._mark(guest).read_bytes()))
        return None

    def stamp(self, guest: str, before: Stamped | None, epoch: int) -> Stamp:
        """Return the stamp for a new bundle of this host's files, and mark those as current."""
        latest = max(self.applied(guest) or Stamp(), before.stamp if before else Stamp())
        stamp = Stamp(max(latest.epoch, epoch), max(latest.serial + 1, time.time_ns() // 1_000_000))
        _write_private(self._mark(guest), json.dumps(stamp))
        return stamp

    def prune(self, kept: Container[str]) -> None:
        for path in self._paths():
            if path.name not in kept and abs(time.time() - path.stat().st_mtime) > UNCOMMITTED_S:
                self._cache.pop(path.name, None)
                shutil.rmtree(path, ignore_errors=True)

    def _paths(self) -> list[Path]:
        return sorted(path for path in self._directory.glob("*") if _DIGEST.fullmatch(path.name))

    def _set(self, digest: str) -> Path:
        if not _DIGEST.fullmatch(digest):
            raise GuestError("no definitions are recorded for the failover")
        return self._directory / digest

    def _mark(self, guest: str) -> Path:
        return self._directory / "applied" / _plain(guest)


def _write_private(path: Path, text: str) -> None:
    _make_private(path.parent)
    replace_file(path, text.encode(), Sync.ALL, mode=0o600, staged_name=f".{os.getpid()}")


def _make_private(directory: Path) -> None:
    if not directory.exists():
        _make_private(directory.parent)
        directory.mkdir(mode=0o700, exist_ok=True)
        sync_dir(directory.parent)


def _plain(name: str) -> str:
    if not is_guest_name(name):
        raise GuestError(f"{name!r} cannot be the name of a file")
    return name


def _stamp(value: Any) -> Stamp:
    if not isinstance(value, list) or [type(one) for one in value] != [int, int]:
        raise ValueError("this is not a stamp")
    return Stamp(*value)


def _text(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _data(text: str) -> bytes:
    return base64.b64decode(text, validate=True)


def _xml(text: str) -> str:
    return expanded(_data(text), XML_MAX_BYTES).decode()
