"""`--resolve-fork`, which ends a fork (a split brain: two halves of an array ran separately).

One half is kept, and the other half's disks are added as new members. Each step leaves the
remaining disks recognisably forked, so an interrupted request can be rerun.
"""

import time
from collections.abc import Sequence

from mdcluster.control.verbs import MemberArgs, ResolveForkArgs
from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.changes import AdoptArray, ArrayChange, FailMember, RemoveMember
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.model.refusal_texts import FORCE_HINT
from mdcluster.core.rules.arrays import apply_change
from mdcluster.core.rules.forks import is_forked, state_of_half
from mdcluster.core.rules.geometry import survives_without
from mdcluster.errors import RequestError
from mdcluster.formatting import excerpt
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.members.forks import ForkDetector, ForkedMember
from mdcluster.requests import build
from mdcluster.requests.change_request import ChangeRequest, Changes
from mdcluster.requests.names import find_array

_ForkPlan = tuple[list[ArrayChange], list[DeviceScan]]
"""The changes that keep one side of a split brain, and the other side's devices to add anew."""


async def resolve_fork(
    args: ResolveForkArgs,
    arrays: Sequence[ArrayState],
    scans: Sequence[DeviceScan],
    detector: ForkDetector,
) -> Changes:
    """Build the changes. `scans` has the scan of `args.keep`, then those of all visible members."""
    state, keep = find_array(arrays, args.array), scans[0]
    members = [seen for seen in scans[1:] if seen.array == state.uuid]
    forked = [one for seen in members if (one := await detector.check(seen))]
    if not forked:
        cause = f"no disk that this node sees is forked from {state.name}"
        raise RequestError(Refusal(Code.CONFLICT, cause, "see mdcadm --why on each node"))
    if all(seen.identity != keep.identity for seen in members):
        cause = f"{excerpt(args.keep)} is not a member of either half of {state.name}"
        raise RequestError(Refusal(Code.NOT_FOUND, cause, "see mdcinspect compare"))
    chosen = next((one for one in forked if one.device == keep.device), None)
    if chosen is None:
        changes, lost = _keep_current_half(state, keep, forked, members)
    else:
        changes, lost = _keep_forked_half(state, chosen, forked, members)
    requests = _change_requests(args, state, arrays, changes, lost)
    if not args.force:
        cause = _describe_loss(state, lost)
        # The client can separate this hint from the cause, which it prints as the loss.
        raise RequestError(Refusal(Code.NEEDS_FORCE, cause, FORCE_HINT))
    return requests


def _keep_current_half(
    state: ArrayState,
    keep: DeviceScan,
    forked: Sequence[ForkedMember],
    members: Sequence[DeviceScan],
) -> _ForkPlan:
    others = {one.device for one in forked}
    _require_complete_half(state, keep, [seen for seen in members if seen.device not in others])
    changes: list[ArrayChange] = []
    for member in (m for m in state.members if m.device in others):
        if member.state is not MemberState.FAULTY:
            changes.append(FailMember(state.uuid, member.device, "its half of a fork is discarded"))
        changes.append(RemoveMember(state.uuid, member.device))
    return changes, [one.scan for one in forked]


def _keep_forked_half(
    state: ArrayState,
    chosen: ForkedMember,
    forked: Sequence[ForkedMember],
    members: Sequence[DeviceScan],
) -> _ForkPlan:
    related = (one for one in forked if not is_forked(one.commit, chosen.commit))
    half = [one for one in related if not is_forked(chosen.commit, one.commit)]
    newest = max((one.commit for one in half), key=lambda commit: commit.version)
    theirs = newest.state
    _require_complete_half(theirs, chosen.scan, [one.scan for one in half])
    paths = {one.device: one.scan.stable_path or one.scan.path for one in half}
    kept = {m.device: m for m in theirs.in_sync if m.device in paths}
    where = tuple(paths[device] for device in kept)
    switch = AdoptArray(
        state.uuid, state_of_half(theirs, kept.values()), where, newest.version.events
    )
    # Members with data come first, so that they take the vacant roles and spares stay spares.
    listed = sorted((*state.writable, *theirs.writable), key=lambda member: member.role < 0)
    rest = dict.fromkeys([*(one.device for one in forked), *(m.device for m in listed)])
    here = {seen.device: seen for seen in members}
    return [switch], [here[device] for device in rest if device in here and device not in kept]


def _require_complete_half(
    half: ArrayState, keep: DeviceScan, present: Sequence[DeviceScan]
) -> None:
    if all(member.device != keep.device for member in half.in_sync):
        cause = f"{keep.path} is not in sync in its half of {half.name}"
        raise RequestError(Refusal(Code.INVALID, cause, "name a member that is"))
    missing = {member.device for member in half.in_sync} - {seen.device for seen in present}
    if not survives_without(half, *missing):
        cause = f"the half on {keep.path} is incomplete without {', '.join(sorted(missing))}"
        raise RequestError(Refusal(Code.NOT_FOUND, cause, "make its disks visible to every node"))


def _change_requests(
    args: ResolveForkArgs,
    state: ArrayState,
    arrays: Sequence[ArrayState],
    changes: Sequence[ArrayChange],
    lost: Sequence[DeviceScan],
) -> Changes:
    others = [other for other in arrays if other is not state]
    for change in changes:
        after = apply_change(state, change, others=others)
        if isinstance(after, Refusal):
            raise RequestError(after)
        state = after
    steps = ((MemberArgs(args.proposal, state.uuid, x.path, force=True), x) for x in lost)
    adds = (build.add(step, (state, *others), {seen.path: seen}) for step, seen in steps)
    return (*(ChangeRequest(change, force=True) for change in changes), *adds)


def _describe_loss(state: ArrayState, lost: Sequence[DeviceScan]) -> str:
    if not lost:
        return f"{state.name} loses every write made to its present members since the fork"
    paths = ", ".join(seen.path for seen in lost)
    last = max((seen.superblock for seen in lost if seen.superblock), key=lambda one: one.utime)
    when = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(last.utime))
    return (
        f"{paths} will be overwritten: {state.name} loses every write made to that half since "
        f"the fork (its last commit was at {when})"
    )
