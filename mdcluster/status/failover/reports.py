"""The reply data, the waits and the changes of failovers."""

from collections.abc import Iterator, Mapping
from functools import partial

from mdcluster.control.arrays import WaitInfo
from mdcluster.control.failover import (
    BindInfo,
    FailoverInfo,
    LayerInfo,
    MappedInfo,
    PartitionInfo,
    ServiceFailure,
    VolumeInfo,
    failure_count,
    hosts_of,
    is_outage,
    listed,
    settings_of,
    state_text,
    summary,
)
from mdcluster.core.model.cluster import (
    ClusterState,
    array_states,
)
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.failover import Failover, Mode, Stage
from mdcluster.core.model.ids import ArrayId, NodeId
from mdcluster.core.model.waits import WaitCause
from mdcluster.core.rules.failover.lifecycle import failover_of
from mdcluster.core.rules.failover.places import obstacle
from mdcluster.core.view import NodeView
from mdcluster.status import remembered
from mdcluster.status.failover.guests import (
    guest_differences,
    guest_infos,
    guest_waits,
    holders_of,
    stage_text,
)

ArrayNames = Mapping[ArrayId, str]


def array_names(view: NodeView) -> ArrayNames:
    return {state.uuid: state.name for state in array_states(view.entries)}


def is_managed(failover: Failover | None) -> bool:
    """Return whether the failover has an owner or is in automatic mode. The writer then refuses a
    manual start or stop of the failover's arrays."""
    return failover is not None and (
        failover.ownership is not None or failover.mode is Mode.AUTOMATIC
    )


def infos(view: NodeView) -> tuple[FailoverInfo, ...]:
    names = array_names(view) if view.cluster.failovers else {}
    return tuple(describe(failover, view.cluster, names) for failover in view.cluster.failovers)


def info_of(view: NodeView, array: str) -> FailoverInfo | None:
    failover = failover_of(view.cluster, array)
    return describe(failover, view.cluster, array_names(view)) if failover else None


def _voter_name(cluster: ClusterState, node: NodeId) -> str:
    voter = cluster.voter(node)
    return voter.name if voter else node


def describe(failover: Failover, cluster: ClusterState, names: ArrayNames) -> FailoverInfo:
    config, services, ownership = failover.config, failover.config.services, failover.ownership
    state, owner = "waiting" if failover.mode is Mode.AUTOMATIC else "stopped", ""
    name_of = partial(_voter_name, cluster)
    if ownership:
        state, owner = stage_text(ownership), name_of(ownership.owner.node)
    holders = {name_of(node): stage_text(run) for node, run in holders_of(failover).items()}
    phase, source, peer, next_owner = "", "", "", failover.next_owner
    if move := failover.move:
        phase, source, peer = move.phase.value, name_of(move.source), name_of(move.target)
        next_owner = peer if move.takes_ownership else next_owner
    return FailoverInfo(
        name=names.get(failover.key, failover.key),
        volumes=tuple(
            VolumeInfo(names.get(one.array, one.array), one.mount_point, one.mount_options)
            for one in services.volumes
        ),
        mode=failover.mode.value,
        state=state,
        owner=owner,
        epoch=ownership.epoch if ownership else 0,
        cause=failover.cause.value,
        former_owner=failover.former_owner,
        target=failover.target,
        problem=failover.problem,
        failures=tuple(ServiceFailure(one.node, one.detail) for one in failover.failures),
        address=services.address,
        interface=services.interface,
        units=services.units,
        candidates=config.nodes,
        preferred=config.preferred,
        reboots=config.reboots,
        layers=tuple(LayerInfo(one.kind.value, one.name) for one in services.layers),
        mapped=tuple(MappedInfo(x.name, x.mount_point, x.mount_options) for x in services.mapped),
        step=failover.step,
        has_fault=failover.has_fault,
        failed_move=failover.failed_move,
        earlier_failures=failover.earlier_failures,
        failed_starts=remembered.failed_starts(failover),
        partitions=tuple(
            PartitionInfo(names.get(x.array, x.array), x.partition, x.mount_point, x.mount_options)
            for x in services.array_parts
        ),
        binds=tuple(BindInfo(x.source, x.mount_point, x.mount_options) for x in services.binds),
        more_addresses=services.more_addresses,
        is_changing=failover.former_services is not None,
        failed_change=failover.failed_change,
        guests=guest_infos(failover, name_of),
        migration=phase,
        peer=peer,
        libvirt=services.runs_guests,
        holders=tuple(holders),
        stopping_holders=tuple(x for x, stage in holders.items() if stage == Stage.STOPPING),
        source=source,
        moves_cold=move.is_cold if move else failover.moves_cold,
        next_owner=next_owner,
        together=(obstacle(services) or "") if services.runs_guests else "",
    )


def waits(view: NodeView, array: ArrayId | None) -> Iterator[WaitInfo]:
    """Yield the entries in which `--why` explains what holds up the failover of `array`.

    Without an array, yield those of all failovers, and one for each drained node, since no services
    can move to it.
    """
    drained = tuple(filter(view.cluster.voter_named, view.cluster.drained))
    for info in filter(None, (info_of(view, array),) if array else infos(view)):
        if wait := wait_of(info, drained):
            yield wait
        yield from guest_waits(info)
    for node in () if array else drained:
        undrain = mdcadm("--undrain", node)
        text, ends = "it is drained, so no services move to it", Hint("you run ", undrain)
        yield WaitInfo(node, text, 0, WaitCause.MAINTENANCE.value, (), ends)


def wait_of(
    info: FailoverInfo, drained: tuple[str, ...], subject: str = "its failover"
) -> WaitInfo | None:
    text, resume = f"{subject} is {state_text(info)}", mdcadm("--failover-resume", info.name)
    runs_normally = (info.state, info.mode) == (Stage.RUNNING, Mode.AUTOMATIC)
    ends: str
    if info.mode == Mode.FAILED:
        failures = dict.fromkeys(f"on {one.node}: {one.detail}" for one in info.failures)
        text = f"{subject} has given up after {failure_count(info)} failures: "
        text += "; ".join(failures)
        cause, ends = WaitCause.FAILOVER, Hint("you fix that, and run ", resume)
    elif info.migration and runs_normally and not (info.has_fault or info.problem):
        cause, text = WaitCause.MOVING, f"{subject} is {summary(info)}"
        ends = "the migration has ended"
    elif info.problem:
        cause = WaitCause.MOVING if runs_normally and not info.has_fault else WaitCause.FAILOVER
        text, ends = f"{text}: {info.problem}", _end_of_problem(info, drained)
    elif is_outage(info):
        cause, text, ends = WaitCause.FAILOVER, f"{subject} is {summary(info)}", _next_step(info)
    elif info.mode == Mode.SUSPENDED or info.state == "stopped":
        cause, ends = WaitCause.MAINTENANCE, Hint("you run ", resume)
    elif runs_normally:
        return None
    else:
        cause, text, ends = WaitCause.MOVING, f"{subject} is {summary(info)}", _next_step(info)
    return WaitInfo(info.name, text, 0, cause.value, (), ends)


def _next_step(info: FailoverInfo) -> str:
    resume = mdcadm("--failover-resume", info.name)
    if info.stopping_holders[1:]:
        return f"{listed(info.stopping_holders)} have finished, or are fenced"
    if info.owner:
        return f"{info.owner} has finished, or is fenced"
    if info.mode == Mode.SUSPENDED:
        return Hint("you run ", resume)
    if info.failures:
        return Hint("the writer's next try succeeds, or you fix that and run ", resume)
    return "a candidate has activated its arrays"


def _end_of_problem(info: FailoverInfo, drained: tuple[str, ...]) -> str:
    if info.stopping_holders:
        reboot = "reboot that host, which shuts down all that still runs there"
        return f"you end whatever still uses it on {listed(info.stopping_holders)}, or {reboot}"
    if info.mode == Mode.SUSPENDED:
        return Hint("you run ", mdcadm("--failover-resume", info.name))
    if info.has_fault and info.holders[1:]:  # The problem names its host.
        return "that is fixed"
    if info.has_fault and info.state == Stage.STARTING:  # A start that merely waits moves nothing.
        return f"that is fixed on {info.owner}"
    if info.has_fault:
        return f"that is fixed on {info.owner}, or another candidate can serve it"
    hosts = hosts_of(info)
    leaving = [x for x in hosts if x in drained or x not in (info.candidates or hosts)]
    if info.owner and not leaving:
        return "that is fixed"
    if info.owner and info.failed_move:
        return Hint("you fix that, and run ", mdcadm("--failover-resume", info.name))
    who = " or ".join(node for node in info.candidates if node not in (*leaving, *drained))
    taken = f"{who or 'a candidate'} can take it"
    if usable := [node for node in drained if node in (info.candidates or drained)]:
        node = usable[0]  # The services would start there at once, unless it is their owner.
        when = "you cancel the drain" if node in hosts else f"you have finished work on {node}"
        return Hint(taken, f", or {when} and run ", mdcadm("--undrain", node))
    return f"{taken}; the writer keeps trying"


def failover_differences(
    before: ClusterState, after: ClusterState, names: ArrayNames
) -> Iterator[tuple[Failover, str]]:
    """Yield each failover that was set up or removed, or whose settings or reported status have
    changed, with a description of the change."""
    old, new = ({failover.key: failover for failover in one.failovers} for one in (before, after))
    for key, failover in (old | new).items():
        if key not in new:
            yield failover, "removed"
        elif failover != old.get(key):
            was = describe(old[key], before, names) if key in old else None
            if text := "; ".join(_differences(was, describe(failover, after, names))):
                yield failover, text


def _whereabouts(info: FailoverInfo) -> object:
    return (
        info.state,
        info.epoch,
        info.target,
        info.next_owner,
        tuple(one.name for one in info.guests if one.is_moving),
        info.peer,
        bool(info.peer and info.failed_move),
    )


def _progress(was: FailoverInfo, now: FailoverInfo) -> Iterator[str]:
    if _whereabouts(was) != _whereabouts(now):
        yield summary(now)
    elif now.failed_move not in ("", was.failed_move) and not now.problem:
        yield f"a move has failed: {now.failed_move}"
    elif now.step not in ("", was.step):
        yield now.step


def _differences(was: FailoverInfo | None, now: FailoverInfo) -> Iterator[str]:
    if was is None:
        yield "set up"
    else:
        if was.mode != now.mode:
            yield f"mode: {was.mode} -> {now.mode}"
        yield from _progress(was, now)
        if now.problem not in ("", was.problem):
            yield now.problem
        if now.failed_change not in ("", was.failed_change):
            yield f"the change was undone: {now.failed_change}"
        elif was.is_changing and not now.is_changing and now.state == Stage.RUNNING:
            yield "the change is complete"
        if was.failures and not now.failures:
            yield "earlier failures no longer count"
        if was.failed_move and not now.failed_move and was.state == now.state:
            yield "the failed move no longer counts"
        yield from remembered.start_differences(was.failed_starts, now.failed_starts)
        yield from guest_differences(was, now)
    old = settings_of(was) if was else {}
    for label, text in settings_of(now).items():
        if text != old.get(label, ""):
            yield f"{label.lower()}: {text or 'none'}"
