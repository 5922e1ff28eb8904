"""The writer's decisions for a spread failover: who holds it, and who gets a lost host's guests.

No guest ever executes on two hosts, and no two hosts change a volume group:

1. Each guest has one place, and only that holder starts it.
2. A guest gets another place only in a move (`moves.py`), or once its holder has *ended*. That is
   the rule of every takeover: it has reported its services down, or it is fenced and its service
   lease is over.
3. Only the owner changes the volume groups and adds guests. The role passes by the same two rules.

A holder's trouble stops only its own guests. Without other holders, the rules for a single owner
apply again (`core/writer/failover/reconciler.py`).
"""

from dataclasses import replace

from mdcluster.core.model.failover import (
    Cause,
    Failover,
    GuestState,
    GuestStatus,
    Holding,
    Mode,
    Ownership,
    ServiceState,
    Stage,
)
from mdcluster.core.model.ids import NodeId
from mdcluster.core.model.places import GuestPlace, MovePhase
from mdcluster.core.rules.failover import guests, moves, places, planning, room, wishes
from mdcluster.core.rules.failover import retries as policy
from mdcluster.core.rules.failover.lifecycle import Arrays, clipped, revised, with_config
from mdcluster.core.rules.failover.observations import Fate, Holder, Scene, with_reports
from mdcluster.core.rules.failover.remembered import without_failed_start


def next_step(before: Failover, scene: Scene) -> Failover:
    failover = with_reports(before, scene)
    for node in places.holdings_by_node(before):
        failover = _with_fate(failover, node, scene)
    failover = _with_heir(_with_stranded(moves.next_step(failover, scene), scene), scene)
    if failover.mode is Mode.AUTOMATIC and not scene.awaits_reports:
        failover = _with_new_places(failover, scene)
    if any(one.home for one in failover.places or ()):
        failover = wishes.with_homes(failover, scene.name_of)
    failover = _with_troubles(failover, scene)
    # The scene's free memory does not know of the places that this step has given.
    if places.with_turn(before, failover) == failover:
        failover = planning.with_next_move(failover, scene)
    return places.with_turn(before, _without_idle_holders(failover, scene))


def with_first_places(failover: Failover, scene: Scene) -> Failover:
    """Return a failover that has just got its owner, with a place for each guest. An owner that
    is no candidate is the last resort, so it keeps them all."""
    assert failover.ownership is not None
    if not (places.can_spread(failover) and failover.ownership.owner in scene.ready.values()):
        return failover
    stranded = places.with_places(failover, lambda one: replace(one, is_stranded=True))
    return places.with_turn(failover, _with_new_places(stranded, scene))


def without_migration(failover: Failover, name_of: places.NameOf) -> Failover:
    """Turn a stored `Migration` into a holder that leaves.

    The record does not say which guests have reached the peer. So once the peer has had the arrays,
    the owner stops too, and the failover starts afresh when both have ended.
    """
    migration = failover.migration
    assert migration is not None and failover.ownership is not None
    peer = migration.holding or Ownership(migration.peer, (), Stage.RELEASING)
    holdings, owner = (Holding(peer, migration.cause),), name_of(failover.ownership.owner.node)
    failover = replace(
        failover, migration=None, holdings=holdings, target="", turn=failover.turn + 1
    )
    if migration.holding is None:
        return failover
    for one in places.holdings_by_node(failover).values():
        if places.is_live(one.ownership):
            failover = places.with_holding(failover, _in_stage(one, Stage.STOPPING, Cause.COMMAND))
    return replace(failover, former_owner=owner)


def after_change(failover: Failover, scene: Scene, arrays: Arrays) -> Failover:
    """End a change of the guests' order once all holders have reported on it. If one of them has
    undone it, so do the others."""
    assert failover.former_services is not None
    error = ""
    for node, one in places.holdings_by_node(failover).items():
        if places.is_live(one.ownership) and one.ownership.revision:
            status = scene.holder(node).status
            if status is None or status.revision != one.ownership.revision:
                return failover
            error = error or status.change_error
    ended = replace(failover, former_services=None, failed_change=clipped(error))
    if not error:
        return ended
    undone = with_config(ended, replace(failover.config, services=failover.former_services))
    return revised(undone, arrays) or failover


def is_due_for_arrays(failover: Failover, node: NodeId) -> bool:
    """Return whether the node may start the arrays. A move's target waits until `PREPARING` ends,
    because the owner has then confirmed that it is no longer alone."""
    move = failover.move
    is_early = move is not None and move.target == node and move.phase is MovePhase.PREPARING
    return not is_early or bool(places.guests_on(failover, node))


# --- one holder ------------------------------------------------------------------------------


def _with_fate(failover: Failover, node: NodeId, scene: Scene) -> Failover:
    before, holder = places.holdings_by_node(failover)[node], scene.holder(node)
    name, is_owner = scene.name_of(node), node == places.owner_node(failover)
    if holder.fate is Fate.GONE and not (is_owner or _is_in_use(failover, node)):
        return replace(failover, holdings=tuple(x for x in failover.holdings if x != before))
    after = _next_holding(before, holder, failover.mode)
    failover = places.with_holding(failover, after)
    if after.ownership.stage is Stage.RUNNING and before.ownership.stage is Stage.STARTING:
        return replace(without_failed_start(failover, name), origin="")
    if is_owner and places.is_live(before.ownership) and not places.is_live(after.ownership):
        failover = replace(failover, former_owner=name)
        if holder.status and after.cause is Cause.SERVICE_FAILED:
            return policy.with_failure(failover, name, holder.status.detail or "it failed")
    return failover


def _next_holding(holding: Holding, holder: Holder, mode: Mode) -> Holding:
    ownership, is_live = holding.ownership, places.is_live(holding.ownership)
    is_wanted = mode in (Mode.AUTOMATIC, Mode.SUSPENDED)
    if ownership.stage is Stage.RELEASING:
        return holding
    if holder.fate is Fate.ENDED:
        return _in_stage(holding, Stage.RELEASING, holder.cause if is_live else holding.cause)
    if not ownership.join_epochs:
        if holder.problem or not is_wanted:
            cause = Cause.SERVICE_FAILED if is_wanted else Cause.COMMAND
            return _in_stage(holding, Stage.RELEASING, cause)
        return replace(holding, ownership=replace(ownership, join_epochs=holder.join_epochs))
    if holder.fate is Fate.CUT_OFF:
        return _in_stage(holding, Stage.STOPPING, Cause.STORAGE_LOST)
    if not is_live:
        return holding
    if holder.fate is Fate.LAPSING:
        return _in_stage(holding, Stage.STOPPING, holder.cause)
    if not is_wanted:
        return _in_stage(holding, Stage.STOPPING, Cause.COMMAND)
    if holder.has_failed and mode is Mode.AUTOMATIC:
        return _in_stage(holding, Stage.STOPPING, Cause.SERVICE_FAILED)
    stages = {ServiceState.UP: Stage.RUNNING, ServiceState.STARTING: Stage.STARTING}
    stage = stages.get(holder.status.state) if holder.status else None
    return _in_stage(holding, stage or ownership.stage, holding.cause)


def _in_stage(holding: Holding, stage: Stage, cause: Cause) -> Holding:
    return Holding(replace(holding.ownership, stage=stage), cause)


def _is_in_use(failover: Failover, node: NodeId) -> bool:
    is_moving = failover.move is not None and node in (failover.move.source, failover.move.target)
    return is_moving or bool(places.guests_on(failover, node))


def _takes_holders(failover: Failover, scene: Scene) -> bool:
    """If the owner has ended without an heir, the failover starts afresh once all holders are gone.

    The guests must not wait for one that cannot leave, so a new holder then becomes the heir.
    """
    assert failover.ownership is not None
    leaving = (x.ownership for x in failover.holdings if not places.is_live(x.ownership))
    return failover.ownership.stage is not Stage.RELEASING or any(
        scene.holder(one.owner.node).is_stuck for one in leaving
    )


def _without_idle_holders(failover: Failover, scene: Scene) -> Failover:
    """Dismiss each holder that has no guest, and each new one that no owner is left to serve."""
    takes_holders = _takes_holders(failover, scene)
    for one in failover.holdings:
        node, has_arrays = one.ownership.owner.node, bool(one.ownership.join_epochs)
        is_back = bool(one.ownership.restarts)  # It has never given the arrays up.
        is_needed = _is_in_use(failover, node) and (takes_holders or has_arrays or is_back)
        if places.is_live(one.ownership) and not is_needed:
            stage = Stage.STOPPING if has_arrays else Stage.RELEASING
            failover = places.with_holding(failover, _in_stage(one, stage, Cause.COMMAND))
    return failover


# --- after a holder's end --------------------------------------------------------------------


def _with_stranded(failover: Failover, scene: Scene) -> Failover:
    """Take the guests from each holder that has ended. The next one tries each of them afresh."""
    holdings = places.holdings_by_node(failover)
    lost = {
        name: holdings[node]
        for name, place in places.places_by_name(failover).items()
        if (node := places.node_of(failover, place))
        and holdings[node].ownership.stage is Stage.RELEASING
    }
    by_uuid = {places.places_by_name(failover)[name].uuid: one for name, one in lost.items()}

    def stranded(place: GuestPlace) -> GuestPlace:
        if (holding := by_uuid.get(place.uuid)) is None:
            return place
        name = scene.name_of(holding.ownership.owner.node)
        has_failed = holding.cause in (Cause.SERVICE_FAILED, Cause.STORAGE_LOST)
        place = places.with_tried(place, name) if has_failed else place
        return replace(place, node=None, is_stranded=True)

    off = guests.guests_off(failover)
    fresh = (GuestStatus(x, GuestState.OFF if x in off else GuestState.RUNNING) for x in lost)
    failover = guests.with_guest_notes(failover, (*guests.guest_notes(failover).values(), *fresh))
    return places.with_places(failover, stranded)


def _with_heir(failover: Failover, scene: Scene) -> Failover:
    """Give the role of an owner that has ended to the holder that suits its guests best."""
    assert failover.ownership is not None
    heirs = {
        scene.name_of(one.ownership.owner.node): one.ownership.owner.node
        for one in failover.holdings
        if places.is_live(one.ownership) and one.ownership.join_epochs
    }
    if failover.ownership.stage is not Stage.RELEASING or not heirs:
        return failover
    wanted = failover.next_owner or failover.target

    def rank(name: str) -> tuple[int | str, ...]:
        return name not in scene.ready, name != wanted, -scene.free_mib.get(name, 0), name

    return places.with_owner(failover, heirs[min(heirs, key=rank)])


def _with_new_places(failover: Failover, scene: Scene) -> Failover:
    """Give each stranded guest a holder. The owner takes those that nobody else can."""
    assert failover.ownership is not None
    stranded = [one for one in failover.places or () if one.is_stranded]
    if not (stranded and _takes_holders(failover, scene)):
        return failover
    owner = scene.name_of(failover.ownership.owner.node)
    hosts = planning.hosts_for(failover, scene, first=owner)
    needs = room.needs_mib(failover)
    if owner in hosts.free_mib:
        anchored_mib = sum(needs[one.uuid] for one in stranded if one.is_anchored)
        hosts = hosts._replace(
            free_mib={**hosts.free_mib, owner: hosts.free_mib[owner] - anchored_mib}
        )
    may_roam = places.can_spread(failover)
    chosen = room.assign(failover, (x for x in stranded if may_roam and not x.is_anchored), hosts)
    nodes: dict[str, NodeId] = {uuid: scene.ready[name].node for uuid, name in chosen.items()}
    for name in dict.fromkeys(chosen.values()):
        failover = moves.with_holder(failover, scene.ready[name])
    if failover.ownership and places.is_live(failover.ownership):
        nodes = dict.fromkeys((one.uuid for one in stranded), failover.ownership.owner.node) | nodes

    def placed(place: GuestPlace) -> GuestPlace:
        if place.uuid not in nodes:
            return place
        place = replace(place, is_stranded=False, is_leaving=False)
        return places.placed_on(failover, place, nodes[place.uuid])

    return places.with_places(failover, placed)


def _with_troubles(failover: Failover, scene: Scene) -> Failover:
    """Return the failover with the first of its holders' problems, or else of their long steps."""
    views = []
    blank = replace(failover, problem="", has_fault=False, step="")
    for node in places.holdings_by_node(failover):
        holder = scene.holder(node)
        view = policy.with_status(blank, holder.status) if holder.status else blank
        if view.problem:
            view = replace(view, problem=clipped(f"on {scene.name_of(node)}, {view.problem}"))
        if not view.problem and holder.problem:
            view = replace(view, problem=clipped(holder.problem), step="")
        elif not view.problem and holder.status and failover.move and node == failover.move.source:
            view = replace(view, step=clipped(holder.status.step))
        views.append(view)
    return max(views, key=lambda one: (one.has_fault, bool(one.problem), bool(one.step)))
