"""Detection of members that another cluster has adopted. Calls block, and are thread-safe.

`--adopt --force` keeps the UUIDs of the array and its devices, so only the cluster UUID in the
cluster area's header identifies the owner. A cluster may write to a device with another cluster's
header only while a valid nonce shows that the device is being adopted.
"""

import errno
import hashlib
from collections.abc import Callable
from typing import Final

from mdcluster.core.model.cures import Hint
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.hints import forget_command
from mdcluster.host.blockdev import DiskIdentity
from mdcluster.members.discovery.device_scan import DeviceScan, scan_device
from mdcluster.members.errors import AdoptedByOtherClusterError
from mdcluster.metadata.cluster_area import newest_header
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import MetadataError
from mdcluster.metadata.scan import HEADERS_READ, read_header_copies
from mdcluster.scheduling.clock import boottime_ms

RECHECK_INTERVAL_MS: Final = 250
"""How long the embedded driver trusts a check that no other cluster has adopted a member."""


def outdated_array_hint(name: str) -> Hint:
    text = "this cluster's copy of the array is outdated: use the other cluster, and here run "
    return Hint(text, forget_command(name))


OUTDATED_ARRAY_HINT: Final = outdated_array_hint("ARRAY")


def other_cluster(seen: DeviceScan, cluster_uuid: str | None) -> str:
    """Return the name and UUID of the other cluster that owns the device, or ''."""
    header = seen.header
    if header is None or cluster_uuid in (None, str(header.cluster_uuid)):
        return ""
    if seen.is_claimed or seen.plain_md_problem:
        return ""
    return f"cluster {header.cluster_name} ({header.cluster_uuid})"


def adopted_elsewhere_message(path: str, owner: str, hint: str = OUTDATED_ARRAY_HINT) -> Refusal:
    return Refusal(Code.CONFLICT, f"{path} belongs to {owner}, which has adopted it", hint)


class OwnerCheck:
    def __init__(self) -> None:
        self.cluster_uuid: Callable[[], str | None] = lambda: None
        # Called in the writing thread when `before_write` refuses a write.
        self.on_write_refused: Callable[[DiskIdentity, str], None] = lambda _identity, _why: None
        self._checked_ms: dict[DiskIdentity, int] = {}
        # For each path, our cluster UUID and a digest of the headers that last passed `check`.
        self._verified_headers: dict[str, tuple[str | None, bytes]] = {}

    def check(
        self, path: str, identity: DiskIdentity | None = None, copies: list[bytes] | None = None
    ) -> None:
        """Raise AdoptedByOtherClusterError if another cluster owns the device and it is readable.

        If `identity` is given, a different disk at `path` is ignored. `copies` are the cluster
        area's header copies, if the caller has just read them.
        """
        ours = self.cluster_uuid()
        try:
            if copies is None:
                with DeviceReader(path, [HEADERS_READ]) as device:
                    copies = read_header_copies(device, [])
            read = ours, hashlib.sha256(b"".join(copies)).digest()
            if self._verified_headers.get(path) == read:
                return
            header, _ = newest_header(copies, path)
        except MetadataError:
            return
        if header is None or str(header.cluster_uuid) == ours:
            self._verified_headers[path] = read
            return
        seen = scan_device(path, probe=False)
        if identity in (None, seen.identity) and (owner := other_cluster(seen, ours)):
            raise AdoptedByOtherClusterError(adopted_elsewhere_message(path, owner))

    def before_write(self, path: str, identity: DiskIdentity) -> None:
        """Raise OSError if another cluster adopted the member, say while this daemon was frozen."""
        now_ms = boottime_ms()
        if now_ms - self._checked_ms.get(identity, -RECHECK_INTERVAL_MS) < RECHECK_INTERVAL_MS:
            return
        try:
            self.check(path, identity)
        except AdoptedByOtherClusterError as error:
            self.on_write_refused(identity, str(error))
            raise OSError(errno.EROFS, "it was adopted by another cluster", path) from None
        self._checked_ms[identity] = now_ms
