"""Consistency checks between the metadata structures of one member.

The checks find contradictions, impossible values and overlaps among structures whose checksums are
valid. Each check yields its findings as `MetadataError` objects instead of raising them.
"""

from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple
from uuid import UUID

from mdcluster.metadata import errors, layout
from mdcluster.metadata import superblock as sb
from mdcluster.metadata.cluster_area import AreaHeader
from mdcluster.metadata.plain_md import BITMAP_MAGIC, BITMAP_VERSION_CLUSTERED, BitmapHeader

_BLOCK_BYTES = 4096
_DO_NOT_WRITE_ADVICE = "do not write to this member; compare it with the others"


class Region(NamedTuple):
    """The bytes [lo, hi) that the superblock, the data or another structure occupies on a disk."""

    name: str
    lo: int
    hi: int


def regions(
    superblock: sb.Superblock, header: AreaHeader | None, bitmap_header: BitmapHeader | None
) -> tuple[Region, ...]:
    """Return the sorted byte ranges of a member's superblock, data and other structures."""
    data_at = superblock.data_offset_sectors * sb.SECTOR
    found = [
        Region("the superblock", sb.SUPER_OFFSET_BYTES, sb.SUPER_OFFSET_BYTES + _BLOCK_BYTES),
        Region("the data", data_at, data_at + superblock.data_size_sectors * sb.SECTOR),
    ]
    if superblock.feature_map & sb.FEATURE_BITMAP:
        at = sb.SUPER_OFFSET_BYTES + superblock.bitmap_offset * sb.SECTOR
        bits = bitmap_header.chunks if bitmap_header and bitmap_header.looks_valid else 0
        found.append(Region("the internal bitmap", at, at + max(256 + -(-bits // 8), sb.SECTOR)))
    if superblock.bblog_size_sectors and superblock.bblog_offset_sectors:
        at = sb.SUPER_OFFSET_BYTES + superblock.bblog_offset_sectors * sb.SECTOR
        end = at + superblock.bblog_size_sectors * sb.SECTOR
        found.append(Region("the bad block log", at, end))
    if header is not None:
        start = header.area.offset_bytes
        found.append(Region("the nonce block", start - _BLOCK_BYTES, start))
        found.append(Region("the cluster area", start, header.area.end_bytes))
    return tuple(sorted((one for one in found if one.hi > one.lo), key=lambda one: one.lo))


def check_overlaps(
    sorted_regions: tuple[Region, ...], size_bytes: int, path: str
) -> Iterator[errors.MetadataError]:
    last = sorted_regions[0]
    for one in sorted_regions[1:]:
        if one.lo < last.hi:
            yield errors.OverlapError(
                errors.DeviceLocation(path, one.lo),
                f"{one.name} begins within {last.name}, which ends at byte {last.hi}",
                _DO_NOT_WRITE_ADVICE,
            )
        last = max(last, one, key=lambda region: region.hi)
    if sorted_regions[0].lo < 0 or last.hi > size_bytes:
        yield errors.OverlapError(
            errors.DeviceLocation(path, max(last.lo, 0)),
            f"{last.name} ends at byte {last.hi}, the device has {size_bytes}",
            _DO_NOT_WRITE_ADVICE,
        )


def check_bounds(superblock: sb.Superblock, path: str) -> Iterator[errors.MetadataError]:
    location = errors.DeviceLocation(path, sb.SUPER_OFFSET_BYTES)
    for text in _out_of_bounds_messages(superblock):
        yield errors.DamagedError(location, text, _DO_NOT_WRITE_ADVICE)


def _out_of_bounds_messages(superblock: sb.Superblock) -> Iterator[str]:
    if superblock.dev_number >= len(superblock.dev_roles):
        yield (
            f"device number {superblock.dev_number} is not in its table of "
            f"{len(superblock.dev_roles)} roles"
        )
    if (
        superblock.feature_map & sb.FEATURE_RESHAPE
        or superblock.level not in layout.SUPPORTED_LEVELS
    ):
        return
    size, covered = superblock.size_sectors, layout.bitmap_covered_sectors(superblock)
    if size > superblock.data_size_sectors:
        yield f"{size} sectors are used of {superblock.data_size_sectors} there are for data"
    if not superblock.in_sync and superblock.resync_offset_sectors > covered:
        yield f"resync is at sector {superblock.resync_offset_sectors} of {covered}"
    if superblock.feature_map & sb.FEATURE_RECOVERY and superblock.recovery_offset_sectors > size:
        yield f"recovery is at sector {superblock.recovery_offset_sectors} of {size}"
    roles = Counter(role for role in superblock.dev_roles if role <= sb.ROLE_MAX)
    for role, count in sorted(roles.items()):
        if role >= superblock.raid_disks:
            yield f"role {role} is assigned in an array of {superblock.raid_disks} devices"
        if count > 2:
            yield f"role {role} is assigned {count} times; the limit is two, during a replacement"


def check_internal_bitmap(
    superblock: sb.Superblock, head: BitmapHeader, path: str
) -> Iterator[errors.MetadataError]:
    """Yield an error unless `head` is a valid header of this array's internal bitmap.

    Spares are skipped: `mdadm --grow` sets their bitmap flag, but writes no bitmap to them.
    """
    if superblock.role > sb.ROLE_MAX:
        return
    location = errors.DeviceLocation(
        path, sb.SUPER_OFFSET_BYTES + superblock.bitmap_offset * sb.SECTOR
    )
    if head.magic == BITMAP_MAGIC and head.version > BITMAP_VERSION_CLUSTERED:
        yield errors.UnsupportedError(location, f"an internal bitmap of version {head.version}")
        return
    if not head.looks_valid:
        text = f"no internal bitmap where the superblock has one (magic {head.magic:08x})"
    elif head.uuid != superblock.set_uuid.bytes:
        text = f"the internal bitmap belongs to array {sb.md_uuid(UUID(bytes=head.uuid))}"
    else:
        return
    advice = "md may refuse the array; mdadm --assemble --update=no-bitmap starts it without"
    yield errors.DamagedError(location, text, advice)


def check_area_matches_superblock(
    superblock: sb.Superblock, header: AreaHeader, path: str
) -> Iterator[errors.MetadataError]:
    location = errors.DeviceLocation(path, header.area.header_offset_bytes(header.copy_index))
    if not superblock.has_guard_bit:
        yield errors.UnfinishedError(
            location,
            f"the superblock is plain md, but cluster {header.cluster_name!r} has a cluster area "
            "for this array",
            "an adoption or a release was interrupted; the cluster's writer will finish it",
        )
    covered = layout.bitmap_covered_sectors(superblock)
    if superblock.has_guard_bit and covered != header.bitmap_covered_sectors:
        yield errors.DamagedError(
            location,
            f"bitmaps cover {header.bitmap_covered_sectors} sectors, the array has {covered}",
            "a resize was interrupted; the next writer repairs it",
        )


def check_node_table(header: AreaHeader, path: str) -> Iterator[errors.MetadataError]:
    """Yield errors if the header lists a node, ring or bitmap slot twice, or an unknown slot."""
    location = errors.DeviceLocation(path, header.area.header_offset_bytes(header.copy_index))
    slots = [node.bitmap_slot for node in header.nodes if node.bitmap_slot is not None]
    given = [f"node {node.node_uuid}" for node in header.nodes]
    given += [f"ring {n.voter_index}" for n in header.nodes if n.voter_index is not None]
    given += [f"bitmap slot {slot}" for slot in slots]
    for what, count in Counter(given).items():
        if count > 1:
            text = f"{what} occurs {count} times in the node table"
            yield errors.DamagedError(
                location, text, "the next commit that changes the table repairs it"
            )
    for slot in sorted(set(slots)):
        if slot >= header.area.slot_count:
            text = f"bitmap slot {slot} does not exist, there are {header.area.slot_count}"
            yield errors.MisplacedError(location, text, _DO_NOT_WRITE_ADVICE)
