"""Reading, writing and erasing one member's guest area, with blocking I/O.

* A crash leaves the old directory or the new one. The two copies are written one after the other,
  a bad copy first, and each write is durable before the next one begins.
* Damage to one copy brings back no old blob, because a finished write has replaced both copies.
* Nobody gets a damaged blob, because each read compares the digest.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from mdcluster.core.model.array import ArrayState
from mdcluster.members.slots import area_layout
from mdcluster.metadata.device import DeviceReader, DeviceWriter
from mdcluster.metadata.errors import DeviceError, DeviceLocation, MetadataError, NewerFormatError
from mdcluster.metadata.guest_area import (
    DIRECTORY_BYTES,
    DIRECTORY_COPIES,
    BlobPlacement,
    Directory,
    Extent,
    GuestRegion,
    Owner,
    decode_directory,
    digest_of,
    encode_directory,
)
from mdcluster.metadata.superblock import BLOCK, SECTOR

_ZERO_WRITE_BYTES: Final = 1024 * 1024


class DirectoryCopies(NamedTuple):
    """The two copies of a member's directory. A copy that was never written is None."""

    first: Directory | None
    second: Directory | None

    @property
    def newest(self) -> Directory:
        return max(filter(None, self), key=lambda one: one.rank, default=Directory())

    def equal(self, directory: Directory) -> bool:
        return all((one or Directory()) == directory for one in self)


def region_of(state: ArrayState) -> GuestRegion:
    """Return the same region for all members, even for a removed one that may yet return."""
    end_sectors = min(one.data_offset_sectors for one in (*state.members, *state.removed))
    return GuestRegion(area_layout(state).end_bytes, end_sectors * SECTOR)


def lost_directory(region: GuestRegion) -> Directory:
    return Directory(reserved_blocks=region.block_count, is_lost=True)


def read_copies(path: str, region: GuestRegion, owner: Owner | None) -> DirectoryCopies:
    """Read the directory of `owner`'s array, or with None of any array. A bad copy reads as lost.

    An earlier cluster's directory counts, since the guests stay with an adopted array.
    Raise MetadataError if an I/O error may hide the only good copy."""
    if not region.block_count:
        return DirectoryCopies(None, None)
    failures: list[DeviceError] = []

    def read_copy(reader: DeviceReader, copy: int) -> Directory | None:
        at = region.directory_offset_bytes(copy)
        try:
            found = decode_directory(reader.read(at, DIRECTORY_BYTES), DeviceLocation(path, at))
        except NewerFormatError:
            raise
        except DeviceError as error:
            failures.append(error)
            return lost_directory(region)
        except MetadataError:
            return lost_directory(region)
        if found is None or (owner and owner.array != found[1].array):
            return None
        guests, count = found[0].guests.items(), region.block_count
        return found[0].outdating(
            guest for guest, one in guests if any(sum(extent) > count for extent in one.extents)
        )

    with DeviceReader(path) as reader:
        copies = DirectoryCopies(read_copy(reader, 0), read_copy(reader, 1))
        if copies.newest.is_lost and not failures:  # Each read may have met the writer.
            copies = DirectoryCopies(read_copy(reader, 0), read_copy(reader, 1))
    if failures and copies.newest.is_lost:
        raise failures[0]
    return copies


def write_directory(
    gated: DeviceWriter,
    region: GuestRegion,
    owner: Owner,
    directory: Directory,
    before: DirectoryCopies,
) -> None:
    raw = encode_directory(directory, owner)
    for copy in sorted(range(DIRECTORY_COPIES), key=lambda copy: before[copy] == before.newest):
        gated.write(region.directory_offset_bytes(copy), raw)


def read_blob(path: str, region: GuestRegion, placement: BlobPlacement) -> bytes | None:
    """Return the blob, or None if the blocks hold something else."""
    with DeviceReader(path) as reader:
        blob = b"".join(
            reader.read(region.block_offset_bytes(first), count * BLOCK)
            for first, count in placement.extents
        )[: placement.size_bytes]
    return blob if digest_of(blob) == placement.digest else None


def write_blob(
    gated: DeviceWriter, region: GuestRegion, placement: BlobPlacement, blob: bytes
) -> None:
    for first, count in placement.extents:
        assert first + count <= region.block_count, "the array's data begins there"
        piece, blob = blob[: count * BLOCK], blob[count * BLOCK :]
        gated.write(region.block_offset_bytes(first), piece.ljust(count * BLOCK, b"\0"))


def zero_blocks(gated: DeviceWriter, region: GuestRegion, extents: Iterable[Extent]) -> None:
    """Zero the blocks. Zeroes are not written again, so a retry gets further on a slow disk."""
    with DeviceReader(gated.path) as reader:
        for first, count in extents:
            end = region.block_offset_bytes(min(first + count, region.block_count))
            for at in range(region.block_offset_bytes(first), end, _ZERO_WRITE_BYTES):
                zeroes = bytes(min(_ZERO_WRITE_BYTES, end - at))
                with suppress(DeviceError):
                    if reader.read(at, len(zeroes)) == zeroes:
                        continue
                gated.write(at, zeroes)


def erase_guest_area(
    gated: DeviceWriter, region: GuestRegion, *, keep: Owner | None = None
) -> None:
    """Zero every block that a blob may have used, and then the directory, unless it is `keep`'s.

    A member that never had a guest area is only read."""
    if not region.block_count:
        return
    try:
        copies = read_copies(gated.path, region, None)
        if not any(copies) or (keep and any(read_copies(gated.path, region, keep))):
            return
        reserved_blocks = max(one.reserved_blocks for one in copies if one)
    except DeviceError, NewerFormatError:
        reserved_blocks = region.block_count
    zero_blocks(gated, region, [Extent(0, reserved_blocks)])
    gated.write(region.start_bytes, bytes(DIRECTORY_COPIES * DIRECTORY_BYTES))
