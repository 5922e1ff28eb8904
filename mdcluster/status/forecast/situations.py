"""The `Situation` that a node sees, and the situations that commands would bring about."""

from collections.abc import Collection, Mapping
from dataclasses import replace

from mdcluster.core.config import NodeConfig
from mdcluster.core.events import NodeSpec
from mdcluster.core.model import changes
from mdcluster.core.model import failover as model
from mdcluster.core.model.array import ArrayState, Member, MemberState
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.ids import ArrayId, DeviceId, Incarnation
from mdcluster.core.rules.arrays import apply_change
from mdcluster.core.rules.cluster.witness_votes import target_votes
from mdcluster.core.rules.failover import places
from mdcluster.core.rules.failover.lifecycle import change_failover
from mdcluster.core.rules.forecast.facts import NodeFacts, Situation
from mdcluster.core.timing import Timing
from mdcluster.core.view import NodeView
from mdcluster.status import views


def situation_of(
    view: NodeView, config: NodeConfig, timing: Timing, facts: Mapping[str, NodeFacts]
) -> Situation | None:
    """Build the input for the forecast of failures from this node's view, and from `facts`, which
    has the results of each voter's self-checks by name.

    Return None if there is no writer, since the view may then be out of date.
    """
    writer = view.me.node if view.role == views.WRITER_ROLE else view.writer
    names = {voter.node: voter.name for voter in view.cluster.voters if voter.node}
    if writer not in names:
        return None
    alive = views.connected_nodes(view) - view.suspects | {writer}
    return Situation(
        cluster=view.cluster,
        arrays={state.uuid: state for state in views.array_states(view)},
        specs=config.node_specs,
        timing=timing,
        writer=names[writer],
        alive=frozenset(name for node, name in names.items() if node in alive),
        facts=facts,
        path_retry_ms=config.path_retry_ms,
        degraded_wait_ms=config.degraded_wait_ms,
        arrays_outlive_daemon=config.arrays_outlive_daemon,
    )


def owner_of(situation: Situation, failover: model.Failover) -> str | None:
    voter = situation.cluster.voter(failover.ownership.owner.node) if failover.ownership else None
    return voter.name if voter else None


def with_change(situation: Situation, change: changes.Change, *, force: bool = False) -> Situation:
    """Return the forecast's input as it would be after `change`. It stays the same if the writer
    would refuse the change, or if the forecast does not model that kind of change.

    `force` applies a change to an array as if the command had `--force`.
    """
    if isinstance(change, changes.TransferWriter):
        voter = situation.cluster.voter(change.target)
        is_alive = voter and voter.name in situation.alive
        return replace(situation, writer=voter.name) if voter and is_alive else situation
    if isinstance(change, changes.FailoverChange):
        return _with_failover_change(situation, change)
    if isinstance(change, changes.ArrayChange) and change.array in situation.arrays:
        return _with_array_change(situation, change, force)
    return situation


def _with_failover_change(situation: Situation, change: changes.FailoverChange) -> Situation:
    cluster = change_failover(situation.cluster, change, situation.arrays)
    if not isinstance(cluster, ClusterState):
        return situation
    ended = (x for x in cluster.failovers if x.mode in (model.Mode.STOPPED, model.Mode.REMOVED))
    stopped = {array for failover in ended for array in failover.arrays if failover.ownership}
    arrays = {uuid: state for uuid, state in situation.arrays.items() if uuid not in stopped}
    return replace(situation, cluster=cluster, arrays=arrays)


def _with_array_change(situation: Situation, change: changes.ArrayChange, force: bool) -> Situation:
    cluster, before = situation.cluster, situation.arrays[change.array]
    joining: list[Incarnation] = []
    if isinstance(change, changes.StartArray):
        nodes = {x.node for x in cluster.voters if x.node and x.name in situation.alive}
        nodes -= {one.node for one in before.running}
        joining = [Incarnation(node, "") for node in sorted(nodes) if change.node in (None, node)]
    after = apply_change(before, change, others=(), prepared=(*joining,), force=force)
    if not isinstance(after, ArrayState):
        return situation
    # If the change begins a sync, that sync is ignored, because it will end by itself.
    after = after if before.sync else replace(after, sync=None)
    return replace(situation, arrays={**situation.arrays, after.uuid: after})


def with_only(situation: Situation, arrays: Collection[ArrayId]) -> Situation:
    """Leave out all arrays but these and those of the failovers."""
    kept = {
        *arrays,
        *(array for failover in situation.cluster.failovers for array in failover.arrays),
    }
    return replace(situation, arrays={x: one for x, one in situation.arrays.items() if x in kept})


def with_owner(situation: Situation, failover: model.Failover, name: str) -> Situation:
    """Return the situation once that voter has taken the place of the failover's owner. The other
    holders keep their guests, unless the failover has a target."""
    cluster, voter = situation.cluster, situation.cluster.voter_named(name)
    assert voter and voter.node
    owner = Incarnation(voter.node, "")
    ownership = model.Ownership(owner, (1,) * len(failover.arrays), model.Stage.RUNNING)
    failovers = {one.key: one for one in cluster.failovers}
    kept = {
        one.ownership.owner.node: one
        for one in failover.holdings
        if not failover.target and one.ownership.owner.node != owner.node
    }
    after = replace(failover, ownership=ownership, holdings=(*kept.values(),))
    after = places.with_places(
        replace(after, target="", migration=None, move=None),
        lambda x: replace(
            places.without_wish(x), node=x.node if x.node in kept else None, is_moving=False
        ),
    )
    failovers[failover.key] = after
    running = owner, *(one.ownership.owner for one in kept.values())
    moved = {x: replace(situation.arrays[x], running=running) for x in failover.arrays}
    cluster = replace(cluster, failovers=tuple(failovers.values()))
    return replace(situation, cluster=cluster, arrays={**situation.arrays, **moved})


def with_nodes(situation: Situation, specs: tuple[NodeSpec, ...]) -> Situation:
    """Return the situation after clusterips has been changed to list the nodes in `specs`.

    Voters that are no longer listed are removed. All voters stay if the writer is not listed, or if
    `specs` has a new voter, which may be an old one under a new name.
    """
    cluster, listed = situation.cluster, {one.name for one in specs if not one.spectator}
    if not listed < {voter.name for voter in cluster.voters} or situation.writer not in listed:
        return replace(situation, specs=specs)
    voters, witness = tuple(x for x in cluster.voters if x.name in listed), cluster.witness
    if witness:
        witness = replace(witness, votes=target_votes(len(voters), witness.last_man_standing))
    cluster = replace(cluster, voters=voters, witness=witness)
    arrays = {
        uuid: replace(state, running=tuple(x for x in state.running if cluster.voter(x.node)))
        for uuid, state in situation.arrays.items()
    }
    alive = situation.alive & listed
    return replace(situation, cluster=cluster, arrays=arrays, specs=specs, alive=alive)


def with_examples(situation: Situation) -> Situation:
    """Replace the arrays by two imaginary ones: a shared mirror, and a mirror with a failover.
    Their copies are at the first two sites of clusterips, as a third usually only breaks ties."""
    sites = [*dict.fromkeys(spec.site for spec in situation.specs if spec.site)][:2]
    hosts = (spec.name for spec in situation.specs if spec.site in sites and not spec.spectator)
    owner = next((name for name in hosts if name in situation.alive), situation.writer)
    voters = (voter for voter in situation.cluster.voters if voter.name in situation.alive)
    everyone = tuple(Incarnation(voter.node, "") for voter in voters if voter.node)
    shared = _mirror("a shared mirror", sites, everyone)
    moving = replace(_mirror("a failover", sites, ()), exclusive=True)
    failover = model.Failover(model.FailoverConfig(model.Services((model.Volume(moving.uuid),))))
    arrays = {shared.uuid: shared, moving.uuid: moving}
    cluster = replace(situation.cluster, failovers=())
    return with_owner(replace(situation, cluster=cluster, arrays=arrays), failover, owner)


def _mirror(name: str, sites: list[str], running: tuple[Incarnation, ...]) -> ArrayState:
    members = tuple(
        Member(DeviceId(f"{role} of {name}"), role, role, MemberState.IN_SYNC, 0, 0, site=site)
        for role, site in enumerate((sites or [""]) * 2)
        if role < 2
    )
    return ArrayState(
        uuid=ArrayId(name),
        name=name,
        level=1,
        layout=0,
        chunk_sectors=0,
        raid_disks=len(members),
        size_sectors=0,
        bitmap_chunk_sectors=0,
        members=members,
        resync_sectors=None,
        sync=None,
        last_sync_serial=0,
        slots=(),
        running=running,
        active=True,
        created_s=0,
        updated_s=0,
        next_dev_number=len(members),
    )
