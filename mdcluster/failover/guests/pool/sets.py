"""Reads the sets in which release 0.9 has stored a failover's bundles. All calls block.

guests/FAILOVER/DIGEST/GUEST    A set has a bundle for each guest, as a JSON text.
guests/FAILOVER/applied/GUEST   libvirt's files here are at least as new as the bundle with this
                                stamp, because they were packed into it or restored from it.
"""

import base64
import hashlib
import json
import shutil
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Any, Final, NamedTuple

from mdcluster.failover.guests.libvirt.domain import XML_MAX_BYTES, GuestError
from mdcluster.failover.guests.pool import bundles
from mdcluster.failover.guests.pool.bundles import Bundle, expanded
from mdcluster.host.files import read_bounded, sync_dir

ENCODED_MAX_BYTES: Final = 700_000


class Stamped(NamedTuple):
    stamp: tuple[int, int]  # A newer bundle has a higher one, whatever the clocks say.
    bundle: Bundle


class StoredSets:
    def __init__(self, state_dir: Path, failover: str) -> None:
        self._directory = state_dir / "guests" / failover

    @cached_property
    def whole(self) -> dict[str, dict[str, Stamped]]:
        """The sets without a missing or damaged bundle, by their digests and the guests' names."""
        found = {path.name: _read_set(path) for path in self._directory.glob("*/")}
        return {digest: one for digest, one in found.items() if _digest_of(one) == digest}

    def newest(self, guest: str) -> Stamped | None:
        found = (one[guest] for one in self.whole.values() if guest in one)
        return max(found, key=lambda one: one.stamp, default=None)

    def applied(self, guest: str) -> tuple[int, int] | None:
        with suppress(FileNotFoundError, ValueError):
            return _stamp(json.loads((self._directory / "applied" / guest).read_bytes()))
        return None

    def delete(self) -> None:
        shutil.rmtree(self._directory)
        sync_dir(self._directory.parent)


def failovers_with_sets(state_dir: Path) -> set[str]:
    return {path.name for path in (state_dir / "guests").glob("*")}


def _read_set(directory: Path) -> dict[str, Stamped]:
    found = {}
    for path in directory.iterdir():
        with suppress(GuestError):  # A crash may have left a staged file.
            found[path.name] = _decode(read_bounded(path, ENCODED_MAX_BYTES), path.name)
    return found


def _digest_of(found: dict[str, Stamped]) -> str:
    definitions = sorted(one.running_xml or one.xml for _, one in found.values())
    return hashlib.sha256(json.dumps(definitions).encode()).hexdigest()[:16]


def _decode(data: bytes, guest: str) -> Stamped:
    """If there is a `definition`, then `xml` has the devices that the guest runs with."""
    try:
        record = json.loads(data)
        stamp, xml, running_xml = _stamp(record["stamp"]), _xml(record["xml"]), ""
        if "definition" in record:
            xml, running_xml = _xml(record["definition"]), xml
        tpm = {name: _data(text) for name, text in record["tpm"].items()}
        bundle = Bundle(record.get("author", ""), xml, running_xml, _data(record["variables"]), tpm)
    except ValueError, TypeError, KeyError, AttributeError, RecursionError:
        raise GuestError("its bundle is damaged") from None
    if bundle.domain.name != guest:
        raise GuestError("its bundle defines another guest")
    # The present format's reader checks the names and sizes.
    return Stamped(stamp, bundles.decode(bundles.encode(bundle), bundle.domain.uuid))


def _stamp(value: Any) -> tuple[int, int]:
    match value:
        case [int(epoch), int(serial)]:
            return epoch, serial
    raise ValueError("this is not a stamp")


def _data(text: str) -> bytes:
    return base64.b64decode(text, validate=True)


def _xml(text: str) -> str:
    return expanded(_data(text), XML_MAX_BYTES).decode()
