"""The reply data and the waits of a failover's guests."""

from collections.abc import Callable, Iterator
from typing import Final

from mdcluster.control.arrays import WaitInfo
from mdcluster.control.failover import (
    FailoverInfo,
    GuestInfo,
    crash_text,
    guest_text,
    is_spread,
    listed,
    troubled_guests,
    unwatched_hosts,
    unwatched_text,
)
from mdcluster.core.model.cures import Cure, Hint
from mdcluster.core.model.failover import (
    Failover,
    GuestState,
    GuestStatus,
    GuestSubstate,
    Ownership,
    Stage,
)
from mdcluster.core.model.ids import NodeId
from mdcluster.core.model.places import GuestPlace
from mdcluster.core.model.waits import WaitCause
from mdcluster.core.rules.failover.guests import guest_names, guest_notes

_VIRSH_CURES: Final[dict[str, tuple[str, str]]] = {
    GuestState.CRASHED: ("you fix the cause and run ", "start"),
    GuestState.IO_ERROR: ("its disk works and has free space, and you run ", "resume"),
    GuestSubstate.PAUSED: ("whatever has paused it resumes it, or you run ", "resume"),
    GuestSubstate.ASLEEP: ("you run ", "dompmwakeup"),
}
"""By a guest's state: the words before the command that ends it, and that command's verb."""


def stage_text(ownership: Ownership | None) -> str:
    if ownership is None:
        return "stopped"
    return (Stage.STOPPING if ownership.stage is Stage.RELEASING else ownership.stage).value


def holders_of(failover: Failover) -> dict[NodeId, Ownership]:
    """Return the run of each node that has the failover's arrays or is getting them, the owner's
    first."""
    runs = (failover.ownership, *(one.ownership for one in failover.holdings))
    return {one.owner.node: one for one in runs if one}


def guest_infos(failover: Failover, name_of: Callable[[NodeId], str]) -> tuple[GuestInfo, ...]:
    """Return each guest's state and place. A guest without a recorded state is given the state of
    its holder, such as "running" or "stopped"."""
    notes, names, holders = guest_notes(failover), guest_names(failover), holders_of(failover)
    owner = failover.ownership.owner.node if failover.ownership else None
    found = []
    for name, place in zip(names, failover.places or [GuestPlace("")] * len(names), strict=True):
        node = None if place.is_stranded else place.node or owner
        usual = stage_text(holders.get(node) if node else None)
        usual = "waiting" if place.is_stranded and owner else usual
        guest = _guest_info(notes[name], usual) if name in notes else GuestInfo(name, usual)
        move = failover.move if place.is_moving else None
        found.append(
            guest._replace(
                node=name_of(node) if node else "",
                home=place.home,
                target=name_of(move.target) if move else place.target,
                is_moving=move is not None,
                is_leaving=place.is_leaving,
                is_anchored=place.is_anchored,
                memory_mib=place.memory_mib,
            )
        )
    return tuple(found)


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
    if guest.state == "waiting":
        return "a candidate is ready to take it"
    if guest.is_moving and not is_live:
        return "the migration has ended, since it does not start until then"
    if guest.state in _VIRSH_CURES:
        words, verb = _VIRSH_CURES[guest.state]
        name = ("--domain", guest.name) if guest.name.startswith("-") else (guest.name,)
        cure = Cure((("virsh", verb, *name),), guest.node)
        return Hint(words, cure, "" if guest.node else " on its host")
    if guest.state == GuestState.UNSTARTED:
        host = guest.node or info.owner
        log = "" if guest.detail else f" that journalctl -u mdcluster-failover names on {host}"
        return f"you fix the cause{log}; the failover keeps trying"
    return "the failover has started it"


def _libvirt_answers(info: FailoverInfo) -> str:
    hosts = listed(unwatched_hosts(info))
    return f"libvirt answers on {hosts}; a restart of its daemon stops no guest"


def guest_differences(was: FailoverInfo, now: FailoverInfo) -> Iterator[str]:
    """Yield each crash, and each change of a guest's state or place that is not merely the
    failover's."""
    yield from _place_differences(was, now)
    before, troubled = {one.name: one for one in was.guests}, troubled_guests(now)
    for guest in now.guests:
        old = before.get(guest.name, GuestInfo(guest.name, was.state))
        if guest.crashes > old.crashes:
            yield crash_text(guest, now)
        is_own = old.state != was.state or guest.state != now.state
        is_shown = now.state == Stage.RUNNING or guest in troubled
        is_shown = is_shown and "waiting" not in (old.state, guest.state)  # Its place says so.
        if old.state != guest.state and is_own and is_shown:
            has_cause = guest.detail and guest in troubled and guest.crashes <= old.crashes
            cause = f" ({guest.detail})" if has_cause else ""
            yield f"guest {guest.name}: {old.state} -> {guest.state}{cause}"


def _place_differences(was: FailoverInfo, now: FailoverInfo) -> Iterator[str]:
    before, events = {one.name: one for one in was.guests}, dict[str, list[str]]()
    is_apart = is_spread(was) or is_spread(now)
    for guest in (one for one in now.guests if one.name in before):
        old, texts = before[guest.name], []
        if is_apart and now.owner and old.node != guest.node:
            texts.append(f"{old.node or 'no node'} -> {guest.node or 'no node'}")
        if old.home != guest.home:
            texts.append(f"home {guest.home}" if guest.home else "no home")
        if old.is_anchored != guest.is_anchored:
            texts.append("anchored" if guest.is_anchored else "no longer anchored")
        for text in texts:
            events.setdefault(text, []).append(guest.name)
    for text, names in events.items():
        yield f"{'guests' if names[1:] else 'guest'} {listed(names)}: {text}"
