"""The record of a failover group's guests: their states, and the digest of their definitions.

Only the owner sees the guests, so the writer copies both from the owner's status. The next owner
learns from the record which guests stay off, and from which definitions the others start.
"""

from collections.abc import Mapping
from dataclasses import replace

from mdcluster.core.model.failover import Group, GuestNote, GuestState, ServiceStatus


def guest_states(group: Group) -> dict[str, GuestState]:
    """Return the recorded state of each guest that is not running."""
    return {group.config.services.guests[note.index]: note.state for note in group.guests}


def guests_off(group: Group) -> tuple[str, ...]:
    return tuple(name for name, state in guest_states(group).items() if state is GuestState.OFF)


def with_guest_states(group: Group, states: Mapping[str, GuestState]) -> Group:
    """Return the group with `states` as the record of its guests.

    A guest that `states` lacks counts as running. A name that the group does not list is ignored.
    """
    notes = tuple(
        GuestNote(index, states[name])
        for index, name in enumerate(group.config.services.guests)
        if states.get(name, GuestState.RUNNING) is not GuestState.RUNNING
    )
    return replace(group, guests=notes)


def has_guests(group: Group) -> bool:
    """Return whether the group has guests. Those that a change drops count until the change has
    ended, because it may be undone."""
    return any(one.guests for one in (group.config.services, group.former_services) if one)


def with_definitions(group: Group, digest: str) -> Group:
    """Return the group with `digest` as the digest of its guests' definitions.

    An empty `digest` keeps the old one. A group without guests records none.
    """
    return replace(group, definitions=(digest or group.definitions) if has_guests(group) else "")


def is_current(group: Group, status: ServiceStatus) -> bool:
    """Return whether the owner's status refers to the latest revision of the group's services.

    An older status would bring back definitions that lack a new guest.
    """
    return group.ownership is not None and status.revision == group.ownership.revision


def with_reported_guests(group: Group, status: ServiceStatus) -> Group:
    """Return the group with the guests' states, and the digest of their definitions, as its owner
    reports them in `status`.

    A guest that the status does not list keeps its recorded state.
    """
    states = guest_states(group) | {one.name: one.state for one in status.guests}
    return with_definitions(with_guest_states(group, states), status.definitions)


def without_guest_failures(group: Group) -> Group:
    """Return the group with its guests' crashes, I/O errors and failed starts forgotten, since the
    next owner tries each guest afresh. A guest that was shut down stays recorded as off."""
    return with_guest_states(group, dict.fromkeys(guests_off(group), GuestState.OFF))
