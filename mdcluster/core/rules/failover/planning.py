"""Chooses a failover's next move: first its guests, host by host, and then the owner's role.

A guest that cannot move holds back only itself. An *anchored* guest has a volume that only the
owner can have. So it moves only with that role, and keeps the role in place while it runs.
"""

from collections.abc import Mapping
from dataclasses import replace

from mdcluster.core.model.failover import Cause, Failover, Mode, Stage
from mdcluster.core.model.ids import NodeId
from mdcluster.core.model.places import GuestPlace, Move
from mdcluster.core.rules.failover import guests, moves, places, room
from mdcluster.core.rules.failover.lifecycle import clipped, is_candidate
from mdcluster.core.rules.failover.observations import Scene, has_confirmed


def hosts_for(failover: Failover, scene: Scene, first: str = "") -> room.Hosts:
    """Return the nodes that can get guests now.

    A holder that is leaving must finish that first, unless it merely cannot deactivate an array.
    """
    holdings = places.holdings_by_node(failover)
    live = {one.ownership.owner for one in holdings.values() if places.is_live(one.ownership)}
    able = {one for one in live if not _lacks_libvirt(failover, one.node, scene)} | {
        one.ownership.owner
        for one in failover.holdings
        if (one.ownership.stage, one.cause) == (Stage.RELEASING, Cause.COMMAND)
        if scene.holder(one.ownership.owner.node).problem
    }
    usable = [x for x, node in scene.ready.items() if node in able or node.node not in holdings]
    holders = [name for name in usable if scene.ready[name] in live]
    return room.Hosts({x: scene.free_mib[x] for x in usable}, holders, first, scene.doubted)


def _lacks_libvirt(failover: Failover, node: NodeId, scene: Scene) -> bool:
    """Such a holder neither starts a guest nor fails, so the guest would wait there."""
    notes, status = guests.guest_notes(failover), scene.holder(node).status
    own = (notes[name] for name in places.guests_on(failover, node) if name in notes)
    return status.is_unwatched if status else any(one.is_unwatched for one in own)


def with_next_move(failover: Failover, scene: Scene) -> Failover:
    """Return the failover with a move begun, or with the reason why a wish cannot come true."""
    assert failover.ownership is not None
    is_ready = places.is_live(failover.ownership) and not scene.awaits_reports
    if failover.move or failover.mode is not Mode.AUTOMATIC or not is_ready:
        return failover
    failover = _with_wishes_renewed(failover, scene)
    holdings = places.holdings_by_node(failover)
    for source in reversed(holdings):
        ownership = holdings[source].ownership
        if places.is_live(ownership) and ownership.join_epochs:
            failover = _with_guests_move(failover, source, scene)
        if failover.move:
            return failover
    if any(places.has_wish(one) and not _is_bound(one) for one in failover.places or ()):
        return failover
    failover = _with_owners_move(failover, scene)
    return failover if failover.move else _with_blocked_drain(failover, scene)


def _is_bound(place: GuestPlace) -> bool:
    return place.is_anchored and place.node is None


def _running(failover: Failover) -> set[str]:
    notes, named = guests.guest_notes(failover), places.places_by_name(failover).items()
    return {one.uuid for name, one in named if name not in notes or notes[name].is_live}


def _has_started(failover: Failover, node: NodeId, scene: Scene) -> bool:
    """The record counts a guest as running as soon as it is placed, so it cannot tell this."""
    status = scene.holder(node).status
    is_up = places.holdings_by_node(failover)[node].ownership.stage is Stage.RUNNING
    return is_up and (status is None or has_confirmed(failover, status))


def _with_wishes_renewed(failover: Failover, scene: Scene) -> Failover:
    """Drop the wishes that have come true, and add one for each guest that cannot start where it
    is, but could elsewhere."""
    assert failover.ownership is not None
    owner, running = scene.name_of(failover.ownership.owner.node), _running(failover)
    hosts, notes = hosts_for(failover, scene), guests.guest_notes(failover)
    named = places.places_by_name(failover)
    unstarted = {named[name].uuid for name, one in notes.items() if one.has_failed_to_start}

    def renewed(place: GuestPlace) -> GuestPlace:
        if (node := places.node_of(failover, place)) is None:
            return place
        if place.target == (name := scene.name_of(node)):
            return replace(places.without_wish(place), home=place.home and name)
        if moves.wish_of(failover, place, scene):
            return place
        if place.uuid in running:
            return replace(place, tried=()) if _has_started(failover, node, scene) else place
        if place.is_anchored:
            may_return = name != owner and owner in hosts.free_mib and owner not in place.tried
            return replace(place, target=owner) if may_return else place
        is_cramped = place.uuid in unstarted and scene.free_mib.get(name, 0) < 0
        has_room = is_cramped and room.assign(failover, [place], hosts, must_fit=True)
        return replace(place, is_leaving=True) if has_room else place

    failover = places.with_places(failover, renewed)
    return replace(failover, next_owner="") if failover.next_owner == owner else failover


def _with_guests_move(failover: Failover, source: NodeId, scene: Scene) -> Failover:
    wishes = {
        place: wish
        for place in failover.places or ()
        if places.node_of(failover, place) == source and not _is_bound(place)
        if (wish := moves.wish_of(failover, place, scene))
    }
    if not wishes:
        return failover
    chosen = _destinations(failover, source, wishes, scene)
    batches = {x.uuid: (chosen[x.uuid], y.is_cold) for x, y in wishes.items() if x.uuid in chosen}
    if batches:
        name, is_cold = first = next(iter(batches.values()))
        move = Move(source, scene.ready[name].node, is_cold=is_cold)
        uuids = [uuid for uuid, one in batches.items() if one == first]
        return moves.begun(failover, move, scene.ready[name], uuids)
    # A host that shuts down must not wait for others that do the same.
    is_named = any(wish.target for wish in wishes.values())
    if _may_get_better(failover, scene if is_named else replace(scene, awaits_agents=False)):
        return failover
    refused = {
        x.uuid: _why_not(failover, y.target, scene) for x, y in wishes.items() if places.has_wish(x)
    }
    failover = moves.given_up(failover, next(iter(refused.values()))) if refused else failover
    return places.with_places(
        failover, lambda x: places.without_wish(x) if x.uuid in refused else x
    )


def _destinations(
    failover: Failover, source: NodeId, wishes: Mapping[GuestPlace, moves.Wish], scene: Scene
) -> dict[str, str]:
    """Return a node with enough memory for each guest that has one, by the guest's UUID."""
    hosts = hosts_for(failover, scene)
    free = {x: mib for x, mib in hosts.free_mib.items() if x != scene.name_of(source)}
    for target in dict.fromkeys(wish.target for wish in wishes.values()):
        usable = {name: mib for name, mib in free.items() if target in ("", name)}
        bound = [place for place, wish in wishes.items() if wish.target == target]
        choice = hosts._replace(free_mib=usable, first=scene.best_of(usable) if usable else "")
        if chosen := room.assign(failover, bound, choice, must_fit=True):
            return chosen
    return {}


def _may_get_better(failover: Failover, scene: Scene) -> bool:
    """Return whether a node is about to get ready, as a leaving holder is."""
    leaving = (x.ownership.owner for x in failover.holdings if not places.is_live(x.ownership))
    return scene.awaits_agents or any(
        node in scene.ready.values() and not scene.holder(node.node).is_stuck for node in leaving
    )


def _why_not(failover: Failover, target: str, scene: Scene) -> str:
    usable = hosts_for(failover, scene).free_mib
    if target:
        return f"{target} lacks the memory" if target in usable else f"{target} is not ready"
    return "no other candidate is ready and has the memory"


def _with_owners_move(failover: Failover, scene: Scene) -> Failover:
    assert failover.ownership is not None
    source, wanted = failover.ownership.owner.node, moves.owners_wish(failover, scene)
    owner, running = scene.name_of(source), _running(failover)
    bound = {x: one for x, one in places.places_by_name(failover).items() if _is_bound(one)}
    if wanted in (None, owner):
        return moves.without_owners_wish(failover)
    for name, place in bound.items():
        wish = moves.wish_of(failover, place, scene)
        if place.uuid in running and not (wish and wish.is_cold):
            why = (
                f"{name} cannot leave {owner} while it runs, since it has a snapshot or thin volume"
            )
            return moves.without_owners_wish(moves.given_up(failover, why))
    needs, hosts = room.needs_mib(failover), hosts_for(failover, scene)
    need_mib = sum(needs[one.uuid] for one in bound.values())
    able = [
        name
        for name, mib in hosts.free_mib.items()
        if name != owner and wanted in ("", name) and (not need_mib or need_mib <= mib)
    ]
    if able:
        target = scene.ready[scene.best_of([x for x in able if x in hosts.holders] or able)]
        # A guest that counts as off may just have started, and only a cold move may shut it down.
        asked = (moves.wish_of(failover, one, scene) for one in bound.values())
        is_cold = not bound or any(wish and wish.is_cold for wish in asked)
        move = Move(source, target.node, is_cold=is_cold, takes_ownership=True)
        return moves.begun(failover, move, target, [one.uuid for one in bound.values()])
    if not wanted or _may_get_better(failover, scene):
        return failover
    return moves.without_owners_wish(moves.given_up(failover, _why_not(failover, wanted, scene)))


def _with_blocked_drain(failover: Failover, scene: Scene) -> Failover:
    """Return a failover that has no move to make, with why it stays on a drained node."""
    if _may_get_better(failover, scene):
        return failover
    for node, one in places.holdings_by_node(failover).items():
        name = scene.name_of(node)
        is_needed = node == places.owner_node(failover) or places.guests_on(failover, node)
        is_drained = not is_candidate(scene.cluster, failover, name)
        if is_needed and is_drained and places.is_live(one.ownership):
            cause = failover.failed_move or _why_not(failover, "", scene)
            why = clipped(f"it cannot leave {name}: {cause}")
            return replace(failover, problem=failover.problem or why, step="")
    return replace(failover, moves_cold=False)
