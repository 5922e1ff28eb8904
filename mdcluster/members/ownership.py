"""Detection of members that another cluster has adopted. Blocking, and safe in any thread.

`--adopt --force` keeps the UUIDs of the array and its devices, so only the cluster UUID in the
area's header tells the owners apart. A nonce that still matches the device marks a takeover in
progress: only then may a cluster write to a device with another cluster's header.
"""

import errno
import hashlib
from collections.abc import Callable
from typing import Final

from mdcluster.core.cures import Hint
from mdcluster.core.reasons import Code, Reason
from mdcluster.core.rules.hints import give_up
from mdcluster.gate import boottime_ms
from mdcluster.members.errors import AdoptedError
from mdcluster.members.look import Identity, Look, look
from mdcluster.metadata.cluster_area import newest_header
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import MetadataError
from mdcluster.metadata.scan import header_copies

RECHECK_MS: Final = 250
"""How long a check covers the embedded driver's writes to a member."""


def outdated(name: str) -> Hint:
    """The hint for an array that another cluster has adopted."""
    text = "this cluster's copy of the array is outdated: use the other cluster, and here run "
    return Hint(text, give_up(name))


OUTDATED_HINT: Final = outdated("ARRAY")


def other_cluster(seen: Look, cluster_uuid: str | None) -> str:
    """Name and UUID of the cluster that owns the device, or '' if that is this one or none."""
    header = seen.header
    if header is None or cluster_uuid in (None, str(header.cluster_uuid)):
        return ""
    if seen.is_claimed or seen.plain:
        return ""
    return f"cluster {header.cluster_name} ({header.cluster_uuid})"


def adopted_reason(path: str, owner: str, hint: str = OUTDATED_HINT) -> Reason:
    return Reason(Code.CONFLICT, f"{path} belongs to {owner}, which has adopted it", hint)


class Ownership:
    """Checks members against this cluster's UUID. The daemon sets both callbacks at its start.

    on_refused: `before_write` has refused a write. It is called in the writing thread.
    """

    def __init__(self) -> None:
        self.cluster_uuid: Callable[[], str | None] = lambda: None
        self.on_refused: Callable[[Identity, str], None] = lambda _identity, _why: None
        self._checked_ms: dict[Identity, int] = {}
        self._passed: dict[str, tuple[str | None, bytes]] = {}  # by path: for whom, which headers

    def check(
        self, path: str, identity: Identity | None = None, copies: list[bytes] | None = None
    ) -> None:
        """Raise AdoptedError if another cluster owns the device. An unreadable one passes.

        identity: of the open member; another disk that has taken its path says nothing about it.
        copies: of its header, if they have just been read.
        """
        ours = self.cluster_uuid()
        try:
            if copies is None:
                with DeviceReader(path) as device:
                    copies = header_copies(device, [])
            read = ours, hashlib.sha256(b"".join(copies)).digest()
            if self._passed.get(path) == read:
                return
            header, _ = newest_header(copies, path)
        except MetadataError:
            return
        if header is None or str(header.cluster_uuid) == ours:
            self._passed[path] = read
            return
        seen = look(path, probe=False)
        if identity in (None, seen.identity) and (owner := other_cluster(seen, ours)):
            raise AdoptedError(adopted_reason(path, owner))

    def before_write(self, path: str, identity: Identity) -> None:
        """For the embedded driver, whose process may have been frozen since its last write.

        Raises OSError if another cluster owns the member.
        """
        now_ms = boottime_ms()
        if now_ms - self._checked_ms.get(identity, -RECHECK_MS) < RECHECK_MS:
            return
        try:
            self.check(path, identity)
        except AdoptedError as error:
            self.on_refused(identity, str(error))
            raise OSError(errno.EROFS, "it was adopted by another cluster", path) from None
        self._checked_ms[identity] = now_ms
