"""The repair that follows the crash of a host with the kernel driver.

md can send a write to the members before its bitmap bit is on disk (LIMITS.md). After a crash:

* In-sync members may differ anywhere, in unacknowledged writes. A whole-array repair becomes due
  (`ArrayState.repair_sectors`). It runs when no other sync is due; a manual repair also counts.
* A member that the host had stopped using, or that was recovering by the bitmap, may lack an
  acknowledged write that has no bit. It gets a full recovery.
* Any other member that is absent before the repair ends has every acknowledged write, but may
  differ without a bit. It is marked `unverified` (see `re_add.py`).
"""

from collections.abc import Container
from dataclasses import replace

from mdcluster.core.model.array import ArrayState, Member, MemberState, SyncKind
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.rules.geometry import has_redundancy, may_scrub, sync_end_sectors


def after_bitmap_loss(state: ArrayState, unsent_failures: Container[DeviceId] = ()) -> ArrayState:
    """Return the state after a crash that may have lost bitmap bits.

    No commit made the crashed host drop the members in `unsent_failures`. If its md may have done
    so by itself, the writer has already given them a full recovery (`dropped_members.py`).
    """
    return replace(
        state,
        repair_sectors=0,
        members=tuple(
            _member_after_bitmap_loss(m, m.device in unsent_failures) for m in state.members
        ),
        removed=tuple(
            _member_after_bitmap_loss(m, m.device in unsent_failures) for m in state.removed
        ),
    )


def _member_after_bitmap_loss(member: Member, has_acknowledged_writes: bool) -> Member:
    if member.bitmap_covered and has_acknowledged_writes:
        return replace(member, unverified=True)
    return with_full_recovery(member)


def with_full_recovery(member: Member) -> Member:
    if not member.bitmap_covered:
        return member
    return replace(member, full_recovery=True, resume_sectors=0, recovery_sectors=0)


def is_repairing(state: ArrayState) -> bool:
    """Return whether an automatic repair is running, after a crash or for bad sectors."""
    return state.sync is not None and state.sync.background


def may_start_crash_repair(state: ArrayState) -> bool:
    return state.sync is None and state.repair_sectors is not None and may_scrub(state)


def advance_repair(state: ArrayState, position_sectors: int) -> ArrayState:
    if state.repair_sectors is None or state.sync is None or state.sync.kind is not SyncKind.REPAIR:
        return state
    if state.sync.span or state.sync.listed_only:
        return state
    if state.sync.position_sectors > state.repair_sectors:
        return state  # This repair passed the sectors in between before the crash.
    return replace(state, repair_sectors=max(state.repair_sectors, position_sectors))


def interrupt_repair(state: ArrayState) -> ArrayState:
    """End a running automatic repair. It stays due, and later resumes from its checkpoint."""
    return replace(state, sync=None) if is_repairing(state) else state


def cancel_repair(state: ArrayState) -> ArrayState:
    if state.repair_sectors is None:
        return state
    return replace(interrupt_repair(state), repair_sectors=None)


def clear_finished_repair(state: ArrayState) -> ArrayState:
    """Clear `repair_sectors` once it has reached the array's end, or no second copy is left."""
    if state.repair_sectors is None:
        return state
    copies = has_redundancy(state) or any(m.state is MemberState.RECOVERING for m in state.members)
    return (
        state if copies and state.repair_sectors < sync_end_sectors(state) else cancel_repair(state)
    )
