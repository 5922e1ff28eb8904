"""The advice for a last copy that another program has overwritten."""

from typing import Final

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cures import DEVICE, Cure, Hint, mdcadm, size_option, stop_arguments
from mdcluster.core.model.foreign_writes import ForeignWriteKind
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.rules.copies.older import go_back_command, has_older_copy
from mdcluster.core.rules.hints import forget_command

SEE_MANUAL: Final = 'if it was overwritten, see "Keep its data" in docs/guide/DISKS.md'
"""For a last copy that is not found, which may be either wiped or out of reach."""


def advice(state: ArrayState, device: DeviceId, kind: ForeignWriteKind) -> Hint:
    """Complete "this ends when" for a running array, with the harmless step first."""
    rescue = "you copy the data off while the array still runs, and then "
    go_back = ""
    if has_older_copy(state):
        go_back = Hint("; or you go back to an older copy: ", go_back_command(state))
    if kind is not ForeignWriteKind.WIPED:
        stop = mdcadm(*stop_arguments(state.name), risky=True)
        keep = stop.then("--assemble", "--force", state.name, DEVICE)
        return Hint(rescue, "you accept this member: ", keep, go_back)
    if state.level != 1:
        restore = "you restore the data to a new array, after you have dropped this one: "
        return Hint(rescue, restore, forget_command(state.name), go_back)
    anew = "you create the array anew around this member's data: "
    return Hint(rescue, anew, _create_around(state, device), go_back)


def _create_around(state: ArrayState, device: DeviceId) -> Cure:
    member = state.member(device)
    assert member is not None
    kind = ("--exclusive",) if state.exclusive else ()
    offset = f"--data-offset={member.data_offset_sectors}s"
    size = f"--size={size_option(state.size_sectors)}"
    return forget_command(state.name).then(
        "--create", state.name, *kind, "-l1", "-n2", offset, size, DEVICE, "missing"
    )
