"""Rules for re-adding a failed member by the bitmaps, and the role that it gets.

* The bitmaps record a failed member's missed writes until every role is filled again, when md
  clears bits (raid1.c, `R1BIO_Degraded`). A raid10 member must return to its own role, which
  releases before 0.5 did not record.
* A member that fails during its recovery keeps its progress. It later gets the dirty chunks and,
  if the recovery was a full one, everything from `resume_sectors` on.
* After a crash, an `unverified` member may differ in chunks that have no bit (`crash_repair.py`),
  so a repair follows its return. Reads and the repair use the first copy, and data that was already
  read must not change. So the member needs a later role than an in-sync mirror, or a full recovery.
  A raid1 first moves its in-sync members to the lowest roles (`CompactRoles`).
"""

from dataclasses import replace

from mdcluster.core.model.array import ArrayState, Member, MemberState
from mdcluster.core.model.changes import FailMember
from mdcluster.core.model.cures import DEVICE, Hint, mdcadm
from mdcluster.core.model.ids import CommitVersion, DeviceId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.copies import returns
from mdcluster.core.rules.copies.records import Copies
from mdcluster.core.rules.geometry import needs_sync, ordered_mirror_sets, vacant_roles
from mdcluster.core.rules.site_loss import unfenced_problem
from mdcluster.core.rules.snapshots import assignable_roles
from mdcluster.core.rules.sync import bad_sectors


def with_re_add_fields(state: ArrayState, member: Member, change: FailMember) -> Member:
    resyncs, dirty = state.resync_sectors is not None, any(slot.dirty for slot in state.slots)
    site_loss = member.site_loss or change.site_loss or (change.io_error and dirty)
    member = replace(member, site_loss=site_loss)
    unused = member.replacement or member.role < 0
    if change.rewritten or unused or (resyncs and not (site_loss or member.site)):
        return replace(member, bitmap_covered=False)
    if resyncs:
        member = replace(member, full_recovery=True, resume_sectors=0)
    elif member.state is MemberState.RECOVERING:
        resumed = member.resume_sectors if member.bitmap_covered else 0
        full = member.full_recovery or not member.bitmap_covered
        resume = max(resumed, member.recovery_sectors) if full else 0
        member = replace(member, full_recovery=full, resume_sectors=resume)
    return replace(
        member,
        bitmap_covered=True,
        unverified=member.unverified or state.repair_sectors is not None,
        last_role=member.role if state.level == 10 else -1,
    )


def version_at_failure(member: Member, on_members: CommitVersion) -> CommitVersion:
    """Return the lowest commit version that a failing member's superblock can show.

    If nothing was written since the member's re-add, the value from its earlier failure stays.
    """
    return (
        member.version_at_failure
        if on_members <= member.version_at_re_add
        else max(member.version_at_failure, on_members)
    )


def is_covered_by_bitmaps(state: ArrayState, member: Member) -> bool:
    vacant = vacant_roles(state)
    if not (state.trusts_bitmap and vacant):
        return False
    if member.last_role >= 0:
        return member.last_role in vacant
    return state.level == 1 or state.degraded == 1


def full_recovery_refusal(state: ArrayState, device: DeviceId, cause: str) -> Refusal:
    remove = ("--remove", device) if state.member(device) else ()
    cure = mdcadm(state.name, *remove, "--add", DEVICE)
    return Refusal(Code.CONFLICT, cause, Hint("for a full recovery, run ", cure))


def role_for_re_add(state: ArrayState, member: Member, refused: str) -> int | Refusal:
    """Return the member's role, which is -1 for a spare, or a refusal."""
    verdict, vacant = returns.re_add_verdict(Copies(state), member), assignable_roles(state)
    if isinstance(verdict, returns.NoReturn):
        return full_recovery_refusal(state, member.device, f"{refused}: {verdict.value}")
    if why := unfenced_problem(state, member.device):
        return Refusal(Code.BUSY, f"{refused} now: {why}")
    if verdict is returns.Return.AS_SPARE:
        return -1
    if member.unverified and must_compact_roles(state):
        return Refusal(Code.BUSY, f"{refused} now: the roles are being renumbered; try again")
    if member.last_role >= 0:
        return member.last_role
    later_roles = (role for role in vacant if member.unverified and _has_earlier_copy(state, role))
    return next(later_roles, vacant[0])


def begin_member_recovery(state: ArrayState, member: Member) -> ArrayState:
    from_start = member.full_recovery and not member.resume_sectors
    if from_start or (member.unverified and not _has_earlier_copy(state, member.role)):
        member = replace(member, bitmap_covered=False)
    elif member.unverified:
        state = replace(state, repair_sectors=0)
    return bad_sectors.schedule_repair_after_re_add(state, replace(member, last_role=-1))


def _has_earlier_copy(state: ArrayState, role: int) -> bool:
    """Return whether md would read all of this role's data from some other in-sync member first."""
    in_sync_roles = {m.role for m in state.in_sync}
    orders = ordered_mirror_sets(state.level, state.layout, state.raid_disks)
    return all(in_sync_roles.intersection(one[: one.index(role)]) for one in orders if role in one)


def must_compact_roles(state: ArrayState) -> bool:
    """Return whether a raid1's role 0 is vacant, so md would read an `unverified` member there."""
    if state.level != 1 or state.snapshot is not None or 0 not in vacant_roles(state):
        return False
    if any(m.state is MemberState.RECOVERING for m in state.members):
        return False
    absent = (m for m in (*state.members, *state.removed) if m.bitmap_covered)
    return any(m.unverified and (m.resume_sectors or not m.full_recovery) for m in absent)


def may_compact_roles(state: ArrayState) -> bool:
    idle = state.sync is None and needs_sync(state) is None and state.old_size_sectors is None
    return idle and not (state.sync_blocked or state.released) and must_compact_roles(state)


def clear_re_add_fields(state: ArrayState) -> ArrayState:
    members = tuple(map(_without_re_add_fields, state.members))
    return state if members == state.members else replace(state, members=members)


def _without_re_add_fields(member: Member) -> Member:
    if member.bitmap_covered:
        return member
    if member.site_loss and member.state is MemberState.IN_SYNC:
        member = replace(member, site_loss=False)
    if member.full_recovery or member.resume_sectors or member.unverified or member.last_role >= 0:
        return replace(
            member, full_recovery=False, resume_sectors=0, unverified=False, last_role=-1
        )
    return member
