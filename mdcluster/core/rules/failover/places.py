"""Reads who holds a failover and where its guests are, and derives each holder's order.

A *holder* is a node that has the failover's arrays. The owner is one, and the others are in
`Failover.holdings`. A failover with several holders is *spread*.
"""

from collections.abc import Callable, Iterable
from dataclasses import replace

from mdcluster.core.model.failover import Duty, Failover, Holding, Ownership, Services, Stage
from mdcluster.core.model.ids import NodeId
from mdcluster.core.model.places import TRIED_MAX, GuestPlace, MovePhase, Share

NameOf = Callable[[NodeId], str]


def obstacle(services: Services) -> str | None:
    """Return why these services cannot be on two hosts at once, or None."""
    if services.mounts:
        return f"{services.mount_points[0]} cannot be mounted on two hosts"
    if services.address:
        return f"two hosts cannot have the address {services.address}"
    return f"{services.units[0]} cannot run on two hosts" if services.units else None


def can_spread(failover: Failover) -> bool:
    return failover.places is not None and not obstacle(failover.config.services)


def is_spread(failover: Failover) -> bool:
    """Return whether any guest may be somewhere else than on the owner."""
    return bool(failover.holdings) or any(one.is_stranded for one in failover.places or ())


# --- holders ---------------------------------------------------------------------------------


def holdings_by_node(failover: Failover) -> dict[NodeId, Holding]:
    """The owner comes first."""
    owner = (Holding(failover.ownership, failover.cause),) if failover.ownership else ()
    return {one.ownership.owner.node: one for one in (*owner, *failover.holdings)}


def holder_nodes(failover: Failover) -> tuple[NodeId, ...]:
    peer = (failover.migration.peer.node,) if failover.migration else ()
    return (*holdings_by_node(failover), *peer)


def owner_node(failover: Failover) -> NodeId | None:
    return failover.ownership.owner.node if failover.ownership else None


def is_live(ownership: Ownership) -> bool:
    """Return whether the holder runs its services or is about to, and has not been told to stop."""
    return ownership.stage in (Stage.STARTING, Stage.RUNNING)


def as_seen_by(failover: Failover, node: NodeId) -> Failover:
    """Return the failover with `node` as its owner if that node is another of its holders, so that
    all holders can follow an owner's rules. Until that node has all arrays, there is no owner.

    The result's places are meaningless.
    """
    if (migration := failover.migration) and migration.peer.node == node:
        return replace(failover, ownership=migration.holding, cause=migration.cause)
    for one in failover.holdings:
        if one.ownership.owner.node == node:
            ownership = one.ownership if one.ownership.join_epochs else None
            return replace(failover, ownership=ownership, cause=one.cause)
    return failover


def with_holding(failover: Failover, holding: Holding) -> Failover:
    """Return the failover with the record of one holder, which may be the owner, replaced."""
    node = holding.ownership.owner.node
    if node == owner_node(failover):
        return replace(failover, ownership=holding.ownership, cause=holding.cause)
    others = {one.ownership.owner.node: one for one in (*failover.holdings, holding)}
    return replace(failover, holdings=tuple(others.values()))


def with_owner(failover: Failover, node: NodeId) -> Failover:
    """Return the failover with another of its holders as the owner. No guest changes its host."""
    former, holdings = owner_node(failover), holdings_by_node(failover)
    after = replace(
        failover, ownership=holdings.pop(node).ownership, holdings=(*holdings.values(),)
    )
    return with_places(after, lambda one: placed_on(after, one, one.node or former))


# --- guests ----------------------------------------------------------------------------------


def places_by_name(failover: Failover) -> dict[str, GuestPlace]:
    if failover.pool is None or failover.places is None:
        return {}
    return dict(zip(failover.pool, failover.places, strict=True))


def node_of(failover: Failover, place: GuestPlace) -> NodeId | None:
    """Return the guest's holder, or None if it has none. A moving guest counts to the source."""
    return None if place.is_stranded else place.node or owner_node(failover)


def guests_on(failover: Failover, node: NodeId) -> tuple[str, ...]:
    return tuple(x for x, one in places_by_name(failover).items() if node_of(failover, one) == node)


def has_wish(place: GuestPlace) -> bool:
    return bool(place.target) or place.is_leaving


def without_wish(place: GuestPlace) -> GuestPlace:
    return replace(place, target="", is_leaving=False, is_cold=False)


def with_tried(place: GuestPlace, node: str) -> GuestPlace:
    return replace(place, tried=tuple(dict.fromkeys((*place.tried, node)))[-TRIED_MAX:])


def placed_on(failover: Failover, place: GuestPlace, node: NodeId | None) -> GuestPlace:
    return replace(place, node=None if node == owner_node(failover) or place.is_stranded else node)


def with_places(failover: Failover, change: Callable[[GuestPlace], GuestPlace]) -> Failover:
    return replace(failover, places=failover.places and tuple(map(change, failover.places)))


def gathered(failover: Failover) -> Failover:
    """Return a failover that has no holder any more, with only the homes left of its places."""
    return with_places(
        replace(failover, next_owner=""),
        lambda x: GuestPlace(
            x.uuid, memory_mib=x.memory_mib, is_anchored=x.is_anchored, home=x.home
        ),
    )


# --- orders ----------------------------------------------------------------------------------


def duty_of(failover: Failover, node: NodeId) -> Duty:
    if not is_spread(failover):
        return Duty.ALONE
    if (move := failover.move) is None or move.phase is MovePhase.PREPARING:
        return Duty.SHARE
    if node == move.target and move.phase is not MovePhase.SETTLING:
        return Duty.RECEIVE
    if node == move.source and move.phase is MovePhase.SENDING:
        return Duty.SEND
    yields = move.takes_ownership and move.phase is MovePhase.SETTLING
    return Duty.YIELD if yields and node == move.source else Duty.SHARE


def share_of(failover: Failover, node: NodeId, name_of: NameOf) -> Share | None:
    if (owner := owner_node(failover)) is None or not is_spread(failover):
        return None
    move, guests = failover.move, failover.places or ()
    takes_part = move is not None and node in (move.source, move.target)
    placed = _uuids(x for x in guests if not x.is_moving and node_of(failover, x) == node)
    moving = _uuids(x for x in guests if x.is_moving and takes_part)
    return Share(
        name_of(owner),
        placed,
        moving,
        foreign=tuple(x for x in _uuids(guests) if x not in placed and x not in moving),
        is_owner=node == owner,
        may_change=node == owner and move is None,
        is_cold=move is not None and takes_part and move.is_cold,
    )


def _uuids(guests: Iterable[GuestPlace]) -> tuple[str, ...]:
    return tuple(one.uuid for one in guests)


def with_turn(before: Failover, after: Failover) -> Failover:
    """Return `after` in a new turn if any holder's duty or share differs from that in `before`."""

    def terms(failover: Failover) -> object:
        shares = [share_of(failover, node, str) for node in holdings_by_node(after)]
        return failover.move, shares

    return after if terms(before) == terms(after) else replace(after, turn=before.turn + 1)
