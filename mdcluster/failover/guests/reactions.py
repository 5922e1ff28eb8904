"""Decides how a holder reacts to the condition that libvirt reports for a guest."""

from enum import Enum, auto
from typing import Final

from mdcluster.core.model.failover import GuestState, GuestStatus, GuestSubstate
from mdcluster.core.model.places import GuestFacts
from mdcluster.core.rules.failover.lifecycle import clipped
from mdcluster.failover.guests.libvirt.virsh import GuestCondition
from mdcluster.failover.guests.notes import WITH_QEMU
from mdcluster.failover.model.records import Assignment, GuestProgress, Progress

RESTARTS_MAX: Final = 3
STABLE_MS: Final = 600_000
"""A guest that has run for this long has its crashes forgotten."""


class Reaction(Enum):
    NOTE_RUNNING = auto()
    NOTE_IO_ERROR = auto()
    NOTE_OFF = auto()
    START = auto()
    RESTART = auto()
    GIVE_UP = auto()
    LEAVE = auto()  # it stays as it is until somebody runs `virsh start`


def reaction_to(condition: GuestCondition | None, known: GuestProgress, now_ms: int) -> Reaction:
    """Return what the agent should do about a guest, given its condition and its saved state.

    `condition` is None if libvirt does not know the guest. libvirt's reason for a stop counts only
    if the guest has run since this host last started the failover. Otherwise, the reason is left
    over from an earlier stop of the whole failover.
    """
    if condition is GuestCondition.ACTIVE:
        return Reaction.NOTE_RUNNING
    if condition is GuestCondition.IO_ERROR:
        return Reaction.NOTE_IO_ERROR
    if known.state in (GuestState.OFF, GuestState.CRASHED):
        return Reaction.LEAVE
    if known.state is GuestState.UNSTARTED and condition is not GuestCondition.PANICKED:
        return Reaction.START
    if condition is GuestCondition.SHUT_DOWN:
        return Reaction.NOTE_OFF
    return Reaction.RESTART if recent_crashes(known, now_ms) < RESTARTS_MAX else Reaction.GIVE_UP


def recent_crashes(known: GuestProgress, now_ms: int) -> int:
    return known.crashes if now_ms - known.tried_ms < STABLE_MS else 0


def statuses_of(run: Progress) -> tuple[GuestStatus, ...]:
    """Return the states of the guests in the agent's record of a failover, for the report to the
    writer.

    Guests that wait for their start and have had no error are left out, since each report costs a
    change of the cluster's state.
    """
    found = {
        one.name: _status_of(one)
        for one in run.guests
        if one.detail or one.crashes or one.state is not GuestState.UNSTARTED
    }
    for name in run.duty.unresumed:
        found.setdefault(name, GuestStatus(name, GuestState.UNSTARTED, "", GuestSubstate.UNRESUMED))
    return tuple(found.values())


def facts_of(run: Progress, assignment: Assignment) -> tuple[GuestFacts, ...] | None:
    """Return the facts of each guest of the run's pool, or None unless all are known.

    A moving guest counts as live until the guest area has its last files, so that no other host
    starts it from older ones.
    """
    if run.pool != tuple(one.name for one in run.members if one.uuid):
        return None
    notes, found = {one.uuid: one for one in run.guests}, list[GuestFacts]()
    for name, uuid, memory_mib in run.members:
        known = notes.get(uuid, GuestProgress(name))
        is_live = known.state in WITH_QEMU or (known.is_resident and assignment.is_moving(uuid))
        found.append(GuestFacts(uuid, memory_mib, known.is_anchored, is_live))
    return (*found,)


def _status_of(guest: GuestProgress) -> GuestStatus:
    substate, cause = None, guest.detail
    if guest.state is GuestState.RUNNING and guest.substate:
        substate, cause = guest.substate, guest.substate_cause
    elif guest.crashes and (guest.state is GuestState.CRASHED or not guest.detail):
        substate = GuestSubstate.RESTARTING if guest.state is GuestState.UNSTARTED else None
        cause = guest.crash_cause
    return GuestStatus(guest.name, guest.state, clipped(cause), substate, guest.crashes)
