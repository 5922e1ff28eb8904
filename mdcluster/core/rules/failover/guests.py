"""The record of a failover's guests: their names and states.

Only the owner sees the guests, so the writer copies both from the owner's status. The next owner
takes the guests from the guest area, and learns from the record which of them stay off.
"""

from collections.abc import Mapping
from dataclasses import replace

from mdcluster.core.model.failover import Failover, GuestNote, GuestState, ServiceStatus


def guest_names(failover: Failover) -> tuple[str, ...]:
    return failover.config.services.guests if failover.pool is None else failover.pool


def guest_states(failover: Failover) -> dict[str, GuestState]:
    """Return the recorded state of each guest that is not running."""
    return {guest_names(failover)[note.index]: note.state for note in failover.guests}


def guests_off(failover: Failover) -> tuple[str, ...]:
    return tuple(name for name, state in guest_states(failover).items() if state is GuestState.OFF)


def with_guest_states(failover: Failover, states: Mapping[str, GuestState]) -> Failover:
    """Return the failover with `states` as the record of its guests.

    A guest that `states` lacks counts as running. A name that is not one of its guests is
    ignored.
    """
    notes = tuple(
        GuestNote(index, states[name])
        for index, name in enumerate(guest_names(failover))
        if states.get(name, GuestState.RUNNING) is not GuestState.RUNNING
    )
    return replace(failover, guests=notes)


def has_guests(failover: Failover) -> bool:
    """Return whether the failover runs guests, or did so before a change that may be undone."""
    return any(x.runs_guests for x in (failover.config.services, failover.former_services) if x)


def with_origin(failover: Failover, definitions: str, importer: str = "") -> Failover:
    """Return the failover with the place of its guests' definitions before they are in the guest
    area: the set with the digest `definitions`, or the libvirt of the node `importer`.

    An empty value keeps the old one. Both are forgotten once the guest area has the guests.
    """
    if not has_guests(failover):
        return replace(failover, definitions="", importer="", pool=None, guests=())
    if failover.pool is not None:
        return replace(failover, definitions="", importer="")
    definitions, importer = definitions or failover.definitions, importer or failover.importer
    return replace(failover, definitions=definitions, importer=importer)


def is_current(failover: Failover, status: ServiceStatus) -> bool:
    """Return whether the owner's status refers to the latest revision of the failover's services.

    An older status would lack a new guest.
    """
    return failover.ownership is not None and status.revision == failover.ownership.revision


def with_reported_guests(failover: Failover, status: ServiceStatus) -> Failover:
    """Return the failover with its guests and their states, as its owner reports them in `status`.

    A guest that the status does not list keeps its recorded state.
    """
    states = guest_states(failover) | {one.name: one.state for one in status.guests}
    if status.pool is not None:
        failover = replace(failover, pool=status.pool)
    return with_origin(with_guest_states(failover, states), status.definitions)


def without_guest_failures(failover: Failover) -> Failover:
    """Return the failover with its guests' crashes, I/O errors and failed starts forgotten, since
    the next owner tries each guest afresh. A guest that was shut down stays recorded as off."""
    return with_guest_states(failover, dict.fromkeys(guests_off(failover), GuestState.OFF))
