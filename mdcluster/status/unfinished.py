"""Reports on a check or repair that a command has requested, and that is not complete."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from mdcluster.control.arrays import SyncKindName, UnfinishedInfo, UnfinishedState, WaitInfo
from mdcluster.core.model.array import ArrayState, SyncKind
from mdcluster.core.model.cures import Cure, Hint, mdcadm
from mdcluster.core.model.labels import sync_label
from mdcluster.core.model.syncs import LastingTrust, Scrub, ScrubPhase
from mdcluster.core.model.waits import WaitCause
from mdcluster.core.rules.copies.records import trusted_number
from mdcluster.core.rules.geometry import may_scrub, needs_sync, sync_end_sectors
from mdcluster.core.rules.hints import absent_members_text, with_syncs_allowed
from mdcluster.core.rules.sync import scrubs

_HAZARDS: Final = {
    ScrubPhase.TRUSTED_LEFT: "the trusted member {trusted} has failed or left",
    ScrubPhase.MEMBERS_CHANGED: "the members that it compared have changed",
    ScrubPhase.OVERRULED: "after a crash, the first member's data is kept instead",
}


def info(state: ArrayState) -> UnfinishedInfo | None:
    scrub = state.scrub
    if scrub is None or scrub.phase is ScrubPhase.CANCELLED or scrubs.running(state):
        return None
    if scrub.phase is ScrubPhase.DUE:
        word, reason = UnfinishedState.INTERRUPTED, _obstacle(state)
    elif scrub.phase is ScrubPhase.POSTPONED:
        word, reason = UnfinishedState.POSTPONED, "its time window has ended"
    else:
        word = UnfinishedState.ABANDONED
        reason = _HAZARDS[scrub.phase].format(trusted=scrub.trusted_number)
    kind = SyncKindName(scrubs.kind_of(scrub).value)
    return UnfinishedInfo(kind, word, scrub.position_sectors, sync_end_sectors(state), reason)


def _obstacle(state: ArrayState) -> str:
    if state.sync_blocked:
        return "the array is read-only" if state.readonly else "the array is paused"
    if not (state.running or state.sync_only):
        return "no node runs the array"
    if kind := needs_sync(state):
        return f"a {sync_label(kind)} goes first"
    if scrubs.is_due(state):
        return "other work goes first"
    return absent_members_text(state, {}) or "a member is missing"


def is_pending(state: ArrayState) -> bool:
    """Return whether the request would run if the array were running, writable and not paused."""
    return bool(state.scrub) and scrubs.is_due(replace(state, readonly=False, paused_since_s=0))


def _trust_wait(state: ArrayState, trust: LastingTrust) -> WaitInfo:
    reason = f"member {trust.number} stays trusted, so reads and syncs take its data"
    if trust.is_withdrawn:
        ends = Hint("the resync or the repair after a crash is complete")
    elif state.scrub and state.scrub.is_open:
        ends = Hint("the check finds all copies equal, or you start another repair")
    else:
        cancel = mdcadm("--action=idle", state.name)
        ends = Hint("a repair with --trust reaches all members, or you dismiss it with ", cancel)
    return WaitInfo(state.name, reason, 0, WaitCause.UNFINISHED.value, (), ends)


def waits(state: ArrayState) -> Iterator[WaitInfo]:
    if state.lasting_trust:
        yield _trust_wait(state, state.lasting_trust)
    if (found := info(state)) is None:
        return
    cause, cancel = WaitCause.UNFINISHED, mdcadm("--action=idle", state.name)
    if found.state is UnfinishedState.ABANDONED:
        cause, check = WaitCause.ABANDONED, mdcadm("--action=check", state.name)
        anew = Hint("compare the members anew with ", check, ", or ") if may_scrub(state) else ""
        ends = Hint("you ", anew, "dismiss it with ", cancel)
    elif found.state is UnfinishedState.POSTPONED:
        ends = Hint("the next scheduled check continues it, or you cancel it with ", cancel)
    elif (needed := _commands_to_continue(state)).commands:
        ends = Hint("you let it continue with ", needed, ", or cancel it with ", cancel)
    else:
        ends = Hint("it can continue, which is automatic, or you cancel it with ", cancel)
    yield WaitInfo(state.name, f"the {found.text}", 0, cause.value, (), ends)


def _commands_to_continue(state: ArrayState) -> Cure:
    starts_by_itself = state.active or state.exclusive
    start = Cure(()) if starts_by_itself else mdcadm("--assemble", state.name)
    return Cure((*start.commands, *with_syncs_allowed(state, Cure(())).commands))


def differences(before: ArrayState, after: ArrayState) -> Iterator[str]:
    if after.lasting_trust and not before.lasting_trust:
        yield f"member {after.lasting_trust.number} stays trusted"
    elif before.lasting_trust and trusted_number(after) is None:
        yield f"member {before.lasting_trust.number} is no longer trusted"
    was, now = info(before), info(after)
    if now and (was is None or was.state is not now.state):
        yield f"the {now.text}"
    if was and was.state is not UnfinishedState.ABANDONED and scrubs.running(after):
        how = "continues" if scrubs.gives_way(after) else "is replaced by a new request"
        yield f"the unfinished {was.kind} {how}"
    request = scrubs.request_of(before)
    if request is None or not request.is_open or now or scrubs.running(after):
        return
    if after.scrub or not (before.scrub or _has_result(after, request)):
        yield f"the {scrubs.kind_of(request)} is cancelled"


class AwaitedWork:
    """Follows the states that `--wait` sees, to tell complete work from work that only stopped."""

    def __init__(self) -> None:
        self._state: ArrayState | None = None
        self._request: Scrub | None = None

    def see(self, state: ArrayState | None) -> None:
        self._state = state
        if state and (scrubs.running(state) or scrubs.is_due(state)):
            self._request = scrubs.request_of(state)

    @property
    def was_requested(self) -> bool:
        return self._request is not None

    def why_unfinished(self, *, waited: bool) -> str | None:
        state, request = self._state, self._request
        if state is None:
            return "the array has left the cluster" if waited else None
        if waited and (kind := needs_sync(replace(state, slots=()))):
            return f"the {sync_label(kind)} is interrupted: {_obstacle(state)}"
        if (found := info(state)) and (request or not waited):
            return f"the {found.text}"
        if request is None:
            return None
        if state.scrub:
            return f"the {scrubs.kind_of(request)} was cancelled"
        return None


def _has_result(state: ArrayState, request: Scrub) -> bool:
    last = state.last_check
    if last is None:
        return not request.started_s  # Release 0.2 recorded no results.
    if request.listed_only:
        return last.kind is SyncKind.REPAIR
    return (last.kind, last.started_s) == (scrubs.kind_of(request), request.started_s)
