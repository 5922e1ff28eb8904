"""The record of a failover's guests: their names and states.

Only a holder sees its guests, so the writer copies both from the holders' statuses. The next holder
takes the guests from the guest area, and learns from the record which of them stay off.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from typing import Final

from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.failover import (
    GUESTS_MAX,
    Failover,
    Failure,
    GuestNote,
    GuestState,
    GuestStatus,
    Services,
    ServiceStatus,
)
from mdcluster.core.model.feature_table import Feature
from mdcluster.core.model.places import GuestFacts, GuestPlace
from mdcluster.core.rules.failover.places import places_by_name, with_places

DETAILED_NOTES_MAX: Final = 3
"""A failover keeps the causes of only this many guests' states, so that the cluster entry stays
small. The agent's log has the others."""


def guest_names(failover: Failover) -> tuple[str, ...]:
    return failover.config.services.guests if failover.pool is None else failover.pool


def guest_notes(failover: Failover) -> dict[str, GuestStatus]:
    """Return the record of each guest that does not simply run, by its name."""
    names = guest_names(failover)
    notes = (
        GuestStatus(names[x.index], x.state, x.detail, x.substate, x.crashes)
        for x in failover.guests
    )
    return {one.name: one for one in notes}


def guests_off(failover: Failover) -> tuple[str, ...]:
    return tuple(name for name, x in guest_notes(failover).items() if x.state is GuestState.OFF)


def with_guest_notes(failover: Failover, statuses: Iterable[GuestStatus]) -> Failover:
    """Return the failover with `statuses` as the record of its guests. Of two with the same name,
    the later one counts.

    A guest that `statuses` lacks counts as running. A name that is not one of its guests is
    ignored.
    """
    by_name, notes = {one.name: one for one in statuses}, list[GuestNote]()
    for index, name in enumerate(guest_names(failover)):
        one = by_name.get(name)
        if one and (one.state is not GuestState.RUNNING or one.substate or one.crashes):
            has_room = sum(bool(note.detail) for note in notes) < DETAILED_NOTES_MAX
            detail = one.detail if has_room else ""
            notes.append(GuestNote(index, one.state, one.substate, one.crashes, detail))
    return replace(failover, guests=tuple(notes))


def may_seal(cluster: ClusterState) -> bool:
    """Return whether every node that can connect opens sealed bundles. Below the floor, only this
    release connects."""
    return cluster.supports(Feature.SEALED_BUNDLES) or cluster.is_below_floor


def failed_guests(failover: Failover, start: Failure) -> tuple[str, ...]:
    """Return the guests that one of the failover's failed starts is about."""
    names = enumerate(guest_names(failover))
    return tuple(name for index, name in names if start.guest_bits >> index & 1)


def guests_failure(failover: Failover, node: str, names: Collection[str]) -> Failure | None:
    """Return the failed start of those of `names` that are the failover's guests, or None if there
    are none. Its detail has no cause."""
    listed = enumerate(guest_names(failover)[:GUESTS_MAX])
    if not (found := {index: name for index, name in listed if name in names}):
        return None
    subject = "a guest" if len(found) == 1 else f"{len(found)} guests"
    detail = f"{subject} did not start; see its log"
    return Failure(node, detail, sum(1 << index for index in found))


def renumbered(before: Failover, after: Failover) -> Failover:
    """Return `after`, whose list of guests may differ, with what `before` records of each guest
    that is still in that list."""
    if guest_names(before) == guest_names(after):
        return after
    starts = []
    for start in before.failed_starts:
        names = failed_guests(before, start)
        if kept := guests_failure(after, start.node, names):
            is_whole = kept.guest_bits.bit_count() == len(names)
            starts.append(replace(kept, detail=start.detail) if is_whole else kept)
        elif not names:
            starts.append(start)
    after = replace(after, failed_starts=tuple(starts))
    return with_guest_notes(after, guest_notes(before).values())


def has_guests(failover: Failover) -> bool:
    """Return whether the failover runs guests, or did so before a change that may be undone."""
    return any(x.runs_guests for x in (failover.config.services, failover.former_services) if x)


def keeping_pool(failover: Failover, services: Services) -> Services:
    """Return the failover's new `services`, changed so that they still run its guests.

    A command may have read the settings before another one gave the failover guests.
    """
    is_lost = failover.pool is not None and not services.runs_guests
    return (
        replace(services, libvirt=True) if is_lost or failover.config.services.libvirt else services
    )


def with_origin(failover: Failover, importer: str = "") -> Failover:
    """Return the failover with the node whose libvirt has its guests before the guest area does.

    An empty `importer` keeps the old one. It is forgotten once the guest area has the guests, and
    so are any `definitions`.
    """
    if not has_guests(failover):
        blank = replace(failover, definitions="", importer="", pool=None, places=None)
        return renumbered(failover, blank)
    if failover.pool is not None:
        return replace(failover, definitions="", importer="")
    return replace(failover, importer=importer or failover.importer)


def listed_in(failover: Failover, status: ServiceStatus) -> dict[str, GuestFacts] | None:
    """Return the pool in the owner's status, by name, or None if the status has none.

    A pool of an earlier turn does not count, since it may lack the guests of a former owner.
    """
    is_recent = failover.places is None or status.turn == failover.turn
    if status.pool is None or status.facts is None or not is_recent:
        return None
    listed = dict(zip(status.pool, status.facts, strict=False))
    return listed if len(listed) == len(status.pool) == len(status.facts) else None


def with_pool(failover: Failover, listed: Mapping[str, GuestFacts]) -> Failover:
    """Return the failover with these guests. A new one is the owner's, and a renamed one keeps its
    place and its state."""
    old = {one.uuid: (name, one) for name, one in places_by_name(failover).items()}
    notes, kept, places = guest_notes(failover), list[GuestStatus](), list[GuestPlace]()
    for name, facts in listed.items():
        former, place = old.get(facts.uuid, (name, GuestPlace(facts.uuid)))
        places.append(replace(place, memory_mib=facts.memory_mib))
        if former in notes:
            kept.append(replace(notes[former], name=name))
    after = renumbered(failover, replace(failover, pool=(*listed,), places=(*places,)))
    return with_guest_notes(after, kept)


def with_reported_guests(failover: Failover, status: ServiceStatus) -> Failover:
    """Return the failover with its guests and their states, as its owner reports them in `status`.

    A guest that the status does not list keeps its recorded state.
    """
    if (listed := listed_in(failover, status)) is not None:
        anchored = {one.uuid for one in listed.values() if one.is_anchored}
        failover = with_pool(failover, listed)
        failover = with_places(failover, lambda x: replace(x, is_anchored=x.uuid in anchored))
    elif status.pool is not None and failover.places is None:
        failover = renumbered(failover, replace(failover, pool=status.pool))
    failover = with_guest_notes(failover, (*guest_notes(failover).values(), *status.guests))
    return with_origin(failover)


def without_guest_failures(failover: Failover) -> Failover:
    """Return the failover without the notes of its guests' troubles, since the next owner tries
    each guest afresh. A guest that was shut down stays recorded as off."""
    off = (GuestStatus(name, GuestState.OFF) for name in guests_off(failover))
    return with_guest_notes(failover, off)
