"""The agent's saved record of each guest on this host."""

import logging
from typing import Any, Final, Protocol

from mdcluster.core.model.failover import Duty, GuestState
from mdcluster.failover.host.host import Host
from mdcluster.failover.model.records import Assignment, GuestProgress, Progress

log = logging.getLogger("mdcluster.daemon")

WITH_QEMU: Final = (GuestState.RUNNING, GuestState.IO_ERROR)


class GuestKeeper(Protocol):
    """The methods with which the failover agent saves its record of a failover and its guests, for
    the daemon to read and for a restarted agent to continue from. `Run` implements them."""

    progress: Progress

    def note_guests(self, guests: tuple[GuestProgress, ...], **changes: Any) -> None:
        """Set `progress.guests`, and these further fields. A failure to save them is retried."""

    def record(self, **changes: Any) -> None:
        """Set these fields of `progress`, the agent's record of the failover, and save it. Raise
        `PartError` if it cannot be saved."""


def assignment_of(host: Host, keeper: GuestKeeper) -> Assignment:
    """Return this host's share and duty, from the daemon's latest order for the failover.

    Without an order, the duty is `SHARE`: to keep the guests and start none. The orders are read
    anew each time, since a step can take minutes.
    """
    progress = keeper.progress
    orders = (one.assignment for one in host.mailbox.plan().jobs if one[:2] == progress.job[:2])
    return next(orders, Assignment(progress.duty.turn, Duty.SHARE))


def save_duty(keeper: GuestKeeper, **changes: Any) -> None:
    """Change the record of this host's duty. Raise `PartError` if it cannot be saved."""
    if (changed := keeper.progress.duty._replace(**changes)) != keeper.progress.duty:
        keeper.record(duty=changed)


def notes_of(keeper: GuestKeeper) -> dict[str, GuestProgress]:
    return {one.name: one for one in keeper.progress.guests}


def note(keeper: GuestKeeper, guest: str, **changes: Any) -> None:
    """Change the guest's record. It may have none, since a guest can be deleted at any moment."""
    notes = notes_of(keeper)
    if (before := notes.get(guest)) is None:
        return
    after = before._replace(**changes)
    if (after.state, after.detail) != (before.state, before.detail):
        log.info("guest %s: %s%s", guest, after.state, after.detail and f": {after.detail}")
    keeper.note_guests((*(notes | {guest: after}).values(),))
