"""Decides how the owner reacts to the condition that libvirt reports for a guest."""

from enum import Enum, auto
from typing import Final

from mdcluster.core.model.failover import GuestState, GuestStatus
from mdcluster.core.rules.failover.lifecycle import clipped
from mdcluster.failover.guests.virsh import GuestCondition
from mdcluster.failover.model.records import GuestProgress, Progress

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
    return tuple(
        GuestStatus(one.name, one.state, clipped(one.detail))
        for one in run.guests
        if one.detail or one.state is not GuestState.UNSTARTED
    )
