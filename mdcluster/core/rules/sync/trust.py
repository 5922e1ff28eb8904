"""Keeps a member trusted after its repair has ended, for as long as copies may still differ.

* A check decides nothing. If it replaces the repair, the trust lasts until a check of all members
  finds no difference.
* The same holds if the repair has missed a member that can return by the bitmaps, with its damage.
* Another repair withdraws the trust, and so does `--action=idle`, unless it only cancels a check.
* Withdrawn trust outlasts the syncs that follow a crash. Applications may have read a dead node's
  last write from the trusted member, and another source would undo it.
"""

from dataclasses import replace

from mdcluster.core.model.array import ArrayState, SyncKind
from mdcluster.core.model.changes import AdoptArray, ArrayChange, BeginSync, CancelScrub, EndSync
from mdcluster.core.model.syncs import LastingTrust, Scrub
from mdcluster.core.rules.sync import scrubs


def follow(before: ArrayState | None, after: ArrayState, change: ArrayChange) -> ArrayState:
    """Return `after`, whose request is already up to date, with the trust that outlasts it."""
    trust = None
    if not (after.released or _of_request(after)):
        trust = _next_trust(before, after, change)
    if trust and trust.is_withdrawn and not _may_have_torn_writes(after):
        trust = None
    return after if trust == after.lasting_trust else replace(after, lasting_trust=trust)


def withdraw(state: ArrayState) -> ArrayState:
    """Apply `--action=idle` to the trust that has already outlasted its repair."""
    trust, scrub = state.lasting_trust, state.scrub
    if trust is None or trust.is_withdrawn or (scrub and scrub.is_open):
        return state
    return replace(state, lasting_trust=replace(trust, is_withdrawn=True))


def _of_request(state: ArrayState) -> LastingTrust | None:
    scrub = state.scrub
    if scrub is None or scrub.trusted_number is None or not scrub.trusts(scrub.trusted_number):
        return None
    return LastingTrust(scrub.trusted_number, scrub.original_size_sectors or state.size_sectors)


def _next_trust(
    before: ArrayState | None, after: ArrayState, change: ArrayChange
) -> LastingTrust | None:
    if before is None or isinstance(change, AdoptArray):  # Only the adopted disks know themselves.
        kept = after.lasting_trust
        return kept if kept and any(m.number == kept.number for m in after.in_sync) else None
    if (trust := after.lasting_trust or _of_request(before)) is None:
        return None
    match change:
        case BeginSync(kind=SyncKind.REPAIR) if scrubs.running(after):
            return replace(trust, is_withdrawn=True)
        case CancelScrub() if _of_request(before):
            return replace(trust, is_withdrawn=True)
        case EndSync() if before.scrub and scrubs.running(before):
            is_over = trust.is_withdrawn or _are_copies_equal(before.scrub, after)
            return replace(trust, is_withdrawn=is_over)
        case EndSync():
            return replace(trust, number=scrubs.successor_number(trust.number, before, after))
    return trust


def _are_copies_equal(completed: Scrub, state: ArrayState) -> bool:
    may_return = any(member.bitmap_covered for member in (*state.members, *state.removed))
    has_joined = len(state.in_sync) > completed.member_count
    return not (state.mismatches or may_return or has_joined)


def _may_have_torn_writes(state: ArrayState) -> bool:
    is_due = state.resync_sectors is not None or state.repair_sectors is not None
    return is_due or any(slot.dirty for slot in state.slots)
