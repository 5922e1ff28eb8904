"""Changes of failovers, the commands that a failover forbids, and the choice of its owner."""

from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Final, assert_never

from mdcluster.core.model import changes
from mdcluster.core.model import failover as model
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.cures import NODE, Hint, mdcadm, run_first
from mdcluster.core.model.failover import (
    Cause,
    Failover,
    FailoverConfig,
    Mode,
    Ownership,
    Services,
    Stage,
)
from mdcluster.core.model.ids import ArrayId, Incarnation, NodeId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.exclusive import not_exclusive_refusal
from mdcluster.core.rules.failover import nesting, places, wishes
from mdcluster.core.rules.failover.guests import has_guests, keeping_pool, renumbered, with_origin
from mdcluster.core.timing import Timing

Arrays = Mapping[ArrayId, ArrayState]
_ELLIPSIS: Final = " ..."


def failover_of(cluster: ClusterState, array: str) -> Failover | None:
    return next((failover for failover in cluster.failovers if array in failover.arrays), None)


def holder_of(cluster: ClusterState, array: str) -> Failover | None:
    """Return the failover that has the array, or that is still dropping it in a change, or None."""
    return next((failover for failover in cluster.failovers if array in failover.held_arrays), None)


def join_epoch_of(state: ArrayState | None, node: Incarnation) -> int:
    """Return the number that identifies the node's present activation of the array.

    Return 0 if the array is not active on that node, or is active only for a sync.
    """
    if state is None or state.sync_only or node not in state.running:
        return 0
    slot = state.slot_of(node)
    return slot.join_epoch if slot else 0


def has_all_arrays(ownership: Ownership, states: Iterable[ArrayState | None]) -> bool:
    return tuple(join_epoch_of(one, ownership.owner) for one in states) == ownership.join_epochs


def is_readonly(failover: Failover, array: ArrayId) -> bool:
    return any(failover.arrays[at] == array for at in failover.readonly)


def takeover_delay_ms(timing: Timing) -> int:
    """Return how long after a node's last lease request its services have certainly paused."""
    return max(timing.fence_delay_ms, timing.io_lease_ms + 2 * timing.grace_ms)


def service_lease_extra_ms(timing: Timing, restart_window_ms: int) -> int:
    """Return by how much the service lease outlasts the I/O lease.

    The extra time lets the services run on through an election, or through the daemon's restart.
    """
    span_ms = max(takeover_delay_ms(timing), timing.min_true_ms(restart_window_ms))
    return timing.shorten_for_drift(span_ms - timing.io_lease_ms - 2 * timing.grace_ms)


def clipped(detail: str) -> str:
    """Shorten a text to the size that the cluster stores, if possible at the end of a word."""
    data = detail.encode(errors="replace")
    if len(data) <= model.DETAIL_BYTES_MAX:
        return data.decode()
    start = data[: model.DETAIL_BYTES_MAX - len(_ELLIPSIS)].decode(errors="ignore")
    words = start.rpartition(" ")[0]
    return (words if len(words) > len(start) // 2 else start) + _ELLIPSIS


# --- the choice of the owner -----------------------------------------------------------------


def is_candidate(cluster: ClusterState, failover: Failover, node: str) -> bool:
    is_listed = not failover.config.nodes or node in failover.config.nodes
    return is_listed and node not in cluster.drained and cluster.voter_named(node) is not None


def best_node(
    failover: Failover,
    nodes: Mapping[str, Incarnation],
    states: Sequence[ArrayState],
    sites: Mapping[str, str],
    unfit: Container[str] = (),
    doubted: Container[str] = (),
) -> str:
    """Return the name of the best owner for the failover among `nodes`, which must not be empty.

    The target of a move comes first. Clients cannot reach the `unfit` nodes, so those come last.
    The `doubted` nodes are expected to fail but may well work, so they get their turn once the
    others have failed. `sites` has each node's site, and `states` the failover's arrays. Among
    equals, a node wins if its site has an in-sync member of each array.
    """
    preferred = failover.config.preferred
    target = failover.origin if failover.failed_move else failover.target
    stopped_on = (
        failover.former_owner if failover.cause is Cause.COMMAND and not failover.origin else ""
    )

    def rank(name: str) -> tuple[int | str, ...]:
        site = sites.get(name, "")
        return (
            name != target,
            name in unfit,
            sum(failure.node == name for failure in failover.failures),
            name != failover.origin,
            name in doubted,
            not join_epoch_of(states[0], nodes[name]),
            preferred.index(name) if name in preferred else len(preferred),
            name != stopped_on,
            not all(any(member.site == site for member in state.in_sync) for state in states),
            site != sites.get(failover.former_owner, ""),
            name,
        )

    return min(nodes, key=rank)


# --- changes ---------------------------------------------------------------------------------


def change_failover(
    cluster: ClusterState, change: changes.FailoverChange, arrays: Arrays
) -> ClusterState | Refusal:
    match change:
        case changes.AdvanceFailover(before, after):
            is_stale = before not in cluster.failovers
            if is_stale or nesting.takes_occupied_node(cluster, before, after):
                return cluster
            return _with_failover(cluster, after)
        case changes.SetDrained(node, on):
            if on and cluster.voter_named(node) is None:
                return unknown_node(cluster, node)
            kept = (x for x in cluster.drained if x != node and cluster.voter_named(x))
            failovers = tuple(
                _after_drain(cluster, failover, change) for failover in cluster.failovers
            )
            return replace(
                cluster, drained=(*kept, node) if on else tuple(kept), failovers=failovers
            )
        case changes.Evacuate(node):
            name_of = partial(_node_name, cluster)
            failovers = tuple(
                wishes.evacuated(one, node, name_of) if one.mode is Mode.AUTOMATIC else one
                for one in cluster.failovers
            )
            return replace(cluster, failovers=failovers)
        case changes.MoveGuests() | changes.MoveFailover(owner_only=True):
            result = _partial_move(cluster, change, arrays)
        case changes.SetFailover(config, importer=importer):
            result = _configure(cluster, config, arrays)
            if isinstance(result, Failover):
                result = with_origin(result, importer)
                if importer and result.importer and not result.ownership:
                    result = replace(result, target=importer)
        case changes.SetFailoverMode() | changes.MoveFailover():
            result = _command(cluster, change, arrays)
        case _:
            assert_never(change)
    return result if isinstance(result, Refusal) else _with_failover(cluster, result)


def _node_name(cluster: ClusterState, node: NodeId) -> str:
    voter = cluster.voter(node)
    return voter.name if voter else ""


def _owner_name(cluster: ClusterState, failover: Failover) -> str:
    return _node_name(cluster, failover.ownership.owner.node) if failover.ownership else ""


def _after_drain(cluster: ClusterState, failover: Failover, change: changes.SetDrained) -> Failover:
    if change.node not in (_node_name(cluster, node) for node in places.holder_nodes(failover)):
        return failover
    failover = _free_to_leave(failover) if change.on else replace(failover, failed_move="")
    return _moving_cold(failover, cold=change.on and change.cold)


def _moving_cold(failover: Failover, *, cold: bool) -> Failover:
    return replace(failover, moves_cold=cold and failover.config.services.runs_guests)


def _free_to_leave(failover: Failover) -> Failover:
    """Return the failover without its failures, its failed move and any request for a cold move, so
    that a command can try a move again.

    A node with a listed failure counts as tried, so the failover would otherwise go straight back
    to its owner.
    """
    return replace(without_failures(wishes.untried(failover)), failed_move="", moves_cold=False)


def without_failures(failover: Failover) -> Failover:
    return replace(failover, failures=(), earlier_failures=0)


def _with_failover(cluster: ClusterState, failover: Failover) -> ClusterState:
    failovers = {one.key: one for one in (*cluster.failovers, failover)}
    if failover.mode is Mode.REMOVED and failover.ownership is None:
        del failovers[failover.key]
    return replace(cluster, failovers=tuple(failovers.values()))


def _name_of(array: ArrayId, arrays: Arrays) -> str:
    return arrays[array].name if array in arrays else array


def unknown_node(cluster: ClusterState, node: str) -> Refusal:
    voters = ", ".join(voter.name for voter in cluster.voters)
    return Refusal(Code.NOT_FOUND, f"{node} is not a voter", f"choose from {voters}")


def _command(
    cluster: ClusterState, change: changes.SetFailoverMode | changes.MoveFailover, arrays: Arrays
) -> Failover | Refusal:
    failover, name = failover_of(cluster, change.group), _name_of(change.group, arrays)
    if failover is None:
        return _no_failover(name)
    failover = wishes.cancelled(failover)
    failover = replace(failover, target="", problem="", has_fault=False, failed_move="")
    failover = _moving_cold(failover, cold=isinstance(change, changes.MoveFailover) and change.cold)
    if isinstance(change, changes.SetFailoverMode):
        return _in_mode(failover, change.mode)
    if refusal := _target_refusal(cluster, failover, change.node, arrays):
        return refusal
    failover = wishes.all_to(failover, change.node, cold=change.cold)
    return replace(_in_mode(failover, Mode.AUTOMATIC), target=change.node)


def _no_failover(name: str) -> Refusal:
    return Refusal(Code.NOT_FOUND, f"{name} has no failover", "set it up with --failover")


def _target_refusal(
    cluster: ClusterState, failover: Failover, node: str, arrays: Arrays
) -> Refusal | None:
    name = _name_of(failover.key, arrays)
    if cluster.voter_named(node) is None:
        return unknown_node(cluster, node)
    if node in cluster.drained and node in (failover.config.nodes or cluster.drained):
        return Refusal(Code.CONFLICT, f"{node} is drained", run_first("--undrain", node))
    if not is_candidate(cluster, failover, node):
        return Refusal(Code.CONFLICT, f"{name} may run only on {', '.join(failover.config.nodes)}")
    if nested := nesting.occupied_nodes(cluster, failover).get(node):
        return nesting_refusal(nested, [node], arrays)
    if failover.mode is Mode.SUSPENDED:
        hint = run_first("--failover-resume", name)
        return Refusal(Code.CONFLICT, f"the failover of {name} is suspended", hint)
    return None


def _partial_move(
    cluster: ClusterState, change: changes.MoveGuests | changes.MoveFailover, arrays: Arrays
) -> Failover | Refusal:
    """Move some guests, or only the owner's role. From then on, each guest has a home."""
    failover, name = failover_of(cluster, change.group), _name_of(change.group, arrays)
    if failover is None:
        return _no_failover(name)
    if refusal := _target_refusal(cluster, failover, change.node, arrays):
        return refusal
    whole = Hint("to move it as a whole, run ", mdcadm("--failover-move", name, change.node))
    if failover.places is None:
        cause = "has no guests in its guest area yet" if has_guests(failover) else "runs no guests"
        return Refusal(Code.CONFLICT, f"{name} {cause}", whole)
    if why := places.obstacle(failover.config.services):
        return Refusal(Code.CONFLICT, f"the guests of {name} stay together, because {why}", whole)
    if failover.mode is not Mode.AUTOMATIC:
        return Refusal(Code.CONFLICT, f"{name} is stopped", run_first("--failover-resume", name))
    if failover.target or not (failover.ownership and places.is_live(failover.ownership)):
        return Refusal(Code.BUSY, f"{name} is moving as a whole", "try again afterwards")
    failover = wishes.with_homes(failover, partial(_node_name, cluster))
    if isinstance(change, changes.MoveFailover):
        return replace(failover, next_owner=change.node, failed_move="")
    if unknown := [one for one in change.guests if one not in places.places_by_name(failover)]:
        return Refusal(Code.NOT_FOUND, f"{name} has no guest {unknown[0]}", "see mdcadm --cluster")
    return wishes.some_to(failover, change.guests, change.node, cold=change.cold)


def _in_mode(failover: Failover, mode: Mode) -> Failover:
    if mode is Mode.AUTOMATIC:
        return replace(without_failures(failover), mode=mode)
    if mode is Mode.SUSPENDED:
        return replace(failover, mode=mode)
    return replace(failover, mode=mode, origin="", readonly=())


def settings_refusal(
    cluster: ClusterState, config: FailoverConfig, arrays: Arrays
) -> Refusal | None:
    """Return why the failover cannot have the settings `config`, or None.

    This does not check that the owner of a running failover has the arrays that `config` adds.
    """
    if refusal := _config_refusal(cluster, config):
        return refusal
    new = Failover(config)
    others = [failover for failover in cluster.failovers if failover.key != new.key]
    if len(others) >= model.FAILOVERS_MAX:
        return Refusal(Code.LIMIT, f"a cluster can have at most {model.FAILOVERS_MAX} failovers")
    old = failover_of(cluster, new.key)
    for array in new.arrays:
        is_held = old is not None and places.is_spread(old) and array in old.arrays
        if not is_held and (refusal := unfit_array_refusal(array, arrays.get(array))):
            return refusal
    for other in others:
        if refusal := _overlap_refusal(config.services, other, arrays):
            return refusal
    if refusal := _new_clash_refusal(cluster, old, config, arrays):
        return refusal
    if old and old.ownership and old.config.services != config.services:
        return _live_change_refusal(cluster, old, config.services, _name_of(new.key, arrays))
    return None


def _new_clash_refusal(
    cluster: ClusterState, old: Failover | None, config: FailoverConfig, arrays: Arrays
) -> Refusal | None:
    """Refuse settings that let nested mounts meet on a further node.

    A clash that is stored already is no reason, since its cure can take several commands.
    """
    known = nesting.clashes(cluster, old) if old else []
    new = replace(old, config=config) if old else Failover(config)
    if not (added := [one for one in nesting.clashes(cluster, new) if one not in known]):
        return None
    nodes = [one.node for one in added if one.nesting == added[0].nesting]
    return nesting_refusal(added[0].nesting, nodes, arrays)


def nesting_refusal(nested: nesting.Nesting, nodes: Sequence[str], arrays: Arrays) -> Refusal:
    cause = (
        f"{nested.point} and {nested.other_point}, which the failover of "
        f"{_name_of(nested.other, arrays)} mounts, are nested, so one could hide the other on "
        f"{', '.join(nodes)}"
    )
    cure = "give the two failovers separate --candidates, or make them one with --with-array"
    return Refusal(Code.CONFLICT, cause, cure)


def _configure(cluster: ClusterState, config: FailoverConfig, arrays: Arrays) -> Failover | Refusal:
    if refusal := settings_refusal(cluster, config, arrays):
        return refusal
    if (old := failover_of(cluster, config.services.arrays[0])) is None:
        return Failover(config)
    new = Failover(config := replace(config, services=keeping_pool(old, config.services)))
    owner, name = _owner_name(cluster, old), _name_of(new.key, arrays)
    holders = (_node_name(cluster, node) for node in places.holder_nodes(old))
    failover = replace(_reconfigured(old, new, holders), failed_change="")
    if not old.ownership or old.config.services == config.services:
        return failover
    if changed := revised(failover, arrays):
        return replace(changed, former_services=old.config.services)
    cause = f"an array can join {name} only while it is active on {owner}, where {name} runs"
    return Refusal(Code.CONFLICT, cause, f"activate it on {owner}, and repeat the command")


def _live_change_refusal(
    cluster: ClusterState, failover: Failover, services: Services, name: str
) -> Refusal | None:
    """Return why this failover, which has an owner, cannot change to `services` at present, or
    None if it can. `name` is the failover's name for the message."""
    assert failover.ownership is not None
    stop_first = run_first("--failover-stop", name)
    is_wanted = failover.mode in (Mode.AUTOMATIC, Mode.SUSPENDED)
    if failover.ownership.stage is not Stage.RUNNING or not is_wanted:
        cause = f"the services of {name} cannot change while they are starting or stopping"
        hint = "wait for that" if has_guests(failover) else Hint("wait for that, or ", stop_first)
        return Refusal(Code.CONFLICT, cause, hint)
    if failover.move:
        return Refusal(Code.BUSY, f"{name} is being migrated", "try again afterwards")
    old = failover.config.services
    is_only_order = replace(services, guests=old.guests, libvirt=old.libvirt) == old
    if places.is_spread(failover) and not is_only_order:
        cause = f"only the order of the guests can change while several hosts have those of {name}"
        return Refusal(Code.CONFLICT, cause, run_first("--failover-move", name, NODE))
    if failover.former_services:
        return Refusal(Code.BUSY, f"{name} is still being changed", "try again afterwards")
    if sum(1 for one in cluster.failovers if one.former_services) >= model.CHANGES_MAX:
        cause = f"{model.CHANGES_MAX} other failovers are being changed"
        return Refusal(Code.BUSY, cause, "try again afterwards")
    return None


def revised(failover: Failover, arrays: Arrays) -> Failover | None:
    """Return the failover with a new revision, which makes its holders change to the recorded
    services.

    Return None if the owner lacks one of the failover's arrays, or has activated the first one
    anew. That array's activation identifies the present run of the services.
    """
    ownership = failover.ownership
    assert ownership is not None
    epochs = tuple(join_epoch_of(arrays.get(array), ownership.owner) for array in failover.arrays)
    if not all(epochs) or epochs[0] != ownership.join_epochs[0]:
        return None
    failover = replace(failover, ownership=replace(ownership, join_epochs=epochs))
    for one in places.holdings_by_node(failover).values():
        run = replace(one.ownership, revision=one.ownership.revision + 1)
        failover = places.with_holding(failover, replace(one, ownership=run))
    return failover


def with_config(failover: Failover, config: FailoverConfig) -> Failover:
    """Return the failover with `config` as its settings.

    The records of read-only arrays and of guests' states are renumbered for the new lists. They
    lose the arrays and guests that `config` drops.
    """
    arrays = config.services.arrays
    readonly = tuple(at for at, array in enumerate(arrays) if is_readonly(failover, array))
    failover = renumbered(failover, replace(failover, config=config, readonly=readonly))
    return failover if places.can_spread(failover) else wishes.cancelled(failover)


def _reconfigured(old: Failover, new: Failover, holders: Iterable[str]) -> Failover:
    mode = Mode.AUTOMATIC if old.mode is Mode.REMOVED else old.mode
    failed_move = old.failed_move if old.config.nodes == new.config.nodes else ""
    failover = replace(with_config(old, new.config), mode=mode, failed_move=failed_move)
    is_excluded = new.config.nodes and any(one not in new.config.nodes for one in holders)
    # A command that changes only other settings does not ask for another move.
    asks_to_move = old.config.nodes != new.config.nodes or old.config == new.config
    return _free_to_leave(failover) if is_excluded and asks_to_move else failover


def _overlap_refusal(services: Services, other: Failover, arrays: Arrays) -> Refusal | None:
    name = _name_of(other.key, arrays)
    wanted = _resources(services, arrays)
    for theirs in filter(None, (other.config.services, other.former_services)):
        if shared := [one for one in _resources(theirs, arrays) if one in wanted]:
            return Refusal(Code.CONFLICT, f"{shared[0]} belongs to the failover of {name}")
    return None


def unfit_array_refusal(array: ArrayId, state: ArrayState | None) -> Refusal | None:
    if state is None or state.released:
        return Refusal(Code.NOT_FOUND, f"there is no array with UUID {array} in this cluster")
    if not state.exclusive:
        return not_exclusive_refusal(state.name)
    if len(state.running) > 1:
        return Refusal(Code.BUSY, f"{state.name} is being migrated", "try again afterwards")
    return None


def _exceeds_size(config: FailoverConfig) -> bool:
    services = config.services
    words = [volume.mount_point + volume.mount_options for volume in services.volumes]
    words += [f"{one.name} {one.mount_point} {one.mount_options}" for one in services.mapped]
    words += [f"{x.array} {x.mount_point} {x.mount_options}" for x in services.array_parts]
    words += [f"{one.source} {one.mount_point} {one.mount_options}" for one in services.binds]
    words += [*map(str, services.layers), services.address, *services.more_addresses]
    words += [services.interface, *services.units]
    words += [*config.nodes, *config.preferred]
    return len(" ".join(words).encode()) > model.CONFIG_BYTES_MAX


def _config_refusal(cluster: ClusterState, config: FailoverConfig) -> Refusal | None:
    services, nodes = config.services, (*config.nodes, *config.preferred)
    if not 0 < len(services.volumes) <= model.FAILOVER_ARRAYS_MAX:
        return Refusal(Code.LIMIT, f"a failover has 1 to {model.FAILOVER_ARRAYS_MAX} arrays")
    if any(one.array not in services.arrays for one in services.array_parts):
        return Refusal(Code.INVALID, "a mount lies on an array that the failover does not have")
    if len(services.guests) > model.GUESTS_MAX:
        cause = f"a failover has at most {model.GUESTS_MAX} guests"
        return Refusal(Code.LIMIT, cause, "divide them between two failovers")
    if _exceeds_size(config):
        cause = f"the paths and names of a failover exceed {model.CONFIG_BYTES_MAX} bytes"
        return Refusal(Code.LIMIT, cause, "name fewer units or nodes")
    if len("".join(services.guests).encode()) > model.GUEST_ORDER_BYTES_MAX:
        cause = f"the names of the guests exceed {model.GUEST_ORDER_BYTES_MAX} bytes"
        return Refusal(Code.LIMIT, cause, "name only the guests that must start first")
    resources = _resources(services, {})
    if twice := [one for one in resources if resources.count(one) > 1]:
        return Refusal(Code.INVALID, f"{twice[0]} is named twice")
    if unknown := [node for node in nodes if cluster.voter_named(node) is None]:
        return unknown_node(cluster, unknown[0])
    if config.nodes and (outside := [x for x in config.preferred if x not in config.nodes]):
        return Refusal(Code.INVALID, f"{outside[0]} is preferred, but is not among the candidates")
    return None


def _resources(services: Services, arrays: Arrays) -> list[str]:
    """Return a label for each array, layer, mount point, unit, guest and address of the services.

    No two failovers may share one of these, since any two failovers may meet on one host.
    """
    return [
        *(f"the array {_name_of(volume.array, arrays)}" for volume in services.volumes),
        *(f"the {layer}" for layer in services.layers),
        *(f"the mount point {point}" for point in services.mount_points),
        *(f"the unit {unit}" for unit in services.units),
        *(f"the guest {guest}" for guest in services.guests),
        *(f"the address {address.partition('/')[0]}" for address in services.addresses),
    ]


def command_refusal(
    cluster: ClusterState, state: ArrayState, change: changes.Change
) -> Refusal | None:
    """Return why an administrator may not make this change to an array of a failover, or None
    if the change is allowed or the array is in no failover.

    A change is refused if it would interfere with the failover, as a start, stop or release can.
    """
    if (failover := holder_of(cluster, state.uuid)) is None:
        return None
    cause = f"{state.name} is managed by its failover"
    is_managed = failover.ownership is not None or failover.mode is Mode.AUTOMATIC
    has_live_guests = has_guests(failover) and failover.ownership is not None
    consequence = "; that shuts down its guests" if has_live_guests else ""
    match change:
        case changes.StartArray(sync_only=True):
            return None
        case changes.StopArray(node=str()) if state.sync_only:
            return None
        case changes.StartArray() if failover.ownership is not None:
            move = mdcadm("--failover-move", state.name, NODE)
            return Refusal(Code.CONFLICT, cause, Hint("to move it with its services, run ", move))
        case (
            changes.SetExclusive(on=False)
            | changes.StartArray(migrate=True)
            | changes.StartArray(spread=True)
            | changes.ReleaseArray()
            | changes.RenameArray()
            | changes.ForgetArray()
        ):
            hint = Hint(run_first("--failover-remove", state.name), consequence)
            return Refusal(Code.CONFLICT, cause, hint)
        case changes.SetReadonly(on=False) if not state.active and is_readonly(
            failover, state.uuid
        ):
            cure = mdcadm("--failover-stop", state.name).then("--failover-resume", state.name)
            return Refusal(Code.CONFLICT, cause, Hint("to start it writable, run ", cure))
        case changes.StartArray() | changes.StopArray() | changes.AdoptArray() if is_managed:
            stop = mdcadm("--failover-stop", state.name)
            hint = Hint("to stop its services, run ", stop, consequence)
            return Refusal(Code.CONFLICT, cause, hint)
    return None
