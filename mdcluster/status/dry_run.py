"""Descriptions of dry runs: the steps that each node would take for a change.

The md steps come from the planner that real changes use, `mdcluster.md.plan`. The other steps
mirror `mdcluster.core.writer.commit.commits`. This module does no I/O.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from mdcluster.control.dry_run import ChangePlan, DryRunData, NodePlan
from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.changes import (
    AddMember,
    AdoptArray,
    Change,
    CreateArray,
    DryRunPlan,
    EraseDevice,
    ForgetArray,
    NewMember,
    PlannedChange,
    ReAddMember,
    ReleaseArray,
    RestoreSuperblocks,
    SetSize,
    TransferWriter,
)
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.features import tag_of
from mdcluster.core.model.ids import Incarnation
from mdcluster.core.model.labels import sync_label
from mdcluster.core.rules.geometry import array_size_sectors, mirror_sets, needs_sync
from mdcluster.core.writer.commit.rounds import RoundKind
from mdcluster.formatting import plural
from mdcluster.md import plan as md
from mdcluster.metadata.superblock import SECTOR
from mdcluster.status.differences import DisplayNames, differences
from mdcluster.status.failover.reports import failover_differences

PLACEHOLDER_BITMAP_OFFSET = 0


def describe_plan(changes: Sequence[Change], plan: DryRunPlan, names: DisplayNames) -> DryRunData:
    plans = []
    for change, planned_change in zip(changes, plan.changes, strict=True):
        known = {new.device: new.path for new in _new_members(change)}
        here = replace(names, paths={**known, **names.paths})
        here = here.with_members(planned_change.before, planned_change.after)
        plans.append(_change_plan(change, planned_change, here))
    first, last = plan.changes[0].before, plan.changes[-1].after
    lost = (names.array(one.array) for one in changes if isinstance(one, ForgetArray))
    risks = tuple(f"the cluster forgets the array {name}" for name in lost)
    risks = risks or tuple(_redundancy_warnings(plan.changes))
    if not isinstance(last, ArrayState):
        return DryRunData(names.writer, tuple(plans), plan.waits, risks=risks)
    before = first if isinstance(first, ArrayState) else None
    sync = _sync_text(last) if before is None or _sync_text(before) != _sync_text(last) else ""
    risks += tuple(_shrink_warnings(before, last))
    return DryRunData(names.writer, tuple(plans), plan.waits, sync, risks)


def _redundancy_warnings(changes: Sequence[PlannedChange]) -> Iterator[str]:
    """Warn if some data ends up with fewer in-sync copies than it has now."""
    states = [x for one in changes for x in (one.before, one.after) if isinstance(x, ArrayState)]
    if not states:
        return
    before, after = states[0], states[-1]
    pairs = zip(_copy_counts(before), _copy_counts(after), strict=False)
    if fewer := [left for had, left in pairs if left < had]:
        recovers = any(member.state is MemberState.RECOVERING for member in after.members)
        until = " until the recovery has finished" if recovers else ""
        if min(fewer) > 1:
            yield f"the array has less redundancy{until}: {min(fewer)} copies remain"
        else:
            yield f"the array loses its redundancy{until}: one more failure can lose data"


def _copy_counts(state: ArrayState) -> list[int]:
    in_sync = {member.role for member in state.in_sync}
    sets = mirror_sets(state.level, state.layout, state.raid_disks)
    return [len(roles & in_sync) for roles in sets]


def _sync_text(state: ArrayState) -> str:
    size = f"{state.size_sectors * SECTOR / (1 << 20):.0f} MiB"
    if state.size_sectors * SECTOR >= 10 << 30:
        size = f"{state.size_sectors * SECTOR / (1 << 30):.0f} GiB"
    waiting = [m for m in state.members if m.state is MemberState.RECOVERING]
    if state.degraded:
        waiting += [m for m in state.members if m.state is MemberState.SPARE]
    if waiting:
        by_bitmap = all(m.bitmap_covered for m in waiting)
        return "recover what it has missed" if by_bitmap else f"recover {size}"
    return f"resync {size}" if state.resync_sectors == 0 else ""


def _shrink_warnings(before: ArrayState | None, after: ArrayState) -> Iterator[str]:
    if before is not None and after.size_sectors < before.size_sectors:
        end = f"{array_size_sectors(after) * SECTOR // 1024}K"
        yield f"data beyond the first {end} of the array becomes inaccessible"


def empty_plan(names: DisplayNames) -> DryRunData:
    return DryRunData(names.writer, ())


def fence_ack_plan(node: str, names: DisplayNames) -> DryRunData:
    outcome = f"{node} is dropped from every array, and operations waiting for its fencing continue"
    risk = "data may be corrupted if the node can still write"
    return DryRunData(
        names.writer,
        (
            ChangePlan(
                "FenceAck",
                nodes=(NodePlan(names.writer, (f"declares {node} fenced, without checking",)),),
                afterwards=(outcome, risk),
            ),
        ),
        risks=(risk,),
    )


def reload_plan(names: DisplayNames) -> DryRunData:
    """Describe a dry run of `--reload`, without reading the configuration files."""
    follow = (
        f"once a majority of voters have loaded the same clusterips, {names.writer} applies it: "
        "one voter"
    )
    return DryRunData(
        names.writer,
        (ChangePlan("Reload", afterwards=(f"{follow} at a time is added or removed",)),),
    )


def _new_members(change: Change) -> Sequence[NewMember]:
    if isinstance(change, CreateArray | AdoptArray | RestoreSuperblocks):
        return change.members
    if isinstance(change, AddMember):
        return (change.member,)
    return ()


def _change_plan(change: Change, planned_change: PlannedChange, names: DisplayNames) -> ChangePlan:
    kind = tag_of(type(change))
    if isinstance(change, TransferWriter):
        return _transfer_plan(kind, change, names)
    before, after = planned_change.before, planned_change.after
    first = tuple(_prepare_steps(change, planned_change, names))
    entry = tuple(differences(before, after, names))
    if isinstance(before, ClusterState) and isinstance(after, ClusterState):
        changed = failover_differences(before, after, names.arrays)
        entry += tuple(
            f"failover of {names.array(failover.key)}: {text}" for failover, text in changed
        )
    if not entry:
        return ChangePlan(kind, first)
    return ChangePlan(
        kind,
        first,
        entry,
        f"{names.quorum} have stored the change",
        tuple(_apply_steps(planned_change, names)),
        _completion_condition(change, planned_change, names),
        tuple(_follow_up_texts(change, planned_change, names)),
    )


def _transfer_plan(kind: str, change: TransferWriter, names: DisplayNames) -> ChangePlan:
    target = names.nodes.get(change.target, change.target)
    if target == names.writer:
        return ChangePlan(kind)
    handover = "finishes the current resync window, closes its write gate and transfers the role"
    return ChangePlan(
        kind,
        (NodePlan(names.writer, (handover,)), NodePlan(target, ("starts an election",))),
        (f"writer: {names.writer} -> {target}",),
        f"{names.quorum} vote for {target}",
        (
            NodePlan(
                target, ("commits the current state in its own term, then opens its write gate",)
            ),
        ),
        f"when {target} is the writer; a running sync resumes at its checkpoint",
    )


def _prepare_steps(
    change: Change, planned_change: PlannedChange, names: DisplayNames
) -> Iterator[NodePlan]:
    """Yield each node's steps in the round that precedes the commit, if the change needs one."""
    devices = [names.device(new.device) for new in _new_members(change)]
    if isinstance(change, ReAddMember | EraseDevice):
        devices = [names.device(change.device)]
    device_list = ", ".join(devices)
    if planned_change.round_kind == RoundKind.CLAIM:
        yield NodePlan(names.writer, (f"writes an identification mark to {device_list}",))
        steps: tuple[str, ...] = (f"must find {device_list} and read the mark back",)
    elif planned_change.round_kind == RoundKind.STOP:
        steps = ("stops the array, or refuses if it is in use there",)
    elif planned_change.round_kind == RoundKind.READONLY:
        steps = ("stops accepting writes, or refuses if the array is in use there",)
    elif planned_change.round_kind == RoundKind.SPLIT:
        steps = ("must answer, with no write stuck on a member",)
    elif planned_change.round_kind == RoundKind.ERASE:
        steps = (f"erases the superblock and cluster metadata on {device_list}",)
    elif planned_change.round_kind == RoundKind.OPEN and isinstance(change, ForgetArray):
        steps = ("must find none of the array's members",)
    elif planned_change.round_kind == RoundKind.OPEN:
        steps = ("can access every required member (checked just now)",)
    else:
        return
    for incarnation in sorted(planned_change.participants, key=names.node):
        yield NodePlan(names.node(incarnation), steps)


def _apply_steps(change: PlannedChange, names: DisplayNames) -> Iterator[NodePlan]:
    """Yield the writer's superblock writes, then the md steps of each node that runs the array."""
    before, after = change.before, change.after
    if isinstance(after, ClusterState):
        return
    assert before is None or isinstance(before, ArrayState)
    plain = "plain superblocks" if after.released else "superblocks"
    members = plural(len(after.writable), "member")
    yield NodePlan(names.writer, (f"writes the commit record, then {plain}, on {members}",))
    for incarnation in sorted(change.must_apply, key=names.node):
        steps = tuple(_md_steps(before, after, incarnation, names))
        yield NodePlan(names.node(incarnation), steps or ("md: nothing to do",))


def _md_steps(
    before: ArrayState | None, after: ArrayState, incarnation: Incarnation, names: DisplayNames
) -> Iterator[str]:
    status = md.expected_status(before, incarnation) if before is not None else None
    paths = {m.device: names.paths.get(m.device, m.device) for m in after.members}
    for step in md.plan(
        status, after, incarnation, paths, slot_offset_sectors=PLACEHOLDER_BITMAP_OFFSET
    ):
        yield f"md: {_step_text(step, names)}"


def _step_text(step: md.Step, names: DisplayNames) -> str:
    match step:
        case md.Start(state, paths):
            slot = "with its own bitmap slot; writes wait until all nodes have applied the change"
            return f"assemble and run {state.name} from {plural(len(paths), 'member')}, {slot}"
        case md.Stop():
            return "stop (done while preparing)"
        case md.Fail(_, device, split):
            if split:
                return f"suspend writes, stop using {names.device(device)}"
            return f"set {names.device(device)} faulty, keep its failed writes blocked"
        case md.Remove(_, device):
            return f"remove {names.device(device)}"
        case md.Add(_, member):
            what = "as a spare" if member.role < 0 else f"for recovery, role {member.role}"
            return f"add {names.device(member.device)} {what}"
        case md.MarkInSync(_, devices):
            return f"mark {', '.join(map(names.device, devices))} in sync"
        case md.SetRaidDisksStep(_, raid_disks):
            return f"{raid_disks} raid devices"
        case md.SetBitmapStep(_, slot_offset_sectors):
            return "remove the bitmap" if slot_offset_sectors < 0 else "add a bitmap"
        case md.SetUnreadableStep(_, unreadable):
            return f"fail reads of {plural(len(unreadable), 'unreadable range')}"
        case md.SetReadOnlyStep(_, on):
            return "set read-only (done while preparing)" if on else "writable"
        case md.ResizeStep(_, size_sectors, visible_sectors):
            shown = (
                "all" if visible_sectors == size_sectors else f"{visible_sectors * SECTOR // 1024}K"
            )
            return f"use {size_sectors * SECTOR // 1024}K of each member, expose {shown} of it"


def _completion_condition(
    change: Change, planned_change: PlannedChange, names: DisplayNames
) -> str:
    must = ", ".join(sorted(map(names.node, planned_change.must_apply)))
    if isinstance(change, ReleaseArray):
        return "when every member has a plain md superblock and the array has left the cluster"
    if not must:
        return "when it is committed"
    return f"when each of {must} has applied it or is fenced; blocked writes then resume"


def _follow_up_texts(
    change: Change, planned_change: PlannedChange, names: DisplayNames
) -> Iterator[str]:
    after = planned_change.after
    if not isinstance(after, ArrayState):
        return
    if isinstance(change, SetSize) and isinstance(planned_change.before, ArrayState):
        yield from _resize_follow_up_texts(planned_change.before, after)
    kind = after.sync.kind if after.sync and not after.sync.background else needs_sync(after)
    if kind is None:
        return
    sync = sync_label(kind)
    if after.running and after.sync_blocked:
        yield f"{sync} waits until the array is neither paused nor read-only"
    elif after.running and after.exclusive:
        yield f"{sync} by {' or '.join(map(names.node, after.running))}, as the writer"
    elif after.running:
        yield f"{sync} by {names.writer}; other nodes suspend writes to one window at a time"
    elif after.exclusive and not (after.sync_blocked or after.kept_stopped):
        yield f"{sync} by the node that activates it, or else by {names.writer}"


def _resize_follow_up_texts(before: ArrayState, after: ArrayState) -> Iterator[str]:
    yield from _shrink_warnings(before, after)
    if after.old_size_sectors is not None:
        what = "shown to applications" if after.size_sectors > before.size_sectors else "used by md"
        yield f"the new size is {what} after a second commit"
