"""The reply data and the waits of a failover's guests."""

from collections.abc import Iterator
from typing import Final

from mdcluster.control.arrays import WaitInfo
from mdcluster.control.failover import (
    FailoverInfo,
    GuestInfo,
    crash_text,
    guest_text,
    troubled_guests,
    unwatched_text,
)
from mdcluster.core.model.cures import Cure, Hint, mdcadm
from mdcluster.core.model.failover import (
    Failover,
    GuestState,
    GuestStatus,
    GuestSubstate,
    Phase,
    Stage,
)
from mdcluster.core.model.waits import WaitCause
from mdcluster.core.rules.failover.guests import guest_names, guest_notes

_VIRSH_CURES: Final[dict[str, tuple[str, str]]] = {
    GuestState.CRASHED: ("you fix the cause and run ", "start"),
    GuestState.IO_ERROR: ("its disk works and has free space, and you run ", "resume"),
    GuestSubstate.PAUSED: ("whatever has paused it resumes it, or you run ", "resume"),
    GuestSubstate.ASLEEP: ("you run ", "dompmwakeup"),
}
"""By a guest's state: the words before the command that ends it, and that command's verb."""


def guest_infos(failover: Failover) -> tuple[GuestInfo, ...]:
    """Return each guest's state. A guest without a recorded state is given the state of the
    failover, such as "running" or "stopped"."""
    notes, usual = guest_notes(failover), "stopped"
    if failover.ownership:
        stage = failover.ownership.stage
        usual = (Stage.STOPPING if stage is Stage.RELEASING else stage).value
    return tuple(
        _guest_info(notes[name], usual) if name in notes else GuestInfo(name, usual)
        for name in guest_names(failover)
    )


def _guest_info(note: GuestStatus, usual: str) -> GuestInfo:
    state = note.substate or note.state
    shown = usual if state is GuestState.RUNNING else state.value
    return GuestInfo(note.name, shown, note.crashes, note.detail)


def guest_waits(info: FailoverInfo) -> Iterator[WaitInfo]:
    if text := unwatched_text(info):
        yield WaitInfo(info.name, text, 0, WaitCause.GUEST.value, (), _libvirt_answers(info))
    for guest in troubled_guests(info):
        text, ends = guest_text(guest, info), _end_of_trouble(guest, info)
        yield WaitInfo(info.name, text, 0, WaitCause.GUEST.value, (), ends)


def _end_of_trouble(guest: GuestInfo, info: FailoverInfo) -> str:
    if guest.state == GuestSubstate.ENDED:
        return _libvirt_answers(info)
    is_live = guest.state in (GuestState.IO_ERROR, GuestSubstate.PAUSED, GuestSubstate.ASLEEP)
    if info.migration and not is_live:
        return "the migration has ended, since no guest starts until then"
    if guest.state in _VIRSH_CURES:
        words, verb = _VIRSH_CURES[guest.state]
        name = ("--domain", guest.name) if guest.name.startswith("-") else (guest.name,)
        cure = Cure((("virsh", verb, *name),), "" if info.peer else info.owner)
        return Hint(words, cure, " on its host" if info.peer else "")
    if guest.state == GuestState.UNSTARTED:
        log = (
            "" if guest.detail else f" that journalctl -u mdcluster-failover names on {info.owner}"
        )
        return f"you fix the cause{log}; the failover keeps trying"
    return "the failover has started it"


def _libvirt_answers(info: FailoverInfo) -> str:
    hosts = " and ".join(filter(None, (info.owner, info.peer)))
    return f"libvirt answers on {hosts}; a restart of its daemon stops no guest"


def migration_wait(info: FailoverInfo, text: str) -> WaitInfo:
    """Return the entry that `--why` shows during a live migration, beginning with `text`.

    If the migration has a problem, or has halted with guests on both nodes, the entry's cause is
    `GUEST` instead of `MOVING`, because no crashed guest is restarted until the migration ends.
    """
    cause, ends = WaitCause.MOVING, "the migration has ended"
    if info.migration == Phase.SPLIT:
        text = f"{text}; its guests are split, and one that crashes is not restarted"
        cause, ends = WaitCause.GUEST, reunion(info)
    elif info.problem:
        text = f"{text}: {info.problem}"
        cause, ends = WaitCause.GUEST, f"you end whatever still uses its arrays on {info.peer}"
    return WaitInfo(info.name, text, 0, cause.value, (), ends)


def reunion(info: FailoverInfo) -> str:
    onwards = mdcadm("--failover-move", info.name, info.peer)
    back = mdcadm("--failover-move", info.name, info.owner)
    return Hint("you fix the cause and run ", onwards, ", or move the guests back with ", back)


def guest_differences(was: FailoverInfo, now: FailoverInfo) -> Iterator[str]:
    """Yield each crash, and each change of a guest's state that is not merely the failover's."""
    before, troubled = {one.name: one for one in was.guests}, troubled_guests(now)
    for guest in now.guests:
        old = before.get(guest.name, GuestInfo(guest.name, was.state))
        if guest.crashes > old.crashes:
            yield crash_text(guest, now)
        is_own = old.state != was.state or guest.state != now.state
        is_shown = now.state == Stage.RUNNING or guest in troubled
        if old.state != guest.state and is_own and is_shown:
            has_cause = guest.detail and guest in troubled and guest.crashes <= old.crashes
            cause = f" ({guest.detail})" if has_cause else ""
            yield f"guest {guest.name}: {old.state} -> {guest.state}{cause}"
