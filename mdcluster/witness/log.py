"""A large snapshot stored as a log, so that a commit writes only the entry that has changed.

A log begins with all entries, and each later frame replaces some. The node's register has the log's
length and digest, and is written last. No write touches the bytes that the register covers: frames
are appended at a block boundary, and a new log goes to the node's other area. A crash at any point
therefore leaves either the old snapshot or the new one.
"""

import hashlib
import struct
import zlib
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple

from mdcluster.core.model.cluster import ClusterState, Entry
from mdcluster.core.model.feature_table import Feature
from mdcluster.core.model.ids import ARRAYS_PER_MESSAGE_MAX, CommitVersion
from mdcluster.core.model.witness import WitnessSnapshot
from mdcluster.wire.codec import Codec

SIZE_MAX_BYTES: Final = 2 << 20
"""The size of a snapshot area on a quorum disk."""
PIECE_MAX_BYTES: Final = 256 << 10
"""The size of one write. etcd limits both the size and the duration of a request."""
AGE_MAX_MS: Final = 600_000
"""An older log is replaced at the next change, so that unnoticed damage does not last."""
_FRAME_HEADER: Final = struct.Struct("<II")  # the lengths of the payload and of the padding


class AreaPatch(NamedTuple):
    """Bytes that replace the contents of a node's area from `offset_bytes` on."""

    area: int
    offset_bytes: int
    data: bytes


@dataclass(frozen=True, slots=True)
class Log:
    """The writer's knowledge of a log, which is enough to append without reading."""

    snapshot: WitnessSnapshot
    size_bytes: int
    sha256: hashlib._Hash
    begun_ms: int
    replaced_entries: int = 0


def is_needed(snapshot: WitnessSnapshot) -> bool:
    """Return whether to store a log. Nodes below its feature level could not read one."""
    return len(snapshot.entries) - 1 > ARRAYS_PER_MESSAGE_MAX and any(
        isinstance(entry.state, ClusterState) and entry.state.supports(Feature.WITNESS_LOG)
        for entry in snapshot.entries
    )


@dataclass(frozen=True, slots=True)
class Encoder:
    codec: Codec
    block_bytes: int

    def update(self, log: Log | None, snapshot: WitnessSnapshot, now_ms: int) -> tuple[Log, bytes]:
        """Return a log of `snapshot`, and the bytes at its end that are not stored yet."""
        if log and now_ms - log.begun_ms < AGE_MAX_MS and (longer := self._append(log, snapshot)):
            return longer
        data = b"".join(self._frames(snapshot))
        return Log(snapshot, len(data), hashlib.sha256(data), now_ms), data

    def _append(self, log: Log, snapshot: WitnessSnapshot) -> tuple[Log, bytes] | None:
        if (changes := _changes(log.snapshot, snapshot)) is None:
            return None
        replaced = log.replaced_entries + max(len(changes.entries), 1)
        if replaced > len(snapshot.entries):
            return None  # A candidate must decode the whole log before it can win.
        data, sha256 = b"".join(self._frames(changes)), log.sha256.copy()
        sha256.update(data)
        longer = Log(snapshot, log.size_bytes + len(data), sha256, log.begun_ms, replaced)
        return (longer, data) if longer.size_bytes <= SIZE_MAX_BYTES else None

    def _frames(self, snapshot: WitnessSnapshot) -> Iterator[bytes]:
        for at in range(0, max(len(snapshot.entries), 1), ARRAYS_PER_MESSAGE_MAX):
            entries = snapshot.entries[at : at + ARRAYS_PER_MESSAGE_MAX]
            part = WitnessSnapshot(snapshot.term, entries, () if at else snapshot.on_members)
            payload = zlib.compress(self.codec.encode(part), 1)
            padding = bytes(-(_FRAME_HEADER.size + len(payload)) % self.block_bytes)
            yield _FRAME_HEADER.pack(len(payload), len(padding)) + payload + padding


def _changes(old: WitnessSnapshot, new: WitnessSnapshot) -> WitnessSnapshot | None:
    """Return the new and replaced items, or None if an item is gone, which no frame can express."""
    entries, versions = {entry.key: entry for entry in old.entries}, dict(old.on_members)
    changes = WitnessSnapshot(
        new.term,
        tuple(entry for entry in new.entries if entries.pop(entry.key, None) is not entry),
        tuple(pair for pair in new.on_members if versions.pop(pair[0], None) is not pair[1]),
    )
    return None if entries or versions else changes


def decode(codec: Codec, data: bytes) -> WitnessSnapshot:
    """Return the snapshot in a log whose digest has been checked."""
    entries: dict[str, Entry] = {}
    on_members: dict[str, CommitVersion] = {}
    at = term = 0
    while at < len(data):
        payload_bytes, padding_bytes = _FRAME_HEADER.unpack_from(data, at)
        at += _FRAME_HEADER.size
        part = codec.decode_as(WitnessSnapshot, zlib.decompress(data[at : at + payload_bytes]))
        at += payload_bytes + padding_bytes
        term = part.term
        entries.update((entry.key, entry) for entry in part.entries)
        on_members.update(part.on_members)
    return WitnessSnapshot(term, tuple(entries.values()), tuple(sorted(on_members.items())))
