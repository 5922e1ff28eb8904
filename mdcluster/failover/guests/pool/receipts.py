"""What this host's libvirt had of each guest when it was last resident here. All calls block.

A receipt tells a leftover of an earlier run from a guest that somebody has defined or changed here
since. No start depends on one: without it, a leftover stays, and an import is refused.
"""

import json
import os
from collections.abc import Iterable
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path
from typing import NamedTuple

from mdcluster.failover.guests.libvirt.local import LocalGuest
from mdcluster.failover.guests.pool.bundles import Bundle
from mdcluster.failover.guests.pool.packing import Packer
from mdcluster.host.files import Sync, replace_file, sync_dir
from mdcluster.metadata.guest_area import digest_of


class Receipt(NamedTuple):
    """Each field is a digest."""

    definition: str = ""
    files: str = ""  # of the definition, the UEFI variables and the TPM state
    bundle: str = ""


class Newer(Enum):
    """The place of a guest's newest files, when a failover is set up on an array."""

    HOST = auto()
    AREA = auto()
    UNKNOWN = auto()  # Both have changed, or this host has never had the stored guest.


def _files_digest(bundle: Bundle) -> str:
    return digest_of(repr((bundle.xml, bundle.variables, sorted(bundle.tpm.items()))).encode())


class Receipts:
    def __init__(self, state_dir: Path, failover: str) -> None:
        self._directory = state_dir / "pools" / failover

    def get(self, uuid: str) -> Receipt:
        with suppress(OSError, ValueError, TypeError):
            return Receipt(*json.loads((self._directory / uuid).read_bytes()))
        return Receipt()

    def put(self, bundle: Bundle, digest: str) -> None:
        receipt = Receipt(digest_of(bundle.xml.encode()), _files_digest(bundle), digest)
        with suppress(OSError):
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            data = json.dumps(receipt).encode()
            replace_file(self._directory / bundle.domain.uuid, data, Sync.NOTHING, mode=0o600)

    def add(self, uuids: Iterable[str]) -> None:
        """Record that these guests are in the pool, before libvirt gets a definition of one."""
        with suppress(OSError):
            if missing := [x for uuid in uuids if not (x := self._directory / uuid).exists()]:
                self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
                for path in missing:
                    path.touch(mode=0o600)
                sync_dir(self._directory)

    def remove(self, uuid: str) -> None:
        with suppress(OSError):
            (self._directory / uuid).unlink()

    def is_leftover(self, guest: LocalGuest, *, is_on_arrays: bool) -> bool:
        """A guest that was edited since is one only while it has a disk on the arrays."""
        uuid = guest.domain.uuid
        is_unchanged = self.get(uuid).definition == digest_of(guest.xml.encode())
        was_in_pool = is_on_arrays and os.path.exists(self._directory / uuid)
        return (is_unchanged or was_in_pool) and not guest.is_running

    def newer(self, guest: LocalGuest, packer: Packer, stored_digest: str) -> Newer:
        """Compare this host's files of a guest with its bundle in the guest area, if it has one."""
        receipt = self.get(guest.domain.uuid)
        if guest.is_running or stored_digest in ("", receipt.bundle):
            return Newer.HOST
        is_leftover = receipt.files == _files_digest(packer.pack(guest, None))
        return Newer.AREA if is_leftover else Newer.UNKNOWN
