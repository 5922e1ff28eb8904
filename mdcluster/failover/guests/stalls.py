"""Notes why a guest that counts as running does not execute, or is not watched.

This only goes into reports. A snapshot or a restart of libvirtd takes a moment, so a stall is noted
only once it has lasted from one poll to the next.
"""

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from mdcluster.core.model.failover import GuestState, GuestSubstate
from mdcluster.failover.guests.libvirt.virsh import State
from mdcluster.failover.guests.notes import GuestKeeper, note, notes_of

BRIEF_MS: Final = 4000
_PAUSE_CAUSES: Final = {  # by virDomainPausedReason
    1: "a command has paused it",
    2: "a migration has paused it",
    3: "it is being saved",
    4: "its memory is being dumped",
    6: "its watchdog has expired",
    7: "it was reverted to a paused snapshot",
    9: "a snapshot is being taken",
}


class GuestStall(NamedTuple):
    substate: GuestSubstate
    cause: str = ""


def stall_in(state: State) -> GuestStall | None:
    if state.is_asleep:
        return GuestStall(GuestSubstate.ASLEEP)
    if state.is_paused and not state.is_starting:
        return GuestStall(GuestSubstate.PAUSED, _PAUSE_CAUSES.get(state.reason, ""))
    return None


class GuestStalls:
    def __init__(self, keeper: GuestKeeper, now_ms: Callable[[], int]) -> None:
        self._keeper, self._now_ms = keeper, now_ms
        self._since_ms: dict[str, int] = {}

    def on_states(self, states: Mapping[str, State]) -> None:
        self._note(lambda guest: stall_in(states[guest]) if guest in states else None)

    def on_silence(self, error: str, has_qemu: Callable[[str], bool]) -> None:
        """Note that libvirt does not answer, for the reason `error`."""
        unwatched = GuestStall(GuestSubstate.UNWATCHED, error)
        ended = GuestStall(GuestSubstate.ENDED, "its QEMU has ended, and libvirt does not answer")
        self._note(lambda guest: unwatched if has_qemu(guest) else ended)

    def _note(self, stall_of: Callable[[str], GuestStall | None]) -> None:
        now_ms, since_ms = self._now_ms(), {}
        for guest, known in notes_of(self._keeper).items():
            is_ours = known.state is GuestState.RUNNING and not known.is_shadowed
            if (stall := stall_of(guest) if is_ours else None) is None:
                note(self._keeper, guest, substate=None, substate_cause="")
                continue
            since_ms[guest] = self._since_ms.get(guest, now_ms)
            if known.substate or now_ms - since_ms[guest] >= BRIEF_MS:
                note(self._keeper, guest, substate=stall.substate, substate_cause=stall.cause)
        self._since_ms = since_ms
