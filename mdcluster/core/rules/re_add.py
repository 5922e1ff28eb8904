"""Whether a failed member can return by the bitmaps, and into which role. Pure.

* The bitmaps cover a member until every role has a member again: md then clears bits (raid1.c,
  R1BIO_Degraded). A raid10 member must return to its own role, which feature level 5 records.
* A member that fails during its recovery keeps what it has. It later gets the dirty chunks, and
  everything from `resume_sectors` on if that was a full recovery.
* An `unverified` member may differ in unfinished writes that have no bit (crash_repair.py), so a
  repair follows its return. Reads and the repair use the first copy, and what applications have
  read must not change. So the member must return behind a survivor, or be recovered in full. The
  survivors of a raid1 close ranks to make room for it.
"""

from dataclasses import replace

from mdcluster.core.cures import DEVICE, Hint, mdcadm
from mdcluster.core.model import ArrayState, DeviceId, FailMember, Member, MemberState, Stamp
from mdcluster.core.reasons import Code, Reason
from mdcluster.core.rules import bad_sectors
from mdcluster.core.rules.geometry import copy_orders, needs_sync, vacant_roles
from mdcluster.core.rules.site_loss import unfenced_problem
from mdcluster.core.rules.snapshots import free_roles

SITES_LEVEL = 5


def at_failure(state: ArrayState, member: Member, change: FailMember, level: int) -> Member:
    """The member with the marks that its return will need."""
    resyncs, dirty = state.resync_sectors is not None, any(slot.dirty for slot in state.slots)
    if level < SITES_LEVEL:
        # Where all lives have ended, they are taken to have ended at once.
        equal = member.state is MemberState.IN_SYNC and not (resyncs or (dirty and state.running))
        return replace(member, by_bitmap=equal and not change.rewritten)
    site_loss = member.site_loss or change.site_loss or (change.io_error and dirty)
    member = replace(member, site_loss=site_loss)
    unused = member.replacement or member.role < 0
    if change.rewritten or unused or (resyncs and not (site_loss or member.site)):
        return replace(member, by_bitmap=False)
    if resyncs:
        member = replace(member, full_recovery=True, resume_sectors=0)
    elif member.state is MemberState.RECOVERING:
        resumed = member.resume_sectors if member.by_bitmap else 0
        full = member.full_recovery or not member.by_bitmap
        resume = max(resumed, member.recovery_sectors) if full else 0
        member = replace(member, full_recovery=full, resume_sectors=resume)
    return replace(
        member,
        by_bitmap=True,
        unverified=member.unverified or state.repair_sectors is not None,
        last_role=member.role if state.level == 10 else -1,
    )


def left_at(member: Member, projected: Stamp) -> Stamp:
    """The commit that a failing member shows at least. One that fails as it returns may never have
    been written to, and must not be taken for an old copy of itself."""
    return member.left_at if projected <= member.returned_after else max(member.left_at, projected)


def is_covered(state: ArrayState, member: Member) -> bool:
    """Whether the bitmaps, if they have covered this faulty member so far, still do."""
    vacant = vacant_roles(state)
    if not (state.trusts_bitmap and vacant):
        return False
    if member.last_role >= 0:
        return member.last_role in vacant
    return state.level == 1 or state.degraded == 1


def needs_add(state: ArrayState, device: DeviceId, cause: str) -> Reason:
    """The refusal of a member that can return only as a new one."""
    remove = ("--remove", device) if state.member(device) else ()
    cure = mdcadm(state.name, *remove, "--add", DEVICE)
    return Reason(Code.CONFLICT, cause, Hint("for a full recovery, run ", cure))


def role_for(state: ArrayState, member: Member, refused: str) -> int | str:
    """The role to which a faulty member returns, or why it cannot."""
    vacant = free_roles(state)
    if not vacant:
        return needs_add(state, member.device, f"{refused}: its role was taken over")
    if not state.writes_bitmap:
        return needs_add(state, member.device, f"{refused}: the array has no bitmap")
    if not member.by_bitmap:
        cause = f"{refused}: the bitmaps do not cover all the writes it missed"
        return needs_add(state, member.device, cause)
    if why := unfenced_problem(state, member.device):
        return Reason(Code.BUSY, f"{refused} now: {why}")
    if member.unverified and must_close_ranks(state):
        return Reason(Code.BUSY, f"{refused} now: the roles are being renumbered; try again")
    if member.last_role >= 0:
        return member.last_role
    behind = (role for role in vacant if member.unverified and _is_behind(state, role))
    return next(behind, vacant[0])


def on_return(state: ArrayState, member: Member) -> ArrayState:
    """The state in which the member recovers in its role."""
    from_start = member.full_recovery and not member.resume_sectors
    if from_start or (member.unverified and not _is_behind(state, member.role)):
        member = replace(member, by_bitmap=False)
    elif member.unverified:
        state = replace(state, repair_sectors=0)
    return bad_sectors.on_return(state, replace(member, last_role=-1))


def _is_behind(state: ArrayState, role: int) -> bool:
    """Whether all data of this role has an earlier copy in sync."""
    held = {m.role for m in state.in_sync}
    orders = copy_orders(state.level, state.layout, state.raid_disks)
    return all(held.intersection(one[: one.index(role)]) for one in orders if role in one)


def must_close_ranks(state: ArrayState) -> bool:
    """Whether an unverified member of a raid1 is out, and a vacant role comes first."""
    if state.level != 1 or state.snapshot is not None or 0 not in vacant_roles(state):
        return False
    if any(m.state is MemberState.RECOVERING for m in state.members):
        return False
    away = (m for m in (*state.members, *state.removed) if m.by_bitmap)
    return any(m.unverified and (m.resume_sectors or not m.full_recovery) for m in away)


def may_close_ranks(state: ArrayState) -> bool:
    idle = state.sync is None and needs_sync(state) is None and state.former_sectors is None
    return idle and not (state.still or state.released) and must_close_ranks(state)


def drop_stale_marks(state: ArrayState) -> ArrayState:
    members = tuple(map(_without_stale_marks, state.members))
    return state if members == state.members else replace(state, members=members)


def _without_stale_marks(member: Member) -> Member:
    if member.by_bitmap:
        return member
    if member.site_loss and member.state is MemberState.IN_SYNC:
        member = replace(member, site_loss=False)
    if member.full_recovery or member.resume_sectors or member.unverified or member.last_role >= 0:
        return replace(
            member, full_recovery=False, resume_sectors=0, unverified=False, last_role=-1
        )
    return member
