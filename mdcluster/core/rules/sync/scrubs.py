"""Tracks a check or repair that a command has requested, across interruptions of its sync.

Either the work is completed, or `ArrayState.scrub` records why it is not.

* Any rule may end the sync. `follow` runs after all of them and keeps the position and options.
* An interrupted check or repair gives way to commands, and a new request replaces it.
* It continues only with as many members as it had, so that no sector is passed uncompared.
* A repair is abandoned once it could keep other data than the command meant. A trusted member that
  was out is recovered from distrusted ones. A lost or recovered member changes a majority. And
  after a crash, the first copy overrules a majority, since applications may have read it.
* Trust outlasts a crash, and passes to a member's replacement. Other syncs copy from that member.
"""

from dataclasses import replace

from mdcluster.core.model.array import (
    SCRUB_KINDS,
    ActiveSync,
    ArrayState,
    Member,
    MemberState,
    SyncKind,
)
from mdcluster.core.model.changes import (
    AdoptArray,
    ArrayChange,
    BeginSync,
    CancelScrub,
    EndSync,
    SetCheckWindow,
    SetSize,
)
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.model.syncs import Scrub, ScrubPhase
from mdcluster.core.rules import geometry
from mdcluster.core.rules.copies.reads import copies_from_first
from mdcluster.core.rules.sync.crash_repair import is_repairing


def kind_of(scrub: Scrub) -> SyncKind:
    return SyncKind.REPAIR if scrub.repairs else SyncKind.CHECK


def running(state: ArrayState) -> ActiveSync | None:
    sync = state.sync
    return sync if sync and sync.kind in SCRUB_KINDS and not sync.background else None


def request_of(state: ArrayState) -> Scrub | None:
    """Return the request, even if its sync was begun by a release that recorded none."""
    sync = running(state)
    return state.scrub or (_new_request(state, sync) if sync else None)


def _new_request(state: ArrayState, sync: ActiveSync, until_s: int = 0) -> Scrub:
    trusted = next((m.number for m in state.members if m.device == sync.trusted), None)
    repairs, options = sync.kind is SyncKind.REPAIR, (trusted, sync.listed_only, until_s)
    return Scrub(repairs, sync.position_sectors, sync.started_s, len(state.in_sync), *options)


def is_due(state: ArrayState) -> bool:
    """Return whether the request needs only a node that runs the array, and its turn."""
    scrub = state.scrub
    if scrub is None or scrub.phase is not ScrubPhase.DUE or state.sync_blocked:
        return False
    has_members = len(state.in_sync) >= min(scrub.member_count, state.raid_disks)
    return has_members and geometry.has_redundancy(state)


def may_resume(state: ArrayState) -> bool:
    is_steady = state.active and state.old_size_sectors is None and not state.is_splitting
    if not (is_due(state) and is_steady and not running(state) and geometry.may_scrub(state)):
        return False
    # The repair after a crash must end before the trust does, or reads would move to another copy.
    return state.repair_sectors is None or copies_from_first(state)


def resume(state: ArrayState) -> ArrayState:
    scrub, serial = state.scrub, state.last_sync_serial + 1
    if scrub is None or state.sync is not None or not may_resume(state):
        return state
    sync = ActiveSync(serial, kind_of(scrub), scrub.position_sectors, scrub.started_s)
    trusted = _trusted_member(state, scrub)
    sync = replace(sync, trusted=trusted.device if trusted else None, listed_only=scrub.listed_only)
    return replace(state, sync=sync, last_sync_serial=serial, scrub=replace(scrub, resumed=True))


def _trusted_member(state: ArrayState, scrub: Scrub) -> Member | None:
    return next((m for m in state.in_sync if m.number == scrub.trusted_number), None)


def set_window(state: ArrayState, change: SetCheckWindow) -> ArrayState | Refusal:
    scrub = state.scrub
    if scrub is None or scrub.repairs or not scrub.is_open:
        refusal = Refusal(Code.CONFLICT, f"{state.name} has no unfinished check")
        return refusal if change.is_open else state
    if change.is_open:
        # Like a new check, it makes do with the members that are left.
        count = len(state.in_sync) if geometry.may_scrub(state) else scrub.member_count
        opened = replace(scrub, phase=ScrubPhase.DUE, until_s=change.until_s, member_count=count)
        return state if opened == scrub else replace(state, scrub=opened)
    if scrub.until_s != change.until_s or scrub.phase is ScrubPhase.POSTPONED:
        return state
    postponed = replace(scrub, phase=ScrubPhase.POSTPONED)
    return replace(state, scrub=postponed, sync=None if running(state) else state.sync)


def gives_way(state: ArrayState) -> bool:
    """Return whether the sync began by itself, and so must not get a command refused."""
    return is_repairing(state) or bool(running(state) and state.scrub and state.scrub.resumed)


def give_way(state: ArrayState) -> ArrayState:
    return replace(state, sync=None) if gives_way(state) else state


def cancel(state: ArrayState) -> ArrayState:
    if state.scrub is None or state.scrub.phase is ScrubPhase.CANCELLED:
        return state
    return replace(state, scrub=replace(state.scrub, phase=ScrubPhase.CANCELLED))


def follow(before: ArrayState | None, after: ArrayState, change: ArrayChange) -> ArrayState:
    """Return `after` with the request as this change leaves it."""
    scrub = _next_request(before, after, change) if before else None
    if before and scrub and isinstance(change, SetSize):
        size_sectors = scrub.original_size_sectors or before.size_sectors
        scrub = replace(scrub, original_size_sectors=size_sectors)
    return after if scrub == after.scrub else replace(after, scrub=scrub)


def _next_request(before: ArrayState, after: ArrayState, change: ArrayChange) -> Scrub | None:
    sync = running(after)
    if isinstance(change, BeginSync) and sync:
        return _new_request(after, sync, change.until_s)
    if isinstance(change, EndSync) and running(before):
        return None
    if isinstance(change, AdoptArray):
        return _request_of_kept_half(before.scrub, after)
    scrub = after.scrub or request_of(before)
    if scrub and scrub.trusted_number is not None and isinstance(change, EndSync):
        scrub = replace(scrub, trusted_number=successor_number(scrub.trusted_number, before, after))
    if scrub is None or not scrub.is_open:
        return scrub
    if sync:
        return replace(scrub, position_sectors=sync.position_sectors)
    if after.released or (isinstance(change, CancelScrub) and not change.background):
        return replace(scrub, phase=ScrubPhase.CANCELLED)
    phase = _hazard(scrub, before, after)
    position = min(scrub.position_sectors, geometry.sync_end_sectors(after))
    return replace(scrub, position_sectors=position, phase=phase or scrub.phase)


def _request_of_kept_half(dropped: Scrub | None, half: ArrayState) -> Scrub | None:
    """Only the kept half of a fork knows which of its members has the best data."""
    if half.scrub and any(half.scrub.trusts(member.number) for member in half.in_sync):
        return half.scrub
    if dropped is None or dropped.phase is ScrubPhase.CANCELLED:
        return dropped
    position = min(dropped.position_sectors, geometry.sync_end_sectors(half))
    return replace(dropped, position_sectors=position, phase=ScrubPhase.MEMBERS_CHANGED)


def successor_number(number: int, before: ArrayState, after: ArrayState) -> int:
    """Return the number of the member's replacement if that has just taken over, else its own."""
    role = next((member.role for member in before.in_sync if member.number == number), None)
    return next((member.number for member in after.in_sync if member.role == role), number)


def _hazard(scrub: Scrub, before: ArrayState, after: ArrayState) -> ScrubPhase | None:
    """Return why an interrupted repair must not continue, if there is a reason."""
    if not scrub.repairs:
        return None
    if scrub.trusted_number is not None:
        return None if _trusted_member(after, scrub) else ScrubPhase.TRUSTED_LEFT
    orders = geometry.ordered_mirror_sets(after.level, after.layout, after.raid_disks)
    if all(len(order) <= 2 for order in orders):
        return None  # Two copies have no majority.
    recovers = any(member.state is MemberState.RECOVERING for member in after.members)
    if recovers or len(after.in_sync) < scrub.member_count:
        return ScrubPhase.MEMBERS_CHANGED
    has_lost_bits = before.repair_sectors is None and after.repair_sectors is not None
    resyncs = after.resync_sectors == 0 or any(slot.dirty for slot in after.slots)
    return ScrubPhase.OVERRULED if has_lost_bits or resyncs else None
