"""What commands ask of single guests. `planning.py` turns these wishes into moves.

Every command lets a guest try again the nodes that have failed to take it.
"""

from collections.abc import Collection
from dataclasses import replace

from mdcluster.core.model.failover import Failover
from mdcluster.core.model.places import GuestPlace
from mdcluster.core.rules.failover import places
from mdcluster.core.rules.failover.places import NameOf


def with_homes(failover: Failover, name_of: NameOf) -> Failover:
    """Return the failover with its present host as the home of each guest that has none."""

    def settled(place: GuestPlace) -> GuestPlace:
        node = places.node_of(failover, place)
        return replace(place, home=name_of(node)) if node and not place.home else place

    return places.with_places(failover, settled)


def cancelled(failover: Failover) -> Failover:
    failover = replace(failover, next_owner="")
    return places.with_places(failover, lambda one: replace(places.without_wish(one), tried=()))


def untried(failover: Failover) -> Failover:
    return places.with_places(failover, lambda one: replace(one, tried=()))


def all_to(failover: Failover, node: str, *, cold: bool) -> Failover:
    """Return the failover with all its guests bound for `node`, where they then stay together."""
    failover = places.with_places(cancelled(failover), lambda one: replace(one, home=""))
    if not (failover.ownership and places.can_spread(failover)):
        return failover
    return places.with_places(failover, lambda one: replace(one, target=node, is_cold=cold))


def some_to(failover: Failover, guests: Collection[str], node: str, *, cold: bool) -> Failover:
    uuids = {places.places_by_name(failover)[name].uuid for name in guests}

    def bound(place: GuestPlace) -> GuestPlace:
        if place.uuid not in uuids:
            return place
        return replace(places.without_wish(place), target=node, is_cold=cold, tried=())

    return places.with_places(replace(failover, failed_move=""), bound)


def evacuated(failover: Failover, node: str, name_of: NameOf) -> Failover:
    """Return the failover with each guest on `node`, or on its way there, bound for another one."""
    if not (failover.ownership and places.can_spread(failover)):
        return failover
    move = failover.move

    def leaving(place: GuestPlace) -> GuestPlace:
        host = places.node_of(failover, place)
        if host and name_of(host) == node:
            return replace(places.without_wish(place), is_leaving=True, tried=())
        is_coming = move is not None and place.is_moving and name_of(move.target) == node
        if is_coming or place.target == node:
            return replace(place, target="", tried=(node,))
        return place

    return places.with_places(failover, leaving)
