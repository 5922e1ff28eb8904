"""The reply data and the waits of a failover's guests."""

from collections.abc import Iterator
from typing import Final

from mdcluster.control.arrays import WaitInfo
from mdcluster.control.failover import FailoverInfo, GuestInfo, guest_text, troubled_guests
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.failover import Failover, GuestState, Phase, Stage
from mdcluster.core.model.waits import WaitCause
from mdcluster.core.rules.failover.guests import guest_names, guest_states

_ENDS: Final[dict[str, str]] = {
    GuestState.CRASHED: "you fix the cause in its log in /var/log/libvirt/qemu on {owner}, and "
    "start it there with virsh start",
    GuestState.IO_ERROR: "its disk works and has free space, and you continue it on {owner} with "
    "virsh resume",
    GuestState.UNSTARTED: "you fix the cause that journalctl -u mdcluster-failover names on "
    "{owner}; the failover keeps trying",
}


def guest_infos(failover: Failover) -> tuple[GuestInfo, ...]:
    """Return each guest's name and state. A guest without a recorded state is given the state of
    the failover, such as "running" or "stopped"."""
    notes, usual = guest_states(failover), "stopped"
    if failover.ownership:
        stage = failover.ownership.stage
        usual = (Stage.STOPPING if stage is Stage.RELEASING else stage).value
    return tuple(
        GuestInfo(name, notes[name].value if name in notes else usual)
        for name in guest_names(failover)
    )


def guest_waits(info: FailoverInfo) -> Iterator[WaitInfo]:
    for guest in troubled_guests(info):
        ends = _ENDS[guest.state].format(owner=info.owner)
        yield WaitInfo(info.name, guest_text(guest, info), 0, WaitCause.GUEST.value, (), ends)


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
    cold = mdcadm("--failover-move", info.name, info.peer, "--cold")
    return Hint(
        "you fix the cause and run ",
        onwards,
        f", or move it back to {info.owner} in the same way, or restart the remaining guests with ",
        cold,
    )


def guest_differences(was: FailoverInfo, now: FailoverInfo) -> Iterator[str]:
    before = {one.name: one.state for one in was.guests}
    for name, state in now.guests:
        old = before.get(name, state)
        if old != state and (old != was.state or state != now.state) and now.state == "running":
            yield f"guest {name}: {old} -> {state}"
