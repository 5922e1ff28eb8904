"""Reading and validating the members of a plain mdadm array for `--adopt`.

The requesting node and the writer each read the members. The adoption is refused unless their
results agree, which detects writes between the two reads. As in mdadm's Assemble.c, the superblock
with the highest event count defines the roles, and members one event behind it count as current.
docs/internals/FORMAT.md lists the properties that an adoption keeps.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from uuid import UUID

from mdcluster.core.model.array import ArrayState, Member, MemberState
from mdcluster.core.model.changes import AdoptArray
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.model.ranges import Ranges, union
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.adoption import ADOPTED_BITMAP_SLOT
from mdcluster.core.rules.copies import importing, survivors
from mdcluster.core.rules.copies.records import Copies
from mdcluster.core.rules.geometry import array_size_sectors, copies_of, mirror_sets
from mdcluster.core.rules.statecheck import level_problem, name_problem
from mdcluster.host.blockdev import DiskIdentity
from mdcluster.members.discovery.device_scan import DeviceScan, identity_of, lock_exclusive
from mdcluster.members.errors import MembersError
from mdcluster.members.records import last_commit
from mdcluster.metadata import bitmap
from mdcluster.metadata.cluster_area import AreaHeader
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import DeviceLocation
from mdcluster.metadata.layout import RING_AND_SLOT_COUNTS, AreaLayout, plan_adoption_area
from mdcluster.metadata.md_cluster_bitmaps import dirty_extents, is_clustered
from mdcluster.metadata.plain_md import (
    BitmapAndBadBlocks,
    check_features,
    read_bitmap_and_bad_blocks,
)
from mdcluster.metadata.scan import EVENT_MARGIN, marks_as_failed, read_member
from mdcluster.metadata.superblock import (
    BLOCK,
    FEATURE_RECOVERY,
    FEATURE_REPLACEMENT,
    MAX_SECTOR,
    ROLE_FAULTY,
    ROLE_MAX,
    ROLE_SPARE,
    SECTOR,
    Superblock,
)

_SECONDS_MASK = (1 << 40) - 1
"""The bits of ctime and utime that hold seconds. The higher bits hold microseconds."""

_FIELDS_EQUAL_ON_ALL_MEMBERS = (
    "set_uuid",
    "ctime",
    "level",
    "layout",
    "size_sectors",
    "chunksize_sectors",
    "raid_disks",
)


@dataclass(frozen=True, slots=True)
class PlainMember:
    """The metadata of a disk to adopt. `header` is set only if the disk has a cluster area."""

    path: str
    identity: DiskIdentity
    size_bytes: int
    superblock: Superblock
    bitmap_and_bad_blocks: BitmapAndBadBlocks
    header: AreaHeader | None
    has_md_cluster_bits: bool = False  # whether the kernel's md-cluster left dirty bitmaps on it
    unreadable: Ranges = ()  # ranges that may hold poison, if the disk comes from another cluster


@dataclass(frozen=True, slots=True)
class _ClusterMember(PlainMember):
    committed: ArrayState | None = None  # the last commit on the disk


def read_plain_member(path: str, force: bool) -> PlainMember:
    """Read a disk to adopt. `force` also accepts a disk that still has some cluster's guard bit.

    This call blocks, and raises MembersError or MetadataError.
    """
    identity = identity_of(path)
    try:
        lock_exclusive(path).release()
    except MembersError as error:
        raise MembersError(f"{error}; stop the array first, on every host: mdadm --stop") from None
    found = read_member(path, with_rings=force)
    superblock = found.superblock
    if superblock is None:
        raise MembersError(str(found.problems[0]) if found.problems else f"{path}: no superblock")
    if superblock.has_guard_bit and not force:
        owner = f" {found.header.cluster_name}" if found.header is not None else ""
        raise MembersError(
            Refusal(
                Code.NEEDS_FORCE,
                f"{path} belongs to cluster{owner}; use --force only if that cluster, or its "
                "record of this array, is permanently lost: data will be corrupted if any of its "
                "nodes still writes",
            )
        )
    check_features(superblock, path, allow_guard_bit=force)
    with DeviceReader(path) as device:
        blocks, extents = read_bitmap_and_bad_blocks(device, superblock), None
        if is_clustered(superblock):
            extents = dirty_extents(device, superblock)
            # md-cluster leaves the resync offset at 0 even after a clean stop.
            interrupted = superblock.resync_offset_sectors not in (0, MAX_SECTOR)
            blocks = replace(blocks, bitmap_dirty=extents is None or interrupted)
    header = found.header if superblock.has_guard_bit else None
    plain = PlainMember(path, identity, found.size_bytes, superblock, blocks, header, bool(extents))
    commit = last_commit(found) if superblock.has_guard_bit else None
    if commit and commit.key == str(superblock.set_uuid):
        plain = _ClusterMember(
            path, identity, found.size_bytes, superblock, blocks, header, committed=commit.state
        )
        return replace(plain, unreadable=commit.state.unreadable)
    return plain


def _as_stand_in(one: PlainMember, given: Sequence[PlainMember]) -> PlainMember:
    """Count a half re-added member as in sync, if it is the best copy among those given."""
    if not isinstance(one, _ClusterMember) or one.committed is None:
        return one
    sb, present = one.superblock, {DeviceId(str(x.superblock.device_uuid)) for x in given}
    if str(sb.device_uuid) not in survivors.stand_ins(Copies(one.committed), present):
        return one
    return replace(one, superblock=replace(sb, feature_map=sb.feature_map & ~FEATURE_RECOVERY))


def stand_in_paths(change: AdoptArray, scans: Iterable[DeviceScan]) -> list[str]:
    in_sync = {member.device for member in change.state.in_sync}
    return [
        seen.path
        for seen in scans
        if seen.device in in_sync
        and seen.superblock
        and seen.superblock.feature_map & FEATURE_RECOVERY
    ]


def plan_adoption(plains: Sequence[PlainMember], name: str | None) -> AdoptArray:
    """Return the change that adopts these members, or raise MembersError or MetadataError.

    `name` overrides the name in the superblocks. The members are sorted by device number.
    """
    if not plains:
        raise MembersError("no devices given to adopt")
    plains = [_as_stand_in(one, plains) for one in plains]
    newest = max(plains, key=lambda one: one.superblock.events)
    members = sorted(plains, key=lambda one: one.superblock.dev_number)
    for problem in (
        *_member_problems(members, newest),
        *_layout_problems(members, newest.superblock),
    ):
        raise MembersError(problem)
    state = _adopted_state(members, newest.superblock, name)
    known = (x for x in members if isinstance(x, _ClusterMember))
    if (last := max(known, key=lambda x: x.superblock.events, default=None)) and last.committed:
        state = importing.with_disputes(state, last.committed)
    if invalid := name_problem(state.name):
        raise MembersError(f"{invalid}; give --name")
    paths, clustered = tuple(one.path for one in members), is_clustered(newest.superblock)
    return AdoptArray(state.uuid, state, paths, newest.superblock.events, clustered=clustered)


def check_for_newer_member(change: AdoptArray, scans: Iterable[DeviceScan]) -> Refusal | None:
    """Return an error if a disk that the user did not name has newer data of the array, or None.

    Only `--adopt --force` of another cluster's array needs this, as it may leave out members.
    """
    named = {member.device for member in change.state.members}
    scans = list(scans)
    # A half re-added member has the event count of its source, but older data.
    margin = -EVENT_MARGIN - 1 if stand_in_paths(change, scans) else EVENT_MARGIN
    for seen in scans:
        sb = seen.superblock
        if sb is None or not sb.has_guard_bit or seen.array != change.array or seen.device in named:
            continue
        has_data = sb.role <= ROLE_MAX and not sb.feature_map & FEATURE_RECOVERY
        if has_data and not seen.lost_header and sb.events > change.events + margin:
            return Refusal(
                Code.FAILED,
                f"{seen.path} has newer data of this array; adopt it instead of the outdated "
                "members, and --add those afterwards",
            )
    return None


def _member_problems(members: Sequence[PlainMember], newest: PlainMember) -> Iterator[str]:
    known: dict[DiskIdentity | UUID, str] = {}
    numbers: dict[int, str] = {}
    newest_sb = newest.superblock
    for one in members:
        sb, path = one.superblock, one.path
        for key in (one.identity, sb.device_uuid):
            if key in known:
                yield f"{path} is the same device as {known[key]}, or a clone of it"
            known[key] = path
        differs = next(
            (f for f in _FIELDS_EQUAL_ON_ALL_MEMBERS if getattr(sb, f) != getattr(newest_sb, f)),
            None,
        )
        if differs is not None:
            yield f"{path} and {newest.path} belong to different arrays ({differs} differs)"
        if sb.dev_number in numbers:
            yield f"{path} and {numbers[sb.dev_number]} both have device number {sb.dev_number}"
        numbers[sb.dev_number] = path
        if marks_as_failed(newest_sb, sb) and marks_as_failed(sb, newest_sb):
            yield (
                f"{path} and {newest.path} mark each other as failed, and each may hold writes "
                "that the other lacks; leave one out, and copy what you need from it before you "
                "add it"
            )
        if sb.events + EVENT_MARGIN < newest_sb.events:
            yield (
                f"{path} is out of date (events {sb.events}, "
                f"{newest.path} has {newest_sb.events}): leave it out, and --add it afterwards"
            )
        role = _role(sb, newest_sb)
        if role == ROLE_FAULTY or marks_as_failed(newest_sb, sb):
            yield f"{path} has failed in this array: leave it out, and --add it afterwards"
        elif role <= ROLE_MAX < sb.role:
            # The newest superblock gives this disk a role, but its own still says that it is spare.
            yield (
                f"{path} is a spare that had just begun to recover in role {role}: let it finish "
                "under mdadm first"
            )
        if one.bitmap_and_bad_blocks.bad_blocks:
            yield (
                f"{path} has {one.bitmap_and_bad_blocks.bad_blocks} entries in its bad block "
                "log, which would be lost; replace the device under mdadm first, or discard them "
                "with mdadm --assemble --update=force-no-bbl"
            )
        yield from _size_problems(one)


def _size_problems(one: PlainMember) -> Iterator[str]:
    sb, sectors = one.superblock, one.size_bytes // SECTOR
    if sb.data_size_sectors < sb.size_sectors or (
        sb.data_offset_sectors + sb.data_size_sectors > sectors
    ):
        yield f"{one.path} is smaller than its superblock says; it may have been truncated"


def _role(sb: Superblock, newest: Superblock) -> int:
    """Return the member's role in the newest superblock, or spare if it is not yet recovered."""
    if sb.feature_map & (FEATURE_RECOVERY | FEATURE_REPLACEMENT):
        return ROLE_SPARE
    roles = newest.dev_roles
    return roles[sb.dev_number] if sb.dev_number < len(roles) else ROLE_SPARE


def _layout_problems(members: Sequence[PlainMember], newest: Superblock) -> Iterator[str]:
    if newest.level not in (1, 10):
        yield f"{members[0].path}: level {newest.level} is not supported: raid1 and raid10 only"
        return
    if shape := level_problem(*_level_layout_chunk(newest), newest.raid_disks):
        yield f"{members[0].path}: {shape}"
    here: dict[int, str] = {}
    for one in members:
        role = _role(one.superblock, newest)
        if ROLE_MAX < role < ROLE_FAULTY:
            yield f"{one.path} is a journal: arrays with one cannot be adopted"
        elif role <= ROLE_MAX and role in here:
            yield f"{one.path} and {here[role]} both have role {role}"
        here[role] = one.path
    active = {r for r in newest.dev_roles if r < newest.raid_disks}
    lacking = sorted(active - set(here))
    # A destroyed cluster's array may be adopted without all members: nothing can fail them first.
    if lacking and not newest.has_guard_bit:
        yield (
            f"{len(lacking)} active members were not given (role {', '.join(map(str, lacking))}); "
            "list all active members"
        )
    for wanted in mirror_sets(newest.level, newest.layout, newest.raid_disks):
        if not wanted & set(here):
            yield f"no member for the data of roles {sorted(wanted)}: the array is failed"


def _level_layout_chunk(sb: Superblock) -> tuple[int, int, int]:
    """Return (level, layout, chunk size). For raid1, which uses neither, the last two are 0."""
    return (sb.level, sb.layout, sb.chunksize_sectors) if sb.level == 10 else (sb.level, 0, 0)


def _adopted_state(
    members: Sequence[PlainMember], newest: Superblock, name: str | None
) -> ArrayState:
    level, layout, chunk = _level_layout_chunk(newest)
    own = newest.set_name.rpartition(":")[2]
    state = ArrayState(
        uuid=ArrayId(str(newest.set_uuid)),
        name=own if name is None else name,
        level=level,
        layout=layout,
        chunk_sectors=chunk,
        raid_disks=newest.raid_disks,
        size_sectors=newest.size_sectors,
        bitmap_chunk_sectors=bitmap.MIN_CHUNK_SECTORS,
        members=tuple(_adopted_member(one.superblock, newest) for one in members),
        resync_sectors=None,
        sync=None,
        last_sync_serial=0,
        slots=(),
        running=(),
        active=True,
        created_s=newest.ctime & _SECONDS_MASK,
        updated_s=newest.utime & _SECONDS_MASK,
        next_dev_number=1 + max(one.superblock.dev_number for one in members),
        set_name=newest.set_name if name is None and newest.set_name != own else "",
    )
    area, bitmap_chunk = _choose_cluster_area_layout(members, array_size_sectors(state))
    resync = _resync_sectors(members, state)
    has_bits = any(
        one.has_md_cluster_bits and _role(one.superblock, newest) <= ROLE_MAX for one in members
    )
    return replace(
        state,
        slots=(ADOPTED_BITMAP_SLOT,) if has_bits and resync is None else (),
        slot_count=area.slot_count,
        slot_pages=area.slot_bytes // BLOCK,
        bitmap_chunk_sectors=bitmap_chunk,
        resync_sectors=resync,
        unreadable=union(*(one.unreadable for one in members)),
    )


def _adopted_member(sb: Superblock, newest: Superblock) -> Member:
    role = _role(sb, newest)
    spare = role > ROLE_MAX
    return Member(
        device=DeviceId(str(sb.device_uuid)),
        number=sb.dev_number,
        role=-1 if spare else role,
        state=MemberState.SPARE if spare else MemberState.IN_SYNC,
        data_offset_sectors=sb.data_offset_sectors,
        data_size_sectors=sb.data_size_sectors,
    )


def _choose_cluster_area_layout(
    members: Sequence[PlainMember], covered_sectors: int
) -> tuple[AreaLayout, int]:
    """Return a cluster area layout and bitmap chunk size that fit before every member's data.

    If an earlier cluster left a cluster area whose bitmap slots are large enough, it is kept.
    The guest area begins at its end, so any member's header serves for one that is damaged.
    """
    least = min(members, key=lambda one: one.superblock.data_offset_sectors)
    start_bytes = least.superblock.data_offset_sectors * SECTOR
    headers = (one.header for one in (least, *members))
    left = next((one for one in headers if one and one.area.end_bytes <= start_bytes), None)
    if left is not None and left.area.slot_count in {slots for _, slots in RING_AND_SLOT_COUNTS}:
        needed_bytes = bitmap.slot_bytes(covered_sectors, left.bitmap_chunk_sectors)
        if needed_bytes <= left.area.slot_bytes:
            return left.area, left.bitmap_chunk_sectors
    return plan_adoption_area(start_bytes, covered_sectors, DeviceLocation(least.path))


def _resync_sectors(members: Sequence[PlainMember], state: ArrayState) -> int | None:
    """Return the position from which the array needs a resync, or None if it needs none.

    This is mdadm's checkpoint, or 0 for a dirty bitmap or another cluster's unmerged bitmap slots.
    Spares are ignored, because mdadm fills their bitmaps with ones and md never clears them.
    """
    active = [one for one, m in zip(members, state.members, strict=True) if m.role >= 0]
    if any(
        one.bitmap_and_bad_blocks.bitmap_dirty or one.superblock.has_guard_bit for one in active
    ):
        return 0
    if clustered := sum(is_clustered(one.superblock) for one in active):
        return None if clustered == len(active) else 0
    position = min(one.superblock.resync_offset_sectors for one in active)
    if position == MAX_SECTOR:
        return None
    if state.level == 10:  # md counts a raid10's resync offset in array sectors.
        row = state.raid_disks * state.chunk_sectors
        position = position * copies_of(state.layout) // row * state.chunk_sectors
    return min(position, state.size_sectors)
