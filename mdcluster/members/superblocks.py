"""Construction of md superblocks from a committed state, as pure functions.

Superblocks serve stock mdadm and cold starts. A running cluster takes its state from the commits.

* `resync_offset` depends only on `resync_sectors`. It stays "in sync" while a dead node's dirty
  chunks await their resync, because an offset would mark everything after it as dirty.
* md counts a raid10's resync offset in array sectors (drivers/md/raid10.c, raid10_run), while
  mdcluster's positions are per device. The conversion counts only whole rows.
* The device numbers of removed members get the role "faulty", so that stock mdadm does not
  mistake such a disk for a spare.
"""

from dataclasses import replace
from uuid import UUID

from mdcluster.core.model.array import ArrayState, Member, MemberState
from mdcluster.core.model.ids import CommitVersion
from mdcluster.core.rules.geometry import copies_of
from mdcluster.members.errors import MembersError
from mdcluster.metadata import superblock as sb


def require_uuid(text: str, what: str) -> UUID:
    try:
        return UUID(text)
    except ValueError:
        raise MembersError(f"{what} {text!r} is not a UUID") from None


def build_superblock(
    state: ArrayState, version: CommitVersion, member: Member, now_s: int, *, guarded: bool = True
) -> sb.Superblock:
    """Build a member's superblock for a commit. `guarded` sets the guard bit; `now_s` is utime."""
    made = sb.Superblock(
        set_uuid=require_uuid(state.uuid, "array"),
        set_name=state.set_name or state.name,
        ctime=state.created_s,
        utime=now_s,
        level=state.level,
        layout=state.layout,
        size_sectors=state.size_sectors,
        chunksize_sectors=state.chunk_sectors,
        raid_disks=state.raid_disks,
        data_offset_sectors=member.data_offset_sectors,
        data_size_sectors=member.data_size_sectors,
        dev_number=member.number,
        device_uuid=require_uuid(member.device, "device"),
        events=version.events,
        resync_offset_sectors=_resync_offset_sectors(state),
        dev_roles=_roles(state),
        feature_map=sb.GUARD_BIT if guarded else 0,
    )
    if member.replacement:  # The kernel's super_1_sync (drivers/md/md.c) sets the same flag.
        made = replace(made, feature_map=made.feature_map | sb.FEATURE_REPLACEMENT)
    if member.state is MemberState.RECOVERING:
        return made.with_recovery(member.recovery_sectors)
    return made


def _resync_offset_sectors(state: ArrayState) -> int:
    if state.resync_sectors is None:
        return sb.MAX_SECTOR
    if state.level != 10:
        return state.resync_sectors
    rows = state.resync_sectors // state.chunk_sectors
    return rows * state.raid_disks // copies_of(state.layout) * state.chunk_sectors


def _roles(state: ArrayState) -> tuple[int, ...]:
    """Return the roles by device number, padded with spares to whole sectors as mdadm does."""
    roles = [sb.ROLE_FAULTY] * state.next_dev_number
    for member in state.members:
        if member.state is MemberState.FAULTY:
            continue
        roles[member.number] = sb.ROLE_SPARE if member.role < 0 else member.role
    used_bytes = sb.FIXED_FIELDS_BYTES + 2 * len(roles)
    entries = (-(-used_bytes // sb.SECTOR) * sb.SECTOR - sb.FIXED_FIELDS_BYTES) // 2
    return (*roles, *[sb.ROLE_SPARE] * (entries - len(roles)))
