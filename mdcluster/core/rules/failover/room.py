"""The choice of hosts for guests, by their memory. The writer and the forecast both use it."""

from collections.abc import Collection, Iterable, Mapping
from typing import Final, NamedTuple

from mdcluster.core.model.failover import Failover
from mdcluster.core.model.places import TRIED_MAX, GuestPlace
from mdcluster.core.rules.failover import places
from mdcluster.core.rules.failover.guests import guests_off

_UNKNOWN_MIB: Final = 1 << 40
"""A host that has not reported its memory has room for any guest."""


class Hosts(NamedTuple):
    """The nodes that may get guests, by their names."""

    free_mib: Mapping[str, int]
    holders: Collection[str] = ()  # They have the failover's arrays already.
    first: str = ""  # Guests that stay together go there, as far as they fit.
    doubted: Collection[str] = ()


def needs_mib(failover: Failover) -> dict[str, int]:
    """Return the memory of each guest by its UUID. One that is off needs none."""
    off, guests = guests_off(failover), places.places_by_name(failover).items()
    return {one.uuid: 0 if name in off else one.memory_mib for name, one in guests}


def free_mib(
    failovers: Iterable[Failover], memory_mib: Mapping[str, int], name_of: places.NameOf
) -> dict[str, int]:
    """Return what the failovers' guests leave of each node's `memory_mib`, where 0 means unknown.

    A moving guest counts on both of its hosts.
    """
    free = {name: mib or _UNKNOWN_MIB for name, mib in memory_mib.items()}
    for failover in failovers:
        needs = needs_mib(failover)
        for place in failover.places or ():
            target = failover.move.target if failover.move and place.is_moving else None
            for name in map(name_of, filter(None, (places.node_of(failover, place), target))):
                if name in free:
                    free[name] -= needs[place.uuid]
    return free


def too_small(failover: Failover, free: Mapping[str, int]) -> list[str]:
    """Return the nodes that lack the memory for all of the failover's guests."""
    total_mib = sum(needs_mib(failover).values())
    return [name for name, mib in free.items() if total_mib and mib < total_mib]


def assign(
    failover: Failover, guests: Iterable[GuestPlace], hosts: Hosts, *, must_fit: bool = False
) -> dict[str, str]:
    """Return a node for each of these guests by its UUID, or leave the guest out if there is none.

    A guest goes home if it can, and else to the emptiest host. Guests without homes stay together.
    If no host has the memory, a guest still gets one, unless it `must_fit`. A node that has failed
    to take the guest is a last resort, and only if it is a holder anyway.
    """
    free, holders, chosen = {**hosts.free_mib}, {*hosts.holders}, dict[str, str]()
    needs, off = needs_mib(failover), guests_off(failover)
    off_uuids = {places.places_by_name(failover)[name].uuid for name in off}
    is_together = not any(one.home for one in failover.places or ())

    def fits(guest: GuestPlace, name: str) -> bool:
        return not needs[guest.uuid] or needs[guest.uuid] <= free[name]

    def rank(guest: GuestPlace, name: str) -> tuple[int | str, ...]:
        is_new = name not in holders
        return (
            name in guest.tried,
            not fits(guest, name),
            is_new and (guest.uuid in off_uuids or not fits(guest, name)),
            name in hosts.doubted and (is_new or not (is_together and name == hosts.first)),
            name != (guest.target or guest.home),
            is_together and name != hosts.first,
            is_together and is_new,
            -free[name],
            name,
        )

    def is_usable(guest: GuestPlace, name: str) -> bool:
        may_try = name not in guest.tried and len(guest.tried) < TRIED_MAX
        return (may_try and fits(guest, name)) if must_fit else (may_try or name in holders)

    for guest in sorted(guests, key=lambda one: one.uuid in off_uuids):
        if usable := [(rank(guest, name), name) for name in free if is_usable(guest, name)]:
            name = chosen[guest.uuid] = min(usable)[1]
            free[name] -= needs[guest.uuid]
            holders.add(name)
    return chosen
