"""The format of the guest area: one opaque blob for each guest, and two copies of a directory.

The area lies between the cluster area and the data (docs/internals/FORMAT.md). All members have
their blobs in the same blocks, so one directory describes them all. A blob may be split into
several extents, so free space is never too fragmented to use. This module does no I/O.
"""

import hashlib
import struct
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple
from uuid import UUID

from mdcluster.metadata import errors
from mdcluster.metadata.superblock import BLOCK

MAGIC: Final = b"MDCLGSTS"
VERSION: Final = 1
DIRECTORY_BYTES: Final = 16 * 1024
DIRECTORY_COPIES: Final = 2
BLOCKS_MAX: Final = 0xFFFF
GUESTS_MAX: Final = 256
BLOB_BYTES_MAX: Final = 4 * 1024 * 1024
_RESERVE_STEP_BLOCKS: Final = 256

_HEADER: Final = struct.Struct("<8sHHIQ16s16sHH4x")
_ENTRY: Final = struct.Struct("<16s16sIH")
_EXTENT: Final = struct.Struct("<HH")
_CHECKSUM_BYTES: Final = 16
_FLAG_LOST: Final = 1
_EXTENTS_MAX: Final = (
    DIRECTORY_BYTES - _HEADER.size - _CHECKSUM_BYTES - GUESTS_MAX * _ENTRY.size
) // _EXTENT.size


class Extent(NamedTuple):
    first_block: int
    block_count: int


class BlobPlacement(NamedTuple):
    """Where a guest's blob lies. An outdated guest has no digest and no blocks."""

    digest: str = ""
    size_bytes: int = 0
    extents: tuple[Extent, ...] = ()

    @property
    def blocks(self) -> set[int]:
        return {block for at, count in self.extents for block in range(at, at + count)}


OUTDATED: Final = BlobPlacement()


@dataclass(frozen=True, slots=True)
class Directory:
    """The default is the directory of an area that was never written."""

    generation: int = 0
    guests: Mapping[str, BlobPlacement] = field(default_factory=dict)  # by the guest's UUID
    reserved_blocks: int = 0  # No blob was ever written beyond these, so an erasure ends there.
    is_lost: bool = False  # The member does not know the guests, which differs from having none.

    @property
    def rank(self) -> tuple[bool, int, int]:
        """The highest directory counts. Within a generation, a member may lack some blobs."""
        stored = sum(bool(one.digest) for one in self.guests.values())
        return not self.is_lost, self.generation, stored

    @property
    def blocks(self) -> set[int]:
        return {block for one in self.guests.values() for block in one.blocks}

    def outdating(self, guests: Iterable[str]) -> Directory:
        return replace(self, guests={**self.guests, **dict.fromkeys(guests, OUTDATED)})


def newest_of(directories: Sequence[Directory]) -> Directory:
    """Return the newest of several members' directories, with each blob that any of them has."""
    newest = max(directories, key=lambda one: one.rank)
    same = (one for one in directories if one.generation == newest.generation)
    stored = {guest: x for one in same for guest, x in one.guests.items() if x.digest}
    return replace(newest, guests={**newest.guests, **stored})


class Owner(NamedTuple):
    cluster: UUID
    array: UUID


class GuestRegion(NamedTuple):
    """The bytes of a member that the guest area may use."""

    start_bytes: int
    end_bytes: int

    @property
    def block_count(self) -> int:
        """The number of blocks for blobs. Without any, the member has no directory either."""
        return max(0, min((self.end_bytes - self.block_offset_bytes(0)) // BLOCK, BLOCKS_MAX))

    def directory_offset_bytes(self, copy: int) -> int:
        return self.start_bytes + copy * DIRECTORY_BYTES

    def block_offset_bytes(self, block: int) -> int:
        return self.directory_offset_bytes(DIRECTORY_COPIES) + block * BLOCK


def digest_of(blob: bytes) -> str:
    return hashlib.sha256(blob).hexdigest()[:32]


# --- the bytes ---------------------------------------------------------------------------------


def encode_directory(directory: Directory, owner: Owner) -> bytes:
    """Encode one copy. An empty directory fits into a sector, so the first write cannot tear."""
    entries = b"".join(
        _ENTRY.pack(UUID(guest).bytes, bytes.fromhex(one.digest), one.size_bytes, len(one.extents))
        + b"".join(_EXTENT.pack(*extent) for extent in one.extents)
        for guest, one in sorted(directory.guests.items())
    )
    header = _HEADER.pack(
        MAGIC,
        VERSION,
        _FLAG_LOST if directory.is_lost else 0,
        len(entries),
        directory.generation,
        owner.cluster.bytes,
        owner.array.bytes,
        len(directory.guests),
        directory.reserved_blocks,
    )
    raw = header + entries + _checksum(header + entries)
    assert len(raw) <= DIRECTORY_BYTES
    return raw.ljust(DIRECTORY_BYTES, b"\0")


def decode_directory(raw: bytes, location: errors.DeviceLocation) -> tuple[Directory, Owner] | None:
    """Decode one copy. Return None if it was never written. Raise MetadataError if it is bad."""
    if not raw.startswith(MAGIC):
        return None
    _, version, flags, length, generation, cluster, array, count, reserved = _HEADER.unpack_from(
        raw
    )
    end = _HEADER.size + length
    if raw[end : end + _CHECKSUM_BYTES] != _checksum(raw[:end]):
        raise errors.BadChecksumError(location, "the guests' directory has a wrong checksum")
    if version != VERSION:
        what = f"the guests' directory has version {version}"
        raise errors.NewerFormatError(location, what, "upgrade mdcluster")
    try:
        guests = dict(_decode_entries(raw[_HEADER.size : end], count))
    except struct.error, ValueError:
        raise errors.DamagedError(location, "the guests' directory is inconsistent") from None
    directory = Directory(generation, guests, reserved, bool(flags & _FLAG_LOST))
    return directory, Owner(UUID(bytes=cluster), UUID(bytes=array))


def _decode_entries(raw: bytes, count: int) -> Iterator[tuple[str, BlobPlacement]]:
    at = 0
    for _ in range(count):
        guest, digest, size_bytes, extent_count = _ENTRY.unpack_from(raw, at)
        start, at = at + _ENTRY.size, at + _ENTRY.size + extent_count * _EXTENT.size
        extents = tuple(Extent(*one) for one in _EXTENT.iter_unpack(raw[start:at]))
        has_blocks = sum(one.block_count for one in extents) == _blocks_for(size_bytes)
        if count > GUESTS_MAX or size_bytes > BLOB_BYTES_MAX or not has_blocks:
            raise ValueError
        stored = BlobPlacement(digest.hex(), size_bytes, extents)
        yield str(UUID(bytes=guest)), stored if any(digest) else OUTDATED


def _checksum(raw: bytes) -> bytes:
    return hashlib.sha256(raw).digest()[:_CHECKSUM_BYTES]


# --- the allocation ----------------------------------------------------------------------------


class WritePlan(NamedTuple):
    """Directories to write in order. None puts a blob where its predecessor has another one."""

    steps: tuple[Directory, ...]
    without_room: tuple[str, ...]


def plan_changes(
    base: Directory, changes: Mapping[str, bytes | None], block_count: int, generation: int
) -> WritePlan:
    """Place the blobs, in steps that are numbered from `generation`. None deletes a guest.

    A blob goes beside the one that it replaces, so that a crash leaves one of them. Only if the two
    do not fit together is the old one outdated first. It stays outdated if the new one cannot fit.
    """
    kept = {guest: one for guest, one in base.guests.items() if changes.get(guest, b"") is not None}
    pending = {
        guest: blob
        for guest, blob in sorted(changes.items(), key=lambda item: len(item[1] or b""))
        if blob is not None and kept.get(guest, OUTDATED).digest != digest_of(blob)
    }
    steps: list[Directory] = []
    without_room, before = [], base
    while True:
        free = sorted({*range(block_count)} - before.blocks)
        for guest, blob in [*pending.items()]:
            if placement := _place(blob, free, kept, guest):
                kept[guest] = placement
                del pending[guest]
        if kept == before.guests and pending:
            guest = next(iter(pending))
            if kept.get(guest, OUTDATED) == OUTDATED:
                # Before giving up on this guest, free the old blobs of the others that wait.
                guest = next((x for x in pending if kept.get(x, OUTDATED) != OUTDATED), guest)
            if kept.get(guest, OUTDATED) == OUTDATED:
                without_room.append(guest)
                del pending[guest]
            if guest in kept or len(kept) < GUESTS_MAX:
                kept[guest] = OUTDATED
        if kept != before.guests:
            before = _next_directory(before, kept, generation + len(steps), block_count)
            steps.append(before)
        if not pending:
            return WritePlan(tuple(steps), tuple(sorted(without_room)))


def _place(
    blob: bytes, free: list[int], guests: Mapping[str, BlobPlacement], guest: str
) -> BlobPlacement | None:
    """Take the lowest blocks out of `free`. Return None if the area or its directory is full."""
    needed = _blocks_for(len(blob))
    if needed > len(free) or len(blob) > BLOB_BYTES_MAX or len({*guests, guest}) > GUESTS_MAX:
        return None
    others = sum(len(one.extents) for name, one in guests.items() if name != guest)
    runs = extents_of(free)
    whole = next((run for run in runs if run.block_count >= needed), None)
    start = free.index(whole.first_block) if whole else 0
    extents = extents_of(free[start : start + needed])
    if others + len(extents) > _EXTENTS_MAX:
        return None
    del free[start : start + needed]
    return BlobPlacement(digest_of(blob), len(blob), extents)


def _next_directory(
    before: Directory, guests: Mapping[str, BlobPlacement], generation: int, block_count: int
) -> Directory:
    end = max((sum(extent) for one in guests.values() for extent in one.extents), default=0)
    wanted = min(-(-end // _RESERVE_STEP_BLOCKS) * _RESERVE_STEP_BLOCKS, block_count)
    return Directory(generation, dict(guests), max(before.reserved_blocks, wanted))


def extents_of(blocks: Iterable[int]) -> tuple[Extent, ...]:
    """Join ascending block numbers into extents."""
    runs: list[list[int]] = []
    for block in blocks:
        if runs and sum(runs[-1]) == block:
            runs[-1][1] += 1
        else:
            runs.append([block, 1])
    return tuple(Extent(*run) for run in runs)


def _blocks_for(size_bytes: int) -> int:
    return -(-size_bytes // BLOCK)
