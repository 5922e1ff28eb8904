"""The record of a failover's guests: their states, and the digest of their definitions.

Only the owner sees the guests, so the writer copies both from the owner's status. The next owner
learns from the record which guests stay off, and from which definitions the others start.
"""

from collections.abc import Mapping
from dataclasses import replace

from mdcluster.core.model.failover import Failover, GuestNote, GuestState, ServiceStatus


def guest_states(failover: Failover) -> dict[str, GuestState]:
    """Return the recorded state of each guest that is not running."""
    return {failover.config.services.guests[note.index]: note.state for note in failover.guests}


def guests_off(failover: Failover) -> tuple[str, ...]:
    return tuple(name for name, state in guest_states(failover).items() if state is GuestState.OFF)


def with_guest_states(failover: Failover, states: Mapping[str, GuestState]) -> Failover:
    """Return the failover with `states` as the record of its guests.

    A guest that `states` lacks counts as running. A name that the failover does not list is
    ignored.
    """
    notes = tuple(
        GuestNote(index, states[name])
        for index, name in enumerate(failover.config.services.guests)
        if states.get(name, GuestState.RUNNING) is not GuestState.RUNNING
    )
    return replace(failover, guests=notes)


def has_guests(failover: Failover) -> bool:
    """Return whether the failover has guests. Those that a change drops count until the change has
    ended, because it may be undone."""
    return any(one.guests for one in (failover.config.services, failover.former_services) if one)


def with_definitions(failover: Failover, digest: str) -> Failover:
    """Return the failover with `digest` as the digest of its guests' definitions.

    An empty `digest` keeps the old one. A failover without guests records none.
    """
    return replace(
        failover, definitions=(digest or failover.definitions) if has_guests(failover) else ""
    )


def is_current(failover: Failover, status: ServiceStatus) -> bool:
    """Return whether the owner's status refers to the latest revision of the failover's services.

    An older status would bring back definitions that lack a new guest.
    """
    return failover.ownership is not None and status.revision == failover.ownership.revision


def with_reported_guests(failover: Failover, status: ServiceStatus) -> Failover:
    """Return the failover with the guests' states, and the digest of their definitions, as its
    owner reports them in `status`.

    A guest that the status does not list keeps its recorded state.
    """
    states = guest_states(failover) | {one.name: one.state for one in status.guests}
    return with_definitions(with_guest_states(failover, states), status.definitions)


def without_guest_failures(failover: Failover) -> Failover:
    """Return the failover with its guests' crashes, I/O errors and failed starts forgotten, since
    the next owner tries each guest afresh. A guest that was shut down stays recorded as off."""
    return with_guest_states(failover, dict.fromkeys(guests_off(failover), GuestState.OFF))
