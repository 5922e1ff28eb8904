"""`--replace`: a spare replaces a member that stays in use meanwhile (md's `want_replacement`).

* The replacement recovers in the same role as the old member, so the array is not degraded.
* The commit that activates the replacement also fails the old member.
* If the old member fails first, the replacement continues as an ordinary recovery. If the
  replacement fails, the old member is unaffected.
"""

from dataclasses import replace

from mdcluster.core.model.array import ArrayState, Member, MemberState
from mdcluster.core.model.changes import ReplaceMember
from mdcluster.core.model.cures import DEVICE, Hint, run_first
from mdcluster.core.model.reasons import Code, Refusal, conflict


def replacement_for(state: ArrayState, change: ReplaceMember) -> Member | Refusal:
    refused = f"{state.name}: cannot replace {change.device}"
    old = state.member(change.device)
    if old is None:
        return Refusal(Code.NOT_FOUND, f"{refused}: No such device in this array")
    if old.state is not MemberState.IN_SYNC:
        return conflict(f"{refused}: it is {old.state}, only a member in sync can be replaced")
    present = _replacement_at(state, old.role)
    if present is not None:
        if change.by in (None, present.device):
            return present
        hint = run_first(state.name, "--fail", present.device)
        return conflict(Hint(f"{refused}: {present.device} is already replacing it; ", hint))
    spares = [m for m in state.members if m.state is MemberState.SPARE]
    if change.by is not None:
        spares = [m for m in spares if m.device == change.by]
    if not spares:
        what = (
            "there is no spare"
            if change.by is None
            else f"{change.by} is not a spare of this array"
        )
        return conflict(Hint(f"{refused}: {what}; ", run_first(state.name, "--add-spare", DEVICE)))
    new = min(spares, key=lambda m: (m.site != old.site, m.number))
    return replace(new, role=old.role, state=MemberState.RECOVERING, replacement=True)


def _replacement_at(state: ArrayState, role: int) -> Member | None:
    return next((m for m in state.members if m.replacement and m.role == role), None)


def promote_replacement(state: ArrayState, gone: Member) -> ArrayState:
    """Turn the replacement of the failed member `gone`, if any, into an ordinary recovery."""
    successor = _replacement_at(state, gone.role)
    return state if successor is None else state.with_member(replace(successor, replacement=False))


def fail_replaced_member(state: ArrayState, new: Member) -> ArrayState:
    old = next(m for m in state.in_sync if m.role == new.role)
    return state.with_member(replace(old, role=-1, state=MemberState.FAULTY))


def replacement_problem(state: ArrayState, member: Member) -> str | None:
    if member.state is not MemberState.RECOVERING or member.bitmap_covered:
        return f"a replacement that is {member.state}"
    same = [m for m in state.members if m.role == member.role and m is not member]
    if [m.state for m in same] != [MemberState.IN_SYNC]:
        return f"no in-sync member to replace in role {member.role}"
    return None
